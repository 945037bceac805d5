"""Read-only inspection of a member's log, for `node inspect` and `doctor`.

This module never writes, locks, syncs or repairs. It does not raise on damage, but reports it,
together with the valid data before it.

The node may run while its log is read. A synced byte never changes, and segments are added and
deleted whole. (A deleted segment shrinks, but is already unlinked by then.) So the complete
batches, in order, *are* the log as of the last batch. What follows may be a batch that is being
written, or bytes of a later batch that the reader saw after it had passed the earlier one. So
damage in a log that is in use counts only if a second read finds the same bytes.
"""

from pathlib import Path
from typing import NamedTuple

import msgspec

from zraft.advice import suggest
from zraft.core.model import Configuration, Entries, EntryId, HardState, Recovered, SnapshotMeta
from zraft.errors import CorruptLogError, ForeignDataError, StorageError
from zraft.protocol.entries import EntryCodec
from zraft.storage.base import Identity
from zraft.storage.batch import Batch, BatchType, make_seed, read_batches
from zraft.storage.files import OS_FILES, WHAT_TO_TRY, Files
from zraft.storage.mark import LogEnd, check_segment
from zraft.storage.replay import Replay, split_at_gap
from zraft.storage.segment import (
    Segment,
    check_follows,
    parse_segment_name,
    read_segment,
    read_segment_header,
    segment_name,
    unpack_records,
)

MAX_READ_ATTEMPTS = 20  # attempts to read a log that is changing


class SegmentSummary(msgspec.Struct, frozen=True):
    """A summary of the valid part of one segment."""

    name: str
    number: int
    first_index: int
    batches: int
    sealed: bool
    used_bytes: int
    size_bytes: int


class TornEnd(msgspec.Struct, frozen=True):
    """A batch at the end that was never acknowledged; the next start zeroes it."""

    path: str
    offset: int
    bytes_dropped: int
    why: str


class LogDamage(msgspec.Struct, frozen=True):
    """Damaged bytes: the member would refuse to start (exit 65)."""

    path: str
    offset: int
    what: str
    why: str


class EntryLocation(NamedTuple):
    """The segment and offset of the current entry for an index."""

    segment: int
    offset: int


class LogSummary(NamedTuple):
    """A log as of one moment. `entries` and the other fields end before any damage.

    `places[i]` belongs to `entries.first_index + i`. `replaced` counts entries that later ones
    replaced. `configuration` is the one before the first entry.
    """

    identity: Identity | None
    hard_state: HardState
    configuration: Configuration
    compacted: EntryId
    entries: Entries
    places: list[EntryLocation]
    replaced: int
    segments: list[SegmentSummary]
    torn: TornEnd | None
    damage: LogDamage | None


def inspect_log(
    directory: Path,
    *,
    writing: bool = False,
    reaches: LogEnd | None = None,
    files: Files = OS_FILES,
) -> LogSummary:
    """Return what the log in `directory` holds; `writing`: a process may be appending to it.

    A log that ends before `reaches` counts as damaged.

    Raises:
        ForeignDataError: a newer version wrote it.
        StorageError: it cannot be read.
    """
    seen: tuple[object, ...] = ()
    for _ in range(MAX_READ_ATTEMPTS):
        contents = _read_consistent(directory, files)
        facts = _facts(directory, contents, reaches)
        if not writing or (facts.torn is None and facts.damage is None):
            return facts
        last = contents[-1][1] if contents else b""
        # A read that a write has overtaken also finds damage, but the next read finds it elsewhere.
        damage = facts.damage
        found = (facts.torn, last) if damage is None else (damage.path, damage.offset)
        if found == seen:
            return facts
        seen = found
    return facts._replace(torn=None, damage=None)  # it is changing: a batch is being written


def newest_configuration(log: LogSummary, snapshot: SnapshotMeta | None) -> Configuration:
    """Return the newest configuration on a member's disk, committed or not (Raft §6).

    It is in an entry. If that was compacted, it is in the newest valid snapshot. If the
    configuration never changed, it is the one that the member's directory was created with.
    """
    entries = log.entries
    known = [log.configuration]
    if snapshot is not None:
        known.append(snapshot.configuration)
    for position, configuration in EntryCodec().configurations(entries.payloads)[-1:]:
        known.append(configuration._replace(index=entries.first_index + position))
    return max(known, key=lambda configuration: configuration.index)


def _read_consistent(directory: Path, files: Files) -> list[tuple[int, bytes]]:
    """Return number and content of all segments, read while none was added or deleted."""
    for _ in range(MAX_READ_ATTEMPTS):
        numbers = _numbers(directory, files)
        try:
            contents = [(n, files.read(directory / segment_name(n))) for n in numbers]
        except OSError as error:
            if isinstance(error, FileNotFoundError) and not Path(error.filename or "").is_symlink():
                continue  # compacted between two calls
            raise _unreadable(directory, error) from error
        if _numbers(directory, files) == numbers:
            return contents
    raise StorageError(
        f"{directory} changes too fast to read",
        why="segments were added and deleted while they were read",
        try_="try again, or pause the node first: " + suggest("node pause NAME"),
    )


def _numbers(directory: Path, files: Files) -> list[int]:
    try:
        names = files.listdir(directory)
    except FileNotFoundError:
        return []
    except OSError as error:
        raise _unreadable(directory, error) from error
    return sorted(n for n in map(parse_segment_name, names) if n is not None)


def _unreadable(directory: Path, error: OSError) -> StorageError:
    return StorageError(
        f"{error.filename or directory} cannot be read",
        why=error.strerror or str(error),
        try_=WHAT_TO_TRY.get(error.errno or 0, ()),
    )


def _facts(
    directory: Path, contents: list[tuple[int, bytes]], reaches: LogEnd | None
) -> LogSummary:
    """Replay the segments up to the first damage. Like a start, leave out strays."""
    strays, _ = split_at_gap([directory / segment_name(number) for number, _ in contents])
    if strays:
        rest = _facts(directory, contents[len(strays) :], reaches)
        if rest.damage is None or rest.entries.terms:  # without its start, a log has no entries
            return rest
    log: Replay | None = None
    valid: list[Segment] = []
    damage: LogDamage | None = None
    torn: TornEnd | None = None
    for number, data in contents:
        path, is_last = directory / segment_name(number), number == contents[-1][0]
        try:
            segment = read_segment(path, data, is_last=is_last)
            if reaches is not None:
                check_segment(reaches, segment, is_last=is_last)
        except CorruptLogError as error:
            damage = _damage(error)
            partial = _valid_prefix(path, data)
            if partial is None:
                break
            segment = partial
        try:
            log = log or Replay(segment.header.identity)
            log.on_segment(segment)
        except CorruptLogError as error:
            damage = damage or _damage(error)
            break
        except ForeignDataError as error:
            damage = damage or LogDamage(str(path), 0, error.what, error.why)
            break
        valid.append(segment)
        if damage is not None:
            break
        if segment.torn_bytes:
            torn = TornEnd(str(path), segment.end_offset, segment.torn_bytes, segment.torn_why)
    if not contents:
        damage = LogDamage(
            str(directory), 0, "the log has no segment", "they are gone, or never existed"
        )
    recovered, compacted, late = _finish(log)
    damage = damage or late
    places, replaced = _locations(valid, recovered.entries)
    return LogSummary(
        identity=valid[0].header.identity if valid else None,
        hard_state=recovered.hard_state,
        configuration=recovered.configuration,
        compacted=compacted,
        entries=recovered.entries,
        places=places,
        replaced=replaced,
        segments=[_segment_facts(segment) for segment in valid],
        torn=torn if damage is None else None,
        damage=damage,
    )


def _finish(log: Replay | None) -> tuple[Recovered, EntryId, LogDamage | None]:
    nothing = EntryId(0, 0)
    if log is None:
        return Recovered(HardState(), Configuration(()), Entries(1, [], [])), nothing, None
    try:
        return log.finish(), log.compacted, None
    except CorruptLogError as error:
        empty = Entries(log.compacted.index + 1, [], [])
        return Recovered(log.hard_state, log.configuration, empty), log.compacted, _damage(error)


def _damage(error: CorruptLogError) -> LogDamage:
    return LogDamage(error.path, error.offset, error.what, error.why)


def _valid_prefix(path: Path, data: bytes) -> Segment | None:
    """Return a damaged segment up to the damage, or None if its header is damaged."""
    try:
        first, header = read_segment_header(path, data)
    except CorruptLogError:
        return None
    seed = make_seed(header.identity.cluster_id, header.identity.member_id, header.number)
    last: Batch = first
    batches: list[Batch] = []
    for batch in read_batches(data, first.end_offset, seed):
        try:
            check_follows(path, last, batch)
        except CorruptLogError:
            break
        last = batch
        if batch.header.type is BatchType.RECORDS:
            batches.append(batch)
    return Segment(
        path=path,
        header=header,
        first=first,
        batches=batches,
        sealed=last.header.type is BatchType.SEAL,
        end_offset=last.end_offset,
        next_number=last.header.number + 1,
        chain=last.header.crc,
        size_bytes=len(data),
        torn_bytes=0,
        torn_why="",
        last_offset=last.offset,
    )


def _segment_facts(segment: Segment) -> SegmentSummary:
    return SegmentSummary(
        name=segment.path.name,
        number=segment.header.number,
        first_index=segment.header.first_index,
        batches=len(segment.batches),
        sealed=segment.sealed,
        used_bytes=segment.end_offset,
        size_bytes=segment.size_bytes,
    )


def _locations(segments: list[Segment], entries: Entries) -> tuple[list[EntryLocation], int]:
    """Return where each entry is, and how many entries later ones replaced."""
    places: dict[int, EntryLocation] = {}
    replaced = 0
    last_index = 0
    for segment in segments:
        for batch in segment.batches:
            location = EntryLocation(segment.header.number, batch.offset)
            for record in unpack_records(batch.body):
                run = record.entries
                if run is None:
                    continue
                if last_index:
                    replaced += max(0, last_index - run.first_index + 1)
                for index in range(run.first_index, run.last_index + 1):
                    places[index] = location
                last_index = run.last_index
    kept = range(entries.first_index, entries.last_index + 1)
    return [places[index] for index in kept], replaced
