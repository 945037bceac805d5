"""The simulated network: one link per direction, so that faults can be asymmetric.

A link drops, duplicates, delays and reorders frames. A cut link drops everything, including frames
in flight. A link with a backlog does nothing but delay them. Between hosts, a link can also be
blocked: the kernel buffers what it cannot send. With `Plan.codec`, frames pass through the
production codec and header filter. Otherwise messages are delivered as objects, and only the
sender's incarnation is checked, as the filter would.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from zraft.core.messages import InstallSnapshot, Message, RequestVote
from zraft.core.model import MemberId
from zraft.errors import OutdatedDataError
from zraft.protocol.wire import Rejected, decode_message, encode_message, first_epoch
from zraft.storage.base import no_report
from zraft.testing.sim.env.backlog import Backlog
from zraft.testing.sim.env.storage import CLUSTER_ID
from zraft.transport.base import Lane
from zraft.transport.filter import DroppedFrame, HeaderFilter
from zraft.transport.rejections import Rejections

if TYPE_CHECKING:
    from zraft.testing.sim.env.node import SimNode
    from zraft.testing.sim.env.origins import Origin
    from zraft.testing.sim.scene import Scene

type FrameInFlight = "tuple[Link, Any, Message, int, Origin | None, int]"
"""A frame's link, payload and message, its sender's incarnation, its origin, and when it left."""

_BULK, _PEER = Lane.BULK, Lane.PEER
CLUSTER = CLUSTER_ID.to_bytes(8, "big")
KEPT_FRAMES = 1000  # as much as a lane's socket holds
RESENT_US = 200_000  # the kernel's retransmission timeout


@dataclass(slots=True, eq=False)
class Link:
    """One direction between two members, and its current faults."""

    src: MemberId
    dst: MemberId
    cuts: int = 0  # the number of faults that cut it
    drop: float = 0.0
    duplicate: float = 0.0
    reorder: float = 0.0
    extra_us: int = 0
    backlog: Backlog = field(default_factory=Backlog)
    last_us: int = 0  # when the last frame arrives
    far_us: int = 0  # extra latency between hosts
    loss: float = 0.0  # probability that a packet is lost and retransmitted
    kept: list[FrameInFlight] | None = None  # while blocked: the frames in the kernel's buffer

    @property
    def carries(self) -> bool:
        """Whether a frame that is sent now arrives."""
        return not self.cuts and self.kept is None


class Network:
    """All links. Each delivers in order, unless the plan or a fault enables reordering."""

    def __init__(self, scene: Scene) -> None:
        self._scheduler = scene.scheduler
        self._trace = scene.trace
        self._reach = scene.reach
        self._listener = scene.listener
        self._plan = scene.plan
        self._ids = ids = scene.ids
        self._nodes = scene.nodes
        self._draws = scene.draws("network")
        self.on_candidate: Callable[[RequestVote], None] = lambda _: None
        """Called for each vote request that arrives."""
        self._seq = 0
        self._very_late_us = 2_000 * scene.plan.settings.election_max_ms
        self.links = {a: {b: Link(a, b) for b in ids if b != a} for a in ids}
        self._filters: dict[MemberId, tuple[HeaderFilter, ...]] = {}  # one per lane
        self._newest: dict[MemberId, dict[MemberId, int]] = {}
        self._rejections: dict[MemberId, Rejections] = {}
        self.reset_links()

    def reset_links(self) -> None:
        """Reset every link to its normal faults; cuts stay."""
        plan = self._plan
        for link in self.all_links():
            link.drop, link.duplicate, link.reorder = plan.drop, plan.duplicate, plan.reorder
            link.extra_us = 0

    def heal(self, ids: tuple[MemberId, ...]) -> None:
        """Remove all faults from the links among `ids`."""
        for link in self.all_links():
            if link.src in ids and link.dst in ids:
                link.cuts = 0
                link.drop = link.duplicate = link.reorder = link.loss = 0.0
                link.extra_us = 0

    def end_backlogs(self) -> int:
        """Delay no more frames; return when the last delayed one arrives."""
        for link in self.all_links():
            link.backlog.delay_us = 0
        return max((link.backlog.drains_us for link in self.all_links()), default=0)

    def all_links(self) -> list[Link]:
        """Return the links, in a fixed order."""
        return [link for row in self.links.values() for link in row.values()]

    def on_start(self, node: SimNode) -> None:
        """Reset the header filters of a process that starts."""
        me = node.member_id
        peers = [peer for peer in self._ids if peer != me]
        self._filters[me] = tuple(
            HeaderFilter(me=me, cluster=CLUSTER, peers=peers, lane=lane)
            for lane in (Lane.PEER, Lane.BULK)
        )
        self._newest[me] = dict.fromkeys(peers, 0)
        self._rejections[me] = Rejections(
            me=me,
            incarnation=node.boot,
            process=node.incarnation,
            send=self._send_rejected,
            report=no_report,
            label=str,
        )

    def _reject(self, node: SimNode, dropped: DroppedFrame) -> None:
        """Tell the sender of a dropped frame that its boot count is old, or was used before."""
        me, now_ms = node.member_id, self._scheduler.now_us // 1000
        if dropped.old_incarnation:
            seen = self._filters[me][_PEER].incarnation(dropped.src)
            self._rejections[me].reject_rolled_back(
                dropped.src, dropped.old_incarnation, seen, now_ms
            )
        elif dropped.process:
            self._rejections[me].reject_copy(dropped.src, dropped.process, now_ms, lambda _: None)

    def _send_rejected(self, rejected: Rejected, _now_ms: int) -> bool:
        link = self.links[rejected.src][rejected.dst]
        if link.carries:
            at_us = self.arrival_us(link, self._scheduler.now_us)
            self._scheduler.at(at_us, self._arrive_rejected, rejected)
        return True

    def _arrive_rejected(self, rejected: Rejected) -> None:
        node = self._nodes[rejected.dst]
        if node.server is not None and not node.paused:
            try:
                self._rejections[rejected.dst].on_rejected(rejected)
            except OutdatedDataError as error:
                self._reach("boot_count_refused")
                node.fail(error)

    def level_of(self, member: MemberId) -> int:
        """Return the highest level that a member's current or last process supports."""
        return self._nodes[member].level

    def incarnation_heard(self, me: MemberId, peer: MemberId) -> int:
        """Return the highest incarnation of `peer` that the process of `me` has accepted."""
        return max(self._filters[me][_PEER].incarnation(peer), self._newest[me][peer])

    def send(self, node: SimNode, messages: Sequence[Message], at_us: int) -> None:
        """Send messages; they leave at `at_us`, which may be later than now."""
        plan, random, row = self._plan, self._draws.random, self.links[node.member_id]
        discovery = node.discovery
        for message in messages:
            link = row[message.dst]
            self._listener.on_sent(message)
            origin, is_queued = node.origins.of_outgoing(message), link.backlog.holds(at_us)
            if (
                link.cuts
                or (link.drop and not is_queued and random() < link.drop)
                or (discovery is not None and not discovery.connects(node, message.dst))
            ):
                self._lose(message)
                continue
            load: Any = message
            if plan.codec:
                self._seq += 1
                load = encode_message(
                    message,
                    lane=_BULK if type(message) is InstallSnapshot else _PEER,
                    cluster=CLUSTER,
                    incarnation=node.boot,
                    epoch=first_epoch(node.incarnation),  # a number that no other process has
                    seq=self._seq,
                    heard=0,
                )
            self._carry((link, load, message, node.incarnation, origin, at_us), at_us)
            if link.duplicate and not is_queued and random() < link.duplicate:
                copy = load if plan.codec else message._replace()  # `Origins` tells them apart
                self._carry((link, copy, message, node.incarnation, origin, at_us), at_us)

    def arrival_us(self, link: Link, at_us: int) -> int:
        """Return the arrival time of a frame that leaves at `at_us`, without faults."""
        plan = self._plan
        return at_us + link.far_us + plan.latency_us + int(self._draws.random() * plan.jitter_us)

    def _carry(self, frame: FrameInFlight, at_us: int) -> None:
        plan, random, link = self._plan, self._draws.random, frame[0]
        if link.kept is not None:
            if len(link.kept) < KEPT_FRAMES:
                link.kept.append(frame)
            return
        arrives_us = self.arrival_us(link, at_us)
        if link.loss and random() < link.loss:
            arrives_us += RESENT_US
            self._reach("packet_resent")
        if link.extra_us:
            arrives_us += int(random() * link.extra_us)
        if link.backlog.holds(at_us):
            arrives_us = link.last_us = max(link.last_us, link.backlog.arrival_us(arrives_us))
        elif link.reorder and random() < link.reorder:
            arrives_us += int(random() * 20 * (plan.latency_us + plan.jitter_us))
        elif plan.fifo:
            arrives_us = max(arrives_us, link.last_us)
            link.last_us = arrives_us
        self._scheduler.at(arrives_us, self._arrive, frame)

    def carries(self, node: SimNode, peer: MemberId) -> bool:
        """Return whether a frame that a node sends now reaches a running peer."""
        discovery, link = node.discovery, self.links[node.member_id][peer]
        return link.carries and (discovery is None or discovery.connects(node, peer))

    def resend(self, link: Link, delay_us: int) -> int:
        """Unblock a link and send its buffered frames; return their number."""
        kept, link.kept = link.kept or [], None
        for frame in kept:
            self._carry(frame, self._scheduler.now_us + delay_us)
        return len(kept)

    def _lose(self, message: Message) -> None:
        self._trace.message(self._scheduler.now_us, "lost", message)
        self._listener.on_lost(message)

    def _arrive(self, args: FrameInFlight) -> None:
        link, load, message, incarnation, origin, sent_us = args
        self._scheduler.events += 1
        node = self._nodes[link.dst]
        if link.cuts or node.server is None:
            self._lose(message)
            return
        sent = message
        if self._plan.codec:
            lane = _BULK if type(message) is InstallSnapshot else _PEER
            checked = self._filters[link.dst][lane].check([b"", load])
            if isinstance(checked, DroppedFrame):
                if self._plan.restores:
                    self._reject(node, checked)
                    return
                assert checked.old_incarnation, f"the filter dropped a frame: {checked}"
                self._reach("stale_frame")
                return
            message = decode_message(*checked)
        else:
            newest = self._newest[link.dst]
            if incarnation < newest[link.src]:
                self._reach("stale_frame")
                return
            newest[link.src], message = incarnation, load
        if self._scheduler.now_us - sent_us > self._very_late_us:
            self._reach("message_very_late")
        self._trace.message(self._scheduler.now_us, "deliver", message)
        self._listener.on_arrived(sent)
        if isinstance(message, RequestVote):
            self.on_candidate(message)
        node.on_message(message, origin)
