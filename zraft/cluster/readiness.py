"""What `up` still waits for once there is a leader: applied logs, and the newest level.

A node takes part in elections before it has applied its log, but serves no request until then. And
a state machine that no longer fits its log stops its node only during that replay.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Collection

from zraft.api import NodeStatus
from zraft.cluster.conditions import Statuses, unmet, who_leads
from zraft.cluster.deadlines import Deadline
from zraft.cluster.view import ClusterView, NotYet
from zraft.errors import Unavailable

LEVEL_MS = 2_000


def wait_for_replay(
    view: ClusterView,
    leader: NodeStatus,
    started: Collection[str],
    deadline: Deadline,
    progress: Callable[[NodeStatus, str], None],
) -> Statuses:
    """Wait until the nodes that answer have applied what the leader's log had; return their views.

    This also returns if the leader is lost, and some nodes will not come back without help.

    Raises:
        Unavailable: the time is up.
    """
    goal = max(leader.commit, min(leader.restored_index or 0, leader.last_index))

    def replayed(statuses: Statuses) -> Statuses | NotYet:
        if who_leads(statuses) is None:
            is_hopeless = view.need_help(statuses, deadline) & {*started}
            return statuses if is_hopeless else NotYet(unmet("leader", statuses))
        for status in filter(None, statuses.values()):
            is_due = status.name in started and status.leader is not None
            if status.applied < min(goal, status.last_index if is_due else status.commit):
                text = f"replaying its log, entry {status.applied} of {goal}"
                progress(status, text)
                return NotYet(f"{status.name} is still {text}")
        return statuses

    return view.watch(replayed, deadline, "the log was not applied")


def wait_for_level(view: ClusterView, statuses: Statuses, timeout_ms: int) -> None:
    """Give the leader a moment to raise the level, so that first commands get the newest rules.

    It does that when it has heard from every member. With one missing, waiting is useless.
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
