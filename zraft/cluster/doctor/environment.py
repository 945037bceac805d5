"""Checks of this machine: Python, kernel, sockets, disk, limits, and leftovers of clusters.

Each check is one line with a verdict: `ok`, `warn` (zraft works, but something will be worse) or
`error` (zraft will not work). The checks change nothing, except for one file on each disk that
measures it and is deleted again. A check that could not run says so, and is never `ok`.
"""

from __future__ import annotations

import contextlib
import importlib
import os
import platform
import stat
import sys
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

import msgspec

from zraft import clock
from zraft.advice import Text, joined, quoted, suggest
from zraft.cluster.checks.gateways import gateway_warnings
from zraft.cluster.checks.refusals import check_platform
from zraft.cluster.connect.supervisors.ownership import find_owner, was_contradicted
from zraft.cluster.connect.supervisors.record import (
    find_supervisor,
    free_bytes,
    read_state,
    recorded_config,
)
from zraft.cluster.doctor.checkup import Check, Verdict, check_progress, refusal_advice
from zraft.cluster.health.failures import cannot_replay, last_copy_text
from zraft.cluster.health.memory import (
    OUT_OF_MEMORY,
    configured_quota_bytes,
    more_memory_advice,
    node_memory,
    shortage,
)
from zraft.config import Timing
from zraft.errors import ControlError, NotRunning, ZraftError
from zraft.inputs.text import pip_install
from zraft.protocol.supervisor import FULL_DISK_BYTES
from zraft.storage.audit import audit_member
from zraft.storage.directory import open_member
from zraft.storage.files import is_gone
from zraft.system import IS_LINUX, processes
from zraft.system.files import fdatasync, fsync
from zraft.system.memory import memory_limits
from zraft.system.procfs import volatile_kind
from zraft.topology.paths import (
    MAX_SOCKET_PATH_BYTES,
    ClusterFile,
    cluster_dir,
    read_cluster_file,
    runtime_root,
    socket_dir,
    state_root,
)
from zraft.transport.listeners import DescriptorBudget, attainable_limit

OLDEST_PYTHON = (3, 11)
SYNCS = 64
SLOWEST_SYNC_MS = 2_000  # up to here, election timeouts adapt to the disk
SYNC_BYTES = 4096
SPACE_WARN_BYTES = 1 << 30
SPACE_ERROR_BYTES = 64 << 20
FILES_WARN = 1024
FILES_ERROR = 256


def check_environment(environ: Mapping[str, str]) -> list[Check]:
    """Run the checks that do not depend on a particular cluster."""
    return [
        _python(),
        _libraries(),
        _kernel(),
        _open_files(),
        *_state(environ),
        *_run_directory(environ),
    ]


def _python() -> Check:
    says = f"python {platform.python_version()} · {os.cpu_count()} cores"
    if sys.version_info < OLDEST_PYTHON:
        return Check(name="python", verdict="error", says=says, try_="use Python 3.11 or newer")
    if sys.flags.optimize:
        says += " with -O: nodes refuse to start without their assertions"
        return Check(name="python", verdict="error", says=says, try_="unset PYTHONOPTIMIZE")
    return Check(name="python", verdict="ok", says=says)


def _libraries() -> Check:
    import zmq

    says = f"pyzmq {zmq.__version__} (libzmq {zmq.zmq_version()})"
    if not zmq.has("ipc"):
        says += " without ipc sockets"
        return Check(name="pyzmq", verdict="error", says=says, try_=pip_install("-U", "pyzmq"))
    if not zmq.has("curve"):
        says += " without CURVE: clusters on one machine work, tcp does not"
        return Check(name="pyzmq", verdict="warn", says=says, try_=pip_install("-U", "pyzmq"))
    return Check(name="pyzmq", verdict="ok", says=says)


def _kernel() -> Check:
    try:
        check_platform()
    except ZraftError as error:
        return Check(
            name="kernel", verdict="error", says=error.what, try_=joined(", ", error.advice)
        )
    says = f"{sys.platform} {platform.release()}"
    for need, attempt in _NEEDS.items():
        try:
            attempt()
        except (OSError, ImportError) as error:
            try_ = "allow it in the container or sandbox; or use another build of Python"
            return Check(name="kernel", verdict="error", says=f"{says}: {need}: {error}", try_=try_)
    return Check(name="kernel", verdict="ok", says=says)


def _try_pidfd() -> None:
    pidfd = processes.open_pidfd(os.getpid())
    try:
        processes.signal_pidfd(pidfd, 0)
    finally:
        os.close(pidfd)


def _try_proc() -> None:
    processes.boot_id()
    for name in ("locks", f"{os.getpid()}/stat", "self/mountinfo") if IS_LINUX else ():
        Path("/proc", name).read_bytes()


_NEEDS: Mapping[str, Callable[[], object]] = {
    "cannot import ctypes": lambda: importlib.import_module("ctypes"),
    "cannot watch processes (pidfd)": _try_pidfd,
    "cannot read /proc": _try_proc,
    "cannot read the clock": clock.now_ns,
}
"""Features are probed, not inferred from versions: sandboxes filter calls, and builds lack some."""


def _open_files() -> Check:
    """Check the hard limit; nodes raise the soft limit themselves."""
    limit = attainable_limit()
    clients = DescriptorBudget(limit).clients.regular
    says = f"open files: at most {limit} a process, for {clients} clients a node"
    try_ = "raise the hard limit: ulimit -Hn as root, LimitNOFILE in a unit"
    if limit < FILES_ERROR:
        return Check(name="open_files", verdict="error", says=says, try_=try_)
    if limit < FILES_WARN:
        return Check(name="open_files", verdict="warn", says=says, try_=try_)
    return Check(name="open_files", verdict="ok", says=says)


# -------------------------------------------------------------------------------------------- disk


def _state(environ: Mapping[str, str]) -> Iterator[Check]:
    """Check the STATE directory, or its nearest existing parent."""
    root = state_root(environ)
    existing = _nearest_existing(root)
    if not existing.is_dir() or not os.access(existing, os.W_OK | os.X_OK):
        says = f"{existing} is not writable, and clusters live in {root}"
        yield Check(name="state", verdict="error", says=says, try_="set ZRAFT_HOME")
        return
    free = free_bytes(existing)
    says = f"{root}: free space unknown" if free is None else f"{root}: {free >> 20} MiB free"
    verdict: Verdict = "ok"
    advice: Text = ""
    if free is None:
        verdict = "warn"
    elif free < SPACE_WARN_BYTES:
        advice = "free some space, or use another disk: " + suggest("cluster up --dir DIR")
        verdict = "error" if free < SPACE_ERROR_BYTES else "warn"
    elif kind := volatile_kind(existing):
        verdict = "warn"
        says += f", on {kind}: writes survive a crash of processes, not of the machine"
        advice = "keep the data on a disk: " + suggest("cluster up --dir DIR")
    yield Check(name="state", verdict=verdict, says=says, try_=advice)
    yield _sync_latency(existing, _timing(root.glob("*/")))


def _nearest_existing(path: Path) -> Path:
    while not os.path.lexists(path) and path != path.parent:
        path = path.parent
    return path


def _timing(clusters: Iterable[Path]) -> Timing:
    """Return the strictest timing of the clusters in these directories, or the default."""
    timings = []
    for directory in clusters:
        with contextlib.suppress(ZraftError):  # the cluster's own check reports that
            if (file := read_cluster_file(directory)).members:
                timings.append(recorded_config(file).timing)
    return min(timings, key=lambda timing: timing.heartbeat_ms, default=Timing())


def _sync_latency(directory: Path, timing: Timing) -> Check:
    """Measure what a write of the log costs: 4 KiB into a filled file, and fdatasync."""
    try:
        times_us = measure_syncs(directory, SYNCS)
    except OSError as error:
        says = f"{directory}: {error.strerror}"
        return Check(name="fsync", verdict="error", says=says, try_="another disk: --dir DIR")
    p50_ms = times_us[len(times_us) // 2] / 1000
    p99_ms = times_us[(len(times_us) - 1) * 99 // 100] / 1000
    says = f"fsync p50 {p50_ms:.1f}ms p99 {p99_ms:.1f}ms ({SYNCS} × 4 KiB)"
    if p99_ms > SLOWEST_SYNC_MS:
        says += f", above {SLOWEST_SYNC_MS}ms: the cluster may find no leader"
        return Check(name="fsync", verdict="error", says=says, try_="a faster disk: --dir DIR")
    if p99_ms > timing.election_min_ms:
        says += (
            f", above the election timeout of {timing.election_min_ms}ms:"
            " the timeouts will grow, and a failover will take longer"
        )
        return Check(name="fsync", verdict="warn", says=says, try_="a faster disk: --dir DIR")
    if p99_ms > timing.heartbeat_ms / 2:
        says += f", above half a heartbeat ({timing.heartbeat_ms / 2:.0f}ms)"
        return Check(name="fsync", verdict="warn", says=says, try_="longer timeouts: [timing]")
    return Check(name="fsync", verdict="ok", says=says)


def measure_syncs(directory: Path, count: int) -> list[int]:
    """Return the sorted durations of `count` synced writes, in µs. Raises OSError."""
    block = b"\xa5" * SYNC_BYTES
    times_us = []
    with tempfile.NamedTemporaryFile(dir=directory, prefix=".zraft-doctor-") as file:
        fd = file.fileno()
        os.pwrite(fd, bytes(SYNC_BYTES * count), 0)
        fsync(fd)
        for number in range(count):
            started_ns = clock.monotonic_ns()
            os.pwrite(fd, block, number * SYNC_BYTES)
            fdatasync(fd)
            times_us.append((clock.monotonic_ns() - started_ns) // 1000)
    return sorted(times_us)


# ----------------------------------------------------------------------------------------- sockets


def _run_directory(environ: Mapping[str, str]) -> Iterator[Check]:
    root = runtime_root(environ)
    try:
        longest = socket_dir(state_root(environ) / "default", environ) / "n99.client"
    except ZraftError as error:
        yield Check(
            name="sockets", verdict="error", says=error.why, try_=joined(", ", error.advice)
        )
        return
    length = len(os.fsencode(longest))
    says = f"socket path {length}/{MAX_SOCKET_PATH_BYTES} bytes"
    try:
        seen = root.lstat()
    except OSError:
        existing = _nearest_existing(root)
        if existing.is_dir() and os.access(existing, os.W_OK | os.X_OK):
            yield Check(name="sockets", verdict="ok", says=says)
        else:
            says = f"{root} cannot be made, and the sockets live there"
            yield Check(name="sockets", verdict="error", says=says, try_="unset XDG_RUNTIME_DIR")
        return
    if not stat.S_ISDIR(seen.st_mode) or seen.st_uid != os.getuid() or seen.st_mode & 0o077:
        says = f"{root} is not a private directory owned by you"
        yield Check(name="sockets", verdict="error", says=says, try_=f"chmod 700 {quoted(root)}")
        return
    yield Check(name="sockets", verdict="ok", says=says)


# --------------------------------------------------------------------------------------- leftovers


def check_clusters(environ: Mapping[str, str]) -> list[Check]:
    """Check each of this user's clusters for leftovers, TLS files and, if it runs, progress."""
    root = state_root(environ)
    names = sorted(os.listdir(root)) if root.is_dir() else []
    checks: list[Check] = []
    for name in names:
        try:
            link = cluster_dir(name, environ)
            cluster = read_cluster_file(link)
            recorded_config(cluster)
        except (NotRunning, ControlError):  # a crash report, lost+found, a file of the user's
            continue
        except ZraftError as error:
            says = f"{error.what}: {error.why}" if error.why else error.what
            checks.append(Check(name=f"cluster {name}", verdict="error", says=says))
            continue
        directory = Path(os.path.realpath(link))
        checks += _leftovers(link, cluster, environ)
        if cluster.members and directory.stat().st_dev != root.stat().st_dev:  # with --dir
            disk = _sync_latency(directory, _timing([directory]))
            checks.append(msgspec.structs.replace(disk, name=f"cluster {name}"))
        if not cluster.members or _is_alive(directory, cluster):
            checks += check_progress(link, environ)
            continue
        for says in filter(None, [*gateway_warnings(cluster), _memory_shortage(cluster)]):
            checks.append(Check(name=f"cluster {name}", verdict="warn", says=says))
    return checks


def _memory_shortage(cluster: ClusterFile) -> str:
    """Return what a stopped cluster would lack under this process's limits, or nothing."""
    limits = [limit._replace(used_bytes=0) for limit in memory_limits(os.getpid())]
    memory = node_memory(limits, len(cluster.members), has_gateway=bool(cluster.etcd_listen))
    quota_bytes = configured_quota_bytes(recorded_config(cluster))
    return "" if memory is None else shortage(memory, quota_bytes)


def _is_alive(directory: Path, cluster: ClusterFile) -> bool:
    runs = any(find_owner(directory / node).kind == "ours" for node in cluster.names)
    return runs or find_supervisor(directory) is not None


def _leftovers(link: Path, cluster: ClusterFile, environ: Mapping[str, str]) -> Iterator[Check]:
    directory, name = Path(os.path.realpath(link)), link.name
    title = f"cluster {name}"
    owners = {node: find_owner(directory / node) for node in cluster.names}
    running = {node: owner for node, owner in owners.items() if owner.kind == "ours"}
    alive = _is_alive(directory, cluster)
    refusals = {
        node: _refusal(directory / node, is_unused=owner.kind == "nobody")
        for node, owner in owners.items()
    }
    whole = [node for node, refusal in refusals.items() if refusal is None]
    reported = False
    for node, owner in owners.items():
        if owner.kind == "foreign":
            reported = True
            says = f"process {owner.pid}, which is not a node, holds the lock of {node}"
            yield Check(name=title, verdict="error", says=says, try_=f"look at {owner.pid}")
        if (refusal := refusals[node]) is not None:
            reported = True
            try_ = (
                refusal_advice(link, environ, node, whole)
                if refusal.is_loss
                else f"check the owner and the permissions: ls -lR {quoted(directory / node)}"
            )
            yield Check(name=title, verdict="error", says=refusal.says, try_=try_)
    free = free_bytes(directory)  # with --dir, this can be another disk than STATE's
    if owners and free is not None and free < FULL_DISK_BYTES:
        reported = True
        says = f"the disk of {directory} is full"
        yield Check(name=title, verdict="error", says=says, try_="free some space")
    for check in _given_up(directory, cluster, title):
        reported = True
        yield check
    files = [] if alive else [*_sockets(cluster), *_interrupted(directory, cluster)]
    if files:
        reported = True
        says = f"left behind: {', '.join(map(str, files[:4]))}{' …' if len(files) > 4 else ''}"
        try_ = suggest("cluster up", cluster=name) + " clears them away"
        yield Check(name=title, verdict="warn", says=says, try_=try_)
    if reported:
        return
    if not owners:
        yield Check(name=title, verdict="ok", says="has no nodes on this machine")
    elif not alive:
        yield Check(name=title, verdict="ok", says="stopped, nothing left behind")
    else:
        says = f"{len(running)} of {len(owners)} nodes of this machine run"
        yield Check(name=title, verdict="ok" if running == owners else "warn", says=says)


def _given_up(directory: Path, cluster: ClusterFile, title: str) -> Iterator[Check]:
    """Yield the nodes that the supervisor no longer starts, or that a leader has stopped."""
    try:
        state = read_state(directory)
    except ZraftError as error:
        says = f"not checked whether a node was given up: {error.what}"
        yield Check(name=title, verdict="warn", says=says)
        return
    fatal = {} if state is None else {node: record.fatal for node, record in state.nodes.items()}
    for node in cluster.names:
        if was_contradicted(directory / node):
            verdict: Verdict = "error" if fatal.get(node) else "warn"
            try_: Text = (
                suggest("doctor", directory, cluster="")
                + ", with the directories of any other hosts"
            )
            yield Check(name=title, verdict=verdict, says=last_copy_text(node), try_=try_)
        elif state is not None and fatal.get(node) and cannot_replay(state.nodes[node].last_exit):
            says = f"{node} was given up: the installed code does not fit its log"
            try_ = suggest("logs tail", node, cluster=cluster.name)
            yield Check(name=title, verdict="error", says=says, try_=try_)
        elif fatal.get(node):
            says = f"{node} was given up: {fatal[node]}"
            lacks_memory = fatal[node] == OUT_OF_MEMORY
            try_ = (
                more_memory_advice(cluster.name)
                if lacks_memory
                else suggest("node inspect", node, cluster=cluster.name)
            )
            yield Check(name=title, verdict="error", says=says, try_=try_)


class _Refusal(NamedTuple):
    says: str
    is_loss: bool = True  # or else its data may be whole, and must not be given up


def _refusal(directory: Path, *, is_unused: bool) -> _Refusal | None:
    """Return why a start would refuse a node's directory. One that is in use is not read."""
    if is_gone(directory):
        return _Refusal(f"the data of {directory.name} is gone")
    if not is_unused:
        return None
    refused = f"{directory.name} will not start"
    try:
        damage = audit_member(open_member(directory)).damage
    except ZraftError as error:
        is_denied = isinstance(error.__cause__, PermissionError)
        return _Refusal(f"{refused}: {error.what}: {error.why}", is_loss=not is_denied)
    return None if damage is None else _Refusal(f"{refused}: {damage.what}: {damage.why}")


def _sockets(cluster: ClusterFile) -> list[Path]:
    directory = Path(cluster.socket_dir)
    with contextlib.suppress(OSError):
        return sorted(path for path in directory.iterdir() if path.is_socket())
    return []


def _interrupted(directory: Path, cluster: ClusterFile) -> list[Path]:
    """Return the temporary files that an interrupted write left behind."""
    found = [path for path in directory.glob("*.tmp") if path.is_file()]
    found += [directory / f".{name}.new" for name in cluster.names]
    for name in cluster.names:
        with contextlib.suppress(PermissionError):  # `_refusal` reports that
            found += (directory / name).glob("*.tmp")
            found += (directory / name / "snap").glob("*.tmp")
    return sorted(filter(os.path.exists, found))
