"""Reading a range from the node, page by page, at one revision.

A page that leaves more to read pins its range at the node (`zraft.machine.kv.pins`), so automatic
compaction does not fail the following ones.
"""

import asyncio
from collections.abc import AsyncGenerator, Iterator
from contextlib import aclosing, contextmanager, suppress
from functools import partial

from zraft.etcd.rpc.call import Call
from zraft.etcd.rpc.errors import CompactedError, RpcError
from zraft.etcd.rpc.keys import memory_bytes
from zraft.etcd.services.selection import Selection
from zraft.etcd.store.backend import Backend
from zraft.etcd.store.codec import decode_range_result
from zraft.machine.kv.commands import Range, RangeFlag, encode_range, key_after
from zraft.machine.kv.results import RangeResult

ATTEMPTS = 3  # of a read of the newest state, whose revision a client compacts between two pages
PIN_EVERY_S = 0.5

Pages = AsyncGenerator[tuple[RangeResult, int]]
"""Pages, each with the number of keys that it stands for."""


async def pages(
    backend: Backend, call: Call, query: Range, revision: int, *, serializable: bool
) -> Pages:
    """Yield the pages of a range, all at one revision. The caller may take any time for each.

    Revision 0 is that of the first page. After `query.limit` items, the pages only count. A page
    may be empty. Its `revision` is the store's at the time.
    """
    first = await _first_page(backend, call, query, revision, serializable=serializable)
    async with aclosing(_pages_from(backend, call, query, revision, first)) as found:
        async for page in found:
            yield page


async def select(backend: Backend, selection: Selection, *, serializable: bool) -> int:
    """Read all that a range request asks for; return the store's revision at the time."""
    revision, attempts_left = max(0, selection.request.revision), ATTEMPTS
    while True:
        try:
            current = await select_part(
                backend, selection, selection.query, revision, serializable=serializable
            )
        except CompactedError:
            attempts_left -= 1
            if revision or not attempts_left:
                raise
            selection.clear()
        else:
            await selection.finish()
            return current


async def select_part(
    backend: Backend, selection: Selection, query: Range, revision: int, *, serializable: bool
) -> int:
    """Add a part of its range to a selection; return the store's revision at the time."""
    draft, call = selection.draft, selection.draft.call
    read = partial(_first_page, backend, call, query, revision, serializable=serializable)
    first = await read(must_be_recent=not revision)
    ahead_bytes = 0 if _following(query, first) is None else memory_bytes(first.items)
    if not draft.try_room(size_bytes := selection.expected_bytes(first) + ahead_bytes):
        first.items.clear()  # any number of lists may wait here, so they must hold nothing
        with pinned(backend, call, query, revision):
            await draft.make_room(size_bytes)
        first = await read()
    if _following(query, first) is None:
        await selection.add(first.items, first.total)
    else:
        async with aclosing(_pages_from(backend, call, query, revision, first)) as found:
            async for page, count in found:
                ahead_bytes = max(ahead_bytes, memory_bytes(page.items))
                await selection.add(page.items, count, ahead_bytes)
                page.items.clear()  # or the first page would stay until the end
    return first.revision


@contextmanager
def pinned(
    backend: Backend, call: Call, query: Range, revision: int, *, is_pinned: bool = False
) -> Iterator[None]:
    """Keep a range readable at a revision, even while no page is read. Revision 0 needs nothing."""

    async def prolong() -> None:
        count = encode_range(Range(query.start, query.end, 0, RangeFlag.COUNT_ONLY), revision)
        if is_pinned:  # by a page, just now
            await asyncio.sleep(PIN_EVERY_S)
        while revision:
            with suppress(RpcError):  # the next page will report it
                await backend.read(call.unchecked(), count, decode_range_result, serializable=True)
            await asyncio.sleep(PIN_EVERY_S)

    task = asyncio.create_task(prolong())
    try:
        yield
    finally:
        task.cancel()


async def _first_page(
    backend: Backend,
    call: Call,
    query: Range,
    revision: int,
    *,
    serializable: bool,
    must_be_recent: bool = False,
) -> RangeResult:
    return await backend.read(
        call,
        encode_range(query, revision),
        decode_range_result,
        serializable=serializable,
        is_page=query.end is not None,
        must_be_recent=must_be_recent,
    )


async def _pages_from(
    backend: Backend, call: Call, query: Range, revision: int, page: RangeResult
) -> Pages:
    """Yield a first page, and those that follow it. The node makes each while the last is used."""
    revision, call = revision or page.revision, call.fork()
    call.take_deadline_s()  # a long list must end as too late, not as if it had found no leader
    with pinned(backend, call, query, revision, is_pinned=True):
        while (following := _following(query, page)) is not None:
            reading = asyncio.create_task(_later_page(backend, call, following, revision))
            try:
                yield page, page.total if page.rest else len(page.items)
                query, page = following, await reading
            finally:
                reading.cancel()
    yield page, page.total


async def _later_page(backend: Backend, call: Call, query: Range, revision: int) -> RangeResult:
    async with backend.later_pages:
        return await backend.read_local(call, encode_range(query, revision), decode_range_result)


def _following(query: Range, page: RangeResult) -> Range | None:
    """Return the query for the page after this one, or None if the range is done."""
    has_enough = 0 < query.limit <= len(page.items)
    if not page.rest and (has_enough or not page.more or query.flags & RangeFlag.COUNT_ONLY):
        return None
    start = page.rest or key_after(page.items[-1].key)
    if has_enough:
        return Range(start, query.end, 0, RangeFlag.COUNT_ONLY)
    return query._replace(start=start, limit=max(0, query.limit - len(page.items)))
