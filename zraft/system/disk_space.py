"""The room on a member's disk that is kept for its log and its tables.

A failed write to either stops the node. So work that may fail on its own, such as a full snapshot
or a query's sort, gives up before it takes this reserve.
"""

import os
import sys
from pathlib import Path

RESERVE_BYTES = 64 << 20
MAX_RESERVE_SHARE = 4  # a small disk keeps only one part in so many


def spare_bytes(directory: Path) -> int:
    """Return the free space beyond the reserve, which may be negative. This never raises."""
    try:
        disk = os.statvfs(directory)
    except OSError:
        return sys.maxsize
    if not disk.f_blocks:  # some network file systems report no sizes
        return sys.maxsize
    return disk.f_bavail * disk.f_frsize - _reserve_of(disk)


def reserve_bytes(directory: Path) -> int:
    """Return the size of the reserve; 0 if the disk does not tell."""
    try:
        return _reserve_of(os.statvfs(directory))
    except OSError:
        return 0


def _reserve_of(disk: os.statvfs_result) -> int:
    return min(RESERVE_BYTES, disk.f_blocks * disk.f_frsize // MAX_RESERVE_SHARE)


def temporary_directory(own: Path) -> Path:
    """Return the place for large temporary files: the system's, if its disk has more room."""
    usual = Path(os.environ.get("TMPDIR") or "/var/tmp")  # as SQLite chooses it
    if not (os.access(usual, os.W_OK | os.X_OK) and os.access(own, os.X_OK)):
        return own
    is_other_disk = usual.stat().st_dev != own.stat().st_dev
    return usual if is_other_disk and spare_bytes(usual) > spare_bytes(own) else own


def used_bytes(directory: Path) -> int:
    """Return the space that the files in a directory take; 0 if it cannot be read."""
    try:
        return sum(path.stat().st_blocks for path in directory.iterdir()) * 512
    except OSError:
        return 0
