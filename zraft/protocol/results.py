"""The base of what an operation returns, and what its command prints with `--json`."""

import msgspec


class Result(msgspec.Struct, tag_field="schema", kw_only=True):
    """A subclass names its schema, such as `tag="zraft.cluster.down/1"`. Its fields are the keys.

    A field may hold `zraft.advice.Advice`, which the command line renders.
    """

    ok: bool = True
