"""What a range request returns: etcd's filters, sorting and limit, applied to the store's pages."""

from collections.abc import Iterator
from heapq import merge
from itertools import islice
from operator import attrgetter

from zraft.etcd.rpc.errors import INVALID_SORT, RpcError
from zraft.etcd.rpc.keys import content_bytes, fill, memory_bytes, range_end, required_key
from zraft.etcd.rpc.list_queue import ListQueue
from zraft.etcd.rpc.long_response import Listing, LongResponse
from zraft.etcd.rpc.messages import Message, SortOrder, SortTarget, pb
from zraft.etcd.services.draft import INLINE_BYTES, Draft
from zraft.machine.kv.commands import MAX_PAGE_BYTES, MAX_PAGE_ITEMS, Range, RangeFlag
from zraft.machine.kv.results import KeyValue, RangeResult

FIELDS_BYTES = 30  # roughly, of an encoded item besides its key and value

_SORT_FIELDS = {
    SortTarget.KEY: "key",
    SortTarget.VERSION: "version",
    SortTarget.CREATE: "create_revision",
    SortTarget.MOD: "mod_revision",
    SortTarget.VALUE: "value",
}
_NO_MAXIMUM = 1 << 64
FAN_IN = 16  # runs in one merge, each of which has a block decoded


class Selection:
    """Collects items from pages in key order: `add` each page, then `finish`, then `response`.

    A few items stay as they are. More are encoded page by page, and make a `LongResponse`.
    """

    kind, field = pb.RangeResponse, "kvs"
    """Where the items go."""

    def __init__(self, draft: Draft, request: Message) -> None:
        """Check the request; RpcError if it is invalid."""
        start, target, order = required_key(request), request.sort_target, request.sort_order
        if target not in _SORT_FIELDS or not 0 <= order <= SortOrder.DESCEND:
            raise RpcError(*INVALID_SORT)
        self.draft = draft
        self.request = request
        self._limit = max(0, request.limit)
        self._descends = order == SortOrder.DESCEND
        self._is_sorted = self._descends or target != SortTarget.KEY
        self._is_filtered = bool(
            request.min_mod_revision
            or request.max_mod_revision
            or request.min_create_revision
            or request.max_create_revision
        )
        self._is_plain = not self._is_sorted and not self._is_filtered
        flags = RangeFlag.NONE
        if request.count_only:
            flags = RangeFlag.COUNT_ONLY
        elif request.keys_only and target != SortTarget.VALUE:
            flags = RangeFlag.KEYS_ONLY
        self.query = Range(start, range_end(request), self._limit if self._is_plain else 0, flags)
        """What to ask the store for."""
        self.clear()

    def clear(self) -> None:
        """Forget all pages."""
        self._count = 0  # of all keys in the range
        self._passed = 0  # of the items that passed the filters
        self._items: list[KeyValue] = []  # that are not encoded yet
        self._items_bytes = 0
        self._listing: Listing | None = None
        self._sorter: Sorter | None = None

    def query_of(self, start: bytes, end: bytes) -> Range:
        """Return what to ask the store for the next part of the range."""
        limit, flags = self.query.limit, self.query.flags
        if 0 < limit <= self._passed:
            return Range(start, end, 0, RangeFlag.COUNT_ONLY)
        return Range(start, end, max(0, limit - self._passed), flags)

    def is_whole(self, page: RangeResult) -> bool:
        """Return whether a first page has all that the request needs."""
        has_enough = len(page.items) >= min(page.total, self.query.limit or page.total)
        return not page.rest and (has_enough or self.request.count_only)

    def expected_bytes(self, page: RangeResult) -> int:
        """Return the memory that the list will take, judged by its first page.

        Lists that reserve it at once do not fill the budget with halves, none of which can end.
        """
        items, page_bytes = page.items, memory_bytes(page.items)
        later = min(page.total, self._limit or page.total) - len(items)
        if later <= 0 or not items or self._is_filtered:
            return page_bytes
        sample_bytes = content_bytes(items) + FIELDS_BYTES * len(items)
        return page_bytes + sample_bytes + later * sample_bytes // len(items)

    async def add(self, items: list[KeyValue], count: int, ahead_bytes: int = 0) -> None:
        """Take a page's items, and the number of keys that they stand for.

        `ahead_bytes` is the memory for the next page, if that is being read meanwhile.
        """
        self._count += count
        if self._is_filtered:
            items = self._passing(items)
        passed, self._passed = self._passed, self._passed + len(items)
        if self._limit and not self._is_sorted:
            items = items[: max(0, self._limit - passed)]
        if not items:
            return
        self._items += items
        self._items_bytes += memory_bytes(items)
        encoded = self._sorter or self._listing
        encoded_bytes = encoded.size_bytes if encoded else 0
        await self.draft.make_room(encoded_bytes + self._items_bytes + ahead_bytes)
        if self._is_sorted:  # which is stable, so ties stay in key order, in both directions
            self._items.sort(key=attrgetter(self._sort_field), reverse=self._descends)
            del self._items[self._limit or len(self._items) :]
            self._items_bytes = memory_bytes(self._items)
        if self._items_bytes > INLINE_BYTES and len(self._items) > 1:
            await self._encode()

    async def finish(self) -> None:
        """Complete the list after its last page."""
        is_short = self._sorter is None and self._listing is None
        if is_short and (not self._items or self.draft.try_inline(self._items_bytes)):
            return
        if self._items:
            await self._encode()
        if self._sorter is not None:
            drops_values = self.request.keys_only and self._sort_field == "value"
            self._listing = await self._sorter.finish(drops_values=drops_values)
        assert self._listing is not None
        self.draft.add_list(self._listing.size_bytes)

    def response(self, message: Message) -> Message | LongResponse:
        """Write the result into a message; return that, with the items that it cannot hold."""
        self._fill_counts(message)
        if self._listing is not None:
            return LongResponse(message, self.field, self._listing)
        keys_only, add = self.request.keys_only, getattr(message, self.field).add
        for item in self._items:
            fill(add(), item, keys_only=keys_only)
        return message

    def _fill_counts(self, message: Message) -> None:
        message.count = self._count
        if self._limit and not self.request.count_only:
            message.more = (self._count if self._is_plain else self._passed) > self._limit

    @property
    def _sort_field(self) -> str:
        return _SORT_FIELDS[self.request.sort_target]

    def _passing(self, items: list[KeyValue]) -> list[KeyValue]:
        asked = self.request
        min_mod, max_mod = asked.min_mod_revision, asked.max_mod_revision or _NO_MAXIMUM
        min_create, max_create = asked.min_create_revision, asked.max_create_revision or _NO_MAXIMUM
        return [
            item
            for item in items
            if min_mod <= item.mod_revision <= max_mod
            and min_create <= item.create_revision <= max_create
        ]

    async def _encode(self) -> None:
        lists = self.draft.call.lists
        await lists.step()
        block = self.kind()
        add = getattr(block, self.field).add
        for item in self._items:
            fill(add(), item)
        self._items, self._items_bytes = [], 0
        if self._is_sorted:
            run = Listing(self.kind, self.field)
            run.add(block)
            if self._sorter is None:
                self._sorter = Sorter(lists, self._sort_field, self._limit, descends=self._descends)
            await self._sorter.add(run)
        else:
            self._listing = self._listing or Listing(self.kind, self.field)
            self._listing.add(block)
            self.draft.check_length(self._listing.size_bytes)


class Deleted(Selection):
    """The items that a `DeleteRangeResponse` returns."""

    kind, field = pb.DeleteRangeResponse, "prev_kvs"

    def _fill_counts(self, message: Message) -> None:
        message.deleted = self._count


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
