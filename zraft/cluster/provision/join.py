"""The `join` operation: make this machine a host of a cluster that runs elsewhere.

    1. host.key, joining.json    this host's key, and the id that its node will have
    2. AskToJoin                 the inviting host connects back, then describes the cluster
    3. Join                      the leader adds the node, without a vote; that is committed
    4. known.json, cluster.toml  from here on there is a cluster on this machine
    5. the node starts, catches up, votes

It may be interrupted between any two steps; repeating the call resumes it. The key and the id from
the first step ensure that a retry never adds a second member. They are deleted again only if the
log certainly does not have them.
"""

import contextlib
import fcntl
import os
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import NamedTuple

import msgspec

from zraft import clock
from zraft.advice import suggest
from zraft.cluster.checks.gateways import settings_for_host
from zraft.cluster.code.checks import review_import
from zraft.cluster.connect.credentials import JoinCode
from zraft.cluster.connect.ports import address_towards, can_bind, free_block
from zraft.cluster.connect.supervisors.launch import service_host
from zraft.cluster.connect.supervisors.ownership import find_orphans
from zraft.cluster.connect.view import NotYet, with_leader
from zraft.cluster.control import Cluster
from zraft.cluster.health.conditions import Statuses, catch_up_index, preparation_text
from zraft.cluster.health.quorum import failed_voters
from zraft.cluster.lifecycle.environments import temporary_warnings
from zraft.cluster.members.leadership import NOT_LEADER
from zraft.cluster.members.membership import check_alive, not_settled
from zraft.cluster.provision.join_listener import JoinListener
from zraft.config import Machine
from zraft.errors import (
    ControlError,
    MembershipRefused,
    NotRunning,
    SupervisorError,
    Unavailable,
    ZraftError,
)
from zraft.machine.levels import NEWEST
from zraft.protocol.node import (
    ControlFailure,
    GetKnown,
    Join,
    JoinReply,
    KnownReply,
    NodeReply,
    NodeStatus,
)
from zraft.protocol.results import Result
from zraft.protocol.supervisor import AskToJoin, JoinOffer, SupervisorReply
from zraft.storage.directory import new_id
from zraft.storage.files import OS_FILES, PRIVATE_DIRECTORY, DiskStep, replace_file
from zraft.storage.private import sync_names
from zraft.text import plural
from zraft.topology.addresses import (
    KNOWN_FILE,
    KnownMember,
    KnownMembers,
    NodeAddress,
    address_taken,
    read_known,
)
from zraft.topology.hostnames import is_hostname, update_cached_ips
from zraft.topology.keys import KEY_FILE, KeyPair, new_key_pair, read_key_pair, write_key_pair
from zraft.topology.paths import (
    FORMAT,
    JOINING_FILE,
    ClusterFile,
    MemberRecord,
    cluster_dir,
    read_cluster_file,
    render_cluster_file,
    socket_dir,
)
from zraft.topology.resolver import FIRST_MS, look_up
from zraft.transport.control import ControlSockets, error_of
from zraft.transport.deadlines import Deadline, IdleTimeout
lazy from zraft.machine.object_settings import found_here

ASK_MS = 5_000
RETRY_MS = 100  # the interval between retries while the leader cannot accept the join


class JoinSpec(NamedTuple):
    """The arguments of `join`.

    `host`: this machine's address; if empty, that of `host run`, or else the one with a route to
    the inviting host. `listen`: the address to listen on, if it differs.
    """

    name: str
    code: JoinCode
    host: str = ""
    port: int = 0
    replace: str = ""
    listen: str = ""
    timeout_ms: int = IdleTimeout(120_000)


class JoinEvent(NamedTuple):
    """A progress event of `join`."""

    kind: str  # reached, joined, warning, catching-up
    text: str


class JoinResult(Result, tag="zraft.cluster.join/1", kw_only=True):
    """The result of `join`, returned once this host's node is a voter."""

    cluster: str
    node: str
    host: str
    changed: bool
    reached: list[str]  # other nodes that answered this host; empty if it had joined before
    entries: int  # that it took from the leader's log, after the snapshot if there was one
    caught_up_ms: int
    replaced: str | None
    voters: list[str]
    failed_voters: list[str]  # those that are down, cut off or stuck
    elapsed_ms: int
    snapshot: bool  # whether it took one

    not_in_json = ("snapshot",)


class _Intent(msgspec.Struct, frozen=True):
    """`joining.json`: the new member's id, which may already be in the log."""

    member_id: str


class JoinOperation:
    """One execution of `join`."""

    def __init__(
        self,
        spec: JoinSpec,
        environ: Mapping[str, str],
        progress: Callable[[JoinEvent], None],
    ) -> None:
        self._spec = spec
        self._environ = environ
        self._report = progress
        self._deadline = Deadline(spec.timeout_ms)
        self._directory = cluster_dir(spec.name, environ)
        self._reached: list[str] = []
        self._may_be_in_log = False
        self._ips: dict[str, str] = {}  # the IP addresses of all resolved hosts

    def run(self) -> JoinResult:
        """Join, or resume an interrupted join; return when this host's node is a voter.

        Raises:
            ControlError: this machine has another cluster, or others can't reach its address
                (exit 2).
            MembershipRefused: the leader refuses it (exit 5).
            Unavailable: the inviting host or the leader does not answer, or not in time (exit 6).
            SupervisorError: ports are in use, or a process does not start (exit 75).
        """
        changed = not self._has_joined()
        if changed:
            with self._undone_if_refused():
                self._become_member()
        cluster = Cluster.open(self._spec.name, self._environ)
        (node,) = cluster.file.members[:1]
        if (wanted := self._spec.replace) and cluster.file.member(wanted) is None:
            raise MembershipRefused(
                f"this machine has joined as {node.name}, so it cannot replace {wanted}",
                why="only a machine that has no node yet can take the place of another",
                try_=(
                    suggest("node remove", wanted, note="if that node is lost"),
                    f"the same command without --replace    starts {node.name}",
                ),
            )
        with self._deadline.paused():
            warnings = review_import(cluster.file.settings.get("machine", {}), self._environ)
        for warning in (*warnings, *temporary_warnings()):
            self._report(JoinEvent("warning", warning))
        (started,) = cluster.act("start", [node.name], timeout_ms=self._deadline.step_ms)
        self._deadline.on_progress()
        if started.failure is not None:
            raise error_of(started.failure)
        return self._wait_until_voter(cluster, node, changed=changed)

    # --------------------------------------------- before the node is in the configuration

    def _has_joined(self) -> bool:
        """Return whether an earlier call already created the cluster's files here."""
        try:
            file = read_cluster_file(self._directory)
        except NotRunning:
            return False
        known = read_known(self._directory)
        key = self._spec.code.key.hex()
        if file.members and known is not None and any(m.key == key for m in known.members):
            self._check_still_member(file, known)
            return True
        count = max(len(file.members), 0 if known is None else len(known.members))
        is_part = count > len(file.members)  # a purge must not reach its other hosts
        join = suggest("cluster join -", cluster="NAME", note="keeps it, and names the other one")
        raise ControlError(
            f"this machine holds another cluster of {plural(count, 'node')}",
            why=f'"{file.name}" is in {self._directory}',
            try_=(
                suggest("cluster down", here=is_part, purge=True, note="deletes it first"),
                "echo CODE | " + join,
            ),
        )

    def _newest(self, known: KnownMembers) -> KnownMembers:
        """Return the newest list of members that one of these has.

        The query uses the invitation's key, because that of a new or removed host is refused.
        """
        with ControlSockets(keys=self._spec.code.key_pair) as sockets:
            endpoints = self._control_endpoints(known)
            answers = sockets.ask_nodes(endpoints, GetKnown(), 1_000).values()
        return max(
            (one.known for one in answers if isinstance(one, KnownReply)),
            key=lambda found: found.index,
            default=known,
        )

    def _check_still_member(self, file: ClusterFile, known: KnownMembers) -> None:
        """Refuse to resume with a node that has been removed, or has another key by now."""
        newest = self._newest(known)
        node = file.members[0]
        listed = next((one for one in newest.members if one.member_id == node.member_id), None)
        if listed is not None and listed.key != file.key:
            raise ControlError(
                f"the cluster knows {node.name} by another key than this machine has",
                why="a host rekey was interrupted, or this disk was restored from an image older"
                " than the last one",
                try_=(
                    suggest("host rekey", note="finishes one that was interrupted"),
                    "otherwise: " + suggest("cluster down --here --purge"),
                    "then: echo CODE | " + suggest("cluster join -", replace=node.name),
                ),
            )
        if listed is None:
            raise ControlError(
                f"{node.name}, the node of this machine, was removed from the cluster",
                why="the others refuse its key; what it holds may be old",
                try_=(
                    suggest("cluster down --here --purge", note="deletes it"),
                    "then the same command again",
                ),
            )

    @contextlib.contextmanager
    def _undone_if_refused(self) -> Iterator[None]:
        """Delete what the block has created, if it fails and the log cannot have the member.

        Another command may have adopted the key meanwhile: a second join, which shares the lock, or
        one that has written `cluster.toml`.
        """
        directory = self._directory
        paths = (directory / JOINING_FILE, directory / KEY_FILE, directory)
        new = [path for path in paths if not path.exists()]
        with DiskStep("write", directory):
            directory.mkdir(mode=PRIVATE_DIRECTORY, parents=True, exist_ok=True)
            fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            with contextlib.suppress(OSError):  # without locks, nothing is deleted
                fcntl.flock(fd, fcntl.LOCK_SH)
            yield
        except ZraftError:
            with contextlib.suppress(OSError):
                fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
                if not self._may_be_in_log and not (directory / "cluster.toml").exists():
                    for path in new:
                        path.rmdir() if path is directory else path.unlink(missing_ok=True)
            raise
        finally:
            os.close(fd)

    def _become_member(self) -> None:
        keys, member_id = self._identity()
        announced = service_host(self._directory)
        host = self._spec.host or announced or self._own_address()
        listen = self._spec.listen
        port = self._spec.port or free_block(listen or host, slots=1)
        address = NodeAddress(host, port, 0)
        ip = self._resolve(host)
        with JoinListener(host, port, keys, [self._spec.code.key], listen) as listener:
            if not listener.reaches_itself(ip, ASK_MS):
                raise SupervisorError(
                    f"cannot reach this process at {host}; nothing was changed",
                    why="another process answered at that address, or none did",
                    try_=(
                        "echo CODE | "
                        + suggest("cluster join - --host ADDRESS", note="one of this machine"),
                        f"if {self._directory} is a copy of another host's: delete it",
                    ),
                    exit_code=75,
                )
            offer = _with_own_objects(self._ask_to_join(listener, str(address), keys))
            request = Join(
                member_id=member_id,
                address=str(address),
                key=keys.public.hex(),
                replace=self._spec.replace or self._former(offer.known, keys, member_id),
                level=NEWEST.number,
            )
            # Whatever the request says, the node will announce the supervisor's address.
            self._check_vacant(offer.known, request, {host, announced or host})
            if not request.replace:
                self._check_no_orphans(offer.known)
            name, known = self._join(listener, offer.known, request)
            self._report(JoinEvent("joined", f"{name} joined; it does not vote yet"))
        self._write(msgspec.structs.replace(offer, known=known), name, member_id, address, keys)

    def _check_vacant(self, known: KnownMembers, request: Join, hosts: set[str]) -> None:
        """Refuse if a member has our ports on one of these hosts. A leader resolves no names."""
        address = NodeAddress.parse(request.address)

        def occupant(known: KnownMembers) -> KnownMember | None:
            self._look_up([*hosts, *(member.host for member in known.members if member.address)])
            ours = [address._replace(host=host).at(self._ips) for host in hosts]
            for member in known.members:
                stays = member.member_id != request.member_id and member.name != request.replace
                if stays and member.address:
                    theirs = NodeAddress.parse(member.address).at(self._ips)
                    if any(map(theirs.overlaps, ours)):
                        return member
            return None

        if occupant(known) and (member := occupant(self._newest(known))):  # the inviter may lag
            raise address_taken(member.name, member.address)

    def _check_no_orphans(self, known: KnownMembers) -> None:
        """Refuse if a member's processes may hold its ports here, so that we have taken others."""
        pids = " ".join(map(str, find_orphans(self._directory)))
        ips = (self._ips[one.host] for one in known.members if one.host in self._ips)
        if pids and (self._spec.listen or any(can_bind(0, ip) for ip in ips)):
            raise MembershipRefused(
                f"{self._directory} was deleted, but its processes still run",
                why="this machine would get a second node, beside one that cannot start again",
                try_=(
                    suggest("cluster status", on="another host", note="names that node"),
                    f"kill {pids}    if the other hosts have a quorum without it",
                    "then: echo CODE | " + suggest("cluster join - --replace NODE"),
                ),
            )

    @staticmethod
    def _former(known: KnownMembers, keys: KeyPair, member_id: str) -> str:
        """Return the node that this host had before it lost its disk; empty if it had none."""
        mine = (m for m in known.members if m.key == keys.public.hex())
        return next((m.name for m in mine if m.member_id != member_id), "")

    def _own_address(self) -> str:
        """Return the address of this machine from which it reaches the inviting host."""
        code = self._spec.code
        try:
            return address_towards(self._resolve(code.host), code.port)
        except OSError as error:
            raise Unavailable(
                f"there is no route to {code.host}",
                why=error.strerror or str(error),
                try_="check the network, then the same command again",
            ) from error

    def _resolve(self, host: str) -> str:
        """Return a host's IP address. Raises Unavailable if its name cannot be resolved."""
        self._look_up([host])
        if host in self._ips:
            return self._ips[host]
        raise Unavailable(
            f"cannot resolve {host}; nothing was changed",
            why="it may be misspelt, or the name server does not answer",
            try_=(f"getent hosts {host}", "the same command again, or with an IP address"),
        )

    def _look_up(self, hosts: Iterable[str]) -> None:
        found = look_up({*hosts} - self._ips.keys(), FIRST_MS)
        self._ips |= {host: numbers[0] for host, numbers in found.items() if numbers}

    def _control_endpoints(self, known: KnownMembers) -> dict[str, str]:
        """Return the nodes' control endpoints by name, omitting unresolvable hosts."""
        addresses = {
            member: NodeAddress.parse(member.address) for member in known.members if member.key
        }
        self._look_up(address.host for address in addresses.values())
        return {
            member.name: address.at(self._ips).endpoint("ctl", member.key)
            for member, address in addresses.items()
            if address.host in self._ips
        }

    def _identity(self) -> tuple[KeyPair, str]:
        """Return this host's key and its node's id, which stay the same across retries."""
        directory = self._directory
        with DiskStep("write", directory):
            directory.mkdir(mode=PRIVATE_DIRECTORY, parents=True, exist_ok=True)
            sync_names(directory)  # the log is about to get this key
            if not (directory / KEY_FILE).exists():
                write_key_pair(directory, new_key_pair())
            path = directory / JOINING_FILE
            if not path.exists():
                intent = _Intent(f"{new_id():016x}")
                replace_file(OS_FILES, path, msgspec.json.encode(intent))
            intent = msgspec.json.decode(path.read_bytes(), type=_Intent)
        return read_key_pair(directory), intent.member_id

    def _ask_to_join(self, listener: JoinListener, address: str, keys: KeyPair) -> JoinOffer:
        code = self._spec.code
        request = AskToJoin(address=address, key=keys.public.hex())
        endpoint = code._replace(host=self._resolve(code.host)).endpoint
        answer = listener.ask({endpoint: request}, code.key_pair, ASK_MS).get(endpoint)
        if answer is None:
            raise Unavailable(
                f"{code.host} does not answer; nothing was changed",
                why=f"it is down, port {code.port} is closed, or the invitation is no longer valid",
                try_=(
                    suggest("cluster invite", on="a host of the cluster"),
                    "then the command that it prints",
                ),
            )
        reply: object = msgspec.json.decode(answer, type=SupervisorReply)
        if isinstance(reply, ControlFailure):
            raise error_of(reply)
        assert isinstance(reply, JoinOffer), f"no offer: {reply}"
        return reply

    def _join(
        self, listener: JoinListener, known: KnownMembers, request: Join
    ) -> tuple[str, KnownMembers]:
        """Send `Join` to every member until it is committed; return our name and the members.

        An entry that is only appended may be lost with its leader, and then has to be sent again.
        """
        names = {endpoint: name for name, endpoint in self._control_endpoints(known).items()}
        why, was_accepted = "no member answered", False
        unresolved = sorted({one.host for one in known.members if one.key} - self._ips.keys())
        while not self._deadline.over:
            requests = dict.fromkeys(names, request)
            self._may_be_in_log = True
            answers = listener.ask(requests, self._spec.code.key_pair, min(ASK_MS, 1_000))
            self._reached = [name for endpoint, name in names.items() if endpoint in answers]
            if answers:
                why = f"none of {', '.join(self._reached)} leads: a majority of the voters must run"
            if unresolved:
                why = f"this machine cannot resolve {', '.join(unresolved)}; no other host leads"
            replies: dict[str, object] = {
                endpoint: msgspec.json.decode(answer, type=NodeReply)
                for endpoint, answer in answers.items()
            }
            was_accepted |= any(isinstance(reply, JoinReply) for reply in replies.values())
            for endpoint, reply in replies.items():
                if isinstance(reply, JoinReply):
                    if committed := self._committed(listener, endpoint, reply, request.member_id):
                        return reply.name, committed
                    why = "the leader has not committed the change"
                if isinstance(reply, ControlFailure) and reply.code != NOT_LEADER:
                    if not reply.passes:
                        self._may_be_in_log = was_accepted
                        raise error_of(reply)
                    why = reply.message
            clock.pause(RETRY_MS)
        raise Unavailable(
            f"no leader accepted this host within {self._spec.timeout_ms} ms",
            why=why,
            try_=(
                *(f"getent hosts {host}" for host in unresolved),
                suggest("cluster status", on="a host of the cluster"),
                "the same command again",
            ),
        )

    def _committed(
        self, listener: JoinListener, endpoint: str, reply: JoinReply, member_id: str
    ) -> KnownMembers | None:
        """Return the leader's committed members, once ours is the only one with its name."""
        answers = listener.ask({endpoint: GetKnown()}, self._spec.code.key_pair, ASK_MS)
        for answer in answers.values():
            found: object = msgspec.json.decode(answer, type=NodeReply)
            if isinstance(found, KnownReply):
                named = [one.member_id for one in found.known.members if one.name == reply.name]
                return found.known if named == [member_id] else None
        return None

    def _write(
        self, offer: JoinOffer, name: str, member_id: str, address: NodeAddress, keys: KeyPair
    ) -> None:
        """Write this host's files. `cluster.toml` is last: it marks the join as recorded."""
        if self._has_joined():  # another command was faster; this raises if it made another cluster
            return
        directory = self._directory
        file = ClusterFile(
            format=FORMAT,
            name=self._spec.name,
            cluster_id=offer.cluster_id,
            transport="tcp",
            socket_dir=str(socket_dir(directory, self._environ)),
            base_port=address.first_port,
            ephemeral=False,
            members=[MemberRecord(name, member_id, joined=True, position=0)],
            settings={name: {**values} for name, values in offer.settings.items()},
            host=address.host,
            listen=self._spec.listen,
            key=keys.public.hex(),
            birth=[(one, f"{number:016x}") for one, number in offer.base],
        )
        if "etcd" in file.settings:
            file.settings["etcd"] = settings_for_host(file.settings["etcd"], file)
        with DiskStep("write", directory):
            replace_file(OS_FILES, directory / KNOWN_FILE, msgspec.json.encode(offer.known))
            update_cached_ips(directory, {n: [at] for n, at in self._ips.items() if is_hostname(n)})
            text = render_cluster_file(file).encode()
            replace_file(OS_FILES, directory / "cluster.toml", text)
            (directory / JOINING_FILE).unlink(missing_ok=True)

    # --------------------------------------------- after the node is in the configuration

    def _wait_until_voter(
        self, cluster: Cluster, node: MemberRecord, *, changed: bool
    ) -> JoinResult:
        """Wait until this host's node votes, and can confirm the results of classes.

        Raises:
            Unavailable: timed out; catching up continues in the background.
        """
        began_ms = self._deadline.elapsed_ms
        goal = covered = caught_up_ms = 0

        @with_leader
        def votes(leader: NodeStatus, statuses: Statuses) -> NodeStatus | NotYet:
            nonlocal goal, covered, caught_up_ms
            if not goal:
                goal = leader.last_index
                covered = leader.snapshot_index if leader.first_index > 1 else 0
            peers = [peer for peer in leader.peers if peer.member_id == node.member_id]
            if not caught_up_ms and all((peer.match_index or 0) >= goal for peer in peers):
                caught_up_ms = max(1, self._deadline.elapsed_ms - began_ms)
            if node.name in leader.voters and node.name not in leader.joining:
                return leader
            holds = peers[0].match_index if peers else None
            reached = f"{node.name} has reached index {holds or 0} of {goal}"
            self._report(JoinEvent("catching-up", preparation_text(statuses) or reached))
            return NotYet(f"{node.name} does not vote yet")

        leader = cluster.watch(
            votes,
            self._deadline,
            f"{node.name} has joined, but does not vote",
            try_=(suggest("cluster status"), "the same command again: it resumes the join"),
        )
        if leader.build:
            self._wait_until_settled(cluster, node.name, leader)
        return JoinResult(
            cluster=cluster.name,
            node=node.name,
            host=cluster.file.host,
            reached=self._reached,
            entries=goal - covered,
            caught_up_ms=caught_up_ms,
            voters=leader.voters,
            failed_voters=failed_voters(leader),
            replaced=self._spec.replace or None,
            changed=changed,
            elapsed_ms=self._deadline.elapsed_ms,
            snapshot=covered > 0,
        )

    def _wait_until_settled(self, cluster: Cluster, name: str, leader: NodeStatus) -> None:
        """Wait until the node has run the log. Before that, commands cannot spare another voter."""

        def settled(statuses: Statuses) -> NodeStatus | NotYet | None:
            if (status := statuses.get(name)) is None:
                check_alive(cluster, name, self._deadline)
            return not_settled(name, status, catch_up_index(leader)) or status

        own = cluster.watch(
            settled,
            self._deadline,
            f"{name} has joined, but did not catch up",
            waiting=lambda not_yet: self._report(JoinEvent("catching-up", not_yet.why)),
        )
        if own is not None and own.build != leader.build:
            warning = (
                f"{name} runs other code than {leader.name}, and stops if a command gives it"
                " another result. To see the difference: " + suggest("cluster status")
            )
            self._report(JoinEvent("warning", cluster.advisor.render(warning)))


def _with_own_objects(offer: JoinOffer) -> JoinOffer:
    """Return an offer with all settings in one field, and the classes as this host finds them.

    Raises ConfigError, before the host becomes a member.
    """
    settings = offer.all_settings()
    machine = settings.get("machine", {})
    if names := machine.get("objects"):
        found = found_here(Machine(directory=str(machine["directory"]), objects=str(names)))
        machine["directory"] = found.directory
    return msgspec.structs.replace(offer, settings=settings, etcd={}, replication={}, newest={})
