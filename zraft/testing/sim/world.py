"""The world of one seed: members, links, clients, and how they hear of each other.

It creates the parts, carries requests from node to node, and carries the answers back. It also
decides what the others notice when a process ends: hints to the peers, lost connections for nodes
that forwarded requests and for clients, and a restart some time later.
"""

from __future__ import annotations

from collections.abc import Callable

from zraft.core.model import MemberId
from zraft.node.server.ports import ForwardBatch
from zraft.protocol.client import Reply, Request
from zraft.testing.sim.checks.committed_log import Canon
from zraft.testing.sim.checks.history import History
from zraft.testing.sim.checks.invariants import Invariants
from zraft.testing.sim.checks.members import MemberChecks
from zraft.testing.sim.checks.reads import ReadChecks
from zraft.testing.sim.checks.user_machine import OwnHistory
from zraft.testing.sim.clients.kv import SimClient
from zraft.testing.sim.clients.lock import LockClient
from zraft.testing.sim.clients.shell import ClientShell
from zraft.testing.sim.clients.store import StoreClient
from zraft.testing.sim.clients.user_machine import OwnClient
from zraft.testing.sim.env.discovery import Finding
from zraft.testing.sim.env.network import Network
from zraft.testing.sim.env.node import SimNode
from zraft.testing.sim.env.nodes import Nodes
from zraft.testing.sim.faults.hosts import Hosts
from zraft.testing.sim.faults.nemesis import Nemesis
from zraft.testing.sim.faults.operators import Operators
from zraft.testing.sim.faults.stale_members import Sleepers
from zraft.testing.sim.faults.wipes import Wipes
from zraft.testing.sim.listener import Listener
from zraft.testing.sim.plan import Plan
from zraft.testing.sim.scene import Scene

CLIENT_LATENCY_US = 200


class World:
    """See the module. Only this class creates parts; each gets the others that it needs."""

    def __init__(self, plan: Plan, *, steps: int, listener: Listener | None = None) -> None:
        listener = listener or Listener()
        scene = self.scene = Scene(plan, steps=steps, listener=listener)
        self.agenda = scene.agenda
        self._luck = scene.draws("world")
        canon = self.canon = Canon()
        nodes = self.nodes = Nodes()
        members = self.members = MemberChecks(scene, canon, nodes)
        wipes = self.wipes = Wipes(scene, canon, nodes, members)
        reads = ReadChecks(scene, canon, nodes)
        history = self.history = (OwnHistory if plan.machine else History)(scene, reads)
        checks = Invariants(
            scene, canon, nodes, members=members, wipes=wipes, reads=reads, history=history
        )
        network = self.network = Network(scene, nodes)
        for member_id in scene.ids:
            nodes[member_id] = SimNode(
                scene, member_id, network=network, canon=canon, checks=checks, outside=self
            )
        finding = Finding(scene, nodes, network)
        if scene.places.hosts:
            for node in nodes.values():
                node.finding = finding
        self.hosts = Hosts(scene, nodes, network, finding, self._on_boot)
        sleepers = self.sleepers = Sleepers(scene, nodes, members, finding, self._restart)
        self.operators = Operators(scene, nodes, network, members, wipes, sleepers, finding)
        network.on_candidate = self.operators.on_asked
        self.nemesis = Nemesis(scene, nodes, network, members, wipes, self.hosts, sleepers)
        self.clients: list[ClientShell] = [
            SimClient(scene, nodes, canon, history, number) for number in range(1, plan.clients + 1)
        ]
        if isinstance(history, OwnHistory):
            self.clients = [OwnClient(scene, nodes, history)]
        self.store_client: StoreClient | None = None
        if plan.watchers:
            self.store_client = StoreClient(scene, nodes, plan.clients + 1)
            self.clients.append(self.store_client)
        self.lock_client: LockClient | None = None
        if plan.lockers:
            self.lock_client = LockClient(scene, nodes, len(self.clients) + 1)
            self.clients.append(self.lock_client)
        self.restarts = True  # dead processes are restarted
        self.on_probe_reply: Callable[[MemberId, list[Reply]], None] | None = None
        listener.on_world(self)

    def start(self) -> None:
        """Start all members, then the clients."""
        for node in self.nodes.values():
            node.start()
        for client in self.clients:
            client.start()

    # The end of a process, and what follows

    def on_death(self, dead: SimNode) -> None:
        """A process ended: the kernel closes its connections, and others notice, or do not.

        When a host loses its power, nobody hears of it before the host is back.
        """
        if not self.nodes.up():
            self.scene.reach("all_down")
        if not dead.has_power:
            return
        self._close_connections(dead)
        if self.restarts:
            down_us = self._luck.exponential(self.scene.plan.down_us)
            self.agenda.after(1000 + down_us, self._restart, dead)

    def _on_boot(self, node: SimNode) -> None:
        """A node's host has power again: it refuses the old connections, and starts the node."""
        self._close_connections(node)
        self._restart(node)

    def _close_connections(self, dead: SimNode) -> None:
        agenda, luck, plan = self.agenda, self._luck, self.scene.plan
        life = dead.incarnation
        for node in self.nodes.values():
            if node is dead:
                continue
            far_us = self.network.links[dead.member_id][node.member_id].far_us
            if luck.chance(plan.hint):
                late_us = luck.below(300_000) if luck.chance(plan.late_hint) else 0
                # Its connection ends after all that it sent; then a new one is tried, and refused.
                delay_us = 3 * far_us + 100 + luck.below(2000) + late_us
                agenda.after(delay_us, self._hint, (node, dead, life))
            agenda.after(far_us + 100 + luck.below(3000), self._lose_forwards, (node, dead))
        for client in self.clients:
            agenda.after(100 + luck.below(1000), client.on_node_lost, dead.member_id)

    def _restart(self, node: SimNode) -> None:
        if node.server is None and self.restarts and node.can_start:
            node.start()

    def _hint(self, who: tuple[SimNode, SimNode, int]) -> None:
        """A raw connection was refused; late news may come when the peer runs again."""
        node, dead, life = who
        if node.server is None or not self.network.links[node.member_id][dead.member_id].carries:
            return
        self.agenda.events += 1
        self.scene.note(f"peer-down {node.member_id} {dead.member_id}")
        node.on_down(dead.member_id, life)

    def _lose_forwards(self, who: tuple[SimNode, SimNode]) -> None:
        node, dead = who
        if node.server is not None:
            node.on_forwarded(ForwardBatch(dead.member_id, [], lost=True))

    # Requests between nodes, and replies

    def forward(self, node: SimNode, leader: MemberId, requests: list[Request]) -> bool:
        """Take a frame of requests that a follower forwards, if the leader's process is there.

        A cut link loses frames that were taken, like a connection that never ends. So does a host
        without power.
        """
        if self.nodes[leader].server is None and self.nodes[leader].has_power:
            return False
        if node.finding is not None and not node.finding.connects(node, leader):
            return False
        self.scene.reach("forwarded_request")
        name = b"n%d.%d" % (node.member_id, node.incarnation)
        life = self.nodes[leader].incarnation
        at_us = node.local_us + self._latency_us(node.member_id, leader)
        self.agenda.at(at_us, self._arrive_forward, (node.member_id, leader, life, name, requests))
        return True

    def _latency_us(self, src: MemberId, dst: MemberId) -> int:
        plan, far_us = self.scene.plan, self.network.links[src][dst].far_us
        return far_us + plan.latency_us + self._luck.below(plan.jitter_us + 1)

    def _arrive_forward(self, cargo: tuple[MemberId, MemberId, int, bytes, list[Request]]) -> None:
        src, leader, life, name, requests = cargo
        node = self.nodes[leader]
        carries = self.network.links[src][leader].carries
        if node.server is None or node.incarnation != life or not carries:
            return
        self.agenda.events += 1
        self.scene.trace.state(self.agenda.now_us, src, leader, len(requests))
        node.on_requests(name, requests)

    def answer(self, node: SimNode, client: bytes, replies: list[Reply]) -> None:
        """Take a frame of replies to a client, or to the node that forwarded the requests."""
        kind, (number, life) = client[:1], map(int, client[1:].split(b"."))
        if kind == b"p":
            assert self.on_probe_reply is not None
            self.on_probe_reply(number, replies)
        elif kind == b"c":
            at_us = node.local_us + CLIENT_LATENCY_US + self._luck.below(CLIENT_LATENCY_US)
            cargo = (node.member_id, node.incarnation, replies)
            self.agenda.at(at_us, self.clients[number - 1].on_replies, cargo)
        else:
            at_us = node.local_us + self._latency_us(node.member_id, number)
            cargo_home = (node.member_id, number, life, replies)
            self.agenda.at(at_us, self._arrive_replies, cargo_home)

    def _arrive_replies(self, cargo: tuple[MemberId, MemberId, int, list[Reply]]) -> None:
        leader, follower, life, replies = cargo
        node = self.nodes[follower]
        carries = self.network.links[leader][follower].carries
        if node.server is None or node.incarnation != life or not carries:
            return
        self.agenda.events += 1
        self.scene.trace.state(self.agenda.now_us, leader, follower, len(replies))
        node.on_forwarded(ForwardBatch(leader, replies, lost=False))
