"""Links between members: one per direction, so that every asymmetry is possible.

A link loses, duplicates, delays and reorders frames. A cut link loses everything, including what is
in flight. Between hosts, a link can also be blocked: the kernel keeps what it cannot send. If the
plan says so, frames pass through the production codec and header filter. Otherwise messages travel
as they are, and only the sender's incarnation is checked, as the filter would.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, TypeAlias

from zraft.core.messages import InstallSnapshot, Message, RequestVote
from zraft.core.model import MemberId
from zraft.protocol.wire import decode_message, encode_message, first_epoch
from zraft.testing.sim.env.storage import CLUSTER_ID
from zraft.transport.base import Lane
from zraft.transport.filter import HeaderFilter, Refused

if TYPE_CHECKING:
    from zraft.testing.sim.env.node import SimNode
    from zraft.testing.sim.env.nodes import Nodes
    from zraft.testing.sim.scene import Scene

Cargo: TypeAlias = "tuple[Link, Any, Message, int]"
"""A link, what travels on it, the message that this is, and the sender's incarnation."""

_BULK, _PEER = Lane.BULK, Lane.PEER
CLUSTER = CLUSTER_ID.to_bytes(8, "big")
KEPT_FRAMES = 1000  # as much as a lane's socket holds
RESENT_US = 200_000  # how long a kernel waits until it sends a lost packet again


class Link:
    """One direction between two members, and its current faults."""

    __slots__ = (
        "cuts",
        "drop",
        "dst",
        "duplicate",
        "extra_us",
        "far_us",
        "kept",
        "last_us",
        "loss",
        "reorder",
        "src",
    )

    def __init__(self, src: MemberId, dst: MemberId) -> None:
        self.src = src
        self.dst = dst
        self.cuts = 0  # faults that cut it
        self.drop = 0.0
        self.duplicate = 0.0
        self.reorder = 0.0
        self.extra_us = 0
        self.last_us = 0  # when the last frame arrives
        self.far_us = 0  # how much longer it takes because it goes to another host
        self.loss = 0.0  # that a packet is lost, and sent again
        self.kept: list[Cargo] | None = None  # while it is blocked: what the kernel keeps

    @property
    def carries(self) -> bool:
        """Whether something that is sent now arrives."""
        return not self.cuts and self.kept is None


class Network:
    """All links. Frames of one link keep their order unless the plan or a fault says otherwise."""

    def __init__(self, scene: Scene, nodes: Nodes) -> None:
        self._agenda = scene.agenda
        self._trace = scene.trace
        self._reach = scene.reach
        self._listener = scene.listener
        self._plan = scene.plan
        self._ids = ids = scene.ids
        self._nodes = nodes
        self._draws = scene.draws("network")
        self.on_candidate: Callable[[RequestVote], None] = lambda _: None
        """Called for each vote request that arrives."""
        self._seq = 0
        self.sent = 0
        self.lost = 0
        self.links = {a: {b: Link(a, b) for b in ids if b != a} for a in ids}
        self._filters: dict[MemberId, tuple[HeaderFilter, ...]] = {}  # one a lane
        self._newest: dict[MemberId, dict[MemberId, int]] = {}
        self.settle()

    def settle(self) -> None:
        """Reset every link to its normal faults; cuts stay."""
        plan = self._plan
        for link in self.all_links():
            link.drop, link.duplicate, link.reorder = plan.drop, plan.duplicate, plan.reorder
            link.extra_us = 0

    def heal(self, ids: tuple[MemberId, ...]) -> None:
        """Make every link among `ids` good."""
        for link in self.all_links():
            if link.src in ids and link.dst in ids:
                link.cuts = 0
                link.drop = link.duplicate = link.reorder = link.loss = 0.0
                link.extra_us = 0

    def all_links(self) -> list[Link]:
        """Return the links, in a fixed order."""
        return [link for row in self.links.values() for link in row.values()]

    def on_start(self, node: SimNode) -> None:
        """A process starts: it has not heard from any node yet."""
        me = node.member_id
        peers = [peer for peer in self._ids if peer != me]
        self._filters[me] = tuple(
            HeaderFilter(me=me, cluster=CLUSTER, peers=peers, lane=lane)
            for lane in (Lane.PEER, Lane.BULK)
        )
        self._newest[me] = dict.fromkeys(peers, 0)

    def send(self, node: SimNode, messages: Sequence[Message], at_us: int) -> None:
        """Send messages; they leave at `at_us`, which may be later than now."""
        plan, random, row = self._plan, self._draws.random, self.links[node.member_id]
        finding = node.finding
        for message in messages:
            link = row[message.dst]
            self.sent += 1
            self._listener.on_sent(message)
            if (
                link.cuts
                or (link.drop and random() < link.drop)
                or (finding is not None and not finding.connects(node, message.dst))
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
                    incarnation=node.incarnation,
                    epoch=first_epoch(node.incarnation),  # a number that no other process has
                    seq=self._seq,
                    heard=0,
                )
            self._carry(link, load, message, node.incarnation, at_us)
            if link.duplicate and random() < link.duplicate:
                self._carry(link, load, message, node.incarnation, at_us)

    def arrival_us(self, link: Link, at_us: int) -> int:
        """Return when something arrives that leaves at `at_us`, if nothing goes wrong."""
        plan = self._plan
        return at_us + link.far_us + plan.latency_us + int(self._draws.random() * plan.jitter_us)

    def _carry(self, link: Link, load: Any, message: Message, life: int, at_us: int) -> None:
        plan, random = self._plan, self._draws.random
        if link.kept is not None:
            if len(link.kept) < KEPT_FRAMES:
                link.kept.append((link, load, message, life))
            return
        arrives_us = self.arrival_us(link, at_us)
        if link.loss and random() < link.loss:
            arrives_us += RESENT_US
            self._reach("packet_resent")
        if link.extra_us:
            arrives_us += int(random() * link.extra_us)
        if link.reorder and random() < link.reorder:
            arrives_us += int(random() * 20 * (plan.latency_us + plan.jitter_us))
        elif plan.fifo:
            arrives_us = max(arrives_us, link.last_us)
            link.last_us = arrives_us
        self._agenda.at(arrives_us, self._arrive, (link, load, message, life))

    def carries(self, node: SimNode, peer: MemberId) -> bool:
        """Return whether something arrives that a node sends now to a running peer."""
        finding, link = node.finding, self.links[node.member_id][peer]
        return link.carries and (finding is None or finding.connects(node, peer))

    def resend(self, link: Link, delay_us: int) -> int:
        """A link is no longer blocked: send what was kept; return how many frames that is."""
        kept, link.kept = link.kept or [], None
        for _, load, message, life in kept:
            self._carry(link, load, message, life, self._agenda.now_us + delay_us)
        return len(kept)

    def _lose(self, message: Message) -> None:
        self.lost += 1
        self._trace.message(self._agenda.now_us, "lost", message)
        self._listener.on_lost(message)

    def _arrive(self, cargo: Cargo) -> None:
        link, load, message, life = cargo
        self._agenda.events += 1
        node = self._nodes[link.dst]
        if link.cuts or node.server is None:
            self._lose(message)
            return
        sent = message
        if self._plan.codec:
            lane = _BULK if type(message) is InstallSnapshot else _PEER
            checked = self._filters[link.dst][lane].check([b"", load])
            if isinstance(checked, Refused):
                assert checked.older_life, f"the filter dropped a frame: {checked}"
                self._reach("stale_frame")
                return
            message = decode_message(*checked)
        else:
            newest = self._newest[link.dst]
            if life < newest[link.src]:
                self._reach("stale_frame")
                return
            newest[link.src] = life
        self._trace.message(self._agenda.now_us, "deliver", message)
        self._listener.on_arrived(sent)
        if isinstance(message, RequestVote):
            self.on_candidate(message)
        node.on_message(message)
