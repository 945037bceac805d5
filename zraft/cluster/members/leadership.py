"""Leadership changes: transfer, step-down and campaign, and waiting for their outcome.

A node answers such a request as soon as it has started. The outcome shows in the terms that follow:
either a majority follows a leader of a higher term, or the old leader continues in its term.
"""

import msgspec

from zraft import clock
from zraft.advice import suggest
from zraft.cluster.connect.view import ClusterView, NotYet
from zraft.cluster.health.conditions import Statuses, leader_status, unmet
from zraft.errors import Unavailable
from zraft.protocol.node import Campaign, ControlFailure, NodeStatus, StepDown, TransferLeadership
from zraft.transport.control import error_of
from zraft.transport.deadlines import Deadline

NOT_LEADER = "not_leader"


class LeadershipChange(msgspec.Struct, frozen=True, kw_only=True):
    """The outcome of a leadership change: the previous and the current leader."""

    old_leader: str | None
    old_term: int
    leader: str | None
    term: int
    changed: bool  # the term has increased
    handover_ms: int | None  # by the new leader's own clock; None when nothing changed
    started_mono_ns: int
    message: str = ""  # the reply of the node that was asked


def transfer(cluster: ClusterView, to: str, timeout_ms: int, *, wait: bool) -> LeadershipChange:
    """Transfer leadership to `to`; if that is empty, to the voter with the longest log.

    Raises:
        ControlError: no such node; the leader refuses it (exit 2 or its own).
        Unavailable: no leader, or the transfer was aborted (exit 6).
    """
    if to:
        cluster.file.member_id(to)  # raises for an unknown name
    deadline = Deadline(timeout_ms)
    started_ns, message, is_accepted = 0, f"{to} leads already", False

    def begin(statuses: Statuses) -> NodeStatus | NotYet:
        nonlocal started_ns, message, is_accepted
        if (leader := leader_status(statuses)) is None:
            return NotYet(unmet("leader", statuses))
        started_ns = clock.monotonic_ns()
        if leader.name == to:
            return leader
        if wait and (behind := _only_targets_behind(leader, to)):
            return NotYet(f"a snapshot is on its way to {', '.join(behind)}")
        reply = cluster.ask_all([leader.name], TransferLeadership(to=to))[leader.name]
        if isinstance(reply, ControlFailure):
            if reply.code == NOT_LEADER or reply.passes:
                return NotYet(reply.message)
            raise error_of(reply)
        message, is_accepted = getattr(reply, "message", "") or "begun", reply is not None
        return leader

    leader = cluster.watch(begin, deadline, "leadership was not transferred")
    if leader.name == to or not wait:
        return _outcome(leader, leader, started_ns, message)
    return _next_leader(cluster, leader, started_ns, deadline, may_give_up=is_accepted)


def _only_targets_behind(leader: NodeStatus, to: str) -> list[str]:
    """Return the possible targets that wait for a snapshot, unless another one takes entries.

    A transfer to one of them would stop all writes for an election timeout, and then fail.
    """
    targets = [one for one in leader.peers if one.voter and one.connected and to in {"", one.name}]
    if any(one.state == "replicate" for one in targets):
        return []
    return [one.name for one in targets if one.state == "snapshot"]


def force_election(
    cluster: ClusterView, name: str, request: StepDown | Campaign, timeout_ms: int, *, wait: bool
) -> LeadershipChange:
    """Make a node step down or campaign; with `wait`, return the leader of a later term.

    Raises:
        ControlError, NotRunning, Unavailable: as `ClusterView.ask`; or no leader in time.
    """
    deadline = Deadline(timeout_ms)
    before = leader_status(cluster.statuses())
    started_ns = clock.monotonic_ns()
    message = getattr(cluster.ask(name, request), "message", "")
    if not wait:
        return _outcome(before, before, started_ns, message)
    found = _next_leader(cluster, before, started_ns, deadline, may_give_up=False)
    return msgspec.structs.replace(found, message=message)


def _next_leader(
    cluster: ClusterView,
    before: NodeStatus | None,
    started_ns: int,
    deadline: Deadline,
    *,
    may_give_up: bool,
) -> LeadershipChange:
    """Wait for a leader of a later term; with `may_give_up`, fail if the transfer is aborted."""
    term = before.term if before is not None else 0

    def has_new_leader(statuses: Statuses) -> LeadershipChange | NotYet:
        leader = leader_status(statuses)
        if leader is None:
            return NotYet(unmet("leader", statuses))
        if leader.term > term:
            return _outcome(before, leader, started_ns)
        if may_give_up and leader.transfer_to is None:
            raise Unavailable(
                f"leadership was not transferred: {leader.name} leads term {term}",
                why="the transfer was aborted: its target was not up to date in time, or is down",
                try_=(suggest("cluster status"), "the same command again"),
            )
        return NotYet(f"{leader.name} leads term {term}")

    return cluster.watch(has_new_leader, deadline, "there was no leader of a later term")


def _outcome(
    before: NodeStatus | None, after: NodeStatus | None, started_ns: int, message: str = ""
) -> LeadershipChange:
    old_term = before.term if before is not None else 0
    term = after.term if after is not None else old_term
    since_ns = after.leader_since_mono_ns if after is not None and term > old_term else None
    return LeadershipChange(
        old_leader=before.name if before is not None else None,
        old_term=old_term,
        leader=after.name if after is not None else None,
        term=term,
        changed=term > old_term,
        handover_ms=None if since_ns is None else max(0, (since_ns - started_ns) // 1_000_000),
        started_mono_ns=started_ns,
        message=message,
    )
