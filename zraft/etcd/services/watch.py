"""The Watch service: streams of watches, which share subscriptions at the node (`feed`).

A watch is in one of three states, and has a task of its own only in the last:

    waiting   in its feed, for a change of its keys
    due       its feed has events for it, which leave as soon as the stream is not congested
    behind    its feed no longer has them, so it reads the history, one watch of a stream at a time

So the gateway keeps only positions for a slow client, beyond the bounded memory of the feeds.

A progress notification promises that all events up to its revision were sent, and clients resume
after it. So the stream first brings every watch up to that revision, and none beyond it.
"""

import asyncio
from collections import deque
from contextlib import suppress
from itertools import count

from zraft.etcd.rpc.call import Call, Stream
from zraft.etcd.rpc.errors import (
    LOGGED_OUT,
    PERMISSION_DENIED,
    TOO_MANY_REQUESTS,
    Code,
    CompactedError,
    NoMemoryError,
    RpcError,
)
from zraft.etcd.rpc.keys import range_end
from zraft.etcd.rpc.messages import ONEOF, Message, pb
from zraft.etcd.services.feed import Feed, Feeds
from zraft.etcd.services.intercepted_stream import InterceptedStream
from zraft.etcd.services.watcher import Watcher, answer_bytes
from zraft.etcd.store.backend import Backend
from zraft.etcd.store.codec import decode_changes_result
from zraft.machine.kv.commands import MAX_KEY_BYTES, Watch, encode_get, encode_watch
from zraft.machine.kv.results import ChangesResult, decode_get_result
from zraft.machine.rights.needs import needs_of
from zraft.machine.rights.ranges import ADMIN, Rights

NO_WATCH = -1  # as the id of a response: a refusal, or progress of the whole stream
PROGRESS_INTERVAL_S = 5.0
RETRY_S = 0.1  # while the node has no leader, or the gateway no memory
ROOM_BYTES = 4 << 20  # that the budget must have for the responses to one answer
SLICE = 250  # requests or watches of a stream that are served before other calls get a turn
MANY_WATCHES = 100  # of a gateway

EMPTY_RANGE = "mvcc: watcher range is empty"
DUPLICATE_ID = "mvcc: duplicate watch ID provided on the WatchStream"
DENIED = f"rpc error: code = PermissionDenied desc = {PERMISSION_DENIED[1]}"
FEED_FAILED = Code.UNAVAILABLE, "zraft: the gateway has lost its subscription"  # clients resume

_PASSING = LOGGED_OUT | {TOO_MANY_REQUESTS}  # a logged-out stream soon ends as a whole


class WatchService:
    """Serves watch streams, and limits the watches of all of them together."""

    def __init__(self, backend: Backend, max_watches: int) -> None:
        self.backend = backend
        self.max_watches = max_watches
        self.watchers: set[Watcher] = set()
        self.feeds = Feeds(backend)

    async def watch(self, call: Call, stream: Stream) -> None:
        """Serve a stream until the client cancels it. The end of its requests ends no watch."""
        tasks = asyncio.TaskGroup()
        session = _WatchStream(self, call, stream, tasks)
        call.on_rights = session.end_denied
        if isinstance(stream, InterceptedStream):
            stream.end_watch = session.end_compacted
        try:
            async with tasks:
                tasks.create_task(session.send_due())
                handled = count(1)
                while (request := await stream.receive()) is not None:
                    await session.handle(request)
                    await stream.drain()
                    if next(handled) % SLICE == 0:
                        await asyncio.sleep(0)
        finally:
            call.on_rights = None
            session.close()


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
        self._watchers: dict[int, Watcher] = {}
        self._feeds: dict[Watcher, Feed] = {}
        self._due: deque[Watcher] = deque()
        self._behind: dict[Watcher, asyncio.Task[None]] = {}
        self._ids = count()
        self._may_send = asyncio.Event()
        self._turn = asyncio.Lock()  # held by the one task that reads from the history
        self._is_reporting = False  # progress, which no event may overtake
        self._is_notifying = False

    def close(self) -> None:
        """Give up all watches. Their tasks have ended."""
        for watcher in [*self._feeds]:
            self._release(watcher)

    def end_compacted(self, watch_id: int, oldest: int) -> None:
        """End a watch whose events a fault has held back until they were compacted."""
        self._cancel(watch_id, 0, compact_revision=oldest)

    def end_denied(self, rights: Rights) -> None:
        """End the watches whose keys the client may no longer read."""
        for watcher in [*self._feeds]:
            if not self._permits(rights, watcher.position):
                self._fail(watcher, RpcError(*PERMISSION_DENIED))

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
        reported = self._backend.revision
        revision = applied = await self._revision_for(request)
        if not request.start_revision:  # a node that lags may lack writes of this very port
            revision = max(revision, reported)
        keys = Watch(request.key or b"\0", range_end(request), 0)
        rights = ADMIN
        if self._call.user:
            rights = await self._backend.users.current_rights(self._call, needs_of(keys))
        # Nothing is awaited after this, so `end_denied` hears of every later change.
        if reason := self._refusal(request) if self._permits(rights, keys) else DENIED:
            refusal = pb.WatchResponse(created=True, canceled=True, cancel_reason=reason)
            refusal.watch_id = NO_WATCH
            self._send(refusal, revision)
            return
        watch_id = request.watch_id or next(i for i in self._ids if i not in self._watchers)
        watcher = Watcher(self._call.fork(), watch_id, request, revision)
        self._send(pb.WatchResponse(watch_id=watch_id, created=True), revision)
        self._watchers[watch_id] = watcher
        self._service.watchers.add(watcher)
        feed = self._feeds[watcher] = self._service.feeds.join(watcher, applied)
        if watcher.start_revision == 0 or watcher.start_revision > revision:
            feed.wait(watcher, self._on_due)
        else:  # only the node knows whether its start is compacted
            self._fall_behind(watcher, is_checked=watcher.start_revision > 1)
        if watcher.wants_progress and not self._is_notifying:
            self._is_notifying = True
            self._tasks.create_task(self._notify_progress())

    async def _revision_for(self, request: Message) -> int:
        """Return the revision at which a watch is created.

        Asking the node costs several times as much as the watch. So among many watches, one whose
        feed runs takes the last revision that the node has reported. Like a watch at a follower, it
        may then get a change that another port acknowledged a moment ago.
        """
        service, scope = self._service, (request.key or b"\0", range_end(request), request.prev_kv)
        if len(service.watchers) >= MANY_WATCHES and service.feeds.is_running(scope):
            return self._backend.revision
        return await self._backend.current_revision(self._call)

    def _permits(self, rights: Rights, keys: Watch) -> bool:
        if rights.is_admin:
            return True
        return self._backend.users.permits(self._call, "watch", rights, needs_of(keys))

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
        self._service.feeds.leave(watcher, self._feeds.pop(watcher))
        watcher.call.release()

    def _is_active(self, watcher: Watcher) -> bool:
        return watcher in self._feeds

    def _cancel(self, watch_id: int, revision: int, **fields: object) -> None:
        if (watcher := self._watchers.pop(watch_id, None)) is not None:
            self._release(watcher)
            if watcher in self._behind:
                self._behind.pop(watcher).cancel()
            self._send(pb.WatchResponse(watch_id=watch_id, canceled=True, **fields), revision)

    def _fail(self, watcher: Watcher, error: RpcError) -> None:
        """End a watch whose events cannot be sent."""
        if not self._is_active(watcher):
            return
        if isinstance(error, CompactedError):
            self._cancel(watcher.watch_id, 0, compact_revision=error.oldest)
        else:
            reason = DENIED if error.status == PERMISSION_DENIED else error.message
            self._cancel(watcher.watch_id, self._backend.revision, cancel_reason=reason)

    # Events

    def _on_due(self, watcher: Watcher) -> None:
        self._due.append(watcher)
        self._may_send.set()

    async def send_due(self) -> None:
        """Send the events that the feeds have for this stream's watches, as the client reads."""
        unflushed = self._call.fork()  # the connection counts them only when it writes
        try:
            while True:
                await self._stream.drain()
                if self._due and not self._is_reporting:
                    self._send_slice(unflushed)
                    await asyncio.sleep(0)
                    unflushed.release()
                else:
                    self._may_send.clear()
                    await self._may_send.wait()
        finally:
            unflushed.release()

    def _send_slice(self, unflushed: Call) -> None:
        for _ in range(min(SLICE, len(self._due))):
            if self._stream.is_congested:
                return
            watcher = self._due.popleft()
            if self._is_active(watcher) and not self._send_from_feed(watcher, unflushed):
                self._fall_behind(watcher)

    def _send_from_feed(self, watcher: Watcher, unflushed: Call) -> bool:
        """Send a watch's events, and let it wait; return False if that is not possible."""
        feed = self._feeds[watcher]
        if feed.has_failed:
            raise RpcError(*FEED_FAILED)
        if not feed.covers(watcher):
            return False
        answer = feed.changes_for(watcher)
        try:
            unflushed.reserve(answer_bytes(answer))
            self._deliver(watcher, answer)
        except NoMemoryError:
            return False
        feed = self._feeds[watcher] = self._service.feeds.regroup(watcher, feed)
        feed.wait(watcher, self._on_due)
        return True

    def _fall_behind(self, watcher: Watcher, *, is_checked: bool = True) -> None:
        catching_up = self._rejoin(watcher, is_checked=is_checked)
        self._behind[watcher] = self._tasks.create_task(catching_up)

    async def _rejoin(self, watcher: Watcher, *, is_checked: bool) -> None:
        """Send a watch's events from the history, until its feed has the rest."""
        while self._is_active(watcher):
            try:
                if not is_checked:
                    await self._check_first_revision(watcher)
                    is_checked = True
                async with self._turn:
                    await self._read_history(watcher)
                if self._is_active(watcher) and self._feeds[watcher].covers(watcher):
                    del self._behind[watcher]
                    self._feeds[watcher].wait(watcher, self._on_due)
                    return
            except RpcError as error:
                if isinstance(error, NoMemoryError):
                    await self._arbitrate_memory(watcher)
                elif error.code is not Code.UNAVAILABLE and error.status not in _PASSING:
                    self._fail(watcher, error)
                await asyncio.sleep(RETRY_S)

    async def _arbitrate_memory(self, watcher: Watcher) -> None:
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
        await self._backend.read_local(
            self._call.unchecked(), encode_get(b"\0", 1), decode_get_result
        )
        if watcher.start_revision < 0:
            raise CompactedError(-1)

    async def _read_history(self, watcher: Watcher, ceiling: int | None = None) -> int:
        """Send a watch's next events once the client has read the last; return the revision."""
        await self._stream.drain()
        query = encode_watch(watcher.position)
        async with self._backend.page_slot(self._call, is_local=True):
            is_checked_by_node = self._call.user != 0
            answer = await self._backend.read_local(self._call, query, decode_changes_result)
            if answer.events and not is_checked_by_node and self._call.confirm_rights is not None:
                await self._call.confirm_rights(answer.events[-1].revision)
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
                for watcher in [*self._feeds]:
                    await self._catch_up(watcher, revision)
                if all(watcher.can_report(revision) for watcher in self._feeds):
                    for watcher in self._feeds:
                        watcher.least_progress = revision
                    self._send(pb.WatchResponse(watch_id=NO_WATCH), revision)
            self._is_reporting = False
            self._may_send.set()

    async def _catch_up(self, watcher: Watcher, revision: int) -> None:
        if self._is_active(watcher):
            self._feeds[watcher].advance(watcher)
        while watcher.position.after < revision and self._is_active(watcher):
            if await self._read_history(watcher, revision) < revision:
                return

    async def _notify_progress(self) -> None:
        """Tell the idle watches that asked for it how far they are, at intervals."""
        while True:
            await asyncio.sleep(PROGRESS_INTERVAL_S)
            watchers = [one for one in self._feeds if one.wants_progress]
            idle = [one for one in watchers if one.is_idle]
            for watcher in watchers:
                watcher.is_idle = True
            if idle and not self._backend.monitor.leader_lost.is_set():
                with suppress(RpcError):
                    await self._notify(idle, await self._backend.current_revision(self._call))

    async def _notify(self, watchers: list[Watcher], revision: int) -> None:
        for number, watcher in enumerate(watchers, 1):
            await self._stream.drain()
            with suppress(RpcError):  # if it matters, the watch's feed meets the same error
                async with self._turn:
                    await self._catch_up(watcher, revision)
            if watcher.can_report(revision) and watcher.is_idle and self._is_active(watcher):
                watcher.least_progress = revision
                self._send(pb.WatchResponse(watch_id=watcher.watch_id), revision)
            if number % SLICE == 0:
                await asyncio.sleep(0)
