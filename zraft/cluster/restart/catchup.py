"""Waiting until started nodes have caught up with the leader, and measuring how long it took."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from zraft import clock
from zraft.advice import suggest
from zraft.cluster.health.failures import lost_data_advice, why_not_serving
from zraft.cluster.health.quorum import quorum_answers
from zraft.errors import EXIT_DATA, EXIT_LOCKED, Unavailable
from zraft.protocol.node import ControlFailure, NodeStatus

if TYPE_CHECKING:
    from zraft.cluster.connect.view import ClusterView
    from zraft.cluster.control import Cluster
    from zraft.cluster.health.conditions import Statuses
    from zraft.protocol.supervisor import ActionResult, NodeRow

EXIT_MS = 2_000  # from a node's last answer until its supervisor has seen it exit
POLL_MS = 20


class CatchUpResult(NamedTuple):
    """One node's catch-up after its start. `entries` and `elapsed_ms` are None if unknown."""

    name: str
    role: str | None
    entries: int | None
    elapsed_ms: int | None
    done: bool


def wait_caught_up(
    cluster: Cluster, results: Sequence[ActionResult], timeout_ms: int
) -> list[CatchUpResult]:
    """Wait until each started node follows the leader and has applied the leader's commit index.

    If a majority is down, there is no leader to catch up with, so it returns immediately. It also
    stops waiting for a node that the supervisor will not restart.
    """
    from zraft.cluster.connect.view import NotYet
    from zraft.cluster.health.conditions import catch_up_index, leader_status, settled_index
    from zraft.transport.deadlines import Deadline

    if not results:
        return []
    goal: int | None = None
    reached: dict[str, NodeStatus] = {}
    seen: Statuses = {}

    def all_have(statuses: Statuses) -> NotYet | None:
        nonlocal goal, seen
        seen, leader = statuses, leader_status(statuses)
        if leader is None:
            return NotYet("there is no leader") if quorum_answers(statuses) else None
        goal = catch_up_index(leader) if goal is None else goal
        for result in results:
            status = statuses.get(result.name)
            if status is not None and _follows(status, leader) and settled_index(status) >= goal:
                reached.setdefault(result.name, status)
        behind = [result.name for result in results if result.name not in reached]
        if behind and all(statuses.get(name) is None for name in behind):
            rows = cluster.table()
            behind = [name for name in behind if name not in rows or rows[name].state != "fatal"]
        return NotYet("not all have caught up") if behind else None

    with contextlib.suppress(Unavailable):  # report what is known by then
        cluster.watch(all_have, Deadline(timeout_ms), "the nodes did not catch up")
    return [
        _caught_up(result.name, seen.get(result.name), reached.get(result.name), goal or 0)
        for result in results
    ]


def wait_all_caught_up(cluster: Cluster, timeout_ms: int) -> NodeStatus:
    """Wait until all nodes run and have applied what was committed by then; return the leader.

    Unlike the condition "converged", this also ends while writes continue.
    """
    from zraft.cluster.connect.view import NotYet
    from zraft.cluster.health.conditions import (
        catch_up_index,
        leader_status,
        members,
        settled_index,
    )
    from zraft.transport.deadlines import Deadline

    conditions = ["leader", f"up={len(cluster.file.names)}"]
    leader = leader_status(cluster.wait_for(conditions, timeout_ms=timeout_ms).statuses)
    assert leader is not None, "that was a condition"
    goal = catch_up_index(leader)

    def all_have(statuses: Statuses) -> NotYet | None:
        nonlocal leader
        if (leader := leader_status(statuses)) is None:
            return NotYet("there is no leader")
        for name in members(leader, statuses):
            status = statuses.get(name)
            if status is None or status.leader != leader.name or settled_index(status) < goal:
                return NotYet(f"{name} has not applied index {goal} under {leader.name}")
        return None

    cluster.watch(all_have, Deadline(timeout_ms), "the nodes did not catch up")
    return leader


def _follows(status: NodeStatus, leader: NodeStatus) -> bool:
    """Return whether a node follows the leader, and the leader has accepted a message from it.

    A node with an outdated directory may receive heartbeats before it learns that it is refused.
    """
    if status.name == leader.name:
        return True
    contacts = [peer.contact_ms for peer in leader.peers if peer.name == status.name]
    is_accepted = any(ms is not None and ms <= status.uptime_ms for ms in contacts)
    return status.leader == leader.name and is_accepted


def with_late_failures(
    cluster: Cluster, results: Sequence[ActionResult], caught: Sequence[CatchUpResult]
) -> list[ActionResult]:
    """Return the results, with a failure for each node that exited before it caught up.

    A node detects an outdated directory only when it contacts its peers, and an incompatible
    class only when it replays its log. Both happen after it has started.
    """
    silent = {one.name for one in caught if not one.done and one.role is None}
    rows = _table_after_exits(cluster, silent) if silent else {}
    failures = {
        name: late_failure(cluster, rows[name])
        for name in silent & rows.keys()
        if rows[name].state == "fatal"
    }
    return [
        msgspec.structs.replace(result, failure=failures[result.name])
        if result.name in failures
        else result
        for result in results
    ]


def _table_after_exits(cluster: Cluster, silent: set[str]) -> dict[str, NodeRow]:
    """Return the supervisor's table. A node that exits falls silent before the table shows it."""
    deadline_ms = clock.now_ms() + EXIT_MS
    while True:
        rows = cluster.table()
        is_known = all(rows[name].state != "running" for name in silent & rows.keys())
        if is_known or clock.now_ms() >= deadline_ms:
            return rows
        clock.pause(POLL_MS)


def late_failure(cluster: ClusterView, row: NodeRow) -> ControlFailure:
    """Return the failure of a node that has exited after it was ready."""
    code = (row.last_exit and row.last_exit.code) or 1
    is_refused = code in {EXIT_DATA, EXIT_LOCKED}
    advice = lost_data_advice(row.name, cluster.statuses()) if is_refused else []
    return ControlFailure(
        "supervisor",
        f"{row.name} started, and then ended",
        why=why_not_serving(row),
        exit_code=code,
    ).with_advice(*advice, suggest("logs tail", row.name))


def _caught_up(
    name: str, now: NodeStatus | None, reached: NodeStatus | None, goal: int
) -> CatchUpResult:
    role = None if now is None else now.role
    if reached is None:
        return CatchUpResult(name, role, None, None, done=False)
    restored = reached.restored_index
    if restored == 0 and reached.first_index > 1:
        restored = None  # it began with a snapshot, whose index is no count after a restore
    entries = None if restored is None else max(0, goal - restored)
    return CatchUpResult(name, role, entries, reached.uptime_ms, done=True)
