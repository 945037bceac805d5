"""Process state from /proc, pidfds, and mount types. `processes` is the portable way in.

A pid alone identifies nothing, because pids are reused. A process is identified by (pid, start
ticks, boot id): field 22 of /proc/<pid>/stat counts from the boot and does not move with the wall
clock. Any process may have ended since the last call.

A pidfd becomes readable when its process ends, and a signal sent through it cannot hit a later
process with the same pid. Python has the two calls only if the kernel headers that it was built
with had them. conda-forge builds against older headers, so there we use ctypes.

This is not left to psutil, because every node, supervisor and command would import it at its start
(13 ms), and because it offers a creation time that does move with the wall clock.
"""

import contextlib
import os
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple
lazy import ctypes

from zraft import clock
from zraft.system import IS_LINUX

VOLATILE = frozenset({"tmpfs", "ramfs", "overlay"})
"""File systems whose files do not survive a power cut, whatever fsync reports."""

_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
_DELETED = " (deleted)"

# Since Linux 5.1, a new system call has the same number on x86, ARM, POWER, s390 and RISC-V.
_SYS_PIDFD_SEND_SIGNAL = 424
_SYS_PIDFD_OPEN = 434


class ProcessStat(NamedTuple):
    """The state and start time of a process, from /proc/<pid>/stat."""

    state: str  # R S D T t Z X I
    start_ticks: int

    @property
    def stopped(self) -> bool:
        """Whether SIGSTOP has taken effect."""
        return self.state == "T"

    @property
    def ended(self) -> bool:
        """Whether the process has ended and only its exit status is left."""
        return self.state in "ZX"


def boot_id() -> str:
    """Return the id of this boot of the machine."""
    return _BOOT_ID.read_text().strip()


def all_pids() -> list[int]:
    """Return the ids of all processes."""
    return [int(name) for name in os.listdir("/proc") if name.isdigit()]


def parents_and_groups() -> Iterator[tuple[int, int, int]]:
    """Yield the id, the parent and the group of each process."""
    for pid in all_pids():
        with contextlib.suppress(OSError):  # it is hidden from us
            if fields := _stat_fields(f"/proc/{pid}/stat"):
                yield pid, int(fields[1]), int(fields[2])


def read_stat(pid: int) -> ProcessStat | None:
    """Return state and start of a process, or None if it does not exist."""
    fields = _stat_fields(f"/proc/{pid}/stat")
    return ProcessStat(state=fields[0], start_ticks=int(fields[19])) if fields else None


def own_age_ms() -> int:
    """Return how long this process has existed, including the interpreter's start; to 10 ms."""
    stat = read_stat(os.getpid())
    assert stat is not None, "a process can see itself"
    return clock.host_now_ms() - stat.start_ticks * 1000 // os.sysconf("SC_CLK_TCK")


def cpu_ticks(pid: int) -> int:
    """Return the CPU time of a process's main thread; 0 if the process does not exist."""
    fields = _stat_fields(f"/proc/{pid}/task/{pid}/stat")
    return int(fields[11]) + int(fields[12]) if fields else 0


def _stat_fields(path: str) -> list[str]:
    """Return the fields after the name, which may contain anything; none without a process."""
    try:
        data = Path(path).read_bytes()
    except FileNotFoundError, ProcessLookupError:
        return []
    return data.rpartition(b")")[2].decode().split()


def read_command(pid: int) -> list[str]:
    """Return the command line of a process; empty if there is none, or for a kernel thread."""
    try:
        data = Path(f"/proc/{pid}/cmdline").read_bytes()
    except FileNotFoundError, ProcessLookupError, PermissionError:
        return []
    return [os.fsdecode(part) for part in data.split(b"\0")[:-1]]


def flock_holder(file: os.stat_result) -> int | None:
    """Return the process that holds a flock on a file, according to the kernel's table.

    On some file systems (overlayfs, btrfs), `stat` returns another device number than that table;
    then the holder is the process that has the file open.
    """
    device = f"{os.major(file.st_dev):02x}:{os.minor(file.st_dev):02x}"
    others: set[int] = set()
    for line in Path("/proc/locks").read_text().splitlines():
        fields = line.split()
        if len(fields) < 6 or fields[1] != "FLOCK" or int(fields[4]) <= 0:
            continue  # "->" in the second field marks a waiting process
        if fields[5] == f"{device}:{file.st_ino}":
            return int(fields[4])
        if not fields[5].startswith(f"{device}:"):
            others.add(int(fields[4]))
    return next((pid for pid in sorted(others) if has_open(pid, file)), None)


def has_open(pid: int, file: os.stat_result) -> bool:
    """Return whether a process has this file open."""
    try:
        for link in Path(f"/proc/{pid}/fd").iterdir():
            with contextlib.suppress(OSError):  # closed in the meantime
                if os.path.samestat(link.stat(), file):
                    return True
    except OSError:  # it has exited, or access is denied
        return False
    return False


class OpenFile(NamedTuple):
    """A file or directory that a process has open."""

    link: Path  # in /proc
    path: Path  # where it is now, or where it was deleted
    is_deleted: bool


def open_files(pid: int) -> Iterator[OpenFile]:
    """Yield what a process has open; nothing if it has exited, or access is denied."""
    gone = (FileNotFoundError, ProcessLookupError, PermissionError)
    with contextlib.suppress(*gone), os.scandir(f"/proc/{pid}/fd") as links:
        for link in links:
            with contextlib.suppress(*gone):  # closed in the meantime
                if (target := os.readlink(link)).startswith("/"):
                    path = Path(target.removesuffix(_DELETED))
                    yield OpenFile(Path(link), path, target.endswith(_DELETED))


def shares_user_and_mounts(pid: int) -> bool:
    """Return whether a process certainly has the user and the mount namespace of this one."""
    try:
        has_mounts = os.readlink(f"/proc/{pid}/ns/mnt") == os.readlink("/proc/self/ns/mnt")
        return has_mounts and os.stat(f"/proc/{pid}").st_uid == os.geteuid()
    except OSError:
        return False


def has_sockets(pid: int, count: int) -> bool:
    """Return whether a process has at least this many sockets beside its standard streams.

    Those are inherited, and sockets under some CI systems.
    """
    found = 0
    with contextlib.suppress(OSError):
        for path in Path(f"/proc/{pid}/fd").iterdir():
            with contextlib.suppress(OSError):
                found += int(path.name) > 2 and path.is_socket()
            if found >= count:
                return True
    return False


def open_pidfd(pid: int) -> int:
    """Return a descriptor for a process. The caller closes it; `exec` closes it too.

    Raises:
        ProcessLookupError: there is no such process.
        OSError: the kernel or a sandbox refused.
    """
    if hasattr(os, "pidfd_open"):
        return int(os.pidfd_open(pid))
    return _system_call(_SYS_PIDFD_OPEN, pid, 0)


def signal_pidfd(pidfd: int, number: int) -> None:
    """Send a signal to the process of a pidfd.

    Raises:
        ProcessLookupError: the process has ended and was reaped.
        OSError: the kernel or a sandbox refused.
    """
    if hasattr(signal, "pidfd_send_signal"):
        signal.pidfd_send_signal(pidfd, number)
    else:
        _system_call(_SYS_PIDFD_SEND_SIGNAL, pidfd, number, 0, 0)


def _system_call(*words: int) -> int:
    syscall = ctypes.CDLL(None, use_errno=True).syscall
    syscall.restype = ctypes.c_long
    result: int = syscall(*map(ctypes.c_long, words))
    if result < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return result


def volatile_kind(path: Path) -> str:
    """Return the type of a path's file system if it is volatile; "" if not, or without /proc."""
    kind = file_system(path, Path("/proc/self/mountinfo").read_text()) if IS_LINUX else ""
    return kind if kind in VOLATILE else ""


def file_system(path: Path, mounts: str) -> str:
    """Return the type of the file system that holds a path, or "" if it is unknown.

    Args:
        path: any path; links are followed.
        mounts: the content of /proc/self/mountinfo.
    """
    wanted = os.path.realpath(path)
    best, kind = "", ""
    for line in mounts.splitlines():
        # 36 35 98:0 /root /mount/point rw,noatime master:1 - ext4 /dev/vda rw
        before, _, after = line.partition(" - ")
        point = before.split()[4].replace("\\040", " ")
        inside = wanted == point or wanted.startswith(point.rstrip("/") + "/")
        if inside and len(point) >= len(best):
            best, kind = point, after.split()[0]
    return kind


def waited_for_cpu_ms(pid: int) -> int:
    """Return how long a process's main thread was ready, but did not get to run; 0 if unknown."""
    with contextlib.suppress(OSError, IndexError):
        return int(Path(f"/proc/{pid}/schedstat").read_bytes().split()[1]) // 1_000_000
    return 0
