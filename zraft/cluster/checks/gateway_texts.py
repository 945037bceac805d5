"""The words by which another process recognizes why a gateway has failed."""

UNUSABLE_FILE = "the etcd API cannot use"
