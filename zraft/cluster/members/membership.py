"""Membership changes: the supervisor runs the node, the leader changes the configuration.

    add       node created and started ─▶ configured as joining ─▶ catches up ─▶ promoted
    remove    removed from the configuration ─▶ node stopped, its directory set aside
    replace   a new directory and id under the old name ─▶ one change: old id out, new id joining

The supervisor and the log each persist their part, so the caller may die between any two steps:
repeating the operation resumes it, and `cluster status` shows what is unfinished. A change is
resent until the leader's newest configuration contains it, and is done when that is committed. The
configuration is checked before each attempt, so a lost reply or a new leader never applies a change
twice.
"""

import contextlib
from collections.abc import Callable, Collection, Sequence
from pathlib import Path
from typing import Literal

import msgspec

from zraft.advice import Text, suggest
from zraft.cluster.connect.supervisors.remote import Host, host_of
from zraft.cluster.connect.view import ClusterView, NotYet
from zraft.cluster.health.conditions import (
    Statuses,
    catch_up_index,
    has_stable_members,
    leader_status,
    may_recover,
    members,
    preparation_text,
    settled_index,
    unmet,
)
from zraft.cluster.health.failures import has_failed, start_commands, why_not_serving
from zraft.cluster.health.quorum import Electorate, awaiting_snapshot, in_contact, missing_links
from zraft.cluster.members.leadership import NOT_LEADER
from zraft.errors import Conflict, ControlError, MembershipRefused, OutcomeUnknown, Unavailable
from zraft.inputs.units import rounded_size
from zraft.protocol.node import ChangeMembers, ChangeSpec, ControlFailure, NodeStatus, PeerStatus
from zraft.protocol.supervisor import (
    ALIVE,
    AddMember,
    DropMember,
    MemberReply,
    MemberRequest,
    ReplaceMember,
)
from zraft.storage.files import OS_FILES, replace_file, sync_directory
from zraft.topology.paths import REPLACING_PREFIX
from zraft.transport.control import error_of
from zraft.transport.deadlines import Deadline
lazy from zraft.storage.directory import new_id

REFUSED = "membership_refused"
REFUSED_MS = 1_000  # a refusal must persist this long: the leader's view may be about to change

MemberAction = Literal["add", "remove", "replace", "promote", "demote"]
MemberRole = Literal["voter", "learner", "joining", "gone"]
Progress = Callable[["MemberEvent"], None]


class MemberEvent(msgspec.Struct, frozen=True, kw_only=True):
    """A progress event of a membership change."""

    kind: Literal[
        "started",  # the node's process is ready
        "waiting",  # for another change, a leader or its snapshot; `message` says which
        "joined",  # it is in the configuration, without a vote
        "catching-up",  # it holds `match` of `last`, or so many bytes of a snapshot
        "promoted",
        "out",  # it is no longer in the configuration
        "stopped",
    ]
    name: str
    match: int | None = None
    last: int | None = None
    snapshot_offset: int | None = None
    snapshot_bytes: int | None = None
    message: str = ""


class MemberResult(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a membership change. `data`: the name of a directory that was set aside."""

    action: MemberAction
    name: str
    member_id: str
    role: MemberRole
    changed: bool
    pid: int | None = None
    config_index: int = 0
    voters: list[str] = []
    learners: list[str] = []
    old_leader: str | None = None
    old_term: int = 0
    leader: str | None = None
    term: int = 0
    caught_up_ms: int | None = None  # from joining to promotion; learners: to holding everything
    data: str = ""
    message: str = ""  # a remark for the operator
    elapsed_ms: int = 0


class ReplacementNote:
    """Records which member a `node replace` began to replace, until the command has ended.

    The leader promotes the new member by itself. Without the note, a repeated command could not
    tell it from a sound node that was named by mistake. Nothing else depends on it, so a disk that
    refuses it stops no repair.
    """

    def __init__(self, directory: Path, name: str) -> None:
        self._path = directory / f"{REPLACING_PREFIX}{name}"

    def old_id(self) -> str:
        """Return the id of that member; empty if no command is unfinished."""
        with contextlib.suppress(OSError, UnicodeDecodeError):
            return self._path.read_text("ascii")
        return ""

    def write(self, old_id: str) -> None:
        """Record the member."""
        with contextlib.suppress(OSError):
            replace_file(OS_FILES, self._path, old_id.encode())

    def remove(self) -> None:
        """Record that the command has ended."""
        with contextlib.suppress(OSError):
            self._path.unlink()
            sync_directory(OS_FILES, self._path.parent)


def _configured(leader: NodeStatus) -> dict[str, str]:
    """Return the names of the members in the leader's newest configuration, by id."""
    names = {*leader.voters, *leader.outgoing, *leader.learners}
    known = {peer.member_id: peer.name for peer in leader.peers} | {leader.member_id: leader.name}
    return {member_id: name for member_id, name in known.items() if name in names}


def has_member(leader: NodeStatus, member_id: str) -> bool:
    """Return whether a member id is in the leader's newest configuration."""
    return member_id in _configured(leader)


def would_lose_quorum(name: str, leader: NodeStatus, up: Collection[str]) -> str:
    """Return why the voters in `up` are not a quorum without `name`; empty if they are."""
    left = [voter for voter in leader.voters if voter != name]
    if not left:
        return f"{name} is the last voter"
    # Outgoing voters do not count: the leader ends a joint change before it begins the next one.
    tally = Electorate(left).tally(up)
    if tally.margin >= 0:
        return ""
    available = [voter for voter in left if voter in up]
    return (
        f"of the voters that are left ({', '.join(left)}) only {', '.join(available) or 'none'} "
        f"answer, and {tally.need} have to"
    )


class MembershipOperation:
    """One membership operation on one cluster. Use `Cluster.add_node` and its siblings."""

    def __init__(
        self,
        cluster: ClusterView,
        ask_supervisor: Callable[[MemberRequest, int], MemberReply],
        timeout_ms: int,
        progress: Progress | None = None,
    ) -> None:
        """`ask_supervisor` reaches the node's supervisor; see `Cluster.add_node` for the rest."""
        self._cluster = cluster
        self._ask_supervisor = ask_supervisor
        self._deadline = Deadline(timeout_ms)
        self._report = progress or (lambda _event: None)
        self._leader = cluster.wait_for_leader(self._deadline)  # start nothing without a leader
        self._before = self._leader
        self._pid: int | None = None
        self._data = ""
        self._changed = False
        self._owner: Host | None = None  # the node's host; None: this host
        self._message = ""

    # -------------------------------------------------------------------------------- operations

    def add(self, name: str, *, learner: bool, wait: bool) -> MemberResult:
        """See `Cluster.add_node`."""
        file = self._cluster.reload()
        if file.transport == "tcp" and not file.members:
            raise ControlError(
                f"no node of {file.name} is on this machine",
                why="a node is added on the host that will run it",
                try_=(
                    suggest("node add", note="on a host of the cluster"),
                    suggest("cluster invite", note="prints what makes another machine a host"),
                ),
            )
        known, why = file.member(name) if name else None, ""
        if (elsewhere := host_of(file, name)) is not None:
            why = f"it is on {elsewhere.name}"
        elif known is not None and self._has_role(name, known.member_id, learner=learner):
            why = f"it is a {'learner' if learner else 'voter'} of cluster {file.name}"
        if why:
            another = suggest("node add", note="(takes the first free name)")
            raise ControlError(f'there is a node "{name}" already', why=why, try_=another)
        member_id = known.member_id if known is not None else _new_member_id()
        reply = self._ask(
            AddMember(member_id=member_id, name=name, timeout_ms=self._deadline.left_ms)
        )
        spec = self._addition(reply.name, member_id, learner)
        return self._join("add", [spec], learner=learner, wait=wait)

    def replace(self, name: str, *, force: bool, wait: bool, learner: bool = False) -> MemberResult:
        """See `Cluster.replace_node`. A `learner` is not promoted."""
        self._watch_leader(  # so that each name stands for one member
            lambda leader, _: None if has_stable_members(leader) else NotYet(_under_way(leader)),
            "an earlier change was not done",
        )
        file = self._cluster.reload()
        self._owner = host_of(file, name)
        current = f"{file.member_id(name):016x}"
        old = next(iter(_ids_of(self._leader, name)), current)
        note = ReplacementNote(self._cluster.directory, name)
        is_successor = name in self._leader.joining or note.old_id() not in {"", old}
        if is_successor and self._cluster.table()[name].state in ALIVE:  # nothing left but to wait
            spec = self._addition(name, old, learner)
            self._data = self._put_aside(note.old_id())
            self._message = f"{name} is a new member already; it was not replaced again"
            result = self._join("replace", [spec], learner=learner, wait=wait)
        else:
            self._check_quorum("replace", name, force=force)
            member_id = self._successor_id(name, old, current)
            note.write(old)
            try:
                spec = self._start_successor(self._addition(name, member_id, learner), old)
            except ControlError, Conflict, Unavailable:  # refused: nothing was begun
                note.remove()
                raise
            lost = _ids_of(self._leader, name)
            specs = [ChangeSpec(kind="remove", name=name, member_id=one) for one in lost] + [spec]
            self._data = self._put_aside(old)
            result = self._join("replace", specs, learner=learner, wait=wait)
        note.remove()
        return result

    def remove(self, name: str, *, purge: bool, force: bool) -> MemberResult:
        """See `Cluster.remove_node`."""
        file = self._cluster.reload()
        self._owner = host_of(file, name)
        member_id = f"{file.member_id(name):016x}"
        # The other hosts refuse this one as soon as its last member is out.
        leaves = [one.name for one in file.members] == [name]
        if has_member(self._leader, member_id):
            self._check_quorum("remove", name, force=force)
            spec = ChangeSpec(kind="remove", name=name, member_id=member_id)
            self._change([spec], lambda leader: not has_member(leader, member_id), leaves=leaves)
        self._report(MemberEvent(kind="out", name=name))
        request = DropMember(
            name=name, member_id=member_id, purge=purge, timeout_ms=self._deadline.left_ms
        )
        self._drop(request)
        self._cluster.reload()
        if self._leader.name == name and not leaves:
            self._leader = self._cluster.wait_for_leader(self._deadline)
        return self._result("remove", name, member_id, "gone")

    def promote(self, name: str, *, wait: bool) -> MemberResult:
        """See `Cluster.promote`."""
        member_id = self._member_id(name)
        may_be_done = wait and name in self._leader.voters
        if may_be_done and name in self._cluster.need_help(
            self._cluster.statuses(), self._deadline
        ):
            check_alive(self._cluster, name, self._deadline)
            self._message = f"{name} was a voter already, and does not answer"
            wait = False
        spec = ChangeSpec(kind="promote", name=name, member_id=member_id)
        return self._join("promote", [spec], learner=False, wait=wait)

    def demote(self, name: str, *, force: bool) -> MemberResult:
        """See `Cluster.demote`."""
        member_id = self._member_id(name)
        if name in self._leader.voters:
            self._check_quorum("demote", name, force=force)
        spec = ChangeSpec(kind="demote", name=name, member_id=member_id)
        self._change([spec], lambda leader: self._is_learner(leader, name))
        self._leader = self._cluster.wait_for_leader(self._deadline)
        return self._result("demote", name, member_id, "learner")

    # -------------------------------------------------------------------------------- the change

    def _join(
        self, action: MemberAction, specs: Sequence[ChangeSpec], *, learner: bool, wait: bool
    ) -> MemberResult:
        """Add the member of the last spec, and wait until it has the role that was asked for."""
        name, member_id = specs[-1].name, specs[-1].member_id

        def is_in(leader: NodeStatus) -> bool:
            if action == "promote":
                return name in leader.voters or name in leader.joining
            return _ids_of(leader, name) == [member_id]

        caught_up_ms = None
        while True:
            self._change(specs, is_in)
            self._report(MemberEvent(kind="joined", name=name))
            if not wait:
                break
            caught_up_ms = self._wait_for_catch_up(action, name, member_id, learner=learner)
            if caught_up_ms is not None:
                break
        is_voter = self._has_role(name, member_id, learner=False)
        role: MemberRole = "learner" if learner else "voter" if is_voter else "joining"
        result = self._result(action, name, member_id, role)
        return msgspec.structs.replace(result, caught_up_ms=caught_up_ms)

    def _change(
        self,
        specs: Sequence[ChangeSpec],
        reached: Callable[[NodeStatus], bool],
        *,
        leaves: bool = False,
    ) -> None:
        """Send a change until the newest configuration has it, and that is committed.

        If this host `leaves` the cluster, its node is the only one that can tell of the end.

        Raises:
            MembershipRefused: the leader refuses it, and not because another change is in progress.
            Unavailable: not in time; whether it happens later is not known.
        """
        refused_ms: int | None = None  # since when the leader refuses

        def done(statuses: Statuses) -> NotYet | None:
            nonlocal refused_ms
            leader = leader_status(statuses)
            if leader is None and leaves and (own := statuses[specs[-1].name]) and own.removed:
                leader = own
            if leader is None:
                refused_ms = None
                return NotYet(unmet("leader", statuses))
            self._leader = leader
            if not has_stable_members(leader):
                refused_ms = None
                return NotYet(_under_way(leader))
            if reached(leader):
                return None
            failure = self._send(leader, specs)
            if failure is None:
                refused_ms = None
                return NotYet(f"{leader.name} has begun the change")
            now_ms = self._deadline.elapsed_ms
            refused_ms = now_ms if refused_ms is None else refused_ms
            down = self._cluster.need_help(statuses, self._deadline)
            lasting = not failure.passes or specs[-1].name in down
            if lasting and now_ms - refused_ms >= REFUSED_MS:
                raise error_of(failure)
            return NotYet(failure.message)

        self._cluster.watch(
            done,
            self._deadline,
            f"{' and '.join(f'{spec.kind} {spec.name}' for spec in specs)}: not done",
            try_=(suggest("cluster status"), "the same command again: it resumes the change"),
            waiting=lambda wait: self._report_waiting(specs[-1].name, wait.why),
        )

    def _send(self, leader: NodeStatus, specs: Sequence[ChangeSpec]) -> ControlFailure | None:
        """Send the change; return a refusal, else None. The next poll shows the outcome."""
        request = ChangeMembers(changes=[*specs])
        reply = self._cluster.ask_all([leader.name], request)[leader.name]
        if not isinstance(reply, ControlFailure):
            self._changed = True
            return None
        if reply.code in {NOT_LEADER, REFUSED}:
            return reply if reply.code == REFUSED else None
        raise error_of(reply)

    def _wait_for_catch_up(
        self, action: MemberAction, name: str, member_id: str, *, learner: bool
    ) -> int | None:
        """Wait for a member to catch up; return the duration, or None if it was removed.

        Raises:
            Unavailable: its node has failed; or timed out, and catching up continues.
        """
        began_ms = self._deadline.elapsed_ms
        goal: int | None = None
        shown: MemberEvent | None = None

        def caught_up(leader: NodeStatus, statuses: Statuses) -> int | NotYet | None:
            nonlocal goal, shown
            if not has_member(leader, member_id) and has_stable_members(leader):
                return None
            peer = next((one for one in leader.peers if one.member_id == member_id), None)
            goal = catch_up_index(leader) if goal is None else goal
            status = statuses.get(name)
            if status is None:
                check_alive(self._cluster, name, self._deadline)
            if self._is_caught_up(leader, name, peer, goal, learner=learner):
                if leader.build and (not_yet := not_settled(name, status, goal)):
                    return not_yet
                self._report(MemberEvent(kind="promoted", name=name))
                return self._deadline.elapsed_ms - began_ms
            event = _catching_up(name, peer, leader)
            if event.snapshot_bytes is None and (preparing := preparation_text(statuses)):
                self._report_waiting(name, preparing)
            elif event != shown:
                self._report(event)
                shown = event
            return NotYet(f"{name} {progress_text(event)}")

        effect = "undoes it" if action == "add" else "only if it is to leave the cluster"
        return self._watch_leader(
            caught_up,
            f"{name} has joined, but {'did not catch up' if learner else 'was not promoted'}",
            try_=(
                suggest("cluster wait", for_=f"learner-caught-up={name}", note="(it continues)"),
                suggest("node remove", name, note=effect),
            ),
        )

    def _is_caught_up(
        self, leader: NodeStatus, name: str, peer: PeerStatus | None, goal: int, *, learner: bool
    ) -> bool:
        if not has_stable_members(leader):
            return False
        if learner:
            return peer is None or (peer.match_index or 0) >= goal
        return name in leader.voters and name not in leader.joining

    # --------------------------------------------------------------------------------- internal

    def _watch_leader[T](
        self,
        until: Callable[[NodeStatus, Statuses], T | NotYet],
        failure: str,
        try_: Sequence[Text] = (),
    ) -> T:
        """Like `ClusterView.watch`, but `until` is asked only while there is a leader."""

        def with_leader(statuses: Statuses) -> T | NotYet:
            if (leader := leader_status(statuses)) is None:
                return NotYet(unmet("leader", statuses))
            self._leader = leader
            return until(leader, statuses)

        return self._cluster.watch(with_leader, self._deadline, failure, try_=try_)

    def _successor_id(self, name: str, old: str, current: str) -> str:
        """Return a new id, or the one that an interrupted call has recorded on this host."""
        if old == current or self._owner is not None:
            return _new_member_id()
        if all(former.member_id != old for former in self._cluster.file.former):
            raise Conflict(
                f'"{name}" is now a different member; nothing was done',
                why=f"this machine's {name} was replaced by another machine's,"
                " or its disk was restored from an image older than a replacement",
                try_=(
                    "the same command on that machine",
                    "if there is none: " + suggest("cluster down --here --purge"),
                    "then: echo CODE | " + suggest("cluster join -", replace=name),
                ),
            )
        return current

    def _start_successor(self, spec: ChangeSpec, old: str) -> ChangeSpec:
        """Have the node's host create and start the new member; return the step that adds it."""
        name = spec.name
        request = ReplaceMember(
            name=name, old_id=old, member_id=spec.member_id, timeout_ms=self._deadline.left_ms
        )
        try:
            return msgspec.structs.replace(spec, member_id=self._ask(request).member_id)
        except Unavailable as error:
            if self._owner is None:
                raise
            raise Unavailable(
                error.what,
                why=f"{error.why}; only its own host can give {name} a new directory",
                try_=(
                    suggest("cluster up", on=self._owner.name, note="if it still exists"),
                    suggest("cluster invite", note="if it is gone; then, on a new machine:"),
                    "echo CODE | " + suggest("cluster join -", replace=name),
                    suggest("node remove", name, note="to go on without it"),
                ),
            ) from error

    def _report_waiting(self, name: str, why: str) -> None:
        self._report(MemberEvent(kind="waiting", name=name, message=why))

    def _addition(self, name: str, member_id: str, is_learner: bool) -> ChangeSpec:
        """Return the change that adds a node; with tcp, it includes the address and key."""
        file = self._cluster.file
        address = key = ""
        if (remote := file.remote(name)) is not None:
            address, key = remote.address, remote.key
        elif file.transport == "tcp":
            address, key = str(file.address(name)), file.key
        kind: Literal["add", "add-learner"] = "add-learner" if is_learner else "add"
        return ChangeSpec(kind=kind, name=name, member_id=member_id, address=address, key=key)

    def _drop(self, request: DropMember) -> None:
        """Have the node's host drop it. An unreachable host keeps the node's directory."""
        try:
            self._data = self._ask(request).data
        except Unavailable, OutcomeUnknown:
            if self._owner is None:
                raise
            self._message = f"{self._owner.name} does not answer, and may still hold its directory"

    def _ask(self, request: MemberRequest) -> MemberReply:
        reply = self._ask_supervisor(request, self._deadline.left_ms + 5_000)
        self._cluster.reload()
        if reply.failure is not None:
            raise error_of(reply.failure)
        self._changed |= reply.changed
        self._pid = reply.pid
        is_stopped = isinstance(request, DropMember)
        self._report(MemberEvent(kind="stopped" if is_stopped else "started", name=reply.name))
        return reply

    def _has_role(self, name: str, member_id: str, *, learner: bool) -> bool:
        """Return whether a member already has the requested role."""
        if not has_member(self._leader, member_id):
            return False
        if learner:
            return self._is_learner(self._leader, name)
        return name in self._leader.voters and name not in self._leader.joining

    @staticmethod
    def _is_learner(leader: NodeStatus, name: str) -> bool:
        return name in leader.learners and name not in {*leader.joining, *leader.outgoing}

    def _member_id(self, name: str) -> str:
        """Return the id of a node, which must be a member."""
        member_id = f"{self._cluster.reload().member_id(name):016x}"
        if not has_member(self._leader, member_id):
            raise MembershipRefused(
                f"{name} is not a member; nothing was changed",
                why=f"the members are {', '.join(sorted(members(self._leader, {})))}",
                try_=suggest("node add", name),
            )
        return member_id

    def _check_quorum(self, action: str, name: str, *, force: bool) -> None:
        """Wait until the other voters are a quorum, allowing for nodes that recover unaided.

        Raises:
            MembershipRefused: there is no quorum without `name`, and there will be none in time.
        """
        if force:
            return

        def can_go(statuses: Statuses) -> NotYet | None:
            self._leader = leader_status(statuses) or self._leader
            reached = in_contact(self._leader, statuses)
            left = [voter for voter in self._leader.voters if voter != name]
            why = would_lose_quorum(name, self._leader, reached)
            behind = awaiting_snapshot(self._leader)
            if not why and would_lose_quorum(name, self._leader, reached - {*behind}):
                why = f"a snapshot is on its way to {', '.join(behind)}"
            why = why or missing_links(left, reached, statuses)
            if not why or name not in self._leader.voters:
                return None
            up = {*statuses} - self._cluster.need_help(statuses, self._deadline)
            if would_lose_quorum(name, self._leader, up):
                raise self._no_quorum(action, name, why, up)
            return NotYet(why)

        self._cluster.watch(
            can_go,
            self._deadline,
            f"without {name} there was no quorum",
            waiting=lambda wait: self._report_waiting(name, wait.why),
        )

    def _no_quorum(
        self, action: str, name: str, why: str, up: Collection[str]
    ) -> MembershipRefused:
        down = [voter for voter in self._leader.voters if voter not in {*up, name}]
        start = start_commands(down, self._cluster.table())
        note = "(writes stop until others are back)"
        return MembershipRefused(
            f"without {name} there would be no quorum; nothing was changed",
            why=why,
            try_=(*start, suggest(f"node {action}", name, force=True, note=note)),
        )

    def _put_aside(self, member_id: str) -> str:
        former = [one for one in self._cluster.file.former if one.member_id == member_id]
        return former[-1].data if former else ""

    def _result(
        self, action: MemberAction, name: str, member_id: str, role: MemberRole
    ) -> MemberResult:
        leader = self._leader
        return MemberResult(
            action=action,
            name=name,
            member_id=member_id,
            role=role,
            changed=self._changed,
            pid=self._pid,
            config_index=leader.config_index,
            voters=leader.voters,
            learners=leader.learners,
            old_leader=self._before.name,
            old_term=self._before.term,
            leader=leader.name if leader.role == "leader" else None,
            term=leader.term,
            data=self._data,
            message=self._message,
            elapsed_ms=self._deadline.elapsed_ms,
        )


def _ids_of(leader: NodeStatus, name: str) -> list[str]:
    """Return the members with this name: two while one replaces the other."""
    return [member_id for member_id, one in _configured(leader).items() if one == name]


def _under_way(leader: NodeStatus) -> str:
    if leader.outgoing:
        old, new = ", ".join(leader.outgoing), ", ".join(leader.voters)
        return f"a change is under way: from {old} to {new}"
    return f"the configuration at index {leader.config_index} is not committed"


def _catching_up(name: str, peer: PeerStatus | None, leader: NodeStatus) -> MemberEvent:
    return MemberEvent(
        kind="catching-up",
        name=name,
        match=peer.match_index if peer is not None else None,
        last=leader.last_index,
        snapshot_offset=peer.snapshot_offset if peer is not None else None,
        snapshot_bytes=peer.snapshot_bytes if peer is not None else None,
    )


def progress_text(event: MemberEvent) -> str:
    """Describe a member's progress, as a phrase that follows its name."""
    if event.snapshot_bytes:
        percent = 100 * (event.snapshot_offset or 0) // event.snapshot_bytes
        return f"holds {percent}% of a snapshot of {rounded_size(event.snapshot_bytes)}"
    if event.last is None:
        return "holds nothing yet"
    return f"has reached index {event.match or 0} of {event.last}"


def _new_member_id() -> str:
    return f"{new_id():016x}"


def check_alive(cluster: ClusterView, name: str, deadline: Deadline) -> None:
    """Raise Unavailable if a node has failed, and its supervisor will not start it again."""
    row = cluster.table().get(name)
    if row is not None and has_failed(row) and not may_recover(row, deadline.left_ms):
        raise Unavailable(
            f"{name} has joined, but stopped before it had caught up",
            why=why_not_serving(row),
            try_=suggest("logs tail", name),
        )


def not_settled(name: str, status: NodeStatus | None, goal: int) -> NotYet | None:
    """Return why a member of a cluster with classes cannot confirm results yet; None if it can.

    The leader sees only what a member has stored. A user's code may still reject it.
    """
    if status is None:
        return NotYet(f"{name} does not answer")
    if settled_index(status) < goal:
        return NotYet(f"{name} has not applied and compared its entries yet")
    return None
