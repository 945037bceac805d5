"""Faults of whole hosts and of the network between them.

Some worlds spread their nodes over several hosts. In the others, one host has them all.

    power      All nodes of a host crash without closing their connections, and lose unsynced
               data. When the host boots, they start together, sometimes at a new address.
    distance   Frames to another host take longer. A lost packet is retransmitted, and blocks
               everything behind it.
    cut        Packets in one direction are lost. The other direction continues until its TCP
               window is full. Kernels buffer what they could not send. After a short cut, all of
               it arrives late; after one second, the nodes drop the connection.
    firewall   All connections of a host are refused with RST, so its running nodes appear dead.

So between hosts, silence and refused connections prove nothing, and old messages arrive in bursts.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass, field

from zraft.node.server.ports import ForwardBatch
lazy from zraft.testing.sim.env.discovery import SimDiscovery
lazy from zraft.testing.sim.env.network import Link, Network
lazy from zraft.testing.sim.env.node import SimNode
lazy from zraft.testing.sim.scene import Scene

LAST_US = 2_000
"""How long after a power cut the last node of the host ends; until then, batches can tear."""
BOOT_US = 50_000
WINDOW_US = (400_000, 510_000)
"""How long a kernel sends without acknowledgements, as measured between network namespaces."""
ACK_TIMEOUT_US = 1_000_000
"""How long a lane waits for an acknowledgement before it reconnects."""
RESENT_US = 400_000
"""The longest delay between the end of a cut and the kernel's next retransmission."""
REFUSED_US = 3_000
RENUMBERED = 0.3
"""The probability that a host boots with a new address."""


@dataclass(slots=True, eq=False)
class HostCut:
    """One network cut between hosts, and the links that it has blocked or disconnected."""

    blocked: list[Link] = field(default_factory=list)  # their kernels buffer what is sent
    dropped: list[Link] = field(default_factory=list)  # their connections were dropped
    is_over: bool = False


class Hosts:
    """Injects host faults. `Nemesis` chooses the time, the host and the duration."""

    def __init__(
        self,
        scene: Scene,
        network: Network,
        discovery: SimDiscovery,
        on_boot: Callable[[SimNode], None],
    ) -> None:
        """`on_boot` is called for each node of a host that has power again."""
        self._scheduler = scene.scheduler
        self._reach = scene.reach
        self._note = scene.note
        self._draws = scene.draws("hosts")
        self._nodes = scene.nodes
        self._network = network
        self._discovery = discovery
        self._on_boot = on_boot
        self._cuts: list[HostCut] = []
        self._topology = topology = scene.topology
        for host in topology.hosts:
            for link in self._between({host}, self._others(host)):
                link.far_us, link.loss = scene.plan.far_us, scene.plan.loss

    def _on(self, host: int) -> list[SimNode]:
        return [self._nodes[member] for member in self._topology.on(host)]

    def _others(self, host: int) -> list[int]:
        return [other for other in self._topology.hosts if other != host]

    def _between(self, sources: Collection[int], targets: Collection[int]) -> list[Link]:
        host_of = self._topology.host_of
        return [
            link
            for link in self._network.all_links()
            if host_of[link.src] in sources and host_of[link.dst] in targets
        ]

    def end_faults(self) -> None:
        """End all cuts and restore power to all hosts."""
        for cut in list(self._cuts):
            self._heal(cut)
        for host in self._topology.hosts:
            self._boot(host)

    # Power

    def lose_power(self, host: int, length_us: int) -> bool:
        """Cut the power of a host for at least `length_us`."""
        nodes = self._on(host)
        if not all(node.has_power for node in nodes):
            return False
        self._note(f"dark host={host}")
        for node in nodes:
            node.has_power = False
            if node.server is not None:
                node.crash_trigger.arm(1, power=True, at_sync=True)
        self._scheduler.after(LAST_US, self._on_power_off, host)
        self._scheduler.after(LAST_US + BOOT_US + length_us, self._boot, host)
        return True

    def _on_power_off(self, host: int) -> None:
        for node in self._on(host):
            if not node.has_power:
                node.crash(power=True, how="host")

    def _boot(self, host: int) -> None:
        nodes = [node for node in self._on(host) if not node.has_power]
        if not nodes:
            return
        self._note(f"boot host={host}")
        if self._draws.chance(RENUMBERED) and self._discovery.finds_all():
            self._topology.renumber(host)
            self._note(f"renumbered host={host}")
            self._reach("host_renumbered")
        for node in nodes:
            node.has_power = True
            self._on_boot(node)
        if len(nodes) > 1:
            self._reach("host_booted")

    # Cuts

    def cut_wire(self, host: int, length_us: int) -> bool:
        """Lose the packets that a host sends to one other host or to all, or those it gets."""
        draws, there = self._draws, self._others(host)
        if draws.chance(0.5):
            there = [draws.pick(there)]
        away, back = self._between({host}, there), self._between(there, {host})
        if draws.chance(0.5):
            away, back = back, away
        cut = HostCut()
        self._cuts.append(cut)
        self._note(f"cut-wire {' '.join(f'{link.src}->{link.dst}' for link in away)}")
        self._block(cut, away)
        self._scheduler.after(draws.between(*WINDOW_US), self._fill, cut, back)
        self._scheduler.after(length_us, self._heal, cut)
        return True

    def _fill(self, cut: HostCut, links: list[Link]) -> None:
        """Block the reverse direction, whose TCP window is now full."""
        if not cut.is_over:
            self._reach("window_filled")
            self._block(cut, links)

    def _block(self, cut: HostCut, links: list[Link]) -> None:
        blocked = [link for link in links if link.kept is None]
        for link in blocked:
            link.kept = []
        cut.blocked += blocked
        self._scheduler.after(ACK_TIMEOUT_US, self._drop, cut, blocked)

    def _drop(self, cut: HostCut, links: list[Link]) -> None:
        """Drop the blocked connections and their buffered frames."""
        if cut.is_over:
            return
        for link in links:
            link.kept = None
            link.cuts += 1
            cut.blocked.remove(link)
        cut.dropped += links

    def _heal(self, cut: HostCut) -> None:
        if cut.is_over:
            return
        cut.is_over = True
        self._cuts.remove(cut)
        for link in cut.dropped:
            link.cuts = max(0, link.cuts - 1)
        late = [self._network.resend(link, self._draws.below(RESENT_US)) for link in cut.blocked]
        self._note(f"mend-wire  # {sum(late)} messages arrive late")
        if any(late):
            self._reach("kept_frames_arrived")

    # Firewalls

    def wall_off(self, host: int, length_us: int) -> bool:
        """Refuse all connections between a host and the others; the nodes notice immediately."""
        there = self._others(host)
        links = [*self._between({host}, there), *self._between(there, {host})]
        self._note(f"firewall host={host}")
        for link in links:
            link.cuts += 1
            refused = self._nodes[link.dst]
            args = (self._nodes[link.src], refused, refused.incarnation)
            self._scheduler.after(100 + self._draws.below(REFUSED_US), self._refuse, *args)
        self._scheduler.after(length_us, self._open, host, links)
        return True

    def _refuse(self, node: SimNode, refused: SimNode, incarnation: int) -> None:
        """Report a refused connection to a node, which cannot tell it from a dead process."""
        if node.server is None:
            return
        self._note(f"peer-down {node.member_id} {refused.member_id}  # firewall")
        if refused.server is not None and refused.incarnation == incarnation:
            now_ms = refused.clock.local_ms(self._scheduler.now_us)
            if refused.raft.lease_left_ms(now_ms) > 0:
                self._reach("lease_behind_firewall")
        node.on_forwarded(ForwardBatch(refused.member_id, [], lost=True))
        node.on_down(refused.member_id, incarnation)

    def _open(self, host: int, links: list[Link]) -> None:
        self._note(f"no-firewall host={host}")
        for link in links:
            link.cuts = max(0, link.cuts - 1)
