"""The format of a record: what has changed in the cluster since the file before it.

    magic "zCHG" · format 4 · body · CRC-32 of everything before it 4       little-endian

All formats keep that frame, so damage is never taken for a newer format. The body of format 2 is a
`Head` and any number of `Part`s, so that neither end holds a large record's items twice. Each is a
MessagePack array, compressed by zlib, after its size in four bytes. The body of format 1 is a
single such array without a size, which has the first fields of both.
"""

import zlib
from collections.abc import Iterable, Iterator
from itertools import chain

import msgspec

from zraft.errors import DecodeError, VersionError
from zraft.machine.kv.snapshot import Row

MAGIC = b"zCHG"
FORMAT = 2
PROBE_BYTES = 256 << 10


class Rights(msgspec.Struct, array_like=True, frozen=True):
    """The access keys and the users, as chunks of a snapshot, and the level that they need."""

    level: tuple[int, str]  # with the first version that has it, for a program that is too old
    log_time_ms: int  # access keys expire by it
    access: bytes
    users: list[bytes]


class Head(msgspec.Struct, array_like=True, frozen=True):
    """The beginning of a record, which leads from the revision `after` to the one in its name."""

    path: str  # so that it is valid under no other name
    after: int
    until_ms: int = 0  # it has nothing that was written later; 0: than the time in its name
    rights: Rights | None = None  # None: they have not changed
    is_listing: bool = False  # its parts name every key that exists; all others were deleted


class Part(msgspec.Struct, array_like=True, frozen=True):
    """The last change of some keys. A later part may change them again."""

    puts: list[Row]
    deletes: list[bytes]
    ttls_ms: dict[int, int]  # of the leases that `puts` name
    unchanged: list[bytes] = []  # only in a listing


def encode_record(head: Head, parts: Iterable[Part]) -> Iterator[bytes]:
    """Yield a record's file in pieces."""
    packed = (_compressed(msgspec.msgpack.encode(one)) for one in chain([head], parts))
    checksum = 0
    for piece in chain([MAGIC + _word(FORMAT)], (_word(len(one)) + one for one in packed)):
        checksum = zlib.crc32(piece, checksum)
        yield piece
    yield _word(checksum)


def decode_record(data: bytes | bytearray) -> tuple[Head, Iterator[Part]]:
    """Read a record's file. Raises VersionError; DecodeError, also from the iterator."""
    view = memoryview(data)
    if not data.startswith(MAGIC) or data[-4:] != _word(zlib.crc32(view[:-4])):
        raise DecodeError("its checksum is wrong")
    if (number := int.from_bytes(data[4:8], "little")) > FORMAT:
        raise VersionError(f"it has format {number}, and this zraft reads formats up to {FORMAT}")
    if number == 1:
        fields = _unpack(view[8:-4], tuple[str, int, list[Row], list[bytes], dict[int, int]])
        return Head(*fields[:2]), iter([Part(*fields[2:])])
    values = _values(view[8:-4])
    return _unpack(next(values, view[:0]), Head), (_unpack(one, Part) for one in values)


def _compressed(data: bytes) -> bytes:
    """SQLite's blocks are compressed already. Trying again would take most of a large round."""
    probe = data[len(data) // 2 :][:PROBE_BYTES]
    is_futile = len(probe) == PROBE_BYTES and len(zlib.compress(probe, 1)) > 0.95 * PROBE_BYTES
    return zlib.compress(data, 0 if is_futile else 1)


def _values(body: memoryview) -> Iterator[memoryview]:
    while body:
        end = 4 + int.from_bytes(body[:4], "little")
        yield body[4:end]
        body = body[end:]


def _unpack[T](packed: memoryview, kind: type[T]) -> T:
    try:
        return msgspec.msgpack.decode(zlib.decompress(packed), type=kind)
    except (zlib.error, msgspec.DecodeError) as error:
        raise DecodeError(f"it is not a record: {error}") from None


def _word(number: int) -> bytes:
    return number.to_bytes(4, "little")
