"""The peer lanes, which carry Raft's messages and the transport's own between members.

In addition to what every `FrameSocket` does, `PeerSockets` acknowledges frames, detects dead peers,
and sends rejections to old incarnations and removed members. It raises in one case only, which is
meant to end the process: a peer proves that this data directory was rolled back or copied
(`OutdatedDataError`).

The loop drives it like any `FrameSocket`. It also calls `downs()` each iteration, and
`send(messages)` while it flushes, and wakes by `inbox_deadline_ms()`.
"""

import contextlib
from collections.abc import Callable, Mapping, Sequence
from typing import Unpack

import zmq

from zraft import clock
from zraft.core.messages import LatencyProbe, Message, RequestVote, RequestVoteResponse, Watermarks
from zraft.core.model import MemberId
from zraft.core.state import FAR_MS
from zraft.errors import DecodeError, VersionError
from zraft.protocol.entries import MAX_FRAME_BYTES
from zraft.protocol.wire import (
    KIND_CLOCK,
    KIND_HEARD,
    KIND_HERE,
    KIND_REJECTED,
    KIND_REQUEST_VOTE,
    KIND_TOKEN,
    PROVISIONAL_SEQS,
    Clock,
    Here,
    PeerHeader,
    Rejected,
    Token,
    decode_clock,
    decode_header,
    decode_heard,
    decode_here,
    decode_message,
    decode_rejected,
    decode_token,
    encode_heard,
    encode_rejected,
)
from zraft.topology.addresses import split_endpoint
from zraft.transport import filter as rules
from zraft.transport.base import Lane, PeerDown
from zraft.transport.distances import PeerLatencies
from zraft.transport.filter import DroppedFrame
from zraft.transport.frames import FrameSocket, SocketOwner, earliest
from zraft.transport.inflow import Inflow
from zraft.transport.lanes import MAX_BACKOFF_MS, MIN_BACKOFF_MS, PEER_LANE, OutgoingLane
from zraft.transport.probe import PROBE_MS, Probe, SocketFile, tcp_address
from zraft.transport.rejections import Rejections
from zraft.transport.reports import (
    COUNTERS,
    HEARD_SENT,
    REJECTED_SENT,
    SENT,
    SENT_DROPPED,
    PeerObserver,
    TokenBucket,
)
from zraft.transport.traffic import FLOW_BYTES

_OBSERVED_KINDS = frozenset({KIND_REJECTED, KIND_CLOCK, KIND_HERE, KIND_TOKEN, KIND_REQUEST_VOTE})
"""The kinds of frames with a body that the transport itself acts on."""


def _hex(member: MemberId) -> str:
    return f"{member:016x}"


def _takes_part(message: Message) -> bool:
    """Return whether a peer may rely on a message: not on pre-votes, watermarks or probes."""
    is_pre_vote = isinstance(message, RequestVote | RequestVoteResponse) and message.pre_vote
    return not is_pre_vote and type(message) not in (Watermarks, LatencyProbe)


class PeerSockets(FrameSocket[Message]):
    """The ZeroMQ implementation of `Peers`."""

    NAME = "peer"
    LANE = Lane.PEER
    OPTIONS = PEER_LANE
    MAX_FRAME_BYTES = MAX_FRAME_BYTES
    COUNTERS = COUNTERS

    def __init__(
        self,
        context: zmq.Context[zmq.Socket[bytes]],
        *,
        endpoints: Mapping[MemberId, str],
        label: Callable[[MemberId], str] = _hex,
        **owner: Unpack[SocketOwner],
    ) -> None:
        """Bind, and start connecting to every peer in `endpoints`; this member is left out.

        Raises:
            SupervisorError: the endpoint is in use (exit code 75).
            StorageError: the endpoint cannot be bound.
        """
        super().__init__(context, (), **owner)
        self._poller.register_drained(self.inbox)
        self.strangers: PeerObserver | None = None
        self.on_token: Callable[[Token, int], None] = lambda _token, _now_ms: None
        self.rejections = Rejections(
            me=self._me,
            incarnation=self._incarnation,
            process=self._process,
            send=self._send_rejected,
            report=self._emit,
            label=label,
        )
        self._label = label
        self._has_taken_part = False
        self._has_news = False  # for `strangers`, which acts on it after a full iteration
        self._first_seq -= PROVISIONAL_SEQS
        self._filter.on_process = self._on_process
        self.distances = PeerLatencies(self._now_ms())
        self._downs: list[PeerDown] = []
        self._bind = owner["bind"]
        self._inflow: Inflow | None = None
        self._on_flow: Callable[[MemberId], None] = lambda _: None
        self._probes: dict[MemberId, Probe] = {}
        self._socket_files: dict[MemberId, SocketFile] = {}  # with ipc
        self._flaps: dict[MemberId, TokenBucket] = {}
        for peer, endpoint in endpoints.items():
            if peer != self._me:
                self.add_peer(peer, endpoint)

    def watch_flow(self, heartbeat_ms: int, on_flow: Callable[[MemberId], None]) -> None:
        """With tcp, call `on_flow` while an unfinished frame moves between this node and a peer."""
        if self._keys is not None:
            self._inflow = Inflow(tcp_address(self._bind)[1], heartbeat_ms)
            self._on_flow = on_flow

    def extend_timeouts(self, extra_timeout_ms: int) -> None:
        """Wait this much longer for acknowledgements and handshakes, because peers are slow."""
        for lane in self._lanes.values():
            lane.extra_timeout_ms = extra_timeout_ms

    # Members

    def has_peer(self, peer: MemberId) -> bool:
        """Return whether there is a lane to a member."""
        return peer in self._lanes

    def add_peer(self, peer: MemberId, endpoint: str) -> None:
        """Start connecting to a member that has no lane, and accept its frames."""
        assert peer not in {self._me, *self._lanes}, peer
        self._connect(peer, endpoint)
        self._flaps[peer] = TokenBucket(self._now_ms())
        self._filter.add(peer)

    def move_peer(self, peer: MemberId, endpoint: str) -> None:
        """Connect the lane to another endpoint, unless it is there already."""
        if self._lanes[peer].endpoint != endpoint:
            self._disconnect(peer)
            self._stop_probing(peer)
            self._connect(peer, endpoint)

    def drop_peer(self, peer: MemberId) -> None:
        """Close the lane to a member, and refuse its frames from now on."""
        self._disconnect(peer)
        self.distances.forget(peer)
        self._stop_probing(peer)
        self._filter.remove(peer)

    def _stop_probing(self, peer: MemberId) -> None:
        probe = self._probes.pop(peer, None)
        if probe is not None:
            probe.close()
        if (file := self._socket_files.pop(peer, None)) is not None:
            file.close()

    def _hold_socket_file(self, lane: OutgoingLane) -> None:
        """With ipc, remember where a peer that has just connected or started is listening."""
        if lane.endpoint.startswith("ipc://"):
            file = self._socket_files.setdefault(lane.peer, SocketFile(lane.endpoint))
            # A provisional incarnation may be used again, so its end must not count for the next.
            file.hold(self._filter.recorded_incarnation(lane.peer))

    def incarnation(self, peer: MemberId) -> int:
        """Return the incarnation of the last accepted frame of `peer`, 0 for none."""
        return self._filter.incarnation(peer)

    def heard(self, peer: MemberId) -> int:
        """Return the highest seq received from `peer`, 0 for none."""
        return self._filter.heard(peer) if peer in self._lanes else 0

    def downs(self) -> list[PeerDown]:
        """Return the peers found dead since the last call."""
        if not self._downs:
            return []
        downs, self._downs = self._downs, []
        return downs

    # Sending

    def send(self, messages: Sequence[Message]) -> None:
        """Send each message on the lane of its `dst`; drop and count those that would block."""
        now_ms = self._now_ms()
        if not self._has_taken_part and any(map(_takes_part, messages)):
            self._go_on_record(now_ms)
        for message in messages:
            self._send(message, now_ms)

    def _go_on_record(self, now_ms: int) -> None:
        """Stop being provisional. From now on, peers refuse another directory of this member."""
        self._has_taken_part = True
        self._first_seq += PROVISIONAL_SEQS
        for lane in self._lanes.values():
            lane.seq = max(lane.seq, self._first_seq)
            if self._filter.heard(lane.peer):  # one follower has nothing else to say to another
                lane.schedule_ack(now_ms)

    def tell(self, here: Here, now_ms: int) -> bool:
        """Send a `Here`; return False if the connection is not ready yet and it must be retried."""
        return not self.connected(here.dst) or self._send(here, now_ms) != SENT_DROPPED

    def send_token(self, token: Token, now_ms: int) -> None:
        """Send a `Token`, which may be lost."""
        self._send(token, now_ms)

    def present(self, peer: MemberId, tokens: Sequence[bytes]) -> None:
        """Show tokens to a peer whose lane has no connection; see `OutgoingLane.present`."""
        if (lane := self._lanes.get(peer)) is not None:
            lane.present(tokens)

    def _send_rejected(self, rejected: Rejected, now_ms: int) -> bool:
        if self._send(rejected, now_ms) != SENT:
            return False
        self._counters[REJECTED_SENT] += 1
        return True

    def _send_ack(self, lane: OutgoingLane, now_ms: int, arriving: int = 0) -> None:
        """Send an explicit acknowledgement: no other frame has carried one, or one is arriving."""
        frame = encode_heard(
            src=self._me, dst=lane.peer, arriving=arriving, **self._next_head(lane)
        )
        passes = not self.links.active or bool(
            self.links.outgoing(lane.peer, KIND_HEARD, frame, now_ms)
        )
        if passes and lane.send(frame, now_ms, 0):
            self._counters[HEARD_SENT] += 1
        else:
            lane.postpone_ack(now_ms)

    def ask_for_clocks(self, now_ms: int) -> None:
        """Request the wall clock of each peer. The answers go to `distances`."""
        for lane in self._lanes.values():
            if lane.connected:
                self._send(Clock(self._me, lane.peer, clock.now_ns() // 1000, 0), now_ms)

    # Receiving

    def _on_tcp_frame(self, header: PeerHeader, parts: list[bytes], fd: int, now_ms: int) -> None:
        inflow, (connection, frame) = self._inflow, parts
        if inflow is None:
            return
        if inflow.on_frame(header, connection, fd, now_ms):
            if not inflow.hears_us:  # it has replaced its socket, perhaps for our silence
                self._lanes[header.src].excused_ms = 0
            elif len(frame) >= FLOW_BYTES:
                self._lanes[header.src].excused_ms = now_ms
        if header.kind == KIND_HEARD and not self._is_cut_from(header.src):
            self._on_heard(header, frame, now_ms)

    def _on_heard(self, header: PeerHeader, frame: bytes, now_ms: int) -> None:
        try:
            arriving = decode_heard(header, frame).arriving
        except DecodeError:
            self._drop(rules.DROPPED_GARBAGE, header)
            return
        if self._lanes[header.src].on_arriving(arriving, now_ms):
            self._on_flow(header.src)

    def _is_cut_from(self, peer: MemberId) -> bool:
        """Return whether a fault rule drops a peer's frames. Their bytes arrive all the same."""
        return self.links.active and self.links.cut(peer, outgoing=False)

    def _look_at_inflow(self, inflow: Inflow, now_ms: int) -> None:
        """If a large frame is arriving, tell its sender and this node's core."""
        lane = self._lanes.get(inflow.peer)
        if inflow.look(now_ms) and lane is not None and not self._is_cut_from(lane.peer):
            lane.excused_ms = now_ms
            self._send_ack(lane, now_ms, arriving=inflow.epoch)
            self._on_flow(lane.peer)

    def _on_accepted(self, header: PeerHeader, now_ms: int) -> bool:
        lane = self._lanes[header.src]
        lane.on_ack(header.heard, now_ms)
        if header.kind == KIND_HEARD:
            return False
        if header.kind != KIND_CLOCK:
            lane.schedule_ack(now_ms)
        return True

    def _on_refused(self, refused: DroppedFrame, connection: bytes, now_ms: int) -> None:
        super()._on_refused(refused, connection, now_ms)
        if refused.counter == rules.DROPPED_SRC and self.strangers is not None:
            self._has_news = True
            self.strangers.on_unknown(refused.src, now_ms)
        if refused.old_incarnation:
            seen = self._filter.recorded_incarnation(refused.src)
            self.rejections.reject_rolled_back(refused.src, refused.old_incarnation, seen, now_ms)
        if refused.counter == rules.DROPPED_COPY:

            def answer(rejected: Rejected) -> None:
                frame = encode_rejected(rejected, **self._next_head(self._lanes[refused.src]))
                with contextlib.suppress(zmq.ZMQError):  # it is gone, or does not read
                    self.inbox.send_multipart((connection, frame), zmq.NOBLOCK)

            self.rejections.reject_copy(refused.src, refused.process, now_ms, answer)

    def _read(self, header: PeerHeader, frame: bytes) -> Message | None:
        """Return the message in a frame; see `FrameSocket`.

        Raises:
            OutdatedDataError: a peer has seen a later incarnation of this member, or another
                process with its identity. This process must exit, and its data directory must not
                be used again.
        """
        if header.kind not in _OBSERVED_KINDS:
            return decode_message(header, frame)
        if header.kind == KIND_CLOCK:
            self._on_clock(decode_clock(header, frame))
            return None
        self._has_news = True
        if header.kind == KIND_REJECTED:
            index = self.rejections.on_rejected(decode_rejected(header, frame))
            if index is not None and self.strangers is not None:
                self.strangers.on_told_removed(index, self._now_ms())
            return None
        if header.kind == KIND_HERE:
            if self.strangers is not None:
                self.strangers.on_here(decode_here(header, frame), self._now_ms())
            return None
        if header.kind == KIND_TOKEN:
            self.on_token(decode_token(header, frame), self._now_ms())
            return None
        message = decode_message(header, frame)
        if self.strangers is not None:
            self.strangers.on_candidate(header.src, self._now_ms())
        return message

    def _on_process(self, peer: MemberId) -> None:
        self._lanes[peer].on_peer_started()
        self._hold_socket_file(self._lanes[peer])

    def _on_clock(self, sample: Clock) -> None:
        wall_us = clock.wall_time_ns() // 1000
        if sample.wall_us:
            self.distances.on_answer(
                sample.src,
                asked_us=sample.asked_us,
                now_us=clock.now_ns() // 1000,
                wall_us=wall_us,
                peer_us=sample.wall_us,
            )
        else:
            self._send(Clock(self._me, sample.src, sample.asked_us, wall_us), self._now_ms())

    # Events and timers

    def on_ready(self, pollable: object) -> bool:
        """Handle a pollable that is ready; return whether it was one of the monitors and probes."""
        if super().on_ready(pollable):
            return True
        for peer, probe in self._probes.items():
            if probe.waits_for(pollable):
                probe.on_ready()
                self._on_probe(peer, probe)
                return True
        return False

    def _read_monitor(self, lane: OutgoingLane, now_ms: int) -> None:
        for connected in lane.read_monitor(now_ms):
            if self._flaps[lane.peer].take(now_ms):
                self._emit(
                    "peer.connected" if connected else "peer.disconnected",
                    peer=self._label(lane.peer),
                    endpoint=split_endpoint(lane.endpoint)[0],
                )
            if connected:
                self._hold_socket_file(lane)
            if connected and self.strangers is not None:
                self.strangers.on_connected(lane.peer, now_ms)
            if not connected and lane.peer not in self._probes:
                target = self._socket_files.get(lane.peer, lane)
                probe = Probe(target.endpoint, now_ms + PROBE_MS, self._poller)
                self._probes[lane.peer] = probe
                self._on_probe(lane.peer, probe)

    def _on_probe(self, peer: MemberId, probe: Probe) -> None:
        if probe.outcome is None:
            return
        del self._probes[peer]
        if probe.refused:
            # Over ipc, latency comes only from CPU load, so it is not counted.
            far_ms = 0 if self._keys is None else self.distances.farthest_ms(but=peer)
            file = self._socket_files.get(peer)
            incarnation = self._filter.incarnation(peer) if file is None else file.incarnation
            down = PeerDown(peer, incarnation, far_ms)
            self._downs.append(down)
            self._emit("peer.down", peer=self._label(peer), incarnation=down.incarnation)
        elif self._flaps[peer].take(self._now_ms()):
            self._emit("peer.probed", peer=self._label(peer), outcome=probe.outcome)

    def next_deadline_ms(self) -> int | None:
        """Return when `on_timer` has something to do; None if only an event can change that."""
        deadline_ms = super().next_deadline_ms()
        if self._probes or self.links.active:
            probes = (probe.deadline_ms for probe in self._probes.values())
            deadline_ms = earliest(deadline_ms, self.links.next_deadline_ms(), *probes)
        return deadline_ms

    def inbox_deadline_ms(self) -> int:
        """Return the deadline that each `receive` may move, and `next_deadline_ms` leaves out.

        Without link faults, all other timers that a frame starts run for 500 ms or more.
        """
        if self._has_news:
            return 0
        inflow = self._inflow
        return FAR_MS if inflow is None or inflow.due_ms is None else inflow.due_ms

    def on_timer(self, now_ms: int) -> None:
        """Reconnect failed lanes, send acknowledgements, and expire probes and fault rules."""
        self._has_news = False
        inflow = self._inflow
        if inflow is not None and inflow.due_ms is not None and inflow.due_ms <= now_ms:
            self._look_at_inflow(inflow, now_ms)
        super().on_timer(now_ms)
        for lane in self._lanes.values():
            ack_ms = lane.ack_deadline_ms()
            if ack_ms is not None and ack_ms <= now_ms:
                self._send_ack(lane, now_ms)
        if self.distances.is_time_to_ask(now_ms):
            self.ask_for_clocks(now_ms)
        for peer, probe in list(self._probes.items()):
            probe.on_timer(now_ms)
            if probe.outcome is not None:
                self._on_probe(peer, probe)
        for fault in self.links.expire(now_ms):
            self._emit("fault.cleared", **fault.facts(self._label))

    def _reconnect(self, lane: OutgoingLane, now_ms: int) -> str:
        for frame in lane.pending_replies():
            self._on_lane_reply(lane, frame)
        before_ms = lane.backoff_ms
        reason = super()._reconnect(lane, now_ms)
        # A peer that is down fails every handshake, and only the first failure is news.
        is_first = lane.backoff_ms == 2 * MIN_BACKOFF_MS
        if is_first or (reason == "unheard" and before_ms < MAX_BACKOFF_MS):
            self._emit(
                "peer.reconnected",
                peer=self._label(lane.peer),
                reason=reason,
                backoff_ms=lane.backoff_ms,
            )
        return reason

    def _on_lane_reply(self, lane: OutgoingLane, frame: bytes) -> None:
        """Handle a rejection received on a lane's DEALER; see `_read` for what it raises."""
        try:
            header, _ = decode_header(frame)
        except DecodeError, VersionError:
            return
        is_ours = (header.cluster, header.src, header.dst) == (self._cluster, lane.peer, self._me)
        if is_ours and header.kind == KIND_REJECTED:
            self._decode(header, frame)

    def close(self) -> None:
        """Close every socket; what was not sent is lost."""
        for peer in {*self._probes, *self._socket_files}:
            self._stop_probing(peer)
        super().close()
