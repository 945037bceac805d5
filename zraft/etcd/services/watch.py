"""The Watch service: streams of watches, each fed by subscriptions at the node.

The gateway keeps no events for a slow client. While a stream is congested, its watches drop what
their subscriptions bring, and later read it again from the history, one watch at a time.

A progress notification promises that all events up to its revision were sent, and clients resume
after it. So the stream first brings every watch up to that revision, and none beyond it.
"""

from __future__ import annotations

import asyncio
from contextlib import aclosing, suppress
from itertools import count

from zraft.etcd.backend import Backend
from zraft.etcd.call import Call, Stream
from zraft.etcd.errors import TOO_MANY_REQUESTS, Code, CompactedError, NoMemoryError, RpcError
from zraft.etcd.messages import ONEOF, Message, pb
from zraft.etcd.services.keys import range_end
from zraft.etcd.services.watcher import Watcher
from zraft.machine.kv.commands import MAX_KEY_BYTES, encode_get, encode_watch
from zraft.machine.kv.results import ChangesResult, decode_changes_result, decode_get_result

NO_WATCH = -1  # as the id of a response: a refusal, or progress of the whole stream
PROGRESS_INTERVAL_S = 5.0
RETRY_S = 0.1  # while the node has no leader, or the gateway no memory
ROOM_BYTES = 4 << 20  # that the budget must have for the responses to one answer

EMPTY_RANGE = "mvcc: watcher range is empty"
DUPLICATE_ID = "mvcc: duplicate watch ID provided on the WatchStream"


class WatchService:
    """Serves watch streams, and limits the watches of all of them together."""

    def __init__(self, backend: Backend, max_watches: int) -> None:
        self.backend = backend
        self.max_watches = max_watches
        self.watchers: set[Watcher] = set()

    async def watch(self, call: Call, stream: Stream) -> None:
        """Serve a stream until the client cancels it. The end of its requests ends no watch."""
        async with asyncio.TaskGroup() as tasks:
            session = _WatchStream(self, call, stream, tasks)
            tasks.create_task(session.notify_progress())
            while (request := await stream.receive()) is not None:
                await session.handle(request)
                await stream.drain()


class _WatchStream:
    """The watches of one stream."""

    def __init__(
        self, service: WatchService, call: Call, stream: Stream, tasks: asyncio.TaskGroup
    ) -> None:
        self._service = service
        self._backend = service.backend
        self._call = call
        self._stream = stream
        self._tasks = tasks
        self._watchers: dict[int, tuple[Watcher, asyncio.Task[None]]] = {}
        self._ids = count()
        self._turn = asyncio.Lock()  # held by the one task that reads from the history
        self._is_reporting = False  # progress, which no event may overtake

    async def handle(self, request: Message) -> None:
        match request.WhichOneof(ONEOF):
            case "create_request":
                await self._create(request.create_request)
            case "cancel_request":
                self._cancel(request.cancel_request.watch_id, self._backend.revision)
            case "progress_request":
                await self._report_progress()
            case _:
                pass  # a kind of request from a later version, which etcd ignores too

    def _send(self, response: Message, revision: int) -> None:
        self._stream.send(self._backend.stamp(response, revision))

    # Creating and cancelling

    async def _create(self, request: Message) -> None:
        revision = await self._backend.current_revision(self._call)
        if reason := self._refusal(request):
            refusal = pb.WatchResponse(created=True, canceled=True, cancel_reason=reason)
            refusal.watch_id = NO_WATCH
            self._send(refusal, revision)
            return
        watch_id = request.watch_id or next(i for i in self._ids if i not in self._watchers)
        watcher = Watcher(self._call.fork(), watch_id, request, revision)
        self._send(pb.WatchResponse(watch_id=watch_id, created=True), revision)
        task = self._tasks.create_task(self._follow(watcher))
        self._watchers[watch_id] = watcher, task
        self._service.watchers.add(watcher)
        task.add_done_callback(lambda _: self._release(watcher))

    def _refusal(self, request: Message) -> str:
        start, end = request.key or b"\0", range_end(request)
        if end and start >= end:
            return EMPTY_RANGE
        if request.watch_id and request.watch_id in self._watchers:
            return DUPLICATE_ID
        if max(len(start), len(end or b"")) > MAX_KEY_BYTES:
            return f"zraft: a key has at most {MAX_KEY_BYTES} bytes"
        if len(self._service.watchers) >= self._service.max_watches:
            return TOO_MANY_REQUESTS[1]
        return ""

    def _release(self, watcher: Watcher) -> None:
        self._service.watchers.remove(watcher)
        watcher.call.release()

    def _is_active(self, watcher: Watcher) -> bool:
        return self._watchers.get(watcher.watch_id, (None,))[0] is watcher

    def _cancel(self, watch_id: int, revision: int, **fields: object) -> None:
        if watch_id in self._watchers:
            _, task = self._watchers.pop(watch_id)
            task.cancel()
            self._send(pb.WatchResponse(watch_id=watch_id, canceled=True, **fields), revision)

    def _fail(self, watcher: Watcher, error: RpcError) -> None:
        """End a watch whose events cannot be sent."""
        if not self._is_active(watcher):
            return
        if isinstance(error, CompactedError):
            self._cancel(watcher.watch_id, 0, compact_revision=error.oldest)
        else:
            self._cancel(watcher.watch_id, self._backend.revision, cancel_reason=error.message)

    # Events

    async def _follow(self, watcher: Watcher) -> None:
        """Send a watch's events until it is cancelled. Without a leader it waits, silently."""
        is_checked = watcher.start_revision == 0 or watcher.start_revision > 1
        is_behind = watcher.start_revision > 0  # a subscription would send its backlog unasked
        while self._is_active(watcher):
            try:
                if not is_checked:
                    await self._check_first_revision(watcher)
                    is_checked = True
                if is_behind:
                    async with self._turn:
                        revision = await self._read_history(watcher)
                    is_behind = watcher.position.after < revision
                else:
                    is_behind = not await self._subscribe(watcher)
            except RpcError as error:
                if isinstance(error, NoMemoryError):
                    await self._settle_memory(watcher)
                elif error.code is not Code.UNAVAILABLE and error.status != TOO_MANY_REQUESTS:
                    self._fail(watcher, error)
                is_behind = True
                await asyncio.sleep(RETRY_S)

    async def _settle_memory(self, watcher: Watcher) -> None:
        """Keep watches that each hold a part of a large revision from waiting for each other.

        The one with the largest part keeps it, and the others begin again. A revision that does
        not fit even then counts as compacted, so that its client reads the keys anew.
        """
        if not (held_bytes := watcher.call.held_bytes):
            return
        others = (one.call.held_bytes for one in self._service.watchers if one is not watcher)
        most_bytes = max(others, default=0)
        if most_bytes >= held_bytes:
            async with self._turn:
                watcher.drop_partial_revision()
        elif not most_bytes and watcher.call.holds_half_of_budget:
            too_large = watcher.position.after + 1
            self._fail(watcher, CompactedError(too_large + 1))

    async def _check_first_revision(self, watcher: Watcher) -> None:
        """Raise CompactedError for a start before all changes, unless nothing is compacted."""
        await self._backend.read_local(self._call, encode_get(b"\0", 1), decode_get_result)
        if watcher.start_revision < 0:
            raise CompactedError(-1)

    async def _subscribe(self, watcher: Watcher) -> bool:
        """Send what one subscription brings; return False if an answer had to be dropped."""
        async with aclosing(self._backend.subscribe(watcher.position)) as answers:
            async for answer in answers:
                if self._is_reporting or self._stream.is_congested:
                    return False
                self._deliver(watcher, answer)
        return True

    async def _read_history(self, watcher: Watcher, ceiling: int | None = None) -> int:
        """Send a watch's next events once the client has read the last; return the revision."""
        await self._stream.drain()
        query = encode_watch(watcher.position)
        async with self._backend.page_slot(self._call, is_local=True):
            answer = await self._backend.read_local(self._call, query, decode_changes_result)
        self._deliver(watcher, answer, ceiling)
        return answer.revision

    def _deliver(self, watcher: Watcher, answer: ChangesResult, ceiling: int | None = None) -> None:
        if not self._is_active(watcher):
            return
        if answer.events:
            self._call.require_room(ROOM_BYTES)
        for response in watcher.responses(watcher.take(answer, ceiling)):
            watcher.is_idle = False
            # Some clients resume after the header's revision, so it must cover nothing unsent.
            self._send(response, response.events[-1].kv.mod_revision)

    # Progress

    async def _report_progress(self) -> None:
        """Answer a progress request. Like etcd, stay silent if nothing can be promised."""
        async with self._turn:
            self._is_reporting = True
            with suppress(RpcError):
                revision = await self._backend.current_revision(self._call)
                for watcher, _ in [*self._watchers.values()]:
                    await self._catch_up(watcher, revision)
                watchers = [watcher for watcher, _ in self._watchers.values()]
                if all(w.position.after == revision >= w.start_revision for w in watchers):
                    self._send(pb.WatchResponse(watch_id=NO_WATCH), revision)
            self._is_reporting = False

    async def _catch_up(self, watcher: Watcher, revision: int) -> None:
        while watcher.position.after < revision and self._is_active(watcher):
            if await self._read_history(watcher, revision) < revision:
                return

    async def notify_progress(self) -> None:
        """Tell the idle watches that asked for it how far they are, at intervals."""
        while True:
            await asyncio.sleep(PROGRESS_INTERVAL_S)
            for watcher in [one for one, _ in self._watchers.values() if one.wants_progress]:
                if watcher.is_idle and not self._backend.monitor.leader_lost.is_set():
                    with suppress(RpcError):  # the watch's own task meets the same error
                        await self._notify(watcher)
                watcher.is_idle = True

    async def _notify(self, watcher: Watcher) -> None:
        async with self._turn:
            revision = await self._read_history(watcher)
            await self._catch_up(watcher, revision)
            is_current = watcher.position.after == revision >= watcher.start_revision
            if is_current and watcher.is_idle and self._is_active(watcher):
                self._send(pb.WatchResponse(watch_id=watcher.watch_id), revision)
