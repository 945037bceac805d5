"""Handling of the requests that add, replace and drop a member.

    AddMember, ReplaceMember     record, create the directory, start; reply when the node is ready
    DropMember                   stop the process; then record, set the directory aside, reply

`zraft_supervisor.members` describes the order of the steps and recovery from a crash between them.
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from zraft.advice import suggest
from zraft.errors import ControlError
from zraft.protocol.supervisor import (
    ALIVE,
    Act,
    ActReply,
    AddMember,
    DropMember,
    MemberReply,
    MemberRequest,
    ReplaceMember,
)
from zraft.topology.paths import ClusterFile, MemberRecord, read_cluster
from zraft_supervisor.creation import make_members, write_cluster_file
from zraft_supervisor.fleet import Fleet
from zraft_supervisor.layout import ClusterDirs, remove_sockets_of
from zraft_supervisor.members import (
    archive_former,
    free_name,
    resumed,
    with_added,
    with_dropped,
    with_replaced,
)
from zraft_supervisor.requests import PendingAct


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
    ) -> PendingStart | PendingDrop | MemberReply:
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
                    check_down(self._fleet, request.name)
                return self._begin_new(cluster(), wanted, request)
            case DropMember():
                member = cluster().member(request.name)
                if member is None or member.member_id != request.member_id:
                    return MemberReply(
                        name=request.name, member_id=request.member_id, changed=False
                    )
                return PendingDrop(
                    self._fleet, request, lambda: self._record_drop(cluster(), request)
                )

    def _begin_new(
        self, before: ClusterFile, wanted: ClusterFile, request: AddMember | ReplaceMember
    ) -> PendingStart:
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
        if changed:
            self._emit_change(request, member)
        return PendingStart(self._fleet, member, changed=changed, timeout_ms=request.timeout_ms)

    def _emit_change(self, request: AddMember | ReplaceMember, member: MemberRecord) -> None:
        if isinstance(request, AddMember):
            self._emit("supervisor.member_added", name=member.name, member_id=member.member_id)
        else:
            self._emit("supervisor.member_replaced", name=member.name, member_id=member.member_id)

    def _record_drop(self, cluster: ClusterFile, request: DropMember) -> str:
        """Record that a stopped member is gone; return the new name of its directory."""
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
        return data


class PendingStart:
    """An `AddMember` or `ReplaceMember` request that waits for the new node to be ready."""

    def __init__(
        self, fleet: Fleet, member: MemberRecord, *, changed: bool, timeout_ms: int
    ) -> None:
        """Request the start of the node."""
        act = Act(action="start", names=[member.name], timeout_ms=timeout_ms)
        self._act = PendingAct(fleet, act)
        self.deadline_ms = self._act.deadline_ms
        self._member = member
        self._changed = changed

    def poll(self) -> MemberReply | None:
        """Return the reply, or None while the node is starting."""
        reply = self._act.poll()
        if reply is None:
            return None
        assert isinstance(reply, ActReply)
        (result,) = reply.results
        return MemberReply(
            name=self._member.name,
            member_id=self._member.member_id,
            changed=self._changed,
            pid=result.pid,
            failure=result.failure,
        )


class PendingDrop:
    """A `DropMember` request that waits for the process to exit, then records the removal."""

    def __init__(self, fleet: Fleet, request: DropMember, record_drop: Callable[[], str]) -> None:
        """Request the stop. `record_drop` records the removal and returns the directory's name."""
        act = Act(action="stop", names=[request.name], timeout_ms=request.timeout_ms)
        self._act = PendingAct(fleet, act)
        self.deadline_ms = self._act.deadline_ms
        self._request = request
        self._record_drop = record_drop

    def poll(self) -> MemberReply | None:
        """Return the reply, or None while the node is stopping. Raises StorageError."""
        reply = self._act.poll()
        if reply is None:
            return None
        assert isinstance(reply, ActReply)
        (result,) = reply.results
        data = self._record_drop() if result.failure is None else ""
        return MemberReply(
            name=self._request.name,
            member_id=self._request.member_id,
            changed=result.failure is None,
            pid=result.pid,
            data=data,
            failure=result.failure,
        )


def check_down(fleet: Fleet, name: str) -> None:
    """Raise ControlError if the node to be replaced is running."""
    process = fleet.nodes[name].process
    if process.state in ALIVE or process.state == "foreign":
        raise ControlError(
            f"{name} runs (pid {process.pid}); only a node that is down can be replaced",
            why="its data is in use, and as valid as any other member's",
            try_=suggest("node stop", name),
        )
