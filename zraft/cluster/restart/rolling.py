"""Restarting all nodes of a cluster: rolling, without an outage, or simultaneously.

Rolling: followers restart first. The leader is last, and transfers leadership before it stops. A
node stops only while the others are a majority of the voters, and only after the previous one
follows the leader again and has settled what was committed when it came back. If a restarted node
exits, as it does when its code computes other results, no further node is stopped. After Ctrl-C,
every node is running or starting.

Under the hold of a deploy, commands wait for the restarts. So as many nodes restart together as the
quorum can spare, and a node that it cannot spare restarts too, unless another voter is on its way.

Simultaneous: every node gets SIGKILL, then all are started. Every acknowledged write must survive.
"""

import contextlib
from collections.abc import Callable, Collection, Iterable, Sequence
from functools import partial
from typing import Any, Literal, Protocol, Self

import msgspec

from zraft.advice import Text, suggest
from zraft.cluster.checks.gateways import check_tls_files
from zraft.cluster.connect.supervisors.record import rows_without_supervisor
from zraft.cluster.connect.view import ClusterView, NotYet, with_leader
from zraft.cluster.health.conditions import (
    Statuses,
    catch_up_index,
    leader_status,
    leadership,
    may_recover,
    preparation_text,
    settled_index,
    unmet,
)
from zraft.cluster.health.failures import has_failed, revival_advice
from zraft.cluster.health.objects import is_migrating, long_entry_text
from zraft.cluster.health.quorum import Electorate, awaiting_snapshot
from zraft.cluster.members.leadership import transfer
from zraft.cluster.restart.catchup import late_failure, wait_for_replay
from zraft.cluster.restart.lost_files import check_files
from zraft.errors import NotRunning, ZraftError
from zraft.protocol.node import NodeStatus
from zraft.protocol.results import Result
from zraft.protocol.supervisor import ALIVE, Action, ActionResult
from zraft.transport.deadlines import Deadline

TRANSFER_MS = 5_000
KILLED_FOR_MS = 1  # the supervisor undoes a timed kill, even if this process is gone by then


class RestartEvent(msgspec.Struct, frozen=True, kw_only=True):
    """A progress event of a restart. `handover_ms`: from the request to the new leader."""

    kind: Literal["waiting", "transferred", "not-transferred", "stopping", "caught-up"]
    name: str
    leader: str | None = None
    term: int | None = None
    handover_ms: int | None = None
    entries: int | None = None
    elapsed_ms: int = 0
    message: str = ""
    advice: tuple[Text, ...] = ()  # for a wait that will not end without help


class RestartedNode(msgspec.Struct):
    """A node's new process."""

    name: str
    pid: int | None
    incarnation: int | None


class RestartResult(Result, tag="zraft.cluster.restart/1", kw_only=True):
    """The result of a restart."""

    rolling: bool
    restarted: list[str]  # they run again, although perhaps their etcd gateways do not
    left: list[str] = msgspec.field(default_factory=list)  # after a node that has failed
    leader: str | None
    term: int | None
    handovers_ms: list[int] = msgspec.field(default_factory=list)
    elapsed_ms: int
    nodes: list[RestartedNode]
    results: list[ActionResult]  # with the failures

    not_in_json = ("results",)

    @classmethod
    def of(
        cls, results: list[ActionResult], leader: NodeStatus | None, elapsed_ms: int, **fields: Any
    ) -> Self:
        """Return the result of these actions."""
        done = [one for one in results if one.failure is None or one.changed]
        return cls(
            ok=not fields.get("left") and all(one.failure is None for one in results),
            restarted=[one.name for one in done],
            leader=None if leader is None else leader.name,
            term=None if leader is None else leader.term,
            elapsed_ms=elapsed_ms,
            nodes=[RestartedNode(one.name, one.pid, one.incarnation) for one in done],
            results=results,
            **fields,
        )


Progress = Callable[[RestartEvent], None]


class ActFunction(Protocol):
    """The signature of `Cluster.act`."""

    def __call__(
        self,
        action: Action,
        names: Sequence[str],
        *,
        for_ms: int | None = None,
        timeout_ms: int,
    ) -> list[ActionResult]:
        """Return one result per name."""
        ...


class _NodeExited(Exception):
    """A restarted node has exited, and its result now says so."""


class RollingRestart:
    """One rolling restart. `results` has what was done, also when `run` raises."""

    def __init__(
        self,
        cluster: ClusterView,
        act: ActFunction,
        timeout_ms: int,
        progress: Progress | None = None,
        *,
        names: Collection[str] | None = None,
        before_stop: Callable[[list[str]], None] | None = None,
        is_held: bool = False,
    ) -> None:
        """Select the nodes to restart; those that were stopped on purpose stay down.

        Args:
            names: restart only these.
            before_stop: is called with the nodes that stop next, and may wait or raise.
            is_held: a deploy holds the commands.

        Raises:
            ConfigError: an etcd gateway of this host could not start again.
            ForeignDataError: a node has lost a file that its start needs.
        """
        self._cluster = cluster
        self._act = act
        self._deadline = Deadline(timeout_ms)
        self._report = progress or (lambda _event: None)
        self._before_stop = before_stop
        self._is_held = is_held
        rows = cluster.table()
        self.left = [name for name, row in rows.items() if row.desired != "down"]
        if names is not None:
            self.left = [name for name in self.left if name in names]
        # A node that has failed goes first. It may fail again, and then the others must not stop.
        self.left.sort(key=lambda name: not has_failed(rows[name]))
        _check_can_start(cluster, self.left)
        self.results: list[ActionResult] = []
        self.handovers_ms: list[int] = []

    def run(self) -> RestartResult:
        """Restart all; return when the last one has caught up. Stops at a node that fails.

        Raises:
            Unavailable: no leader, no quorum without the next node, or not in time (exit 6).
            SupervisorError: no supervisor in time (exit 75).
        """
        with contextlib.suppress(_NodeExited):
            self._restart_each()
        return RestartResult.of(
            self.results,
            leader_status(self._cluster.statuses()),
            self._deadline.elapsed_ms,
            rolling=True,
            left=self.left,
            handovers_ms=self.handovers_ms,
        )

    def _restart_each(self) -> None:
        while self.left:
            names = self._wait_until_dispensable(self._next())
            if self._before_stop is not None:
                self._before_stop(names)
            for name in names:
                self._report(RestartEvent(kind="stopping", name=name))
            results = self._act("restart", names, timeout_ms=self._deadline.step_ms)
            self._deadline.on_progress()
            self.results += results
            self.left[:] = [name for name in self.left if name not in names]
            if any(result.failure is not None for result in results):
                return  # do not take down a further node
            for name in names:
                self._wait_until_caught_up(name)

    def _next(self) -> str:
        """Return the next node: the leader only when it is the last one, and no longer leads."""
        leader = self._cluster.wait_for_leader(self._deadline)
        others = [name for name in self.left if name != leader.name]
        if others:
            return others[0]
        if len(leader.voters or self._cluster.file.names) > 1:
            self._hand_over(leader)
        return leader.name

    def _hand_over(self, leader: NodeStatus) -> None:
        """Transfer leadership. If that fails, the leader tries again when it stops."""
        timeout_ms = min(TRANSFER_MS, self._deadline.left_ms)
        try:
            done = transfer(self._cluster, "", timeout_ms, wait=True)
        except ZraftError as error:
            self._report(RestartEvent(kind="not-transferred", name=leader.name, message=error.what))
            return
        if done.handover_ms is not None:
            self.handovers_ms.append(done.handover_ms)
        self._report(
            RestartEvent(
                kind="transferred",
                name=leader.name,
                leader=done.leader,
                term=done.term,
                handover_ms=done.handover_ms,
            )
        )

    def _wait_until_dispensable(self, name: str) -> list[str]:
        """Wait until the other voters are a majority; return this node, and any that may join."""
        began_ms = self._deadline.elapsed_ms
        names = [name]

        def dispensable(statuses: Statuses) -> NotYet | None:
            found = leadership(statuses)
            leader = leader_status(statuses)
            if found is None or leader is None:
                return NotYet(unmet("leader", statuses))
            electorate = Electorate.of(leader, self._cluster.file.names)
            voters = {*electorate.voters, *electorate.outgoing}
            available = {found.leader, *found.followers} & voters - {name}
            available -= {*awaiting_snapshot(leader)}
            if self._is_held:
                for other in self.left:
                    is_spare = electorate.is_quorum(available - {other})
                    if is_spare and other in found.followers and other != name:
                        names.append(other)
                        available.discard(other)
            if name not in voters or len(voters) == 1 or electorate.is_quorum(available):
                return None
            if self._is_held and not self._expects_any(voters - available - {name}, statuses):
                return None
            short = {*electorate.tally(available).voters}
            why = f"without {name} only {_names(available & short)} of {len(short)} voters"
            missing = short - available - {name}
            down = missing & self._cluster.need_help(statuses, self._deadline)
            try_ = revival_advice(down, self._cluster.table()) if down else ()
            return NotYet(f"{why} (not ready: {_names(missing)})" if missing else why, try_=try_)

        self._watch(
            dispensable,
            try_=suggest("node restart", name, note="only if writes may stop until it is back"),
            waiting=partial(self._report_waiting, name, began_ms),
        )
        return names

    def _expects_any(self, missing: set[str], statuses: Statuses) -> bool:
        """Return whether one of these nodes takes part in the restart, and may come back."""
        taking_part = {*self.left, *(result.name for result in self.results)}
        return bool(missing & taking_part - self._cluster.need_help(statuses, self._deadline))

    def _report_waiting(self, name: str, began_ms: int, wait: NotYet) -> None:
        ms = self._deadline.elapsed_ms - began_ms
        self._report(
            RestartEvent(
                kind="waiting", name=name, elapsed_ms=ms, message=wait.why, advice=wait.try_
            )
        )

    def _wait_until_caught_up(self, name: str) -> None:
        began_ms = self._deadline.elapsed_ms
        goal: int | None = None

        @with_leader
        def caught_up(leader: NodeStatus, statuses: Statuses) -> NotYet | None:
            nonlocal goal
            status = statuses.get(name)
            goal = catch_up_index(leader) if goal is None else goal
            if status is None:
                return NotYet(f"{name} does not answer")
            if status.applied < goal and (running := long_entry_text(status)):
                wait = NotYet(f"{name} {running}")
                self._report_waiting(name, began_ms, wait)
                if is_migrating(status):  # the leader begins it once the last node has the new code
                    self._deadline.on_progress()
                return wait
            if status.leader != leader.name or status.applied < goal:
                if preparing := preparation_text(statuses):
                    self._report_waiting(name, began_ms, NotYet(preparing))
                return NotYet(f"{name} has applied {status.applied} of {goal} entries")
            if settled_index(status) < goal:
                return NotYet(f"{name} is comparing its results with those of the others")
            return None

        self._watch(caught_up, try_=suggest("node restart", name, note="one at a time"))
        elapsed_ms = self._deadline.elapsed_ms - began_ms
        self._report(RestartEvent(kind="caught-up", name=name, elapsed_ms=elapsed_ms))

    def _watch(
        self,
        until: Callable[[Statuses], NotYet | None],
        try_: Text,
        waiting: Callable[[NotYet], None] | None = None,
    ) -> None:
        def check(statuses: Statuses) -> NotYet | None:
            is_silent = self._check_restarted(statuses)
            if self._is_held and leader_status(statuses) is None:
                self._cluster.check_leader_is_possible(statuses, self._deadline)
            return is_silent or until(statuses)

        done = [result.name for result in self.results]
        self._cluster.watch(
            check,
            self._deadline,
            f"only {_names(done)} restarted" if done else "no node restarted",
            try_=(suggest("cluster status"), try_),
            waiting=waiting,
        )

    def _check_restarted(self, statuses: Statuses) -> NotYet | None:
        """Wait for a restarted node that is silent: it may be about to exit.

        Raises:
            _NodeExited: it has exited, and its supervisor will not start it again.
        """
        silent = [result for result in self.results if statuses.get(result.name) is None]
        rows = self._cluster.table() if silent else {}
        for result in silent:
            row = rows.get(result.name)
            if row is None:  # it was removed
                continue
            if row.state not in ALIVE and not may_recover(row, self._deadline.left_ms):
                failure = late_failure(self._cluster, row)
                failed = msgspec.structs.replace(result, changed=False, failure=failure)
                self.results[self.results.index(result)] = failed
                raise _NodeExited
            if row.desired == "up" and row.state != "unknown":
                return NotYet(f"{result.name} does not answer")
        return None


def check_not_stopped(cluster: ClusterView) -> None:
    """Refuse to restart a cluster all of whose nodes were stopped on purpose (exit 3)."""
    own = rows_without_supervisor(cluster.directory, cluster.file)  # first, because it asks no host
    if all(row.desired == "down" for row in own.values()) and all(
        row.desired == "down" for row in cluster.table().values()
    ):
        what = f'cluster "{cluster.name}" is stopped; no node was restarted'
        raise NotRunning(what, try_=suggest("cluster up"))


def _check_can_start(cluster: ClusterView, names: Sequence[str]) -> None:
    """Refuse to stop nodes that have lost files, or gateways whose TLS files are unusable."""
    if any(cluster.file.member(name) is not None for name in names):
        check_tls_files(cluster.file)
    check_files(cluster, names)


def _names(names: Iterable[str]) -> str:
    return ", ".join(sorted(names)) or "none"


def kill_and_restart_all(cluster: ClusterView, act: ActFunction, timeout_ms: int) -> RestartResult:
    """SIGKILL every node that should be running, start them all, and wait until they serve.

    Raises:
        ConfigError: an etcd gateway of this host could not start again.
        ForeignDataError: a node has lost a file that its start needs.
        Unavailable: no leader in time, or the log was not applied.
    """
    deadline = Deadline(timeout_ms)
    names = [name for name, row in cluster.table().items() if row.desired == "up"]
    _check_can_start(cluster, names)
    killed = act("kill", names, for_ms=KILLED_FOR_MS, timeout_ms=timeout_ms)
    names = [result.name for result in killed if result.failure is None]
    results = act("start", names, timeout_ms=deadline.step_ms) if names else []
    deadline.on_progress()
    failed = [result for result in [*killed, *results] if result.failure is not None]
    leader = None if failed else cluster.wait_for_leader(deadline)
    if leader is not None:
        statuses = wait_for_replay(cluster, leader, names, deadline, lambda _status, _text: None)
        leader = leader_status(statuses) or leader
    results = [*(one for one in killed if one.failure is not None), *results]
    return RestartResult.of(results, leader, deadline.elapsed_ms, rolling=False)
