"""The keys of the store: what they are, what they were, and what a snapshot still has to write.

From level 4 on there is a `History`. A deleted key stays in an order of its own as long as a
revision can be read that shows it. What was forgotten is cleaned up with the next commands, a
little each time; it can't be seen before that either.

`size_bytes` is what the keys cost by a formula, not what this process uses: the quota of the store
is replicated.
"""

from __future__ import annotations

import weakref
from collections import deque
from collections.abc import Iterable, Iterator
from heapq import merge
from itertools import chain, islice
from zlib import crc32

from zraft.errors import DecodeError
from zraft.machine.base import Steps
from zraft.machine.kv.history import MOD, History, Item, Moment
from zraft.machine.kv.key_order import KeyOrder
from zraft.machine.kv.leases import LEASE_BYTES, LeaseKind, Leases
from zraft.machine.kv.snapshot import FrozenView, Header, Pace, Row, pack_history, pack_leases
from zraft.machine.table import Table

KEY_BYTES = 450  # roughly what a key costs beside itself and its value
CLEANED_AT_ONCE = 500  # changes, with each command
FREED_AT_ONCE_BYTES = 1 << 20  # a smaller store is not worth taking apart

_MASK = (1 << 64) - 1
_ODD = 0x9E3779B97F4A7C15  # 2^64 / golden ratio: spreads small numbers over 64 bits


def item_hash(key: bytes, value: bytes, mod_revision: int, lease: int = 0) -> int:
    """Return what one key adds to the 64-bit sum.

    The CRC of the value starts from that of the key, so the sum changes if two keys swap their
    values.
    """
    high = crc32(key)
    return (high << 32 | crc32(value, high)) ^ ((mod_revision + (lease << 20)) * _ODD & _MASK)


class Keys:
    """See the module."""

    def __init__(self) -> None:
        self.items: Table[Item] = Table()
        self.order = KeyOrder()
        self.sum = 0
        """The hash of all items."""
        self.size_bytes = 0
        self.history: History | None = None
        self.leases = Leases()
        self.vacated: list[int] = []
        """Leases of a ttl that a key has left during this command; see `end_vacated`."""
        self._gone: Table[Item] = Table()  # deleted keys: version 0, deleted at mod_revision
        self._gone_order = KeyOrder()
        self._cleaned = 0  # changes of the first dropped chapter
        self.leased = deque[tuple[bytes, int]]()  # keys whose leases a snapshot still has to name
        self._views: list[weakref.ref[FrozenView]] = []

    @property
    def digest(self) -> int:
        """The hash of the keys and their past."""
        if self.history is None:
            return self.sum
        return (self.sum + self.history.digest + self.leases.digest) & _MASK

    @property
    def total_bytes(self) -> int:
        """What keys, history and leases cost, by a formula: 0 below level 4."""
        history = self.history
        if history is None:
            return 0
        past_bytes = history.finished_bytes + history.open.size_bytes
        return self.size_bytes + past_bytes + self.leases.count * LEASE_BYTES

    @classmethod
    def restored(cls, rows: Iterable[Row]) -> Steps[Keys]:
        """Return the keys of a snapshot, which come in order."""
        found, pace = cls(), Pace()
        for key, value, create, mod, version, lease in rows:
            hashed = item_hash(key, value, mod, lease)
            found.items[key] = (value, create, mod, version, lease, hashed)
            found.sum += hashed
            found.size_bytes += len(key) + len(value) + KEY_BYTES
            found.order.append(key)
            if lease:
                found.leased.append((key, lease))
            if pace.ends_step(len(value)):
                yield
        found.sum &= _MASK
        return found

    def take_past(self, history: History, leases: Leases) -> Steps[None]:
        """Take what a snapshot has beside the keys; DecodeError if a lease is missing.

        The history tells which deleted keys can still be seen.
        """
        self.history, self.leases = history, leases
        pace = Pace()
        while self.leased:
            key, lease_id = self.leased.popleft()
            if lease_id not in leases:
                raise DecodeError("a snapshot's key has a lease that does not exist")
            leases[lease_id].keys.append(key)
            if pace.ends_step():
                yield
        for chapter in history.chapters:
            for (key, _), revision in zip(chapter.changes, chapter.revisions, strict=True):
                if key not in self.items:
                    if key not in self._gone:
                        self._gone_order.add(key)
                    self._gone[key] = _deleted(revision)
                if pace.ends_step():
                    yield

    def pieces(self) -> list[object]:
        """Return containers that hold nearly all memory, and are each freed in a moment."""
        if max(self.size_bytes, self.total_bytes) < FREED_AT_ONCE_BYTES:
            return []
        pieces: list[object] = [*self.leases.pieces()]
        for whole in (self.items, self.order, self._gone, self._gone_order):
            pieces += whole.pieces()
        if self.history is not None:
            pieces += [*self.history.chapters, *self.history.dropped]
        return pieces

    def restart_history(self, revision: int, log_time_ms: int) -> None:
        """Forget the past: it begins at a revision."""
        if self.history is not None:
            self.history = History(revision, self.history.bounds, log_time_ms)
        self._gone, self._gone_order, self._cleaned = Table(), KeyOrder(), 0

    def freeze(self, header: Header) -> FrozenView:
        """Return a snapshot's view of the keys, which stays as it is while they change."""
        others: Iterator[bytes] = iter(())
        if self.history is not None:
            others = chain(pack_history(self.history), pack_leases(self.leases))
        view = FrozenView(header, self.items, self.order, others)
        self._views.append(weakref.ref(view, self._views.remove))
        return view

    # Changes

    def put(self, key: bytes, value: bytes, revision: int, lease: int = 0) -> None:
        """Set a key."""
        items = self.items.part(key)
        old = items.get(key)
        if self._views:
            self._keep([key], [old])
        hashed = item_hash(key, value, revision, lease)
        if old is None:
            self.order.add(key)
            items[key] = (value, revision, revision, 1, lease, hashed)
            self.sum = (self.sum + hashed) & _MASK
            self.size_bytes += len(key) + len(value) + KEY_BYTES
        else:
            items[key] = (value, old[1], revision, old[3] + 1, lease, hashed)
            self.sum = (self.sum + hashed - old[5]) & _MASK
            self.size_bytes += len(value) - len(old[0])
        if lease or (old is not None and old[4]):
            self._lease(key, old, lease)
        if self.history is not None:
            if old is None:
                old = self._recreated(key, self.history)
            self.history.open.add(key, old, revision)

    def _recreated(self, key: bytes, history: History) -> Item | None:
        """Return when a new key was deleted before, if that can still be read."""
        gone = self._gone.part(key).pop(key, None)
        if gone is None:
            return None
        self._gone_order.remove(key)
        return gone if gone[MOD] > history.compacted else None

    def _lease(self, key: bytes, old: Item | None, lease: int) -> None:
        """Move a key from the lease that it had to another one; 0: none."""
        if old is not None and old[4]:
            former = self.leases[old[4]]
            former.keys.remove(key)
            if former.kind is LeaseKind.OF_KEY:
                self.vacated.append(old[4])
        if lease:
            self.leases[lease].keys.add(key)

    def end_vacated(self) -> None:
        """End the leases of a ttl that have no key left.

        This waits for the end of a command, because a later step may put a key with such a lease.
        """
        for lease_id in self.vacated:
            lease = self.leases.get(lease_id)
            if lease is not None and not lease.keys:
                self.leases.remove(lease_id)
        self.vacated.clear()

    def delete(self, key: bytes, revision: int) -> int:
        """Delete a key; return how many keys were deleted."""
        if key not in self.items:
            return 0
        self.order.remove(key)
        self._dropped([key], revision)
        return 1

    def end_lease(self, lease_id: int, revision: int, most: int) -> int:
        """Delete the first keys of a lease, at most so many; end it once it has none."""
        lease = self.leases[lease_id]
        keys = [*islice(lease.keys, most)]
        for key in keys:
            self.order.remove(key)
        self._dropped(keys, revision)
        if not lease.keys:
            self.leases.remove(lease_id)
        return len(keys)

    def delete_range(self, start: bytes, end: bytes | None, revision: int, most: int) -> int:
        """Delete the first keys of a range, at most so many; return how many keys were deleted."""
        if end is None:
            return self.delete(start, revision) if most else 0
        keys = self.order.cut(start, end, most)
        self._dropped(keys, revision)
        return len(keys)

    def _dropped(self, keys: list[bytes], revision: int) -> None:
        """Delete keys that are out of the order already."""
        olds = [self.items.part(key).pop(key) for key in keys]
        if self._views:
            self._keep(keys, olds)
        for key, old in zip(keys, olds, strict=True):
            if old[4]:
                self._lease(key, old, 0)
        self.sum = (self.sum - sum(old[5] for old in olds)) & _MASK
        self.size_bytes -= sum(map(len, keys)) + sum(len(old[0]) + KEY_BYTES for old in olds)
        if self.history is not None:
            deleted, add = _deleted(revision), self.history.open.add
            for key, old in zip(keys, olds, strict=True):
                add(key, old, revision)
                self._gone[key] = deleted
            self._gone_order.merge(keys)

    def _keep(self, keys: list[bytes], olds: list[Item] | list[Item | None]) -> None:
        for reference in self._views:
            view = reference()
            if view is not None:
                view.keep(keys, olds)

    def clean(self, history: History) -> None:
        """Forget a few deleted keys that no revision shows any more."""
        changes = history.dropped[0]
        until = self._cleaned + CLEANED_AT_ONCE
        for key, _ in changes[self._cleaned : until] if self._gone_order else ():
            gone = self._gone.get(key)
            if gone is not None and gone[MOD] <= history.compacted:
                del self._gone[key]
                self._gone_order.remove(key)
        self._cleaned = until
        if until >= len(changes):
            history.dropped.popleft()
            self._cleaned = 0

    # Questions

    def range(self, start: bytes, end: bytes | None) -> Iterator[bytes]:
        """Return the keys of a range, in order. Do not change the store while you use them."""
        if end is None:
            return iter((start,) if start in self.items else ())
        return self.order.range(start, end)

    def count(self, start: bytes, end: bytes | None) -> int:
        """Return how many keys a range has."""
        if end is None:
            return int(start in self.items)
        return self.order.count(start, end)

    def past(self, start: bytes, end: bytes | None, moment: Moment) -> Iterator[Past]:
        """Yield each key that may have existed at a moment, and what it was then."""
        if end is None:
            keys = iter((start,))
        else:
            keys = merge(self.order.range(start, end), self._gone_order.range(start, end))
        for key in keys:
            yield key, moment.item(key, self.now(key))

    def now(self, key: bytes) -> Item | None:
        """Return what a key is, also if it was deleted and can still be seen in the past."""
        return self.items.get(key) or self._gone.get(key)


Past = tuple[bytes, Item | None]
"""A key, and what it was; None if it did not exist."""


def _deleted(revision: int) -> Item:
    return b"", 0, revision, 0, 0, 0
