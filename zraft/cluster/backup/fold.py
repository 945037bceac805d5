"""Rewriting the store's part of a snapshot: without deleted values, and with later changes.

A restore discards the history, so in a backup it would only keep deleted values readable.

No state machine is loaded. The snapshot is read three times. The first pass finds what `scrubbing`
is to erase. A backup begins with its digest, so the second computes that, and the third writes.
The digest is a sum, in which only the store's share is replaced. The second pass also checks the
old share, or the new one would hide damage.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from heapq import merge
from itertools import chain, groupby, repeat
from operator import itemgetter

from zraft.cluster.backup.scrubbing import Purpose, Scrubber
from zraft.core.model import SnapshotMeta
from zraft.errors import DecodeError
from zraft.machine.hashing import MASK, MULTIPLIER
from zraft.machine.kv.keyspace import item_hash
from zraft.machine.kv.leases import LeaseKind, lease_hash
from zraft.machine.kv.snapshot import Header, Row, SnapshotDecoder
from zraft.machine.kv.streamed import StreamedStore
from zraft.machine.levels import WITH_HISTORY
from zraft.machine.sections import MACHINE, SESSIONS, Section
from zraft.machine.sessions import SessionTable


@dataclass
class Changes:
    """What has happened to a store up to `revision`."""

    revision: int
    rows: dict[bytes, Row | None] = field(default_factory=dict)  # None: the key was deleted
    ttls_ms: dict[int, int] = field(default_factory=dict)  # of the leases of those rows


def store_reader(sections: Iterable[Section]) -> SnapshotDecoder:
    """Return a reader of the built-in store in these sections. Raises DecodeError."""
    return SnapshotDecoder(chunk for name, chunk in sections if name == MACHINE)


class Fold:
    """The new snapshot of a store that has a history. It holds no items but the changes."""

    def __init__(
        self,
        meta: SnapshotMeta,
        read: Callable[[], Iterable[Section]],
        changes: Changes | None = None,
        *,
        purpose: Purpose,
    ) -> None:
        """Make two passes. Raises DecodeError if the store is not what the nodes computed."""
        self._changes = changes
        self._scrubber = Scrubber(lambda: self._new_rows(store_reader(read())), purpose)
        self.warnings = self._scrubber.warnings
        self._log_time_ms = meta.log_time_ms
        self._store = store = StreamedStore()
        self._used_leases: set[int] = set()
        self._old_sum = 0
        reader, changed = store_reader(read()), {} if changes is None else changes.rows
        for row in chain.from_iterable(reader.items()):
            is_kept = row[0] not in changed
            self._old_sum += self._count(row) if is_kept else _hash(row)
        for row in filter(None, changed.values()):
            self._count(row)
        bounds, history_digest = reader.hash_history(item_hash)
        for lease in self._new_leases(self._summed_leases(reader)):
            store.count_lease(lease)
        reader.end()
        old = reader.header
        if (self._old_sum + history_digest) & MASK != old.state_sum:
            raise DecodeError("its keys do not have the digest that the nodes computed")
        store.begin_at(old.revision if changes is None else changes.revision, WITH_HISTORY, bounds)
        self.meta = meta._replace(digest=(meta.digest - _share(old) + _share(store.header)) & MASK)

    def sections(self, sections: Iterable[Section]) -> Iterator[Section]:
        """Make the last pass, over the same sections."""
        for name, group in groupby(sections, itemgetter(0)):
            if name == MACHINE:
                reader = store_reader(group)
                rows = map(self._scrubber.scrubbed, self._new_rows(reader))
                leases = self._new_leases(_leases_after_history(reader))
                yield from zip(repeat(MACHINE), self._store.chunks(rows, leases))
            else:
                yield from group

    def _count(self, row: Row) -> int:
        """Count a row as it will be written, and return its hash as it is."""
        if self._changes is not None and row[5]:
            self._used_leases.add(row[5])
        hashed = self._store.count(new := self._scrubber.scrubbed(row))
        return hashed if new is row else _hash(row)

    def _summed_leases(self, reader: SnapshotDecoder) -> Iterator[Sequence[int]]:
        for lease, ttl_ms, ends_ms, kind in reader.lease_rows():
            if kind >= len(LeaseKind):
                raise DecodeError("a snapshot has a lease of an unknown kind")
            self._old_sum += lease_hash(lease, ends_ms, kind)
            yield lease, ttl_ms, ends_ms, kind

    def _new_rows(self, reader: SnapshotDecoder) -> Iterator[Row]:
        old = chain.from_iterable(reader.items())
        if self._changes is None:
            return old
        changed = self._changes.rows
        kept = (row for row in old if row[0] not in changed)
        return merge(kept, sorted(filter(None, changed.values())))

    def _new_leases(self, old: Iterator[Sequence[int]]) -> Iterator[Sequence[int]]:
        """With changes, each lease that has keys gets its whole TTL: they show no renewals."""
        if self._changes is None:
            yield from old
            return
        ttls_ms, unseen = self._changes.ttls_ms, set(self._used_leases)
        for lease, ttl_ms, _, kind in old:
            if lease in unseen:
                unseen.remove(lease)
                ttl_ms = ttls_ms.get(lease, ttl_ms)
                yield lease, ttl_ms, self._log_time_ms + ttl_ms, kind
        for lease in sorted(unseen):
            yield lease, ttls_ms[lease], self._log_time_ms + ttls_ms[lease], LeaseKind.GRANTED


def without_sessions(
    meta: SnapshotMeta, sections: Iterable[Section]
) -> tuple[SnapshotMeta, Iterator[Section]]:
    """Return a snapshot without its client sessions. Raises DecodeError.

    Their results can quote deleted values. And sessions that are older than the store would deny
    its later writes, and run them again.
    """
    groups = (group for _, group in groupby(sections, itemgetter(0)))
    first = next(groups)
    head, table = next(first), SessionTable.thaw(chunk for _, chunk in first)
    digest = meta.digest - table.digest * MULTIPLIER  # its weight in `Replica.digest`
    empty = zip(repeat(SESSIONS), SessionTable().freeze())
    return meta._replace(digest=digest & MASK), chain([head], empty, chain.from_iterable(groups))


def _hash(row: Row) -> int:
    return item_hash(*row[:2], row[3], row[5])


def _share(header: Header) -> int:
    """Return what a store adds to the digest of its replica."""
    return header.revision * MULTIPLIER + header.state_sum


def _leases_after_history(reader: SnapshotDecoder) -> Iterator[Sequence[int]]:
    reader.skip_history(lambda _key: None)
    yield from reader.lease_rows()
