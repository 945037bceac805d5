"""A log file and its rotated predecessors as one stream, read in blocks of whole lines.

A stream covers what the files held when it was opened, on this host or another. It holds no data
and no descriptor, so its size costs nothing. Lines that are deleted before they are read are
missing, and `Stream.incomplete` is then set.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from zraft.cluster.logs.merge import Line

TRACE = "trace.jsonl"
STDERR = "err"
BLOCK_BYTES = 64 << 10
MAX_LINE_BYTES = 1 << 20
"""A longer line is read as several. Only foreign text on stderr has such lines."""

Read = Callable[[int, int], bytes]
"""Returns a file's bytes from one offset to another; fewer if the file is gone."""


class Span(NamedTuple):
    """A part of one file that begins and ends with a line."""

    read: Read
    start: int
    end: int


@dataclass(eq=False, slots=True)
class Stream:
    """The lines of one log. `files` are newest first; `parse` returns the lines in their bytes."""

    node: str
    name: str
    files: Sequence[Span]
    parse: Callable[[bytes], list[Line]]
    incomplete: bool = False

    @property
    def is_trace(self) -> bool:
        """Whether this is a trace, which is far longer than the other logs."""
        return self.name == TRACE

    def read(self, span: Span) -> bytes:
        """Return the bytes of a span; nothing if they are gone."""
        data = span.read(span.start, span.end)
        if len(data) == span.end - span.start:
            return data
        self.incomplete = True
        return b""

    def backwards(self) -> Iterator[tuple[Span, bytes]]:
        """Yield all blocks, newest first."""
        for file in self.files:
            end, size = file.end, BLOCK_BYTES
            while end > file.start:
                start = max(file.start, end - size)
                data = self.read(Span(file.read, start, end))
                if not data:
                    return
                first = 0 if start == file.start else data.find(b"\n", 0, -1) + 1
                if start > file.start and not first and size < MAX_LINE_BYTES:
                    size *= 2
                    continue
                yield Span(file.read, start + first, end), data[first:]
                end, size = start + first, BLOCK_BYTES

    def tail(self, budget_bytes: int) -> tuple[list[Line], bool]:
        """Return the last lines that fit into a budget, and whether these are all."""
        blocks: list[bytes] = []
        whole = True
        for _, data in self.backwards():
            if len(data) > budget_bytes:
                blocks.append(data[len(data) - budget_bytes - 1 :].partition(b"\n")[2])
                whole = False
                break
            blocks.append(data)
            budget_bytes -= len(data)
        return [line for data in reversed(blocks) for line in self.parse(data)], whole


def end_of_lines(read: Read, start: int, size: int) -> int:
    """Return where the last complete line of a growing file ends."""
    for length in (1 << 10, MAX_LINE_BYTES):
        first = max(start, size - length)
        last = read(first, size).rfind(b"\n")
        if last >= 0 or first == start:
            return first + last + 1
    return size
