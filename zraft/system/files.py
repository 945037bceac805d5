"""Durable syncs, and second descriptors of open files.

On macOS, `fsync` leaves the data in the drive's cache, so every sync is F_FULLFSYNC.
"""

import errno
import os
import sys
from pathlib import Path

from zraft.system import IS_LINUX


def _full_sync(fd: int) -> None:
    """Flush the drive's cache too, unless the file system cannot, like a network share."""
    import fcntl  # not at the top: the lessons also run on Windows and in a browser

    if hasattr(fcntl, "F_FULLFSYNC"):
        try:
            fcntl.fcntl(fd, fcntl.F_FULLFSYNC)
            return
        except OSError as error:
            if error.errno not in {errno.ENOTSUP, errno.ENOTTY, errno.EINVAL}:
                raise  # a second sync could hide the loss
    os.fsync(fd)


if sys.platform == "linux":
    fsync, fdatasync = os.fsync, os.fdatasync
else:
    fsync = fdatasync = _full_sync


def open_file(path: Path, flags: int, mode: int) -> int:
    """Open a file, so that `reopen` works if it is written to."""
    if not IS_LINUX and flags & os.O_WRONLY:
        flags = flags & ~os.O_WRONLY | os.O_RDWR
    return os.open(path, flags | os.O_CLOEXEC, mode)


def reopen(fd: int) -> int:
    """Return another descriptor that reads and writes the file, even if it was deleted."""
    return os.open(f"/proc/self/fd/{fd}", os.O_RDWR) if IS_LINUX else os.dup(fd)
