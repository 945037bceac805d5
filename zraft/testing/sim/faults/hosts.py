"""Hosts: the machines that nodes run on, and the wires between them.

Some worlds spread their nodes over several hosts. In the others, one host has them all.

    power      A host goes dark. All its nodes end without a word to anybody and lose what was not
               synced. When the host is back, it starts them together, sometimes at a new address.
    distance   What goes to another host takes longer. If a packet is lost, the kernel sends it
               again, and everything behind it waits.
    cut        Packets in one direction are lost. The other direction continues until its window is
               full, because no acknowledgement arrives. Kernels keep what they could not send. If
               the cut is short, all of that arrives late; after a second, the nodes connect anew.
    firewall   It refuses all connections of a host with RST. Its nodes look dead and are not.

So between hosts, silence and refused connections prove nothing, and old messages arrive in bursts.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import TYPE_CHECKING

from zraft.node.server.ports import ForwardBatch

if TYPE_CHECKING:
    from zraft.testing.sim.env.discovery import Finding
    from zraft.testing.sim.env.network import Link, Network
    from zraft.testing.sim.env.node import SimNode
    from zraft.testing.sim.env.nodes import Nodes
    from zraft.testing.sim.scene import Scene

LAST_US = 2_000
"""How long after a power cut the last node of the host ends; until then, batches can tear."""
BOOT_US = 50_000
WINDOW_US = (400_000, 510_000)
"""How long a kernel sends without acknowledgements, as measured between network namespaces."""
UNHEARD_US = 1_000_000
"""How long a lane waits for an acknowledgement until it connects anew."""
RESENT_US = 400_000
"""How long after a cut a kernel tries again, at most."""
REFUSED_US = 3_000
RENUMBERED = 0.3
"""How often a host has another address when it is back."""


class Cut:
    """Wires that lose packets, and the links that no longer carry anything because of that."""

    __slots__ = ("blocked", "dropped", "is_over")

    def __init__(self) -> None:
        self.blocked: list[Link] = []  # their kernels keep what is sent
        self.dropped: list[Link] = []  # their connections were given up
        self.is_over = False


class Hosts:
    """See the module. Every fault is the host's; `Nemesis` says when, which one, and how long."""

    def __init__(
        self,
        scene: Scene,
        nodes: Nodes,
        network: Network,
        finding: Finding,
        on_boot: Callable[[SimNode], None],
    ) -> None:
        """`on_boot` is called for each node of a host that has power again."""
        self._agenda = scene.agenda
        self._reach = scene.reach
        self._note = scene.note
        self._draws = scene.draws("hosts")
        self._nodes = nodes
        self._network = network
        self._finding = finding
        self._on_boot = on_boot
        self._cuts: list[Cut] = []
        self._places = places = scene.places
        for host in places.hosts:
            for link in self._between({host}, self._others(host)):
                link.far_us, link.loss = scene.plan.far_us, scene.plan.loss

    def _on(self, host: int) -> list[SimNode]:
        return [self._nodes[member] for member in self._places.on(host)]

    def _others(self, host: int) -> list[int]:
        return [other for other in self._places.hosts if other != host]

    def _between(self, sources: Collection[int], targets: Collection[int]) -> list[Link]:
        host_of = self._places.host_of
        return [
            link
            for link in self._network.all_links()
            if host_of[link.src] in sources and host_of[link.dst] in targets
        ]

    def end_faults(self) -> None:
        """Repair all wires, and give all hosts power again."""
        for cut in list(self._cuts):
            self._mend(cut)
        for host in self._places.hosts:
            self._boot(host)

    # Power

    def lose_power(self, host: int, length_us: int) -> bool:
        """Let a host go dark for at least `length_us`."""
        nodes = self._on(host)
        if not all(node.has_power for node in nodes):
            return False
        self._note(f"dark host={host}")
        for node in nodes:
            node.has_power = False
            if node.server is not None:
                node.fuse.light(1, power=True, at_sync=True)
        self._agenda.after(LAST_US, self._on_dark, host)
        self._agenda.after(LAST_US + BOOT_US + length_us, self._boot, host)
        return True

    def _on_dark(self, host: int) -> None:
        for node in self._on(host):
            if not node.has_power:
                node.crash(power=True, how="host")

    def _boot(self, host: int) -> None:
        nodes = [node for node in self._on(host) if not node.has_power]
        if not nodes:
            return
        self._note(f"boot host={host}")
        if self._draws.chance(RENUMBERED) and self._finding.finds_all():
            self._places.renumber(host)
            self._note(f"renumbered host={host}")
            self._reach("host_renumbered")
        for node in nodes:
            node.has_power = True
            self._on_boot(node)
        if len(nodes) > 1:
            self._reach("host_booted")

    # Wires

    def cut_wire(self, host: int, length_us: int) -> bool:
        """Lose the packets that a host sends to one other host or to all, or those it gets."""
        draws, there = self._draws, self._others(host)
        if draws.chance(0.5):
            there = [draws.pick(there)]
        away, back = self._between({host}, there), self._between(there, {host})
        if draws.chance(0.5):
            away, back = back, away
        cut = Cut()
        self._cuts.append(cut)
        self._note(f"cut-wire {' '.join(f'{link.src}->{link.dst}' for link in away)}")
        self._block((cut, away))
        self._agenda.after(draws.between(*WINDOW_US), self._fill, (cut, back))
        self._agenda.after(length_us, self._mend, cut)
        return True

    def _fill(self, cargo: tuple[Cut, list[Link]]) -> None:
        """The other direction has sent as much as it may without acknowledgements."""
        if not cargo[0].is_over:
            self._reach("window_filled")
            self._block(cargo)

    def _block(self, cargo: tuple[Cut, list[Link]]) -> None:
        cut, links = cargo
        blocked = [link for link in links if link.kept is None]
        for link in blocked:
            link.kept = []
        cut.blocked += blocked
        self._agenda.after(UNHEARD_US, self._drop, (cut, blocked))

    def _drop(self, cargo: tuple[Cut, list[Link]]) -> None:
        """The nodes give up these connections, and with them everything that was kept."""
        cut, links = cargo
        if cut.is_over:
            return
        for link in links:
            link.kept = None
            link.cuts += 1
            cut.blocked.remove(link)
        cut.dropped += links

    def _mend(self, cut: Cut) -> None:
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
        """Refuse all connections between a host and the others, whose nodes notice at once."""
        there = self._others(host)
        links = [*self._between({host}, there), *self._between(there, {host})]
        self._note(f"firewall host={host}")
        for link in links:
            link.cuts += 1
            refused = self._nodes[link.dst]
            cargo = (self._nodes[link.src], refused, refused.incarnation)
            self._agenda.after(100 + self._draws.below(REFUSED_US), self._refuse, cargo)
        self._agenda.after(length_us, self._open, (host, links))
        return True

    def _refuse(self, cargo: tuple[SimNode, SimNode, int]) -> None:
        """A connection was refused. To this node, that looks like the end of a process."""
        node, refused, life = cargo
        if node.server is None:
            return
        self._note(f"peer-down {node.member_id} {refused.member_id}  # firewall")
        if refused.server is not None and refused.incarnation == life:
            now_ms = refused.clock.local_ms(self._agenda.now_us)
            if refused.raft.lease_left_ms(now_ms) > 0:
                self._reach("lease_behind_firewall")
        node.on_forwarded(ForwardBatch(refused.member_id, [], lost=True))
        node.on_down(refused.member_id, life)

    def _open(self, cargo: tuple[int, list[Link]]) -> None:
        host, links = cargo
        self._note(f"no-firewall host={host}")
        for link in links:
            link.cuts = max(0, link.cuts - 1)
