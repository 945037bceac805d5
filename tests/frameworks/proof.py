"""The check that a framework's tests have used the cluster, and neither a file nor memory."""

import sys
from contextlib import contextmanager

import zraft


@contextmanager
def must_use_the_cluster():
    """Exit with an error, unless the block wrote to the cluster and a database is there."""
    with zraft.Client() as client:
        before = client.kv.put("proof", "").revision
        yield
        writes = client.kv.put("proof", "").revision - before - 1
        keys = client.kv.count("sqlite/")
    sys.stderr.write(f"\nThe cluster saw {writes} writes, and has {keys} keys of databases.\n")
    if not (writes and keys):
        sys.exit("The tests did not use the cluster.")
