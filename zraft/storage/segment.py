"""The on-disk format of a segment, one file of the log, and of the records in its batches.

    00000001.wal = segment batch, records batch …, seal batch, zeros

The first batch identifies the segment's owner. It also carries everything besides entries for which
older segments would still be needed: the hard state, the configuration and the position of the last
snapshot. So an older segment can be deleted as soon as its entries are not needed. The seal marks
that there is a next segment; every segment but the last must end in one. Batch numbers and the
chain continue across all segments.

A records batch is an array of records `[hard_state, entries, compacted, restart]`. Each element is
nil or

    hard_state  [term, voted_for]
    entries     [first_index, [term, count, term, count, …], [payload, …]]
    compacted   [index, term]    the entry before the first one that is still needed
    restart     [index, term]    an installed snapshot's last entry: the log is empty and continues
                                 after it (its entries are in the snapshot, or were never committed)

Payloads are opaque and never change. Their terms are stored beside them, run-length encoded,
because recovery needs the terms but must not decode a million payloads. Arrays only grow at their
end; a reader ignores extra fields.
"""

import re
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import msgpack
import msgspec

from zraft.core.model import Configuration, Entries, EntryId, HardState
from zraft.core.records import new_record
from zraft.errors import CorruptLogError, ForeignDataError
from zraft.inputs.files import shown_path
from zraft.storage.base import ASK_DOCTOR, Identity
from zraft.storage.batch import (
    HEADER_BYTES,
    Batch,
    BatchType,
    batch_bytes,
    classify_damage,
    encode_batch,
    make_seed,
    read_batch,
    read_batches,
    used_bytes,
)

FORMAT = 1
SEAL_BODY = msgpack.packb([])
SEAL_BYTES = batch_bytes(len(SEAL_BODY))
_NAME = re.compile(r"(\d{8,})\.wal")
_REMEDIES = ("keep a copy of the directory for a diagnosis", ASK_DOCTOR)

type PackedRecord = Sequence[Any]
"""A record as MessagePack takes it; made by `pack_record`, read by `unpack_records`."""

_encoder = msgspec.msgpack.Encoder()
_BYTES = {bytes}


class Record(NamedTuple):
    """One `save`; None means unchanged."""

    hard_state: HardState | None
    entries: Entries | None
    compacted: EntryId | None
    restart: EntryId | None = None


class SegmentHeader(NamedTuple):
    """The content of a segment's first batch: the log's state when the segment was created."""

    identity: Identity
    number: int
    first_index: int  # of the next entry
    hard_state: HardState
    configuration: Configuration
    compacted: EntryId  # (0, 0): the log starts at index 1


class Segment(NamedTuple):
    """A validated segment, which may end in a torn batch."""

    path: Path
    header: SegmentHeader
    first: Batch  # the batch that holds the header
    batches: list[Batch]  # of records
    sealed: bool
    end_offset: int  # where the next batch goes
    next_number: int  # of the next batch
    chain: int
    size_bytes: int
    torn_bytes: int  # after end_offset, to be zeroed before anything is appended
    torn_why: str
    last_offset: int  # where the last valid batch begins


def segment_name(number: int) -> str:
    """Return the file name of a segment."""
    return f"{number:08d}.wal"


def parse_segment_name(name: str) -> int | None:
    """Return the number in a segment's file name, or None if it is not a segment's."""
    match = _NAME.fullmatch(name)
    return int(match[1]) if match else None


def encode_segment_header(header: SegmentHeader, *, number: int, chain: int) -> tuple[bytes, int]:
    """Return the first batch of a segment and its CRC; `number` is the batch's."""
    body = _encoder.encode(
        [
            FORMAT,
            header.identity.cluster_id,
            header.identity.member_id,
            header.number,
            header.first_index,
            list(header.hard_state),
            [list(header.configuration.voters), header.configuration.index],
            list(header.compacted),
        ]
    )
    return encode_batch(BatchType.SEGMENT, number, body, chain=chain, seed=0)


def pack_record(
    hard_state: HardState | None,
    entries: Entries | None,
    compacted: EntryId | None = None,
    restart: EntryId | None = None,
) -> PackedRecord:
    """Return a record in the form in which a batch stores it."""
    packed = None
    if entries is not None:
        first_index, terms, payloads = entries
        is_one_run = terms and terms.count(terms[0]) == len(terms)  # nearly always
        packed = first_index, (terms[0], len(terms)) if is_one_run else _runs(terms), payloads
    if restart is None:
        return hard_state, packed, compacted
    return hard_state, packed, compacted, restart


def _runs(terms: list[int]) -> list[int]:
    """Run-length encode: [term, count, term, count, …]."""
    runs: list[int] = []
    start = 0
    for i in range(1, len(terms) + 1):
        if i == len(terms) or terms[i] != terms[start]:
            runs += (terms[start], i - start)
            start = i
    return runs


def start_batch(records: Sequence[PackedRecord]) -> bytearray:
    """Return room for a header, followed by the body of a records batch; see `finish_batch`."""
    batch = bytearray(HEADER_BYTES)  # not reused: resizing a large one costs a fault for each page
    _encoder.encode_into(records, batch, HEADER_BYTES)
    return batch


def unpack_records(body: memoryview) -> Iterator[Record]:
    """Yield the records of a batch.

    Raises:
        ValueError, TypeError: the checksums are right, but this version did not write the content.
    """
    for hard_state, entries, compacted, *newer in msgpack.unpackb(body):
        restart = newer[0] if newer else None
        yield new_record(
            Record,
            (
                None if hard_state is None else _hard_state(hard_state),
                None if entries is None else _entries(entries),
                None if compacted is None else _entry_id(compacted),
                None if restart is None else _entry_id(restart),
            ),
        )


def _ints(values: Any) -> list[int]:
    if type(values) is not list:
        raise ValueError("not a list of whole numbers")
    for value in values:
        if type(value) is not int or value < 0:
            raise ValueError("not a list of whole numbers")
    return values


def _hard_state(value: Any) -> HardState:
    term, voted_for, *_ = _ints(value)
    return HardState(term, voted_for)


def _entry_id(value: Any) -> EntryId:
    index, term, *_ = _ints(value)
    return EntryId(index, term)


def _entries(value: Any) -> Entries:
    first_index, runs, payloads, *_ = value
    if type(first_index) is not int or first_index < 1 or type(payloads) is not list:
        raise ValueError("not a run of entries")
    numbers = _ints(runs)
    terms: list[int] = []
    for term, count in zip(numbers[::2], numbers[1::2], strict=True):
        terms += [term] * count
    if len(terms) != len(payloads) or not set(map(type, payloads)) <= _BYTES:
        raise ValueError("terms and payloads do not match")
    return new_record(Entries, (first_index, terms, payloads))


def _unpack_segment_header(body: memoryview) -> SegmentHeader:
    _, cluster_id, member_id, number, first_index, hard_state, configuration, compacted, *_ = (
        msgpack.unpackb(body)
    )
    voters, index, *_ = configuration
    _ints([cluster_id, member_id, number, first_index, index])
    return SegmentHeader(
        Identity(cluster_id, member_id),
        number,
        first_index,
        _hard_state(hard_state),
        Configuration(tuple(_ints(voters)), index),
        _entry_id(compacted),
    )


def read_segment_header(path: Path, data: bytes) -> tuple[Batch, SegmentHeader]:
    """Return the first batch and its content. It is never torn: it was synced before the rename.

    Raises:
        CorruptLogError: it is damaged.
        ForeignDataError: a newer version wrote it.
    """
    batch = read_batch(data, 0, 0)
    if batch is None or batch.header.type is not BatchType.SEGMENT:
        raise corrupt("no valid segment header", path, 0, "the first batch is damaged or missing")
    try:
        body = msgpack.unpackb(batch.body)
        if isinstance(body, list) and body and body[0] != FORMAT:
            raise ForeignDataError(
                f"{path}: the log has format {body[0]}",
                why=f"this version of zraft reads format {FORMAT}",
                try_="start it with the version of zraft that wrote it",
            )
        return batch, _unpack_segment_header(batch.body)
    except (ValueError, TypeError) as error:
        raise corrupt("a segment header of the wrong shape", path, 0, str(error)) from error


def read_segment(
    path: Path, data: bytes, *, is_last: bool, on_batch: Callable[[], None] | None = None
) -> Segment:
    """Check all bytes of a segment and return its batches. Call `on_batch` for each.

    Raises:
        CorruptLogError: the segment is damaged. A torn batch at the end of the last segment is not
            an error; `torn_bytes` reports it.
    """
    first, header = read_segment_header(path, data)
    identity = header.identity
    seed = make_seed(identity.cluster_id, identity.member_id, header.number)
    last = first
    batches: list[Batch] = []
    for batch in read_batches(data, first.end_offset, seed):
        if last.header.type is BatchType.SEAL:
            raise corrupt("a batch after the seal", path, batch.offset, "a seal is the last batch")
        check_follows(path, last, batch)
        if on_batch is not None:
            on_batch()
        if batch.header.type is BatchType.RECORDS:
            batches.append(batch)
        last = batch
    sealed = last.header.type is BatchType.SEAL
    damage = classify_damage(data, last.end_offset, seed, last.header.number + 1)
    if damage is not None and (sealed or not damage.torn):
        why = "bytes after the seal" if sealed else damage.why
        raise corrupt("a damaged batch", path, last.end_offset, why)
    if not is_last and not sealed:
        why = "a later segment exists, so this one must end in a seal"
        raise corrupt("no seal", path, last.end_offset, why)
    return Segment(
        path=path,
        header=header,
        first=first,
        batches=batches,
        sealed=sealed,
        end_offset=last.end_offset,
        next_number=last.header.number + 1,
        chain=last.header.crc,
        size_bytes=len(data),
        torn_bytes=0 if damage is None else used_bytes(data) - last.end_offset,
        torn_why="" if damage is None else damage.why,
        last_offset=last.offset,
    )


def check_follows(path: Path, last: Batch, batch: Batch) -> None:
    """Raise CorruptLogError if a batch does not continue the previous one."""
    if batch.header.type is BatchType.SEGMENT:
        why = "a segment header belongs only at the start"
        raise corrupt("a batch out of place", path, batch.offset, why)
    if batch.header.number != last.header.number + 1:
        why = f"batch {batch.header.number} comes after batch {last.header.number}"
        raise corrupt("a batch out of order", path, batch.offset, why)
    if batch.header.chain != last.header.crc:
        why = "its chain does not name the batch before it"
        raise corrupt("a broken chain", path, batch.offset, why)


def corrupt(what: str, path: Path, offset: int, why: str) -> CorruptLogError:
    """Return the error for damaged bytes."""
    return CorruptLogError(what, path=shown_path(path), offset=offset, why=why, try_=_REMEDIES)
