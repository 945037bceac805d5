"""The `up` operation: create or start a cluster, and wait for a leader.

The supervisor creates what is missing and starts the nodes. Supervisors of other hosts start theirs
concurrently. Then `up` polls every node until a majority follows a leader. If a node does not
start, the others still do; the failure is raised at the end and lists what is running.
"""

import contextlib
import os
import signal
import subprocess
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from types import FrameType
from typing import Literal

import msgspec

from zraft._version import __version__
from zraft.advice import Text, suggest
from zraft.cluster.checks.gateways import gateway_failure, gateway_warnings
from zraft.cluster.checks.refusals import check_data_dir, check_nodes, check_platform, check_same
from zraft.cluster.checks.settings import Difference, recorded_changes
from zraft.cluster.code.checks import review_import
from zraft.cluster.connect.supervisors.launch import (
    LaunchOptions,
    SupervisorHandle,
    ensure_supervisor,
    greet,
    kept_in_upgrade,
    reap,
    wait_for_end,
)
from zraft.cluster.connect.supervisors.record import find_cluster, supervisor_version
from zraft.cluster.connect.supervisors.remote import (
    SILENT,
    Host,
    HostRequests,
    ask_hosts,
    other_hosts,
)
from zraft.cluster.connect.survey import statuses_of
from zraft.cluster.connect.view import DEFAULT_TIMEOUT_MS, ClusterView
from zraft.cluster.health.conditions import leader_status, unmet
from zraft.cluster.health.failures import (
    edit_advice,
    has_changed_results,
    has_diverged,
    has_failed,
    why_not_serving,
)
from zraft.cluster.health.memory import more_memory_advice
from zraft.cluster.health.objects import code_warnings
from zraft.cluster.health.quorum import Electorate
from zraft.cluster.lifecycle.aliases import check_own_supervisor, started_as
from zraft.cluster.lifecycle.environments import check_versions_at, move_here, temporary_warnings
from zraft.cluster.lifecycle.listing import list_clusters
from zraft.cluster.restart.catchup import wait_for_level, wait_for_objects, wait_for_replay
from zraft.config import BUILT_IN_MACHINE
from zraft.errors import (
    EXIT_CONFIG,
    EXIT_DATA,
    EXIT_LOCKED,
    EXIT_SOFTWARE,
    NotRunning,
    Steps,
    SupervisorError,
    Unavailable,
    ZraftError,
)
from zraft.protocol.node import ControlFailure, GetStatus, NodeStatus
from zraft.protocol.results import Result
from zraft.protocol.supervisor import (
    STOPPING,
    Act,
    ActReply,
    NodeRow,
    Progress,
    SupervisorReply,
    Up,
    UpReply,
)
from zraft.topology.copies import StoppedCopy, isolate_copy
from zraft.topology.paths import ClusterFile, advisor_for, cluster_dir, read_cluster
from zraft.transport.control import ControlSockets, SupervisorGone
from zraft.transport.deadlines import Deadline, with_margin

SILENT_MS = 5_000  # how long to wait for a leader while other hosts are unreachable


class UpSpec(Up, frozen=True, kw_only=True):
    """The arguments of `up`: the request to the supervisor, and what only its caller needs."""

    directory: str | None = None  # --dir: the data lives there, STATE/<name> is a link to it
    owned: bool = False  # the nodes end with this process, however it ends
    foreground: bool = False  # the same, and it passes its signals on to them
    timeout_ms: int = DEFAULT_TIMEOUT_MS


UpStep = Literal[
    "supervisor",  # started as `pid`
    "created",  # a new cluster
    "spawned",  # node `name` as `pid`
    "recovering",  # node `name` loads its data; `message` says how far
    "ready",  # node `name` is ready
    "failed",  # node `name` failed permanently; `message` has the reason
    "leader",  # `name` leads `term`
    "warning",  # `message`
]


class UpEvent(msgspec.Struct, frozen=True):
    """A progress event of `up`. `elapsed_ms` counts from the call."""

    kind: UpStep
    name: str = ""
    pid: int | None = None
    message: str = ""
    term: int | None = None
    elected_ms: int | None = None
    elapsed_ms: int = 0


class NodePid(msgspec.Struct):
    """A node, and its process if it has one."""

    name: str
    pid: int | None


class UpResult(Result, tag="zraft.cluster.up/1", kw_only=True):
    """The result of `up`: what it did, and the state of the cluster."""

    name: str = msgspec.field(name="cluster")
    directory: str = msgspec.field(name="dir")
    transport: str
    created: bool  # the cluster was new
    already_running: bool  # every node ran before
    started: list[str]  # nodes that this call started
    left_paused: list[str]  # still paused: `node resume`
    leader: str | None
    term: int | None
    elected_ms: int | None  # from its first pre-vote to its leadership, by its own clock
    elapsed_ms: int
    nodes: list[NodePid]
    warnings: list[str]
    host: str | None = None
    http: str | None = None
    etcd_urls: list[str]
    etcd_insecure: bool = False
    join: str | None = None  # an invitation, if the cluster has just got an address
    changes: list[Difference]  # of an existing cluster
    dashboard: str | msgspec.UnsetType = msgspec.UNSET  # its URL
    upgraded_from: str = ""  # the version of an older supervisor that this call has replaced
    silent: Sequence[str] = ()  # the hosts whose supervisors do not answer
    foreground: Foreground | None = None

    not_in_json = ("upgraded_from", "silent", "foreground")

    @property
    def pids(self) -> dict[str, int | None]:
        """The process of each node."""
        return {node.name: node.pid for node in self.nodes}


class UpFailed(SupervisorError):
    """`up` could not start every node, or found no leader; `result` describes what is running.

    `exit_code` is that of the first node that failed (65, 70, 74, 75, 78), 1 when the reason is
    another, 6 when all nodes run and no leader appeared in time.
    """

    code = "up_failed"

    def __init__(
        self,
        what: str,
        *,
        result: UpResult,
        why: str = "",
        try_: Steps = (),
        exit_code: int = 1,
    ) -> None:
        super().__init__(what, why=why, try_=try_, exit_code=exit_code)
        self.result = result


class OwnSupervisor:
    """A supervisor that this process started with `owned=True`: it ends with this process."""

    def __init__(self, popen: subprocess.Popen[bytes]) -> None:
        """Take ownership of the child process."""
        self.pid = popen.pid
        self._popen = popen

    def wait(self) -> int:
        """Wait until the cluster has stopped and return the supervisor's exit code."""
        status = self._popen.wait()
        reap()
        return status

    def stop(self) -> None:
        """Stop the nodes gracefully and wait for the supervisor to exit."""
        self._popen.terminate()
        self.wait()


class Foreground(OwnSupervisor):
    """A supervisor that this process started with `foreground=True`, and must wait for.

    While it runs, SIGINT, SIGTERM and SIGHUP are forwarded to it: the first signal stops the nodes
    gracefully, the second kills them. Main thread only.
    """

    def __init__(self, popen: subprocess.Popen[bytes]) -> None:
        """Take ownership of the child process and install the signal handlers."""
        super().__init__(popen)
        self._before = {
            number: signal.signal(number, self._forward)
            for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
        }

    def wait(self) -> int:
        """Wait until the cluster has stopped and return the supervisor's exit code."""
        status = super().wait()
        for number, handler in self._before.items():
            signal.signal(number, handler)
        return status

    def _forward(self, number: int, _frame: FrameType | None) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.kill(self.pid, number)  # our child, not reaped yet, so the pid cannot be reused


class UpOperation:
    """One execution of `Cluster.up`."""

    def __init__(
        self,
        spec: UpSpec,
        environ: Mapping[str, str],
        progress: Callable[[UpEvent], None] | None,
    ) -> None:
        """Validate the request, without starting anything.

        Raises:
            ControlError, ConfigError: see `Cluster.up`.
        """
        check_platform()
        self._spec = spec
        self._environ = environ
        self._progress = progress or (lambda _event: None)
        self._owned = spec.owned or spec.foreground
        self._deadline = Deadline(spec.timeout_ms)
        self._link = cluster_dir(spec.name, environ)
        self._sockets = ControlSockets(Path(os.path.realpath(self._link)))
        self._silent: list[str] = []
        self._warnings: list[Text] = []
        self._spawned: subprocess.Popen[bytes] | None = None  # the supervisor, if it is ours
        self._existing: ClusterFile | None = None
        self._others: ClusterFile | None = None  # a cluster that has nodes elsewhere
        self._data = Path(spec.directory) if spec.directory is not None else None
        fields = {name: getattr(spec, name) for name in Up.__struct_fields__}
        fields.update(timeout_ms=int(spec.timeout_ms), extends=self._deadline.is_renewable)
        self._up = Up(**fields)
        if spec.nodes is not None:
            check_nodes(spec.nodes)
        check_data_dir(self._link, self._data, ephemeral=spec.ephemeral)
        with contextlib.suppress(NotRunning):
            cluster = read_cluster(self._link)
            check_same(self._up, cluster)
            self._existing = cluster
            self._others = cluster if cluster.elsewhere else None
        self._before = find_cluster(self._data or self._link)  # a moved disk has no link to it yet

    def run(self) -> UpResult:
        """Start the cluster and wait for a leader; see `Cluster.up`."""
        with self._sockets, self._unlisted_if_refused(), self._reviewing_import() as warnings:
            directory = Path(os.path.realpath(self._data or self._link))
            if self._owned and greet(self._sockets, directory) is not None:
                raise self._not_ours()
            check_own_supervisor(self._sockets, directory)
            check_versions_at(self._link, self._environ)
            version_before = supervisor_version(directory)
            if kept := kept_in_upgrade(directory, greet(self._sockets, directory), self._environ):
                warnings.append(
                    f"the nodes keep {', '.join(kept)} from the old supervisor, until this host is"
                    " stopped. Until then, no edit of a file such as .env changes those variables"
                )
            note = move_here(self._link, self._existing, self._environ) if self._existing else ""
            # A copy must first take its original's place, which its supervisor may refuse.
            is_copy = self._others and isinstance(
                isolate_copy(self._link, self._others), StoppedCopy
            )
            pending = None if is_copy else self._start_remote()
            reply, own = self._start_local()
            self._warnings += [*reply.warnings, *warnings, *filter(None, [note])]
            if not self._owned:  # else the nodes end with the command
                self._warnings += temporary_warnings()
            with _stopped_if_it_fails(own):
                result = self._finish(self._with_others(reply, pending or self._start_remote()))
            if version_before != __version__ == supervisor_version(directory):
                result.upgraded_from = version_before
            result.foreground = own if isinstance(own, Foreground) else None
            return result

    @contextlib.contextmanager
    def _reviewing_import(self) -> Iterator[list[str]]:
        """Give the warnings about the import of the classes. They may explain a failed start.

        Raises:
            ConfigError: a new class has such a fault.
        """
        existing = self._existing
        settings: Mapping[str, Mapping[str, object]] | None = self._spec.settings
        if settings is None and existing is not None and existing.members:
            is_running = supervisor_version(self._link) == __version__
            settings = None if is_running else existing.settings
        warnings = []
        if settings is not None:
            machine = settings.get("machine", {})
            known = _classes_in(self._before.settings.get("machine", {})) if self._before else set()
            is_new = not self._spec.restore and bool(_classes_in(machine) - known)
            if is_new or not self._spec.owned:  # a test's cluster shows no warnings
                with self._deadline.paused():
                    warnings = review_import(machine, self._environ, is_new=is_new)
        try:
            yield warnings
        except UpFailed as error:
            error.why = "\n".join([error.why, *warnings])
            raise

    @contextlib.contextmanager
    def _unlisted_if_refused(self) -> Iterator[None]:
        """Remove the link that this call has made to its `--dir`, if the block is refused."""
        is_new = not os.path.lexists(self._link)
        try:
            yield
        except ZraftError as error:
            if (
                is_new
                and self._data
                and self._link.is_symlink()
                and not isinstance(error, UpFailed)
            ):
                self._unlist(self._data)
            raise

    def _unlist(self, data: Path) -> None:
        if os.path.realpath(self._link) != os.path.realpath(data):
            return
        if self._spawned is not None and self._spawned.poll() is None:
            if any(one.name == self._spec.name and one.up for one in list_clusters(self._environ)):
                return  # its nodes run under this name
            self._spawned.terminate()
            wait_for_end(self._spawned.pid, 2_000)
        if started_as(self._link) != self._link.absolute():  # else a concurrent call has won
            with contextlib.suppress(OSError):
                self._link.unlink()

    def _start_remote(self) -> HostRequests | None:
        """Ask the supervisors of other hosts to start their nodes, without waiting for replies."""
        return None if self._others is None else self._ask_to_start(other_hosts(self._others))

    def _ask_to_start(self, hosts: list[Host]) -> HostRequests:
        starts = {
            host: Act(
                action="start",
                names=[*host.nodes],
                timeout_ms=self._up.timeout_ms,
                extends=self._up.extends,
                accept_replay=self._up.accept_replay,
            )
            for host in hosts
        }
        return ask_hosts(self._sockets, starts)

    def _with_others(self, reply: UpReply, pending: HostRequests | None) -> UpReply:
        """Merge the replies of the other hosts into that of the local supervisor."""
        if pending is None or self._others is None:
            return reply
        started = [*reply.started]
        answers, rows = self._remote_outcome(self._others, pending)
        for host, answer in answers.items():
            if isinstance(answer, ActReply):
                started += [result.name for result in answer.results if result.changed]
            elif _is_silent(answer):
                self._silent.append(host.name)
                start = suggest("cluster up", on=host.name)
                self._warnings.append(
                    f"{host.name} does not answer; to start its nodes, run " + start
                )
            elif isinstance(answer, ControlFailure):
                self._warnings.append(f"{host.name}: {answer.message}")
        return msgspec.structs.replace(reply, started=started, rows=[*reply.rows, *rows])

    def _remote_outcome(
        self, cluster: ClusterFile, pending: HostRequests
    ) -> tuple[dict[Host, SupervisorReply], list[NodeRow]]:
        """Return the replies of the other hosts, and the rows of their nodes.

        After a power failure, `up` runs on all hosts at once. A host that was silent at first may
        be starting its nodes by now. It is asked again, because its reply waits for them.
        """
        answers: dict[Host, SupervisorReply] = {}
        with contextlib.closing(ClusterView(self._link, cluster, self._environ)) as view:
            while True:
                answers |= pending.finish(self._deadline.step_ms)
                self._deadline.on_progress()
                rows = [row for row in view.table().values() if cluster.remote(row.name)]
                seen = {row.name for row in rows if row.state != "unknown"}
                late = [h for h, one in answers.items() if _is_silent(one) and seen & {*h.nodes}]
                if not late or self._deadline.elapsed_ms >= self._deadline.timeout_ms:
                    return answers, rows
                pending = self._ask_to_start(late)

    def _start_local(self) -> tuple[UpReply, OwnSupervisor | None]:
        """Have the local supervisor start the nodes; retry with a new one if it exits."""
        if self._others is not None and not self._others.members:
            nothing = UpReply(
                created=False, started=[], already_running=[], left_paused=[], rows=[]
            )
            return nothing, None
        options = LaunchOptions(self._link, self._data, self._spec.ephemeral, self._owned)
        while True:
            found = ensure_supervisor(self._sockets, options, self._environ)
            if found.popen is not None:
                self._spawned = found.popen
                self._report(UpEvent("supervisor", pid=found.running.pid))
            if self._owned and found.popen is None:
                raise self._not_ours()
            own = None
            if self._owned and found.popen is not None:
                own = (Foreground if self._spec.foreground else OwnSupervisor)(found.popen)
            try:
                with _stopped_if_it_fails(own):
                    return self._ask_once(found), own
            except ZraftError as error:
                retry = isinstance(error, SupervisorGone) or error.code == STOPPING
                if not retry or self._deadline.over or self._owned:
                    self._wait_if_nothing_is_left(found)
                    raise
                wait_for_end(found.running.pid, self._deadline.left_ms)

    def _not_ours(self) -> SupervisorError:
        return SupervisorError(
            f'cluster "{self._spec.name}" runs already',
            why="so it would not end with this process",
            try_=suggest("cluster down") + ", then the same again",
            exit_code=EXIT_LOCKED,
        )

    def _ask_once(self, found: SupervisorHandle) -> UpReply:
        reply = self._sockets.ask_supervisor(
            found.running,
            self._up,
            timeout_ms=with_margin(self._deadline.step_ms, 5_000),
            on_progress=self._on_progress,
        )
        if isinstance(reply, UpReply):
            return reply
        raise SupervisorError(
            f"the supervisor (pid {found.running.pid}) did not answer in time",
            try_=(suggest("cluster status"), suggest("cluster up")),
            exit_code=EXIT_LOCKED,
        )

    def _wait_if_nothing_is_left(self, found: SupervisorHandle) -> None:
        """Wait for a supervisor that refused to create the cluster to exit and clean up."""
        if not (self._link / "cluster.toml").exists():
            wait_for_end(found.running.pid, 2_000)

    def _finish(self, reply: UpReply) -> UpResult:
        cluster = read_cluster(self._link)
        failed = [row for row in reply.rows if row.state not in {"running", "paused", "unknown"}]
        running = len([row for row in reply.rows if row.state == "running"])
        silent = _count_unknown(reply.rows)
        leader, why = None, f"{running} of {len(reply.rows)} nodes run"
        view = ClusterView(self._link, cluster, self._environ)
        if _may_have_quorum(view, reply.rows):
            timeout_ms = self._deadline.step_ms
            if silent:
                timeout_ms = min(self._deadline.left_ms, SILENT_MS)
            leader, why = self._wait_until_serving(view, reply, timeout_ms)
            if leader is None and silent and _count_unknown(view.table().values()) < silent:
                leader, why = self._wait_until_serving(view, reply, self._deadline.step_ms)
            if not failed and reply.started:  # a node may have stopped since it was ready
                rows = view.table() if leader is None else view.supervisor_table() or {}
                failed = [row for row in rows.values() if has_failed(row)]
        result = self._result(cluster, reply, leader)
        for warning in result.warnings:
            self._report(UpEvent("warning", message=warning))
        if failed:
            raise self._some_failed(result, failed)
        if leader is None:
            raise self._no_leader(result, why)
        for row in reply.rows:
            if (failure := gateway_failure(row.name, row.etcd)) is not None:
                raise UpFailed(
                    failure.message,
                    result=result,
                    why=failure.why,
                    try_=() if self._owned else failure.steps,
                    exit_code=failure.exit_code,
                )
        if not result.already_running:
            self._report(
                UpEvent("leader", leader.name, term=leader.term, elected_ms=result.elected_ms)
            )
        return result

    def _wait_until_serving(
        self, view: ClusterView, reply: UpReply, timeout_ms: int
    ) -> tuple[NodeStatus | None, str]:
        """Return the leader once the started nodes serve; or None, and why there is none."""
        try:
            leader = view.wait_for_leader(Deadline(timeout_ms))
        except Unavailable as error:
            return None, error.why
        if not reply.started:
            if leader.loaded_objects:
                self._warnings += wait_for_objects(view, view.statuses(), self._deadline.step_ms)
            return leader, ""

        def report_replay(status: NodeStatus, text: str) -> None:
            self._report(UpEvent("recovering", status.name, status.pid, text))

        deadline = Deadline(self._deadline.step_ms)
        try:
            statuses = wait_for_replay(view, leader, reply.started, deadline, report_replay)
        except Unavailable as error:
            self._warnings.append(error.why)
            return leader_status(view.statuses()), error.why
        wait_for_level(view, statuses, deadline.left_ms)
        self._warnings += wait_for_objects(view, statuses, deadline.left_ms)
        answers = [*filter(None, statuses.values())]
        self._warnings += code_warnings(answers, view.advisor)
        if any(status.hold and status.hold.rollout_index for status in answers):
            deploy = suggest("cluster deploy")
            self._warnings.append("a deploy may still hold the commands; to finish it: " + deploy)
        return leader_status(statuses), unmet("leader", statuses)

    def _result(self, cluster: ClusterFile, reply: UpReply, leader: NodeStatus | None) -> UpResult:
        warnings = [*self._warnings, *gateway_warnings(cluster, is_setup=True)]
        return UpResult(
            name=cluster.name,
            directory=os.path.realpath(self._link),
            transport=cluster.transport,
            created=reply.created,
            started=reply.started,
            already_running=not reply.started and not reply.created,
            left_paused=reply.left_paused,
            nodes=[NodePid(row.name, row.pid) for row in reply.rows],
            leader=leader.name if leader is not None else None,
            term=leader.term if leader is not None else None,
            elected_ms=_elected_ms(leader),
            elapsed_ms=self._deadline.elapsed_ms,
            warnings=[*map(advisor_for(self._link, self._environ).render, warnings)],
            host=cluster.host or None,
            http=cluster.http_address or None,
            etcd_urls=cluster.etcd_urls,
            etcd_insecure=bool(cluster.etcd_listen and cluster.settings["etcd"].get("insecure")),
            changes=recorded_changes(self._before, cluster),
            silent=self._silent,
        )

    def _some_failed(self, result: UpResult, failed: list[NodeRow]) -> UpFailed:
        first = failed[0]
        codes = [row.last_exit.code for row in failed if row.last_exit and row.last_exit.code]
        code = EXIT_LOCKED if first.state == "foreign" else (codes[0] if codes else 1)
        names, total = ", ".join(row.name for row in failed), len(result.pids)
        running = {name for name, pid in result.pids.items() if pid}  # a silent host gives no pid
        running -= {row.name for row in failed}
        rest = f"leader {result.leader}" if result.leader else "no leader without them"
        repair: Text = suggest("node start", first.name)
        if code == EXIT_DATA:  # another start would fail in the same way
            rescue = suggest("doctor", result.directory, cluster="")
            repair = suggest("node replace", first.name) if result.leader else rescue
        elif code == EXIT_CONFIG and has_changed_results(first.last_exit):
            repair = edit_advice(result.name, has_leader=result.leader is not None)
        elif has_diverged(first):
            repair = suggest("cluster status", note="names the way out")
        elif first.progress:
            repair = suggest("cluster wait")
        elif first.last_exit is not None and first.last_exit.out_of_memory:
            repair = more_memory_advice(result.name)
        elif code in {1, EXIT_SOFTWARE} and has_failed(first) and not result.leader:
            repair = suggest("doctor", result.directory, replay=True, cluster="")  # is it an entry?
        steps = suggest("logs tail", first.name), repair
        return UpFailed(
            f"{names} did not start; {len(running)} of {total} nodes run, {rest}",
            result=result,
            why=why_not_serving(first),
            try_=() if self._owned else steps,  # an owned cluster is gone by then
            exit_code=code,
        )

    def _no_leader(self, result: UpResult, why: str) -> UpFailed:
        if result.left_paused:
            why += f"; paused: {', '.join(result.left_paused)}"
        if self._silent:
            why += f"; no supervisor answers on {', '.join(self._silent)}"
        there = [suggest("cluster up", on=host) for host in self._silent]
        return UpFailed(
            f"there was no leader after {result.elapsed_ms} ms",
            result=result,
            why=why,
            try_=(*there, suggest("cluster status"), suggest("logs tail")),
            exit_code=6,
        )

    def _report(self, event: UpEvent) -> None:
        self._progress(msgspec.structs.replace(event, elapsed_ms=self._deadline.elapsed_ms))

    def _on_progress(self, progress: Progress) -> None:
        self._deadline.on_progress()
        if progress.step != "adopted":
            self._report(UpEvent(progress.step, progress.name, progress.pid, progress.message))


@contextlib.contextmanager
def _stopped_if_it_fails(own: OwnSupervisor | None) -> Iterator[None]:
    """Stop an owned supervisor if the block raises, so that a failed `up` leaves no process."""
    with contextlib.ExitStack() as undo:
        if own is not None:
            undo.callback(own.stop)
        yield
        undo.pop_all()


def _is_silent(answer: SupervisorReply) -> bool:
    return isinstance(answer, ControlFailure) and answer.code == SILENT


def _may_have_quorum(view: ClusterView, rows: list[NodeRow]) -> bool:
    """Return whether the nodes that run, or may run on a silent host, are a quorum."""
    possible = [row.name for row in rows if row.state in {"running", "unknown"}]
    if len(possible) == len(rows):
        return True
    # Only the nodes know who votes. Asking a paused one would take the whole timeout.
    running = [row.name for row in rows if row.state == "running"]
    answers = statuses_of(view.ask_all(running, GetStatus(), timeout_ms=1_000))
    return Electorate.newest({row.name: answers.get(row.name) for row in rows}).is_quorum(possible)


def _count_unknown(rows: Iterable[NodeRow]) -> int:
    return sum(row.state == "unknown" for row in rows)


def _elected_ms(leader: NodeStatus | None) -> int | None:
    if leader is None or leader.leader_since_mono_ns is None:
        return None
    if leader.election_started_mono_ns is None:
        return None
    return (leader.leader_since_mono_ns - leader.election_started_mono_ns) // 1_000_000


def _classes_in(machine: Mapping[str, object]) -> set[str]:
    """Return the user's classes in the settings' section `machine`, without their modules."""
    names = f"{machine.get('name', '')} {machine.get('objects', '')}".replace(",", " ").split()
    return {name.rpartition(":")[2] for name in names if name != BUILT_IN_MACHINE}
