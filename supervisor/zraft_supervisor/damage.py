"""Damage on request to the files of a node that is down: a flipped bit, or a shortened log.

Rot belongs to the node's files, not to a process, so it is recorded beside them, in `rot.json`. It
outlasts supervisors and reboots, and ends when it is healed or the damaged data is gone.
"""

import os
import random
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import get_args

import msgspec

from zraft import clock
from zraft.advice import suggest
from zraft.errors import Conflict, CorruptLogError, LockedError, NotFound
from zraft.protocol.node import FaultRule
from zraft.protocol.supervisor import (
    FlippedBit,
    HeldFault,
    RotFile,
    RottingFile,
    ShortenedLog,
    ShortenLog,
)
from zraft.storage.directory import (
    SNAPSHOT_DIRECTORY,
    WAL_DIRECTORY,
    Member,
    lock,
    read_incarnation,
    vouch_for_mark,
)
from zraft.storage.files import OS_FILES, DiskStep, replace_file, sync_directory
from zraft.storage.inspection import EntryLocation, LogSummary, inspect_log
from zraft.storage.mark import EndMarkFile, LogEnd
from zraft.storage.replay import replay
from zraft.storage.segment import read_segment, segment_name
from zraft.storage.snapshots.format import parse_snapshot_name
from zraft.system.files import fsync

RECORD = "rot.json"
SECTOR_BYTES = 512


class _Flip(msgspec.Struct, frozen=True, kw_only=True):
    """One flipped bit in `rot.json`."""

    file: RottingFile
    path: str  # relative to the node's directory
    offset: int
    bit: int
    sector_crc: int  # with the damage; it shows whether the file still has the same data there
    seed: int
    by: str
    wall_ms: int


@dataclass(frozen=True, slots=True)
class Rot:
    """The flipped bits in a node's log, or in its snapshots, as one fault."""

    rule: FaultRule
    directory: Path
    flips: list[_Flip]

    def value(self) -> HeldFault:
        """Return the fault as it appears in a reply."""
        return HeldFault(self.rule, len(self.flips))

    def repair(self) -> None:
        """Flip the bits back.

        Raises:
            StorageError: an I/O error.
        """
        for flip in reversed(self.flips):
            _flip(self.directory / flip.path, flip.offset, flip.bit)
        _record(self.directory, _flips(self.directory))


def find_rot(directory: Path) -> list[Rot]:
    """Return the rot that is in a node's files. Its ids are `n1-wal` and `n1-snapshot`."""
    found, flips = [], _flips(directory)
    for file in get_args(RottingFile):
        if of_file := [flip for flip in flips if flip.file == file]:
            first = of_file[0]
            rule = FaultRule(
                kind="disk-rot",
                id=f"{directory.name}-{file}",
                links=[],
                nodes=[directory.name],
                seed=first.seed,
                by=first.by,
                since_ms=clock.now_ms() - (_wall_ms() - first.wall_ms),
            )
            found.append(Rot(rule, directory, of_file))
    return found


def rot_file(directory: Path, request: RotFile) -> FlippedBit:
    """Flip a random bit of the data in a node's directory. Unused space is never chosen.

    Raises:
        Conflict: the node is running (exit 5).
        NotFound: it has no such file, or no intact part of it (exit 4).
        StorageError: an I/O error.
    """
    with _locked(directory, request.name):
        sizes = _log_sizes(directory) if request.file == "wal" else _snapshot_size(directory)
        if not any(sizes.values()):
            raise NotFound(
                f"{request.name} has no intact {request.file} to damage",
                try_=suggest("node inspect", request.name, request.file),
            )
        seed = request.seed or random.SystemRandom().randrange(1, 1 << 31)
        rng = random.Random(seed)
        (path,) = rng.choices([*sizes], [*sizes.values()])
        offset, bit = rng.randrange(sizes[path]), rng.randrange(8)
        with DiskStep("read", path):
            sector = _sector(path, offset)
        sector[offset % SECTOR_BYTES] ^= 1 << bit
        flip = _Flip(
            file=request.file,
            path=str(path.relative_to(directory)),
            offset=offset,
            bit=bit,
            sector_crc=zlib.crc32(sector),
            seed=seed,
            by=request.by,
            wall_ms=_wall_ms(),
        )
        _record(directory, [*_flips(directory), flip])  # first: no damage without its record
        _flip(path, offset, bit)
    return FlippedBit(name=request.name, path=str(path), offset=offset, bit=bit, seed=seed)


@contextmanager
def _locked(directory: Path, name: str) -> Iterator[None]:
    try:
        lock_fd = lock(directory)
    except LockedError:
        raise still_running(name) from None
    try:
        yield
    finally:
        os.close(lock_fd)


def still_running(name: str) -> Conflict:
    """Return the error for a node that has a process, or is about to get one."""
    return Conflict(
        f"{name} is running; nothing was changed",
        why="a node reads its files only when it starts, so rot is for stopped nodes",
        try_=suggest("node stop", name),
    )


def _log_sizes(directory: Path) -> dict[Path, int]:
    log = directory / WAL_DIRECTORY
    return {log / segment.name: segment.used_bytes for segment in inspect_log(log).segments}


def _snapshot_size(directory: Path) -> dict[Path, int]:
    paths = (directory / SNAPSHOT_DIRECTORY).glob("*")
    found = sorted((key, path) for path in paths if (key := parse_snapshot_name(path.name)))
    return {path: path.stat().st_size for _, path in found[-1:]}


def _flips(directory: Path) -> list[_Flip]:
    """Return the recorded flips that are still in the files, the oldest first."""
    try:
        recorded = msgspec.json.decode((directory / RECORD).read_bytes(), type=list[_Flip])
    except OSError, msgspec.MsgspecError, UnicodeDecodeError:
        return []
    present: list[_Flip] = []
    sectors: dict[tuple[str, int], bytearray] = {}  # with the later flips undone
    for flip in reversed(recorded):
        number, place = divmod(flip.offset, SECTOR_BYTES)
        try:
            read = _sector(directory / flip.path, flip.offset)
        except OSError:
            continue  # the node has deleted that file
        sector = sectors.setdefault((flip.path, number), read)
        if zlib.crc32(sector) == flip.sector_crc:
            sector[place] ^= 1 << flip.bit
            present.insert(0, flip)
    return present


def _record(directory: Path, flips: list[_Flip]) -> None:
    path = directory / RECORD
    with DiskStep("write", path):
        if flips:
            replace_file(OS_FILES, path, msgspec.json.encode(flips) + b"\n")
        else:
            path.unlink(missing_ok=True)


def _sector(path: Path, offset: int) -> bytearray:
    with path.open("rb") as file:
        file.seek(offset - offset % SECTOR_BYTES)
        return bytearray(file.read(SECTOR_BYTES))


def _wall_ms() -> int:
    return clock.wall_time_ns() // 1_000_000


def _flip(path: Path, offset: int, bit: int) -> None:
    with DiskStep("change", path):
        fd = OS_FILES.open(path, os.O_RDWR)
        try:
            (byte,) = os.pread(fd, 1, offset)
            os.pwrite(fd, bytes([byte ^ 1 << bit]), offset)
            OS_FILES.fdatasync(fd)
        finally:
            os.close(fd)


def shorten_log(member: Member, request: ShortenLog) -> ShortenedLog:
    """Remove the last entries of a log, and what else their batches and later ones hold.

    *Shortened*, the directory contradicts its mark, as after a repair of the file system. *Rolled
    back*, the mark goes back too. Then the directory is what an image would hold that was taken
    during the node's last run, and only the other members can tell.

    Raises:
        Conflict: the node is running (exit 5).
        NotFound: the log is damaged, or has too few entries after its snapshot (exit 4).
        StorageError: an I/O error.
    """
    with _locked(member.directory, request.name):
        log = inspect_log(member.wal_directory)
        end = None
        if log.damage is None and request.entries <= len(log.places):
            end = _end_before(member, log, log.places[-request.entries])
        if end is None or end.last_index < _snapshot_index(member):
            raise NotFound(
                f"{request.name} cannot lose {request.entries} entries; nothing was changed",
                why="only intact entries can go, and only those written after its last snapshot",
                try_=suggest("node inspect", request.name, "wal"),
            )
        if request.roll_back:
            _roll_back_mark(member, end)
        _truncate(member, log, end)
    return ShortenedLog(
        name=request.name,
        path=str(member.wal_directory / segment_name(end.segment)),
        offset=end.offset,
        index_before=log.entries.last_index,
        last_index=end.last_index,
    )


def _end_before(member: Member, log: LogSummary, place: EntryLocation) -> LogEnd | None:
    """Return the end of the log before the batch at `place`; None if that is no valid log."""
    segments = []
    for summary in log.segments:
        if summary.number <= place.segment:
            path, is_last = member.wal_directory / summary.name, summary.number == place.segment
            with DiskStep("read", path):
                data = path.read_bytes()[: place.offset if is_last else None]
            segments.append(read_segment(path, data, is_last=is_last))
    try:
        left = replay(member.identity, segments)
    except CorruptLogError:  # it needs segments that a later compaction has deleted
        return None
    batch, crc = segments[-1].next_number - 1, segments[-1].chain
    return LogEnd(*place, batch, crc, left.entries.last_index, left.hard_state.term)


def _snapshot_index(member: Member) -> int:
    keys = (parse_snapshot_name(path.name) for path in member.snapshot_directory.glob("*"))
    return max((key[0] for key in keys if key), default=0)


def _roll_back_mark(member: Member, end: LogEnd) -> None:
    incarnation = read_incarnation(member.directory)
    mark = EndMarkFile(member.directory, member.identity, incarnation)
    if mark.load() is not None:
        vouch_for_mark(member.directory, incarnation, end.batch)
        mark.replace(end)
        mark.close()


def _truncate(member: Member, log: LogSummary, end: LogEnd) -> None:
    directory = member.wal_directory
    with DiskStep("shorten", directory):
        for summary in reversed(log.segments):
            if summary.number > end.segment:
                (directory / summary.name).unlink()
        sync_directory(OS_FILES, directory)
        with (directory / segment_name(end.segment)).open("r+b") as file:
            file.truncate(end.offset)
            fsync(file.fileno())
