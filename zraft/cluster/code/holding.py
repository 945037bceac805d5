"""Taking and releasing the hold on the commands of the user's code, for both kinds of deploy."""

from collections.abc import Callable, Collection
from typing import Literal

import msgspec

from zraft.advice import Text, joined, suggest
from zraft.cluster.connect.view import ClusterView, NotYet, with_leader
from zraft.cluster.health.conditions import Statuses, backlog, leader_status, unmet
from zraft.cluster.health.failures import has_failed
from zraft.cluster.health.objects import awaited_text, is_migrating, long_entry_text
from zraft.cluster.members.leadership import NOT_LEADER
from zraft.cluster.members.membership import has_member
from zraft.cluster.restart.rolling import RestartEvent
from zraft.errors import EXIT_DATA, Steps, StorageError, Unavailable
from zraft.machine.build import Build
from zraft.machine.snapshot_checks import Finding, finding_of
from zraft.protocol.node import (
    Accepted,
    ControlFailure,
    GetClasses,
    HoldClasses,
    LoggedClasses,
    NodeStatus,
    ReleaseClasses,
)
from zraft.protocol.supervisor import ClassesReply, NodeRow
from zraft.transport.control import error_of
from zraft.transport.deadlines import Deadline

UNDO_MS = 5_000  # to release the hold of a deploy that has failed

EventKind = Literal[
    "checked", "trying", "tried", "waiting", "held", "repairing", "repaired", "released", "warning"
]


class DeployEvent(msgspec.Struct, frozen=True, kw_only=True):
    """A progress event of a deploy. Its restarts report a `RestartEvent` instead."""

    kind: EventKind
    name: str = ""
    message: str = ""
    elapsed_ms: int = 0  # of a wait: how long it has lasted
    topic: str = ""  # of a wait, as in `NotYet`


Progress = Callable[[DeployEvent | RestartEvent], None]


class TakenOver(Exception):
    """Another deploy has renewed the hold."""


class HoldingOperation:
    """The steps that `Deploy` and `ImageDeploy` share."""

    def __init__(self, cluster: ClusterView, timeout_ms: int, progress: Progress | None) -> None:
        self._cluster = cluster
        self._deadline = Deadline(timeout_ms)
        self._report = progress or (lambda _event: None)
        self._present: list[str] = []  # the members that take part
        self._builds: list[int] = []  # that were checked
        self._rollout_index = 0  # of the hold that names them; 0 below level 9
        self._warnings: list[str] = []

    def warn(self, *warnings: Text) -> None:
        """Report warnings now, and in the result."""
        for text in map(self._cluster.advisor.render, warnings):
            self._warnings.append(text)
            self._tell("warning", message=text)

    def _tell_checked(self, installed: Collection[ClassesReply], *notes: Text) -> None:
        """Report what the check has loaded, and its warnings."""
        self.warn(*dict.fromkeys(text for one in installed for text in one.warnings))
        if directories := sorted({path for one in installed for path in one.directories}):
            notes = f"loaded from {', '.join(directories)}", *notes
        self._tell("checked", message="\n".join(map(self._cluster.advisor.render, notes)))

    def _changes_on(self, name: str, checked: Build) -> str:
        """Return how a node's build differs from the checked one; empty if it does not say."""
        reply = self._cluster.ask_all([name], GetClasses())[name]
        if isinstance(reply, LoggedClasses) and reply.build:
            return Build(reply.build).changes_since(checked)
        return ""

    def _running_builds(self) -> set[str]:
        return {status.build for status in self._cluster.statuses().values() if status is not None}

    def _none_migrates(self, statuses: Statuses) -> NotYet | None:
        for status in statuses.values():
            if status is not None and is_migrating(status):
                self._deadline.on_progress()
                return _not_applied(status, "the migration")
        if leader_status(statuses) is None:  # a node is silent while SQLite sorts
            return NotYet(unmet("leader", statuses))
        return None

    def _wait_until_caught_up(self) -> None:
        """Wait for members that lag, while commands still run. A hold would wait for them too.

        Find the members again afterwards, because one may have failed meanwhile.
        """
        leader = self._cluster.wait_for_leader(self._deadline)

        @with_leader
        def have_caught_up(current: NodeStatus, statuses: Statuses) -> NotYet | None:
            for status in filter(None, map(statuses.get, self._present)):
                if not follows(status, current):  # cut off since, so it would never catch up
                    continue
                # One that has the new code already may fall behind again at each command.
                lags = backlog(status) and status.build == leader.build
                is_behind = status.applied < leader.applied or lags
                if is_behind and not is_half_replaced(status, leader):
                    return NotYet(f"{status.name} is catching up; no command is held yet")
            return None

        self._watch(have_caught_up, self._deadline, "the members did not catch up")
        self._deadline.on_progress()

    def _hold(self) -> None:
        """Take over the hold, and wait until the code of each running member may change."""
        accepted: Accepted | None = None

        @with_leader
        def held(leader: NodeStatus, statuses: Statuses) -> NotYet | None:
            nonlocal accepted
            is_over = accepted and leader.applied >= accepted.index and leader.hold is None
            if accepted is None or accepted.term != leader.term or is_over:
                reply = self._send(leader, HoldClasses(self._builds))
                if isinstance(reply, NotYet):
                    return reply
                accepted = reply
            if leader.hold is None or leader.applied < accepted.index:
                return _not_applied(leader, "the hold")
            self._rollout_index = accepted.index if leader.hold.rollout_index else 0
            return self._all_are_ready(statuses)

        self._watch(held, self._deadline, "the commands were not held")

    def _all_are_ready(self, statuses: Statuses) -> NotYet | None:
        leader = leader_status(statuses)
        if leader is None:
            return NotYet(unmet("leader", statuses))
        if leader.hold is None:
            return None
        check_snapshots(statuses, self._present)
        gone = self._cluster.need_help(statuses, self._deadline)
        for name in self._present:
            status = statuses.get(name)
            if name in gone or is_half_replaced(status, leader):
                continue
            if status is None and needs_start(self._cluster.table()[name]):
                continue
            hold = None if status is None else status.hold
            is_same = hold is not None and hold.index == leader.hold.index
            if not (
                hold and is_same and hold.is_ready and hold.rollout_index >= self._rollout_index
            ):
                return NotYet(f"{name} has not taken its snapshot")
        return None

    def _warn_of_snapshots(self) -> None:
        answers = filter(None, self._cluster.statuses().values())
        for why in sorted({status.snapshot_warning for status in answers} - {""}):
            self.warn(f"the state machine's snapshot is not known to be whole: {why}")

    def _release(self, deadline: Deadline, *, gives_up: bool = False) -> NodeStatus:
        accepted: Accepted | None = None  # the leader's log may end in a hold that is not applied

        @with_leader
        def released(leader: NodeStatus, statuses: Statuses) -> NodeStatus | NotYet:
            nonlocal accepted
            if leader.hold and leader.hold.rollout_index > self._rollout_index > 0:
                raise TakenOver
            if is_migrating(leader):
                deadline.on_progress()
                return _not_applied(leader, "the release")
            if accepted is None or accepted.term != leader.term or leader.hold is not None:
                reply = self._send(leader, ReleaseClasses(gives_up))
                if isinstance(reply, NotYet):
                    return reply
                accepted = reply
            if leader.hold is None and leader.applied >= accepted.index:
                return leader
            return _not_applied(leader, "the release")

        return self._watch(released, deadline, "the commands were not released")

    def _send(self, leader: NodeStatus, request: HoldClasses | ReleaseClasses) -> Accepted | NotYet:
        """Send a request; return the leader's consent, or why the request has to be repeated."""
        reply = self._cluster.ask_all([leader.name], request)[leader.name]
        if isinstance(reply, Accepted):
            return reply
        if not isinstance(reply, ControlFailure):
            return NotYet(f"{leader.name} does not answer")
        if reply.passes or reply.code == NOT_LEADER:
            return NotYet(f"{reply.message}: {reply.why}" if reply.why else reply.message)
        raise error_of(reply)

    def _watch[T](
        self, until: Callable[[Statuses], T | NotYet], deadline: Deadline, failure: str
    ) -> T:
        began_ms = deadline.elapsed_ms

        def report_waiting(wait: NotYet) -> None:
            self._tell_waiting(wait, deadline.elapsed_ms - began_ms)

        def check(statuses: Statuses) -> T | NotYet:
            if leader_status(statuses) is None:
                self._cluster.check_leader_is_possible(statuses, deadline)
            for status in filter(None, statuses.values()):
                if status.awaited_voters:
                    why = self._cluster.advisor.render(joined(". ", awaited_text(status)))
                    raise Unavailable("the nodes wait for a voter", why=why)
            return until(statuses)

        return self._cluster.watch(check, deadline, failure, waiting=report_waiting)

    def _tell(self, kind: EventKind, name: str = "", message: str = "") -> None:
        self._report(DeployEvent(kind=kind, name=name, message=message))

    def _tell_waiting(self, wait: NotYet, ms: int) -> None:
        self._report(DeployEvent(kind="waiting", message=wait.why, topic=wait.topic, elapsed_ms=ms))


def _not_applied(node: NodeStatus, what: str) -> NotYet:
    if node.running_entry and (running := long_entry_text(node)):
        return NotYet(f"{node.name} {running}", topic=f"{node.name} {node.running_entry.index}")
    return NotYet(f"{node.name} has not applied {what}")


def needs_start(row: NodeRow) -> bool:
    """Return whether a node has failed for a cause that other code may remove."""
    has_lost_data = row.last_exit is not None and row.last_exit.code == EXIT_DATA
    return has_failed(row) and row.state != "foreign" and not has_lost_data


def follows(status: NodeStatus | None, leader: NodeStatus) -> bool:
    """Return whether a node answers, and knows this leader."""
    return status is not None and (status.leader, status.term) == (leader.name, leader.term)


def is_half_replaced(status: NodeStatus | None, leader: NodeStatus) -> bool:
    """Return whether a node has a new directory that the log does not name yet."""
    return status is not None and not has_member(leader, status.member_id)


def check_snapshots(statuses: Statuses, names: Collection[str]) -> None:
    """Raise StorageError if one of these nodes cannot take the snapshot of a hold."""
    for name in names:
        status = statuses.get(name)
        failure = "" if status is None else status.snapshot_failure
        if failure and finding_of(failure) is not Finding.DOUBTFUL:
            try_: Steps = "once that is mended: " + suggest("snapshot take", name)
            if finding_of(failure) is Finding.LOSSY:  # only the log has the state
                # The log is replayed, so other results or another digest() would stop every node.
                try_ = (
                    "go back to the running code, and mend only snapshot() and restore()",
                    "if they leave out only a cache, let snapshot() return at least one byte",
                    "then "
                    + suggest("cluster down")
                    + ", and up again; then deploy your other edits",
                )
            raise StorageError(
                f"{name} cannot take the snapshot that a deploy needs",
                why=failure,
                try_=try_,
            )
