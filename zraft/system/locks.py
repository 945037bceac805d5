"""Locks on files that name their holder.

A lock is a flock. Linux lists the holders in /proc/locks. Elsewhere the holder writes its pid into
a file beside the lock, and that counts for as long as this process has the lock file open.
"""

import fcntl
import os
from pathlib import Path

from zraft.system import IS_LINUX, processes, procfs

LOCK_FILE = "lock"  # in the directory of a node, a gateway or a supervisor


def take_flock(fd: int, path: Path) -> None:
    """Lock the file that is open as `fd`, without waiting. Closing `fd` releases the lock.

    Raises:
        BlockingIOError: another process holds it.
        OSError: an I/O error.
    """
    fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    if not IS_LINUX:
        note = os.open(_pid_file(path), os.O_WRONLY | os.O_CREAT, 0o600)
        try:  # in place, because the disk may be full
            os.ftruncate(note, os.write(note, b"%10d\n" % os.getpid()))
        finally:
            os.close(note)


def lock_holder(path: Path) -> int | None:
    """Return the pid of the process that holds a flock on `path`, or None.

    This also finds a paused process. It locks nothing and does not wait.
    """
    try:
        file = path.stat()
    except OSError:
        return None
    if IS_LINUX:
        return procfs.flock_holder(file)
    try:
        pid = int(_pid_file(path).read_bytes())
    except OSError, ValueError:
        return None
    return pid if pid > 0 and processes.has_open(pid, file) else None


def _pid_file(path: Path) -> Path:
    return path.with_name(f"{path.name}.pid")
