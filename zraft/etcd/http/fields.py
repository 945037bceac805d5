"""HTTP/2's header fields: their compression (RFC 7541), and their rules (RFC 9113 §8.2, §8.3).

`hpack` encodes, and knows the static table, the integers and the Huffman code. The loop over a
request's fields and its table are ours: those of `hpack` take longer than all the rest of HTTP/2.
"""

import re
from contextlib import suppress
from functools import lru_cache

from hpack import Encoder, HPACKError
from hpack.hpack import decode_integer
from hpack.huffman_table import decode_huffman
from hpack.table import HeaderTable

from zraft.etcd.http.frames import ErrorCode, Http2Error, StreamError

NO_TABLE = b"\x20"
"""Begins our first block: responses use no dynamic table, whatever size the client allows."""

FIELD_BYTES = 32  # what a field counts besides its name and value
CACHED_BYTES = 64  # at most, of a coded value or a whole block
MAX_ENTRY_BYTES = 4 * HeaderTable.DEFAULT_SIZE  # a longer coded string cannot fit into the table

_NAME = re.compile(rb"[!-9;-@\[-~]+")  # visible ASCII without a colon or capitals
_BAD_VALUE = re.compile(rb"[\0\r\n]")
_OF_HTTP1 = {b"connection", b"keep-alive", b"proxy-connection", b"transfer-encoding", b"upgrade"}
_REQUIRED = {b":method", b":scheme", b":path"}

Field = tuple[bytes, bytes]

_STATIC_ENTRIES = [
    (field, FIELD_BYTES + sum(map(len, field))) for field in ((b"", b""), *HeaderTable.STATIC_TABLE)
]


@lru_cache(maxsize=16)
def encode(fields: tuple[Field, ...], status: int | None = None) -> bytes:
    """Return the block for a response's head, or without a status for its trailers.

    It refers to no dynamic table, so it is the same on every connection.
    """
    if status is not None:
        fields = ((b":status", b"%d" % status), *fields)
    never_indexed = [(name, value, True) for name, value in fields]
    return Encoder().encode(never_indexed, huffman=False)


class FieldsTooLargeError(StreamError):
    """A header block is above the limit. The table has followed it nevertheless."""

    def __init__(self) -> None:
        super().__init__("the headers are too large", ErrorCode.ENHANCE_YOUR_CALM)


class _Table:
    """The static and the dynamic table, in one list (RFC 7541 §2.3.3)."""

    def __init__(self) -> None:
        self.entries = [*_STATIC_ENTRIES]
        """Each field and its size, by its index. No field has the index 0."""
        self.changes = 0
        self._max_bytes = self._free_bytes = HeaderTable.DEFAULT_SIZE

    def add(self, name: bytes, value: bytes) -> None:
        size_bytes = FIELD_BYTES + len(name) + len(value)
        self.entries.insert(len(_STATIC_ENTRIES), ((name, value), size_bytes))
        self._evict(self._free_bytes - size_bytes)

    def resize(self, max_bytes: int) -> None:
        self._evict(self._free_bytes + max_bytes - self._max_bytes)
        self._max_bytes = max_bytes

    def _evict(self, free_bytes: int) -> None:
        while free_bytes < 0:
            free_bytes += self.entries.pop()[1]
        self._free_bytes = free_bytes
        self.changes += 1


class FieldDecoder:
    """Decodes the header blocks of one connection. It must see all of them, in order."""

    def __init__(self, max_bytes: int) -> None:
        self._max_bytes = max_bytes
        self._table = _Table()
        self._has_seen_bad_text = False  # then the table may hold it
        self._unskimmed = b""  # the beginning of a field
        self._skip_bytes = 0  # the rest of a value
        self._last_block: bytes | None = None  # if it would give the same fields again
        self._last_fields: list[Field] = []

    def decode(self, block: bytes) -> list[Field]:
        """Return the fields of a block; Http2Error if it is malformed, else StreamError if bad."""
        if block == self._last_block:  # the usual case for a client that sets no deadlines
            return self._last_fields
        self._last_block, changes = None, self._table.changes
        fields: list[Field] = []
        entries, position, end, room_bytes = self._table.entries, 0, len(block), self._max_bytes
        try:
            while position < end:
                first = block[position]
                if 0x80 < first < 0xFF:  # nearly all fields: an index of one byte
                    field, size_bytes = entries[first - 0x80]
                    position += 1
                elif first >= 0x80:
                    index, position = _integer(block, position, 7)
                    if not index:
                        raise HPACKError("no field has the index 0")
                    field, size_bytes = entries[index]
                elif first & 0x60 == 0x20:
                    if fields:
                        raise HPACKError("the table's size comes too late")
                    position = self._resize(block, position)
                    continue
                else:
                    field, position = self._literal(block, position)
                    size_bytes = FIELD_BYTES + len(field[0]) + len(field[1])
                room_bytes -= size_bytes
                if room_bytes < 0:
                    self.skim(block[position:], is_last=True)
                    raise FieldsTooLargeError
                fields.append(field)
        except (HPACKError, IndexError) as error:
            raise _malformed() from error
        if self._has_seen_bad_text and any(_BAD_VALUE.search(b"".join(one)) for one in fields):
            raise StreamError("a header has a line break or a zero byte")
        if changes == self._table.changes and len(block) <= CACHED_BYTES:
            self._last_block, self._last_fields = block, fields
        return fields

    def skim(self, part: bytes, *, is_last: bool) -> None:
        """Take a part of a block that is refused. Only its changes to the table matter."""
        self._last_block = None
        block, position = self._unskimmed + part, self._skip_bytes
        with suppress(HPACKError, IndexError):  # cut short, unless it stays so
            while position < len(block):
                position = self._skim_field(block, position)
        self._unskimmed, self._skip_bytes = block[position:], max(0, position - len(block))
        if len(self._unskimmed) > 2 * MAX_ENTRY_BYTES or (is_last and position != len(block)):
            raise _malformed()

    def _skim_field(self, block: bytes, position: int) -> int:
        """Return where a field ends, which may be beyond these bytes."""
        first = block[position]
        if first & 0x80:
            return _integer(block, position, 7)[1]
        if first & 0x60 == 0x20:
            return self._resize(block, position)
        is_added = first & 0x40
        index, start = _integer(block, position, 6 if is_added else 4)
        if not index:
            name_bytes, start = _integer(block, start, 7)
            start += name_bytes
        value_bytes, start = _integer(block, start, 7)
        if is_added and value_bytes <= MAX_ENTRY_BYTES:
            self._literal(block, position)
        elif is_added:  # an entry that does not fit empties the table (RFC 7541 §4.4)
            self._table.add(b"", bytes(HeaderTable.DEFAULT_SIZE))
        return start + value_bytes

    def _resize(self, block: bytes, position: int) -> int:
        size_bytes, position = _integer(block, position, 5)
        if size_bytes > HeaderTable.DEFAULT_SIZE:
            raise HPACKError("the table's size is too large")
        self._table.resize(size_bytes)
        return position

    def _literal(self, block: bytes, position: int) -> tuple[Field, int]:
        kind = block[position]
        is_added, may_repeat = kind & 0x40, kind < 0x10  # the third kind is for secrets
        index, position = _integer(block, position, 6 if is_added else 4)
        if index:
            name = self._table.entries[index][0][0]
        else:
            name, position = _string(block, position, may_repeat)
        value, position = _string(block, position, may_repeat)
        if _BAD_VALUE.search(value if index else name + value):
            self._has_seen_bad_text = True
        if is_added:
            self._table.add(name, value)
        return (name, value), position


def _malformed() -> Http2Error:
    return Http2Error("a header block is malformed", ErrorCode.COMPRESSION_ERROR)


def _integer(block: bytes, position: int, bits: int) -> tuple[int, int]:
    """Return the integer that begins in the low bits of a byte, and the position after it."""
    most = (1 << bits) - 1
    if (value := block[position] & most) < most:
        return value, position + 1
    if (second := block[position + 1]) < 0x80:
        return most + second, position + 2
    value, size_bytes = decode_integer(block[position : position + 5], bits)
    return value, position + size_bytes


def _string(block: bytes, position: int, may_repeat: bool) -> tuple[bytes, int]:
    """Return a name or a value, and the position after it."""
    size_bytes, start = _integer(block, position, 7)
    coded = block[start : start + size_bytes]
    if len(coded) < size_bytes:
        raise HPACKError("a string is cut short")
    decode = _repeated_text if may_repeat and size_bytes <= CACHED_BYTES else _text
    return decode(coded, block[position] >= 0x80), start + size_bytes


def _text(coded: bytes, is_huffman: bool) -> bytes:
    return decode_huffman(coded) if is_huffman else coded


_repeated_text = lru_cache(maxsize=256)(_text)  # some clients spell the path out in every request


def request_headers(fields: list[Field]) -> dict[bytes, bytes]:
    """Return the fields of a request by their names; StreamError if they break a rule.

    Two are not enforced, since we forward nothing: `:authority` may be invalid, as from etcd's
    older Go clients, and a value may have white space around it.
    """
    headers = dict(fields)
    names = tuple(headers) if len(headers) == len(fields) else tuple(name for name, _ in fields)
    _check_names(names, headers.get(b":method") == b"CONNECT")
    if headers.get(b":path") == b"" or headers.get(b"te", b"trailers").lower() != b"trailers":
        raise StreamError("the path is empty, or `te` is not `trailers`")
    return headers


def check_trailers(fields: list[Field]) -> None:
    """Raise StreamError unless these fields may end a request."""
    _check_regular(tuple(name for name, _ in fields))


@lru_cache(maxsize=16)
def _check_names(names: tuple[bytes, ...], is_connect: bool) -> None:
    count = sum(name.startswith(b":") for name in names)
    pseudo = {*names[:count]}
    wanted = {b":method", b":authority"} if is_connect else _REQUIRED | (pseudo & {b":authority"})
    if pseudo != wanted or len(pseudo) < count:
        raise StreamError("a pseudo-header is missing, unknown, repeated or late")
    _check_regular(names[count:])


def _check_regular(names: tuple[bytes, ...]) -> None:
    if not all(_NAME.fullmatch(name) and name not in _OF_HTTP1 for name in names):
        raise StreamError("a header has a name that HTTP/2 does not allow there")
