"""The functions of `procfs` for systems without /proc and pidfds, such as macOS.

A pidfd is imitated by one end of a socket pair. A thread holds the other end, looks at the process
now and then, and writes a byte when it has ended. Unlike a real pidfd, it is of no use to a child
process. Before a signal, psutil checks that the pid still belongs to the same process.

psutil is imported on first use, because many commands import this module and never call it.
"""

import functools
import os
import signal
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
lazy import ctypes

lazy import psutil

from zraft import clock
from zraft.system.procfs import ProcessStat

FIRST_POLL_MS = 1  # after a signal; the interval then doubles
POLL_MS = 100
HIDDEN_ERRORS = (OSError, SystemError)
"""What psutil up to 7.2.2 may raise when macOS hides a command line or an environment."""
_STATES = {"stopped": "T", "zombie": "Z", "dead": "X"}
_watched: dict[int, psutil.Process] = {}  # by descriptor; an entry stays until its number is reused


@functools.cache
def boot_id() -> str:
    """Return the id of this boot; failing that, its time, which moves when the clock is set."""
    sysctl = getattr(ctypes.CDLL(None), "sysctlbyname", None)
    value = ctypes.create_string_buffer(64)
    size = ctypes.pointer(ctypes.c_size_t(len(value)))
    if sysctl and sysctl(b"kern.bootsessionuuid", value, size, None, ctypes.c_size_t(0)) == 0:
        return value.value.decode()
    return f"{psutil.boot_time():.0f}"


def all_pids() -> list[int]:
    """Return the ids of all processes."""
    return psutil.pids()


def parents_and_groups() -> Iterator[tuple[int, int, int]]:
    """Yield the id, the parent and the group of each process."""
    for pid in filter(None, psutil.pids()):  # macOS lists its kernel as 0, which to POSIX means us
        with suppress(psutil.Error, OSError):
            yield pid, psutil.Process(pid).ppid(), os.getpgid(pid)


def read_stat(pid: int) -> ProcessStat | None:
    """Return state and start of a process, or None if it does not exist.

    The start can only be compared. It is a hash of the pid and the start time.
    """
    try:
        process = psutil.Process(pid)
        # Only this private pair has the time as the kernel recorded it. `create_time` moves when
        # the clock is set, and `hash(process)` is of the pid alone from psutil 8 on.
        identity = getattr(process, "_ident", None) or (pid, process.create_time())
        return ProcessStat(_STATES.get(process.status(), "S"), hash(identity) % 2**53)
    except psutil.Error:
        return None


def own_age_ms() -> int:
    """Return how long this process has existed."""
    return max(0, round(clock.host_wall_time_ns() / 1e6 - psutil.Process().create_time() * 1000))


def cpu_ticks(pid: int) -> int:
    """Return the CPU time of a process with all its threads; 0 if it does not exist."""
    try:
        times = psutil.Process(pid).cpu_times()
    except psutil.Error:
        return 0
    return int(100 * (times.user + times.system))


def read_command(pid: int) -> list[str]:
    """Return the command line of a process; empty if there is none, or it is hidden from us."""
    try:
        return psutil.Process(pid).cmdline()
    except (psutil.Error, *HIDDEN_ERRORS):
        return []


def read_name(pid: int) -> str:
    """Return the name of a process, for a message."""
    try:
        return psutil.Process(pid).name()  # it completes a long one from the command line
    except (psutil.Error, *HIDDEN_ERRORS):
        return "?"


def has_open(pid: int, file: os.stat_result) -> bool:
    """Return whether a process has this file open."""
    with suppress(psutil.Error):
        for opened in psutil.Process(pid).open_files():
            with suppress(OSError):  # deleted in the meantime
                if os.path.samestat(os.stat(opened.path), file):
                    return True
    return False


def has_sockets(pid: int, count: int) -> bool:
    """Return whether a process has at least this many sockets beside its standard streams."""
    try:
        return sum(one.fd > 2 for one in psutil.Process(pid).net_connections("all")) >= count
    except psutil.Error, OSError:
        return False


def open_pidfd(pid: int) -> int:
    """Return a descriptor that becomes readable when a process ends. The caller closes it.

    Raises:
        ProcessLookupError: there is no such process.
        OSError: no descriptor or thread is left.
    """
    try:
        process = psutil.Process(pid)
    except psutil.NoSuchProcess, ValueError:
        raise ProcessLookupError(f"there is no process {pid}") from None
    ours, theirs = socket.socketpair()
    with theirs:
        try:
            _start_thread(lambda: _watch(process, ours))
        except OSError:
            ours.close()
            raise
        _watched[theirs.fileno()] = process
        return theirs.detach()


def signal_pidfd(pidfd: int, number: int) -> None:
    """Send a signal to the process of a descriptor from `open_pidfd`.

    Raises:
        ProcessLookupError: the process has ended.
        PermissionError: it is another user's.
    """
    try:
        _watched[pidfd].send_signal(number)
    except psutil.NoSuchProcess as error:
        raise ProcessLookupError(str(error)) from None
    except psutil.AccessDenied as error:
        raise PermissionError(str(error)) from None
    os.write(pidfd, b"\0")  # the process may be about to end


def _watch(process: psutil.Process, ours: socket.socket) -> None:
    """Report the end of a process; return once the other end of the socket is closed."""
    interval_ms = FIRST_POLL_MS
    with ours, suppress(OSError):
        while _is_alive(process):
            ours.settimeout(interval_ms / 1000)
            try:
                if not ours.recv(64):
                    return
                interval_ms = FIRST_POLL_MS
            except TimeoutError:
                interval_ms = min(2 * interval_ms, POLL_MS)
        ours.settimeout(None)
        ours.send(b"\0")
        while ours.recv(64):
            pass


def _is_alive(process: psutil.Process) -> bool:
    try:
        return process.is_running() and process.status() not in {"zombie", "dead"}
    except psutil.NoSuchProcess:
        return False
    except psutil.Error, OSError:  # a failed look proves nothing
        return True


def terminate_after(parent: int) -> None:
    """Have SIGTERM sent to this process once `parent` is no longer its parent."""

    def watch() -> None:
        while os.getppid() == parent:
            clock.pause(POLL_MS)
        os.kill(os.getpid(), signal.SIGTERM)

    _start_thread(watch)


def _start_thread(run: Callable[[], None]) -> None:
    """Start a daemon thread that takes no signal away from the main one. Raises OSError."""
    before = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    try:
        threading.Thread(target=run, name="zraft-process-watch", daemon=True).start()
    except RuntimeError as error:
        raise OSError(f"cannot watch a process: {error}") from error
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)
