"""Loss on request: takes the end off the log of a node that is down. Nothing can bring it back.

*Shortened*, the directory contradicts its mark, as after a repair of the file system. *Rolled
back*, the mark goes back too. Then the directory is what an image would hold that was taken during
the node's last run, and only the other members can tell.
"""

from __future__ import annotations

import os

from zraft.advice import suggest
from zraft.errors import CorruptLogError, LockedError, NotFound
from zraft.protocol.supervisor import ShortenedLog, ShortenLog
from zraft.storage.directory import Member, lock, read_incarnation, vouch_for_mark
from zraft.storage.files import OS_FILES, DiskStep, sync_directory
from zraft.storage.inspection import EntryLocation, LogSummary, inspect_log
from zraft.storage.mark import EndMarkFile, LogEnd
from zraft.storage.replay import replay
from zraft.storage.segment import read_segment, segment_name
from zraft.storage.snapshots.format import parse_snapshot_name
from zraft.system.files import fsync
from zraft_supervisor.rot import still_running


def shorten_log(member: Member, request: ShortenLog) -> ShortenedLog:
    """Remove the last entries of a log, and what else their batches and later ones hold.

    Raises:
        Conflict: the node is running (exit 5).
        NotFound: the log is damaged, or has too few entries after its snapshot (exit 4).
        StorageError: an I/O error.
    """
    try:
        lock_fd = lock(member.directory)
    except LockedError:
        raise still_running(request.name) from None
    try:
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
    finally:
        os.close(lock_fd)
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
