"""The etcd gateways of this host: one process beside each node, which shares that node's fate.

Clients spread their calls over all open ports, so a port must be open only while its node serves.
A gateway starts when its node is ready, is paused and resumed with it, and ends with it. It holds a
pidfd of the node, so it also does that while no supervisor runs; the next supervisor finds it by
its lock. Its desired state follows from that of the node, so nothing is recorded for it.

Before a graceful stop of its node, and when its settings change, a gateway gets SIGTERM and drains:
it answers the calls that have begun. Once its node has ended, it is simply killed.
"""

import contextlib
import select
import signal
import socket
import sys
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Protocol

import zmq

from zraft import clock
from zraft.cluster.checks.gateways import (
    GATEWAY_PROGRAM,
    TlsFacts,
    file_stamps,
    find_gateway,
    gateway_dir,
    handshake_error,
)
from zraft.cluster.connect.supervisors.ownership import Owner
from zraft.errors import EXIT_CONFIG
from zraft.events.spec import EventReporter
from zraft.faults.calls.armed import REREAD_SIGNAL
from zraft.protocol.supervisor import GatewayRow, LastExit, ProcessState
from zraft.storage.files import PRIVATE_DIRECTORY
from zraft.system import IS_LINUX, processes
from zraft.topology.paths import LOOPBACK, ClusterFile
from zraft_supervisor import children
from zraft_supervisor.children import Child, NodeProgram, Serving
from zraft_supervisor.process import Process, RecentCrashes

KILL_WAIT_MS = 1_000
MAX_HANG_MS = 60_000
TLS_POLL_MS = 1_000  # between two looks at the TLS files, while a gateway is fatal
_LOOPBACK_OF = {"0.0.0.0": LOOPBACK, "::": "::1"}


class Node(Protocol):
    """What a gateway follows of its node."""

    process: Process
    child: Child | None


class GatewayProbe:
    """Tells whether a gateway serves its port. Call `step` every few seconds.

    The kernel accepts connections even for a process that hangs. So the probe connects and hangs
    up, and the gateway has to hang up too. That needs neither TLS nor credentials, and logs
    nothing.
    """

    def __init__(self, host: str, port: int) -> None:
        """Probe the gateway that listens at this address."""
        self.has_failed = False
        self._address = _LOOPBACK_OF.get(host, host), port
        self._socket: socket.socket | None = None
        self._has_hung_up = False

    def step(self) -> None:
        """Hang up; or look for the answer to that, and connect again."""
        if self._socket is not None and not self._has_hung_up:
            with contextlib.suppress(OSError):  # the gateway was first
                self._socket.shutdown(socket.SHUT_WR)
            self._has_hung_up = True
            return
        has_failed = self._socket is not None and _is_open(self._socket)
        self.reset()
        self.has_failed = has_failed
        with contextlib.suppress(OSError):  # such as no free descriptor: the next step tries again
            self._socket = socket.socket(
                socket.AF_INET6 if ":" in self._address[0] else socket.AF_INET
            )
            self._socket.setblocking(False)
            self._socket.connect_ex(self._address)

    def reset(self) -> None:
        """Close the connection, and forget the last outcome."""
        if self._socket is not None:
            self._socket.close()
        self._socket, self._has_hung_up, self.has_failed = None, False, False


def _is_open(connection: socket.socket) -> bool:
    try:
        connection.recv(1)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False


@dataclass(slots=True)
class _Gateway:
    """One node's gateway: its process, or the time of its next start (None: not yet known)."""

    url: str
    port: int
    probe: GatewayProbe
    child: Child | None = None
    is_ready: bool = False
    is_paused: bool = False
    is_draining: bool = False
    start_ms: int | None = 0
    delay_ms: int = 0  # the last back-off
    restarts: int = 0
    hung_since_ms: int | None = None
    recent_crashes: RecentCrashes = field(default_factory=RecentCrashes)
    failure: str = ""  # why its last process ended, until the next one is ready
    tls_stamps: list[tuple[int, ...]] = field(default_factory=list)  # before its last start

    @property
    def state(self) -> ProcessState:
        if self.child is not None:
            return "paused" if self.is_paused else "running" if self.is_ready else "starting"
        if self.failure:
            return "fatal" if self.start_ms is None else "backoff"
        return "down"

    @property
    def is_hung(self) -> bool:
        if self.child is None or self.state != "running":
            return False
        return self.probe.has_failed or self.child.is_stopped()

    def forget_failure(self) -> None:
        self.recent_crashes.clear()
        self.start_ms, self.delay_ms, self.failure = 0, 0, ""


class Gateways:
    """Starts, pauses, restarts and stops the gateways, as their nodes require."""

    def __init__(
        self, directory: Path, nodes: Mapping[str, Node], poller: zmq.Poller, report: EventReporter
    ) -> None:
        """`directory` is the cluster's; `nodes` is the fleet's own table, which changes."""
        self._directory = directory
        self._nodes = nodes
        self._poller = poller
        self._report = report
        self._settings: Mapping[str, object] = {}
        self._cluster: ClusterFile | None = None
        self._tls = TlsFacts()
        self._gateways: dict[str, _Gateway] = {}

    def configure(self, cluster: ClusterFile) -> None:
        """Follow the cluster file: adopt gateways that run, and stop those that it outdates."""
        settings = cluster.settings.get("etcd", {})
        urls = {member.name: cluster.etcd_url(member.name) for member in cluster.members}
        outdated = [
            name
            for name, gateway in self._gateways.items()
            if settings != self._settings or urls.get(name) != gateway.url
        ]
        self._drain_and_wait(outdated)
        for name in outdated:
            self._stop(name, self._gateways.pop(name))
        self._settings, self._cluster = settings, cluster
        for name, url in urls.items():
            if url and name not in self._gateways:
                host, port = cluster.etcd_address(name)
                self._gateways[name] = _Gateway(url, port, GatewayProbe(host, port))
                self._adopt(name, self._gateways[name])

    def retry(self, name: str) -> None:
        """Start a node's gateway at once if it has failed."""
        if name in self._gateways:
            self._gateways[name].forget_failure()

    def announce_faults(self) -> None:
        """Make each gateway read the faults of calls again, before it serves another call."""
        for gateway in self._gateways.values():
            if gateway.child is not None:
                with contextlib.suppress(ProcessLookupError):
                    processes.signal_pidfd(gateway.child.pidfd, REREAD_SIGNAL)

    def drain(self, name: str) -> Child | None:
        """Let a node's gateway answer its calls and exit; return its process, if it can do that."""
        gateway = self._gateways.get(name)
        if gateway is None or gateway.child is None or gateway.is_paused:
            return None
        gateway.child.send(signal.SIGTERM)
        gateway.is_draining = True
        return gateway.child

    def _drain_and_wait(self, names: list[str]) -> None:
        """Block until these gateways have drained, because their successors need the ports."""
        began_ms = clock.now_ms()
        draining = {name: self.drain(name) for name in names if self._is_alive(name)}
        for name, child in draining.items():
            if child is not None:
                ends_ms = began_ms + self._nodes[name].process.policy.stop_timeout_ms
                _wait_for_exit(child, max(0, ends_ms - clock.now_ms()))

    def close(self) -> None:
        """Close all descriptors. The processes are left alone."""
        for gateway in self._gateways.values():
            self._unwatch(gateway)

    # --------------------------------------------------------------------------------- queries

    def ports(self) -> set[int]:
        """Return the ports of the gateways that have a process."""
        return {gateway.port for gateway in self._gateways.values() if gateway.child is not None}

    def is_any_draining(self) -> bool:
        """Return whether a gateway is answering its last calls."""
        return any(gateway.is_draining for gateway in self._gateways.values())

    def is_starting(self, name: str) -> bool:
        """Return whether a running node's gateway neither listens nor has failed yet."""
        gateway = self._gateways.get(name)
        return gateway is not None and self._serves(name) and gateway.state in {"down", "starting"}

    def row(self, name: str) -> GatewayRow | None:
        """Return the status of a node's gateway; None if the cluster has no gateways."""
        gateway = self._gateways.get(name)
        if gateway is None or self._cluster is None:
            return None
        row = GatewayRow(
            url=gateway.url,
            state=gateway.state,
            pid=None if gateway.child is None else gateway.child.pid,
            restarts=gateway.restarts,
            message=gateway.failure,
            insecure=bool(self._settings.get("insecure")),
            is_hung=gateway.is_hung,
            handshake_error=handshake_error(self._directory, name, gateway.child.pid)
            if gateway.child
            else "",
            recent_crashes=gateway.recent_crashes.within_hour(clock.now_ms()),
        )
        return self._tls.add_to(row, self._cluster)

    def _serves(self, name: str) -> bool:
        node = self._nodes.get(name)
        return node is not None and (node.process.state, node.process.desired) == ("running", "up")

    def _is_alive(self, name: str) -> bool:
        """Return whether the node has a process that is past its start."""
        node = self._nodes.get(name)
        return node is not None and node.process.state in {"running", "paused", "stopping"}

    def _has_ended_unnoticed(self, name: str) -> bool:
        """Return whether a node is gone. With imitated pidfds, its gateway may know that first."""
        node = self._nodes.get(name)
        if IS_LINUX or node is None or node.child is None:
            return False
        stat = processes.read_stat(node.child.pid)
        return stat is None or stat.ended

    # ------------------------------------------------------------------------------ event loop

    def next_deadline_ms(self) -> int | None:
        """Return when the next gateway starts, or the TLS files are looked at again."""
        times = [
            gateway.start_ms
            for name, gateway in self._gateways.items()
            if gateway.child is None and gateway.start_ms is not None and self._serves(name)
        ]
        if any(one.state == "fatal" and one.tls_stamps for one in self._gateways.values()):
            times.append(clock.now_ms() + TLS_POLL_MS)
        return min(times, default=None)

    def observe(self, ready: set[int]) -> None:
        """Handle readiness and exits. Call it after the nodes' events of the same poll."""
        for name, gateway in self._gateways.items():
            child = gateway.child
            if child is not None and (fd := child.ready_fd) is not None and fd in ready:
                if any(isinstance(event, Serving) for event in child.read_ready()):
                    gateway.is_ready, gateway.failure = True, ""
                    self._report("gateway.started", name=name, child_pid=child.pid, url=gateway.url)
                if child.ready_fd is None:
                    self._poller.unregister(fd)
            if child is None or child.pidfd not in ready:
                continue
            if gateway.is_draining or self._has_ended_unnoticed(name):
                self._stop(name, gateway)
            elif self._is_alive(name):
                last = child.reap()
                if last is not None:
                    self._unwatch(gateway)
                    self._on_crash(name, gateway, last, clock.now_ms() - child.spawned_ms)

    def probe(self) -> None:
        """Take the next step in finding out whether the gateways serve, and end a long hang."""
        now_ms = clock.now_ms()
        for name, gateway in self._gateways.items():
            if gateway.state == "running" and not gateway.is_draining:
                gateway.probe.step()
            if gateway.child is None or not (gateway.is_hung and self._may_restart(name)):
                gateway.hung_since_ms = None
            elif gateway.hung_since_ms is None:
                gateway.hung_since_ms = now_ms
            elif now_ms - gateway.hung_since_ms >= MAX_HANG_MS:
                gateway.hung_since_ms = None
                gateway.child.send(signal.SIGKILL)  # it is restarted as after a crash
                self._report("gateway.hung", name=name, child_pid=gateway.child.pid)

    def _may_restart(self, name: str) -> bool:
        if not self._serves(name):
            return False
        node = self._nodes[name]
        return node.process.restart and node.child is not None and not node.child.is_stopped()

    def reconcile(self) -> None:
        """Bring each gateway to the state of its node."""
        for name, gateway in self._gateways.items():
            if not self._is_alive(name):
                self._stop(name, gateway)
                continue
            if gateway.state == "fatal" and gateway.tls_stamps != self._tls_stamps():
                gateway.start_ms = 0  # it may have met a renewal that was half done
            is_due = gateway.start_ms is not None and gateway.start_ms <= clock.now_ms()
            if gateway.child is None and is_due and self._serves(name):
                self._start(name, gateway)
            pauses = self._nodes[name].process.desired == "paused"
            if gateway.child is not None and gateway.is_paused != pauses:
                gateway.child.send(signal.SIGSTOP if pauses else signal.SIGCONT)
                gateway.is_paused = pauses
                gateway.probe.reset()

    # ------------------------------------------------------------------------------- processes

    def _start(self, name: str, gateway: _Gateway) -> None:
        if self._adopt(name, gateway):  # an earlier supervisor had just spawned it
            return
        node = self._nodes[name].child
        assert node is not None, "it serves"
        gateway.restarts += bool(gateway.failure)
        gateway.tls_stamps = self._tls_stamps()
        words = (sys.executable, "-P", "-m", GATEWAY_PROGRAM, "--node", name)
        inherit = (node.pidfd,) if IS_LINUX else ()  # an imitated pidfd would end with us
        watched = ("--node-fd", str(node.pidfd)) if inherit else ("--node-pid", str(node.pid))
        program = NodeProgram((*words, *watched), GATEWAY_PROGRAM)
        directory = gateway_dir(self._directory, name)
        try:
            directory.mkdir(mode=PRIVATE_DIRECTORY, exist_ok=True)
            child = children.spawn(directory, program, parent=None, inherit=inherit)
        except OSError as error:  # a full disk, too many processes: as if it had crashed
            self._on_crash(name, gateway, LastExit(pid=0, stderr_tail=str(error)), 0)
        else:
            self._watch(gateway, child)

    def _tls_stamps(self) -> list[tuple[int, ...]]:
        return file_stamps(str(self._settings.get(name, "")) for name in ("cert", "key", "ca"))

    def _adopt(self, name: str, gateway: _Gateway) -> bool:
        found = find_gateway(self._directory, name)
        if found is None:
            return False
        pid, stat = found
        owner = Owner("ours", pid, stat.start_ticks)
        child = children.adopt(gateway_dir(self._directory, name), owner)
        if child is None:
            return False
        self._watch(gateway, child)
        gateway.is_ready, gateway.is_paused, gateway.failure = True, stat.stopped, ""
        self._report("gateway.adopted", name=name, child_pid=pid, url=gateway.url)
        return True

    def _on_crash(self, name: str, gateway: _Gateway, last: LastExit, uptime_ms: int) -> None:
        policy = self._nodes[name].process.policy
        gateway.recent_crashes.append(clock.now_ms())
        doubled_ms = 0 if uptime_ms >= policy.healthy_after_ms else 2 * gateway.delay_ms
        gateway.delay_ms = min(max(doubled_ms, policy.backoff_min_ms), policy.backoff_max_ms)
        is_final = last.code == EXIT_CONFIG  # a port that is in use may become free
        gateway.start_ms = None if is_final else clock.now_ms() + gateway.delay_ms
        how = last.signal or ("it ended" if last.code is None else f"exit code {last.code}")
        gateway.failure = last.stderr_tail or how
        self._report(
            "gateway.exited",
            name=name,
            child_pid=last.pid,
            exit_code=last.code,
            delay_ms=None if is_final else gateway.delay_ms,
            text=gateway.failure,
        )

    def _stop(self, name: str, gateway: _Gateway) -> None:
        """Kill the process and wait for it, so that its port is closed when a request returns."""
        child = gateway.child
        if child is not None:
            child.send(signal.SIGKILL)
            _wait_for_exit(child, KILL_WAIT_MS)
            child.reap()
            self._unwatch(gateway)
            self._report("gateway.stopped", name=name, child_pid=child.pid)
        gateway.forget_failure()

    def _watch(self, gateway: _Gateway, child: Child) -> None:
        gateway.child, gateway.is_ready, gateway.is_paused = child, False, False
        self._poller.register(child.pidfd, zmq.POLLIN)
        if child.ready_fd is not None:
            self._poller.register(child.ready_fd, zmq.POLLIN)

    def _unwatch(self, gateway: _Gateway) -> None:
        child, gateway.child, gateway.is_draining = gateway.child, None, False
        gateway.probe.reset()
        if child is not None:
            self._poller.unregister(child.pidfd)
            if child.ready_fd is not None:
                self._poller.unregister(child.ready_fd)
            child.close()


def _wait_for_exit(child: Child, timeout_ms: int) -> None:
    exited = select.poll()
    exited.register(child.pidfd, select.POLLIN)
    exited.poll(timeout_ms)
