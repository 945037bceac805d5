"""How nodes on several hosts find each other: production `AddressBook`, `Moves` and `NodeAccess`.

A message arrives only if the sender's lane leads to where the receiver is now, and if the receiver
knows the key of the sender's host. What a host knows outlives its processes, as `known.json` does.

    a host gets another address    the others do not find its nodes until these say where they are
    a member joins                 it is told who the members are; who sleeps is not
    a sleeper wakes up             the members that it does not know cannot reach it

Nobody finds back who knows none of the members any more. So operators remove no member, and no disk
is lost, if another member would then know nobody who can help it.
"""

from __future__ import annotations

from collections.abc import Collection
from pathlib import Path
from typing import TYPE_CHECKING, cast

from zraft.core.model import ChangeKind, MemberChange, MemberId, MemberInfo
from zraft.node.discovery.access import NodeAccess
from zraft.node.discovery.address_book import AddressBook
from zraft.node.discovery.gossip import Moves
from zraft.node.discovery.known_file import KnownFile
from zraft.node.discovery.member_table import to_known
from zraft.topology.addresses import Known
from zraft.topology.paths import ClusterFile
from zraft.transport.bulk import BulkSockets
from zraft.transport.peers import PeerSockets

if TYPE_CHECKING:
    from zraft.protocol.wire import Here
    from zraft.testing.sim.env.network import Network
    from zraft.testing.sim.env.node import SimNode
    from zraft.testing.sim.env.nodes import Nodes
    from zraft.testing.sim.scene import Scene


class SimLanes:
    """What an address book sees of `PeerSockets` and `BulkSockets`: where each lane leads."""

    def __init__(self) -> None:
        self.endpoints: dict[MemberId, str] = {}

    def has_peer(self, peer: MemberId) -> bool:
        """Return whether there is a lane to a member."""
        return peer in self.endpoints

    def add_peer(self, peer: MemberId, endpoint: str = "") -> None:
        """Make a lane. (Those for snapshots use the same links.)"""
        self.endpoints[peer] = endpoint or self.endpoints[peer]

    move_peer = add_peer

    def drop_peer(self, peer: MemberId) -> None:
        """End a lane."""
        self.endpoints.pop(peer, None)


class SimBook(AddressBook):
    """An address book without files."""

    def look_again(self, now_ms: int) -> None:
        """Do nothing: the nodes of a host stay the same while one of them runs."""


class Guide:
    """What one process knows about the members, and how it learns more."""

    def __init__(self, node: SimNode, cluster: ClusterFile, known: Known, finding: Finding) -> None:
        assert node.server is not None
        self.node = node
        self.key = bytes.fromhex(cluster.key)
        self.lanes = lanes = SimLanes()
        self.connected: dict[MemberId, int] = {}  # to which incarnation
        self.heard: dict[MemberId, int] = {}  # of which incarnation
        self.book = book = SimBook(Path(), cluster, {}, node.member_id, known)
        book.attach(node.raft, cast(PeerSockets, lanes), cast(BulkSockets, lanes))
        replica, address = node.server.replica, str(cluster.address(f"n{node.member_id}"))
        self.moves = book.moves = Moves(
            node.raft, replica, book.where, address=address, tell=finding.tell
        )
        self.access = NodeAccess(self.key, book.where, known)
        self.access.on_stranger = lambda _key: self.moves.on_stranger()
        self.access.attach(replica)
        self.file = KnownFile(
            Path(), cluster.cluster_id, where=book.where, replica=replica, access=self.access
        )
        self.saved: dict[MemberId, MemberInfo] = {}


class Finding:
    """See the module. In worlds with one host, everybody is found, and nothing happens here."""

    def __init__(self, scene: Scene, nodes: Nodes, network: Network) -> None:
        """Every host knows the first members."""
        self._agenda = scene.agenda
        self._note = scene.note
        self._places = places = scene.places
        self._nodes = nodes
        self._network = network
        first = to_known(places.infos[voter] for voter in scene.base.voters)
        self._files = {
            host: Known(cluster_id=places.cluster_file(host).cluster_id, index=0, members=first)
            for host in places.hosts
        }
        self._guides: dict[MemberId, Guide] = {}

    # What a node's process does

    def on_start(self, node: SimNode) -> None:
        """A process starts: it knows its host's nodes, and what the host knew before."""
        me = node.member_id
        host = self._places.host_of[me]
        self._guides[me] = Guide(node, self._places.cluster_file(host), self._files[host], self)
        self._guides[me].book.on_turn(node.now_ms())

    def on_turn(self, node: SimNode) -> None:
        """A process is about to run a turn."""
        guide = self._guides[node.member_id]
        guide.book.on_turn(node.now_ms())
        members = guide.book.where.members
        if guide.saved is not members:
            guide.saved = members
            self._save(self._places.host_of[node.member_id], guide.file.known())

    def _save(self, host: int, known: Known) -> None:
        if known.index >= self._files[host].index:
            self._files[host] = known

    # Connections

    def connects(self, node: SimNode, peer: MemberId) -> bool:
        """Return whether a node has a connection to another one, or gets it now."""
        guide, other = self._guides[node.member_id], self._nodes[peer]
        there = self._places.endpoints[peer]
        if other.server is None or guide.lanes.endpoints.get(peer) != there:
            return False
        receiver, now_ms = self._guides[peer], other.clock.local_ms(self._agenda.now_us)
        if receiver.access.role_of(guide.key) is None:
            return False
        if guide.connected.get(peer) != other.incarnation:
            guide.connected[peer] = other.incarnation
            guide.book.on_connected(peer, node.now_ms())
        if not receiver.lanes.has_peer(node.member_id):
            receiver.book.on_unknown(node.member_id, now_ms)
            return False
        return receiver.access.key_of(node.member_id) == guide.key

    def tell(self, here: Here, _: int) -> bool:
        """Send a Here."""
        node, link = self._nodes[here.src], self._network.links[here.src][here.dst]
        if self._network.carries(node, here.dst):
            at_us = self._network.arrival_us(link, node.local_us)
            self._agenda.at(at_us, self._arrive, (here, node.incarnation))
        return True

    def _arrive(self, cargo: tuple[Here, int]) -> None:
        here, life = cargo
        node, heard = self._nodes[here.dst], self._guides[here.dst].heard
        if node.server is None or node.paused or life < heard.get(here.src, 0):
            return
        heard[here.src] = life
        self._agenda.events += 1
        self._note(f"here {here.src}->{here.dst} {here.address.decode()} index={here.index}")
        now_ms = node.clock.local_ms(self._agenda.now_us)
        self._guides[here.dst].book.on_here(here, now_ms)
        node.maybe_turn()

    # What operators and luck must respect

    def prepare(self, leader: SimNode, steps: list[MemberChange]) -> list[MemberChange]:
        """Return a change as the log needs it, or [] if it would leave somebody alone.

        Who joins is told who the members are, as `cluster join` does.
        """
        if not self._places.hosts:
            return steps
        if self.strands([s.member.member_id for s in steps if s.kind is ChangeKind.REMOVE]):
            return []
        guide = self._guides[leader.member_id]
        for kind, member in steps:
            if kind in {ChangeKind.ADD, ChangeKind.ADD_LEARNER}:
                self._introduce(member.member_id, guide)
        infos = self._places.infos
        return [step._replace(member=infos[step.member.member_id]) for step in steps]

    def _introduce(self, member: MemberId, guide: Guide) -> None:
        known = guide.file.known()
        self._save(self._places.host_of[member], known)
        if self._nodes[member].server is not None:
            members = guide.book.where.list_members()._replace(index=known.index)
            self._guides[member].book.where.learn(members)

    def strands(self, gone: Collection[MemberId]) -> bool:
        """Return whether a member would find nobody who knows all the others, without `gone`."""
        if not self._places.hosts:
            return False
        leader = self._nodes.leader()
        if leader is None or not leader.raft.configuration.members:
            return True  # the log has no addresses yet
        newest = max(self._files.values(), key=lambda known: known.index)
        everybody = [int(member.member_id, 16) for member in newest.members]
        stay = [member for member in everybody if member not in gone]
        informed = [
            member
            for member in stay
            if not self._nodes[member].is_wiped and self._finds(member, everybody)
        ]
        return any(not any(self._finds(me, [other]) for other in informed) for me in stay)

    def finds_all(self) -> bool:
        """Return whether all hosts know where all members are, so that one may move."""
        newest = max(self._files.values(), key=lambda known: known.index)
        everybody = [int(member.member_id, 16) for member in newest.members]
        return all(self._finds(me, everybody) for me in self._places.host_of)

    def _finds(self, me: MemberId, others: Collection[MemberId]) -> bool:
        known = {member.address for member in self._files[self._places.host_of[me]].members}
        return all(self._places.infos[other].address in known for other in others)
