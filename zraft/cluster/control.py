"""Starting, controlling and observing clusters: the API behind the CLI and the tests.

A `Cluster` is a name and a directory; it owns no process. Operations that change something (`up`,
`down`, `act`, `restart`) go concurrently to the supervisors of the nodes' hosts. A supervisor is
started on this host if none is running; on other hosts that is not possible. Queries have no side
effects: `statuses` and `ask` go to each node's own control socket, never through a supervisor, and
`table` reads `state.json` and the locks when no supervisor answers.

Only the supervisor creates a cluster's directories, signals nodes or changes their files. It is
never imported; it is started as `python -m zraft_supervisor`.
"""

import contextlib
import os
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path

import msgspec
from msgspec import field

from zraft import clock
from zraft._version import __version__
from zraft.advice import suggest
from zraft.cluster.checks.refusals import DEFAULT_NODES, check_platform
from zraft.cluster.code.holding import DeployEvent
from zraft.cluster.code.preflight import check_restart
from zraft.cluster.code.rolling_deploy import Deploy, DeployResult
from zraft.cluster.connect.advising import advising
from zraft.cluster.connect.supervisors.launch import (
    LaunchOptions,
    ensure_supervisor,
    is_too_old,
    wait_for_end,
)
from zraft.cluster.connect.supervisors.ownership import find_owner
from zraft.cluster.connect.supervisors.record import find_supervisor, supervisor_version
from zraft.cluster.connect.supervisors.remote import Host, ask_hosts, host_of, other_hosts
from zraft.cluster.connect.view import DEFAULT_TIMEOUT_MS, ClusterView, WaitResult
from zraft.cluster.faults.faults import TRACK_MS, Faults
from zraft.cluster.faults.renewal import stop_renewing
from zraft.cluster.health.conditions import Leadership, check_conditions, leadership
from zraft.cluster.health.failures import lost_data_advice
from zraft.cluster.health.problems.codes import Problem
from zraft.cluster.lifecycle import aliases
from zraft.cluster.lifecycle.environments import (
    check_versions,
    move_here,
    new_supervisor_warnings,
    temporary_warnings,
)
from zraft.cluster.lifecycle.listing import ClusterSummary, list_clusters
from zraft.cluster.lifecycle.up import Foreground, UpEvent, UpFailed, UpOperation, UpResult, UpSpec
from zraft.cluster.members.leadership import LeadershipChange, force_election, transfer
from zraft.cluster.members.membership import MemberEvent, MemberResult, MembershipOperation
from zraft.cluster.restart.lost_files import check_files, stop_warnings
from zraft.cluster.restart.rolling import (
    RestartEvent,
    RestartResult,
    RollingRestart,
    kill_and_restart_all,
)
from zraft.errors import (
    EXIT_DATA,
    EXIT_LOCKED,
    ControlError,
    NotFound,
    SupervisorError,
    ZraftError,
)
from zraft.inputs.settings import Settings
from zraft.protocol.node import Campaign, ControlFailure, StepDown
from zraft.protocol.results import Result
from zraft.protocol.supervisor import (
    STOPPING,
    Act,
    Action,
    ActionResult,
    ActReply,
    Down,
    DownReply,
    Hello,
    HelloReply,
    MemberReply,
    MemberRequest,
    Progress,
    Serve,
    SupervisorReply,
    SupervisorRequest,
)
from zraft.storage.private import disk_errors
from zraft.topology.copies import StoppedCopy
from zraft.topology.holders import NODE_PROGRAM
from zraft.topology.paths import advisor_for, read_cluster, state_root
from zraft.transport.control import SupervisorGone, error_of
from zraft.transport.deadlines import Deadline, IdleTimeout, with_margin
lazy from zraft.cluster.code.trial import try_migrations
lazy from zraft.cluster.connect.supervisors.leftovers import end_leftovers
lazy from zraft.storage.files import DiskStep
lazy from zraft.storage.scratch import remove_abandoned_near

__all__ = [
    "DEFAULT_NODES",
    "DEFAULT_TIMEOUT_MS",
    "Cluster",
    "ClusterSummary",
    "DeployEvent",
    "DeployResult",
    "DownResult",
    "Foreground",
    "Leadership",
    "LeadershipChange",
    "MemberEvent",
    "MemberResult",
    "Problem",
    "RestartEvent",
    "RestartResult",
    "Settings",
    "UpEvent",
    "UpFailed",
    "UpResult",
    "UpSpec",
    "WaitResult",
    "check_conditions",
    "leadership",
    "list_clusters",
]

MEMBERS_TIMEOUT_MS = IdleTimeout(120_000)
ROLLING_TIMEOUT_MS = IdleTimeout(120_000)
CUT_GRACE_MS = 30_000  # the tracking for a power cut ends by itself if the cut never comes
ENDING_MS = 5_000  # how long the supervisor may take to exit after its last reply


class DownResult(Result, tag="zraft.cluster.down/1", kw_only=True):
    """The result of `down`. Afterwards no process or socket remains."""

    name: str = field(name="cluster")
    directory: str = field(name="dir")
    was_running: bool = False
    stopped: list[str] = field(default_factory=list)
    killed: list[str] = field(default_factory=list)  # did not stop gracefully
    foreign: list[str] = field(default_factory=list)  # in use by other programs: left alone
    lost: list[str] = field(default_factory=list)  # their files were damaged while they ran
    purged: bool = False
    alias_of: str | None = None  # the name was only an alias of this cluster, and was removed
    warnings: list[str] = field(default_factory=list)  # what a purge left alone, and what is lost
    messages: dict[str, str] = field(default_factory=dict, name="failures")  # of `failures`
    elapsed_ms: int = 0
    # The hosts where stopping failed or was not confirmed. `messages` has taken its name.
    failures: Mapping[str, ControlFailure] = field(default_factory=dict, name="replies")

    not_in_json = ("failures",)


def clean_up(link: Path, *, purge: bool) -> DownResult | None:
    """Do the part of `down` that needs no cluster; return None if no process was left over.

    It ends the processes of a deleted directory. A purge also removes abandoned scratch files.

    Raises:
        SupervisorError: it is not certain that they are left over (exit 75).
    """
    began_ms, directory = clock.now_ms(), os.path.realpath(link)
    if purge:
        remove_abandoned_near(link, Path(directory))
    ended = end_leftovers(link)
    if not ended:
        return None
    nodes = [one.name for one in ended if one.program == NODE_PROGRAM]
    pids = " ".join(str(one.pid) for one in ended)
    return DownResult(
        name=link.name,
        directory=directory,
        was_running=True,
        killed=nodes,
        purged=not (link / "cluster.toml").exists(),
        elapsed_ms=clock.now_ms() - began_ms,
        warnings=[f"ended this host's processes {pids}, whose directory was deleted as they ran"],
        lost=nodes,
    )


def forget_missing(link: Path) -> DownResult:
    """Take a cluster whose directory is gone off the list; StorageError."""
    directory = os.path.realpath(link)
    with DiskStep("delete", link):
        link.unlink(missing_ok=True)
    warning = f"{directory} does not exist: no data was deleted, only the cluster's name"
    return DownResult(name=link.name, directory=directory, warnings=[warning])


@advising
class Cluster(ClusterView):
    """A handle for controlling one cluster, found by name: what `zraft node` does, from Python.

        cluster = zraft.Cluster.open("default", os.environ)
        cluster.add_node()

    `LocalCluster.up` returns the handle for a cluster of `zraft.start`.
    """

    owned = False
    """Whether a supervisor that this object has to start ends with this process."""

    _has_checked_versions = False

    @classmethod
    def up(
        cls,
        spec: UpSpec,
        environ: Mapping[str, str],
        progress: Callable[[UpEvent], None] | None = None,
    ) -> UpResult:
        """Create the cluster or start it again; return when there is a leader.

        It is idempotent, also after an interruption. It starts nodes that were killed or stopped on
        purpose, and retries crashed ones. Paused nodes stay paused.

        Raises:
            ControlError: the request conflicts with the existing cluster (exit 2).
            ConfigError: directories or settings that cannot be used (exit 78).
            StorageError: a disk operation failed (exit 74).
            SupervisorError: no supervisor in time, its lock is held (exit 75).
            UpFailed: some node did not start, or no leader appeared in `timeout_ms`.
        """
        try:
            return UpOperation(spec, environ, progress).run()
        except ZraftError as error:
            error.render_advice(advisor_for(state_root(environ) / spec.name))
            raise

    @property
    def faults(self) -> Faults:
        """The faults of links, disks and clocks; see `zraft.cluster.faults.faults`."""
        return Faults(self, self._ask_owners, self._environ)

    # ------------------------------------------------------------------------------ operations

    def act(
        self,
        action: Action,
        names: Sequence[str],
        *,
        for_ms: int | None = None,
        signal: str | None = None,
        timeout_ms: int = DEFAULT_TIMEOUT_MS,
        progress: Callable[[Progress], None] | None = None,
        power_cut: bool = False,
    ) -> list[ActionResult]:
        """Act on the processes of several nodes concurrently; return a result per name, in order.

        `kill` sends SIGKILL (or `signal`), and `stop` stops the node gracefully. Both return when
        the process has exited, and the node stays down until you start it. `start` and `restart`
        return when the node is ready. `pause` sends SIGSTOP, `resume` SIGCONT. With `for_ms`, kill,
        stop and pause are undone after that time. If the action fails for a node, its result has a
        `failure`; the other nodes are not affected. A failure with exit code 7 means that the
        supervisor of another host received the request and did not answer in time. `progress`
        receives the steps of this host's nodes. A kill with `power_cut` loses unsynced writes if
        they are tracked; `power_cut` sees to that.

        Raises:
            ControlError: an unknown node or signal, or an option that does not fit (exit 2).
            ConfigError: a node is too old for this version to start another beside it (exit 78).
            ForeignDataError: a node to restart has lost a file that its start needs (exit 65).
            SupervisorError: no supervisor in time (exit 75).
        """
        for name in names:
            self.file.member_id(name)  # reject unknown names before starting anything
        if action in {"start", "restart"}:
            self._check_versions()
        if action == "restart":
            check_files(self, names)
        owners: dict[Host | None, list[str]] = {}
        for name in names:
            owners.setdefault(host_of(self.file, name), []).append(name)
        request = Act(
            action=action,
            names=[],
            for_ms=for_ms,
            signal=signal,
            timeout_ms=int(timeout_ms),
            extends=isinstance(timeout_ms, IdleTimeout),
            power_cut=power_cut,
        )
        requests = {host: msgspec.structs.replace(request, names=n) for host, n in owners.items()}
        results: dict[str, ActionResult] = {}
        replies = self._ask_owners(requests, with_margin(timeout_ms, 5_000), progress)
        for host, reply in replies.items():
            for one in _results(action, owners[host], reply):
                results[one.name] = one
        return [self._with_advice(results[name]) for name in names]

    def _with_advice(self, result: ActionResult) -> ActionResult:
        """Complete a failure's advice. That for unusable data depends on the quorum."""
        failure = result.failure
        if failure is None:
            return result
        steps = failure.steps
        if failure.exit_code == EXIT_DATA:
            steps = [*lost_data_advice(result.name, self.statuses()), *steps]
        failure = failure.with_advice(*steps, advisor=self.advisor)
        return msgspec.structs.replace(result, failure=failure)

    def power_cut(
        self,
        names: Sequence[str],
        *,
        track_ms: int = TRACK_MS,
        seed: int = 0,
        for_ms: int | None = None,
        owner: str = "script",
    ) -> list[ActionResult]:
        """Do what `Faults.power_cut` describes, but return the results of `act`."""
        if track_ms < 0:
            raise ControlError(f"writes cannot be tracked for {track_ms} ms")
        tracking = self.faults.track_writes(
            names, seed=seed, for_ms=track_ms + CUT_GRACE_MS, owner=owner
        )
        try:
            clock.pause(track_ms)
            return self.act("kill", names, for_ms=for_ms, power_cut=True)
        finally:
            with contextlib.suppress(NotFound):  # another command has healed it
                self.faults.heal(tracking.id)

    def restart(
        self, *, rolling: bool = True, timeout_ms: int = DEFAULT_TIMEOUT_MS
    ) -> RestartResult:
        """Restart all nodes: one after another, the leader last, or all together by SIGKILL."""
        if rolling:
            return self.rolling_restart(timeout_ms=timeout_ms)
        self.check_classes()
        return kill_and_restart_all(self, self.act, timeout_ms)

    def rolling_restart(
        self,
        *,
        timeout_ms: int = ROLLING_TIMEOUT_MS,
        progress: Callable[[RestartEvent], None] | None = None,
    ) -> RestartResult:
        """Restart one node after the other. The leader comes last, and transfers leadership first.

        A node stops only while the others are a majority, and only after the previous one has
        caught up. A `failure` ends the restart; `left` lists the nodes that were not restarted.

        Raises:
            ConfigError: this host's TLS files for the etcd API are unusable, or `check_classes`
                fails (exit 78).
            Unavailable: no leader, no quorum without the next node, or not in time (exit 6).
            SupervisorError: no supervisor in time (exit 75).
        """
        self.check_classes()
        return RollingRestart(self, self.act, timeout_ms, progress).run()

    def check_classes(self) -> None:
        """Load the installed classes on every host, as a restarted node would. Changes nothing.

        Raises:
            ConfigError: a node could not start with them (exit 78).
        """
        self._check_versions()
        check_restart(self, self._ask_owners)

    def deploy(
        self,
        *,
        hold_only: bool = False,
        timeout_ms: int = ROLLING_TIMEOUT_MS,
        progress: Callable[[DeployEvent | RestartEvent], None] | None = None,
    ) -> DeployResult:
        """Switch the nodes to the installed code of the user's classes; no past result changes.

        It checks that code on every host, holds the classes' commands, repairs nodes that have
        stopped for the edit, restarts the others one by one, and releases the commands. This
        host's nodes move into the Python environment of the caller, as with `up`. After an
        interruption, call it again.

        A migration that converts rows is first tried on a copy. If it fails there, no node
        restarts, and the result has `failed_migrations`.

        Args:
            hold_only: return after the repairs, for another program to restart the nodes.
            timeout_ms: the default limits only the time without progress.
            progress: is called at each step.

        Raises:
            ControlError: the cluster runs no user's code (exit 2).
            ConfigError, LevelError: a host's code cannot be imported, differs from another host's,
                or does not fit the cluster's data (exit 78).
            Unavailable: no leader, no quorum during a restart, or not in time (exit 6).
            ZraftError: a node did not start again, with that node's exit code.
        """

        def replace(name: str, is_learner: bool, timeout_ms: int) -> MemberResult:
            return self._members(timeout_ms).replace(
                name, force=False, wait=True, learner=is_learner
            )

        deploy = Deploy(
            self,
            ask=self._ask_owners,
            act=self.act,
            replace=replace,
            trial=partial(try_migrations, self, self._environ),
            timeout_ms=timeout_ms,
            progress=progress,
        )
        self._check_versions()
        check_files(self, self.file.names)  # before commands are held
        deploy.warn(*new_supervisor_warnings(self.directory, self.file))
        if note := move_here(self.link, self.file, self._environ):
            deploy.warn(note, *temporary_warnings())
        return deploy.run(hold_only=hold_only)

    # --------------------------------------------------------------------------------- membership

    def add_node(
        self,
        name: str = "",
        *,
        learner: bool = False,
        wait: bool = True,
        timeout_ms: int = MEMBERS_TIMEOUT_MS,
        progress: Callable[[MemberEvent], None] | None = None,
    ) -> MemberResult:
        """Add a node. It joins as a learner, and is promoted once it has caught up.

        Without a name, the node gets the first free one of n1, n2, … To resume an interrupted
        addition, give its name. A `learner` is never promoted. Without `wait`, the call returns
        when the node is in the configuration; it is still promoted automatically.

        Raises:
            ControlError: the name is taken or invalid, or there are too many nodes (exit 2).
            MembershipRefused: the leader refuses it (exit 5).
            Unavailable: no leader, or not in time; the same call continues from there (exit 6).
        """
        return self._members(timeout_ms, progress).add(name, learner=learner, wait=wait)

    def remove_node(
        self,
        name: str,
        *,
        purge: bool = False,
        force: bool = False,
        timeout_ms: int = MEMBERS_TIMEOUT_MS,
        progress: Callable[[MemberEvent], None] | None = None,
    ) -> MemberResult:
        """Remove a node from the log's configuration, then stop it. It may be the leader.

        Its directory is set aside, or deleted with `purge`. Without `force`, the call waits until
        the remaining voters are a quorum, and refuses if that needs intervention. Raises as
        `add_node`.
        """
        return self._members(timeout_ms, progress).remove(name, purge=purge, force=force)

    def replace_node(
        self,
        name: str,
        *,
        force: bool = False,
        wait: bool = True,
        timeout_ms: int = MEMBERS_TIMEOUT_MS,
        progress: Callable[[MemberEvent], None] | None = None,
    ) -> MemberResult:
        """Give a node that lost its data a new directory and member id, under the old name.

        The node must be down. Its old directory is set aside, never deleted. One change removes the
        old member and adds the new one as a learner, which catches up and is promoted. So a member
        that has lost its voting record never votes. Raises as `add_node`.
        """
        return self._members(timeout_ms, progress).replace(name, force=force, wait=wait)

    def promote(
        self, name: str, *, wait: bool = True, timeout_ms: int = MEMBERS_TIMEOUT_MS
    ) -> MemberResult:
        """Make a learner a voter, once it has caught up. Raises as `add_node`."""
        return self._members(timeout_ms).promote(name, wait=wait)

    def demote(
        self, name: str, *, force: bool = False, timeout_ms: int = MEMBERS_TIMEOUT_MS
    ) -> MemberResult:
        """Make a voter a learner; `force` as in `remove_node`. Raises as `add_node`."""
        return self._members(timeout_ms).demote(name, force=force)

    def transfer_leadership(
        self, to: str = "", *, wait: bool = True, timeout_ms: int = 10_000
    ) -> LeadershipChange:
        """Transfer leadership to a voter; without a name, to the one with the longest log.

        Raises:
            ControlError: no such node, or the leader refuses it (exit 2).
            Unavailable: no leader, or the transfer was aborted and the leader is unchanged (exit
                6).
        """
        return transfer(self, to, timeout_ms, wait=wait)

    def step_down(
        self, name: str, *, wait: bool = True, timeout_ms: int = 10_000
    ) -> LeadershipChange:
        """Make a leader step down; with `wait`, return the next leader."""
        return force_election(self, name, StepDown(), timeout_ms, wait=wait)

    def campaign(
        self, name: str, *, wait: bool = True, timeout_ms: int = 10_000
    ) -> LeadershipChange:
        """Make a node run for election now; with `wait`, return the leader of the later term."""
        return force_election(self, name, Campaign(), timeout_ms, wait=wait)

    def _members(
        self, timeout_ms: int, progress: Callable[[MemberEvent], None] | None = None
    ) -> MembershipOperation:
        owners = {name: host_of(self.file, name) for name in self.file.names}
        return MembershipOperation(
            self, partial(self._ask_member_host, owners), timeout_ms, progress
        )

    def _ask_member_host(
        self, owners: Mapping[str, Host | None], request: MemberRequest, timeout_ms: int
    ) -> MemberReply:
        """Ask the host that owned the node before the change; afterwards it may be unrecorded."""
        owner = owners.get(request.name)
        reply = self._ask_owners({owner: request}, timeout_ms)[owner]
        if isinstance(reply, ControlFailure):
            raise error_of(reply)
        assert isinstance(reply, MemberReply), f"not an answer about a member: {reply}"
        return reply

    def down(
        self,
        *,
        now: bool = False,
        purge: bool = False,
        here: bool = False,
        timeout_ms: int = DEFAULT_TIMEOUT_MS,
    ) -> DownResult:
        """Stop every node and the supervisors. `now` kills them; `purge` also deletes the data.

        A supervisor that runs as a service (`zraft host run`) stays, for the next `up`. The data of
        an ephemeral cluster is always deleted. It is not an error if nothing is running. With
        `here`, the nodes on other hosts keep running.

        A purge spares other clusters: of an alias it removes only the name, and of a directory that
        may be a copy of a host's only that directory. `warnings` says what was left, and why.

        It also ends the processes that are left over from a deleted directory at this path.

        Raises:
            SupervisorError: it is not certain that such processes are left over (exit 75).
            ControlError: a purge would delete another cluster's data (exit 2).
        """
        left_over = clean_up(self.link, purge=purge)
        if left_over is not None and left_over.purged:
            return left_over
        result = self._down(now=now, purge=purge, here=here, timeout_ms=timeout_ms)
        # An older zraft may have started the cluster that has just stopped beside left-over nodes.
        left_over = left_over or clean_up(self.link, purge=False)
        if left_over is not None:
            result.was_running = True
            result.killed += left_over.killed
            result.warnings += left_over.warnings
            result.lost += left_over.lost
        return result

    def _down(self, *, now: bool, purge: bool, here: bool, timeout_ms: int) -> DownResult:
        warnings = []
        if purge:
            owner = aliases.owner_of(self.link, self.file)
            if owner != self.link:
                return self._remove_alias(owner, now=now, timeout_ms=timeout_ms)
            aliases.check_own_supervisor(self._sockets, self.directory)
            whole = read_cluster(self.link) if isinstance(self.file, StoppedCopy) else self.file
            if whole.elsewhere and not here and (doubt := self._why_a_copy(timeout_ms)):
                here = True
                warnings.append(
                    f"{doubt}; the other hosts were left alone."
                    " To delete the whole cluster, repeat the command on one of them"
                )
        down = Down(now=now, purge=purge, cluster_id=self.file.cluster_id)
        began_ms = clock.now_ms()
        was_running = self._anything_runs()
        names = [member.name for member in self.file.members] if here else self.file.names
        lost = {} if purge or self.file.ephemeral else stop_warnings(self, names, now=now)
        wanted: dict[Host | None, SupervisorRequest] = {}
        if was_running or purge or self.file.ephemeral or self._sockets_left():
            wanted[None] = down
        if not here:
            wanted |= dict.fromkeys(other_hosts(self.file), down)
        replies = self._ask_owners(wanted, timeout_ms)
        if not here:
            stop_renewing(self.link)
        done = [reply for reply in replies.values() if isinstance(reply, DownReply)]
        for reply in done:  # a node reads its snapshot only as it stops
            if not reply.purged:
                lost |= reply.lost
        kept = [path for reply in done for path in reply.kept]
        warnings += [f"{path} may not be this cluster's; left it alone" for path in kept]
        failures = {
            host.name if host is not None else "this host": reply
            for host, reply in replies.items()
            if isinstance(reply, ControlFailure)
        }
        return DownResult(
            ok=not failures and not any(reply.foreign for reply in done),
            name=self.name,
            directory=str(self.directory),
            was_running=was_running or any(reply.stopped or reply.killed for reply in done),
            stopped=[name for reply in done for name in reply.stopped],
            killed=[name for reply in done for name in reply.killed],
            foreign=[name for reply in done for name in reply.foreign],
            purged=bool(done) and all(reply.purged for reply in done),
            elapsed_ms=clock.now_ms() - began_ms,
            messages={host: failure.message for host, failure in failures.items()},
            warnings=[*warnings, *lost.values()],
            lost=[*lost],
            failures=failures,
        )

    def _why_a_copy(self, timeout_ms: int) -> str:
        """Return why this directory may not be the host that the others know; else nothing."""
        if isinstance(self.file, StoppedCopy) and self.file.original:
            return f"this is a copy of {self.file.original}"
        if at := aliases.original_of(self._sockets, self.link, self.file):
            return f"this is a copy of {at}"
        if not self.file.host:  # a client's entry: its access key decides
            return ""
        hello = self._ask_local(Hello(__version__), timeout_ms, None)
        doubt = hello.doubt if isinstance(hello, HelloReply) else "its supervisor does not say"
        return doubt and f"this may be a copy of host {self.file.host}: {doubt}"

    def _remove_alias(self, owner: Path | None, *, now: bool, timeout_ms: int) -> DownResult:
        """Remove this name. Stop the nodes only if they were started under it."""
        if owner is not None:
            aliases.check_is_link(self.link, owner)
        advice = aliases.how_to_purge(self.link, owner, self.file)
        result = DownResult(name=self.name, directory=str(self.directory))
        is_ours = aliases.started_as(self.directory) == self.link.absolute()
        if is_ours and not self.file.ephemeral:  # stopping an ephemeral cluster deletes it
            result = self.down(now=now, here=True, timeout_ms=timeout_ms)
        with disk_errors(self.link):
            self.link.unlink(missing_ok=True)
        result.alias_of = self.file.name if owner is None else owner.name
        result.warnings = [self.advisor.render(advice)]
        return result

    def serve(self, http: str) -> None:
        """Serve HTTP on this host at HOST:PORT from now on, without affecting any node.

        Raises:
            SupervisorError: no supervisor in time (exit 75).
        """
        self._ask_owners({None: Serve(http)}, DEFAULT_TIMEOUT_MS)

    # ----------------------------------------------------------------------------- internal

    def _ask_owners(
        self,
        requests: Mapping[Host | None, SupervisorRequest],
        timeout_ms: int,
        progress: Callable[[Progress], None] | None = None,
    ) -> dict[Host | None, SupervisorReply]:
        """Send requests to several hosts' supervisors concurrently; None is this host.

        Failures are returned as replies, and raised only if this host alone was asked.
        """
        deadline = Deadline(timeout_ms)
        others = {host: request for host, request in requests.items() if host is not None}
        pending = ask_hosts(self._sockets, others)
        own: dict[Host | None, SupervisorReply] = {}
        if None in requests:
            try:
                own[None] = self._ask_local(requests[None], timeout_ms, progress)
            except ZraftError as error:
                if not others:
                    raise
                own[None] = ControlFailure.of(error)
        own.update(pending.finish(deadline.step_ms).items())
        return own

    def _check_versions(self) -> None:
        if not self._has_checked_versions:  # only once, because it waits for silent nodes
            check_versions(self)
            self._has_checked_versions = True

    def _ask_local(
        self,
        request: SupervisorRequest,
        timeout_ms: int,
        progress: Callable[[Progress], None] | None,
    ) -> SupervisorReply:
        """Send a request to the supervisor of this host; start one if none runs."""
        check_platform()
        if isinstance(self.file, StoppedCopy):
            aliases.check_own_supervisor(self._sockets, self.directory)
        if not isinstance(request, Down) and is_too_old(supervisor_version(self.directory)):
            self._check_versions()  # its successor would restart a crashed node in this version
        deadline = Deadline(timeout_ms)

        def on_progress(step: Progress) -> None:
            deadline.on_progress()
            if progress is not None:
                progress(step)

        while True:
            options = LaunchOptions(self.link, owned=self.owned)
            found = ensure_supervisor(self._sockets, options, self._environ)
            try:
                reply = self._sockets.ask_supervisor(
                    found.running,
                    request,
                    timeout_ms=deadline.step_ms,
                    on_progress=on_progress,
                )
            except ZraftError as error:
                may_repeat = error.code == STOPPING or self._may_repeat(request, error)
                if may_repeat and not deadline.over:
                    wait_for_end(found.running.pid, deadline.left_ms)
                    if isinstance(request, Act):
                        self.reload()  # NotRunning when it was deleted
                    continue
                raise
            if reply is None:
                raise SupervisorError(
                    f"the supervisor (pid {found.running.pid}) was not done in {timeout_ms} ms",
                    why="the request is still in progress",
                    try_=suggest("node list"),
                    exit_code=EXIT_LOCKED,
                )
            if isinstance(reply, DownReply) and not reply.stays:
                wait_for_end(found.running.pid, ENDING_MS)
            return reply

    @staticmethod
    def _may_repeat(request: SupervisorRequest, error: ZraftError) -> bool:
        """Return whether the supervisor died and the request is safe to send to the next one."""
        if not isinstance(error, SupervisorGone):
            return False
        return not isinstance(request, Act) or request.action not in {"kill", "restart"}

    def _anything_runs(self) -> bool:
        if find_supervisor(self.directory) is not None:
            return True
        return any(find_owner(self.directory / m.name).kind == "ours" for m in self.file.members)

    def _sockets_left(self) -> bool:
        with contextlib.suppress(OSError):
            return bool(os.listdir(self.file.socket_dir))
        return False


def _results(action: Action, names: list[str], reply: SupervisorReply) -> list[ActionResult]:
    """Return one result per node of a host, also when the host as a whole failed."""
    if isinstance(reply, ControlFailure):
        return [
            ActionResult(
                name=name, action=action, changed=False, failure=reply, has_host_failed=True
            )
            for name in names
        ]
    assert isinstance(reply, ActReply), f"not an answer to an action: {reply}"
    return reply.results
