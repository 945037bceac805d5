"""Waiting for started nodes to apply their logs, and for the level to reach the newest.

A node takes part in elections before it has applied its log, but serves no request until then. And
a state machine that no longer fits its log stops its node only during that replay.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Collection

from zraft.advice import joined, suggest
from zraft.cluster.connect.view import ClusterView, NotYet
from zraft.cluster.health.conditions import (
    Statuses,
    catch_up_index,
    leader_status,
    settled_index,
    unmet,
)
from zraft.cluster.health.failures import has_failed, why_not_serving
from zraft.cluster.health.objects import (
    awaited_text,
    failed_migrations,
    long_entry_text,
    object_states,
)
from zraft.cluster.health.quorum import quorum_answers
from zraft.errors import Unavailable
from zraft.protocol.node import NodeStatus
from zraft.transport.deadlines import Deadline

LEVEL_MS = 2_000
ELECTIONS = 5  # election timeouts that a restarted node gets to learn the commit index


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
