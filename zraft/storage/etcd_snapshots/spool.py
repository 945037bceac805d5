"""Tables that sort more data than fits into memory, in a scratch file.

A value is written once, and stays where it is. Only the rows that point to the values are sorted:
in runs, which are written in blocks, and merged while they are read.
"""

import os
from bisect import bisect_left
from collections.abc import Iterable, Iterator
from itertools import accumulate, chain
from operator import itemgetter
from typing import IO

import msgspec

RUN_ROWS = 50_000  # sorted in memory at a time
BLOCK_ROWS = 128  # a merge has up to two blocks for each run in memory

Row = tuple[bytes, int, int]
"""A key, and the offset and size of its value."""

_decode_block = msgspec.msgpack.Decoder(list[Row]).decode
_KEY = itemgetter(0)


class Spool:
    """An append-only scratch file. Its methods raise OSError."""

    def __init__(self, file: IO[bytes]) -> None:
        """`file` must be empty and buffered."""
        self._file = file
        self._fd = file.fileno()
        self._size_bytes = 0

    def append(self, data: bytes) -> int:
        """Write at the end, and return the offset."""
        offset = self._size_bytes
        self._size_bytes += self._file.write(data)
        return offset

    def read(self, rows: Iterable[Row]) -> list[bytes]:
        """Return the values of rows."""
        self._file.flush()
        return [os.pread(self._fd, size_bytes, offset) for _, offset, size_bytes in rows]


class SortedTable:
    """Takes distinct keys in any order, and yields its rows in key order, as often as needed."""

    def __init__(self, spool: Spool) -> None:
        self._spool = spool
        self._rows: list[Row] = []
        self._runs = 0
        self._blocks: list[Row] = []  # of all runs, each under its first key

    def put(self, key: bytes, value: bytes) -> None:
        """Add a key."""
        self.put_all([key], [value])

    def put_all(self, keys: Iterable[bytes], values: list[bytes]) -> None:
        """Add a few keys."""
        sizes = [*map(len, values)]
        offsets = accumulate(sizes[:-1], initial=self._spool.append(b"".join(values)))
        self._rows += zip(keys, offsets, sizes, strict=True)
        if len(self._rows) >= RUN_ROWS:
            self._write_run()

    def __iter__(self) -> Iterator[Row]:
        if self._rows:
            self._write_run()
        return chain.from_iterable(self._merge())

    def _write_run(self) -> None:
        rows, self._rows = sorted(self._rows, key=_KEY), []
        self._runs += 1
        for start in range(0, len(rows), BLOCK_ROWS):
            block = msgspec.msgpack.encode(rows[start : start + BLOCK_ROWS])
            self._blocks.append((rows[start][0], self._spool.append(block), len(block)))

    def _merge(self) -> Iterator[list[Row]]:
        """Sort as many blocks at a time as there are runs, which is faster than a heap of rows."""
        blocks, rows = sorted(self._blocks), list[Row]()
        for start in range(0, len(blocks), self._runs or 1):
            # No unread row comes before the first unread block. At most a block of each run stays.
            done = bisect_left(rows, blocks[start][0], key=_KEY)
            yield rows[:done]
            del rows[:done]
            for block in self._spool.read(blocks[start : start + self._runs]):
                rows += _decode_block(block)
            rows.sort(key=_KEY)
        yield rows
