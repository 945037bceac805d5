"""The client side of a node: one bound ROUTER for requests, one DEALER per leader to forward to.

This module owns these sockets and their monitors. It turns frames into requests and replies into
frames. It never waits, never raises because of what arrives, and keeps only the replies of one
iteration:

    client ──DEALER──▶ ROUTER  receive()  → Server.on_frames
                       ROUTER ◀── flush_replies() ◀── reply()     one frame per client and iteration
    leader's ROUTER ◀── forward() ── DEALER  receive_forwarded() → Server.on_forward_replies / _lost

In a cluster over tcp, a second ROUTER serves the node's own etcd gateway over a Unix socket. Only
the user who can read the host's key reaches it, so its requests have the rights of that key. Each
ROUTER has its own routing ids, and a client may choose one. So local ids get a suffix, which a tcp
connection may not use.

A reply that cannot be sent is dropped and counted: the client is gone or does not read, and will
time out. (Without ROUTER_MANDATORY, such losses would go unnoticed.) High-water marks for receiving
are off, because libzmq 4.3.5 aborts when one is reached while the other side sends ZMTP heartbeats.
Memory stays bounded because frames have a maximum size, sockets are drained promptly, and the
server refuses requests when too many wait.

A forwarding DEALER that lost its connection is closed and never reused. Requests that were sent on
it and not answered may have been applied or not; `lost` reports that. Answers that arrived before
are delivered first. That is why IMMEDIATE is off: with it, libzmq 4.3.5 drops messages that arrived
but were not read when a connection ends, and a write that the leader acknowledged before it died
would look unknown. The problem that IMMEDIATE prevents cannot occur here, because nothing is sent
before the handshake and nothing is kept after a loss. The next request gets a new DEALER. Its
inbound frames have no size limit: a connecting socket that refuses a frame never works again, and
the leader splits its replies.

A connection that stays silent is replaced (`reconnect`). The former one is still read until its
requests have expired, because the leader may only be slow.

When the socket has reached its connection limit (`transport/listeners`), each request on a further
one is refused as UNAVAILABLE, so its client goes to another node. Members must still be able to
forward, so they begin each connection with a frame without requests, which no client sends.

A fault that cuts the link between two nodes also cuts forwarding. Otherwise an isolated node could
still reach the leader through its client socket. Nothing is sent and replies are dropped, so
requests in flight get no reply until their deadlines, as in a real partition.
"""

import contextlib
import struct
import sys
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from itertools import repeat
from operator import attrgetter, contains

import zmq

from zraft import clock
from zraft.core.model import NOBODY, MemberId
from zraft.core.records import new_record
from zraft.errors import DecodeError, VersionError
from zraft.faults import crashpoints
from zraft.faults.links import LinkFaultSet
from zraft.machine.explanations import explanations
from zraft.machine.objects.addressed import SQL_HEAD
from zraft.node.discovery.access import NodeAccess
from zraft.node.server.ports import ForwardBatch, KeyedClient, RequestBatch
from zraft.node.server.requests.admission import is_sql
from zraft.protocol.client import FLAG_BITS, USER_SHIFT, Code, Consistency, Flag, Reply, Request
from zraft.protocol.turns import ASK_HEAD
from zraft.protocol.wire import (
    MAX_CLIENT_FRAME_BYTES,
    MAX_LARGE_FRAME_BYTES,
    MAX_LARGE_REQUEST_BYTES,
    UnknownKind,
    decode_replies,
    decode_requests,
    encode_replies,
    encode_requests,
)
from zraft.topology.keys import Role
from zraft.transport.bind import HANDSHAKE_MS, make_router
from zraft.transport.gate import Credentials
from zraft.transport.listeners import (
    GATEWAY_SHARE,
    REFUSED_MS,
    ConnectionShare,
    Listener,
    Listeners,
)
from zraft.transport.poller import Polled, Poller, has_message, receive_routed, send_part
from zraft.transport.reports import InvalidFrameCounter
from zraft.transport.tcp import connect, is_tcp, receive

ANY_CLUSTER = bytes(8)  # sent by a client that does not know the cluster's id yet
MAX_FRAMES = 512  # from clients, per iteration; the rest waits in the socket
MAX_REQUESTS = 1024  # per iteration; the frame that exceeds it is still taken completely
MAX_BYTES = 4 << 20  # per iteration
MAX_FORWARDED_FRAMES = 256  # from one leader, per iteration
MAX_FORMER = 4  # replaced connections that are still read
RECONNECT_MS = 25  # between two attempts to reach the same leader
REFUSED_DELAY_MS = 2 * REFUSED_MS  # so that no request is in flight when the connection is closed
REPLY_FRAME_BYTES = 1 << 20  # a frame is closed if the next reply would exceed this
LOCAL_SUFFIX = b":local"
_OVERHEAD_BYTES = 80  # in a request or reply besides its body, at most
_FRAME_HEAD_BYTES = 64
_MORE_FOLLOWS = int(zmq.NOBLOCK | zmq.SNDMORE)  # `send_multipart` would compute it each time

_NOBLOCK = int(zmq.NOBLOCK)
_USERS, _FORBIDDEN, _TURN = int(Flag.USERS), int(Flag.FORBIDDEN), int(Flag.TURN)
_NEEDS_KEY = int(Flag.WAIT | Flag.FORBIDDEN)  # see `KeyedClient`
_HOST, _READER, _USER = Role.HOST, Role.READER, Role.USER  # looking up a member of an enum is slow
_body_of, _flags_of = attrgetter("body"), attrgetter("flags")


@dataclass(slots=True, eq=False)
class _Connection:
    """A DEALER to a leader's client socket, with the monitor that watches its connection."""

    leader: MemberId
    socket: zmq.Socket[bytes]
    monitor: zmq.Socket[bytes]
    connected: bool = False
    sent: bool = False


class ClientSockets:
    """A node's client socket and its forwarding connections to leaders.

    Every socket that is opened, used or closed here is reported to `poller`.
    """

    def __init__(
        self,
        context: zmq.Context[zmq.Socket[bytes]],
        poller: Poller,
        *,
        cluster: bytes,
        endpoint_of: Callable[[MemberId], str | None],
        garbage: InvalidFrameCounter,
        links: LinkFaultSet,
        trust: Credentials | None = None,
        me: MemberId = NOBODY,
    ) -> None:
        """Set up the state; `bind` opens the client socket.

        Args:
            cluster: the cluster id, eight bytes.
            endpoint_of: a member's client endpoint; None for unknown members and for this node.
            garbage: counts frames that are not requests or replies.
            links: the faults between this node and the others.
            trust: the CURVE keys and their roles; None with ipc.
            me: this node's id, for the replies that refuse a connection.
        """
        self._context = context
        self._poller = poller
        self._cluster = cluster
        self._clusters = cluster, ANY_CLUSTER  # what a request may name
        self._endpoint_of = endpoint_of
        self._garbage = garbage
        self._links = links
        self._trust = trust
        self.router: zmq.Socket[bytes] | None = None
        """The client socket, while it is bound."""
        self.local_router: zmq.Socket[bytes] | None = None
        """The gateway's socket, with tcp."""
        self.before_replies: Callable[[], None] | None = None
        self.on_sender: Callable[[bytes, str, int], None] | None = None
        """Gets the routing id, the address and the descriptor of each frame's connection."""
        self.on_gone: Callable[[bytes], None] | None = None
        """Gets the routing id of a connection that was closed before a reply could be sent."""
        self._me = me
        self._listener: Listener | None = None
        self._ready: Polled = {}
        self._is_full_iteration = False  # a quick one reads only the sockets that are ready
        self._is_full = False  # of connections, which are counted only in full iterations
        self._connections: dict[MemberId, _Connection] = {}
        self._former: dict[_Connection, int] = {}  # and until when each is read
        self._broken: list[ForwardBatch] = []
        self._expected: MemberId = NOBODY
        self._reconnect_ms = 0
        self._replies: dict[bytes, list[Reply]] = {}
        self.requests_received = 0
        self.replies_sent = 0
        self.replies_dropped = 0
        self.requests_forwarded = 0
        self.connections_replaced = 0

    def bind(self, endpoint: str, listeners: Listeners | None = None) -> zmq.Socket[bytes]:
        """Bind the client socket and return it: requests arrive from now on.

        Raises:
            SupervisorError: the address stays in use (exit code 75).
            StorageError: it cannot be bound for another reason.
        """
        share = None if listeners is None else listeners.budget.clients
        self.router = router = self._bind(endpoint, listeners, share)
        self._listener = None if listeners is None else listeners[router]
        return router

    def bind_local(self, endpoint: str, listeners: Listeners | None = None) -> None:
        """Bind the gateway's Unix socket; raises as `bind` does."""
        assert not is_tcp(endpoint), "its frames have no key"
        self.local_router = self._bind(endpoint, listeners, GATEWAY_SHARE)

    def _bind(
        self, endpoint: str, listeners: Listeners | None, share: ConnectionShare | None
    ) -> zmq.Socket[bytes]:
        router = make_router(
            self._context,
            endpoint,
            max_frame_bytes=MAX_LARGE_FRAME_BYTES,
            mandatory=True,
            now_ms=clock.now_ms,
            keys=None if self._trust is None else self._trust.keys,
            listeners=listeners,
            share=share,
        )
        self._poller.register_drained(router)
        return router

    def on_ready(self, ready: Polled) -> None:
        """Store the result of a full iteration's poll, after the listeners have seen it."""
        self._ready, self._is_full_iteration = ready, True
        self._is_full = self._listener is not None and self._listener.is_full

    def receive(self) -> list[RequestBatch]:
        """Return a limited number of client requests, in order; count what is not a request."""
        batches: list[RequestBatch] = []
        reads_all, self._is_full_iteration = self._is_full_iteration, False
        for router in (self.local_router, self.router):
            if router is not None and (reads_all or router in self._poller.ready):
                self._receive_from(router, batches)
        return batches

    def _receive_from(self, router: zmq.Socket[bytes], batches: list[RequestBatch]) -> None:
        """Each socket has limits of its own, so that neither can starve the other."""
        frames = size_bytes = 0
        most_requests = self.requests_received + MAX_REQUESTS
        while has_message(router):
            if router is self.local_router:
                parts = receive_routed(router)
                parts[0] += LOCAL_SUFFIX
                batch = self._decode(parts, _HOST)
            elif self._is_full or self.on_sender is not None:
                parts, batch = self._receive_with_metadata(router)
            elif self._trust is None:
                parts = receive_routed(router)
                batch = self._decode(parts, _HOST)
            else:
                parts, key = receive(router)
                batch = self._decode(parts, self._trust.access.role_of(key), key)
            if batch is not None and batch.requests:
                batches.append(batch)
                self.requests_received += len(batch.requests)
                size_bytes += len(parts[1])
            frames += 1
            is_enough = self.requests_received >= most_requests or size_bytes >= MAX_BYTES
            if is_enough or frames == MAX_FRAMES:
                self._poller.used(router)
                return

    def _receive_with_metadata(
        self, router: zmq.Socket[bytes]
    ) -> tuple[list[bytes], RequestBatch | None]:
        """Return a message, and its requests if its connection is admitted. This is slower."""
        frames = router.recv_multipart(zmq.NOBLOCK, copy=False)
        role: Role | None = Role.HOST
        key = b""
        if self._trust is not None:
            key = bytes.fromhex(str(frames[1].get("User-Id")))
            role = self._trust.access.role_of(key)
        try:
            fd = int(frames[1].get(zmq.SRCFD))
        except zmq.ZMQError:  # ZMTP before 3.0 has no metadata, and stray bytes pass for that
            fd = None
        parts = [frame.bytes for frame in frames]
        batch = self._decode(parts, role, key)
        if batch is not None and fd is not None:
            if self._is_full and not self._admits(fd, batch, role):
                return parts, None
            if self.on_sender is not None:
                self.on_sender(batch.client, str(frames[1].get("Peer-Address")), fd)
        return parts, batch

    def _admits(self, fd: int, batch: RequestBatch, role: Role | None) -> bool:
        """At the connection limit, return whether to serve this one; if not, refuse its batch."""
        assert self._listener is not None, "it is full"
        if not batch.requests and role is Role.HOST:
            self._listener.keep(fd)
        if self._listener.admits(fd):
            return True
        why = (
            f"too many clients: its limit on open files allows {self._listener.share.regular};"
            " close unused clients, or raise the hard limit (ulimit -Hn, LimitNOFILE)"
        ).encode()
        for request in batch.requests:
            refusal = Reply(request.request_id, Code.UNAVAILABLE, self._me, 0, 0, NOBODY, why)
            self.reply(batch.client, refusal._replace(delay_ms=REFUSED_DELAY_MS))
        return False

    def _decode(
        self, parts: Sequence[bytes], role: Role | None, key: bytes = b""
    ) -> RequestBatch | None:
        if role is not _HOST and role in {None, Role.JOIN}:
            self._garbage.count("client", "key")
            return None
        if len(parts) != 2 or (key and parts[0].endswith(LOCAL_SUFFIX)):
            self._garbage.count("client", "frames")
            return None
        try:
            cluster, requests = decode_requests(parts[1])
        except DecodeError as error:
            self._garbage.count("client", "kind" if isinstance(error, UnknownKind) else "decode")
            return None
        except VersionError:
            self._garbage.count("client", "version")
            return None
        if cluster not in self._clusters:
            self._garbage.count("client", "cluster")
            return None
        if role is _HOST:
            return new_record(RequestBatch, (parts[0], requests))
        client = parts[0]
        requests = self._limited(requests, role, key)
        if any(map(_NEEDS_KEY.__and__, map(_flags_of, requests))):
            client = KeyedClient(client)
            client.key = key
        return new_record(RequestBatch, (client, requests))

    def _limited(self, requests: list[Request], role: Role | None, key: bytes) -> list[Request]:
        """Return requests with the flags that their key gives them. Only a host may name a user."""
        if role is _USER:
            access = self._trust and self._trust.access
            assert isinstance(access, NodeAccess), "no other gives this role"
            user = access.user_of(key) << USER_SHIFT
            return [
                new_record(Request, (*one[:6], one.flags & FLAG_BITS | user, *one[7:]))
                for one in requests
            ]
        has_sql = any(map(contains, map(_body_of, requests), repeat(SQL_HEAD)))
        if role is _READER or has_sql or max(map(_flags_of, requests), default=0) >= _USERS:
            return [_within_role(request, role) for request in requests]
        return requests

    # Replies

    def reply(self, client: bytes, reply: Reply) -> None:
        """Add a reply to this iteration's frame for `client`."""
        waiting = self._replies.get(client)
        if waiting is None:
            self._replies[client] = [reply]
        else:
            waiting.append(reply)

    def reply_all(self, client: bytes, replies: list[Reply]) -> None:
        """Add several replies to this iteration's frame for `client`."""
        self._replies.setdefault(client, []).extend(replies)

    def take_replies(self) -> dict[bytes, list[Reply]]:
        """Take this iteration's replies back, so that they are not sent."""
        replies, self._replies = self._replies, {}
        return replies

    def flush_replies(self) -> None:
        """Send this iteration's replies, a frame per client; drop and count what cannot be sent."""
        if not self._replies:
            return
        replies, self._replies = self._replies, {}
        if self.router is None:
            self.replies_dropped += sum(map(len, replies.values()))
            return
        if crashpoints.armed:
            crashpoints.reach("reply.before-send")
        if self.before_replies is not None:
            self.before_replies()
        for client, items in replies.items():
            router, routing_id = self.router, client
            if self.local_router is not None and client.endswith(LOCAL_SUFFIX):
                router, routing_id = self.local_router, client.removesuffix(LOCAL_SUFFIX)
            self._poller.used(router)
            if explanations.is_enabled:
                explanations.put_into(items)
            for group in (items,) if len(items) == 1 else _groups(items, REPLY_FRAME_BYTES):
                try:
                    send_part(router, routing_id, _MORE_FOLLOWS)
                    send_part(router, encode_replies(self._cluster, group), _NOBLOCK)
                except zmq.ZMQError as error:
                    # EHOSTUNREACH: the client is gone. EAGAIN: it does not read.
                    if error.errno not in {zmq.EHOSTUNREACH, zmq.EAGAIN}:
                        raise
                    self.replies_dropped += len(group)
                    if error.errno == zmq.EHOSTUNREACH and self.on_gone is not None:
                        self.on_gone(client)
                else:
                    self.replies_sent += len(group)
        if crashpoints.armed:
            crashpoints.reach("reply.sent")

    # Forwarding

    def expect_leader(self, leader: MemberId, now_ms: int) -> None:
        """Connect to the client socket of `leader` now, so that the first request need not wait.

        This closes connections to other members that never answered, and replaces a lost
        connection, at most every RECONNECT_MS.
        """
        if self._former:
            self._close_former(now_ms)
        if leader == self._expected and (leader == NOBODY or leader in self._connections):
            return
        if leader == self._expected and now_ms < self._reconnect_ms:
            return
        self._expected = leader
        self._reconnect_ms = now_ms + RECONNECT_MS
        for connection in [*self._connections.values()]:
            if connection.leader != leader and not connection.connected and not connection.sent:
                self._close(connection)
        if leader != NOBODY and leader not in self._connections:
            self._connect(leader)

    def reconnect(self, leader: MemberId, keep_until_ms: int) -> None:
        """Forward on a new connection from now on, and read the old one until the given time."""
        connection = self._connections.pop(leader, None)
        if connection is None:
            return
        self.connections_replaced += 1
        self._former[connection] = keep_until_ms
        if len(self._former) > MAX_FORMER:
            self._close(min(self._former, key=self._former.__getitem__))
        self._connect(leader)

    def _close_former(self, now_ms: int) -> None:
        for connection, until_ms in [*self._former.items()]:
            if now_ms >= until_ms:
                self._close(connection)

    def can_forward(self, leader: MemberId) -> bool:
        """Return whether there is a connection to `leader`, as far as this node knows."""
        connection = self._connections.get(leader)
        return connection is not None and connection.connected

    def forward(self, leader: MemberId, requests: list[Request]) -> bool:
        """Send requests to the leader's client socket; False means that nothing was sent.

        If only some of them could be sent, the connection is closed and `lost` reports them all.
        """
        if self._links.active and self._links.cut(leader, outgoing=True):
            return False
        connection = self._connections.get(leader) or self._connect(leader)
        if connection is None or not connection.connected:
            return False
        if any(len(request.body) > MAX_LARGE_REQUEST_BYTES for request in requests):
            return False
        crashpoints.reach("forward.before-send")
        self._poller.used(connection.socket)
        limit_bytes = MAX_CLIENT_FRAME_BYTES - _FRAME_HEAD_BYTES
        for position, group in enumerate(_groups(requests, limit_bytes)):
            try:
                connection.socket.send(encode_requests(self._cluster, group), zmq.NOBLOCK)
            except zmq.Again:
                if position == 0:
                    return False
                self._lose(connection)
                return True
            connection.sent = True
            self.requests_forwarded += len(group)
        crashpoints.reach("forward.sent")
        return True

    @property
    def has_lost(self) -> bool:
        """Whether `receive_forwarded` has a lost connection to report, which no socket signals."""
        return bool(self._broken)

    def receive_forwarded(self) -> list[ForwardBatch]:
        """Return the leaders' replies, and which connections were lost after them."""
        ready = self._ready
        batches, self._broken = self._broken, []
        for connection in [*self._former, *self._connections.values()]:
            if connection.socket in ready:
                replies = self._drain(connection, MAX_FORWARDED_FRAMES)
                if replies:
                    batches.append(ForwardBatch(connection.leader, replies, lost=False))
            if connection.monitor in ready and self._has_ended(connection):
                self._lose(connection)
        if self._broken:
            broken, self._broken = self._broken, []
            batches += broken
        return batches

    def _connect(self, leader: MemberId) -> _Connection | None:
        endpoint = self._endpoint_of(leader)
        if endpoint is None:
            return None
        dealer = self._context.socket(zmq.DEALER)
        dealer.setsockopt(zmq.LINGER, 0)
        dealer.setsockopt(zmq.IMMEDIATE, 0)
        dealer.setsockopt(zmq.SNDHWM, 1000)
        dealer.setsockopt(zmq.RCVHWM, 0)
        dealer.setsockopt(zmq.HANDSHAKE_IVL, HANDSHAKE_MS)
        dealer.setsockopt(zmq.RECONNECT_IVL, RECONNECT_MS)
        monitor = dealer.get_monitor_socket(
            zmq.EVENT_HANDSHAKE_SUCCEEDED
            | zmq.EVENT_DISCONNECTED
            | zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL
            | zmq.EVENT_HANDSHAKE_FAILED_AUTH
        )
        monitor.setsockopt(zmq.LINGER, 0)
        connect(dealer, endpoint, None if self._trust is None else self._trust.keys)
        self._poller.register(dealer, zmq.POLLIN)
        self._poller.register(monitor, zmq.POLLIN)
        connection = self._connections[leader] = _Connection(leader, dealer, monitor)
        return connection

    def _has_ended(self, connection: _Connection) -> bool:
        """Read the monitor; return True if the connection ended or can never be made."""
        while True:
            try:
                parts = connection.monitor.recv_multipart(zmq.NOBLOCK)
            except zmq.Again:
                return False
            (event,) = struct.unpack_from("=H", parts[0])
            if event == zmq.EVENT_HANDSHAKE_SUCCEEDED:
                connection.connected = True
                self._poller.used(connection.socket)
                with contextlib.suppress(zmq.Again):  # then the connection is lost already
                    connection.socket.send(encode_requests(self._cluster, []), zmq.NOBLOCK)
            else:
                return True

    def _lose(self, connection: _Connection) -> None:
        """Close a connection; first deliver what arrived on it, then report the loss."""
        replies = self._drain(connection, sys.maxsize)
        current = self._connections.get(connection.leader, connection)
        # A loss ends all requests at that leader, so a former one must not report it over others.
        is_lost = current is connection or not current.sent
        if connection.sent or replies:
            self._broken.append(ForwardBatch(connection.leader, replies, lost=is_lost))
        self._close(connection)

    def _drain(self, connection: _Connection, limit: int) -> list[Reply]:
        replies: list[Reply] = []
        for _ in range(limit):
            try:
                parts = connection.socket.recv_multipart(zmq.NOBLOCK)
            except zmq.Again:
                break
            if self._links.active and self._links.cut(connection.leader, outgoing=False):
                continue
            try:
                if len(parts) != 1:
                    raise DecodeError("a reply is one frame")
                cluster, items = decode_replies(parts[0])
            except DecodeError, VersionError:
                self._garbage.count("forward", "decode")
                continue
            if cluster == self._cluster:
                replies += items
            else:
                self._garbage.count("forward", "cluster")
        return replies

    def _close(self, connection: _Connection) -> None:
        if self._former.pop(connection, None) is None:
            del self._connections[connection.leader]
        connection.socket.disable_monitor()
        self._poller.close(connection.monitor)
        self._poller.close(connection.socket)

    # Other

    def counters(self) -> dict[str, int]:
        """Return the counters for `status`."""
        return {
            "client.requests": self.requests_received,
            "client.replies": self.replies_sent,
            "client.replies_dropped": self.replies_dropped,
            "client.forwarded": self.requests_forwarded,
            "client.forward_reconnects": self.connections_replaced,
        }

    def close(self, linger_ms: int = 0) -> None:
        """Close every socket; flushed replies may take `linger_ms` to leave."""
        for connection in [*self._former, *self._connections.values()]:
            self._close(connection)
        for router in (self.router, self.local_router):
            if router is not None:
                router.set(zmq.LINGER, linger_ms)
                self._poller.close(router)
        self.router = self.local_router = None


def _within_role(request: Request, role: Role | None) -> Request:
    """Return a request without a user, flagged for refusal if a fixed role does not cover it."""
    flags = request.flags & FLAG_BITS
    takes_turn = flags & _TURN and not request.body.startswith(ASK_HEAD)
    if role is _READER and (request.consistency == Consistency.WRITE or takes_turn):
        flags |= _FORBIDDEN
    if role is not Role.ADMIN and (flags & _USERS or is_sql(request)):
        flags |= _FORBIDDEN
    return request if flags == request.flags else request._replace(flags=flags)


def _groups[Item: (Request, Reply)](items: list[Item], limit_bytes: int) -> Iterator[list[Item]]:
    """Split a list into frames of at most `limit_bytes`; a larger item gets its own."""
    if sum(map(len, map(_body_of, items))) + len(items) * _OVERHEAD_BYTES <= limit_bytes:
        yield items
        return
    start = size_bytes = 0
    for position, item in enumerate(items):
        added_bytes = len(item.body) + _OVERHEAD_BYTES
        if size_bytes and size_bytes + added_bytes > limit_bytes:
            yield items[start:position]
            start, size_bytes = position, 0
        size_bytes += added_bytes
    yield items[start:]
