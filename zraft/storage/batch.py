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
- a sector in between is all zeros, and was not written like that.

Otherwise it is *corrupt*. The rule "a bad checksum at the end means torn" would be simpler, but
would lose an acknowledged batch whenever bit rot hits the last one.

**Two formats.** A piece (a sector of the body) is "blank" if at most one of its bytes is not zero.
In format 2 no piece is blank, and none starts like a header (`storage.sectors`), so the rules are
exact. A batch that needs no escape for that keeps format 1. Below level 6, every batch does, and
may have blank pieces. Then their count in the header and the checksum decide, and a batch that one
flipped bit explains is never dropped.

**Bytes that are not zero after the last batch** look like a torn batch whose first sector is
missing, and are treated as one. Nothing acknowledged can be there, because one flip cannot erase
the magic of an acknowledged header. They are zeroed before anything is appended.

Except for a segment's first batch, the header CRC starts from a seed made of cluster, member and
segment number. So a log that a user stored as a value inside the log is never mistaken for batches.
"""

import struct
import zlib
from collections.abc import Iterator
from enum import IntEnum
from typing import NamedTuple

from zraft.core.records import new_record
from zraft.storage.checksums import one_byte_repairs
from zraft.storage.sectors import (
    MAGIC_PREFIX,
    SECTOR_BYTES,
    ZERO_SECTOR,
    count_blank,
    is_blank,
    unescape,
)

MAGIC = MAGIC_PREFIX + b"L"
MAGIC_2 = MAGIC_PREFIX + b"2"
MAX_BODY_BYTES = (1 << 32) - 1
_HEADER_END = 0xA5  # four bits set: flipping one bit cannot make it 0
_BATCH_END = b"\xff"
_MAGICS = MAGIC, MAGIC_2
_NO_MAGIC = bytes(len(MAGIC))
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


class BatchHeader(NamedTuple):
    """A header with a valid CRC."""

    type: BatchType
    number: int
    length: int
    blank_pieces: int
    body_crc: int
    chain: int
    crc: int
    is_escaped: bool = False  # format 2

    @property
    def size_bytes(self) -> int:
        """Return how many bytes of whole sectors the batch occupies."""
        return batch_bytes(self.length)


class Batch(NamedTuple):
    """A complete batch. Unless it was escaped, `body` is a view into the segment's bytes."""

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
    batch: bytearray,
    batch_type: BatchType,
    number: int,
    chain: int,
    seed: int,
    is_escaped: bool | None = None,
) -> int:
    """Turn room for a header, followed by a body, into a batch; return its header CRC.

    This works in place, so a large body is not copied. `is_escaped` is what `sectors.escape` has
    returned, if it was called.
    """
    length = len(batch) - HEADER_BYTES
    assert 0 < length <= MAX_BODY_BYTES
    batch += ZERO_SECTOR[: -(length + OVERHEAD_BYTES) % SECTOR_BYTES]
    body_crc = zlib.crc32(memoryview(batch)[HEADER_BYTES:])
    batch += _BATCH_END
    blank = count_blank(batch) if is_escaped is None and len(batch) > 2 * SECTOR_BYTES else 0
    magic = MAGIC_2 if is_escaped else MAGIC
    checked = _CHECKED.pack(magic, batch_type, number, length, blank, body_crc, chain)
    crc = zlib.crc32(checked, seed)
    batch[:HEADER_BYTES] = checked + _CHECK.pack(crc, _HEADER_END)
    return crc


def read_header(data: bytes, offset: int, seed: int) -> BatchHeader | None:
    """Return the header at `offset`, or None if there is no valid one."""
    if offset + HEADER_BYTES > len(data) or not data.startswith(_MAGICS, offset):
        return None
    magic, kind, number, length, blank, body_crc, chain, crc, end = _HEADER.unpack_from(
        data, offset
    )
    if crc != zlib.crc32(data[offset : offset + _CHECKED.size], seed) or end != _HEADER_END:
        return None
    batch_type = _TYPES.get(kind)
    if batch_type is None or length == 0:
        return None
    is_escaped = magic == MAGIC_2
    return new_record(
        BatchHeader, (batch_type, number, length, blank, body_crc, chain, crc, is_escaped)
    )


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
    if header.is_escaped:
        plain = bytearray(view[offset : start + header.length])
        unescape(plain)
        return new_record(Batch, (header, offset, memoryview(plain)[HEADER_BYTES:], end))
    return new_record(Batch, (header, offset, view[start : start + header.length], end))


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
    if _lacks_a_sector(data[offset:end], header):
        return BatchDamage(torn=True, why="sectors of the batch were not written")
    return BatchDamage(torn=False, why="the batch is complete, but its checksum is wrong")


def _lacks_a_sector(batch: bytes, header: BatchHeader) -> bool:
    """Whether a lost sector explains a bad batch whose first and last sectors were written."""
    middle = range(SECTOR_BYTES, len(batch) - SECTOR_BYTES, SECTOR_BYTES)
    zeros = sum(batch.startswith(ZERO_SECTOR, at) for at in middle)
    if zeros > header.blank_pieces:
        return True
    excess = count_blank(batch) - header.blank_pieces
    if not zeros or excess < 0 or not batch.endswith(_BATCH_END):
        return False  # no loss of sectors leaves that
    if excess > 1:
        return True  # no changed byte does
    for place, mask in one_byte_repairs(batch[HEADER_BYTES:-1], header.body_crc):
        number, position = divmod(HEADER_BYTES + place, SECTOR_BYTES)
        start = number * SECTOR_BYTES
        found = batch[start : start + SECTOR_BYTES]
        if found == ZERO_SECTOR and mask.bit_count() > 1:
            continue  # the sector's only byte is gone, and no flipped bit does that
        repaired = bytearray(found)
        repaired[position] ^= mask
        if excess == (is_blank(found) - is_blank(repaired) if start in middle else 0):
            return False  # this one change explains the checksum and the count
    return True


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
