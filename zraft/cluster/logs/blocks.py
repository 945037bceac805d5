"""Reads logs of any length in bounded memory, in two passes.

The first pass walks back from the ends of all streams, block by block, and keeps only the positions
of the blocks that it wants. The second reads those again, oldest first, and merges their lines.
Parsing a line costs several times as much as decoding its head (`Block.heads`), and most blocks are
never parsed.
"""

import heapq
from collections.abc import Callable, Iterable, Iterator
from functools import cached_property
from itertools import compress
from typing import Any

import msgspec

from zraft.cluster.logs.files import LogFiles
from zraft.cluster.logs.merge import GIVE_UP_NS, Line, Merger, When
from zraft.cluster.logs.streams import STDERR, Span, Stream

HELD_LINES = 10_000
"""How many lines may wait for their order; each takes about 2.5 KB."""
BEGINNING: When = (-(1 << 80), "")


class Head(msgspec.Struct, frozen=True, gc=False):
    """The fields of a line that tell whether it may be of interest."""

    event: str
    level: str = ""
    kind: str = ""
    heartbeat: bool = False
    role: str = ""

    @property
    def may_be_heartbeat(self) -> bool:
        """Whether it is a heartbeat or a response, whose line does not name its request."""
        return self.heartbeat or self.kind == "AppendEntriesResponse"


_decode_heads = msgspec.json.Decoder(Head).decode_lines


class Block:
    """Consecutive lines of one stream."""

    def __init__(self, stream: Stream, span: Span, data: bytes) -> None:
        self.stream = stream
        self.span = span
        self.data = data

    @cached_property
    def lines(self) -> list[Line]:
        """Its lines."""
        return self.stream.parse(self.data)

    @cached_property
    def first(self) -> Line | None:
        """Its first line that has a time of its own, or else its first line."""
        some = self.stream.parse(self.data[: self.data.find(b"\n") + 1])
        if some and "seq" in some[0].fields:
            return some[0]
        timed = (line for line in self.lines if "seq" in line.fields)
        return next(timed, self.lines[0] if self.lines else None)

    @cached_property
    def heads(self) -> list[Head]:
        """The heads of its lines."""
        try:
            if self.stream.name != STDERR:
                return _decode_heads(self.data)
        except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
            pass  # a torn line
        return [_head_of(line.fields) for line in self.lines]

    def lines_with(self, wants: Callable[[Head], bool]) -> list[Line]:
        """Return the lines whose heads are wanted. Of a block of events, only those are parsed."""
        heads, texts = self.heads, self.data.splitlines(keepends=True)
        if "lines" in vars(self) or len(heads) != len(texts):
            return [line for line in self.lines if wants(_head_of(line.fields))]
        wanted = set(filter(wants, set(heads)))
        return self.stream.parse(b"".join(compress(texts, map(wanted.__contains__, heads))))

    @cached_property
    def is_idle(self) -> bool:
        """Whether it holds only heartbeats and responses."""
        return self.stream.is_trace and all(head.may_be_heartbeat for head in set(self.heads))


def _head_of(fields: dict[str, Any]) -> Head:
    names = ("event", "level", "kind", "role")
    event, level, kind, role = (str(fields.get(name, "")) for name in names)
    return Head(event, level, kind, fields.get("heartbeat") is True, role)


class BackwardScan:
    """The first pass: yields the blocks of all streams, back in time."""

    def __init__(self, streams: Iterable[Stream]) -> None:
        self._blocks = {stream: stream.backwards() for stream in streams}
        self._reached: dict[Stream, When] = {}

    def __iter__(self) -> Iterator[Block]:
        for stream in [*self._blocks]:
            yield from self._next(stream)
        while self._blocks:
            yield from self._next(max(self._blocks, key=self._reached.__getitem__))

    @property
    def edge(self) -> When | None:
        """The time from which all remaining streams are read; None until each was read once."""
        if not self._blocks.keys() <= self._reached.keys():
            return None
        return max((self._reached[stream] for stream in self._blocks), default=BEGINNING)

    def leave(self, stream: Stream) -> bool:
        """Read no further in a stream; return whether it has older lines."""
        return next(self._blocks.pop(stream, iter(())), None) is not None

    def _next(self, stream: Stream) -> Iterator[Block]:
        for span, data in self._blocks.get(stream, ()):
            block = Block(stream, span, data)
            if block.first is not None:
                self._reached[stream] = block.first.when
                yield block
                return
        self._blocks.pop(stream, None)


class Selection:
    """The blocks that a walk has kept, and the second pass over them."""

    def __init__(self) -> None:
        self._spans: dict[Stream, list[Span]] = {}
        self._wants: Callable[[Head], bool] | None = None

    def __contains__(self, stream: Stream) -> bool:
        return stream in self._spans

    def keep(self, stream: Stream, span: Span) -> None:
        """Add a block that is older than the others of its stream."""
        self._spans.setdefault(stream, []).append(span)

    def narrow(self, wants: Callable[[Head], bool]) -> None:
        """Read only the lines with these heads. Without the messages, only time orders them."""
        self._wants = wants

    def lines(self, skip: Callable[[Block], bool] | None = None) -> Iterator[Line]:
        """Yield all lines in merged order, but none of the blocks to `skip`."""
        merger = Merger()
        yield from self.lines_through(merger, skip)
        yield from merger.drain()

    def lines_through(
        self, merger: Merger, skip: Callable[[Block], bool] | None = None
    ) -> Iterator[Line]:
        """Yield lines in merged order; the last ones stay in `merger`, which newer ones follow."""
        streams = [self._forwards(stream, skip) for stream in self._spans]
        reached = [(BEGINNING, number) for number in range(len(streams))]
        while reached:
            edge, number = heapq.heappop(reached)
            yield from _release(merger, edge)
            if lines := next(streams[number], None):
                merger.add(lines)
                heapq.heappush(reached, (lines[-1].when, number))

    def _forwards(
        self, stream: Stream, skip: Callable[[Block], bool] | None
    ) -> Iterator[list[Line]]:
        for span in reversed(self._spans[stream]):
            block = Block(stream, span, stream.read(span))
            if skip is not None and skip(block):
                continue
            if lines := block.lines if self._wants is None else block.lines_with(self._wants):
                yield lines


def _release(merger: Merger, edge: When) -> Iterator[Line]:
    """Yield the lines that no unread line precedes; all streams were read up to `edge`."""
    mono_ns, node = edge
    # A send may be logged after its receive, so the last second waits, as far as memory allows.
    yield from merger.before((mono_ns - GIVE_UP_NS, node))
    if len(merger) > HELD_LINES:
        yield from merger.before(edge)
    if len(merger) > HELD_LINES:
        yield from merger.drain()


def read_new(files: LogFiles, merger: Merger) -> Iterator[Line]:
    """Add new lines to `merger`. If there are many, yield all but the last ones on the way."""
    if files.is_behind():
        backlog = Selection()
        for stream in files.unread_streams():
            for span, _ in stream.backwards():
                backlog.keep(stream, span)
        yield from backlog.lines_through(merger)
    merger.add(files.read_new())
