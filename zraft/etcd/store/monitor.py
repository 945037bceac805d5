"""The gateway's connection to its node's control socket: status, leader and admin requests."""

import asyncio
from contextlib import suppress
from typing import NamedTuple, NoReturn

import msgspec
import zmq
import zmq.asyncio

from zraft import clock
from zraft.etcd.rpc.errors import TIMED_OUT, RpcError
from zraft.protocol.node import BriefStatus, GetStatus, NodeReply, NodeRequest, NodeStatus

POLL_MS = 250
REPLY_TIMEOUT_S = 5
LEADERLESS_MS = 1_000  # longer than an election, which calls should simply wait out


_decode = msgspec.json.Decoder(NodeReply).decode


class Health(NamedTuple):
    """What the last request for the node's status has shown."""

    answers: bool
    knows_leader: bool


class NodeMonitor:
    """Polls the node's status, and sends other control requests, one at a time."""

    def __init__(self, endpoint: str) -> None:
        self.leader_lost = asyncio.Event()
        """Set while the node has been without a leader for longer than an election takes."""
        self.health = Health(answers=False, knows_leader=False)
        self.health_changed = asyncio.Event()
        """Set at the next change of `health`, and replaced then."""
        self.level = 0
        self.term = 0
        self.store_bytes = 0
        self.grown_timeout_ms = 0
        """The node's longest election timeout if it has grown, else 0. Answers take longer then."""
        self.has_replayed = False
        """Whether the node has caught up with a leader since it started."""
        self.users_version = 0
        self.users_changed = asyncio.Event()
        self._endpoint = endpoint
        self._context = zmq.asyncio.Context()
        self._socket: zmq.asyncio.Socket | None = None
        self._lock = asyncio.Lock()
        self._next_status: asyncio.Task[NodeStatus | None] | None = None  # until it is sent
        self._polls: set[asyncio.Task[NodeStatus | None]] = set()
        self._leaderless_since_ms: int | None = None

    def close(self) -> None:
        """Close the connection."""
        for poll in self._polls:
            poll.cancel()
        self._context.destroy(linger=0)

    async def run(self) -> NoReturn:
        """Poll until cancelled."""
        while True:
            await self._poll(brief=True)
            await asyncio.sleep(POLL_MS / 1000)

    async def status(self) -> NodeStatus:
        """Return the node's current status; RpcError if it does not answer.

        All callers share the next request. Otherwise a flood of probes, which need no credential,
        would make the node seem silent, and hold up the reading of revocations.
        """
        if self._next_status is None:
            self._next_status = asyncio.create_task(self._poll())
            self._polls.add(self._next_status)
            self._next_status.add_done_callback(self._polls.discard)
        if (status := await asyncio.shield(self._next_status)) is None:
            raise RpcError(*TIMED_OUT)
        return status

    async def _poll(self, *, brief: bool = False) -> NodeStatus | None:
        """Ask for the status and note what it says; return it if it is the whole one."""
        status = None
        with suppress(TimeoutError):
            async with asyncio.timeout(REPLY_TIMEOUT_S + self.grown_timeout_ms / 1000):
                try:
                    await self._lock.acquire()
                finally:
                    if not brief:
                        self._next_status = None  # later callers need a later status
                try:
                    status = await self._exchange(GetStatus(brief))
                finally:
                    self._lock.release()
        if not isinstance(status, NodeStatus | BriefStatus):
            self._note_no_leader()
            self._note_health(Health(answers=False, knows_leader=False))
            return None
        self.level, self.term = status.level, max(self.term, status.term)
        self.store_bytes = status.store_bytes
        self.grown_timeout_ms = status.grown_timeouts.max_ms if status.grown_timeouts else 0
        self.has_replayed |= status.staleness_ms is not None
        if status.auth_version > self.users_version:
            self.users_version = status.auth_version
            self.users_changed.set()
        if status.leader is None:
            self._note_no_leader()
        else:
            self.note_leader()
        self._note_health(Health(answers=True, knows_leader=status.leader is not None))
        return status if isinstance(status, NodeStatus) else None

    def _note_health(self, health: Health) -> None:
        if health != self.health:
            self.health = health
            self.health_changed.set()
            self.health_changed = asyncio.Event()

    def note_leader(self) -> None:
        """Record that the node has a leader. An answer may show that before the next poll does."""
        if self._leaderless_since_ms is not None:
            self._leaderless_since_ms = None
            self.leader_lost.clear()

    def _note_no_leader(self) -> None:
        if self._leaderless_since_ms is None:
            self._leaderless_since_ms = clock.now_ms()
        elif clock.now_ms() - self._leaderless_since_ms >= LEADERLESS_MS:
            self.leader_lost.set()

    async def expect[Reply](self, request: NodeRequest, kind: type[Reply]) -> Reply:
        """Return a reply of the given kind; RpcError for any other, or for none."""
        reply = await self.ask(request)
        if not isinstance(reply, kind):
            raise RpcError(*TIMED_OUT)
        return reply

    async def ask(self, request: NodeRequest) -> NodeReply:
        """Send a control request and return the reply; RpcError if there is none in time."""
        try:
            async with asyncio.timeout(REPLY_TIMEOUT_S), self._lock:
                return await self._exchange(request)
        except TimeoutError:
            raise RpcError(*TIMED_OUT) from None

    async def _exchange(self, request: NodeRequest) -> NodeReply:
        socket, self._socket = self._socket, None
        if socket is None:
            socket = self._context.socket(zmq.DEALER)
            socket.connect(self._endpoint)
        try:
            await socket.send(msgspec.json.encode(request))
            reply: NodeReply = _decode(await socket.recv())
            self._socket = socket
        finally:
            if self._socket is None:  # or a late reply would be taken for the next one
                socket.close(linger=0)
        return reply
