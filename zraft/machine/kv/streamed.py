"""Makes the store's snapshot from items that come from elsewhere, without holding them."""

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain

import msgspec

from zraft.machine.kv.history import Bounds, History
from zraft.machine.kv.keyspace import KEY_BYTES, item_hash
from zraft.machine.kv.leases import LeaseKind
from zraft.machine.kv.snapshot import CHUNK_BYTES, Header, Row, history_values, lease_values
from zraft.machine.kv.store import KV

_pack_into = msgspec.msgpack.Encoder().encode_into


class StreamedStore(KV):
    """A store that counts its items, but does not keep them. It has no history.

    Its size, digest and `chunks` are those of a store that has the items. It runs no commands.
    """

    def __init__(self) -> None:
        super().__init__()
        self._count = 0

    def count(self, row: Row) -> int:
        """Count an item, and return its hash. The order does not matter."""
        key, value, _, modified, _, lease = row
        hashed = item_hash(key, value, modified, lease)
        self._keys.sum += hashed
        self._keys.size_bytes += len(key) + len(value) + KEY_BYTES
        self._count += 1
        return hashed

    def add_lease(self, lease: int, ttl_ms: int, ends_ms: int) -> None:
        """Add a lease that ends at a log time."""
        self._keys.leases.add(lease, ttl_ms, ends_ms, LeaseKind.GRANTED)

    def count_lease(self, row: Sequence[int]) -> None:
        """Count a lease that `chunks` will get: its id, TTL, deadline and kind."""
        self._keys.leases.tally(row[0], row[2], LeaseKind(row[3]), 1)

    def begin_at(self, revision: int, level: int, bounds: Bounds | None = None) -> None:
        """Set the revision, and a level that has a history. Call this once, before `chunks`."""
        self._revision = revision
        self._keys.history = History(revision, bounds or Bounds(), 0)
        self.level = level

    @property
    def header(self) -> Header:
        """The first value of its snapshot."""
        return self._header()._replace(keys=self._count)

    def chunks(self, rows: Iterable[Row], leases: Iterable[Sequence[int]] = ()) -> Iterator[bytes]:
        """Yield the snapshot, with the counted items in key order, and the counted leases."""
        keys, buffer = self._keys, bytearray()
        assert keys.history is not None, "it has begun at a revision"
        counted = (row if row[3] else row[:3] for row in leases)  # below level 5, without a kind
        others = chain(history_values(keys.history), lease_values(keys.leases), counted)
        for value in chain([self.header], rows, others):
            _pack_into(value, buffer, -1)
            while len(buffer) >= CHUNK_BYTES:
                yield bytes(memoryview(buffer)[:CHUNK_BYTES])
                del buffer[:CHUNK_BYTES]
        if buffer:
            yield bytes(buffer)
