"""Requests with the flag `TURN`: the writers of a SQLite database queue up in the leader's memory.

All are linearizable reads that only the leader answers (`zraft.node.server.turns`), and none
becomes an entry. A commit is a plain transaction of the store.
"""

from collections.abc import Iterable
from operator import itemgetter
from typing import Annotated

import msgspec

from zraft.protocol.client import Natural

LEADERS_LEASE = int.from_bytes(b"zraft/l")
"""The id of the lease that the leader's own keys have."""

# Below the prefix of a database; `zraft.sqlite.store.layout` has the whole format.
BLOCKS, HEAD, WRITERS, AFTER_STAMP = b"b/", b"h", b"l/", b"t\0"

Item = tuple[bytes, bytes, int, int, int, int]
"""A key, its value, the revisions that created and modified it, its version, and its lease."""

_Name = Annotated[bytes, msgspec.Meta(max_length=512)]
_CREATED, _LEASE = itemgetter(2), itemgetter(5)


class _Request(msgspec.Struct, frozen=True, array_like=True):
    """No tag is that of a query: a node of 0.15.0 ignores the flag, and must refuse the body."""

    prefix: _Name


class Take(_Request, frozen=True, tag=100):
    """Wait for the turn, for at most `wait_ms`. Those that have waited longest come first."""

    id: _Name
    """Random, and new for each turn."""
    writer: _Name
    wait_ms: Natural = 0
    waited_ms: Natural = 0
    """In earlier requests for this turn, perhaps at another leader."""
    revision: Natural = 0
    """Up to which the writer knows the database."""
    first_hint: _Name = HEAD
    """The first key below the prefix that the grant is to have."""


class Leave(_Request, frozen=True, tag=101):
    """Give up the wait, or a turn in which the writer has sent no write at all."""

    id: _Name


class Ask(_Request, frozen=True, tag=102):
    """Only ask who has the turn."""


class Grant(msgspec.Struct, frozen=True, array_like=True):
    """The answer to each request."""

    key: bytes = b""
    """The first key of the writers. Each write of the holder checks that it exists."""
    holder: bytes = b""
    """Empty if no writer has the turn, or a new leader does not know which."""
    waiting: int = 0
    needs_key: bool = False
    """The writer cannot wait here, and has to put a key of its own."""
    key_revision: int = 0
    """The revision that last modified `key`; 0 unless the turn is granted."""
    revision: int = 0
    items: list[Item] = []
    """At `revision`: the new hints, the head, the stamp, and the blocks of the last commits."""


encode = msgspec.msgpack.Encoder().encode
decode_request = msgspec.msgpack.Decoder(Take | Leave | Ask).decode
decode_grant = msgspec.msgpack.Decoder(Grant).decode

ASK_HEAD = encode(Ask(b""))[:2]
"""The first bytes of the one request that a client may send although it may only read."""


def in_order[Key: Item](keys: Iterable[Key]) -> list[Key]:
    """Return the keys of the writers in their order. The first has the turn."""
    # A key without a lease, as `kv import` leaves one, would block all writers for ever.
    return sorted(filter(_LEASE, keys), key=_CREATED)
