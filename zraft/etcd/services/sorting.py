"""A merge sort of encoded items, in steps, that needs little more memory than its result."""

from collections.abc import Iterator
from heapq import merge
from itertools import islice
from operator import attrgetter

from zraft.etcd.rpc.list_queue import ListQueue
from zraft.etcd.rpc.long_response import Listing
from zraft.etcd.rpc.messages import Message
from zraft.machine.kv.commands import MAX_PAGE_BYTES, MAX_PAGE_ITEMS

FAN_IN = 16  # runs in one merge, each of which has a block decoded


class Sorter:
    """Merges sorted runs of items. Ties stay in the order of their runs, in both directions."""

    def __init__(self, lists: ListQueue, field: str, limit: int, *, descends: bool) -> None:
        """Sort by a field of `KeyValue`, and keep the first `limit` items (0: all)."""
        self._lists = lists
        self._key = attrgetter(field)
        self._limit = limit
        self._descends = descends
        self._runs: list[Listing] = []
        self._depths: list[int] = []  # of each run, the merges that made it

    @property
    def size_bytes(self) -> int:
        """The encoded size of all runs."""
        return sum(run.size_bytes for run in self._runs)

    async def add(self, run: Listing) -> None:
        """Take a sorted run that is within the limit."""
        self._runs.append(run)
        self._depths.append(0)
        while self._depths[-FAN_IN:].count(self._depths[-1]) == FAN_IN:
            await self._merge_last()
        while self._limit and 4 * sum(run.count for run in self._runs) > 5 * self._limit:
            await self._merge_last()

    async def finish(self, *, drops_values: bool) -> Listing:
        """Return all items as one run. There must be a run."""
        while len(self._runs) > 1:
            await self._merge_last()
        if drops_values:
            await self._merge_last(drops_values=True)
        return self._runs.pop()

    async def _merge_last(self, *, drops_values: bool = False) -> None:
        runs = self._runs[-FAN_IN:]
        merged = Listing(runs[0].kind, runs[0].field)
        ordered = merge(*map(_items, runs), key=self._key, reverse=self._descends)
        items = islice(ordered, self._limit or None)
        is_full = True
        while is_full:
            await self._lists.step()
            block, size_bytes, is_full = merged.kind(), 0, False
            append = getattr(block, merged.field).append
            for count, item in enumerate(items, 1):
                size_bytes += len(item.key) + len(item.value)
                if drops_values:
                    item.value = b""
                append(item)
                if is_full := count >= MAX_PAGE_ITEMS or size_bytes >= MAX_PAGE_BYTES:
                    break
            merged.add(block)
        self._runs[-FAN_IN:] = [merged]
        self._depths[-FAN_IN:] = [max(self._depths[-FAN_IN:]) + 1]


def _items(run: Listing) -> Iterator[Message]:
    for block in run.take_messages():
        yield from getattr(block, run.field)
