"""The files of a `zraft.Database`, and what a power cut does to them.

SQLite writes past `Files`, so nothing tracks it. But its syncs are known: a checkpoint syncs the
WAL, copies its pages into the main file, syncs that, and empties the WAL. So a cut finds either a
WAL that is not synced, or a synced one beside a main file that has only a part of its pages.
"""

import os
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from zraft.core.model import Random
from zraft.protocol.node import PowerLoss

FILE_NAME = "tables.sqlite"
PAGE_BYTES = 4096
IN_CHECKPOINT = 0.25  # the share of cuts that strike in one

_SECTOR_BYTES = 512
_WAL_HEADER_BYTES = 32
_FRAME_HEADER = struct.Struct(">II16x")


class Frame(NamedTuple):
    """A page in the WAL."""

    page: int  # its place in the main file, from 0
    ends_commit: bool
    offset: int  # of its content in the WAL


def wal_of(path: Path) -> Path:
    """Return the path of a database's WAL."""
    return path.with_name(f"{path.name}-wal")


def databases_in(member_directory: Path) -> list[Path]:
    """Return a member's databases that have a WAL."""
    found = sorted(member_directory.glob(f"state/*/{FILE_NAME}"))
    return [path for path in found if wal_of(path).exists()]


def frames_of(wal_fd: int, skipped: int = 0) -> Iterator[Frame]:
    """Yield the frames of a WAL, including any that a rollback has left at its end."""
    frame_bytes = _FRAME_HEADER.size + PAGE_BYTES
    start = _WAL_HEADER_BYTES + skipped * frame_bytes
    for at in range(start, os.fstat(wal_fd).st_size - frame_bytes + 1, frame_bytes):
        number, pages_after = _FRAME_HEADER.unpack(os.pread(wal_fd, _FRAME_HEADER.size, at))
        yield Frame(number - 1, pages_after > 0, at + _FRAME_HEADER.size)


class TrackedDatabases:
    """A member's databases, in which what was written before now counts as durable."""

    def __init__(self, member_directory: Path) -> None:
        self._directory = member_directory
        self._before = self._written()

    def _written(self) -> set[tuple[Path, int]]:
        return {(path, wal_of(path).stat().st_mtime_ns) for path in databases_in(self._directory)}

    def cut_power(self, random: Random, loss: PowerLoss) -> PowerLoss:
        """Tear those that were written since; return `loss` with what they have lost."""
        torn = [tear(path, random) for path, _ in sorted(self._written() - self._before)]
        return replace(
            loss,
            unsynced_bytes=loss.unsynced_bytes + sum(unsynced for unsynced, _ in torn),
            lost_bytes=loss.lost_bytes + sum(lost for _, lost in torn),
        )


def tear(path: Path, random: Random) -> tuple[int, int]:
    """Leave a database as a power cut may; return how many bytes were not synced, and are lost."""
    with wal_of(path).open("r+b", buffering=0) as wal, path.open("r+b", buffering=0) as main:
        if random.random() < IN_CHECKPOINT:
            return _copy_some(wal.fileno(), main.fileno(), random)
        return _lose_some(wal.fileno(), random)


def _lose_some(wal_fd: int, random: Random) -> tuple[int, int]:
    """Keep a start of the WAL, and any sectors after it. One lost sector voids all later ones."""
    size_bytes = os.fstat(wal_fd).st_size
    sectors, share = range(0, size_bytes, _SECTOR_BYTES), random.random()
    lost = [at for at in sectors[int(random.random() * len(sectors)) :] if random.random() > share]
    for at in lost:
        os.pwrite(wal_fd, bytes(min(_SECTOR_BYTES, size_bytes - at)), at)
    return size_bytes, min(size_bytes, len(lost) * _SECTOR_BYTES)


def _copy_some(wal_fd: int, main_fd: int, random: Random) -> tuple[int, int]:
    """Write any sectors of the committed pages into the main file."""
    frames, share, lost_bytes = [*frames_of(wal_fd)], random.random(), 0
    while frames and not frames[-1].ends_commit:
        frames.pop()
    newest = {frame.page: frame.offset for frame in frames}
    for page, offset in newest.items():
        for at in range(0, PAGE_BYTES, _SECTOR_BYTES):
            if random.random() < share:
                sector = os.pread(wal_fd, _SECTOR_BYTES, offset + at)
                os.pwrite(main_fd, sector, page * PAGE_BYTES + at)
            else:
                lost_bytes += _SECTOR_BYTES
    return len(newest) * PAGE_BYTES, lost_bytes
