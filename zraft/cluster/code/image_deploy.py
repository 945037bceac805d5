"""The two halves of a deploy whose restarts a platform does, such as Compose or Kubernetes.

    check ─▶ trial ─▶ hold ─▶ trial again     the platform restarts the nodes     finish

Both run in the new *image*: a process that has the new code, while the hosts need not. The hold
names that build, so the leader ends it once the members have restarted with it.
"""

import contextlib
from collections.abc import Callable, Mapping

import msgspec

from zraft import clock
from zraft.advice import joined, suggest
from zraft.cluster.code.checks import run_check
from zraft.cluster.code.holding import (
    UNDO_MS,
    HoldingOperation,
    Progress,
    TakenOver,
    check_snapshots,
    follows,
)
from zraft.cluster.code.preflight import (
    REPLICAS_VARIABLE,
    check_replicas,
    check_same_classes,
    compare_working_copy,
)
from zraft.cluster.code.trial import try_migrations
from zraft.cluster.connect.contexts import may_ask_supervisors
from zraft.cluster.connect.host_settings import classes_by_host, with_host_settings
from zraft.cluster.connect.supervisors.record import recorded_config
from zraft.cluster.connect.view import ClusterView, NotYet
from zraft.cluster.health.conditions import Statuses, leader_status, members, unmet
from zraft.cluster.health.failures import cannot_replay, has_diverged, has_stopped_for_its_code
from zraft.cluster.health.objects import failed_migrations
from zraft.config import Machine
from zraft.errors import ConfigError, ControlError, Unavailable, ZraftError
from zraft.machine.build import Build
from zraft.machine.holds import MAX_HOLD_MS
from zraft.machine.levels import WITH_ROLLOUTS
from zraft.machine.object_settings import split_names
from zraft.protocol.node import ControlFailure, NodeStatus
from zraft.protocol.results import Result
from zraft.protocol.supervisor import CheckClasses, ClassesReply, NodeRow
from zraft.topology.paths import read_cluster
from zraft.transport.control import error_of
from zraft.transport.deadlines import Deadline

QUICK_TRIAL_MS = 60_000  # a longer one is not repeated while the commands wait
RELEASE_MS = 5_000  # for the leader to end a hold by itself
POLL_MS = 200  # while the platform works


_STILL_HELD = (
    "commands may still be held, because a node may have restarted with other code",
    "to go on or back: --prepare in an image that fits, restart the nodes with it, then --finish",
)


class StepResult(Result, kw_only=True, dict=True):
    """The result of one step."""

    build: str = ""  # of the image; empty if the cluster runs no code of the user's
    tried_migrations: list[str] = msgspec.field(default_factory=list)  # of these classes
    is_held: bool = False
    hold_expires_ms: int | None = None  # the time left for the first restart; None: no limit
    restarted: list[str] = msgspec.field(default_factory=list)  # by this step
    warnings: list[str]
    elapsed_ms: int

    is_first_start = False  # so the step has done nothing; no field, so not in JSON


class CheckResult(StepResult, tag="zraft.cluster.deploy.check/1"):
    """The result of `--check`."""


class PrepareResult(StepResult, tag="zraft.cluster.deploy.prepare/1"):
    """The result of `--prepare`."""


class FinishResult(StepResult, tag="zraft.cluster.deploy.finish/1"):
    """The result of `--finish`."""


class ImageDeploy(HoldingOperation):
    """One step of such a deploy. Each may be repeated.

    Raises:
        ControlError: the key is not an admin's, or the level is too low (exit 2).
        ConfigError, LevelError: the image does not fit, or a migration fails (exit 78).
        StorageError: there is no room for a trial (exit 74).
        Unavailable: no leader, or not in time (exit 6).
    """

    def __init__(
        self,
        cluster: ClusterView,
        environ: Mapping[str, str],
        timeout_ms: int,
        progress: Progress | None = None,
    ) -> None:
        super().__init__(cluster, timeout_ms, progress)
        if not may_ask_supervisors(cluster.directory, cluster.file):
            raise ControlError(
                "this key may not deploy",
                try_=suggest("key add LABEL --role admin", on="a host of the cluster"),
            )
        self._environ = environ
        self._named = split_names(environ.get("ZRAFT_MACHINE_OBJECTS", ""))
        self._image = ClassesReply()
        self._build = ""
        self._changes: dict[str, str] = {}  # how each other build differs from it
        self._has_asked_for_hold = False
        self._restarted: list[str] = []

    def check(self) -> StepResult:
        """Refuse an image that the cluster cannot run. This changes nothing."""
        leader = self._check_image()
        self._try_migrations(leader, self._deadline.step_ms)
        return self._result(CheckResult, self._leader())

    def prepare(self, repair: Callable[[], list[str]] = list) -> StepResult:
        """Check the image, and hold the commands unless the nodes run its build.

        `repair` runs `deploy --hold`, and returns the nodes that it has repaired.
        """
        # A renewed hold could not be given up any more, and would not expire.
        self._present = [*members(self._leader(), self._cluster.statuses())]
        is_free = self._give_up_untouched_hold()
        try:
            leader = self._prepare()
            return self._result(PrepareResult, self._resume_rollout(leader, repair))
        except (ZraftError, KeyboardInterrupt, SystemExit) as error:
            if self._has_asked_for_hold:
                is_free = self._give_up_untouched_hold()
            if not is_free and isinstance(error, ZraftError):
                error.advice += _STILL_HELD
            raise

    def finish(self, deploy: Callable[[], list[str]]) -> StepResult:
        """Wait until all members run the image, its versions are in force, and nothing is held.

        `deploy` runs an ordinary deploy, and returns the nodes that it has restarted.
        """
        settings = self._follow(self._hosts_classes, self._deadline)
        try:
            self._compare_hosts()
        except ConfigError as error:  # --prepare has missed a host that was down
            try_ = *error.advice, "then " + suggest("cluster deploy", on="any host")
            self.warn(joined("; ", [error.what, *try_]))
        self._load(settings, against="")
        self._follow(self._all_run_image, self._deadline)
        with contextlib.suppress(Unavailable):
            self._follow(self._is_complete, Deadline(min(RELEASE_MS, self._deadline.left_ms)))
        leader = self._follow(self._all_run_image, self._deadline)
        # The platform restarts no node that has the image, as after a rollback or a second try.
        if leader.hold is not None and not self._give_up_untouched_hold():
            self._restarted = deploy()
            self._deadline.on_progress()
        return self._result(FinishResult, self._follow(self._is_complete, self._deadline))

    def _result(self, kind: type[StepResult], leader: NodeStatus) -> StepResult:
        hold, expires_ms = leader.hold, None
        if hold is not None and self._is_untouched(leader) and leader.build != self._build:
            expires_ms = max(0, MAX_HOLD_MS - hold.elapsed_ms)
        return kind(
            build=self._build if leader.build else "",
            tried_migrations=self._image.migrating,
            is_held=hold is not None,
            hold_expires_ms=expires_ms,
            restarted=self._restarted,
            warnings=self._warnings,
            elapsed_ms=self._deadline.elapsed_ms,
        )

    # The image

    def _check_image(self) -> NodeStatus:
        settings = self._watch(self._hosts_classes, self._deadline, "the image was not checked")
        self._compare_hosts()
        leader = self._leader()
        if replicas := self._environ.get(REPLICAS_VARIABLE):
            voters = (one for one in self._cluster.file.elsewhere if one.name in leader.voters)
            check_replicas(replicas, {one.name: one.host for one in voters})
        self._load(settings, against=leader.name)
        self.warn(*compare_working_copy(Build(self._image.build)))
        self._tell_checked([self._image])
        return leader

    def _hosts_classes(self, statuses: Statuses) -> Machine | NotYet:
        """Return what the nodes will look for in the image."""
        if leader_status(statuses) is None:
            return NotYet(unmet("leader", statuses))
        for status in filter(None, statuses.values()):
            with contextlib.suppress(ZraftError):  # the platform may just have stopped that host
                file = with_host_settings(self._cluster, status.name)
                if file.settings or file.members:
                    return recorded_config(file).machine
        return NotYet("no supervisor answers; a firewall must let this job reach all ports")

    def _compare_hosts(self) -> None:
        with self._deadline.paused():  # a host that is down takes the whole wait
            check_same_classes(classes_by_host(self._cluster), self._named)

    def _load(self, settings: Machine, *, against: str) -> None:
        if added := [name for name in self._named if name not in split_names(settings.objects)]:
            raise ConfigError(
                f"ZRAFT_MACHINE_OBJECTS names {added[0]}, which the hosts would not load",
                why=f"they keep the classes that they have: {settings.objects or 'none'}",
                try_=(
                    "release the image with the variable as it was",
                    "then " + suggest("cluster up", object=added[0], on="each host"),
                ),
            )
        request = CheckClasses(against=against, held=True)
        reply = run_check(self._cluster.directory, request, self._environ, settings)
        if isinstance(reply, ControlFailure):
            raise error_of(reply)
        self._image, self._builds = reply, [Build(reply.build).fingerprint]
        self._build = f"{self._builds[0]:014x}"

    def _try_migrations(self, leader: NodeStatus, timeout_ms: int) -> None:
        if not self._image.migrating:
            return
        self._tell("trying")
        shape = self._image.shape
        if failures := try_migrations(self._cluster, self._environ, leader, shape, timeout_ms):
            raise ConfigError(
                "a migration fails on a copy of the cluster's rows; no row was changed",
                why="\n".join(failures),
                try_="correct the script or the rows, then repeat this command",
            )
        self._deadline.on_progress()
        self._tell("tried")

    # Before the restarts

    def _prepare(self) -> NodeStatus:
        checked = self._check_image()
        quick = Deadline(QUICK_TRIAL_MS)
        self._try_migrations(checked, self._deadline.step_ms)
        is_quick = not quick.over
        leader = self._leader()
        if leader.hold is None and self._running_builds() <= {"", self._build}:
            return leader
        self._choose_members(leader)
        self._has_asked_for_hold = True
        self._hold()
        self._tell("held")
        self._warn_of_snapshots()
        leader = self._leader()
        if _versions(leader) != _versions(checked):  # an earlier deploy has ended meanwhile
            self._check_image()
        if is_quick:  # commands have changed the rows since
            self._try_migrations(leader, min(self._deadline.left_ms, MAX_HOLD_MS // 2))
        else:
            self.warn("the trial was too long to repeat, so it has missed the newest rows")
        leader = self._leader()
        is_ours = leader.hold is not None and leader.hold.rollout_index == self._rollout_index
        if not is_ours and (leader.hold or self._running_builds() != {self._build}):
            raise Unavailable(
                "the hold of this release no longer stands",
                why="it has expired, or another deploy has ended it or taken it over",
                try_="restart no node; repeat this command when no other deploy runs",
            )
        return leader

    def _choose_members(self, leader: NodeStatus) -> None:
        if leader.level < WITH_ROLLOUTS:
            raise ControlError(
                "--prepare needs level 9; nothing was changed",
                why="the data of an earlier release keeps its level until all members are up",
                try_="start the members that are down, or remove them",
            )
        if leader.hold is None:
            self._present = sorted(members(leader, self._cluster.statuses()))
            self._wait_until_caught_up()
            leader = self._cluster.wait_for_leader(self._deadline)
        statuses = self._cluster.statuses()
        names = sorted(members(leader, statuses))
        present = [name for name in names if follows(statuses.get(name), leader)]
        for name in sorted({*names} - {*present}):
            self.warn(f"{name} is down or cut off, so restarts may pause keys and locks too")
        check_snapshots(statuses, present)
        self._present = present

    def _resume_rollout(self, leader: NodeStatus, repair: Callable[[], list[str]]) -> NodeStatus:
        """Repair nodes that differ, or got the image without a hold: the platform cannot."""
        if leader.hold is None:
            return leader
        if not any(map(_has_other_results, self._cluster.table().values())):
            return leader
        try:
            with self._deadline.paused():
                self._restarted = repair()
        except ZraftError as error:  # its host may have a third image, which the platform replaces
            advice = suggest("cluster deploy --hold", on="a host")
            self.warn(f"a node was not repaired ({error.what}); if the rollout halts, " + advice)
        # After `repair`, the hold names no build, so that it can end without a further restart of
        # those nodes. If they lack this image, the platform restarts them anyway.
        if self._build not in self._running_builds():
            self._hold()
        return self._leader()

    def _give_up_untouched_hold(self) -> bool:
        """Let the old code go on, unless a node may have restarted; return if nothing is held."""
        with contextlib.suppress(ZraftError, TakenOver):
            leader = self._cluster.wait_for_leader(Deadline(UNDO_MS))
            if leader.hold is None:
                return True
            if self._is_untouched(leader):  # the leader also refuses after a restart with old code
                self._release(Deadline(UNDO_MS), gives_up=True)
                return True
        return False

    def _is_untouched(self, leader: NodeStatus) -> bool:
        """Return whether the hold was never renewed, and no member is silent or has other code."""
        statuses = self._cluster.statuses()
        present = map(statuses.get, self._present)
        is_first = leader.hold is not None and leader.hold.rollout_index == leader.hold.index
        return is_first and all(one is not None and one.build == leader.build for one in present)

    def _leader(self) -> NodeStatus:
        self._watch(self._none_migrates, self._deadline, "the cluster was not ready")
        return self._cluster.wait_for_leader(self._deadline)

    # After the restarts

    def _follow[T](self, until: Callable[[Statuses], T | NotYet], deadline: Deadline) -> T:
        """Wait like `_watch`, while hosts vanish, join, and come back at other addresses."""

        def waiting(wait: NotYet) -> None:
            self._tell_waiting(wait, deadline.elapsed_ms)
            clock.pause(POLL_MS)
            read_cluster(self._cluster.link, look_up=True)
            self._cluster.refresh(now=True)

        advice = (
            suggest("cluster status", note="says how to bring back a member that is down"),
            "give every host this image, then repeat this command",
            (
                "if they have it, remove the cause of the difference, such as a thread that imports"
                " or a variable that this job lacks; then release again, beginning with --prepare"
            ),
        )
        failure = "the release was not complete"
        return self._cluster.watch(until, deadline, failure, try_=advice, waiting=waiting)

    def _all_run_image(self, statuses: Statuses) -> NodeStatus | NotYet:
        leader = leader_status(statuses)
        if (migrating := self._none_migrates(statuses)) or leader is None:
            return migrating or NotYet(unmet("leader", statuses))
        late = []
        for name in sorted(members(leader, statuses)):
            status = statuses.get(name)
            if status is None or not follows(status, leader):
                late.append(f"{name} is down or cut off")
            elif status.build not in {"", self._build}:
                late.append(self._describe_other_build(status))
            elif name not in self._present:
                self._present.append(name)
                self._deadline.on_progress()
        if not late:
            return leader
        self._check_migrations(statuses)  # they may have run without a member
        return NotYet("; ".join(late))

    def _describe_other_build(self, status: NodeStatus) -> str:
        if not self._changes.get(status.build):
            self._changes[status.build] = self._changes_on(status.name, Build(self._image.build))
        text = f"{status.name} runs the build {status.build[:8]}, not {self._build[:8]}"
        changes = self._changes[status.build]
        return f"{text} (compared with this job, {changes})" if changes else text

    def _is_complete(self, statuses: Statuses) -> NodeStatus | NotYet:
        leader = self._all_run_image(statuses)
        if isinstance(leader, NotYet):
            return leader
        if leader.hold is not None:
            return NotYet("the commands are held")
        self._check_migrations(statuses)
        for status in filter(None, map(statuses.get, members(leader, statuses))):
            if self._lacks_version(status):
                return NotYet(f"the newest versions are not in force on {status.name}")
        return leader

    def _check_migrations(self, statuses: Statuses) -> None:
        answers = [one for one in statuses.values() if one is not None]
        if any(one.build != self._build or one.hold for one in answers):
            return  # the failure may be that of the last image
        if failures := failed_migrations([*filter(self._lacks_version, answers)]):
            raise ConfigError(
                "the new code runs, but a migration has failed and changed nothing",
                why="\n".join(failures),
                try_=(
                    "correct the script, and release again with --prepare",
                    # A platform restarts no node for the same image, so none would try again.
                    "or correct the rows, then: " + suggest("cluster deploy"),
                ),
            )

    def _lacks_version(self, status: NodeStatus) -> bool:
        in_force = _versions(status)
        return any(in_force.get(name, 0) < newest for name, newest in self._image.versions.items())


def _has_other_results(row: NodeRow) -> bool:
    return has_diverged(row) or (has_stopped_for_its_code(row) and cannot_replay(row.last_exit))


def _versions(status: NodeStatus) -> dict[str, int]:
    return {"": status.class_version, **status.objects}
