"""Range requests: paging at one revision, then etcd's filters, sorting and limit."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import nullcontext
from operator import attrgetter

from zraft.etcd.backend import Backend
from zraft.etcd.call import Call
from zraft.etcd.errors import INVALID_SORT, CompactedError, RpcError
from zraft.etcd.messages import Message, SortOrder, SortTarget
from zraft.etcd.services.keys import fill, memory_bytes, range_end, required_key
from zraft.machine.kv.commands import Range, RangeFlag, encode_range, key_after
from zraft.machine.kv.results import KeyValue, RangeResult, decode_range_result

ATTEMPTS = 3  # of a read of the newest state, whose revision is compacted between two pages

_SORT_FIELDS = {
    SortTarget.KEY: "key",
    SortTarget.VERSION: "version",
    SortTarget.CREATE: "create_revision",
    SortTarget.MOD: "mod_revision",
    SortTarget.VALUE: "value",
}
_NO_MAXIMUM = 1 << 64


class Selection:
    """Collects the items that a range request returns, from pages in key order."""

    def __init__(self, call: Call, request: Message) -> None:
        """Check the request; RpcError if it is invalid."""
        start, target, order = required_key(request), request.sort_target, request.sort_order
        if target not in _SORT_FIELDS or not 0 <= order <= SortOrder.DESCEND:
            raise RpcError(*INVALID_SORT)
        self.request = request
        self.items: list[KeyValue] = []
        self.count = 0
        """Of all keys in the range, before filters and limit."""
        self._call = call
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

    def is_whole(self, page: RangeResult) -> bool:
        """Return whether a first page has all that the request needs."""
        has_enough = 0 < self.query.limit <= len(page.items)
        return not page.rest and (self.request.count_only or not page.more or has_enough)

    def add(self, items: list[KeyValue], count: int) -> None:
        """Take items, and the number of keys that they stand for."""
        self.count += count
        if self._is_filtered:
            items = [item for item in items if self._passes(item)]
        self._call.reserve(memory_bytes(items))
        self.items += items
        if self._limit and len(self.items) > self._limit + 1:
            self._sort()
            self._call.release(memory_bytes(self.items[self._limit + 1 :]))
            del self.items[self._limit + 1 :]  # one more than the limit shows that there are more

    def _passes(self, item: KeyValue) -> bool:
        asked = self.request
        max_mod = asked.max_mod_revision or _NO_MAXIMUM
        max_create = asked.max_create_revision or _NO_MAXIMUM
        return bool(
            asked.min_mod_revision <= item.mod_revision <= max_mod
            and asked.min_create_revision <= item.create_revision <= max_create
        )

    def _sort(self) -> None:
        """Sort the items. Ties stay in key order, in both directions."""
        self.items.sort(key=attrgetter("key"))
        if self._is_sorted:
            field = _SORT_FIELDS[self.request.sort_target]
            self.items.sort(key=attrgetter(field), reverse=self._descends)

    def fill(self, response: Message) -> None:
        """Write the result into a `RangeResponse`."""
        self._sort()
        keys_only, add = self.request.keys_only, response.kvs.add
        for item in self.items[: self._limit or None]:
            fill(add(), item, keys_only=keys_only)
        response.count = self.count
        if self._limit and not self.request.count_only:
            response.more = (self.count if self._is_plain else len(self.items)) > self._limit


async def pages(
    backend: Backend, call: Call, query: Range, revision: int, *, serializable: bool
) -> AsyncIterator[tuple[RangeResult, int]]:
    """Yield the pages of a range, all at one revision, each with the number of keys it counts.

    Revision 0 is that of the first page. After `query.limit` items, the pages only count.
    """
    is_one_key = query.end is None
    async with nullcontext() if is_one_key else backend.page_slot(call, is_local=serializable):
        page = await backend.read(
            call, encode_range(query, revision), decode_range_result, serializable=serializable
        )
    revision = revision or page.revision
    while True:
        has_enough = 0 < query.limit <= len(page.items)
        if page.rest:  # the page covers the keys before that one
            yield page, page.total
            start = page.rest
        elif has_enough or not page.more or query.flags & RangeFlag.COUNT_ONLY:
            yield page, page.total
            return
        else:
            yield page, len(page.items)
            start = key_after(page.items[-1].key)
        if has_enough:
            query = Range(start, query.end, 0, RangeFlag.COUNT_ONLY)
        else:
            query = query._replace(start=start, limit=max(0, query.limit - len(page.items)))
        async with backend.page_slot(call, is_local=True):
            page = await backend.read_local(
                call, encode_range(query, revision), decode_range_result
            )


async def select(
    backend: Backend, call: Call, request: Message, *, serializable: bool
) -> tuple[Selection, int]:
    """Read what a range request asks for; return it, and the store's revision at the time."""
    attempts_left = ATTEMPTS
    while True:
        selection, current = Selection(call, request), 0
        try:
            revision = max(0, request.revision)
            found = pages(backend, call, selection.query, revision, serializable=serializable)
            async for page, count in found:
                current = current or page.revision
                selection.add(page.items, count)
            return selection, current
        except CompactedError:
            attempts_left -= 1
            if request.revision > 0 or not attempts_left:
                raise
            call.release(memory_bytes(selection.items))


async def select_part(
    backend: Backend,
    call: Call,
    selection: Selection,
    revision: int,
    is_wanted: Callable[[bytes], bool],
) -> None:
    """Add to a selection those keys of its range at a revision that are wanted."""
    query = selection.query._replace(limit=0)
    async for page, _ in pages(backend, call, query, revision, serializable=True):
        items = [item for item in page.items if is_wanted(item.key)]
        selection.add(items, len(items))
