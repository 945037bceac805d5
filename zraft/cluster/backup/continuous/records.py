"""The format of a record: what has changed in the store since the file before it.

    magic "zCHG" · format 4 · body · CRC-32 of everything before it 4       little-endian

All formats keep that frame, so damage is never taken for a newer format. The body of format 1 is a
`Record` as a MessagePack array, compressed by zlib.
"""

import zlib

import msgspec

from zraft.errors import DecodeError, VersionError
from zraft.machine.kv.snapshot import Row

MAGIC = b"zCHG"
FORMAT = 1


class Record(msgspec.Struct, array_like=True, frozen=True):
    """The last change of each key after the revision `after`, up to the one in its name."""

    path: str  # so that it is valid under no other name
    after: int
    puts: list[Row]
    deletes: list[bytes]
    ttls_ms: dict[int, int]  # of the leases that `puts` name


def encode_record(record: Record) -> bytes:
    """Return a record's file."""
    data = MAGIC + FORMAT.to_bytes(4, "little") + zlib.compress(msgspec.msgpack.encode(record), 1)
    return data + _checksum(data)


def decode_record(data: bytes) -> Record:
    """Read a record's file. Raises DecodeError if it is damaged, or VersionError."""
    if not data.startswith(MAGIC) or data[-4:] != _checksum(data[:-4]):
        raise DecodeError("its checksum is wrong")
    if (number := int.from_bytes(data[4:8], "little")) > FORMAT:
        raise VersionError(f"it has format {number}, and this zraft reads formats up to {FORMAT}")
    try:
        return msgspec.msgpack.decode(zlib.decompress(data[8:-4]), type=Record)
    except (zlib.error, msgspec.DecodeError) as error:
        raise DecodeError(f"it is not a record: {error}") from None


def _checksum(data: bytes) -> bytes:
    return zlib.crc32(data).to_bytes(4, "little")
