"""Tables that sort more data than fits into memory, in a scratch file.

A value is written once, and stays where it is. Only the rows that point to the values are sorted:
in runs, which are written in blocks, and merged while they are read.
"""

from __future__ import annotations

import heapq
import os
from collections.abc import Iterator
from typing import IO

import msgspec

RUN_ROWS = 50_000  # sorted in memory at a time
BLOCK_ROWS = 128  # of each run, in memory during a merge

Row = tuple[bytes, int, int]
"""A key, and the offset and size of its value."""

_decode_block = msgspec.msgpack.Decoder(list[Row]).decode


class Spool:
    """An append-only scratch file. Its methods raise OSError."""

    def __init__(self, file: IO[bytes]) -> None:
        """`file` must be empty and buffered."""
        self._file = file
        self._fd = file.fileno()
        self._size_bytes = self._flushed_bytes = 0

    def append(self, data: bytes) -> int:
        """Write at the end, and return the offset."""
        offset = self._size_bytes
        self._size_bytes += self._file.write(data)
        return offset

    def read(self, offset: int, size_bytes: int) -> bytes:
        """Return what was appended at an offset."""
        if offset + size_bytes > self._flushed_bytes:
            self._file.flush()
            self._flushed_bytes = self._size_bytes
        return os.pread(self._fd, size_bytes, offset)


class SortedTable:
    """Takes distinct keys in any order, and yields its rows in key order, as often as needed."""

    def __init__(self, spool: Spool) -> None:
        self._spool = spool
        self._rows: list[Row] = []
        self._runs: list[list[tuple[int, int]]] = []  # the offset and size of each block

    def put(self, key: bytes, value: bytes) -> None:
        """Add a key."""
        self._rows.append((key, self._spool.append(value), len(value)))
        if len(self._rows) >= RUN_ROWS:
            self._write_run()

    def __iter__(self) -> Iterator[Row]:
        return iter(heapq.merge(sorted(self._rows), *map(self._read_run, self._runs)))

    def _write_run(self) -> None:
        rows, self._rows = sorted(self._rows), []
        starts = range(0, len(rows), BLOCK_ROWS)
        blocks = (msgspec.msgpack.encode(rows[start : start + BLOCK_ROWS]) for start in starts)
        self._runs.append([(self._spool.append(block), len(block)) for block in blocks])

    def _read_run(self, blocks: list[tuple[int, int]]) -> Iterator[Row]:
        for offset, size_bytes in blocks:
            yield from _decode_block(self._spool.read(offset, size_bytes))
