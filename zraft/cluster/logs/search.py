"""Finds the last log lines that pass some filters, without reading more than necessary."""

import fnmatch
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from typing import NamedTuple

from zraft import clock
from zraft.cluster.logs.blocks import BackwardScan, Block, Head, Selection
from zraft.cluster.logs.files import our_clock, stamp
from zraft.cluster.logs.merge import Line, When
from zraft.cluster.logs.streams import Span, Stream
from zraft.cluster.logs.where import LEVELS, Condition
from zraft.events.catalog import EVENTS
from zraft.events.repeats import REPEATED_EVENTS

WALL_SLACK_NS = 1_000_000_000  # the offset of another host's clock is an estimate

_RANK = {level: rank for rank, level in enumerate(LEVELS)}


class Filters(NamedTuple):
    """Which lines to show. None and empty mean all."""

    level: str = "debug"
    events: tuple[str, ...] = ()
    not_events: tuple[str, ...] = ()
    term: int | None = None
    since_ns: int | None = None
    where: Condition | None = None

    def wants(self, line: Line) -> bool:
        """Return whether the line passes every filter; heartbeats are filtered separately."""
        fields = line.fields
        return (
            self.wants_event(str(fields.get("event")), str(fields.get("level")))
            and self.is_recent(line)
            and (self.term is None or fields.get("term") == self.term)
            and (self.where is None or self.where(fields))
        )

    def wants_event(self, event: str, level: str) -> bool:
        """Return whether lines of this event and level can pass."""
        return (
            _RANK.get(level, 1) >= _RANK[self.level]
            and (not self.events or _matches(event, self.events))
            and not _matches(event, self.not_events)
        )

    def wants_head(self, head: Head) -> bool:
        """Return whether lines with this head can pass. The others need not be parsed."""
        return self.wants_event(head.event, head.level)

    def wants_traces(self) -> bool:
        """Return whether they let any event of the trace pass; it is by far the longest file."""
        return any(
            spec.stream == "trace" and self.wants_event(event, spec.level)
            for event, spec in EVENTS.items()
        )

    def wants_repeats(self) -> bool:
        """Return whether they let an event of the log pass whose long runs go into the trace."""
        return any(self.wants_event(event, EVENTS[event].level) for event in REPEATED_EVENTS)

    def is_recent(self, line: Line) -> bool:
        """Return whether a line was written at `since_ns` or later."""
        if self.since_ns is None:
            return True
        wall_time, asked_ns = _wall_time(self.since_ns)
        # CLOCK_MONOTONIC stops during a suspend, so the wall clock has to agree about the past.
        is_late = line.mono_ns >= asked_ns or str(line.fields.get("ts")) >= wall_time
        return is_late and line.mono_ns >= self.since_ns


@lru_cache(maxsize=1024)
def _matches(event: str, globs: Sequence[str]) -> bool:
    return any(fnmatch.fnmatchcase(event, glob) for glob in globs)


@lru_cache(maxsize=1)
def _wall_time(mono_ns: int) -> tuple[str, int]:
    """Return the earliest wall time of that moment, and when this was computed."""
    return stamp(max(0, mono_ns + our_clock().epoch_ns - WALL_SLACK_NS)), clock.monotonic_ns()


@dataclass(slots=True)
class Matches:
    """The blocks that hold the wanted lines, among others.

    `hidden` counts the heartbeats that pass the filters in other blocks. If the search reached its
    limit, `searched_from` is the line from which on all traces were searched.
    """

    blocks: Selection = field(default_factory=Selection)
    hidden: int = 0
    searched_from: Line | None = None


def search(
    streams: Iterable[Stream],
    filters: Filters,
    *,
    count: int | None,
    heartbeats: bool,
    trace_limit_bytes: int | None = None,
) -> Matches:
    """Find the last `count` lines that pass the filters; with None, all of them.

    Args:
        streams: where to search.
        filters: which lines count.
        count: how many are needed.
        heartbeats: whether heartbeats and their responses count.
        trace_limit_bytes: how much to read of all traces together. Other logs have no limit.
    """
    walk, chooser = BackwardScan(streams), _Chooser(filters, heartbeats)
    wants_traces = filters.wants_traces() or filters.wants_repeats()
    found, trace_bytes = 0, 0
    beyond: list[When] = []  # wanted lines; other streams may still have newer ones
    ends: list[Line] = []  # of the traces that have more than the limit
    for block in walk:
        stream, first = block.stream, block.first
        assert first is not None
        wanted = chooser.choose(block)
        trace_bytes += len(block.data) if stream.is_trace else 0
        is_at_limit = trace_limit_bytes is not None and trace_bytes > trace_limit_bytes
        if not filters.is_recent(first) or (stream.is_trace and not wants_traces):
            walk.leave(stream)
        elif stream.is_trace and is_at_limit and walk.leave(stream):
            ends.append(first)
        if count is None:
            continue
        beyond += wanted
        if (edge := walk.edge) is not None:
            older = [when for when in beyond if when < edge]
            found += len(beyond) - len(older)
            beyond = older
            if found >= count:
                break
    chooser.matches.searched_from = max(ends, key=lambda line: line.when, default=None)
    return chooser.matches


class _Chooser:
    """Decides which blocks to keep. Those of one stream must come newest first."""

    def __init__(self, filters: Filters, heartbeats: bool) -> None:
        self.matches = Matches()
        self._filters = filters
        self._heartbeats = heartbeats
        self._wants_debug = filters.wants_traces()
        self._idle: dict[Stream, tuple[Span, int]] = {}  # the last block, if it was left out

    def choose(self, block: Block) -> list[When]:
        """Keep a block or leave it out; return the times of its lines that will be shown."""
        stream, blocks = block.stream, self.matches.blocks
        is_newest = stream not in blocks  # it orders the other lines, and those that follow
        if stream.is_trace and not (is_newest or self._wants_debug or b'"info"' in block.data):
            return []  # far cheaper than its heads
        later = self._idle.pop(stream, None)
        if not self._heartbeats and not is_newest and block.is_idle:
            hidden = self._count(block)
            self._idle[stream] = block.span, hidden
            self.matches.hidden += hidden
            return []
        if later is not None:  # it may begin with the response to entries in this block
            blocks.keep(stream, later[0])
            self.matches.hidden -= later[1]
        wanted = self._wanted(block)
        if wanted or is_newest or later is not None:
            blocks.keep(stream, block.span)
        if not self._heartbeats:
            wanted = [line for line in wanted if not _may_be_hidden(line)]
        return [line.when for line in wanted]

    def _candidates(self, heads: list[Head]) -> int:
        return sum(n for head, n in Counter(heads).items() if self._filters.wants_head(head))

    def _wanted(self, block: Block) -> list[Line]:
        return list(filter(self._filters.wants, block.lines_with(self._filters.wants_head)))

    def _count(self, block: Block) -> int:
        filters, first = self._filters, block.first
        if filters.where is None and filters.term is None and first and filters.is_recent(first):
            return self._candidates(block.heads)
        return len(self._wanted(block))


def _may_be_hidden(line: Line) -> bool:
    """Return whether `Heartbeats` may match a line; that depends on the lines before it."""
    fields = line.fields
    kind = fields.get("kind")
    return kind == "AppendEntriesResponse" or bool(fields.get("heartbeat", kind == "AppendEntries"))
