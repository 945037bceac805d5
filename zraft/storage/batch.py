"""The on-disk format of one batch of the log, and the classification of damaged batches.

A batch is what one `sync` makes durable. It owns whole 512-byte sectors:

    header   magic 4 · type 1 · number 8 · body length 4 · blank pieces 4 · body CRC 4
             · chain 4 · header CRC 4 · 0xA5                               34 bytes, little-endian
    body     `length` bytes, then zeros to fill the last sector but for one byte
    end      0xFF, the last byte of the last sector

The chain is the header CRC of the previous batch. A header CRC covers the body CRC, so each batch
also verifies everything before it. The body CRC covers the zeros after the body. Every byte of a
written batch is covered by a checksum or is a constant.

**Why batches start at a sector.** A disk writes a sector completely or not at all. If two batches
shared a sector, each write would rewrite acknowledged bytes, and their safety would depend on that
atomicity. With whole sectors, each sector belongs to one batch and is written once, so only the
unacknowledged batch depends on it. This also keeps the header in one sector, and limits the offsets
at which a later batch can start. The price is half a sector per sync on average.

**Torn or corrupt.** Only the last batch can be unsynced, because a batch is synced before the next
one is written. So if a valid header follows a bad batch, that batch was durable once and the disk
has changed it: that is corruption. For the last batch, the bytes decide. A crash leaves zeros,
because a sector that was not written keeps its old content, and a segment is filled with zeros
ahead of time. A batch that extends the file instead leaves zeros too, or a file that ends too soon.
Bit rot leaves other bytes. So the last batch is *torn*, was never acknowledged and may be dropped,
if and only if

- its magic is all zeros, or its header ends in a zero byte and only zeros follow: the header was
  not written, or was cut. No single damaged byte makes a written header look like that; or
- its end byte is 0 or missing: the last sector was not written; or
- more of its middle pieces are zero than its header says.

Otherwise it is *corrupt*. The rule "a bad checksum at the end means torn" would be simpler, but
would lose an acknowledged batch whenever bit rot hits the last one.

A piece (a sector of the body) is "blank" if at most one of its bytes is not zero. If only all-zero
pieces counted, one flipped bit could make a piece with a single set bit look like a lost sector,
and no reader could tell the two apart. With this rule the node treats the doubtful case as
corruption and never drops the batch.

**Bytes that are not zero after the last batch** look like a torn batch whose first sector is
missing, and are treated as one. Nothing acknowledged can be there, because one flip cannot erase
the magic of an acknowledged header. They are zeroed before anything is appended.

Except for a segment's first batch, the header CRC starts from a seed made of cluster, member and
segment number. So a log that a user stored as a value inside the log is never mistaken for batches.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Iterator
from enum import IntEnum
from typing import NamedTuple

SECTOR_BYTES = 512
MAGIC = b"zWAL"
MAX_BODY_BYTES = (1 << 32) - 1
_HEADER_END = 0xA5  # four bits set: flipping one bit cannot make it 0
_BATCH_END = b"\xff"
_NO_MAGIC = bytes(len(MAGIC))
_ZERO_SECTOR = bytes(SECTOR_BYTES)
_ZERO_CHUNK = bytes(1 << 16)

_HEADER = struct.Struct("<4sBQIIIIIB")
_CHECKED = struct.Struct("<4sBQIIII")  # what the header CRC covers
_CHECK = struct.Struct("<IB")
_SEED = struct.Struct("<QQQ")
HEADER_BYTES = _HEADER.size
OVERHEAD_BYTES = HEADER_BYTES + len(_BATCH_END)


class BatchType(IntEnum):
    """What a batch is for. Type 0 is never valid, so zeros are not a batch."""

    SEGMENT = 1  # the first of a segment
    RECORDS = 2  # what one sync makes durable
    SEAL = 3  # the last batch of a segment that has a successor


_TYPES = {int(type_): type_ for type_ in BatchType}
_new = tuple.__new__  # a log has many batches, and a NamedTuple's constructor runs in Python


class BatchHeader(NamedTuple):
    """A header with a valid CRC."""

    type: BatchType
    number: int
    length: int
    blank_pieces: int
    body_crc: int
    chain: int
    crc: int

    @property
    def size_bytes(self) -> int:
        """Return how many bytes of whole sectors the batch occupies."""
        return batch_bytes(self.length)


class Batch(NamedTuple):
    """A complete batch. `body` is a view into the segment's bytes."""

    header: BatchHeader
    offset: int
    body: memoryview
    end_offset: int  # where the next batch starts


class BatchDamage(NamedTuple):
    """The diagnosis of an invalid batch: torn or corrupt, and why."""

    torn: bool  # never acknowledged; everything from here on may be zeroed
    why: str


def make_seed(cluster_id: int, member_id: int, segment_number: int) -> int:
    """Return the start value for this segment's header CRCs; a segment's first batch uses 0."""
    return zlib.crc32(_SEED.pack(cluster_id, member_id, segment_number))


def batch_bytes(length: int) -> int:
    """Return how many bytes a batch with a body of `length` occupies: whole sectors."""
    return -(-(length + OVERHEAD_BYTES) // SECTOR_BYTES) * SECTOR_BYTES


def encode_batch(
    batch_type: BatchType, number: int, body: bytes, *, chain: int, seed: int
) -> tuple[bytes, int]:
    """Return the bytes of a batch, and its header CRC, which is the next batch's chain."""
    batch = bytearray(HEADER_BYTES) + body
    crc = finish_batch(batch, batch_type, number, chain, seed)
    return bytes(batch), crc


def finish_batch(
    batch: bytearray, batch_type: BatchType, number: int, chain: int, seed: int
) -> int:
    """Turn room for a header, followed by a body, into a batch; return its header CRC.

    This works in place, so a large body is not copied.
    """
    length = len(batch) - HEADER_BYTES
    assert 0 < length <= MAX_BODY_BYTES
    batch += _ZERO_SECTOR[: -(length + OVERHEAD_BYTES) % SECTOR_BYTES]
    body_crc = zlib.crc32(memoryview(batch)[HEADER_BYTES:])
    batch += _BATCH_END
    blank = _count_blank(batch) if len(batch) > 2 * SECTOR_BYTES else 0
    checked = _CHECKED.pack(MAGIC, batch_type, number, length, blank, body_crc, chain)
    crc = zlib.crc32(checked, seed)
    batch[:HEADER_BYTES] = checked + _CHECK.pack(crc, _HEADER_END)
    return crc


def _count_blank(batch: bytearray) -> int:
    """Count the blank pieces between the first, which holds the header, and the last.

    A blank piece has a zero in at least one of its first two bytes. Only such pieces are examined,
    so that an ordinary body costs almost nothing.
    """
    starts: set[int] = set()
    for position in (0, 1):
        sample = batch[SECTOR_BYTES + position : -SECTOR_BYTES : SECTOR_BYTES]
        piece = 0
        while piece := sample.find(0, piece) + 1:
            starts.add(piece * SECTOR_BYTES)
    return sum(is_blank(batch[at : at + SECTOR_BYTES]) for at in starts)


def is_blank(piece: bytes | bytearray) -> bool:
    """Whether at most one byte is not zero."""
    return piece == _ZERO_SECTOR[: len(piece)] or piece.count(0) >= len(piece) - 1


def read_header(data: bytes, offset: int, seed: int) -> BatchHeader | None:
    """Return the header at `offset`, or None if there is no valid one."""
    if offset + HEADER_BYTES > len(data) or not data.startswith(MAGIC, offset):
        return None
    _, type_, number, length, blank, body_crc, chain, crc, end = _HEADER.unpack_from(data, offset)
    if crc != zlib.crc32(data[offset : offset + _CHECKED.size], seed) or end != _HEADER_END:
        return None
    batch_type = _TYPES.get(type_)
    if batch_type is None or length == 0:
        return None
    return _new(BatchHeader, (batch_type, number, length, blank, body_crc, chain, crc))


def read_batch(data: bytes, offset: int, seed: int) -> Batch | None:
    """Return the batch at `offset`, or None if there is no complete one."""
    header = read_header(data, offset, seed)
    if header is None:
        return None
    start, end = offset + HEADER_BYTES, offset + batch_bytes(header.length)
    if end > len(data) or data[end - 1] != _BATCH_END[0]:
        return None
    view = memoryview(data)
    if zlib.crc32(view[start : end - 1]) != header.body_crc:
        return None
    return _new(Batch, (header, offset, view[start : start + header.length], end))


def read_batches(data: bytes, offset: int, seed: int) -> Iterator[Batch]:
    """Yield the consecutive complete batches from `offset` on."""
    while (batch := read_batch(data, offset, seed)) is not None:
        yield batch
        offset = batch.end_offset


def used_bytes(data: bytes) -> int:
    """Return the offset after the last byte that is not zero."""
    end = len(data)
    while end >= len(_ZERO_CHUNK) and data.endswith(_ZERO_CHUNK, 0, end):
        end -= len(_ZERO_CHUNK)
    start = max(0, end - len(_ZERO_CHUNK))
    return start + len(data[start:end].rstrip(b"\0"))


def classify_damage(data: bytes, offset: int, seed: int, number: int) -> BatchDamage | None:
    """Classify the bytes at `offset`, where `read_batch` found no complete batch.

    `number` is the number of the batch expected there. Returns None if only zeros follow: the clean
    end of the log.
    """
    used = used_bytes(data)
    if used <= offset:
        return None
    header = read_header(data, offset, seed)
    search = offset + (SECTOR_BYTES if header is None else header.size_bytes)
    later = _find_later(data, search, seed, number)
    if later is not None:
        return BatchDamage(
            torn=False, why=f"the batch is damaged, and a later one starts at {later}"
        )
    if header is None:
        return _classify_header(data, offset, used)
    end = offset + header.size_bytes
    if end > len(data) or data[end - 1] == 0:
        return BatchDamage(torn=True, why="the last sector of the batch was not written")
    middle = range(offset + SECTOR_BYTES, end - SECTOR_BYTES, SECTOR_BYTES)
    zeros = sum(data.startswith(_ZERO_SECTOR, at) for at in middle)
    if zeros > header.blank_pieces:
        return BatchDamage(torn=True, why=f"{zeros} sectors of the batch were not written")
    return BatchDamage(torn=False, why="the batch is complete, but its checksum is wrong")


def _classify_header(data: bytes, offset: int, used: int) -> BatchDamage:
    if data.startswith(_NO_MAGIC[: len(data) - offset], offset):
        return BatchDamage(torn=True, why="the first sector of the batch was not written")
    if used < offset + HEADER_BYTES:
        return BatchDamage(torn=True, why="the header of the batch was cut")
    return BatchDamage(torn=False, why="the header is complete, but its checksum is wrong")


def _find_later(data: bytes, offset: int, seed: int, number: int) -> int | None:
    """Find the header of a batch after `number`, which proves that `number` was synced once."""
    for at in range(offset, len(data) - HEADER_BYTES + 1, SECTOR_BYTES):
        header = read_header(data, at, seed)
        if header is not None and header.number > number:
            return at
    return None
