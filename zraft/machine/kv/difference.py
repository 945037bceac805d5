"""How a range at an earlier revision differs from the current one.

It is built from the history once, in steps, and then follows the new changes. With it, a page and
its count cost what they cost at the current revision, and need no history.
"""

from bisect import bisect_left
from collections import deque
from collections.abc import Iterator
from heapq import merge
from itertools import chain

from zraft.machine.kv.history import MOD, VERSION, Block, History, change_bytes
from zraft.machine.kv.items import Stored, to_item
from zraft.machine.kv.key_order import KeyOrder
from zraft.machine.kv.keyspace import MIN_PIECEWISE_BYTES, HistoricItem, Keyspace
from zraft.machine.table import Table

SLICE = 500  # changes that are examined at a time
WORK_PER_STEP = 30_000  # a change outside the range counts as 1
WORK_IN_RANGE = 25
CREATED_BYTES = 48  # what a created key costs beside its length


class Difference:
    """The keys from `start` to `end` (empty: to the last one) at a revision.

    `count` and `items` are valid from a successful `catch_up` until the store changes.
    """

    def __init__(self, keys: Keyspace, revision: int, start: bytes, end: bytes) -> None:
        self._items, self._order = keys.items, keys.order
        self._revision = revision
        self._start = start
        self._end = end
        self._replaced: Table[Stored] = Table()  # the revision's items that are no longer current
        self._created = KeyOrder()  # keys that exist now, and did not then
        self._deleted = KeyOrder()  # and the reverse
        self.size_bytes = 0
        self.next_revision = revision + 1
        self._seen = 0  # of that revision's changes

    def catch_up(self, dropped: deque[Block], history: History) -> bool:
        """Take one step through the changes; return whether it has seen them all.

        `dropped`: blocks that the history no longer has. Those that were read are removed.
        """
        while dropped and not self._needs(dropped[0]):
            dropped.popleft()
        work = 0
        for block in chain(dropped, history.blocks[history.position_of(self.next_revision) :]):
            while self._needs(block):
                if work >= WORK_PER_STEP:
                    return False
                work += self._take_slice(block)
        dropped.clear()
        return True

    def _needs(self, block: Block) -> bool:
        return bool(block.revisions) and block.revisions[-1] >= self.next_revision

    def _take_slice(self, block: Block) -> int:
        """Take the next changes of a block; return the work that it took."""
        revisions, start, end = block.revisions, self._start, self._end
        begin = bisect_left(revisions, self.next_revision) + self._seen
        keys = block.keys[begin : begin + SLICE]
        if (stop := begin + len(keys)) < len(revisions):
            self.next_revision = revisions[stop]
            self._seen = stop - bisect_left(revisions, self.next_revision)
        else:
            self.next_revision, self._seen = revisions[-1] + 1, 0
        inside = [at for at, key in enumerate(keys) if start <= key and (not end or key < end)]
        for at in inside:
            self._take(keys[at], block.replaced[begin + at])
        return len(keys) + WORK_IN_RANGE * len(inside)

    def _take(self, key: bytes, stored: Stored | None) -> None:
        """Note a change. If the key's existence changes again, that change follows too."""
        replaced = self._replaced.part(key)
        if stored is not None and key not in replaced:
            old = to_item(stored)
            if old is not None and old[VERSION] and old[MOD] <= self._revision:
                replaced[key] = stored
                self.size_bytes += change_bytes(key, old)
        existed = key in replaced
        order = self._deleted if existed else self._created
        key_bytes = 0 if existed else CREATED_BYTES + len(key)  # or it counts with its item
        if existed != (key in self._items):
            if key not in order:
                order.add(key)
                self.size_bytes += key_bytes
        elif order and key in order:
            order.remove(key)
            self.size_bytes -= key_bytes

    def count(self, start: bytes, end: bytes) -> int:
        """Return how many keys a part of the range had."""
        created, deleted = self._created.count(start, end), self._deleted.count(start, end)
        return self._order.count(start, end) - created + deleted

    def items(self, start: bytes, end: bytes) -> Iterator[HistoricItem]:
        """Yield each key of a part of the range that exists or existed, with its earlier item."""
        keys, current, revision = self._order.range(start, end), self._items.get, self._revision
        for key in merge(keys, self._deleted.range(start, end)) if self._deleted else keys:
            item = current(key)
            if item is None or item[MOD] > revision:
                item = to_item(self._replaced.get(key))
            yield key, item

    def pieces(self) -> list[object]:
        """Return containers that are each quick to free; none if the whole is."""
        if self.size_bytes < MIN_PIECEWISE_BYTES:
            return []
        return [*self._replaced.pieces(), *self._created.pieces(), *self._deleted.pieces()]
