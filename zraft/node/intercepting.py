"""The one point of a node at which its clients' calls meet the faults and the record.

While it has work to do, `InterceptedClients` stands between the iteration and the client sockets.
Otherwise the iteration uses the sockets directly, so it costs nothing.

    sockets ──▶ receive ──▶ before ──▶ server ──▶ flush_replies ──▶ after ──▶ sockets

The faults are coroutines (`zraft.faults.calls.interceptor`), which this module resumes from the
node's loop. It lets pass what a gateway or another node has sent, because those calls were
intercepted where they arrived.
"""

import heapq
import secrets
import types
from collections import deque
from collections.abc import Callable, Generator
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import NamedTuple

from zraft import clock
from zraft.core.model import NOBODY, MemberId
from zraft.errors import InvalidCommand, Unavailable
from zraft.faults.calls.call import FellBehind, Lost, ProgramCall
from zraft.faults.calls.host import ASK_MS, Work, wait_until
from zraft.faults.calls.interceptor import BEHIND_MS, POLL_MS, Interceptor
from zraft.node.call_facts import (
    changes_in,
    client_of,
    describe_reply,
    describe_request,
    operation_of,
)
from zraft.node.clients import ClientSockets
from zraft.node.server.ports import ForwardBatch, RequestBatch
from zraft.protocol.client import EXEMPT, Code, Consistency, Flag, Reply, Request
from zraft.protocol.node import FaultStatus
from zraft.protocol.request_ids import WITHOUT_SESSION
from zraft.system.peers import pid_over_ipc

OUTAGE_TIMEOUT_MS = 600  # as long as a node without a leader keeps a request, by default
GRACE_MS = 5_000  # after a request's deadline, until its reply is no longer expected
KEEP_ALIVE_TIMEOUT_MS = 3 * BEHIND_MS  # enough for a compaction; the node must not seem silent
SWEEP_MS = 1_000
MAX_ENDED = 1_000
MAX_SENDERS = 10_000

_ME = EXEMPT + b"node"
_NO_CALL = int(Flag.FORWARDED | Flag.BARRIER | Flag.SESSION | Flag.WAIT | Flag.QUERY | Flag.USERS)

Key = tuple[bytes, int]
"""A client's connection, and the id of a request."""


class _Expected(NamedTuple):
    """What a coroutine waits for: a reply if it has a `key`, and in any case a time."""

    until_ms: int
    key: Key | None = None


@types.coroutine
def _wait(expected: _Expected) -> Generator[_Expected, Reply | None, Reply | None]:
    return (yield expected)


class InterceptedClients:
    """Implements `ClientPort` for the iteration, and `Host` for the faults."""

    def __init__(
        self, sockets: ClientSockets, supervisor_dir: Path, name: str, me: MemberId, *, is_kv: bool
    ) -> None:
        """`is_kv`: whether the state machine has the key-value store."""
        self.on_switch: Callable[[InterceptedClients | None], None] = lambda _: None
        """Called with this object when it has to replace the sockets, and with None afterwards."""
        self._sockets = sockets
        self._me = me
        self._is_kv = is_kv
        self._interceptor = Interceptor(supervisor_dir, name, "zraft", self)
        self._is_armed = self._is_in_place = False
        self._ids = count((secrets.randbits(32) | WITHOUT_SESSION) << 32 | 1)
        self._released: list[RequestBatch] = []
        self._outgoing: list[tuple[bytes, Reply]] = []
        self._sleeping: list[tuple[int, int, Work]] = []  # a heap
        self._awaiting: dict[Key, tuple[int, Work]] = {}
        self._sweep_ms = 0
        self._deliveries: dict[Key, deque[Reply]] = {}
        self._ended: dict[Key, None] = {}  # watches that a fault has ended, the oldest first
        self._pids: dict[bytes, int | None] = {}  # by connection

    def reread(self) -> None:
        """Follow the faults that the supervisor has recorded."""
        self._is_armed = self._interceptor.reread()
        self._sockets.on_sender = self._note_sender if self._is_armed else None
        self._switch()

    def _note_sender(self, client: bytes, address: str, descriptor: int) -> None:
        if client not in self._pids:
            if len(self._pids) == MAX_SENDERS:
                self._pids.clear()
            self._pids[client] = pid_over_ipc(address, descriptor)

    def _name_of(self, client: bytes, request_id: int) -> str:
        pid = self._pids.get(client)
        return client_of(request_id) if pid is None else f"pid {pid}"

    def statuses(self) -> list[FaultStatus]:
        """Return the faults in force."""
        return [fault.status() for fault in self._interceptor.faults()]

    def _switch(self) -> None:
        has_work = any((self._sleeping, self._awaiting, self._released, self._outgoing))
        is_needed = self._is_armed or has_work
        if is_needed != self._is_in_place:
            self._is_in_place = is_needed
            self.on_switch(self if is_needed else None)

    def next_deadline_ms(self) -> int | None:
        """Return when an iteration is due, on the loop's clock."""
        if self._released:
            return clock.now_ms()
        if self._sleeping:
            return clock.now_ms() + max(0, self._sleeping[0][0] - clock.host_now_ms())
        return None

    # The iteration's side

    def receive(self) -> list[RequestBatch]:
        """Return the requests that the faults have let pass, now or after a delay."""
        self._run_timers()
        for client, requests in self._sockets.receive():
            is_exempt = not self._is_armed or client.startswith(EXEMPT)
            for request in requests:
                if not is_exempt and _is_call(request):
                    self.spawn(self._serve(client, request))
                elif not is_exempt and request.flags & Flag.KEEP_ALIVE:
                    self.spawn(self._keep_alive(client, request))
                else:
                    self._release(client, request)
        batches, self._released = self._released, []
        return batches

    def flush_replies(self) -> None:
        """Send the replies that the faults let pass."""
        for client, replies in self._sockets.take_replies().items():
            for reply in replies:
                self._on_reply(client, reply)
        for client, reply in self._outgoing:
            self._sockets.reply(client, reply)
        self._outgoing.clear()
        self._sockets.flush_replies()
        self._switch()

    def receive_forwarded(self) -> list[ForwardBatch]:
        """Return the leaders' replies."""
        return self._sockets.receive_forwarded()

    def reply(self, client: bytes, reply: Reply) -> None:
        """Queue a reply."""
        self._sockets.reply(client, reply)

    def reply_all(self, client: bytes, replies: list[Reply]) -> None:
        """Queue several replies."""
        self._sockets.reply_all(client, replies)

    def forward(self, leader: MemberId, requests: list[Request]) -> bool:
        """Send requests to the leader."""
        return self._sockets.forward(leader, requests)

    def reconnect(self, leader: MemberId, keep_until_ms: int) -> None:
        """Replace the connection to the leader."""
        self._sockets.reconnect(leader, keep_until_ms)

    # The faults' side

    async def sleep(self, duration_ms: int) -> None:
        """Let the node go on meanwhile."""
        await _wait(_Expected(clock.host_now_ms() + duration_ms))

    async def ask(self, body: bytes, consistency: Consistency) -> bytes:
        """Give the server a request of the faults' own, and return its result."""
        request = Request(next(self._ids), 0, 0, 0, ASK_MS, consistency, 0, body)
        reply = await self._submit(_ME, request)
        if reply is not None and reply.code == Code.OK:
            return reply.body
        is_refused = reply is not None and reply.code == Code.INVALID
        raise (InvalidCommand if is_refused else Unavailable)("a fault's request has failed")

    def spawn(self, work: Work) -> None:
        """Run a coroutine until it waits."""
        self._resume(work, None)

    # Coroutines

    def _resume(self, work: Work, reply: Reply | None) -> None:
        with suppress(StopIteration):
            until_ms, key = work.send(reply)
            if key is None:
                heapq.heappush(self._sleeping, (until_ms, next(self._ids), work))
            else:
                self._awaiting[key] = until_ms, work

    def _run_timers(self) -> None:
        now_ms = clock.host_now_ms()
        while self._sleeping and self._sleeping[0][0] <= now_ms:
            self._resume(heapq.heappop(self._sleeping)[2], None)
        if now_ms >= self._sweep_ms:
            self._sweep_ms = now_ms + SWEEP_MS
            for key in [key for key, (ms, _) in self._awaiting.items() if ms <= now_ms]:
                self._resume(self._awaiting.pop(key)[1], None)

    def _release(self, client: bytes, request: Request) -> None:
        """Pass a request on. A question has to be alone in its frame."""
        last = self._released[-1] if self._released else None
        if (
            last is not None
            and last.client == client
            and Consistency.QUESTION not in {request.consistency, last.requests[0].consistency}
        ):
            last.requests.append(request)
        else:
            self._released.append(RequestBatch(client, [request]))

    async def _submit(self, client: bytes, request: Request) -> Reply | None:
        self._release(client, request)
        until_ms = clock.host_now_ms() + request.deadline_ms + GRACE_MS
        return await _wait(_Expected(until_ms, (client, request.request_id)))

    def _on_reply(self, client: bytes, reply: Reply) -> None:
        key = client, reply.request_id
        if key in self._awaiting:
            self._resume(self._awaiting.pop(key)[1], reply)
        elif key in self._deliveries:
            self._deliveries[key].append(reply)
        elif key in self._ended:
            pass
        elif self._is_kv and not client.startswith(EXEMPT) and changes_in(reply):
            self._deliveries[key] = deque([reply])
            self.spawn(self._deliver(key))
        else:
            self._outgoing.append((client, reply))

    # Calls and events

    async def _serve(self, client: bytes, request: Request) -> None:
        interceptor = self._interceptor
        operation = operation_of(request) if self._is_kv else None
        call = describe_request(request, operation)
        call.client = self._name_of(client, request.request_id)
        interceptor.begin(call)
        try:
            await interceptor.before(call, min(OUTAGE_TIMEOUT_MS, request.deadline_ms // 2))
            if (reply := await self._submit(client, request)) is not None:
                describe_reply(call, operation, reply)
                if call.outcome != "error":
                    await interceptor.after(call)
        except Lost:
            is_outage = call.fault is not None and call.fault.kind == "outage"
            is_unknown = request.consistency == Consistency.WRITE and not is_outage
            reply = self._failure(request.request_id, is_unknown=is_unknown)
            call.fail("unknown" if is_unknown else "unavailable")
        interceptor.finish(call)
        if reply is not None:
            self._outgoing.append((client, reply))

    async def _keep_alive(self, client: bytes, request: Request) -> None:
        """Keep the reply behind events that a fault holds back.

        It counts them as sent. So the client would ask for them again, and escape the fault.
        """

        def is_delivered() -> bool:
            return all(receiver != client for receiver, _ in self._deliveries)

        if (reply := await self._submit(client, request)) is not None:
            await wait_until(self, is_delivered, KEEP_ALIVE_TIMEOUT_MS, poll_ms=POLL_MS)
            self._outgoing.append((client, reply))

    async def _deliver(self, key: Key) -> None:
        """Send the replies to one watch request, in order.

        After a fault, the client asks again from its position. If that is compacted, the store
        itself says so.
        """
        (client, request_id), queue = key, self._deliveries[key]
        while queue:
            reply = queue.popleft()
            if not await self._may_deliver(client, reply):
                reply = self._failure(request_id, is_unknown=False)
                queue.clear()
                self._ended[key] = None
                if len(self._ended) > MAX_ENDED:
                    del self._ended[next(iter(self._ended))]
            self._outgoing.append((client, reply))
        del self._deliveries[key]

    async def _may_deliver(self, client: bytes, reply: Reply) -> bool:
        if not (events := changes_in(reply)):
            return True
        call = ProgramCall(
            api="zraft", client=self._name_of(client, reply.request_id), name="watch"
        )
        call.keys, call.revision = [event.key for event in events], events[-1].revision
        has_puts = any(event.type == "put" for event in events)
        self._interceptor.begin(call)
        try:
            await self._interceptor.on_events(call, events[0].revision, has_puts=has_puts)
            call.outcome = "ok"
        except Lost:
            call.fail("unavailable")
        except FellBehind:
            call.fail("compacted")
        self._interceptor.finish(call)
        return call.outcome == "ok"

    def _failure(self, request_id: int, *, is_unknown: bool) -> Reply:
        code = Code.UNKNOWN if is_unknown else Code.UNAVAILABLE
        return Reply(request_id, code, self._me, 0, 0, NOBODY, b"a fault was injected")


def _is_call(request: Request) -> bool:
    """Return whether a program made this request. A watch is intercepted at its replies."""
    return not request.flags & _NO_CALL and request.consistency != Consistency.QUESTION
