"""The journal of results, which a durable machine stores so that a replay need not call it.

Each commit adds one *note* to it, as `DurableMachine.commit` calls these bytes:

    note   CRC-32 of the rest, 4 bytes · [format, [cluster id, member id], previous, [record, ...]]

`previous` is the index of the commit before, so a missing note leaves a visible gap.
"""

from typing import NamedTuple
from zlib import crc32

import msgspec

from zraft.errors import DecodeError
from zraft.protocol.entries import pack, read

FORMAT = 1


class Record(NamedTuple):
    """The outcome of an entry that reached the machine, and the machine's digest after it."""

    log_index: int
    term: int
    ok: bool
    result: bytes
    digest: int | None


class Note(NamedTuple):
    """The entries of one commit."""

    owner: tuple[int, int]
    previous: int
    records: list[Record]


_decode = msgspec.msgpack.Decoder(tuple[int, tuple[int, int], int, list[Record]]).decode


def encode_note(note: Note) -> bytes:
    """Return the bytes that the machine stores."""
    body = pack((FORMAT, *note))
    return crc32(body).to_bytes(4) + body


def decode_note(data: bytes) -> Note:
    """Check and decode a note; DecodeError."""
    if type(data) is not bytes or crc32(data[4:]).to_bytes(4) != data[:4]:
        raise DecodeError("a note has a wrong checksum")
    number, owner, previous, records = read(_decode, data[4:], "a note")
    if number > FORMAT:
        raise DecodeError(f"a note has format {number}, from a newer version of zraft")
    return Note(owner, previous, records)
