"""The base class of the peer and bulk sockets: a bound ROUTER that receives, a DEALER per peer.

`FrameSocket` owns these sockets and the monitors of the DEALERs. It filters what arrives, passes
frames through the fault rules in both directions, reconnects lanes that no longer work, and counts
and traces every frame. It never blocks, never starts a thread, and never queues a message of its
own; bytes from the network cannot make it raise. Two classes build on it: `PeerSockets` for Raft's
messages, `BulkSockets` for chunks of snapshots.

Each iteration, the loop

- waits in the poller, which has the inbox and the monitors, no longer than `next_deadline_ms()`;
- calls `on_ready(pollable)` for each one that is ready;
- calls `receive(limit)`, then `on_timer(now_ms)`.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection
from typing import ClassVar, NamedTuple, NotRequired, TypedDict, Unpack, cast

import zmq

from zraft.core.messages import Message
from zraft.core.model import MemberId
from zraft.core.records import new_record
from zraft.errors import DecodeError
from zraft.events.spec import EventReporter
from zraft.faults.links import DelayedFrames, LinkFaultSet
from zraft.protocol.wire import (
    KIND_CLOCK,
    KIND_HERE,
    KIND_REJECTED,
    KIND_TOKEN,
    KINDS,
    Clock,
    FrameHead,
    Here,
    PeerHeader,
    Rejected,
    Token,
    UnknownKind,
    decode_header,
    encode_clock,
    encode_here,
    encode_message,
    encode_rejected,
    encode_token,
    first_epoch,
)
from zraft.transport import filter as rules
from zraft.transport.bind import make_router
from zraft.transport.filter import FOREIGN_COUNTERS, DroppedFrame, HeaderFilter
from zraft.transport.gate import Credentials
from zraft.transport.lanes import LaneOptions, OutgoingLane
from zraft.transport.listeners import Listeners
from zraft.transport.poller import Poller, has_message, receive_routed
from zraft.transport.reports import (
    LANES_MADE_ANEW,
    RECEIVED,
    SENT,
    SENT_DROPPED,
    SENT_FAULT,
    SENT_TOO_LARGE,
    SENT_UNKNOWN,
    FrameInfo,
    FrameTracer,
    InvalidFrameCounter,
    frame_of,
)
from zraft.transport.tcp import PEER_DOMAIN, receive_with_descriptor


class _Encoding(NamedTuple):
    kind: int
    encode: Callable[..., bytes]
    awaited: bool = True  # False for what is repeated anyway, and so may be lost


_ENCODINGS: dict[type, _Encoding] = {
    **{shape: _Encoding(kind, encode_message) for shape, kind in KINDS.items()},
    Here: _Encoding(KIND_HERE, encode_here),
    Rejected: _Encoding(KIND_REJECTED, encode_rejected),
    Token: _Encoding(KIND_TOKEN, encode_token, awaited=False),
    Clock: _Encoding(KIND_CLOCK, encode_clock, awaited=False),
}


class SocketOwner(TypedDict):
    """The identity, bind address and dependencies that a node passes to a `FrameSocket`."""

    me: MemberId
    cluster: bytes
    incarnation: int
    process: int  # a random id, unique among this member's processes
    bind: str
    poller: Poller
    links: LinkFaultSet
    report: EventReporter
    now_ms: Callable[[], int]
    trust: NotRequired[Credentials | None]  # with tcp
    listeners: NotRequired[Listeners]


class FrameSocket[M: Message](ABC):
    """A receiving socket and the outgoing lanes to all peers, for messages of type `M`.

    `inbox` is the receiving socket. You may set `trace` at any time; None costs one test per frame.
    `inbox_empty` is true if the last `receive` left no unread messages that timers should wait for.
    It is also true after a batch of only invalid frames: a flood of them must not stop elections.
    """

    NAME: ClassVar[str]  # in events
    LANE: ClassVar[int]
    OPTIONS: ClassVar[LaneOptions]
    MAX_FRAME_BYTES: ClassVar[int]
    COUNTERS: ClassVar[tuple[str, ...]]

    def __init__(
        self,
        context: zmq.Context[zmq.Socket[bytes]],
        peers: Collection[MemberId],
        **owner: Unpack[SocketOwner],
    ) -> None:
        """Bind, and accept frames from `peers`. Subclasses register `inbox`, and connect lanes.

        The caller must hold the lock of the data directory, because binding takes over an ipc path
        from any other process.

        Raises:
            SupervisorError: the endpoint is in use (exit code 75).
            StorageError: the endpoint cannot be bound.
        """
        assert len(owner["cluster"]) == 8, "a cluster id is eight bytes"
        assert 0 < owner["incarnation"] < 1 << 32, "incarnations count boots from 1"
        self.trace: FrameTracer | None = None
        self.links = owner["links"]
        self.inbox_empty = True
        self.is_drained = False  # the last `receive` read until nothing was left
        self._context = context
        self._poller = owner["poller"]
        self._me = owner["me"]
        self._cluster = owner["cluster"]
        self._incarnation = owner["incarnation"]
        self._process = owner["process"]
        self._emit = owner["report"]
        self._now_ms = owner["now_ms"]
        self._lanes: dict[MemberId, OutgoingLane] = {}
        self._closed_lanes: dict[
            MemberId, OutgoingLane
        ] = {}  # their epoch and seq continue on reopening
        self._counters = dict.fromkeys(self.COUNTERS, 0)
        self._invalid_frames = InvalidFrameCounter(self._emit)
        self._delayed_out = DelayedFrames()
        self._arriving = DelayedFrames()
        trust = owner.get("trust")
        self._keys = None if trust is None else trust.keys
        self._first_seq = self._incarnation << 32
        self._filter = HeaderFilter(
            me=self._me,
            cluster=self._cluster,
            peers=peers,
            lane=self.LANE,
            access=None if trust is None else trust.access,
        )
        self.inbox = make_router(
            context,
            owner["bind"],
            max_frame_bytes=self.MAX_FRAME_BYTES,
            mandatory=False,
            now_ms=self._now_ms,
            keys=self._keys,
            domain=PEER_DOMAIN,
            listeners=owner.get("listeners"),
        )

    # Lanes

    def connected(self, peer: MemberId) -> bool:
        """Return whether the lane to `peer` has a connection, as far as its events were read."""
        return peer in self._lanes and self._lanes[peer].connected

    def _connect(self, peer: MemberId, endpoint: str) -> None:
        """Start connecting to a peer that has no lane."""
        closed = self._closed_lanes.pop(peer, None)
        lane = self._lanes[peer] = OutgoingLane(
            self._context,
            self._poller,
            me=self._me,
            peer=peer,
            endpoint=endpoint,
            incarnation=self._incarnation,
            now_ms=self._now_ms(),
            options=self.OPTIONS,
            epoch=first_epoch(self._process) if closed is None else closed.epoch + 1,
            keys=self._keys,
        )
        lane.seq = self._first_seq if closed is None else max(self._first_seq, closed.seq)

    def _disconnect(self, peer: MemberId) -> None:
        """Close the lane to a peer; unsent frames are lost."""
        lane = self._closed_lanes[peer] = self._lanes.pop(peer)
        lane.close()

    def _reconnect(self, lane: OutgoingLane, now_ms: int) -> str:
        """Replace the socket of a lane, and return the reason."""
        self._counters[LANES_MADE_ANEW] += 1
        return lane.reopen(now_ms)

    def _read_monitor(self, lane: OutgoingLane, now_ms: int) -> None:
        """Process the connection events of a lane."""
        lane.read_monitor(now_ms)

    # Sending

    def _send(self, message: M | Here | Token | Rejected | Clock, now_ms: int) -> str:
        """Send to the member `dst`; return the counter that was incremented.

        Any member may lack a lane: it may have been removed, or its host's name may not resolve.
        """
        lane = self._lanes.get(message.dst)
        if lane is None:
            self._counters[SENT_UNKNOWN] += 1
            return SENT_UNKNOWN
        kind, encode, awaited = _ENCODINGS[type(message)]
        lane.seq += 1
        frame = encode(
            message,
            lane=self.LANE,
            cluster=self._cluster,
            incarnation=self._incarnation,
            epoch=lane.epoch,
            seq=lane.seq,
            heard=self._filter.heard(lane.peer) if self.OPTIONS.acknowledged else 0,
        )
        counter = self._send_frame(lane, kind, frame, now_ms, awaited=awaited)
        is_sent = counter == SENT
        if (
            self.trace is not None
            and encode is encode_message
            and (self.trace.takes("sent", message) if is_sent else self.trace.takes("dropped"))
        ):
            message = cast("M", message)
            name, reason = type(message).__name__, "" if is_sent else counter
            size = len(frame)
            facts = name, lane.peer, message.term, lane.epoch, lane.seq, size, reason
            self.trace("sent" if is_sent else "dropped", message, new_record(FrameInfo, facts))
        return counter

    def _next_head(self, lane: OutgoingLane) -> FrameHead:
        """Return the lane's fields in the header of a frame that answers the peer's own."""
        lane.seq += 1
        return FrameHead(
            lane=self.LANE,
            cluster=self._cluster,
            incarnation=self._incarnation,
            epoch=lane.epoch,
            seq=lane.seq,
            heard=self._filter.heard(lane.peer) if self.OPTIONS.acknowledged else 0,
        )

    def _send_frame(
        self, lane: OutgoingLane, kind: int, frame: bytes, now_ms: int, *, awaited: bool
    ) -> str:
        """Send a frame through the fault rules; return the counter that was incremented.

        `awaited`: the lane is suspected if the peer does not acknowledge the frame.
        """
        awaited_seq = lane.seq if awaited and self.OPTIONS.acknowledged else 0
        if len(frame) > self.MAX_FRAME_BYTES:
            counter = SENT_TOO_LARGE  # it would only end the connection
        elif not self.links.active:
            counter = SENT if lane.send(frame, now_ms, awaited_seq) else SENT_DROPPED
        else:
            counter = SENT_FAULT
            for at_ms, copy in self.links.outgoing(lane.peer, kind, frame, now_ms):
                if at_ms > now_ms:
                    self._delayed_out.add(at_ms, lane.peer, copy)
                    counter = SENT
                else:
                    counter = SENT if lane.send(copy, now_ms, awaited_seq) else SENT_DROPPED
        self._counters[counter] += 1
        return counter

    # Receiving

    def receive(self, limit: int) -> list[M]:
        """Take at most `limit` frames; return the messages of those that passed every check."""
        now_ms = self._now_ms()
        messages: list[M] = []
        self.is_drained = False
        key, fd = b"", -1
        for _ in range(limit):
            if not has_message(self.inbox):
                self.is_drained = True
                break
            if self._keys is None:
                parts = receive_routed(self.inbox)
            else:
                parts, key, fd = receive_with_descriptor(self.inbox)
            checked = self._filter.check(parts, key)
            if isinstance(checked, DroppedFrame):
                self._on_refused(checked, parts[0], now_ms)
                continue
            header, frame = checked
            if key:
                self._on_tcp_frame(header, parts, fd, now_ms)
            if not self._on_accepted(header, now_ms):
                continue
            if self.links.active:
                self._apply_faults(header, frame, now_ms)
            elif (message := self._decode(header, frame)) is not None:
                messages.append(message)
        self.inbox_empty = self.is_drained or not messages
        if self._arriving:
            for _, frame in self._arriving.due(now_ms):
                if (message := self._decode_again(frame)) is not None:
                    messages.append(message)
        return messages

    def _apply_faults(self, header: PeerHeader, frame: bytes, now_ms: int) -> None:
        """Drop an accepted frame, or queue its copies, as the fault rules say."""
        deliveries = self.links.incoming(header.src, header.kind, frame, now_ms)
        if not deliveries:
            self._drop(rules.DROPPED_FAULT, header)
        for at_ms, copy in deliveries:
            self._arriving.add(at_ms, header.src, copy)

    def _on_tcp_frame(self, header: PeerHeader, parts: list[bytes], fd: int, now_ms: int) -> None:
        """Note the connection that an accepted frame came on."""
        del header, parts, fd, now_ms

    def _on_accepted(self, header: PeerHeader, now_ms: int) -> bool:
        """Process the header of an accepted frame; return whether a message follows it."""
        del header, now_ms
        return True

    def _on_refused(self, refused: DroppedFrame, connection: bytes, now_ms: int) -> None:
        """Count a frame that the filter dropped; `connection` is its routing id."""
        del connection, now_ms
        self._count(refused.counter)
        if self.trace is not None and refused.src and self.trace.takes("dropped"):
            self.trace("dropped", None, FrameInfo("", refused.src, 0, 0, 0, 0, refused.counter))

    def _decode_again(self, frame: bytes) -> M | None:
        """Decode a frame that fault rules held back or changed; its header passed the filter."""
        try:
            header, _ = decode_header(frame)
        except DecodeError:
            self._count(rules.DROPPED_GARBAGE)
            return None
        return self._decode(header, frame)

    def _decode(self, header: PeerHeader, frame: bytes) -> M | None:
        try:
            message = self._read(header, frame)
        except UnknownKind:
            self._drop(rules.DROPPED_UNKNOWN_KIND, header)
            return None
        except DecodeError:
            self._drop(rules.DROPPED_GARBAGE, header)
            return None
        if message is None:
            return None
        self._counters[RECEIVED] += 1
        if self.trace is not None and self.trace.takes("received", message):
            self.trace("received", message, frame_of(header, len(frame)))
        return message

    @abstractmethod
    def _read(self, header: PeerHeader, frame: bytes) -> M | None:
        """Return the message in a frame, None if it was meant for the transport itself.

        Raises:
            UnknownKind: no such message belongs here.
            DecodeError: it is malformed.
        """

    def _drop(self, counter: str, header: PeerHeader) -> None:
        self._count(counter)
        if self.trace is not None and self.trace.takes("dropped"):
            self.trace("dropped", None, frame_of(header, reason=counter))

    def _count(self, counter: str) -> None:
        self._counters[counter] += 1
        if counter in FOREIGN_COUNTERS:
            self._invalid_frames.count(self.NAME, counter)

    # Events and timers

    def counters(self) -> dict[str, int]:
        """Return the frame counters."""
        return dict(self._counters)

    def on_ready(self, pollable: object) -> bool:
        """Handle a pollable that is ready; return whether it was one of the monitors."""
        for lane in self._lanes.values():
            if lane.monitor is pollable:
                self._read_monitor(lane, self._now_ms())
                return True
        return False

    def next_deadline_ms(self) -> int | None:
        """Return when `on_timer` has something to do; None if only an event can change that."""
        deadline_ms = self._invalid_frames.next_deadline_ms()
        if self._delayed_out or self._arriving:
            held = self._delayed_out.next_deadline_ms(), self._arriving.next_deadline_ms()
            deadline_ms = earliest(deadline_ms, *held)
        for lane in self._lanes.values():
            for due_ms in (lane.renewal_deadline_ms(), lane.ack_deadline_ms()):
                if due_ms is not None and (deadline_ms is None or due_ms < deadline_ms):
                    deadline_ms = due_ms
        return deadline_ms

    def on_timer(self, now_ms: int) -> None:
        """Reconnect failed lanes, send delayed frames, and report invalid frames."""
        may_renew = self.inbox_empty or not self.OPTIONS.acknowledged
        for lane in self._lanes.values():
            if may_renew and _is_due(lane.renewal_deadline_ms(), now_ms):
                lane.measure_queue()
                self._read_monitor(lane, now_ms)  # a pending event may show that it works
                if _is_due(lane.renewal_deadline_ms(), now_ms):
                    self._reconnect(lane, now_ms)
        for peer, frame in self._delayed_out.due(now_ms):
            if peer in self._lanes:
                self._lanes[peer].send(frame, now_ms, 0)
        self._invalid_frames.on_timer(now_ms)

    def close(self) -> None:
        """Close every socket; what was not sent is lost."""
        for lane in self._lanes.values():
            lane.close()
        self._lanes.clear()
        self._poller.close(self.inbox)


def earliest(*deadlines_ms: int | None) -> int | None:
    """Return the first deadline; None stands for none."""
    return min((due_ms for due_ms in deadlines_ms if due_ms is not None), default=None)


def _is_due(deadline_ms: int | None, now_ms: int) -> bool:
    return deadline_ms is not None and deadline_ms <= now_ms
