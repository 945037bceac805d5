"""Adding, replacing and dropping members on disk. A crash between any two steps is safe.

    added      1. cluster.toml: the member, `new`       2. its directory   3. not `new`   4. process
    replaced   1. cluster.toml: the old one is former, not yet `moved`; the new one is `new`
               2. the old directory is renamed          3. `moved`         then as above
    dropped    1. no process   2. cluster.toml: former, not yet `moved`    3. rename      4. `moved`

The next supervisor finishes an interrupted change: `archive_former` does the outstanding renames,
and a `new` member gets its directory with the next `up`, start or add. Directories are renamed
rather than deleted, unless purging was requested: a wiped or corrupt one is evidence. The new name
contains the member id, which is never reused.

The log, not this module, defines the Raft membership. The caller ensures that the log has the node,
or no longer has it.
"""

from collections.abc import Callable
from functools import partial
from typing import Literal

import msgspec

from zraft import clock
from zraft.advice import suggest
from zraft.cluster.connect.ports import can_bind, ports_of
from zraft.errors import Conflict, ControlError, SupervisorError
from zraft.protocol.supervisor import (
    ALIVE,
    Act,
    ActionResult,
    AddMember,
    DropMember,
    MemberReply,
    MemberRequest,
    ReplaceMember,
)
from zraft.storage.files import OS_FILES, sync_directory
from zraft.storage.private import disk_errors
from zraft.topology.addresses import PORTS_PER_CLUSTER
from zraft.topology.paths import (
    MAX_NODES,
    ClusterFile,
    FormerMember,
    MemberRecord,
    check_node_name,
    read_cluster,
)
from zraft_supervisor.creation import make_members, write_cluster_file
from zraft_supervisor.fleet import Fleet
from zraft_supervisor.layout import ClusterDirs, delete_member, remove_sockets_of
from zraft_supervisor.requests import PendingAct

Departure = Literal["removed", "replaced"]
_ASIDE: dict[Departure, str] = {"removed": "removed", "replaced": "quarantine"}


# ---------------------------------------------------------------------------- the cluster file


def with_added(cluster: ClusterFile, request: AddMember) -> ClusterFile:
    """Return the cluster file with one more member, the same file when it is there already.

    Raises:
        ControlError: the name is taken, or the cluster has the maximum number of nodes.
        SupervisorError: no tcp ports are left (exit 75).
    """
    for member in cluster.members:
        if member.member_id == request.member_id:
            return cluster
    name = check_node_name(request.name) if request.name else free_name(cluster)
    if cluster.member(name) is not None:
        raise ControlError(
            f'there is a node "{name}" already',
            why=f"cluster {cluster.name} has {', '.join(cluster.names)}",
            try_=(suggest("node add"), suggest("node replace", name, note="when its data is lost")),
        )
    if len(cluster.members) >= MAX_NODES:
        raise ControlError(
            f'cluster "{cluster.name}" has {MAX_NODES} nodes, and no more are possible',
            why="every write would be sent to all of them",
            try_=suggest("node remove NAME"),
        )
    record = MemberRecord(name, request.member_id, joined=True, position=_free_position(cluster))
    return msgspec.structs.replace(cluster, members=[*cluster.members, record])


def with_replaced(cluster: ClusterFile, request: ReplaceMember) -> ClusterFile:
    """Return the cluster file with a new member under the old member's name.

    Raises:
        Conflict: the name now belongs to a third member.
    """
    cluster.member_id(request.name)  # raises for an unknown name
    old = cluster.member(request.name)
    assert old is not None
    if old.member_id == request.member_id:
        return cluster
    if old.member_id != request.old_id:
        raise _changed(request.name)
    new = MemberRecord(request.name, request.member_id, joined=True, position=cluster.position(old))
    return msgspec.structs.replace(
        cluster,
        members=[new if member is old else member for member in cluster.members],
        former=[*cluster.former, _former(cluster, old, "replaced")],
    )


def resumed(cluster: ClusterFile, request: ReplaceMember) -> ReplaceMember:
    """Return the request with the successor's id, if this host has replaced the member already.

    A command on another host cannot know that id when it is repeated: the log does not have it yet.
    """
    last = next((one for one in reversed(cluster.former) if one.name == request.name), None)
    successor = cluster.member(request.name)
    if (
        last is None
        or successor is None
        or (last.member_id, last.how) != (request.old_id, "replaced")
    ):
        return request
    return msgspec.structs.replace(request, member_id=successor.member_id)


def with_dropped(cluster: ClusterFile, request: DropMember) -> ClusterFile:
    """Return the cluster file without a member. Conflict: the name is another member's."""
    old = cluster.member(request.name)
    if old is None or old.member_id != request.member_id:
        raise _changed(request.name)
    members = [
        msgspec.structs.replace(member, position=cluster.position(member))
        for member in cluster.members
        if member is not old
    ]
    former = _former(cluster, old, "removed")
    return msgspec.structs.replace(cluster, members=members, former=[*cluster.former, former])


def free_name(cluster: ClusterFile) -> str:
    """Return the first of n1, n2, … that was never used, so that two nodes' logs never mix."""
    taken = {*cluster.names, *(member.name for member in cluster.former)}
    return next(name for number in range(1, 10_000) if (name := f"n{number}") not in taken)


def _free_position(cluster: ClusterFile) -> int:
    taken = {cluster.position(member) for member in cluster.members}
    for position in range(MAX_NODES):
        if position in taken:
            continue
        ports = ports_of(cluster.base_port, position)
        if cluster.transport == "ipc" or all(can_bind(port, cluster.host) for port in ports):
            return position
    raise SupervisorError(
        "no free tcp ports for another node",
        why=f"they are taken from {PORTS_PER_CLUSTER} ports from {cluster.base_port} on",
        try_="stop what listens there",
        exit_code=75,
    )


def _former(cluster: ClusterFile, old: MemberRecord, how: Departure) -> FormerMember:
    return FormerMember(
        name=old.name,
        member_id=old.member_id,
        joined=old.joined,
        position=cluster.position(old),
        how=how,
        data=f"{old.name}.{_ASIDE[how]}-{old.member_id}",
        moved=False,
        wall_ms=clock.wall_time_ns() // 1_000_000,
    )


def _changed(name: str) -> Conflict:
    return Conflict(
        f'"{name}" is now a different member; nothing was done',
        why="another command added, removed or replaced a node",
        try_=suggest("cluster status"),
    )


# ---------------------------------------------------------------------------------- directories


def archive_former(
    dirs: ClusterDirs, cluster: ClusterFile, on_step: Callable[[str], None], *, purge: bool = False
) -> ClusterFile:
    """Set aside the directories of former members, and return the updated cluster file.

    Idempotent. None of these members may be running. With `purge`, they are deleted instead.

    Raises:
        StorageError: a disk operation failed (exit 74).
    """
    if all(member.moved for member in cluster.former):
        return cluster
    former = []
    for member in cluster.former:
        if member.moved:
            former.append(member)
            continue
        kept = _put_aside(dirs, member)
        on_step(f"directory of {member.name} put aside")
        if purge and kept:
            with disk_errors(dirs.directory / member.data):
                delete_member(dirs.directory / member.data, cluster.cluster_id)
            kept = (dirs.directory / member.data).exists()
        data = member.data if kept else ""
        former.append(msgspec.structs.replace(member, moved=True, data=data))
    cluster = msgspec.structs.replace(cluster, former=former)
    write_cluster_file(dirs.directory, cluster)
    on_step("directories put aside")
    return cluster


def _put_aside(dirs: ClusterDirs, member: FormerMember) -> bool:
    """Rename a member's directory unless that was done; return whether there is one."""
    source, target = dirs.directory / member.name, dirs.directory / member.data
    with disk_errors(source):
        is_a_cluster = (source / "cluster.toml").exists()  # which was in this member's way
        if not target.exists() and source.exists() and not is_a_cluster:
            source.rename(target)
            sync_directory(OS_FILES, dirs.directory)
        return target.exists()


# ------------------------------------------------------------------------------------ requests


class MemberRequests:
    """Handles member requests one at a time; `on_change` receives every new cluster file."""

    def __init__(
        self,
        dirs: ClusterDirs,
        fleet: Fleet,
        emit: Callable[..., None],
        on_change: Callable[[ClusterFile], None],
        on_step: Callable[[str], None],
    ) -> None:
        self._dirs = dirs
        self._fleet = fleet
        self._emit = emit
        self._on_change = on_change
        self._on_step = on_step

    def begin(
        self, cluster: Callable[[], ClusterFile], request: MemberRequest
    ) -> PendingMember | MemberReply:
        """Do the synchronous part of a request; return its reply or a pending request.

        Raises:
            ControlError, Conflict, SupervisorError: it is refused; nothing was done.
            StorageError, ForeignDataError: a disk operation failed; a retry resumes.
        """
        match request:
            case AddMember():
                if not request.name:  # free on all hosts
                    name = free_name(read_cluster(self._dirs.directory))
                    request = msgspec.structs.replace(request, name=name)
                return self._begin_new(cluster(), with_added(cluster(), request), request)
            case ReplaceMember():
                request = resumed(cluster(), request)
                wanted = with_replaced(cluster(), request)
                if wanted is not cluster():
                    _check_down(self._fleet, request.name)
                return self._begin_new(cluster(), wanted, request)
            case DropMember():
                member = cluster().member(request.name)
                if member is None or member.member_id != request.member_id:
                    return MemberReply(
                        name=request.name, member_id=request.member_id, changed=False
                    )
                stop = Act(action="stop", names=[request.name], timeout_ms=request.timeout_ms)
                return PendingMember(
                    self._fleet, stop, lambda result: self._finish_drop(cluster(), request, result)
                )

    def _begin_new(
        self, before: ClusterFile, wanted: ClusterFile, request: AddMember | ReplaceMember
    ) -> PendingMember:
        changed = wanted is not before
        if changed:
            write_cluster_file(self._dirs.directory, wanted)
            self._on_change(wanted)
            self._on_step("member recorded")
        made = archive_former(self._dirs, wanted, self._on_step)
        made = make_members(self._dirs, made, self._on_step)
        self._on_change(made)
        member = next(one for one in made.members if one.member_id == request.member_id)
        self._fleet.add(made, member.name)
        name, member_id = member.name, member.member_id
        if changed and isinstance(request, AddMember):
            self._emit("supervisor.member_added", name=name, member_id=member_id)
        elif changed:
            self._emit("supervisor.member_replaced", name=name, member_id=member_id)
        start = Act(action="start", names=[name], timeout_ms=request.timeout_ms)
        return PendingMember(self._fleet, start, partial(_reply, member_id, changed=changed))

    def _finish_drop(
        self, cluster: ClusterFile, request: DropMember, stop: ActionResult
    ) -> MemberReply:
        """Record that a member is gone, if it has stopped."""
        if stop.failure is not None:
            return _reply(request.member_id, stop, changed=False)
        wanted = with_dropped(cluster, request)
        write_cluster_file(self._dirs.directory, wanted)
        self._on_change(wanted)
        self._on_step("member recorded as former")
        remove_sockets_of(cluster, request.name)
        self._fleet.remove(request.name)
        wanted = archive_former(self._dirs, wanted, self._on_step, purge=request.purge)
        self._on_change(wanted)
        data = wanted.former[-1].data
        self._emit(
            "supervisor.member_removed", name=request.name, member_id=request.member_id, data=data
        )
        return _reply(request.member_id, stop, changed=True, data=data)


def _reply(member_id: str, result: ActionResult, *, changed: bool, data: str = "") -> MemberReply:
    return MemberReply(
        name=result.name,
        member_id=member_id,
        changed=changed,
        pid=result.pid,
        data=data,
        failure=result.failure,
    )


class PendingMember:
    """A request that waits for its node to start or stop. `finish` then makes the reply."""

    def __init__(
        self, fleet: Fleet, act: Act, finish: Callable[[ActionResult], MemberReply]
    ) -> None:
        self._act = PendingAct(fleet, act)
        self.deadline_ms = self._act.deadline_ms
        self._finish = finish

    def poll(self) -> MemberReply | None:
        """Return the reply, or None while the node is on its way. Raises StorageError."""
        reply = self._act.poll()
        return None if reply is None else self._finish(reply.results[0])


def _check_down(fleet: Fleet, name: str) -> None:
    """Raise ControlError if the node to be replaced is running."""
    process = fleet.nodes[name].process
    if process.state in ALIVE or process.state == "foreign":
        raise ControlError(
            f"{name} runs (pid {process.pid}); only a node that is down can be replaced",
            why="its data is in use, and as valid as any other member's",
            try_=suggest("node stop", name),
        )
