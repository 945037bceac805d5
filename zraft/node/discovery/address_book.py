"""The address book: members' names and endpoints, and the lanes to them.

Only the log decides membership (Raft §6). With ipc a member's endpoint follows from its name; with
tcp it is in the member table (`where`). The name is in the configuration or in `cluster.toml`. If
neither has a member, this module reloads that file, because a node may get a vote request from a
member whose addition it has not received yet (thesis §4.1).

    the configuration grows      create lanes to new members, before the first append leaves
    it shrinks, committed        end lanes to old members, after they had time to learn of it
    an unknown member sends      read the file again, at most five times a second
    a member has moved           connect to its new address
    a host name's IP changed     the same; see `zraft.topology.hostnames`
    a removed member connects    its key is refused, so connect back and report its removal

A candidate that a committed configuration does not include is told that it was removed. It stops
campaigning, unless its own log has a newer configuration.
"""

from collections.abc import Callable, Mapping
from pathlib import Path

from zraft.core.membership import committed_configuration, is_member
from zraft.core.model import Configuration, MemberId, MemberInfo
from zraft.core.raft import Raft
from zraft.errors import ControlError, NotRunning, StorageError
from zraft.node.discovery.gossip import Gossip
from zraft.node.discovery.member_table import MemberTable
from zraft.protocol.wire import Here
from zraft.topology.addresses import EndpointKind, KnownMembers, NodeAddress
from zraft.topology.hostnames import is_hostname
from zraft.topology.paths import ClusterFile, read_cluster_file
from zraft.transport.bulk import BulkSockets
from zraft.transport.peers import PeerSockets

RELOAD_MS = 200
"""The minimum interval between reloads of the cluster file caused by unknown members."""
RESOLVE_MS = 500
"""How often to reload the IP addresses of other hosts' names."""
LINGER_ELECTIONS = 4
"""For how many election timeouts the lane to a removed member stays open, to inform it."""


def local_members(cluster: ClusterFile) -> list[MemberInfo]:
    """Return the nodes of this host, with their addresses and its key if they have some."""
    has_addresses, key = cluster.transport == "tcp", bytes.fromhex(cluster.key)
    return [
        MemberInfo(
            int(record.member_id, 16),
            record.name,
            str(cluster.address(record.name)) if has_addresses else "",
            key,
        )
        for record in cluster.members
    ]


class AddressBook:
    """Resolves members to names and endpoints, and keeps a lane open to each of them.

    `names` is shared: telemetry and status use it to look up labels.
    """

    def __init__(
        self,
        directory: Path,
        cluster: ClusterFile,
        names: dict[MemberId, str],
        me: MemberId,
        known: KnownMembers | None = None,
        read_numbers: Callable[[], Mapping[str, str]] = dict,
    ) -> None:
        """Start from the contents of the cluster file and `known.json`.

        Args:
            directory: the cluster's directory.
            cluster: the contents of its cluster file.
            names: member names by id; updated in place.
            me: this node.
            known: the contents of `known.json`.
            read_numbers: returns the current IP address of each host name.
        """
        self.cluster = cluster
        self.names = names
        self.where = MemberTable(local_members(cluster), known)
        self.moves: Gossip | None = None
        """Exchanges addresses and member lists with peers; None with ipc."""
        self._directory = directory
        self._read_numbers = read_numbers
        self._ips: dict[str, str] = {}
        self._resolve_ms = 0
        self._me = me
        self._followed: Configuration | None = None
        self._is_committed = False
        self._reached: dict[MemberId, MemberInfo] = {}
        self._to_notify: set[MemberId] = set()  # removed members that are not informed yet
        self._reloaded_ms: int | None = None
        self._prune_ms: int | None = None
        self._raft: Raft
        self._lanes: PeerSockets
        self._bulk: BulkSockets
        self._linger_ms = 0

    def reach_known(self, lanes: PeerSockets, bulk: BulkSockets) -> None:
        """Open lanes to the members that are known without the log."""
        self._lanes, self._bulk = lanes, bulk
        self._reload_ips()
        self._reach(self.where.members)

    def attach(self, raft: Raft, lanes: PeerSockets, bulk: BulkSockets) -> None:
        """Manage these lanes from now on. They already have one to each member in the file."""
        self._raft, self._lanes, self._bulk = raft, lanes, bulk
        self._linger_ms = LINGER_ELECTIONS * raft.state.settings.election_max_ms

    # Endpoints

    def endpoint(self, member: MemberId, kind: EndpointKind) -> str | None:
        """Return where a member listens; None for this node, or if its name is not known."""
        if member == self._me:
            return None
        if self.cluster.transport == "tcp":
            info = self.where.members.get(member) or self.where.former.get(member)
            if info is None or not info.key:
                return None
            try:
                address = NodeAddress.parse(info.address).at(self._ips)
            except ControlError:  # none is known yet, or `known.json` was damaged
                return None
            return None if is_hostname(address.host) else address.endpoint(kind, info.key.hex())
        name = self.names.get(member)
        return self.cluster.endpoint(name, kind) if name in self.cluster.names else None

    def name_of(self, member: MemberId) -> str:
        """Return a member's name, or its id in hex digits if the name is not known."""
        if name := self.names.get(member):
            return name
        # `on_iteration` has not seen a member that a sole voter has just added, or that a replay
        # names.
        along = self._raft.state.configurations.along
        names = {info.member_id: info.name for one in along for info in one.members if info.name}
        return names.get(member) or f"{member:016x}"

    def id_of(self, name: str) -> MemberId | None:
        """Return the member with this name in the newest configuration, otherwise in the file."""
        for member in self._raft.configuration.everybody:
            if self.names.get(member) == name:
                return member
        return self.cluster.member_id(name) if name in self.cluster.names else None

    def reload_cluster_file(self, now_ms: int) -> None:
        """Reload the cluster file, at most every 200 ms; ignore it if it is unreadable."""
        if self._reloaded_ms is not None and now_ms - self._reloaded_ms < RELOAD_MS:
            return
        self._reloaded_ms = now_ms
        try:
            cluster = read_cluster_file(self._directory)
        except NotRunning, StorageError:
            return
        self.cluster = cluster
        self.where.set_local(local_members(cluster))
        for record in cluster.members:
            self.names[int(record.member_id, 16)] = record.name

    # Configuration and address changes

    def on_iteration(self, now_ms: int) -> None:
        """Update the lanes if the configuration or a member's address has changed."""
        configuration = self._raft.configuration
        is_committed = configuration.index <= self._raft.commit_index
        if configuration is not self._followed or is_committed != self._is_committed:
            self._followed, self._is_committed = configuration, is_committed
            self.where.follow(configuration, committed_configuration(self._raft.state))
            self._learn_names(configuration, now_ms)
            self._prune_ms = now_ms + self._linger_ms
        if now_ms >= self._resolve_ms:
            self._resolve_ms = now_ms + RESOLVE_MS
            self._reload_ips()
        if self.where.members is not self._reached:
            self._reach(self.where.members)
        if self._prune_ms is not None and now_ms >= self._prune_ms:
            self._prune_ms = self._prune(configuration, now_ms)
        if self._to_notify:
            self._notify_removed(configuration.index, now_ms)
        if self.moves is not None:
            self.moves.on_iteration(now_ms)

    def _reload_ips(self) -> None:
        """Reload the hosts' IP addresses. A name that is missing keeps its previous address."""
        ips = self._ips | {**self._read_numbers()} | self.cluster.own_number
        if ips != self._ips:
            self._ips, self._reached = ips, {}

    def _reach(self, members: dict[MemberId, MemberInfo]) -> None:
        """Open or move lanes so that every member has one to its current address."""
        self._reached = members
        for member, info in members.items():
            if info.name:
                self.names.setdefault(member, info.name)
            endpoint = self.endpoint(member, "peer")
            if endpoint is not None and self._lanes.has_peer(member):
                self._lanes.move_peer(member, endpoint)
            self._connect(member)

    def _learn_names(self, configuration: Configuration, now_ms: int) -> None:
        for info in configuration.members:
            if info.name:
                self.names.setdefault(info.member_id, info.name)
        known = self.cluster.names
        if any(self.names.get(member) not in known for member in configuration.everybody):
            self._reloaded_ms = None  # a real change, not an unknown member's message
            self.reload_cluster_file(now_ms)

    def _connect(self, member: MemberId) -> None:
        if self._lanes.has_peer(member):
            return
        endpoint = self.endpoint(member, "peer")
        if endpoint is not None:
            self._lanes.add_peer(member, endpoint)
            self._bulk.add_peer(member)

    def _prune(self, configuration: Configuration, now_ms: int) -> int | None:
        """End the lanes to former members; return when to check again, or None if none are left."""
        if configuration.index > self._raft.commit_index:
            return now_ms + self._linger_ms
        for member in list(self.names):
            if is_member(configuration, member) or not self._lanes.has_peer(member):
                continue
            if member in self.where.members:
                continue  # about to join, or about to be stopped; costs only a connection
            self._lanes.drop_peer(member)
            self._bulk.drop_peer(member)
        self._to_notify.clear()
        return None

    def _notify_removed(self, index: int, now_ms: int) -> None:
        """Send one removal notice to each removed member that has tried to connect."""
        self._to_notify &= self.where.former.keys()  # skip members that were added again
        for member in list(self._to_notify):
            if not self._lanes.has_peer(member):
                self._connect(member)
                if not self._lanes.has_peer(member):  # its host's name has no address here
                    self._to_notify.remove(member)
                    continue
                self._prune_ms = now_ms + self._linger_ms
            if self._lanes.rejections.reject_removed(member, index, now_ms):
                self._to_notify.remove(member)
                del self.where.former[member]

    # Unknown members (called by the lanes)

    def on_unknown(self, member: MemberId, now_ms: int) -> None:
        """Look up a member that sent a frame of this cluster but has no lane."""
        if member not in self.names:
            self.reload_cluster_file(now_ms)
        self._connect(member)
        if self.moves is not None:
            self.moves.on_unknown_peer()

    def on_unknown_peer(self, key: bytes) -> None:
        """Handle a connection whose key has no role: a removed member, or one not yet known."""
        if self.moves is not None:
            self.moves.on_unknown_peer()
        former = {member for member, info in self.where.former.items() if info.key == key}
        if self._raft.configuration.index <= self._raft.commit_index:
            self._to_notify |= former

    # Gossip and removal notices (called by the lanes)

    def on_connected(self, member: MemberId, now_ms: int) -> None:
        """Send this node's address to a member that has just been connected."""
        if self.moves is not None:
            self.moves.on_connected(member, now_ms)

    def on_here(self, here: Here, now_ms: int) -> None:
        """Handle a member's address and member list."""
        if self.moves is not None:
            self.moves.on_here(here, now_ms)

    def on_candidate(self, member: MemberId, now_ms: int) -> None:
        """Tell a member that asks for votes if a committed configuration does not include it."""
        configuration = self._raft.configuration
        if is_member(configuration, member) or configuration.is_joint:
            return
        if 0 < configuration.index <= self._raft.commit_index:
            self._lanes.rejections.reject_removed(member, configuration.index, now_ms)

    def on_told_removed(self, index: int, now_ms: int) -> None:
        """Handle a notice that the committed configuration at `index` removed this node."""
        self._raft.on_told_removed(index, now_ms=now_ms)
