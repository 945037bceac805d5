"""Finds the log lines about one request, and those around them."""

from collections.abc import Iterable, Iterator, Sequence

from zraft import clock
from zraft.cluster.logs.blocks import HELD_LINES, BackwardScan, Block, Selection
from zraft.cluster.logs.files import LogFiles
from zraft.cluster.logs.merge import Line, Merger
from zraft.cluster.logs.request_trace import AROUND_NS, is_decided
from zraft.cluster.logs.streams import Span, Stream
from zraft.text import join_and

LineTime = tuple[bool, int]
"""A line's sort key: whether it is from this boot (each boot has its own clock), and its time."""


def find_request(files: LogFiles, request: str) -> RequestSearch:
    """Search the logs, once the last lines of a recent request have reached them."""
    _wait_until_written(files, request)
    return RequestSearch(files.streams(), request)


def _wait_until_written(files: LogFiles, request: str) -> None:
    """Wait until the files have the lines of this moment, or those around the request's answer."""
    window_ns = files.window_ns
    complete_ns = clock.monotonic_ns() + window_ns
    while True:
        began_ns = clock.monotonic_ns()
        own = RequestSearch(files.streams(), request, since_ns=began_ns - AROUND_NS).own
        if any(line.fields.get("event") == "request.answered" for line in own):
            latest_ns = max(0 if line.old else line.mono_ns for line in own)
            if latest_ns > clock.monotonic_ns() + window_ns:  # by the clock of another machine
                return
            complete_ns = latest_ns + window_ns
        if began_ns >= complete_ns:
            return
        clock.pause((complete_ns - began_ns) / 1e6)


class RequestSearch:
    """Searches the logs backwards to the start of a request, or to their start if it is absent.

    `own` holds the lines that name the request. `oldest` and `newest` hold the first and the last
    line that was read of each trace.
    """

    def __init__(
        self, streams: Iterable[Stream], request: str, since_ns: int | None = None
    ) -> None:
        self.oldest: dict[str, Line] = {}
        self.newest: list[Line] = []
        self._busy: set[str] = set()
        self._blocks: list[tuple[Stream, Span, LineTime]] = []
        own: list[Line] = []
        begin = None if since_ns is None else (True, since_ns)
        walk, spelled = BackwardScan(streams), f'"{request}"'.encode()
        for block in walk:
            stream, first = block.stream, block.first
            assert first is not None
            self._blocks.append((stream, block.span, line_time(first)))
            if stream.is_trace:
                if stream.node not in self.oldest:
                    self.newest.append(block.lines[-1])
                self.oldest[stream.node] = first
            if spelled in block.data and len(own) < HELD_LINES:
                own += [line for line in block.lines if line.fields.get("request") == request]
                begin = _begin(own) if own else begin
            if begin is not None and line_time(first) < begin:
                walk.leave(stream)
        merger = Merger()
        merger.add(own)
        self.own = merger.drain()

    def lines(self) -> Iterator[Line]:
        """Yield the lines that may concern the request, in merged order."""
        begin, (is_current, last_ns) = _begin(self.own), max(map(line_time, self.own))
        first, end = min(map(line_time, self.own)), (is_current, last_ns + AROUND_NS)
        is_over = is_decided(self.own)
        blocks = Selection()
        for stream, span, began in self._blocks:
            if began <= end or not is_over:
                blocks.keep(stream, span)

        def is_irrelevant(block: Block) -> bool:
            return block.is_idle and block.first is not None and line_time(block.first) > end

        for line in blocks.lines(is_irrelevant):
            if line.fields.get("event") == "trace.suppressed" and first <= line_time(line) <= end:
                self._busy.add(line.node)
            if line_time(line) >= begin:
                yield line

    def gaps(self) -> Iterator[str]:
        """Yield the reasons why `lines` may be incomplete."""
        first = min(map(line_time, self.own))
        if late := sorted(node for node, line in self.oldest.items() if line_time(line) > first):
            yield f"the traces of {join_and(late)} do not reach back so far"
        if self._busy:
            yield f"{join_and(sorted(self._busy))} had more to trace than logging.trace allows"


def _begin(own: Sequence[Line]) -> LineTime:
    """Return the start of a request's time window, from the lines that name it."""
    taken_ns = (line.mono_ns - line.fields.get("elapsed_ms", 0) * 1_000_000 for line in own)
    return not own[0].old, min(taken_ns) - AROUND_NS


def line_time(line: Line) -> LineTime:
    """Return a line's sort key."""
    return not line.old, line.mono_ns
