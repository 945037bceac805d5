"""The response to a transaction, from the store's result.

The store's reply has a size limit, and etcd's has none. What was cut short is read from the history
afterwards. A transaction changes a key at most once, so a range within it sees the keys that
earlier operations changed as of its own revision, and all others as of the revision before.
"""

from collections.abc import Iterator
from contextlib import ExitStack
from typing import NamedTuple

from zraft.etcd.rpc.errors import TIMED_OUT, RpcError
from zraft.etcd.rpc.keys import fill, memory_bytes
from zraft.etcd.rpc.long_response import LongResponse
from zraft.etcd.rpc.messages import Message, pb
from zraft.etcd.services.draft import Draft
from zraft.etcd.services.ranges import pinned, select_part
from zraft.etcd.services.selection import Deleted, Selection
from zraft.etcd.store.backend import Backend
from zraft.machine.kv.commands import Compare, DeleteAll, Range, Set, key_after
from zraft.machine.kv.results import KeyValue, RangeResult, Response, TxnResult

Span = tuple[bytes, bytes]
"""The keys from a start up to an end. An empty end: up to the last key."""


class Plan(NamedTuple):
    """A transaction with the steps of both branches."""

    compares: list[Compare]
    success: list[Step]
    failure: list[Step]


Step = Set | DeleteAll | Selection | Plan


class ResponseBuilder:
    """Walks through the steps that ran, in order, and keeps track of what they changed."""

    def __init__(self, backend: Backend, draft: Draft, plan: Plan, result: TxnResult) -> None:
        """The ranges of `plan` that name a revision are finished already."""
        self._backend = backend
        self._draft = draft
        self._plan = plan
        self._result = result
        self._ran = [*_ran(plan, result)]
        self._before = result.revision - any(_changes(*pair) for pair in self._ran)
        self._changed: list[tuple[bytes, bytes | None]] = []  # ranges, so far

    async def build(self) -> Message | LongResponse:
        """Return the `TxnResponse`."""
        response = self._backend.stamp(pb.TxnResponse(), self._result.revision)
        try:
            if (unread := self._unread()) is None:
                return await self._fill(response, self._plan, self._result)
            with ExitStack() as pins:
                for revision in {self._before, self._result.revision}:
                    pins.enter_context(pinned(self._backend, self._draft.call, unread, revision))
                return await self._fill(response, self._plan, self._result)
        except RpcError as error:
            if self._before < self._result.revision:  # it was applied, so it must not look refused
                raise RpcError(*TIMED_OUT) from error
            raise

    def _unread(self) -> Range | None:
        """Return a range around all that has to be read from the history, if anything."""
        pages = [(step, page) for step, page in self._ran if isinstance(page, RangeResult)]
        if not pages:
            return None
        if not self._draft.try_room(sum(memory_bytes(page.items) for _, page in pages)):
            for _, page in pages:
                page.items.clear()  # a call that waits for its turn must hold nothing
        spans: list[Span] = []
        for step, page in pages:
            if isinstance(step, Selection) and not step.is_whole(page):
                spans.append(_span(step.query.start, step.query.end))
            elif isinstance(step, DeleteAll) and len(page.items) < page.total:
                spans.append(_span(step.start, step.end))
        if not spans:
            return None
        starts, ends = zip(*spans, strict=True)
        return Range(min(starts), max(ends) if all(ends) else b"")

    async def _fill(
        self, response: Message, plan: Plan, result: TxnResult
    ) -> Message | LongResponse:
        response.succeeded = result.succeeded
        long: dict[int, LongResponse] = {}
        for number, (step, outcome) in enumerate(_taken(plan, result)):
            operation = response.responses.add()
            if isinstance(step, Plan):
                assert isinstance(outcome, TxnResult)
                operation.response_txn.header.SetInParent()
                field, part = (
                    "response_txn",
                    await self._fill(operation.response_txn, step, outcome),
                )
            else:
                field, part = await self._fill_step(operation, step, outcome)
                revision = self._result.revision if self._changed else self._before
                getattr(operation, field).header.revision = revision
            if isinstance(part, LongResponse):
                long[number] = LongResponse(pb.ResponseOp(), field, [part])
        if not long:
            return response
        head = pb.TxnResponse(header=response.header, succeeded=response.succeeded)
        parts = [long.get(number, one) for number, one in enumerate(response.responses)]
        return LongResponse(head, "responses", parts)

    async def _fill_step(
        self, operation: Message, step: Set | DeleteAll | Selection, outcome: Response
    ) -> tuple[str, Message | LongResponse]:
        """Fill in a `ResponseOp`; return the name of its field, and that field's content."""
        if isinstance(step, Set):
            if isinstance(outcome, KeyValue):
                fill(operation.response_put.prev_kv, outcome)
            self._changed.append((step.key, None))
            return "response_put", operation.response_put
        if isinstance(step, Selection):
            if isinstance(outcome, RangeResult):  # else it names a revision
                await self._complete(step, outcome)
            return "response_range", step.response(operation.response_range)
        part = operation.response_delete_range
        if isinstance(outcome, RangeResult):
            end = b"\0" if step.end == b"" else step.end
            deleted = Deleted(self._draft, pb.RangeRequest(key=step.start, range_end=end))
            await self._complete(deleted, outcome)
            part = deleted.response(part)
        else:
            part.deleted = outcome
        if _changes(step, outcome):
            self._changed.append((step.start, step.end))
        return "response_delete_range", part

    async def _complete(self, selection: Selection, page: RangeResult) -> None:
        """Give a selection all that its range had when its step ran."""
        if selection.is_whole(page):
            await selection.add(page.items, page.total)
        else:
            whole = _span(selection.query.start, selection.query.end)
            for span, is_changed in _parts(whole, [_span(*one) for one in self._changed]):
                revision = self._result.revision if is_changed else self._before
                query = selection.query_of(*span)
                await select_part(self._backend, selection, query, revision, serializable=True)
        await selection.finish()


def _taken(plan: Plan, result: TxnResult) -> Iterator[tuple[Step, Response]]:
    return zip(plan.success if result.succeeded else plan.failure, result.responses, strict=True)


def _ran(plan: Plan, result: TxnResult) -> Iterator[tuple[Step, Response]]:
    """Yield the steps that ran, with those of nested transactions in their place."""
    for step, outcome in _taken(plan, result):
        if isinstance(step, Plan):
            assert isinstance(outcome, TxnResult)
            yield from _ran(step, outcome)
        else:
            yield step, outcome


def _changes(step: Step, outcome: Response) -> bool:
    """Return whether a step that ran has changed the store."""
    if isinstance(step, DeleteAll):
        return bool(outcome.total if isinstance(outcome, RangeResult) else outcome)
    return isinstance(step, Set)


def _span(start: bytes, end: bytes | None) -> Span:
    return start, key_after(start) if end is None else end


def _parts(whole: Span, changed: list[Span]) -> Iterator[tuple[Span, bool]]:
    """Divide a span, in key order, into parts that are within the changed spans or outside them."""
    position, end = whole
    for low, high in sorted(changed):
        if end and low >= end:
            break
        if high and high <= position:
            continue
        if low > position:
            yield (position, low), False
        if not high or (end and high >= end):
            yield (max(position, low), end), True
            return
        yield (max(position, low), high), True
        position = high
    yield (position, end), False
