"""HPACK with a cache of whole header blocks.

The calls of a connection mostly repeat the same headers, and coding them in Python is a fifth of a
call's cost. A block that leaves HPACK's dynamic table unchanged means the same each time, until
another block changes the table.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from hpack import Decoder, Encoder
from hpack.table import HeaderTable

MAX_BLOCKS = 16
MAX_BLOCK_BYTES = 256


class _Cache(dict[Any, Any]):
    """Results that hold for one state of a dynamic table."""

    def __init__(self, table: HeaderTable) -> None:
        self._table = table
        self._size = self._count = 0
        self._newest: object = None

    def check(self) -> bool:
        """Empty the cache if the table has changed since the last call; return True if not."""
        entries, size = self._table.dynamic_entries, self._table.maxsize
        newest = entries[0] if entries else None  # each insertion makes a new object
        if newest is self._newest and (size, len(entries)) == (self._size, self._count):
            return True
        self._newest, self._size, self._count = newest, size, len(entries)
        self.clear()
        return False

    def keep(self, key: object, result: object, block: bytes) -> None:
        """Remember a result, unless making it has changed the table."""
        if self.check() and len(self) < MAX_BLOCKS and len(block) <= MAX_BLOCK_BYTES:
            self[key] = result


class CachingDecoder(Decoder):
    """Decodes a repeated block only once."""

    def __init__(self) -> None:
        super().__init__()
        self._cache = _Cache(self.header_table)

    def decode(self, data: bytes, raw: bool = False) -> Any:
        """Return the headers in a block."""
        key = bytes(data), raw
        headers = self._cache.get(key)
        if headers is None:
            headers = tuple(super().decode(data, raw))
            self._cache.keep(key, headers, data)
        return headers


class CachingEncoder(Encoder):
    """Encodes repeated headers only once."""

    def __init__(self) -> None:
        super().__init__()
        self._cache = _Cache(self.header_table)

    def encode(self, headers: Iterable[Any], huffman: bool = True) -> bytes:
        """Return the block for headers."""
        key = tuple(headers)
        if self.header_table.resized:  # this block announces the new size
            self._cache.clear()
            return super().encode(key, huffman)
        block: bytes | None = self._cache.get(key)
        if block is None:
            block = super().encode(key, huffman)
            self._cache.keep(key, block, block)
        return block
