"""The `deploy` operation: change the code of a running cluster, and none of its past results.

    check ─▶ trial ─▶ hold ─▶ repair ─▶ rolling restart ─▶ release

During the hold, no command of the user's code enters the log, and each node compacts its log
through the hold. So the new code never runs an old command, and never runs beside the old code.

The only state of a deploy is the hold, which is in the log. From level 9 on, it names the builds
that were checked, and counts only processes that begin after it. Each deploy takes the hold over,
so another one finishes or undoes a deploy that was killed, from any host.

A node that is down for its code is started under the hold, and gets a snapshot if it cannot run its
log. It is replaced by a new member if that fails, or if it has diverged: its own snapshot may then
be wrong.
"""

import contextlib
from collections.abc import Callable, Collection

from zraft.advice import Text, suggest
from zraft.cluster.code.holding import (
    UNDO_MS,
    HoldingOperation,
    Progress,
    TakenOver,
    check_snapshots,
    follows,
    is_half_replaced,
    needs_start,
)
from zraft.cluster.code.preflight import (
    AskHosts,
    check_deploy,
    check_hosts,
    compare_hosts,
    compare_working_copy,
)
from zraft.cluster.connect.view import ClusterView, NotYet
from zraft.cluster.health.conditions import (
    Statuses,
    has_stable_members,
    leader_status,
    may_recover,
    members,
)
from zraft.cluster.health.failures import (
    cannot_replay,
    has_diverged,
    has_failed,
    has_stopped_for_its_code,
    needs_rescue,
    start_commands,
    why_not_serving,
)
from zraft.cluster.health.objects import object_states
from zraft.cluster.health.quorum import Electorate, missing_links
from zraft.cluster.members.membership import MemberResult
from zraft.cluster.restart.rolling import ActFunction, RollingRestart
from zraft.errors import ConfigError, ControlError, Unavailable, ZraftError
from zraft.machine.build import Build
from zraft.protocol.node import NodeStatus
from zraft.protocol.results import Result
from zraft.protocol.supervisor import CheckClasses, ClassesReply, NodeRow
from zraft.transport.control import error_of
from zraft.transport.deadlines import Deadline, IdleTimeout

GRACE_MS = IdleTimeout(10_000)  # for members that are starting, as after a killed deploy
_DEPLOY = suggest("cluster deploy")


class DeployResult(Result, tag="zraft.cluster.deploy/1", kw_only=True):
    """The result of a deploy."""

    restarted: list[str]
    repaired: list[str]
    absent: list[str]  # members that were down, and get the new code at their next start
    is_held: bool  # the commands still wait, as was asked for
    held_ms: int  # at most this long
    failed_migrations: list[str]  # as sentences; with no node restarted, they failed on a copy
    warnings: list[str]
    elapsed_ms: int


Replace = Callable[[str, bool, int], MemberResult]
"""Replaces a node, given its name, whether it is a learner, and a timeout."""
Trial = Callable[[NodeStatus, int, int], list[str]]
"""`try_migrations`, given the leader, the shape of the classes, and a timeout."""


class Deploy(HoldingOperation):
    """One deploy. Use `Cluster.deploy`."""

    def __init__(
        self,
        cluster: ClusterView,
        *,
        ask: AskHosts,
        act: ActFunction,
        replace: Replace,
        trial: Trial,
        timeout_ms: int,
        progress: Progress | None = None,
    ) -> None:
        super().__init__(cluster, timeout_ms, progress)
        self._ask = ask
        self._act = act
        self._replace = replace
        self._trial = trial
        self._checked = Build({})
        self._grace = Deadline(GRACE_MS)  # it begins again when there is a leader
        self._absent: list[str] = []
        self._stopped: set[str] = set()  # those that may run the new code by now
        self._restarted: list[str] = []
        self._repaired: list[str] = []

    def run(self, *, hold_only: bool) -> DeployResult:
        """See `Cluster.deploy`."""
        leader, installed = self._check(hold_only=hold_only)
        if leader.hold is None and not hold_only:
            if failures := self._try_migrations(leader, installed[0]):
                return self._result(failures)
            self._wait_until_caught_up()
            leader = self._find_members(hold_only=False)  # both may have taken long
        for name in sorted(members(leader, self._cluster.statuses()) - {*self._present}):
            self._leave_out(name)
        was_held = leader.hold is not None
        held_since_ms = self._deadline.elapsed_ms - (leader.hold.elapsed_ms if leader.hold else 0)
        try:
            self._hold()
            self._tell("held")
            self._warn_of_snapshots()
            self._repair()
            if not hold_only:
                leader = self._roll_out()
                self._tell("released")
        except (ZraftError, KeyboardInterrupt) as error:
            is_released = not was_held and self._undo_hold()
            if isinstance(error, ZraftError) and not is_released:
                error.advice += ("commands may still be held; to finish: " + _DEPLOY,)
            if isinstance(error, ZraftError):
                error.advice += self._repair_advice()
            raise
        held_ms = self._deadline.elapsed_ms - held_since_ms
        if not hold_only and not leader.failed_migrations:
            for state in object_states(self._cluster.statuses()):
                if state.is_waiting and not self._absent:
                    self.warn(state.text)
        failures = [] if hold_only else leader.failed_migrations
        return self._result(failures, is_held=hold_only, held_ms=held_ms)

    def _result(
        self, failures: list[str], *, is_held: bool = False, held_ms: int = 0
    ) -> DeployResult:
        return DeployResult(
            ok=not failures,
            restarted=self._restarted,
            repaired=self._repaired,
            absent=self._absent,
            is_held=is_held,
            held_ms=held_ms,
            failed_migrations=failures,
            warnings=self._warnings,
            elapsed_ms=self._deadline.elapsed_ms,
        )

    # The checks

    def _check(self, *, hold_only: bool) -> tuple[NodeStatus, list[ClassesReply]]:
        """Refuse a deploy that could not end well. Return the leader, and what the hosts have."""
        self._revive_quorum()
        self._cluster.wait_for_leader(self._deadline)
        # A restart would begin the migration of an earlier deploy again. Also, the code has to
        # fit the version that the migration puts in force.
        self._watch(self._none_migrates, self._deadline, "an earlier deploy has not ended")
        self._grace = Deadline(GRACE_MS)
        self._wait_for_late_members()
        leader = self._find_members(hold_only=hold_only)
        found = check_deploy(self._cluster, self._ask, leader.name, self._present)
        installed = [] if hold_only else [*found.values()]  # a mere hold needs no common code
        if installed:
            self._checked = Build(installed[0].build)
            self._builds = sorted({Build(one.build).fingerprint for one in installed})
            self.warn(*compare_hosts(found), *compare_working_copy(self._checked))
        self._deadline.on_progress()
        self._tell_checked(installed, *self._notes_if_unchanged())
        return leader, installed

    def _notes_if_unchanged(self) -> list[Text]:
        """Without an edit, the user may expect the deploy to apply something that it cannot."""
        if self._running_builds() != {f"{build:014x}" for build in self._builds}:
            return []
        return [
            "no code has changed; the nodes restart, and read files such as .env again",
            "a variable that their supervisor has wins over such a file; while that process runs,",
            "neither this command's environment variables nor a switched symlink reach them",
            "for a shell's variable: " + suggest("cluster down") + ", and up with it",
            "under systemd: set it in the service, reload that on each host, and deploy",
            "for another directory, " + suggest("cluster up --object MODULE:CLASS", on="that host"),
        ]

    def _wait_for_late_members(self) -> None:
        with contextlib.suppress(Unavailable):  # then those members count as down
            self._cluster.watch(self._all_have_started, self._grace, "not all have started")

    def _find_members(self, *, hold_only: bool) -> NodeStatus:
        """Find those that take part, and refuse if they cannot. Return the leader."""
        while True:
            self._cluster.wait_for_leader(self._deadline)
            statuses, rows = self._cluster.overview()
            leader = leader_status(statuses)
            none_is_late = self._grace.over or self._all_have_started(statuses) is None
            if leader is not None and none_is_late:
                break
            if leader is None and self._deadline.over:
                raise Unavailable(
                    "the leader keeps changing; nothing was changed",
                    try_=suggest("cluster status"),
                )
            with self._deadline.paused():  # one that was cut off just now takes the whole grace
                self._wait_for_late_members()  # after a new election, they would seem absent
        _check_has_code(leader)
        names = [name for name in statuses if name in members(leader, statuses)]
        self._present = [
            name
            for name in names
            if follows(statuses[name], leader)
            or is_half_replaced(statuses[name], leader)
            or needs_start(rows[name])
        ]
        absent = [name for name in names if name not in self._present]
        if leader.hold is None and not hold_only:  # else commands wait already, or nothing stops
            self._check_quorum(leader, [rows[name] for name in absent])
            for voters in Electorate.of(leader).sets:
                self._check_links([*voters])
        check_snapshots(statuses, self._present)
        return leader

    def _try_migrations(self, leader: NodeStatus, installed: ClassesReply) -> list[str]:
        """Try a migration that converts rows on a copy; return its failures."""
        if not installed.is_ahead:
            return []
        self._tell("trying")
        try:
            with self._deadline.paused():
                failures = self._trial(leader, installed.shape, self._deadline.timeout_ms)
        except ZraftError as error:
            why = ": ".join(filter(None, [error.what, error.why]))
            self.warn(f"the migration was not tried on a copy, because {why}")
            return []
        if not failures:
            self._tell("tried")
        return failures

    def _revive_quorum(self) -> None:
        """Without a leader, start the nodes that have failed: their code may be mended by now."""
        statuses, rows = self._cluster.overview()
        failed = [name for name, row in rows.items() if needs_start(row)]
        # One that has diverged could win the election, and then outvote the last sound database.
        if failed and leader_status(statuses) is None and not needs_rescue(statuses, rows):
            check_hosts(self._cluster, self._ask, CheckClasses(), failed)
            self._act("restart", failed, timeout_ms=self._deadline.step_ms)
            self._deadline.on_progress()

    def _check_quorum(self, leader: NodeStatus, absent: list[NodeRow]) -> None:
        """Refuse a deploy whose restarts would lose the quorum. A sole voter has no choice."""
        tally = Electorate.of(leader).tally(self._present)
        if len(tally.voters) == 1 or tally.margin > 0:
            return
        down = [row for row in absent if row.name in tally.voters]
        why = f"{tally.have} of {len(tally.voters)} voters run, and {tally.need} must stay up"
        hosts = self._cluster.file.hosts
        silent = [row.name for row in down if row.state == "unknown" and row.name in hosts]
        supervised = {row.name: row for row in down if row.name not in silent}
        spare: list[Text] = [
            suggest("cluster up", on=host) for host in sorted({hosts[n] for n in silent})
        ]
        spare += start_commands(supervised, supervised)
        raise Unavailable(
            "restarting a node would lose the quorum; nothing was changed",
            why="\n".join([why, *map(why_not_serving, down)]),
            try_=(
                *(spare or [suggest("node add", note="a third voter")]),
                "or let keys and locks pause too: "
                + _DEPLOY.with_flags("--hold")
                + " && "
                + _DEPLOY,
            ),
        )

    def _check_links(self, voters: list[str]) -> None:
        """Refuse if the others cannot talk while a voter restarts: the hold would not end."""

        def are_linked(statuses: Statuses) -> NotYet | None:
            if leader_status(statuses) is None:  # a silent node would count as linked
                return NotYet("there is no leader")
            for name in voters:
                if missing := missing_links(voters, {*self._present} - {name}, statuses):
                    return NotYet(f"{missing}, so restarting {name} would lose the quorum")
            return None

        failure = "nothing was changed, because the voters did not connect"
        self._cluster.watch(are_linked, Deadline(int(GRACE_MS)), failure)

    def _leave_out(self, name: str) -> None:
        self._absent.append(name)
        start = suggest("node start", name)
        self.warn(f"{name} is down or cut off; install the new code there, then: " + start)

    def _all_have_started(self, statuses: Statuses) -> NotYet | None:
        leader = leader_status(statuses)
        if leader is None or not has_stable_members(leader):
            return NotYet("there is no leader, or the members are changing")
        late = {*leader.joining}
        for name in members(leader, statuses):
            status = statuses.get(name)
            if not (follows(status, leader) or is_half_replaced(status, leader)):
                late.add(name)
        rows = self._cluster.table() if late else {}
        for name in late & rows.keys():
            if rows[name].state != "unknown" and may_recover(rows[name], GRACE_MS):
                return NotYet(f"{name} is starting")
        return None

    # The steps

    def _repair(self) -> None:
        leader = self._cluster.wait_for_leader(self._deadline)
        statuses, rows = self._cluster.overview()
        for name in [*self._present]:
            must_replace = is_half_replaced(statuses[name], leader) or has_diverged(rows[name])
            if not (must_replace or needs_start(rows[name])):
                continue
            self._tell("repairing", name)
            self._stopped.add(name)
            try:
                must_replace = must_replace or not self._try_start(name)
            except ZraftError:
                self._present.remove(name)
                has_spare = Electorate.of(leader).margin(self._present) > 0
                if has_stopped_for_its_code(rows[name]) or not has_spare:
                    raise
                self._leave_out(name)  # its host has failed, and not the code
                continue
            self._finish_repair(name, leader, must_replace=must_replace)

    def _finish_repair(self, name: str, leader: NodeStatus, *, must_replace: bool) -> None:
        message = ""
        if must_replace:
            is_learner = name in leader.learners and name not in leader.joining
            data = self._replace(name, is_learner, self._deadline.step_ms).data
            message = f"it is a new member, and its old directory is {data or 'set aside'}"
        self._deadline.on_progress()
        self._repaired.append(name)
        self._tell("repaired", name, message)

    def _try_start(self, name: str) -> bool:
        """Start a node, which is enough if the edit was undone; False if its log stops it again."""
        restart = RollingRestart(
            self._cluster, self._act, self._deadline.step_ms, names=[name], is_held=True
        )
        (result,) = restart.run().results
        if result.failure is None:
            return True
        if cannot_replay(self._cluster.table()[name].last_exit):
            return False
        raise error_of(result.failure)

    def _roll_out(self) -> NodeStatus:
        """Restart the members and release the commands; return the leader."""
        try:
            self._restart()
            self._check_started(self._present)
            leader = self._release(self._deadline)
        except TakenOver:
            self.warn("another deploy has taken over; this one waits for it")
            leader = self._watch(_has_no_hold, self._deadline, "the other deploy has not ended")
            self._check_started(self._present)
        return leader

    def _restart(self) -> None:
        def before_stop(names: list[str]) -> None:
            if self._rollout_index:
                self._watch(self._all_are_ready, self._deadline, "the commands were not held")
            else:
                # At level 8, the leader releases when the members that answer share any new build.
                self._hold()
            self._check_started([result.name for result in restart.results])
            self._stopped.update(names)

        # A repaired node began without the hold in its log, so the leader does not count it.
        restart = RollingRestart(
            self._cluster,
            self._act,
            self._deadline.step_ms,
            self._report,
            names=self._present if self._rollout_index else {*self._present} - self._stopped,
            before_stop=before_stop,
            is_held=True,
        )
        try:
            restart.run()
        finally:
            done = (result.name for result in restart.results if result.failure is None)
            self._restarted = [name for name in done if name not in self._repaired]
        for result in restart.results:
            if result.failure is not None:
                raise error_of(result.failure)
        self._deadline.on_progress()

    def _check_started(self, names: Collection[str]) -> None:
        """Raise unless these nodes run the code that was checked, and the hold is still ours."""
        answers = [status for status in self._cluster.statuses().values() if status is not None]
        if any(one.hold and one.hold.rollout_index > self._rollout_index > 0 for one in answers):
            raise TakenOver
        builds = {f"{build:014x}" for build in self._builds}
        if others := [one.name for one in answers if one.name in names and one.build not in builds]:
            why = "the code was changed meanwhile, or it imports other modules at each start"
            if changes := self._changes_on(others[0], self._checked):
                why = f"compared with the check, on {others[0]} {changes}\n{why}"
            raise ConfigError(
                f"{', '.join(others)} started other code than this deploy has checked",
                why=why,
                try_=(
                    "remove the cause, such as a thread that imports, or a conditional import",
                    "to deploy what is installed now: " + _DEPLOY,
                ),
            )

    def _undo_hold(self) -> bool:
        """Release the commands if only the old code runs; return whether that was done."""
        with contextlib.suppress(ZraftError, TakenOver):
            rows = self._cluster.table()
            if all(name in rows and has_failed(rows[name]) for name in self._stopped):
                self._release(Deadline(UNDO_MS), gives_up=True)
                return True
        return False

    def _repair_advice(self) -> tuple[Text, ...]:
        """A node may learn only at its restart that it has diverged. The next deploy repairs it."""
        with contextlib.suppress(ZraftError):
            statuses, rows = self._cluster.overview()
            names = [name for name, row in rows.items() if has_diverged(row)]
            if names and not needs_rescue(statuses, rows):
                return (f"to replace {', '.join(names)} and go on: " + _DEPLOY,)
        return ()


def _has_no_hold(statuses: Statuses) -> NodeStatus | NotYet:
    leader = leader_status(statuses)
    return NotYet("the commands are held") if leader is None or leader.hold else leader


def _check_has_code(leader: NodeStatus) -> None:
    if not leader.build:
        raise ControlError(
            "there is nothing to deploy",
            why="the nodes run no class and no state machine of yours",
            try_=suggest("cluster restart", note="also loads classes that you have added"),
        )
