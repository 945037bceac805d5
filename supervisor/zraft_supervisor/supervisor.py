"""The supervisor of one cluster: one loop, one lock, one control socket, no threads.

It starts nodes, monitors them through pidfds, restarts them after a crash, and executes requests.
The cluster does not depend on it: killing it stops no node, and the next supervisor continues from
`state.json` and the locks. It holds `supervisor/lock` until it exits. It never touches a process
unless the lock proves that the process is a node of this cluster.

It exits when there is nothing to supervise, so a stopped cluster leaves no process behind.
"""

import contextlib
import os
import secrets
import signal
import sys
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import msgspec
import zmq

from zraft import clock
from zraft._version import __version__
from zraft.advice import Advisor, suggest
from zraft.cluster.backup.last_backup import record_backup
from zraft.cluster.checks.refusals import check_same, check_same_id
from zraft.cluster.connect.supervisors.record import (
    find_cluster,
    has_users_code,
    recorded_config,
    supervisor_dir,
)
from zraft.cluster.faults.views import check_allowed
from zraft.config import Logging
from zraft.errors import (
    EXIT_LOCKED,
    ControlError,
    NotRunning,
    StorageError,
    SupervisorError,
    Unavailable,
    ZraftError,
)
from zraft.events.writer import Telemetry
from zraft.protocol.node import ControlFailure
from zraft.protocol.supervisor import (
    SUPERVISOR_CONTROL_VERSION,
    Act,
    AddMember,
    AskToJoin,
    CheckClasses,
    Down,
    DownReply,
    DropMember,
    FaultsReply,
    FlippedBit,
    GetFaults,
    GetSettings,
    GetTable,
    HealFaults,
    Hello,
    HelloReply,
    MemberReply,
    Progress,
    PutFault,
    ReadFiles,
    RecordBackup,
    RecordCalls,
    RenewFaults,
    ReplaceMember,
    Retire,
    RetireReply,
    RotFile,
    Serve,
    SettingsReply,
    ShortenedLog,
    ShortenLog,
    SupervisorReply,
    SupervisorRequest,
    TableReply,
    Up,
)
from zraft.storage.directory import open_member
from zraft.storage.private import make_socket_dir
from zraft.system.signals import Signals
from zraft.topology.addresses import read_known, tcp_endpoint
from zraft.topology.hostnames import is_hostname
from zraft.topology.paths import ClusterFile, read_cluster, read_keys, socket_dir
from zraft.transport.listeners import Listeners, raise_limit
from zraft.transport.poller import PlainPoller
from zraft_supervisor import creation
from zraft_supervisor.children import DEFAULT_PROGRAM, NodeProgram
from zraft_supervisor.class_checks import NextStart, PendingCheck
from zraft_supervisor.control import ControlSocket, Requester, stopped_meanwhile, stopping
from zraft_supervisor.creation import with_etcd
from zraft_supervisor.damage import Rot, find_rot, rot_file, shorten_log, still_running
from zraft_supervisor.disk_retry import DiskRetry
from zraft_supervisor.faults import FaultRegistry, PendingFault, follow_disk_faults, waits_for_disk
from zraft_supervisor.files import read_files
from zraft_supervisor.fleet import Fleet
from zraft_supervisor.helpers import Helpers, helpers_of, web_warning
from zraft_supervisor.inviting import MAX_OFFERS, PendingOffer
from zraft_supervisor.layout import (
    ClusterDirs,
    durability_warning,
    remove_data,
    remove_sockets,
    write_lock_file,
)
from zraft_supervisor.listener import CopiedHostError, TcpListener, doubt_about, forget_move
from zraft_supervisor.lock import HeldLock
from zraft_supervisor.members import MemberRequests, archive_former
from zraft_supervisor.monitor import Monitor
from zraft_supervisor.requests import Pending, PendingAct, PendingDown, PendingUp
from zraft_supervisor.state import StateStore
lazy from zraft.cluster.logs.service import ServiceLog

IDLE_EXIT_MS = 10_000
KNOWN_POLL_MS = 2_000
"""How often to check `known.json`, where nodes record hosts that joined through another host."""
EXIT_LEFT = 128 + signal.SIGTERM
"""Tells a service manager to start a new supervisor. After `down` the exit code is 0."""


def no_step(_step: str) -> None:
    """The default `on_step` hook. Tests use the hook to crash between durable steps."""


@dataclass(slots=True)
class WaitingRequest:
    """A request in progress, with the destination of its reply."""

    requester: Requester
    pending: Pending


class Supervisor:
    """The supervisor's event loop. Create it while holding the lock, then call `run`."""

    def __init__(
        self,
        dirs: ClusterDirs,
        lock_fd: int,
        environ: Mapping[str, str],
        *,
        foreground: bool = False,
        parent_fd: int | None = None,
        stay: bool = False,
        host: str = "",
        http: str | None = None,
        log: ServiceLog | None = None,
        program: NodeProgram = DEFAULT_PROGRAM,
        version: str = __version__,
        on_step: Callable[[str], None] = no_step,
    ) -> None:
        """Take over what an earlier supervisor left, and listen.

        Args:
            lock_fd: descriptor that holds the lock; it stays open until the end.
            foreground: the nodes end with this process.
            parent_fd: this process exits when the descriptor becomes readable.
            stay: start all nodes except those stopped individually, and never exit when idle.
            host, http: as in `Up`; they apply to an existing cluster or one created later.
            log: gets the host's main events.
            program: how nodes are started.
            on_step: is called after each durable step.

        Raises:
            ZraftError: the cluster's files cannot be used, or the socket cannot be bound.
        """
        self.dirs = dirs
        self._lock = HeldLock(dirs.directory, lock_fd)
        self._environ = environ
        self._foreground = foreground
        self._parent_fd = parent_fd
        self._stay = stay
        self._host = host
        self._http = http
        self._log = log
        self._joining_hosts: deque[str] = deque(maxlen=MAX_OFFERS)
        """Hostnames from recent join requests, which are not in the log yet."""
        self._version = version
        self._instance_id = secrets.token_hex(8)
        self._on_step = on_step
        self._cluster = find_cluster(dirs.directory)
        self._exit_code: int | None = None
        self._exit_reason = ""
        self._is_copy = False  # as of the last self-check
        self._waiting: list[WaitingRequest] = []
        self._downs: list[Requester] = []
        self._down: PendingDown | None = None
        self._purge = False
        self._last_request_ms = clock.now_ms()
        self._context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
        self._poller = PlainPoller()
        if parent_fd is not None:
            self._poller.register(parent_fd, zmq.POLLIN)
        logging = _logging(self._cluster)
        self._telemetry = Telemetry(
            supervisor_dir(dirs.directory),
            node="supervisor",
            cluster=dirs.name,
            trace="off",
            rotate_bytes=logging.rotate_bytes,
            rotate_files=logging.rotate_files,
            echo=None if log is None else log.echo,
            locate=self._lock.home.locate,
        )
        self._fleet = Fleet(
            directory=dirs.directory,
            store=StateStore(dirs.directory),
            context=self._context,
            poller=self._poller,
            telemetry=self._telemetry,
            program=program,
            parent=os.getpid() if foreground else None,
            report=self._report_progress,
            on_step=on_step,
        )
        self._faults = FaultRegistry(
            dirs.directory, self._context, self._poller, self._telemetry.emit
        )
        self._faults.on_calls_changed = self._fleet.gateways.announce_faults
        self._fleet.variables_of = self._faults.variables_of
        self._fleet.faults_of = self._faults.kinds_of
        self._monitor = Monitor(
            dirs.directory, dirs.name, self._fleet, self._poller, self._telemetry.emit
        )
        self._helpers = Helpers(dirs.directory, self._poller, self._telemetry.emit)
        self._next_start = NextStart(dirs.directory, self._poller, self._telemetry.emit)
        self._members = MemberRequests(
            dirs, self._fleet, self._telemetry.emit, on_change=self._set_cluster, on_step=on_step
        )
        found = self._cluster  # it still tells where the directory was
        names = self._take_over()
        self._listeners = Listeners(
            raise_limit(), self._poller, self._telemetry.emit, make_socket_dir
        )
        listener = TcpListener(self._context, self._poller, dirs.directory, self._listeners)
        self._control = ControlSocket(
            self._context, self._prepare_sockets(), listener, self._listeners
        )
        self._poller.register(self._control.router, zmq.POLLIN)
        self._signals = Signals()
        self._poller.register(self._signals.fd, zmq.POLLIN)
        router = self._control.router
        sources = (router, self._listeners[router].monitor, self._signals.fd)
        self._disk_retry = DiskRetry(self._telemetry, sources)
        write_lock_file(dirs, found, self.endpoint, version)
        self._announce(names)
        if stay:
            self._listen()
            for node in self._fleet:
                if node.process.halted or node.process.desired != "down":
                    self._fleet.do(node, node.process.start())
        else:
            self._try_to_listen()

    def _take_over(self) -> list[str]:
        """Finish interrupted changes and adopt running nodes; return their names."""
        if self._cluster is None:
            return []
        self._cluster = archive_former(self.dirs, self._cluster, self._on_step)
        names = self._fleet.load(self._cluster)
        if self._stay and has_users_code(self._cluster):
            self._next_start.on_adopted(node.child.pid for node in self._fleet if node.child)
        if self._host or self._http:
            host = None if self._fleet.alive() else self._host  # no node has to stop for --http
            self._cluster = creation.update_address(self.dirs, self._cluster, host, self._http)
        return names

    def _load_joined_cluster(self) -> None:
        """Load a cluster that `join` may have created since this supervisor started."""
        self._cluster = find_cluster(self.dirs.directory)
        if self._cluster is not None:
            self._take_over()
            self._prepare_sockets()

    def _load_new_key(self, cluster: ClusterFile) -> None:
        """Take the key that `host rekey` may have installed. A service outlives that command."""
        found = find_cluster(self.dirs.directory) if cluster.key else None
        if found is not None and found.key != cluster.key:
            self._cluster = msgspec.structs.replace(cluster, key=found.key)
            self._helpers.run([])  # they hold the old one

    @property
    def endpoint(self) -> str:
        """Return the endpoint of the control socket."""
        return self._control.endpoint

    def _prepare_sockets(self) -> str:
        if self._cluster is not None:
            alive = bool(self._fleet.alive())
            self._cluster = creation.refresh_sockets(
                self.dirs, self._cluster, self._environ, alive=alive
            )
            for node in self._fleet:
                node.control = self._cluster.endpoint(node.name, "ctl")
            return self._cluster.supervisor_endpoint()
        directory = socket_dir(self.dirs.directory, self._environ)
        make_socket_dir(directory)
        return f"ipc://{directory}/s.ctl"

    def _announce(self, names: list[str]) -> None:
        self._telemetry.emit("supervisor.started", version=self._version)
        if self._fleet.rebuilt:
            self._telemetry.emit("supervisor.state_rebuilt", reason=self._fleet.rebuilt)
        if names:
            self._telemetry.emit("supervisor.adopted", names=names)
        self._telemetry.write_out()

    # ------------------------------------------------------------------------------ other hosts

    def _greeting(self) -> HelloReply:
        return HelloReply(
            self._version,
            SUPERVISOR_CONTROL_VERSION,
            os.getpid(),
            str(self.dirs.directory),
            self._foreground,
            clock.monotonic_ns(),
            self._instance_id,
            self._doubt(),
            self._host,
            environment=sys.prefix,
            is_service=self._stay,
        )

    def _doubt(self) -> str:
        if self._cluster is None or not self._cluster.key or self._serves():
            return ""
        return doubt_about(self.dirs.directory, self._control.listener)

    def _serves(self) -> bool:
        return any(node.process.state in {"running", "paused"} for node in self._fleet)

    def _try_to_listen(self) -> None:
        """Open the TCP listener. If that fails, start nodes only on request."""
        try:
            self._listen()
        except ZraftError as error:
            self._is_copy = isinstance(error, CopiedHostError)
            self._telemetry.emit("supervisor.unreachable", reason=f"{error.what}: {error.why}")
            self._fleet.leave_absent()

    def _check_not_copy(self) -> None:
        """Raise CopiedHostError if we are a copy, and the original still answers at our address."""
        if self._is_copy:
            try:
                self._listen()
            except CopiedHostError:
                raise
            except ZraftError:  # the old address is unusable, which is why it is changing
                self._is_copy = False

    def _listen(self) -> None:
        """Open the TCP listener, if this host has an address. Call it before starting a node.

        Raises:
            SupervisorError: the port is in use, or another process answers there (exit 75).
            StorageError: this machine does not have the address.
            ConfigError: the host's key cannot be used (exit 78).
        """
        if self._cluster is not None:
            self._listen_as(self._cluster)

    def _listen_as(self, cluster: ClusterFile) -> None:
        listener = self._control.listener
        keys = read_keys(self.dirs.directory, cluster) if cluster.key else None
        if keys is None:
            return
        endpoint = tcp_endpoint(cluster.host, cluster.base_port, cluster.key)
        if listener.endpoint != endpoint:
            running = bool(self._fleet.alive())  # then it is too late for the self-check
            bound = cluster.bound(tcp_endpoint(cluster.host, cluster.base_port))
            listener.open(endpoint, keys, None if running else self._greeting(), bound)

    # ---------------------------------------------------------------------------------- the loop

    def run(self) -> int:
        """Run the event loop and return the exit code.

        Raises:
            StorageError: a state write failed while a request was waiting for it. The nodes
                continue without a supervisor.
        """
        try:
            while self._exit_code is None:
                self._run_helpers()
                ready = self._poll()
                self._check_lock()
                if not self._fleet.is_displaced:
                    self._next_start.run()
                self._fleet.start_warning = self._next_start.warning
                self._handle_signals()
                if self._parent_fd in ready:
                    self._end_with_parent()
                self._handle_requests()
                if not self._fleet.is_displaced:
                    self._monitor.run()
                if self._work(ready):
                    self._answer()
                    self._maybe_end()
                self._telemetry.flush(clock.now_ms())
                if self._log is not None:
                    self._log.poll()
        except ZraftError as error:
            for requester in [*(waiting.requester for waiting in self._waiting), *self._downs]:
                self._control.send(requester, ControlFailure.of(error))
            raise
        finally:
            self._close()
        return self._exit_code

    def _check_lock(self) -> None:
        """Find out whether this supervisor is displaced; see `zraft_supervisor.lock`."""
        self._fleet.is_displaced = not self._lock.confirm()
        if self._fleet.is_displaced:
            self._fail_waiting(self._lock.refusal())
            is_needed = self._has_work() or any(node.child is not None for node in self._fleet)
            if not is_needed or (self._lock.has_successor() and not self._foreground):
                self._exit_reason = "its directory was deleted, moved or replaced"

    def _work(self, ready: set[int]) -> bool:
        """Handle process events and timers, and commit; return False if a state write failed."""
        self._fleet.observe(ready)
        if not self._disk_retry.retrying:  # timers must wait for the uncommitted effects
            self._fleet.on_timers()

        def act_displaced() -> None:
            if self._down is not None:
                self._fleet.commit()
            elif not self._exit_reason:  # wait as for a disk: the directory may be moved back
                raise StorageError(f"{self.dirs.directory} was not this supervisor's directory")

        def act() -> None:
            recorded = self._down is None or not self._purges
            self._fleet.commit(recorded=recorded)
            self._faults.run(ready, self._fleet)
            if follow_disk_faults(self._fleet, self._faults):
                self._fleet.commit(recorded=recorded)

        urgent = bool(self._waiting or self._exit_reason) or self._down is not None
        return self._disk_retry.attempt(
            act_displaced if self._fleet.is_displaced else act, urgent=urgent
        )

    def _run_helpers(self) -> None:
        """Run helpers while there are nodes to supervise; start none while nodes are starting."""
        if self._cluster is None or self._down is not None or self._fleet.is_displaced:
            self._helpers.run([])
        elif not self._has_work():  # an open dashboard stays, because it can start a node again
            wanted = helpers_of(self.dirs, self._cluster) if self._cluster.members else []
            self._helpers.run([*filter(self._helpers.is_running, wanted)])
        elif not self._is_starting():
            names = self._host_names() if self._cluster.key else []
            self._helpers.run(helpers_of(self.dirs, self._cluster, names))

    def _is_starting(self) -> bool:
        return any(not isinstance(waiting.pending, PendingOffer) for waiting in self._waiting)

    def _host_names(self) -> set[str]:
        """Return the hostnames that need resolving."""
        assert self._cluster is not None, "checked"
        hosts = {self._cluster.host, *self._joining_hosts, *self._control.listener.known_hosts()}
        return {host for host in hosts if is_hostname(host)}

    def _poll(self) -> set[int]:
        times = [self._fleet.next_deadline_ms(), self._telemetry.next_deadline_ms()]
        times += [self._faults.next_deadline_ms(), self._listeners.next_deadline_ms()]
        times += [waiting.pending.deadline_ms for waiting in self._waiting]
        if not self._fleet.is_displaced:
            times += [self._next_start.deadline_ms, self._monitor.deadline_ms]
        if not self._is_starting():
            times.append(self._helpers.next_deadline_ms())
        if self._cluster is not None and self._cluster.key:
            times.append(clock.now_ms() + KNOWN_POLL_MS)
        if self._log is not None:
            times.append(self._log.next_poll_ms)
        if self._is_idle():
            times.append(self._last_request_ms + IDLE_EXIT_MS)
        timeout_ms = min(time for time in times if time is not None) - clock.now_ms()
        if self._disk_retry.retrying:
            self._disk_retry.poll(self._control.listener.sockets)
            timeout_ms = 0
        found = dict(self._poller.poll(max(timeout_ms, 0)))
        restored = self._listeners.restored
        self._listeners.run(found, clock.now_ms())
        if self._listeners.restored > restored:
            self._fleet.on_sockets_restored()
        return {item for item in found if isinstance(item, int)}

    def _handle_signals(self) -> None:
        for number in self._signals.take():
            match number:
                case signal.SIGHUP if self._stay or not self._foreground:
                    self._telemetry.reopen()
                    self._fleet.reopen_logs()
                case signal.SIGTERM | signal.SIGINT | signal.SIGHUP:
                    if self._foreground:
                        self._begin_down(now=self._down is not None, purge=False)
                    else:
                        self._end_timed_pauses()
                    self._exit_reason = signal.Signals(number).name
                case _:
                    pass

    def _end_with_parent(self) -> None:
        assert self._parent_fd is not None, "it is ready"
        self._poller.unregister(self._parent_fd)
        self._exit_reason = "its parent process has exited"
        self._begin_down(now=False, purge=False)

    def _end_timed_pauses(self) -> None:
        """Resume nodes in a timed pause, because no supervisor will be left to do it."""
        for node in self._fleet:
            if node.process.until_ms is not None and node.process.desired == "paused":
                self._fleet.do(node, node.process.resume(clock.now_ms()))

    def _handle_requests(self) -> None:
        for requester, request in self._control.receive():
            self._last_request_ms = clock.now_ms()
            try:
                if self._fleet.is_displaced:
                    self._admit_displaced(requester, request)
                elif self._cluster is None:
                    self._load_joined_cluster()
                elif isinstance(request, Up | Act) and not self._fleet.alive():
                    self._load_new_key(self._cluster)
                reply = self._dispatch(requester, request)
            except ZraftError as error:
                reply = ControlFailure.of(error)
            if reply is not None:
                self._control.send(requester, reply)

    def _admit_displaced(self, requester: Requester, request: SupervisorRequest) -> None:
        """Raise unless the request can do without the cluster's files."""
        if isinstance(request, Hello | GetTable | GetSettings | GetFaults | Retire):
            return
        is_local = requester.router is self._control.router
        if is_local and self._lock.has_name() and not (self._foreground or self._stay):
            # The command has found us at the new path, and starts our successor there.
            self._exit_reason = "its directory was moved"
            raise stopping(self.dirs.name)
        if not isinstance(request, Down):
            raise self._lock.refusal()

    def _dispatch(self, requester: Requester, request: SupervisorRequest) -> SupervisorReply | None:
        match request:
            case Hello():
                return self._greeting()
            case GetTable():
                return TableReply(self._monitor.rows())
            case GetSettings():
                return SettingsReply(self._require_cluster().settings)
            case ReadFiles():
                return read_files(self.dirs.directory, request)
            case Down(now=now, purge=purge):
                if purge and self._cluster is not None:
                    check_same_id(request, self._cluster)
                self._downs.append(requester)
                self._begin_down(now=now, purge=purge)
                return None
            case _ if self._down is not None or self._exit_reason:
                raise stopping(self.dirs.name)
            case Up():
                self._waiting.append(WaitingRequest(requester, self._up(requester, request)))
            case AddMember() | ReplaceMember() | DropMember():
                if not isinstance(request, DropMember):
                    self._listen()
                outcome = self._members.begin(self._require_cluster, request)
                self._fleet.end_start_delay()
                if isinstance(outcome, MemberReply):
                    return outcome
                self._waiting.append(WaitingRequest(requester, outcome))
            case Act():
                if request.power_cut:
                    check_allowed(self._require_cluster())
                if request.action in {"start", "restart"}:
                    self._listen()
                # an addition interrupted by a crash may lack its directory
                self._cluster = creation.make_members(
                    self.dirs,
                    self._require_cluster(),
                    self._on_step,
                    partial(self._control.send, requester),
                )
                self._waiting.append(WaitingRequest(requester, PendingAct(self._fleet, request)))
                self._fleet.end_start_delay()
            case PutFault() | HealFaults() | RecordCalls():
                self._begin_fault(requester, request)
            case RotFile():
                return self._rot(request)
            case ShortenLog():
                return self._shorten(request)
            case GetFaults():
                return self._faults.all_faults(self._rotten())
            case RenewFaults(lease):
                return self._faults.renew(lease)
            case AskToJoin():
                self._waiting.append(WaitingRequest(requester, self._offer(request)))
            case CheckClasses():
                self._require_cluster()
                check = PendingCheck(self._poller, self.dirs.directory, request)
                self._waiting.append(WaitingRequest(requester, check))
            case Serve(http=http):
                if http != self._require_cluster().http_address:
                    wanted = msgspec.structs.replace(self._require_cluster(), http=http)
                    creation.write_cluster_file(self.dirs.directory, wanted)
                    self._cluster = wanted
                return TableReply(self._fleet.rows())
            case RecordBackup():
                self._require_cluster()
                record_backup(self.dirs.directory, request)
                return TableReply(self._fleet.rows())
            case Retire():
                return self._retire()
        return None

    # ---------------------------------------------------------------------------------- requests

    def _up(self, requester: Requester, up: Up) -> PendingUp:
        created = changed = False
        warnings: list[str | None] = []
        up = msgspec.structs.replace(up, host=up.host or self._host, http=up.http or self._http)
        try:
            if self._cluster is None:
                self._cluster = self._create(up)
                created = True
            else:
                check_same(up, read_cluster(self.dirs.directory))
                alive = bool(self._fleet.alive())
                wanted = creation.with_settings(up, self._cluster, alive=alive)
                if up.host not in {"", wanted.host}:
                    self._check_not_copy()
                wanted = creation.with_address(self.dirs, up, wanted, alive=alive)
                changed = wanted is not self._cluster and not alive
                if alive and wanted is not self._cluster:  # only its classes can have changed
                    reload = suggest("cluster restart", cluster=wanted.name)
                    warnings.append(
                        f"running nodes load classes when they restart: {Advisor().render(reload)}"
                    )
                if up.http not in {None, wanted.http}:  # no node has to stop for this
                    wanted = msgspec.structs.replace(wanted, http=up.http)
                wanted = with_etcd(up, wanted, self._fleet.gateways.ports())  # nor for this
                if wanted is not self._cluster:
                    creation.write_cluster_file(self.dirs.directory, wanted)
                    self._cluster = wanted
            fresh = any(member.new for member in self._cluster.members)
            self._cluster = creation.make_members(
                self.dirs, self._cluster, self._on_step, partial(self._control.send, requester), up
            )
        except ZraftError:
            if self._cluster is None:
                self._exit_reason = "" if self._stay else "nothing was created"
            raise
        self._listen()
        # The `up` that created the cluster has loaded no nodes if it failed to copy its backup.
        if created or changed or (fresh and not self._fleet.nodes):
            self._fleet.load(self._cluster)
        self._fleet.gateways.configure(self._cluster)
        if created or fresh:
            self._control.send(requester, Progress(step="created", name=self._cluster.name))
        warnings += [
            durability_warning(self.dirs, ephemeral=self._cluster.ephemeral),
            web_warning(up),
        ]
        pending = PendingUp(self._fleet, up, created=created, warnings=[*filter(None, warnings)])
        self._fleet.end_start_delay()
        return pending

    def _create(self, up: Up) -> ClusterFile:
        cluster = creation.new_cluster(self.dirs, up, self._environ)
        # Refuse before the host's key is written, so that a refusal leaves no file behind.
        transport = "tcp" if up.host else cluster.transport
        planned = msgspec.structs.replace(cluster, transport=transport, host=up.host)
        cluster = msgspec.structs.replace(cluster, settings=with_etcd(up, planned).settings)
        cluster = creation.with_keys(self.dirs, cluster, up.host, up.port, up.listen)
        self._listen_as(cluster)  # so that an unusable address leaves no cluster behind
        self._on_step("before the cluster file")
        creation.write_cluster_file(self.dirs.directory, cluster)
        self._on_step("cluster file written")
        return cluster

    def _offer(self, request: AskToJoin) -> PendingOffer:
        if sum(isinstance(one.pending, PendingOffer) for one in self._waiting) >= MAX_OFFERS:
            raise Unavailable("too many concurrent join requests", try_="again in a moment")
        cluster = self._require_cluster()
        keys = read_keys(self.dirs.directory, cluster)
        known = read_known(self.dirs.directory)
        if keys is None or known is None:
            raise Unavailable(
                f'cluster "{cluster.name}" is not ready for other hosts',
                why="its log does not contain the addresses of its nodes yet",
                try_="the same command again in a moment",
            )
        offer = PendingOffer(
            self._context, self._poller, self.dirs.directory, keys, cluster, known, request
        )
        if is_hostname(offer.host) and offer.host not in self._joining_hosts:
            self._joining_hosts.append(offer.host)
        return offer

    def _begin_fault(
        self, requester: Requester, request: PutFault | HealFaults | RecordCalls
    ) -> None:
        reply: FaultsReply
        if isinstance(request, HealFaults):
            reply = self._faults.heal(request, self._rotten())
        else:
            check_allowed(self._require_cluster())
            faults = self._faults
            reply = faults.put(request) if isinstance(request, PutFault) else faults.record_calls()
        self._waiting.append(
            WaitingRequest(requester, PendingFault(self._faults, lambda: [*self._fleet], reply))
        )
        self._fleet.end_start_delay()

    def _directory_to_damage(self, name: str) -> Path:
        check_allowed(self._require_cluster())
        node = self._fleet.nodes.get(name)
        if node is None:
            raise ControlError(f'no node "{name}" on this host', try_=suggest("node list"))
        if node.process.state not in {"down", "fatal"}:
            raise still_running(node.name)
        return node.directory

    def _shorten(self, request: ShortenLog) -> ShortenedLog:
        cut = shorten_log(open_member(self._directory_to_damage(request.name)), request)
        self._telemetry.emit(
            "fault.shortened",
            name=cut.name,
            index_before=cut.index_before,
            last_index=cut.last_index,
            roll_back=request.roll_back,
        )
        return cut

    def _rot(self, request: RotFile) -> FlippedBit:
        rot = rot_file(self._directory_to_damage(request.name), request)
        self._telemetry.emit(
            "fault.rot", name=rot.name, path=rot.path, offset=rot.offset, bit=rot.bit
        )
        return rot

    def _rotten(self) -> list[Rot]:
        return [rot for node in self._fleet for rot in find_rot(node.directory)]

    def _set_cluster(self, cluster: ClusterFile) -> None:
        self._cluster = cluster

    def _require_cluster(self) -> ClusterFile:
        if self._cluster is None:
            self._exit_reason = "" if self._stay else "no such cluster"
            raise NotRunning(f'no cluster "{self.dirs.name}"', try_=suggest("cluster up -n 5"))
        return self._cluster

    def _retire(self) -> SupervisorReply:
        if self._foreground:
            raise SupervisorError(
                f'cluster "{self.dirs.name}" is tied to the terminal of process {os.getpid()}',
                why="its nodes end with that supervisor",
                try_="stop it there with Ctrl-C",
                exit_code=EXIT_LOCKED,
            )
        if self._waiting:
            raise SupervisorError("the supervisor is busy", try_="again", exit_code=EXIT_LOCKED)
        self._exit_reason = "another supervisor takes over"
        return RetireReply()

    def _begin_down(self, *, now: bool, purge: bool) -> None:
        self._purge |= purge
        self._fail_waiting(stopped_meanwhile(self.dirs.name))  # after `stopping`, they would retry
        if not self._fleet.is_displaced:
            if self._serves():
                forget_move(self.dirs.directory)
            with contextlib.suppress(StorageError):  # then a node that stays blocked is killed
                self._faults.heal(HealFaults(kind="disk-slow"))
        if self._down is None:
            self._down = PendingDown(self._fleet, now=now)
        else:
            self._down.stop_nodes(now=now)
        self._fleet.end_start_delay()

    def _fail_waiting(self, error: ZraftError) -> None:
        for waiting in self._waiting:
            self._control.send(waiting.requester, ControlFailure.of(error))
        self._close_waiting()
        self._waiting.clear()

    def _close_waiting(self) -> None:
        """End checks, and connections to joining hosts."""
        for waiting in self._waiting:
            if isinstance(waiting.pending, PendingOffer | PendingCheck):
                waiting.pending.close()

    def _answer(self) -> None:
        for waiting in list(self._waiting):
            try:
                reply = waiting.pending.poll()
            except ZraftError as error:
                reply = ControlFailure.of(error)
            if reply is not None:
                self._waiting.remove(waiting)
                self._control.send(waiting.requester, reply)

    def _report_progress(self, progress: Progress) -> None:
        for waiting in self._waiting:
            if isinstance(waiting.pending, PendingUp | PendingAct):
                self._control.send(waiting.requester, progress)
        for requester in self._downs:
            self._control.send(requester, progress)

    # ------------------------------------------------------------------------------ shutdown

    def _is_idle(self) -> bool:
        return not self._has_work() and not self._waiting and self._down is None

    def _has_work(self) -> bool:
        return self._stay or not self._fleet.idle() or any(map(waits_for_disk, self._fleet))

    def _maybe_end(self) -> None:
        if self._down is not None:
            reply = self._down.poll()
            if reply is not None:
                self._end_cluster(reply)
        elif self._exit_reason:
            self._end(self._exit_reason)
        elif self._is_idle() and clock.now_ms() - self._last_request_ms >= IDLE_EXIT_MS:
            if self._cluster is not None and read_cluster(self.dirs.directory).hosts:
                # other hosts could not restart this supervisor
                self._last_request_ms = clock.now_ms()
            else:
                self._end("nothing to supervise")

    @property
    def _purges(self) -> bool:
        return self._purge or (self._cluster is not None and self._cluster.ephemeral)

    def _end_cluster(self, reply: DownReply) -> None:
        if self._fleet.is_displaced:
            self._end("cluster down")
            if self._purges and self._lock.has_name():
                reply = msgspec.structs.replace(reply, kept=[str(self.dirs.directory)])
            else:
                reply = msgspec.structs.replace(reply, purged=self._purges)
            for requester in self._downs:
                self._control.send(requester, reply)
            return
        purge = self._purges and not reply.foreign
        self._faults.forget(recorded=not purge)
        if self._stay and not self._exit_reason and not purge:  # for the next `up`, from any host
            for requester in self._downs:
                self._control.send(requester, msgspec.structs.replace(reply, stays=True))
            self._downs.clear()
            self._down = None
            return
        self._telemetry.emit("supervisor.stopped", reason="cluster down")
        self._telemetry.close()
        if self._cluster is not None:
            remove_sockets(self._cluster)
        else:
            self._remove_own_socket()
        kept = remove_data(self.dirs, self._cluster) if purge or self._cluster is None else []
        reply = msgspec.structs.replace(reply, purged=purge, kept=[*map(str, kept)])
        for requester in self._downs:
            self._control.send(requester, reply)
        self._exit_code = 0

    def _end(self, reason: str) -> None:
        self._telemetry.emit("supervisor.stopped", reason=reason)
        self._telemetry.close()
        if self._cluster is None:
            self._remove_own_socket()
            if not self._fleet.is_displaced:
                remove_data(self.dirs, None)
        elif not self._fleet.alive() and not any(n.process.pid for n in self._fleet):
            remove_sockets(self._cluster)
        self._exit_code = EXIT_LEFT if self._stay else 0

    def _remove_own_socket(self) -> None:
        path = Path(self.endpoint.removeprefix("ipc://"))
        with contextlib.suppress(OSError):
            path.unlink()
            path.parent.rmdir()

    def _close(self) -> None:
        """Close everything; the nodes are left alone, the lock goes last."""
        for requester, request in self._control.receive():  # these arrived too late to be handled
            if not isinstance(request, Hello):
                self._control.send(requester, ControlFailure.of(stopping(self.dirs.name)))
        self._close_waiting()
        self._next_start.close()
        self._monitor.close()
        self._telemetry.close()
        self._helpers.close()
        self._faults.close()
        self._fleet.close()
        self._signals.close()
        self._listeners.close()
        self._control.close()
        self._context.destroy(linger=0)  # `term` would wait forever for a socket that is left open
        if self._parent_fd is not None:
            os.close(self._parent_fd)
        self._lock.close()


def _logging(cluster: ClusterFile | None) -> Logging:
    return recorded_config(cluster).logging if cluster is not None else Logging()
