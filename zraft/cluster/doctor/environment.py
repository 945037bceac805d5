"""Checks of this machine: Python, kernel, sockets, disk, limits, and leftovers of clusters.

Each check is one line with a verdict: `ok`, `warn` (zraft works, but something will be worse) or
`error` (zraft will not work). The checks change nothing, except for one file on each disk that
measures it and is deleted again. A check that could not run says so, and is never `ok`.
"""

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

lazy import zmq

from zraft import clock
from zraft.advice import Advisor, Text, joined, quoted, suggest
from zraft.cluster.checks.gateways import gateway_warnings
from zraft.cluster.checks.refusals import check_platform
from zraft.cluster.connect.supervisors.ownership import Owner, find_owner, was_contradicted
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
from zraft.protocol.supervisor import FULL_DISK_BYTES
from zraft.storage.audit import audit_member
from zraft.storage.directory import open_member
from zraft.storage.files import is_gone
from zraft.system import IS_LINUX, processes
from zraft.system.files import fdatasync, fsync
from zraft.system.memory import memory_limits
from zraft.system.procfs import volatile_kind
from zraft.text import pip_install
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

SYNCS = 64
SLOWEST_SYNC_MS = 2_000  # up to here, election timeouts adapt to the disk
SYNC_BYTES = 4096
SPACE_WARN_BYTES = 1 << 30
SPACE_ERROR_BYTES = 64 << 20
FILES_WARN = 1024
FILES_ERROR = 256


def check_environment(environ: Mapping[str, str]) -> list[Check]:
    """Run the checks that do not depend on a particular cluster."""
    machine = [_python(), _libraries(), _kernel(), _open_files()]
    return [*machine, *_state(environ), _run_directory(environ)]


def _python() -> Check:
    says = f"python {platform.python_version()} · {os.cpu_count()} cores"
    if sys.flags.optimize:
        says += " with -O: nodes refuse to start without their assertions"
        return Check("python", "error", says, "unset PYTHONOPTIMIZE")
    return Check("python", "ok", says)


def _libraries() -> Check:
    says = f"pyzmq {zmq.__version__} (libzmq {zmq.zmq_version()})"
    if not zmq.has("ipc"):
        says += " without ipc sockets"
        return Check("pyzmq", "error", says, pip_install("-U", "pyzmq"))
    if not zmq.has("curve"):
        says += " without CURVE: clusters on one machine work, tcp does not"
        return Check("pyzmq", "warn", says, pip_install("-U", "pyzmq"))
    return Check("pyzmq", "ok", says)


def _kernel() -> Check:
    try:
        check_platform()
    except ZraftError as error:
        return Check("kernel", "error", error.what, joined(", ", error.advice))
    says = f"{sys.platform} {platform.release()}"
    for need, attempt in _NEEDS.items():
        try:
            attempt()
        except (OSError, ImportError) as error:
            try_ = "allow it in the container or sandbox; or use another build of Python"
            return Check("kernel", "error", f"{says}: {need}: {error}", try_)
    return Check("kernel", "ok", says)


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
    if limit < FILES_WARN:
        return Check("open_files", "error" if limit < FILES_ERROR else "warn", says, try_)
    return Check("open_files", "ok", says)


# -------------------------------------------------------------------------------------------- disk


def _state(environ: Mapping[str, str]) -> Iterator[Check]:
    """Check the STATE directory, or its nearest existing parent."""
    root = state_root(environ)
    existing = _nearest_existing(root)
    if not _is_writable(existing):
        says = f"{existing} is not writable, and clusters live in {root}"
        yield Check("state", "error", says, "set ZRAFT_HOME")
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
    yield Check("state", verdict, says, advice)
    yield _sync_latency(existing, _timing(root.glob("*/")))


def _is_writable(directory: Path) -> bool:
    return directory.is_dir() and os.access(directory, os.W_OK | os.X_OK)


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
        return Check("fsync", "error", says, "another disk: --dir DIR")
    p50_ms = times_us[len(times_us) // 2] / 1000
    p99_ms = times_us[(len(times_us) - 1) * 99 // 100] / 1000
    says = f"fsync p50 {p50_ms:.1f}ms p99 {p99_ms:.1f}ms ({SYNCS} × 4 KiB)"
    if p99_ms > SLOWEST_SYNC_MS:
        says += f", above {SLOWEST_SYNC_MS}ms: the cluster may find no leader"
        return Check("fsync", "error", says, "a faster disk: --dir DIR")
    if p99_ms > timing.election_min_ms:
        says += (
            f", above the election timeout of {timing.election_min_ms}ms:"
            " the timeouts will grow, and a failover will take longer"
        )
        return Check("fsync", "warn", says, "a faster disk: --dir DIR")
    if p99_ms > timing.heartbeat_ms / 2:
        says += f", above half a heartbeat ({timing.heartbeat_ms / 2:.0f}ms)"
        return Check("fsync", "warn", says, "longer timeouts: [timing]")
    return Check("fsync", "ok", says)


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


def _run_directory(environ: Mapping[str, str]) -> Check:
    root = runtime_root(environ)
    try:
        longest = socket_dir(state_root(environ) / "default", environ) / "n99.client"
    except ZraftError as error:
        return Check("sockets", "error", error.why, joined(", ", error.advice))
    try:
        seen = root.lstat()
    except OSError:
        if not _is_writable(_nearest_existing(root)):
            says = f"{root} cannot be made, and the sockets live there"
            return Check("sockets", "error", says, "unset XDG_RUNTIME_DIR")
    else:
        says = f"{root} is not a private directory owned by you"
        if not stat.S_ISDIR(seen.st_mode) or seen.st_uid != os.getuid():
            return Check("sockets", "error", says, "set XDG_RUNTIME_DIR to a directory of your own")
        if seen.st_mode & 0o077:
            return Check("sockets", "error", says, f"chmod 700 {quoted(root)}")
    length = len(os.fsencode(longest))
    return Check("sockets", "ok", f"socket path {length}/{MAX_SOCKET_PATH_BYTES} bytes")


# --------------------------------------------------------------------------------------- leftovers


_Finding = tuple[Verdict, str, Text]
"""A `Check` of a cluster, without its name."""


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
        except NotRunning, ControlError:  # a crash report, lost+found, a file of the user's
            continue
        except ZraftError as error:
            says = f"{error.what}: {error.why}" if error.why else error.what
            checks.append(Check(f"cluster {name}", "error", says))
            continue
        for verdict, says, try_ in _findings(link, cluster, environ):
            checks.append(Check(f"cluster {name}", verdict, says, Advisor(name).render(try_)))
        if not cluster.members or _is_alive(link.resolve(), cluster):
            checks += check_progress(link, environ)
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


def _findings(link: Path, cluster: ClusterFile, environ: Mapping[str, str]) -> Iterator[_Finding]:
    """Yield what this host's files say about a cluster."""
    directory = link.resolve()
    owners = {node: find_owner(directory / node) for node in cluster.names}
    is_alive = _is_alive(directory, cluster)
    faults = [*_unusable(link, owners, environ), *_given_up(directory, cluster)]
    if not is_alive and (files := [*_sockets(cluster), *_interrupted(directory, cluster)]):
        says = f"left behind: {', '.join(map(str, files[:4]))}{' …' if len(files) > 4 else ''}"
        faults.append(("warn", says, suggest("cluster up") + " clears them away"))
    if faults:
        yield from faults
    elif not owners:
        yield "ok", "has no nodes on this machine", ""
    elif not is_alive:
        yield "ok", "stopped, nothing left behind", ""
    else:
        running = sum(owner.kind == "ours" for owner in owners.values())
        says = f"{running} of {len(owners)} nodes of this machine run"
        yield "ok" if running == len(owners) else "warn", says, ""
    if cluster.members and directory.stat().st_dev != link.parent.stat().st_dev:  # with --dir
        disk = _sync_latency(directory, _timing([directory]))
        yield disk.verdict, disk.says, disk.try_
    if cluster.members and not is_alive:  # otherwise these are among its problems
        for says in filter(None, [*gateway_warnings(cluster), _memory_shortage(cluster)]):
            yield "warn", says, ""


def _unusable(
    link: Path, owners: Mapping[str, Owner], environ: Mapping[str, str]
) -> Iterator[_Finding]:
    """Yield what keeps nodes from using their directories."""
    directory = link.resolve()
    refusals = {
        node: _refusal(directory / node, is_unused=owner.kind == "none")
        for node, owner in owners.items()
    }
    whole = [node for node, refusal in refusals.items() if refusal is None]
    for node, owner in owners.items():
        if owner.kind == "foreign":
            says = f"process {owner.pid}, which is not a node, holds the lock of {node}"
            yield "error", says, f"look at {owner.pid}"
        if (refusal := refusals[node]) is not None:
            look = f"check the owner and the permissions: ls -lR {quoted(directory / node)}"
            advice = refusal_advice(link, environ, node, whole) if refusal.is_loss else look
            yield "error", refusal.says, advice
    free = free_bytes(directory)  # with --dir, this can be another disk than STATE's
    if owners and free is not None and free < FULL_DISK_BYTES:
        yield "error", f"the disk of {directory} is full", "free some space"


def _given_up(directory: Path, cluster: ClusterFile) -> Iterator[_Finding]:
    """Yield the nodes that the supervisor no longer starts, or that a leader has stopped."""
    try:
        state = read_state(directory)
    except ZraftError as error:
        yield "warn", f"not checked whether a node was given up: {error.what}", ""
        return
    for node in cluster.names:
        record = None if state is None else state.nodes.get(node)
        fatal = record.fatal if record else ""
        if was_contradicted(directory / node):
            compare = suggest("doctor", directory, cluster="")
            advice = compare + ", with the directories of any other hosts"
            yield "error" if fatal else "warn", last_copy_text(node), advice
        elif record and fatal and cannot_replay(record.last_exit):
            says = f"{node} was given up: the installed code does not fit its log"
            yield "error", says, suggest("logs tail", node)
        elif fatal == OUT_OF_MEMORY:
            yield "error", f"{node} was given up: {fatal}", more_memory_advice()
        elif fatal:
            yield "error", f"{node} was given up: {fatal}", suggest("node inspect", node)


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
