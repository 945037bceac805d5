"""A stream of watches, renewals or leaders, whose messages pass the faults of calls.

A stream outlasts the moment when a fault is injected, so it is wrapped from its start. Without
faults and recording, its messages go straight through. Otherwise responses queue up, and leave in
their order: no progress notification overtakes events that a fault holds back.
"""

import asyncio
from collections import deque
from collections.abc import Callable

from zraft.etcd.rpc.call import REQUEST_TIMEOUT_MS, Stream
from zraft.etcd.rpc.errors import COMPACTED, STOPPED, TIMED_OUT, RpcError
from zraft.etcd.rpc.keys import store_lease
from zraft.etcd.rpc.list_queue import ListQueue
from zraft.etcd.rpc.long_response import LongResponse
from zraft.etcd.rpc.messages import EventType, Message
from zraft.etcd.services.call_facts import describe_request, describe_response
from zraft.faults.calls.call import FellBehind, Lost, ProgramCall
from zraft.faults.calls.interceptor import Interceptor

MAX_QUEUED = 16  # responses, before the stream counts as congested


class InterceptedStream:
    """Implements `Stream`."""

    def __init__(
        self,
        stream: Stream,
        name: str,
        tasks: asyncio.TaskGroup,
        interceptor: Callable[[], Interceptor | None],
        client: Callable[[], str],
    ) -> None:
        """`interceptor` returns None while it is off. A fault ends the stream through `tasks`."""
        self.end_watch: Callable[[int, int], None] = lambda _id, _oldest: None
        """Set by the service: cancels a watch, because the history begins at this revision."""
        self._stream = stream
        self._name = name
        self._tasks = tasks
        self._interceptor = interceptor
        self._client = client
        self._queue: deque[Message] = deque()
        self._has_room = asyncio.Event()
        self._renewals: deque[ProgramCall] = deque()  # that have no response yet
        self._is_in_fragments = False

    @property
    def is_congested(self) -> bool:
        """Whether the client has to read, or a fault has to end, before more responses are made."""
        return self._stream.is_congested or len(self._queue) >= MAX_QUEUED

    async def drain(self) -> None:
        """Wait until the stream is not congested."""
        while len(self._queue) >= MAX_QUEUED:
            self._has_room.clear()
            await self._has_room.wait()
        await self._stream.drain()

    async def receive(self) -> Message | None:
        """Return the next request, or None after the last one; RpcError if a fault loses it."""
        request = await self._stream.receive()
        if request is None or (interceptor := self._interceptor()) is None:
            return request
        if self._name == "watch" and not request.HasField("create_request"):
            return request
        call, is_open = describe_request(self._name, self._client(), request), False
        interceptor.begin(call)
        try:
            await interceptor.before(call, REQUEST_TIMEOUT_MS)
            if is_open := self._name == "keepalive":
                self._renewals.append(call)
            else:
                call.outcome = "ok"
        except Lost:
            call.fail(TIMED_OUT[1])
            raise RpcError(*TIMED_OUT) from None
        finally:
            if not is_open:
                interceptor.finish(call)
        return request

    def send(self, response: Message) -> None:
        """Queue a response."""
        if self._queue:
            self._queue.append(response)
        elif (interceptor := self._interceptor()) is None:
            self._renewals.clear()
            self._stream.send(response)
        else:
            self._queue.append(response)
            self._tasks.create_task(self._send_queued(interceptor))

    async def send_long(self, response: LongResponse, lists: ListQueue) -> None:
        """Send a unary call's response, which no stream has."""
        await self._stream.send_long(response, lists)

    def close(self) -> None:
        """Record the renewals whose client has left before their response."""
        while self._renewals and (interceptor := self._interceptor()) is not None:
            interceptor.finish(self._renewals.popleft())

    async def _send_queued(self, interceptor: Interceptor) -> None:
        while self._queue:
            response = self._queue[0]
            if await self._may_send(interceptor, response):
                self._stream.send(response)
            self._queue.popleft()
            self._has_room.set()

    async def _may_send(self, interceptor: Interceptor, response: Message) -> bool:
        if self._renewals and self._renewals[0].lease == store_lease(response.ID):
            await self._on_renewed(interceptor, self._renewals.popleft(), response)
            return True
        call = ProgramCall(api="etcd", client=self._client(), name=self._name)
        if self._name == "watch" and response.events:
            continues, self._is_in_fragments = self._is_in_fragments, response.fragment
            return continues or await self._on_events(interceptor, call, response)
        await interceptor.wait_out(call, None)
        return True

    async def _on_renewed(
        self, interceptor: Interceptor, call: ProgramCall, response: Message
    ) -> None:
        describe_response(call, None, response)
        try:
            await interceptor.after(call)
        except Lost:
            call.fail(TIMED_OUT[1])
            raise RpcError(*TIMED_OUT) from None
        finally:
            interceptor.finish(call)

    async def _on_events(
        self, interceptor: Interceptor, call: ProgramCall, response: Message
    ) -> bool:
        events = response.events
        call.keys, call.revision = [event.kv.key for event in events], events[-1].kv.mod_revision
        has_puts = any(event.type != EventType.DELETE for event in events)
        interceptor.begin(call)
        try:
            await interceptor.on_events(call, events[0].kv.mod_revision, has_puts=has_puts)
            call.outcome = "ok"
        except Lost:
            call.fail(STOPPED[1])
            raise RpcError(*STOPPED) from None
        except FellBehind as compaction:
            call.fail(COMPACTED[1])
            self._drop_later(response.watch_id)
            self.end_watch(response.watch_id, compaction.oldest)
        finally:
            interceptor.finish(call)
        return call.outcome == "ok"

    def _drop_later(self, watch_id: int) -> None:
        """Drop the queued events of a watch, and the progress that would vouch for them."""
        first, *later = self._queue
        kept = [
            one
            for one in later
            if one.created or one.canceled or one.watch_id not in {watch_id, -1}
        ]
        self._queue, self._is_in_fragments = deque([first, *kept]), False
