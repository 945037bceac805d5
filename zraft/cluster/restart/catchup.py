"""Waiting until started nodes have applied their logs and caught up with the leader.

A node takes part in elections before it has applied its log, but serves no request until then. And
a state machine that no longer fits its log stops its node only during that replay.
"""

import contextlib
from collections.abc import Callable, Collection, Sequence

import msgspec

from zraft import clock
from zraft.advice import joined, suggest
from zraft.cluster.connect.view import POLL_MS, ClusterView, NotYet
from zraft.cluster.health.conditions import (
    Statuses,
    catch_up_index,
    leader_status,
    members,
    settled_index,
    unmet,
)
from zraft.cluster.health.failures import has_failed, lost_data_advice, why_not_serving
from zraft.cluster.health.objects import (
    awaited_text,
    failed_migrations,
    long_entry_text,
    object_states,
)
from zraft.cluster.health.quorum import quorum_answers
from zraft.errors import EXIT_DATA, EXIT_LOCKED, Unavailable
from zraft.protocol.node import ControlFailure, NodeStatus
from zraft.protocol.supervisor import ActionResult, NodeRow
from zraft.transport.deadlines import Deadline

EXIT_MS = 2_000  # from a node's last answer until its supervisor has seen it exit
LEVEL_MS = 2_000
ELECTIONS = 5  # election timeouts that a restarted node gets to learn the commit index


class CatchUpResult(msgspec.Struct, frozen=True):
    """One node's catch-up after its start. `entries` and `elapsed_ms` are None if unknown."""

    name: str
    role: str | None
    entries: int | None
    elapsed_ms: int | None
    done: bool


def wait_caught_up(
    cluster: ClusterView, results: Sequence[ActionResult], timeout_ms: int
) -> list[CatchUpResult]:
    """Wait until each started node follows the leader and has applied the leader's commit index.

    If a majority is down, there is no leader to catch up with, so it returns immediately. It also
    stops waiting for a node that the supervisor will not restart.
    """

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


def wait_all_caught_up(cluster: ClusterView, timeout_ms: int) -> NodeStatus:
    """Wait until all nodes run and have applied what was committed by then; return the leader.

    Unlike the condition "converged", this also ends while writes continue.
    """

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
    cluster: ClusterView, results: Sequence[ActionResult], caught: Sequence[CatchUpResult]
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


def _table_after_exits(cluster: ClusterView, silent: set[str]) -> dict[str, NodeRow]:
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


def wait_for_replay(
    view: ClusterView,
    leader: NodeStatus,
    started: Collection[str],
    deadline: Deadline,
    progress: Callable[[NodeStatus, str], None],
) -> Statuses:
    """Wait until all responding nodes have applied the leader's log; return their statuses.

    This also returns if the leader is lost and a started node cannot recover unaided.

    Raises:
        Unavailable: the time is up.
    """
    goal = catch_up_index(leader)

    def replayed(statuses: Statuses) -> Statuses | NotYet:
        if leader_status(statuses) is None:
            is_hopeless = view.need_help(statuses, deadline) & {*started}
            return statuses if is_hopeless else NotYet(unmet("leader", statuses))
        for status in filter(None, statuses.values()):
            is_due = status.name in started and status.leader is not None
            if settled_index(status) < min(goal, status.last_index if is_due else status.commit):
                text = f"replaying its log, entry {status.applied} of {goal}"
                if running := long_entry_text(status):
                    text = f"busy: it {running}"
                progress(status, text)
                if status.awaited_voters:
                    why = view.advisor.render(joined(". ", awaited_text(status)))
                    raise Unavailable("the log was not applied", why=why)
                return NotYet(f"{status.name} is still {text}")
        silent = [name for name in started if name in statuses and statuses[name] is None]
        rows = view.table() if silent else {}
        for name in silent & rows.keys():
            if rows[name].state == "running":  # a node that exits falls silent before that shows
                return NotYet(f"{name} does not answer")
        return statuses

    return view.watch(replayed, deadline, "the log was not applied")


def wait_for_restarted(view: ClusterView, names: Collection[str], deadline: Deadline) -> None:
    """Wait until these nodes have applied the logs that they started with, as far as they can.

    A node applies only entries that a leader reports as committed. So this does not wait if there
    is no majority, and waits only a few election timeouts for a node without a leader: it may be
    partitioned.

    Raises:
        Unavailable: one of them stopped and will not come back, or the time is up.
    """

    def replayed(statuses: Statuses) -> NotYet | None:
        has_majority = quorum_answers(statuses)
        for name in names:
            status = statuses.get(name)
            if status is None:
                row = view.table().get(name)
                if name not in view.need_help(statuses, deadline):
                    return NotYet(f"{name} does not answer")
                if row is not None and has_failed(row):
                    raise Unavailable(
                        f"{name} stopped before it had applied its log",
                        why=why_not_serving(row),
                        try_=suggest("logs tail", name),
                    )
            elif _is_replaying(status, has_majority=has_majority):
                return NotYet(f"{name} is still replaying its log, at entry {status.applied}")
        return None

    view.watch(replayed, deadline, "the log was not applied")


def _is_replaying(status: NodeStatus, *, has_majority: bool) -> bool:
    if status.applied >= min(status.restored_index or 0, status.last_index):
        return False
    may_learn_more = has_majority and status.uptime_ms < ELECTIONS * status.election_max_ms
    return status.applied < status.commit or may_learn_more


def wait_for_level(view: ClusterView, statuses: Statuses, timeout_ms: int) -> None:
    """Give the leader a moment to raise the level, so that first commands get the newest rules.

    The leader does that once every member has responded, so there is no wait if one is down.
    """
    if _level_may_rise(statuses):
        with contextlib.suppress(Unavailable):
            view.watch(
                lambda seen: NotYet("the level is lower") if _level_may_rise(seen) else None,
                Deadline(min(LEVEL_MS, timeout_ms)),
                "the level did not rise",
            )


def _level_may_rise(statuses: Statuses) -> bool:
    answers = [status for status in statuses.values() if status is not None]
    if len(answers) < len(statuses):
        return False
    return min(one.level for one in answers) < min(one.newest_level for one in answers)


def wait_for_objects(view: ClusterView, statuses: Statuses, timeout_ms: int) -> list[str]:
    """Wait until the classes that every node has loaded are in force; return warnings if not."""
    if _objects_may_enter(statuses):
        with contextlib.suppress(Unavailable):
            view.watch(
                lambda seen: NotYet("a class is missing") if _objects_may_enter(seen) else None,
                Deadline(timeout_ms),
                "a class did not enter the log",
            )
        statuses = view.statuses()
    waiting = [one.text for one in object_states(statuses) if one.is_waiting]
    return [*waiting, *failed_migrations([*filter(None, statuses.values())])]


def _objects_may_enter(statuses: Statuses) -> bool:
    answers = [status for status in statuses.values() if status is not None]
    if len(answers) < len(statuses) or len({one.objects_fingerprint for one in answers}) > 1:
        return False
    if any(status.failed_migrations for status in answers):
        return False
    return any(one.objects != one.loaded_objects for one in answers)
