"""Spawning, monitoring and signalling node processes.

Each process is monitored and signalled through a pidfd. That works both for our children and for
those of an earlier supervisor, and is safe against pid reuse. Nodes write their output to files,
not to pipes, so a hung supervisor cannot block a node. The only pipe reports readiness; a node that
finds it closed continues.
"""

import contextlib
import os
import re
import resource
import signal
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

import msgspec

from zraft import clock
from zraft.cluster.connect.supervisors.ownership import Owner, last_exit_of
from zraft.cluster.connect.supervisors.record import supervisor_dir
from zraft.cluster.connect.supervisors.variables import child_environment
from zraft.protocol.supervisor import LastExit
from zraft.storage.files import PRIVATE_FILE
from zraft.system import processes
from zraft.system.memory import memory_limits, oom_kills
from zraft.topology.holders import NODE_PROGRAM

STDERR_TAIL_BYTES = 2048
ERR_ROTATE_BYTES = 1 << 20
_READ_BYTES = 4096
_MAX_LINE_BYTES = 16 << 10

MALLOC_DEFAULTS = {"MALLOC_TRIM_THRESHOLD_": str(16 << 20), "MALLOC_MMAP_THRESHOLD_": str(4 << 20)}
"""Or glibc returns the buffers of each large message to the kernel, and faults them in again."""
# The last words of Python, of a system call, of libzmq and of C++.
_FAILED_ALLOCATION = re.compile(
    r"\bMemoryError\b|[Cc]annot allocate memory|OUT OF MEMORY|bad_alloc"
)
_LAST_LINES = 3  # what, why and try
_NEAR_LIMIT = 0.7  # an rlimit also counts pages that are not resident
KILL_EXPIRY_MS = 5_000  # a large process needs seconds to end after the kernel has killed it


class NodeProgram(NamedTuple):
    """The command that starts a node: the arguments before `--dir`."""

    words: tuple[str, ...]
    name: str  # the argument by which a running node is recognised


# -P: do not import from the node's working directory
DEFAULT_PROGRAM = NodeProgram((sys.executable, "-P", "-m", NODE_PROGRAM), NODE_PROGRAM)


class Serving(NamedTuple):
    """Start event: the node is ready."""

    incarnation: int | None


class StillRecovering(NamedTuple):
    """Start event: the node is loading its data; `text` describes the progress."""

    text: str


StartEvent = Serving | StillRecovering


class _ReadyLine(msgspec.Struct, frozen=True):
    pid: int = 0
    incarnation: int | None = None
    progress: str | None = None


class Child:
    """The process of one node, spawned or adopted. Close it after it has exited."""

    def __init__(
        self,
        directory: Path,
        pid: int,
        pidfd: int,
        *,
        popen: subprocess.Popen[bytes] | None = None,
        ready_fd: int | None = None,
        err_path: Path | None = None,
        err_offset: int = 0,
    ) -> None:
        """Take ownership of the descriptors."""
        self.pid = pid
        self.pidfd = pidfd
        self.ready_fd = ready_fd
        self.spawned_ms = clock.now_ms()
        self.ended_mono_ns: int | None = None
        self.signal_number: int | None = None  # the last one that was sent
        self.signalled_mono_ns: int | None = None  # just before it was sent
        self.killed = False
        self._directory = directory
        self._popen = popen
        self._err_path = err_path or directory / "err"
        self._err_offset = err_offset
        self._buffer = b""

    def send(self, number: int) -> None:
        """Send a signal; a no-op if the process has exited."""
        self.signal_number = number
        self.killed |= number == signal.SIGKILL
        self.signalled_mono_ns = clock.monotonic_ns()
        with contextlib.suppress(ProcessLookupError):
            processes.signal_pidfd(self.pidfd, number)

    def is_stopped(self) -> bool:
        """Return whether SIGSTOP has taken effect."""
        stat = processes.read_stat(self.pid)
        return stat is not None and stat.stopped

    def read_ready(self) -> list[StartEvent]:
        """Read events from the readiness pipe, and close it after `Serving` or at its end."""
        if self.ready_fd is None:
            return []
        events: list[StartEvent] = []
        try:
            data = os.read(self.ready_fd, _READ_BYTES)
        except BlockingIOError:
            return []
        self._buffer += data
        *lines, self._buffer = self._buffer.split(b"\n")
        for line in lines:
            event = _decode_ready(line)
            if event is not None:
                events.append(event)
            if isinstance(event, Serving):
                self.close_ready()
                break
        if not data or len(self._buffer) > _MAX_LINE_BYTES:
            self.close_ready()
        return events

    def reap(self) -> LastExit | None:
        """Return how the process exited; None if it is still running."""
        if self._popen is not None:
            status = self._popen.poll()
            if status is None:
                return None
            last = _from_status(self.pid, status)
            written = last_exit_of(self._directory, self.pid)
            if written.reason and (status > 0 or written.power_loss is not None):
                last = msgspec.structs.replace(
                    last,
                    reason=written.reason,
                    power_loss=written.power_loss,
                    may_restart=written.may_restart,
                )
        else:
            stat = processes.read_stat(self.pid)
            if stat is not None and not stat.ended:
                return None
            last = last_exit_of(self._directory, self.pid)
        self.ended_mono_ns = clock.monotonic_ns()
        return msgspec.structs.replace(
            last, wall_ms=clock.wall_time_ns() // 1_000_000, stderr_tail=self.stderr_tail()
        )

    def stderr_tail(self) -> str:
        """Return the end of what this process wrote to its err file."""
        try:
            with open(self._err_path, "rb") as file:
                size = file.seek(0, os.SEEK_END)
                file.seek(max(self._err_offset, size - STDERR_TAIL_BYTES))
                tail = file.read(STDERR_TAIL_BYTES).replace(b"\0", b"")  # left by a power cut
                return tail.decode(errors="replace").strip()
        except OSError:
            return ""

    def close_ready(self) -> None:
        """Close the readiness pipe; a node that still writes to it ignores that."""
        if self.ready_fd is not None:
            os.close(self.ready_fd)
            self.ready_fd = None

    def close(self) -> None:
        """Close the descriptors. The process is left alone."""
        self.close_ready()
        os.close(self.pidfd)


def spawn(
    directory: Path,
    program: NodeProgram,
    *,
    parent: int | None,
    inherit: tuple[int, ...] = (),
    variables: Mapping[str, str] | None = None,
) -> Child:
    """Start a node, or its gateway, on its directory.

    Args:
        parent: the pid with whose end the node shall end too (`--foreground`), None for never.
        inherit: descriptors that the process gets.
        variables: what it gets in addition to this process's environment.

    Raises:
        OSError: the operating system refused.
    """
    ready_read, ready_write = os.pipe()
    try:
        os.set_blocking(ready_read, False)
        words = [*program.words, "--dir", str(directory), "--ready-fd", str(ready_write)]
        if parent is not None:
            words += ["--parent", str(parent)]
        err, err_path = _open_err(directory)
        err_offset = os.fstat(err).st_size
        try:
            popen = subprocess.Popen(
                words,
                stdin=subprocess.DEVNULL,
                stdout=err,
                stderr=err,
                pass_fds=(ready_write, *inherit),
                close_fds=True,
                cwd="/",
                env={**MALLOC_DEFAULTS, **child_environment(os.environ), **(variables or {})},
                start_new_session=True,
            )
        finally:
            os.close(err)
        pidfd = processes.open_pidfd(popen.pid)
    except OSError:
        os.close(ready_read)
        raise
    finally:
        os.close(ready_write)
    return Child(
        directory,
        popen.pid,
        pidfd,
        popen=popen,
        ready_fd=ready_read,
        err_path=err_path,
        err_offset=err_offset,
    )


def adopt(directory: Path, owner: Owner) -> Child | None:
    """Adopt a process of an earlier supervisor; return None if it has just exited."""
    try:
        pidfd = processes.open_pidfd(owner.pid)
    except ProcessLookupError:
        return None
    stat = processes.read_stat(owner.pid)
    if stat is None or stat.start_ticks != owner.start_ticks:  # the pid was reused
        os.close(pidfd)
        return None
    with contextlib.suppress(OSError):
        return Child(directory, owner.pid, pidfd, err_offset=(directory / "err").stat().st_size)
    return Child(directory, owner.pid, pidfd)


def _open_err(directory: Path) -> tuple[int, Path]:
    """Open the node's err file; on failure, use one in the supervisor's directory."""
    path = directory / "err"
    flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW
    try:
        with contextlib.suppress(FileNotFoundError):
            if path.stat().st_size > ERR_ROTATE_BYTES:
                path.replace(path.with_name("err.1"))
        return os.open(path, flags, PRIVATE_FILE), path
    except OSError:
        path = supervisor_dir(directory.parent) / f"{directory.name}.err"
        return os.open(path, flags, PRIVATE_FILE), path


def _decode_ready(line: bytes) -> StartEvent | None:
    try:
        ready = msgspec.json.decode(line, type=_ReadyLine)
    except msgspec.MsgspecError, UnicodeDecodeError:
        return None
    if ready.progress is not None:
        return StillRecovering(ready.progress)
    return Serving(ready.incarnation)


def _from_status(pid: int, status: int) -> LastExit:
    if status >= 0:
        return LastExit(pid=pid, code=status)
    return LastExit(pid=pid, signal=signal_name(-status))


def signal_name(number: int) -> str:
    """Return "SIGKILL" for 9."""
    try:
        return signal.Signals(number).name
    except ValueError:
        return f"SIG{number}"


class OomDetector:
    """Under an rlimit, an allocation fails. Otherwise the kernel kills, and only counts that."""

    def __init__(self) -> None:
        self._explained_kills = oom_kills()
        self._earlier_kills = self._explained_kills  # the count at the last look
        self.next_look_ms = 0

    def on_timer(self, now_ms: int) -> None:
        """Forget the kills that no exit has followed since the last look.

        The kernel counts for the whole cgroup, so those kills ended other programs.
        """
        if now_ms >= self.next_look_ms:
            self.next_look_ms = now_ms + KILL_EXPIRY_MS
            self._explained_kills = max(self._explained_kills, self._earlier_kills)
            self._earlier_kills = oom_kills()

    def explains(self, last: LastExit) -> bool:
        """Return whether memory caused an exit that was not requested. Ask once for each."""
        if last.code is None and last.signal in {"SIGKILL", None}:  # None: it was adopted
            if oom_kills() > self._explained_kills:
                self._explained_kills += 1
                return True
            if last.signal:
                return False
        if last.signal == "SIGSEGV" and _came_near_rlimit():  # some C code ignores that it failed
            return True
        words = [last.reason, *last.stderr_tail.splitlines()[-_LAST_LINES:]]
        return last.code != 0 and any(map(_FAILED_ALLOCATION.search, words))


def _came_near_rlimit() -> bool:
    """Return whether a child that has ended nearly used up an rlimit that it had inherited."""
    peak_bytes = resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss << 10
    rlimits = [limit for limit in memory_limits(os.getpid()) if not limit.is_shared]
    return any(peak_bytes > _NEAR_LIMIT * (one.limit_bytes - one.mapped_bytes) for one in rlimits)
