"""The nodes of this host: their state machines, their processes, and the order of actions.

    events and commands ──▶ Process ──▶ effects ──▶ state.json written ──▶ effects executed

Only `commit` acts, and it signals and starts nothing before the desired state is on disk. If a
supervisor is killed at any point, the next one continues: it adopts the processes that hold a lock,
and starts those that should be running and are not.
"""

import contextlib
import random
import signal
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

import msgspec
import zmq

from zraft import clock
from zraft.cluster.backup.last_backup import backup_age_ms, kept_copy
from zraft.cluster.connect.supervisors.ownership import (
    LoadState,
    Owner,
    find_owner,
    find_starting,
    forget_exit,
    last_exit_noted,
    read_exit,
    read_load_state,
    read_start_state,
)
from zraft.cluster.connect.supervisors.record import recorded_config, with_disk
from zraft.cluster.health.memory import configured_quota_bytes, node_memory, shortage
from zraft.config import Supervisor as SupervisorConfig
from zraft.errors import EXIT_LOCKED, ConfigError, StorageError
from zraft.events.writer import Telemetry
from zraft.protocol.node import Stop
from zraft.protocol.supervisor import ALIVE, NodeMemory, NodeRecord, NodeRow, Progress, Step
from zraft.system.memory import memory_limits
from zraft.system.processes import signal_pidfd
from zraft.topology.paths import ClusterFile
from zraft_supervisor import children
from zraft_supervisor.children import Child, NodeProgram, OomDetector, Serving, StillRecovering
from zraft_supervisor.gateways import Gateways
from zraft_supervisor.process import (
    AskToStop,
    BackedOff,
    Effect,
    GivenUp,
    Policy,
    Process,
    RecheckLock,
    SendSignal,
    Spawn,
    TimedOut,
)
from zraft_supervisor.state import StateStore

START_DELAY_MS = 1_000  # a new supervisor waits this long for a request, then starts missing nodes
PAUSE_POLL_MS = 1  # how often to check whether SIGSTOP has taken effect
LOAD_POLL_MS = 250  # how often to read the progress of a node that starts or stops
BUSY_TICKS = 2  # of the CPU between two such polls, before a node reports any progress
_REPORTING = frozenset({"starting", "stopping"})
_EXITS_WITHOUT_SOCKETS = frozenset({ConfigError.exit_code, StorageError.exit_code})


@dataclass(slots=True)
class SupervisedNode:
    """One supervised node: its state machine and its current process, if any."""

    process: Process
    directory: Path
    control: str  # the endpoint of its control socket
    child: Child | None = None
    stop_socket: zmq.Socket[bytes] | None = None  # sends `stop`; closed on exit
    awaits_drain: bool = False  # before it is asked to stop
    loading: LoadState = field(default_factory=LoadState)  # as last seen, while it starts

    @property
    def name(self) -> str:
        """Return the node's name."""
        return self.process.name

    @property
    def is_frozen(self) -> bool:
        """Whether another program has paused its process, with SIGSTOP."""
        runs = (self.process.state, self.process.desired) == ("running", "up")
        return runs and self.child is not None and self.child.is_stopped()

    def loss_warning(self) -> str:
        """Return a warning if this node has stopped without a file that its next start needs."""
        last = self.process.last_exit
        written = None if last is None else read_exit(self.directory, last.pid)
        if written is None or not written.lost:
            return ""
        return f"{self.name} will not start again: {written.lost}"

    def read_loading(self) -> LoadState:
        """Return what its process is loading or saving, if anything."""
        if self.child is not None and self.process.state == "starting":
            age_ms = clock.now_ms() - self.child.spawned_ms
            return read_start_state(self.directory, self.child.pid, age_ms)
        return read_load_state(self.directory, self.process.pid)


class Fleet:
    """The supervised nodes by name, in the order of the cluster file."""

    def __init__(
        self,
        *,
        directory: Path,
        store: StateStore,
        context: zmq.Context[zmq.Socket[bytes]],
        poller: zmq.Poller,
        telemetry: Telemetry,
        program: NodeProgram,
        parent: int | None,
        report: Callable[[Progress], None],
        on_step: Callable[[str], None],
    ) -> None:
        """Create an empty fleet; `load` adds the nodes.

        Args:
            parent: the nodes exit when this pid exits (`--foreground`); None for never.
            report: receives each node's progress, for waiting requests.
            on_step: is called after each durable step.
        """
        self.nodes: dict[str, SupervisedNode] = {}
        self.gateways = Gateways(directory, self.nodes, poller, telemetry.emit)
        self.rebuilt = ""  # why `state.json` was rebuilt
        self.restarts = True  # whether the configuration restarts crashed nodes
        self.start_warning = ""  # what would go wrong at the next start of any node
        self.is_displaced = False  # then it only stops nodes: see `zraft_supervisor.lock`
        self.variables_of: Callable[[str], dict[str, str]] = lambda _name: {}
        """Returns additional environment variables for a new process of a node."""
        self.faults_of: Callable[[str], dict[str, str]] = lambda _name: {}
        """Returns the kinds of the faults of a node's disk and clock, by id."""
        self._directory = directory
        self._store = store
        self._context = context
        self._poller = poller
        self._telemetry = telemetry
        self._program = program
        self._parent = parent
        self._report_progress = report
        self._on_step = on_step
        self._random = random.Random()  # for the jitter of back-off
        self._queue: deque[tuple[SupervisedNode, Effect]] = deque()
        self._absent: set[str] = set()
        self._delay_until_ms: int | None = None
        self._load_poll_ms = 0
        self._oom = OomDetector()
        self._quota_bytes = 0  # of the built-in store

    # -------------------------------------------------------------------------------- set-up

    def load(self, cluster: ClusterFile) -> list[str]:
        """Load the nodes from `state.json` and their locks; return the names of those running.

        Raises:
            StorageError: the record cannot be read or set aside.
        """
        records, self.rebuilt = self._store.load()
        config = recorded_config(cluster)
        self.restarts = config.supervisor.restart
        self._quota_bytes = configured_quota_bytes(config)
        owners = self._find_owners([self._directory / name for name in cluster.names])
        for name in cluster.names:
            owner = owners[self._directory / name]
            record = records.get(name) or _record_of(owner, restart=self.restarts)
            self._attach(self._make(cluster, name, record), owner, delays=True)
        if self._absent:
            self._delay_until_ms = clock.now_ms() + START_DELAY_MS
        return [node.name for node in self.nodes.values() if node.child is not None]

    def add(self, cluster: ClusterFile, name: str) -> SupervisedNode:
        """Add a node without starting it; a no-op if it is already present."""
        if name in self.nodes:
            return self.nodes[name]
        return self._make(cluster, name, NodeRecord(desired="down", restart=self.restarts))

    def remove(self, name: str) -> None:
        """Remove a node that has no process."""
        node = self.nodes.pop(name)
        assert node.child is None, f"{name} is removed while it runs"
        self._absent.discard(name)

    def _make(self, cluster: ClusterFile, name: str, record: NodeRecord) -> SupervisedNode:
        policy = _policy(recorded_config(cluster).supervisor)
        process = Process.from_record(name, policy, self._random, record)
        node = SupervisedNode(process, self._directory / name, cluster.endpoint(name, "ctl"))
        self.nodes[name] = node
        self.gateways.configure(cluster)
        return node

    def _find_owners(self, directories: list[Path]) -> dict[Path, Owner]:
        program = self._program.name
        owners = {directory: find_owner(directory, program=program) for directory in directories}
        free = [directory for directory, owner in owners.items() if owner.kind == "none"]
        return {**owners, **find_starting(free, program=program)}

    def end_start_delay(self) -> None:
        """Start the nodes that should be running and were missing when this supervisor started.

        The first request calls this after it has been applied, so `down` starts nothing.
        """
        self._delay_until_ms = None
        absent, self._absent = self._absent, set()
        for name in absent:
            node = self.nodes[name]
            if node.process.state == "down":
                noted = last_exit_noted(node.directory)
                self.do(node, node.process.on_missing(noted, clock.now_ms()))

    def reopen_logs(self) -> None:
        """Make every node reopen its log files, after an external rotation."""
        for node in self.nodes.values():
            if node.child is not None and node.process.state == "running":
                with contextlib.suppress(ProcessLookupError):
                    signal_pidfd(node.child.pidfd, signal.SIGHUP)

    def on_sockets_restored(self) -> None:
        """Restart fatal nodes whose failure may have been caused by a missing run directory."""
        for node in self:
            process, last = node.process, node.process.last_exit
            lacked_sockets = last is not None and last.code in _EXITS_WITHOUT_SOCKETS
            if process.state == "fatal" and process.restart and lacked_sockets:
                self.do(node, process.start())

    def leave_absent(self) -> None:
        """Do not start missing nodes automatically; only a request starts them."""
        self._delay_until_ms = None
        self._absent.clear()

    def _attach(self, node: SupervisedNode, owner: Owner, *, delays: bool = False) -> bool:
        """Report the directory's lock holder to the state machine; return whether there is one."""
        now_ms = clock.now_ms()
        match owner.kind:
            case "ours":
                child = children.adopt(node.directory, owner)
                if child is not None:
                    self._watch(node, child)
                    effects = node.process.on_adopted(
                        owner.pid, owner.incarnation, now_ms, stopped=owner.stopped
                    )
                    self.do(node, effects)
                    self._telemetry.emit(
                        "process.adopted",
                        name=node.name,
                        child_pid=owner.pid,
                        paused=owner.stopped,
                    )
                    return True
            case "foreign":
                if node.process.pid != owner.pid:
                    self._telemetry.emit("process.foreign", name=node.name, holder_pid=owner.pid)
                self.do(node, node.process.on_foreign(owner.pid, now_ms))
                return True
            case "none":
                pass
        if delays:
            self._absent.add(node.name)
        return False

    # ----------------------------------------------------------------------------- event loop

    def next_deadline_ms(self) -> int | None:
        """Return when `run` must be called next, None when only a descriptor can need it."""
        times = [node.process.next_deadline_ms() for node in self.nodes.values()]
        times += [self._delay_until_ms, self.gateways.next_deadline_ms(), self._oom.next_look_ms]
        if any(node.process.state in _REPORTING for node in self):
            times.append(clock.now_ms() + LOAD_POLL_MS)
        if any(node.process.pausing for node in self.nodes.values()):
            times.append(clock.now_ms() + PAUSE_POLL_MS)
        return min((time for time in times if time is not None), default=None)

    def observe(self, ready: set[int]) -> None:
        """Handle readiness, stops and exits of the processes.

        Args:
            ready: descriptors that the poll found readable.
        """
        for node in self.nodes.values():
            self._observe(node, ready)
        self.gateways.observe(ready)

    def on_timers(self) -> None:
        """Run the timers that are due."""
        self._oom.on_timer(clock.now_ms())
        if clock.now_ms() >= self._load_poll_ms:
            self._load_poll_ms = clock.now_ms() + LOAD_POLL_MS
            for node in self:
                self._poll_loading(node)
        for node in self.nodes.values():
            now_ms = clock.now_ms()
            deadline_ms = node.process.next_deadline_ms()
            if deadline_ms is not None and deadline_ms <= now_ms:
                self.do(node, node.process.on_timer(now_ms))
        if self._delay_until_ms is not None and self._delay_until_ms <= clock.now_ms():
            self.end_start_delay()

    def _poll_loading(self, node: SupervisedNode) -> None:
        """Extend the deadline of a start or a stop while the node reads, writes or computes."""
        before, node.loading = node.loading, LoadState()
        if node.child is None or node.process.state not in _REPORTING:
            return
        now_ms = clock.now_ms()
        node.loading = node.read_loading()
        # A start that only waits, and polls meanwhile, uses a single tick now and then.
        least_ticks = 1 if node.loading.steps else BUSY_TICKS
        if node.loading.steps > before.steps:
            self.do(node, node.process.on_progress(now_ms))
        elif node.loading.mark - before.mark >= least_ticks:
            self.do(node, node.process.on_busy(now_ms))
        if node.loading.text:
            self._report(node, "recovering", now_ms - node.child.spawned_ms, node.loading.text)

    def do(self, node: SupervisedNode, effects: Iterable[Effect]) -> None:
        """Queue effects for the next `commit`."""
        self._queue.extend((node, effect) for effect in effects)

    def commit(self, *, recorded: bool = True) -> None:
        """Persist the desired state, then execute queued effects; repeat until none is left.

        Args:
            recorded: if False, act even if the write fails; the file is about to be deleted.

        Raises:
            StorageError: the record cannot be written; nothing was carried out.
        """
        self._save(recorded)
        while self._queue:
            self._on_step("record written")
            queue, self._queue = self._queue, deque()
            for node, effect in queue:
                self._execute(node, effect)
            self._save(recorded)
        self.gateways.reconcile()
        self._stop_drained()

    def _stop_drained(self) -> None:
        """Ask nodes to stop once no gateway drains: each needs a quorum, not only its own node.

        A drain that takes too long is cut short by SIGTERM, like a stop that does.
        """
        if not self.gateways.is_any_draining():
            for node in self:
                if node.awaits_drain:
                    node.awaits_drain = False
                    self._ask_to_stop(node)

    def _save(self, recorded: bool) -> None:
        if not self.nodes or self.is_displaced:
            return
        try:
            self._store.save({name: node.process.record() for name, node in self.nodes.items()})
        except StorageError:
            if recorded:
                raise

    def _observe(self, node: SupervisedNode, ready: set[int]) -> None:
        child = node.child
        if child is None:
            return
        if child.ready_fd in ready:
            self._handle_ready(node, child)
        if node.process.pausing and child.is_stopped():
            self.do(node, node.process.on_stopped())
            until_ms = node.process.until_ms
            wall_ms = clock.wall_time_ns() // 1_000_000
            self._telemetry.emit(
                "process.paused",
                name=node.name,
                child_pid=child.pid,
                until_ms=None if until_ms is None else wall_ms + until_ms - clock.now_ms(),
            )
        if child.pidfd in ready:
            self._handle_exit(node, child)

    def _handle_ready(self, node: SupervisedNode, child: Child) -> None:
        fd = child.ready_fd
        for event in child.read_ready():
            now_ms = clock.now_ms()
            elapsed_ms = now_ms - child.spawned_ms
            match event:
                case Serving(incarnation):
                    self.do(node, node.process.on_ready(incarnation, now_ms))
                    self._telemetry.emit(
                        "process.ready",
                        name=node.name,
                        child_pid=child.pid,
                        elapsed_ms=elapsed_ms,
                    )
                    self._report(node, "ready", elapsed_ms)
                case StillRecovering(text):
                    self.do(node, node.process.on_progress(now_ms))
                    self._report(node, "recovering", elapsed_ms, text)
        if fd is not None and child.ready_fd is None:
            self._poller.unregister(fd)

    def _handle_exit(self, node: SupervisedNode, child: Child) -> None:
        if child.ready_fd is not None:
            self._handle_ready(node, child)  # a readiness line may precede the exit
        last = child.reap()
        if last is None:
            return
        self._unwatch(node, child)
        if last.code == EXIT_LOCKED:
            owner = find_owner(node.directory, program=self._program.name)
            if owner.kind != "none" and self._attach(node, owner):
                return  # another process took the lock first; it counts, ours or not
        if not child.killed and self._oom.explains(last):
            last = msgspec.structs.replace(last, out_of_memory=True)
            self._telemetry.emit("process.out_of_memory", name=node.name, child_pid=child.pid)
        self.do(node, node.process.on_exit(last, clock.now_ms()))
        last = node.process.last_exit or last
        if last.power_loss is not None:
            loss = msgspec.structs.asdict(last.power_loss)
            self._telemetry.emit("fault.power_cut", name=node.name, **loss)
        self._telemetry.emit(
            "process.exited",
            name=node.name,
            child_pid=child.pid,
            exit_code=last.code,
            signal=last.signal,
            expected=last.expected,
        )

    # --------------------------------------------------------------------------------- effects

    def _execute(self, node: SupervisedNode, effect: Effect) -> None:
        match effect:
            case Spawn() if self.is_displaced:
                self.do(node, node.process.on_spawn_failed("its directory is gone", clock.now_ms()))
            case Spawn():
                self._spawn(node)
            case AskToStop():
                self.gateways.drain(node.name)
                node.awaits_drain = node.child is not None  # it may have exited in this turn
            case SendSignal(number):
                self._send(node, number)
            case RecheckLock():
                owner = find_owner(node.directory, program=self._program.name)
                if not self._attach(node, owner):
                    self.do(node, node.process.on_absent())
            case BackedOff(crashes, delay_ms):
                self._telemetry.emit(
                    "process.backoff", name=node.name, crashes=crashes, delay_ms=delay_ms
                )
            case TimedOut(setting, timeout_ms):
                self._telemetry.emit(
                    "process.timed_out",
                    name=node.name,
                    child_pid=node.process.pid,
                    setting=setting,
                    timeout_ms=timeout_ms,
                )
            case GivenUp(reason, exit_code):
                self._telemetry.emit(
                    "process.fatal", name=node.name, reason=reason, exit_code=exit_code
                )
                self._report(node, "failed", 0, self.why_failed(node))

    def _spawn(self, node: SupervisedNode) -> None:
        if self._attach(node, find_owner(node.directory, program=self._program.name)):
            if node.process.state == "foreign":
                self._report(node, "failed", 0, self.why_failed(node))
            return
        forget_exit(node.directory)
        try:
            variables = self.variables_of(node.name)
            child = children.spawn(
                node.directory, self._program, parent=self._parent, variables=variables
            )
        except OSError as error:
            reason = f"cannot start a process: {error.strerror or error}"
            reason += f": {error.filename}" if error.filename else ""
            self.do(node, node.process.on_spawn_failed(reason, clock.now_ms()))
            return
        self._watch(node, child)
        self.do(node, node.process.on_spawned(child.pid, clock.now_ms()))
        self._telemetry.emit("process.spawned", name=node.name, child_pid=child.pid)
        # Now, because the kernel may kill the whole container while the node loads its data.
        if (memory := self._memory(node)) and (text := shortage(memory, self._quota_bytes)):
            self._telemetry.emit("process.memory_low", name=node.name, text=text)
        self._report(node, "spawned", 0)
        self._on_step("process spawned")

    def _ask_to_stop(self, node: SupervisedNode) -> None:
        stop_socket = self._context.socket(zmq.DEALER)
        stop_socket.set(zmq.LINGER, 0)
        stop_socket.set(zmq.HANDSHAKE_IVL, 2000)
        # IMMEDIATE stays 0, so the message waits for the connection. If it is never delivered, the
        # stop escalates to SIGTERM.
        stop_socket.connect(node.control)
        stop_socket.send(msgspec.json.encode(Stop()), zmq.NOBLOCK)
        self._close_stop_socket(node)
        node.stop_socket = stop_socket
        if node.child is not None:
            node.child.signalled_mono_ns = clock.monotonic_ns()

    def _send(self, node: SupervisedNode, number: int) -> None:
        if node.child is None:
            return
        node.child.send(number)
        node.awaits_drain = False
        if number == signal.SIGCONT and node.process.state == "running":
            self._telemetry.emit("process.resumed", name=node.name, child_pid=node.child.pid)

    def _watch(self, node: SupervisedNode, child: Child) -> None:
        node.child = child
        self._poller.register(child.pidfd, zmq.POLLIN)
        if child.ready_fd is not None:
            self._poller.register(child.ready_fd, zmq.POLLIN)

    def _unwatch(self, node: SupervisedNode, child: Child) -> None:
        self._poller.unregister(child.pidfd)
        if child.ready_fd is not None:
            self._poller.unregister(child.ready_fd)
        child.close()
        node.child, node.awaits_drain = None, False
        self._close_stop_socket(node)

    def _close_stop_socket(self, node: SupervisedNode) -> None:
        if node.stop_socket is not None:
            node.stop_socket.close(0)
            node.stop_socket = None

    def _report(self, node: SupervisedNode, step: Step, elapsed_ms: int, message: str = "") -> None:
        pid = node.process.pid
        self._report_progress(
            Progress(step=step, name=node.name, pid=pid, elapsed_ms=elapsed_ms, message=message)
        )

    # -------------------------------------------------------------------------------- queries

    def alive(self) -> list[SupervisedNode]:
        """Return the nodes that have a process of ours."""
        return [node for node in self.nodes.values() if node.process.state in ALIVE]

    def is_loading(self, names: Iterable[str]) -> bool:
        """Return whether one of these nodes saves its data, or loads it on its first attempt."""
        nodes = (self.nodes[name] for name in names if name in self.nodes)
        return any(
            node.loading.text and (node.process.state == "stopping" or not node.process.restarts)
            for node in nodes
        )

    def idle(self) -> bool:
        """Return whether there is no process to monitor and no timer pending."""
        return not self._absent and all(
            node.child is None and node.process.next_deadline_ms() is None for node in self
        )

    def __iter__(self) -> Iterator[SupervisedNode]:
        """Iterate over the nodes in order."""
        return iter(self.nodes.values())

    def rows(self) -> list[NodeRow]:
        """Return the status of each node."""
        return [with_disk(self._row(node), node.directory) for node in self]

    def _row(self, node: SupervisedNode) -> NodeRow:
        process = node.process
        if process.incarnation is None and node.child is not None and process.state != "starting":
            process.incarnation = find_owner(node.directory).incarnation
        now_ms = clock.now_ms()
        deadline_ms = process.next_deadline_ms() if process.state == "backoff" else None
        loading = node.read_loading()
        return NodeRow(
            name=node.name,
            desired=process.desired,
            state="paused" if node.is_frozen else process.state,
            pid=process.pid,
            incarnation=process.incarnation,
            restarts=process.restarts,
            restart=process.restart,
            until_ms=None if process.until_ms is None else max(0, process.until_ms - now_ms),
            retry_ms=None if deadline_ms is None else max(0, deadline_ms - now_ms),
            message=self.why_failed(node) if process.state in {"fatal", "foreign"} else "",
            last_exit=process.last_exit,
            progress=loading.text,
            progress_mark=loading.mark,
            etcd=self.gateways.row(node.name),
            memory=self._memory(node),
            start_warning=self.start_warning,
            recent_crashes=process.recent_crashes.within_hour(now_ms),
            backup_age_ms=backup_age_ms(self._directory),
            copy=kept_copy(self._directory),
            faults=self.faults_of(node.name),
        )

    def _memory(self, node: SupervisedNode) -> NodeMemory | None:
        limits = [] if node.child is None else memory_limits(node.child.pid)
        has_gateway = self.gateways.row(node.name) is not None
        return node_memory(limits, len(self.nodes), has_gateway=has_gateway)

    def slow_disk(self, name: str) -> list[str]:
        """Return the ids of the faults that delay a node's disk."""
        return [fault_id for fault_id, kind in self.faults_of(name).items() if kind == "disk-slow"]

    def why_failed(self, node: SupervisedNode) -> str:
        """Return one sentence about a node that does not run although it should."""
        process = node.process
        if process.state == "foreign":
            return f"process {process.pid}, which is not ours, holds the lock of {node.directory}"
        last = process.last_exit
        if process.fatal:
            return process.fatal
        if last is None:
            return f"{node.name} is {process.state}"
        ended = f"exit code {last.code}" if last.signal is None else f"signal {last.signal}"
        slow = self.slow_disk(node.name)
        note = f"; its disk is slow (fault {', '.join(slow)})" if slow else ""
        return f"{last.reason} ({last.timeout or ended}){note}"

    def close(self) -> None:
        """Close all descriptors and sockets. The processes are left alone."""
        self.gateways.close()
        for node in self:
            if node.child is not None:
                self._unwatch(node, node.child)


def _policy(config: SupervisorConfig) -> Policy:
    """Return the timeouts and restart policy from the configuration."""
    return Policy(
        backoff_min_ms=config.backoff_min_ms,
        backoff_max_ms=config.backoff_max_ms,
        crash_limit=config.crash_limit,
        crash_window_ms=config.crash_window_s * 1000,
        healthy_after_ms=config.healthy_after_s * 1000,
        start_timeout_ms=config.start_timeout_s * 1000,
        stop_timeout_ms=config.stop_timeout_s * 1000,
    )


def _record_of(owner: Owner, *, restart: bool) -> NodeRecord:
    """Return the record for a node that has none: the desired state is its current state.

    A node that is not running was not stopped individually, so `host run` starts it.
    """
    if owner.kind != "ours":
        return NodeRecord(desired="down", halted=True, restart=restart)
    return NodeRecord(desired="paused" if owner.stopped else "up", restart=restart)
