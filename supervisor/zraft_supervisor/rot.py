"""Bit rot on request: flips one bit in the log or the newest snapshot of a node that is down."""

from __future__ import annotations

import os
import random
from pathlib import Path

from zraft.errors import Conflict, LockedError, NotFound
from zraft.protocol.supervisor import RotFile, RotReply
from zraft.storage.directory import SNAPSHOT_DIRECTORY, WAL_DIRECTORY, lock
from zraft.storage.files import OS_FILES, DiskStep
from zraft.storage.inspection import inspect_log
from zraft.storage.snapshots.format import parse_snapshot_name


def rot_file(directory: Path, request: RotFile) -> RotReply:
    """Flip a random bit of the data in a node's directory. Unused space is never chosen.

    Raises:
        Conflict: the node is running (exit 5).
        NotFound: it has no such file, or no intact part of it (exit 4).
        StorageError: an I/O error.
    """
    try:
        lock_fd = lock(directory)
    except LockedError:
        raise still_running(request.name) from None
    try:
        sizes = _log_sizes(directory) if request.file == "wal" else _snapshot_size(directory)
        if not any(sizes.values()):
            raise NotFound(
                f"{request.name} has no intact {request.file} to damage",
                try_=f"zraft node inspect {request.name} {request.file}",
            )
        seed = request.seed or random.SystemRandom().randrange(1, 1 << 31)
        rng = random.Random(seed)
        (path,) = rng.choices([*sizes], [*sizes.values()])
        offset, bit = rng.randrange(sizes[path]), rng.randrange(8)
        _flip(path, offset, bit)
    finally:
        os.close(lock_fd)
    return RotReply(name=request.name, path=str(path), offset=offset, bit=bit, seed=seed)


def still_running(name: str) -> Conflict:
    """Return the error for a node that has a process, or is about to get one."""
    return Conflict(
        f"{name} is running; nothing was changed",
        why="a node reads its files only when it starts, so rot is for stopped nodes",
        try_=f"zraft node stop {name}",
    )


def _log_sizes(directory: Path) -> dict[Path, int]:
    log = directory / WAL_DIRECTORY
    return {log / segment.name: segment.used_bytes for segment in inspect_log(log).segments}


def _snapshot_size(directory: Path) -> dict[Path, int]:
    paths = (directory / SNAPSHOT_DIRECTORY).glob("*")
    found = sorted((key, path) for path in paths if (key := parse_snapshot_name(path.name)))
    return {path: path.stat().st_size for _, path in found[-1:]}


def _flip(path: Path, offset: int, bit: int) -> None:
    with DiskStep("change", path):
        fd = OS_FILES.open(path, os.O_RDWR)
        try:
            (byte,) = os.pread(fd, 1, offset)
            os.pwrite(fd, bytes([byte ^ 1 << bit]), offset)
        finally:
            os.close(fd)
