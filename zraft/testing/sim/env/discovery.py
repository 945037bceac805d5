"""Peer discovery across hosts, with the production address book, gossip and access control.

A message arrives only if the sender's lane points to the receiver's current address, and the
receiver has the key of the sender's host. A host's member list survives restarts, as `known.json`
does.

    a host changes its address   its nodes are unreachable until they announce the new one
    a member joins               it gets the member list; members that are down are not updated
    a stale member restarts      members that are missing from its list cannot reach it

A node cannot rejoin if its list has no current member. So the simulator removes no member and wipes
no disk if that would leave a member without a reachable, up-to-date peer.
"""

from __future__ import annotations

from collections.abc import Collection
from pathlib import Path
from typing import TYPE_CHECKING, cast

from zraft.core.model import ChangeKind, MemberChange, MemberId, MemberInfo
from zraft.node.discovery.access import NodeAccess
from zraft.node.discovery.address_book import AddressBook
from zraft.node.discovery.gossip import Gossip
from zraft.node.discovery.known_file import KnownFile
from zraft.node.discovery.member_table import to_known
from zraft.topology.addresses import KnownMembers
from zraft.topology.paths import ClusterFile
from zraft.transport.bulk import BulkSockets
from zraft.transport.peers import PeerSockets

if TYPE_CHECKING:
    from zraft.protocol.wire import Here
    from zraft.testing.sim.env.network import Network
    from zraft.testing.sim.env.node import SimNode
    from zraft.testing.sim.scene import Scene


class SimLanes:
    """A stand-in for `PeerSockets` and `BulkSockets` that only records each lane's endpoint."""

    def __init__(self) -> None:
        self.endpoints: dict[MemberId, str] = {}

    def has_peer(self, peer: MemberId) -> bool:
        """Return whether there is a lane to a member."""
        return peer in self.endpoints

    def add_peer(self, peer: MemberId, endpoint: str = "") -> None:
        """Add a lane. Snapshot lanes use the same links."""
        self.endpoints[peer] = endpoint or self.endpoints[peer]

    move_peer = add_peer

    def drop_peer(self, peer: MemberId) -> None:
        """Remove a lane."""
        self.endpoints.pop(peer, None)


class SimAddressBook(AddressBook):
    """An address book without files."""

    def reload_cluster_file(self, now_ms: int) -> None:
        """Do nothing: the nodes of a host stay the same while one of them runs."""


class NodeDiscovery:
    """The discovery state of one process: its address book, gossip and access control."""

    def __init__(
        self, node: SimNode, cluster: ClusterFile, known: KnownMembers, discovery: SimDiscovery
    ) -> None:
        assert node.server is not None
        self.key = bytes.fromhex(cluster.key)
        self.lanes = lanes = SimLanes()
        self.connected: dict[MemberId, int] = {}  # the incarnation of each connected peer
        self.seen: dict[MemberId, int] = {}  # the newest incarnation seen of each peer
        self.book = book = SimAddressBook(Path(), cluster, {}, node.member_id, known)
        book.attach(node.raft, cast(PeerSockets, lanes), cast(BulkSockets, lanes))
        replica, address = node.server.replica, str(cluster.address(f"n{node.member_id}"))
        self.moves = book.moves = Gossip(
            node.raft, replica, book.where, address=address, tell=discovery.send_here
        )
        self.access = NodeAccess(self.key, book.where, known)
        self.access.on_unknown_peer = lambda _key: self.moves.on_unknown_peer()
        self.access.attach(replica)
        self.file = KnownFile(
            Path(), cluster.cluster_id, where=book.where, replica=replica, access=self.access
        )
        self.saved: dict[MemberId, MemberInfo] = {}


class SimDiscovery:
    """Decides which nodes can connect to each other. It is unused in worlds with one host."""

    def __init__(self, scene: Scene, network: Network) -> None:
        """Give every host the list of the initial members."""
        self._scheduler = scene.scheduler
        self._note = scene.note
        self._topology = topology = scene.topology
        self._nodes = scene.nodes
        self._network = network
        first = to_known(topology.infos[voter] for voter in scene.base.voters)
        self._files = {
            host: KnownMembers(
                cluster_id=topology.cluster_file(host).cluster_id, index=0, members=first
            )
            for host in topology.hosts
        }
        self._states: dict[MemberId, NodeDiscovery] = {}

    # Hooks of a node's process

    def on_start(self, node: SimNode) -> None:
        """Create the discovery state of a new process from its host's saved member list."""
        me = node.member_id
        host = self._topology.host_of[me]
        self._states[me] = NodeDiscovery(
            node, self._topology.cluster_file(host), self._files[host], self
        )
        self._states[me].book.on_iteration(node.now_ms())

    def on_iteration(self, node: SimNode) -> None:
        """Update a node's address book before an iteration, and save a changed member list."""
        state = self._states[node.member_id]
        state.book.on_iteration(node.now_ms())
        members = state.book.where.members
        if state.saved is not members:
            state.saved = members
            self._save(self._topology.host_of[node.member_id], state.file.known())

    def _save(self, host: int, known: KnownMembers) -> None:
        if known.index >= self._files[host].index:
            self._files[host] = known

    # Connections

    def connects(self, node: SimNode, peer: MemberId) -> bool:
        """Return whether a node has a connection to another one, or gets it now."""
        state, other = self._states[node.member_id], self._nodes[peer]
        there = self._topology.endpoints[peer]
        if other.server is None or state.lanes.endpoints.get(peer) != there:
            return False
        receiver, now_ms = self._states[peer], other.clock.local_ms(self._scheduler.now_us)
        if receiver.access.role_of(state.key) is None:
            return False
        if state.connected.get(peer) != other.incarnation:
            state.connected[peer] = other.incarnation
            state.book.on_connected(peer, node.now_ms())
        if not receiver.lanes.has_peer(node.member_id):
            receiver.book.on_unknown(node.member_id, now_ms)
            return False
        return receiver.access.key_of(node.member_id) == state.key

    def send_here(self, here: Here, _: int) -> bool:
        """Send a `Here` address announcement."""
        node, link = self._nodes[here.src], self._network.links[here.src][here.dst]
        if self._network.carries(node, here.dst):
            at_us = self._network.arrival_us(link, node.local_us)
            self._scheduler.at(at_us, self._arrive, here, node.incarnation)
        return True

    def _arrive(self, here: Here, incarnation: int) -> None:
        node, seen = self._nodes[here.dst], self._states[here.dst].seen
        if node.server is None or node.paused or incarnation < seen.get(here.src, 0):
            return
        seen[here.src] = incarnation
        self._scheduler.events += 1
        self._note(f"here {here.src}->{here.dst} {here.address.decode()} index={here.index}")
        now_ms = node.clock.local_ms(self._scheduler.now_us)
        self._states[here.dst].book.on_here(here, now_ms)
        node.maybe_iteration()

    # Constraints on operators and faults

    def prepare(self, leader: SimNode, steps: list[MemberChange]) -> list[MemberChange]:
        """Add addresses and keys to a change; return [] if it would strand a member.

        A joining member receives the member list, as with `cluster join`.
        """
        if not self._topology.hosts:
            return steps
        if self.strands([s.member.member_id for s in steps if s.kind is ChangeKind.REMOVE]):
            return []
        state = self._states[leader.member_id]
        for kind, member in steps:
            if kind in {ChangeKind.ADD, ChangeKind.ADD_LEARNER}:
                self._introduce(member.member_id, state)
        infos = self._topology.infos
        return [step._replace(member=infos[step.member.member_id]) for step in steps]

    def _introduce(self, member: MemberId, state: NodeDiscovery) -> None:
        known = state.file.known()
        self._save(self._topology.host_of[member], known)
        if self._nodes[member].server is not None:
            members = state.book.where.list_members()._replace(index=known.index)
            self._states[member].book.where.learn(members)

    def strands(self, gone: Collection[MemberId]) -> bool:
        """Return whether losing `gone` would leave a member with no reachable, up-to-date peer."""
        if not self._topology.hosts:
            return False
        leader = self._nodes.leader()
        if leader is None or not leader.raft.configuration.members:
            return True  # the log has no addresses yet
        newest = max(self._files.values(), key=lambda known: known.index)
        members = [int(member.member_id, 16) for member in newest.members]
        stay = [member for member in members if member not in gone]
        informed = [
            member
            for member in stay
            if not self._nodes[member].is_wiped and self._can_reach(member, members)
        ]
        return any(not any(self._can_reach(me, [other]) for other in informed) for me in stay)

    def finds_all(self) -> bool:
        """Return whether all hosts have the addresses of all members, so that one may move."""
        newest = max(self._files.values(), key=lambda known: known.index)
        members = [int(member.member_id, 16) for member in newest.members]
        return all(self._can_reach(me, members) for me in self._topology.host_of)

    def _can_reach(self, me: MemberId, others: Collection[MemberId]) -> bool:
        known = {member.address for member in self._files[self._topology.host_of[me]].members}
        return all(self._topology.infos[other].address in known for other in others)
