"""Responses that are too long for one message in memory, and for one step of the loop.

Their long fields are kept in protobuf's encoding, in blocks of about a page. A repeated field may
stand anywhere in its message, so a response is its other fields followed by those blocks.
"""

from collections import deque
from collections.abc import Iterator
from mmap import MAP_PRIVATE, PAGESIZE, mmap
from typing import NamedTuple

from zraft.config import MIB
from zraft.etcd.rpc.messages import Message

HEAP_BYTES = 4 * MIB  # of a listing; its further blocks are mapped
LEAST_MAPPED_BYTES = 4 * PAGESIZE  # of a block, which wastes the rest of its last page

_LENGTH_DELIMITED = 2  # a wire type


class Listing:
    """The values of a repeated field. Reading them frees them."""

    def __init__(self, kind: Message, field: str) -> None:
        """`kind`: the class of the message that has the field."""
        self.kind = kind
        self.field = field
        self.count = self.size_bytes = 0
        self._blocks: deque[bytes | mmap] = deque()

    def add(self, block: Message) -> None:
        """Append the values in a message of its kind, which has no other field."""
        if count := len(getattr(block, self.field)):
            data = block.SerializeToString()
            is_mapped = self.size_bytes >= HEAP_BYTES and len(data) >= LEAST_MAPPED_BYTES
            self._blocks.append(_mapped(data) if is_mapped else data)
            self.count += count
            self.size_bytes += len(data)

    def take_encoded(self) -> Iterator[bytes]:
        """Yield the blocks as they were encoded."""
        while self._blocks:
            yield bytes(self._blocks.popleft())

    def take_messages(self) -> Iterator[Message]:
        """Yield the blocks as they were added."""
        return map(self.kind.FromString, self.take_encoded())


def _mapped(data: bytes) -> mmap:
    """Return a copy whose memory goes back to the kernel as soon as it is freed.

    malloc gives back only the top of its heap. So it would hold a list until its last block is
    sent, and then release all of it in one call, which stops the loop for 80 ms per gigabyte.
    """
    copy = mmap(-1, len(data), MAP_PRIVATE)
    copy.write(data)
    return copy


class LongResponse(NamedTuple):
    """A message, and the content of one more field: a listing, or messages that may be long.

    The content is never empty.
    """

    head: Message
    field: str
    content: Listing | list[Message | LongResponse]

    @property
    def only_part(self) -> Message:
        """The message in its field, which must have just one."""
        assert isinstance(self.content, list)
        [part] = self.content
        return part


def encoded_bytes(response: Message | LongResponse) -> int:
    """Return the length of a response in protobuf's encoding."""
    if not isinstance(response, LongResponse):
        return int(response.ByteSize())
    head_bytes: int = response.head.ByteSize()
    if isinstance(response.content, Listing):
        return head_bytes + response.content.size_bytes
    sizes = map(encoded_bytes, response.content)
    return head_bytes + sum(len(_prefix(response, size)) + size for size in sizes)


def encoded_parts(response: Message | LongResponse) -> Iterator[bytes]:
    """Yield a response in protobuf's encoding, once."""
    if not isinstance(response, LongResponse):
        yield response.SerializeToString()
        return
    yield response.head.SerializeToString()
    if isinstance(response.content, Listing):
        yield from response.content.take_encoded()
        return
    for inner in response.content:
        yield _prefix(response, encoded_bytes(inner))
        yield from encoded_parts(inner)


def _prefix(response: LongResponse, size_bytes: int) -> bytes:
    number = response.head.DESCRIPTOR.fields_by_name[response.field].number
    return _varint(number << 3 | _LENGTH_DELIMITED) + _varint(size_bytes)


def _varint(number: int) -> bytes:
    digits = bytearray()
    while number > 0x7F:
        digits.append(number & 0x7F | 0x80)
        number >>= 7
    digits.append(number)
    return bytes(digits)
