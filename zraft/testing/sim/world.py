"""The simulated world of one seed: nodes, network, clients, faults and checks.

It also routes forwarded requests and replies, and schedules the effects of a process exit: hints to
the peers, lost connections for forwarding nodes and clients, and a restart some time later.
"""

from collections.abc import Callable

from zraft.core.model import MemberId
from zraft.node.server.ports import ForwardBatch
from zraft.protocol.client import EXEMPT, Reply, Request
from zraft.testing.sim.checks.edits import EditInvariants, TillHistory
from zraft.testing.sim.checks.histories import Histories
from zraft.testing.sim.checks.history import HistoryChecks
from zraft.testing.sim.checks.home import HomeChecks
from zraft.testing.sim.checks.invariants import Invariants
from zraft.testing.sim.checks.reads import ReadChecks
from zraft.testing.sim.checks.renewals import RenewalHistory
from zraft.testing.sim.checks.user_machine import UserMachineChecks
from zraft.testing.sim.clients.bulk import BulkClient
from zraft.testing.sim.clients.gateway import GatewayClient
from zraft.testing.sim.clients.holders import HolderClient
from zraft.testing.sim.clients.kv import SimClient
from zraft.testing.sim.clients.lock import LockClient
from zraft.testing.sim.clients.progress import ProgressClient
from zraft.testing.sim.clients.shell import ClientShell
from zraft.testing.sim.clients.store import StoreClient
from zraft.testing.sim.clients.till import TillClient
from zraft.testing.sim.clients.user_machine import UserMachineClient
from zraft.testing.sim.clients.users import UsersClient
from zraft.testing.sim.env.discovery import SimDiscovery
from zraft.testing.sim.env.long_entries import LongEntries
from zraft.testing.sim.env.network import Network
from zraft.testing.sim.env.node import SimNode
from zraft.testing.sim.faults.clients import ClientFaults
from zraft.testing.sim.faults.edits import Edits
from zraft.testing.sim.faults.hosts import Hosts
from zraft.testing.sim.faults.nemesis import SimNemesis
from zraft.testing.sim.faults.operators import Operators
from zraft.testing.sim.faults.rollbacks import Rollbacks
from zraft.testing.sim.faults.stale_members import StaleMembers
from zraft.testing.sim.faults.wipes import Wipes
from zraft.testing.sim.listener import Listener
from zraft.testing.sim.plan import Plan
from zraft.testing.sim.scene import Scene

CLIENT_LATENCY_US = 200


def _kinds_of_checks(plan: Plan) -> tuple[type[HistoryChecks], type[Invariants]]:
    """Return what checks the clients' results in such a world, and what checks the nodes."""
    if plan.edits:
        return TillHistory, EditInvariants
    if plan.long_entries:
        return RenewalHistory, Invariants
    history = UserMachineChecks if plan.machine else HistoryChecks
    return history, Histories if plan.restores else Invariants


class World:
    """Creates all parts of a run and passes each one its dependencies."""

    def __init__(self, plan: Plan, *, steps: int, listener: Listener | None = None) -> None:
        listener = listener or Listener()
        scene = self.scene = Scene(plan, steps=steps, listener=listener)
        self.scheduler = scene.scheduler
        self._rng = scene.draws("world")
        self.committed_log = scene.committed_log
        nodes = self.nodes = scene.nodes
        self.members = scene.members
        wipes = self.wipes = Wipes(scene)
        reads = ReadChecks(scene)
        history_kind, checks_kind = _kinds_of_checks(plan)
        history = self.history = history_kind(scene, reads)
        checks = self.checks = checks_kind(scene, wipes=wipes, reads=reads, history=history)
        network = self.network = Network(scene)
        self.rollbacks = Rollbacks(scene, network)
        self.long_entries = LongEntries(scene) if plan.long_entries else None
        for member_id in scene.ids:
            nodes[member_id] = SimNode(
                scene, member_id, network=network, checks=checks, outside=self
            )
        discovery = SimDiscovery(scene, network)
        if scene.topology.hosts:
            for node in nodes.values():
                node.discovery = discovery
        self.hosts = Hosts(scene, network, discovery, self._on_boot)
        stale_members = self.stale_members = StaleMembers(scene, discovery, self._restart)
        self.operators = Operators(scene, network, wipes, stale_members, discovery)
        network.on_candidate = self.operators.on_vote_request
        self.clients: list[ClientShell] = [
            SimClient(scene, history, number) for number in range(1, plan.clients + 1)
        ]
        if isinstance(history, UserMachineChecks):
            self.clients = [UserMachineClient(scene, history)]
        if isinstance(history, RenewalHistory):
            self.clients.append(HolderClient(scene, history, len(self.clients) + 1))
        self.edits: Edits | None = None
        if isinstance(history, TillHistory) and isinstance(checks, EditInvariants):
            till_client = TillClient(scene, history)
            self.clients = [till_client]
            self.edits = Edits(self, checks, till_client)
        self.store_client: StoreClient | None = None
        if plan.watchers:
            self.store_client = StoreClient(scene, plan.clients + 1)
            self.clients.append(self.store_client)
        self.lock_client: LockClient | None = None
        if plan.lockers:
            self.lock_client = LockClient(scene, len(self.clients) + 1)
            self.clients.append(self.lock_client)
        for home in nodes.values() if plan.gateways else ():
            number, home_checks = len(self.clients) + 1, HomeChecks(home, network, scene.members)
            self.clients.append(GatewayClient(scene, history, number, home_checks))
        self.progress_clients = [
            ProgressClient(scene, number, home_id)
            for number, home_id in enumerate((None, scene.ids[0]), len(self.clients) + 1)
            if plan.progress
        ]
        self.clients += self.progress_clients
        if "bulk-delete" in dict(plan.faults) and not plan.machine:
            self.clients.append(BulkClient(scene, len(self.clients) + 1))
        if plan.users:
            self.clients.append(UsersClient(scene, history, len(self.clients) + 1))
        self.client_faults = ClientFaults(scene, self.clients, history)
        self.nemesis = SimNemesis(
            scene, network, wipes, self.hosts, stale_members, self.client_faults, self.rollbacks
        )
        self.restarts = True  # dead processes are restarted
        self.on_probe_reply: Callable[[MemberId, list[Reply]], None] | None = None
        listener.on_world(self)

    def start(self) -> None:
        """Start all members, then the clients."""
        for node in self.nodes.values():
            node.start()
        for client in self.clients:
            client.start()

    # Process exits

    def on_death(self, dead: SimNode) -> None:
        """Close the connections of a process that ended, and schedule its restart.

        After a power cut, the connections are closed only when the host boots.
        """
        self.rollbacks.on_death(dead)
        if not self.nodes.up():
            self.scene.reach("all_down")
        if not dead.has_power:
            return
        self._close_connections(dead)
        if self.restarts:
            down_us = self._rng.exponential(self.scene.plan.down_us)
            self.scheduler.after(1000 + down_us, self._restart, dead)

    def _on_boot(self, node: SimNode) -> None:
        """Reset a node's old connections and start it, after its host has booted."""
        self._close_connections(node)
        self._restart(node)

    def _close_connections(self, dead: SimNode) -> None:
        scheduler, rng, plan = self.scheduler, self._rng, self.scene.plan
        incarnation = dead.boot
        for node in self.nodes.values():
            if node is dead:
                continue
            far_us = self.network.links[dead.member_id][node.member_id].far_us
            if rng.chance(plan.hint):
                late_us = rng.below(300_000) if rng.chance(plan.late_hint) else 0
                # Its connection ends after all that it sent; then a new one is tried, and refused.
                delay_us = 3 * far_us + 100 + rng.below(2000) + late_us
                scheduler.after(delay_us, self._hint, node, dead, incarnation)
            scheduler.after(far_us + 100 + rng.below(3000), self._lose_forwards, node, dead)
        for client in self.clients:
            scheduler.after(100 + rng.below(1000), client.on_node_lost, dead.member_id)

    def _restart(self, node: SimNode) -> None:
        if node.server is None and self.restarts and node.can_start:
            node.start()

    def _hint(self, node: SimNode, dead: SimNode, incarnation: int) -> None:
        """Deliver a peer-down hint, which may arrive after the peer has restarted."""
        if node.server is None or not self.network.links[node.member_id][dead.member_id].carries:
            return
        self.scheduler.events += 1
        self.scene.note(f"peer-down {node.member_id} {dead.member_id}")
        node.on_down(dead.member_id, incarnation)

    def _lose_forwards(self, node: SimNode, dead: SimNode) -> None:
        if node.server is not None:
            node.on_forwarded(ForwardBatch(dead.member_id, [], lost=True))

    # Requests between nodes, and replies

    def forward(self, node: SimNode, leader: MemberId, requests: list[Request]) -> bool:
        """Send a frame of forwarded requests; return False if the leader's process is down.

        A cut link or a host without power accepts the frame and loses it, like a hung connection.
        """
        if self.nodes[leader].server is None and self.nodes[leader].has_power:
            return False
        if node.discovery is not None and not node.discovery.connects(node, leader):
            return False
        self.scene.reach("forwarded_request")
        node.checks.responses.on_forward(node, requests)
        name = b"n%d.%d" % (node.member_id, node.incarnation)
        incarnation = self.nodes[leader].incarnation
        at_us = self._arrival_us(node, leader)
        self.scheduler.at(
            at_us, self._arrive_forward, (node.member_id, leader, incarnation, name, requests)
        )
        return True

    def _arrival_us(self, node: SimNode, dst: MemberId) -> int:
        plan, link = self.scene.plan, self.network.links[node.member_id][dst]
        latency_us = link.far_us + plan.latency_us + self._rng.below(plan.jitter_us + 1)
        return link.backlog.arrival_us(node.local_us + latency_us)

    def _arrive_forward(self, args: tuple[MemberId, MemberId, int, bytes, list[Request]]) -> None:
        src, leader, incarnation, name, requests = args
        node = self.nodes[leader]
        carries = self.network.links[src][leader].carries
        if node.server is None or node.incarnation != incarnation or not carries:
            return
        self.scheduler.events += 1
        self.scene.trace.state(self.scheduler.now_us, src, leader, len(requests))
        node.on_requests(name, requests)

    def answer(self, node: SimNode, client: bytes, replies: list[Reply]) -> None:
        """Send a frame of replies to a client, or to the node that forwarded the requests."""
        client = client.removeprefix(EXEMPT)
        kind, (number, incarnation) = client[:1], map(int, client[1:].split(b"."))
        if kind == b"p":
            assert self.on_probe_reply is not None
            self.on_probe_reply(number, replies)
        elif kind == b"c":
            at_us = node.local_us + CLIENT_LATENCY_US + self._rng.below(CLIENT_LATENCY_US)
            shell = self.clients[number - 1]
            at_us = shell.back[node.member_id].backlog.arrival_us(at_us)
            args = (node.member_id, node.incarnation, replies, node.local_us)
            self.scheduler.at(at_us, shell.on_replies, args)
        else:
            at_us = self._arrival_us(node, number)
            forwarded = (node.member_id, number, incarnation, replies)
            self.scheduler.at(at_us, self._arrive_replies, forwarded)

    def _arrive_replies(self, args: tuple[MemberId, MemberId, int, list[Reply]]) -> None:
        leader, follower, incarnation, replies = args
        node = self.nodes[follower]
        carries = self.network.links[leader][follower].carries
        if node.server is None or node.incarnation != incarnation or not carries:
            return
        self.scheduler.events += 1
        self.scene.trace.state(self.scheduler.now_us, leader, follower, len(replies))
        node.on_forwarded(ForwardBatch(leader, replies, lost=False))
