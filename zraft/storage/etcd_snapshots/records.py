"""The protocol buffers in etcd's buckets, so that reading a snapshot needs no extra."""

from functools import lru_cache

from zraft.errors import DecodeError
from zraft.storage.etcd_snapshots import layout

_NUMBER, _BYTES = 0, 2  # wire types
_FIXED_BYTES = {1: 8, 5: 4}  # by wire type
_CREATED, _MODIFIED = bytes([layout.CREATE_REVISION << 3]), bytes([layout.MOD_REVISION << 3])
_OCTETS = [bytes([number]) for number in range(256)]
_MASK = (1 << 64) - 1


def decode_fields(message: bytes) -> tuple[dict[int, int], dict[int, slice]]:
    """Return a message's numbers, without a sign, and where its byte strings are; by field.

    Raises:
        DecodeError: it is not a protocol buffer.
    """
    numbers: dict[int, int] = {}
    strings: dict[int, slice] = {}
    at, end = 0, len(message)
    while at < end:
        # A restore reads every field of every key, and nearly all tags have one byte.
        tag, at = (message[at], at + 1) if message[at] < 0x80 else _varint(message, at)
        field, wire_type = tag >> 3, tag & 7
        if field and wire_type == _NUMBER:
            numbers[field], at = _varint(message, at)
        elif field and wire_type == _BYTES:
            length, start = _varint(message, at)
            at = start + length
            strings[field] = slice(start, at)
        elif field and wire_type in _FIXED_BYTES:
            at += _FIXED_BYTES[wire_type]
        else:
            raise DecodeError("a field has an invalid tag")
    if at > end:
        raise DecodeError("a field is longer than its record")
    return numbers, strings


def repeated_field(message: bytes, field: int) -> list[bytes]:
    """Return all values of a field, in a message that has only byte strings; DecodeError."""
    values, at = [], 0
    while at < len(message):
        tag, at = _varint(message, at)
        length, start = _varint(message, at)
        at = start + length
        if tag & 7 != _BYTES or at > len(message):
            raise DecodeError("a field is no byte string")
        if tag >> 3 == field:
            values.append(message[start:at])
    return values


def _varint(message: bytes, at: int) -> tuple[int, int]:
    """Return the number at a position, and the position after it."""
    number = shift = 0
    for byte in message[at : at + 10]:
        if byte < 0x80:
            return (number | byte << shift) & _MASK, at + shift // 7 + 1
        number |= (byte & 0x7F) << shift
        shift += 7
    raise DecodeError("a number has no end")


def bytes_field(field: int, data: bytes) -> bytes:
    """Encode a byte string, unless it is empty."""
    return _tagged(field << 3 | _BYTES, len(data)) + data if data else b""


def number_field(field: int, number: int) -> bytes:
    """Encode a number, unless it is 0."""
    return _tagged(field << 3, number) if number else b""


def encode_key_value(
    key: bytes, value: bytes, created: int, modified: int, version: int, lease: int
) -> bytes:
    """Encode an mvccpb.KeyValue. An export does this for every key."""
    head, middle, tail = _framing(len(key), version, len(value), lease)
    first = _to_varint(created)
    last = first if modified == created else _to_varint(modified)
    return b"".join((head, key, _CREATED, first, _MODIFIED, last, middle, value, tail))


@lru_cache(maxsize=4_096)  # most keys differ only in their revisions
def _framing(key_bytes: int, version: int, value_bytes: int, lease: int) -> tuple[bytes, ...]:
    """Return what precedes the key, what precedes the value, and what follows it."""
    length = _tagged(layout.VALUE << 3 | _BYTES, value_bytes) if value_bytes else b""
    return (
        _tagged(layout.KEY << 3 | _BYTES, key_bytes),
        number_field(layout.KEY_VERSION, version) + length,
        number_field(layout.LEASE, lease),
    )


def _tagged(tag: int, number: int) -> bytes:
    """Return a tag of one byte, and a number."""
    return b"%c%b" % (tag, _to_varint(number))


def _to_varint(number: int) -> bytes:
    encoded = b""
    while number > 0x7F:
        encoded += _OCTETS[number & 0x7F | 0x80]
        number >>= 7
    return encoded + _OCTETS[number]
