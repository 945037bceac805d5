"""The end of the story: which lines to read for it, and which of its rows to show.

Both choices have one purpose: what is frequent must not hide what is rare.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from enum import Enum, auto
from typing import NamedTuple

from zraft.cluster.logs.blocks import BackwardScan, Selection
from zraft.cluster.logs.merge import Line, When
from zraft.cluster.logs.search import Filters
from zraft.cluster.logs.story import (
    COMMIT,
    PIPED_STORY,
    SNAPSHOTS,
    STATES,
    Row,
    StoryFilters,
    is_for_folder,
)
from zraft.cluster.logs.streams import Stream

LINES_PER_ROW = 50
"""How many lines of each event are read from a stream, for each row that is wanted."""
ROUTINE_SHARE = 4
"""The newest routine gets one row in this many, if single votes can make room for it."""
ROUTINE = (COMMIT, "machine.printed", *SNAPSHOTS, "timeouts.")
DELAYS = ("loop.stalled", "storage.sync_slow")
NOTABLE_DELAY_MS = 1000
LANDMARKS = (
    *STATES,
    *("process.", "supervisor.", "node.", "peer.down", "fault.", "member."),
    *("election.", "vote.", "role.", "transfer.", "check_quorum."),
)
"""The prefixes of the events that are news each time. All others may recur at any pace."""
INFO = Filters("info")


class StoryLines(NamedTuple):
    """The blocks with the story's end. `cut` has the oldest line of events that may have more."""

    blocks: Selection
    cut: dict[str, Line]


def find_story(
    story: StoryFilters,
    streams: Iterable[Stream],
    rows: int,
    trace_limit_bytes: int,
    since_ns: int | None = None,
) -> StoryLines:
    """Find the lines of the last `rows` rows, with a limit for each event of each stream."""
    found, walk = StoryLines(Selection(), {}), BackwardScan(streams)
    found.blocks.narrow(is_for_folder)
    counts: Counter[tuple[Stream, str]] = Counter()
    limit = rows * LINES_PER_ROW
    cuts: list[tuple[str, Line]] = []
    for block in walk:
        stream, first = block.stream, block.first
        assert first is not None
        heads = Counter(block.heads)
        wanted = [h for h in heads if story.wants_head(h) and counts[stream, h.event] < limit]
        if wanted or stream not in found.blocks:
            found.blocks.keep(stream, block.span)
        if since_ns is not None and first.mono_ns < since_ns:
            walk.leave(stream)
            continue
        for head in wanted:
            if stream.is_trace or head.role != "pre-candidate" or head.level != "info":
                counts[stream, head.event] += heads[head]  # the first pre-vote dates an outage
        if not stream.is_trace:
            cuts += [(head.event, first) for head in wanted if counts[stream, head.event] >= limit]
            continue
        trace_limit_bytes -= len(block.data)
        if (trace_limit_bytes < 0 or counts[stream, COMMIT] >= limit) and walk.leave(stream):
            cuts.append((COMMIT, first))
    found.cut.update(sorted(cuts, key=lambda cut: cut[1].when))
    return found


def is_beside_story(line: Line) -> bool:
    """Return whether a line has the level info or above, and is no part of a pipe's story."""
    return INFO.wants(line) and not PIPED_STORY.wants(line)


def lines_beside_story(streams: Iterable[Stream], start: When) -> Iterator[Line]:
    """Return those lines from `start` on, without the repetitions that went into the traces."""
    blocks, walk = Selection(), BackwardScan(one for one in streams if not one.is_trace)
    for block in walk:
        blocks.keep(block.stream, block.span)
        if block.first is not None and block.first.when < start:
            walk.leave(block.stream)
    return (line for line in blocks.lines() if line.when >= start and is_beside_story(line))


class _Kind(Enum):
    ROUTINE = auto()
    VOTE = auto()
    CHANGE = auto()
    FAILURE = auto()


def last_rows(rows: Sequence[Row], count: int) -> tuple[list[Row], Row | None]:
    """Return `count` rows, and the newest one that is missing among them.

    These are the last rows, and every failure that would be among those without the routine.
    """
    kinds = _kinds(rows, max(1, count // ROUTINE_SHARE))
    news = [at for at, row in enumerate(rows) if kinds[row] is not _Kind.ROUTINE]
    failures = [at for at in news[::-1][:count] if kinds[rows[at]] is _Kind.FAILURE]
    rows = rows[min([max(0, len(rows) - count), *failures]) :]
    routine = [row for row in rows if kinds[row] is _Kind.ROUTINE]
    votes = [row for row in rows if kinds[row] is _Kind.VOTE]
    older = max(0, len(routine) - count // ROUTINE_SHARE)
    dropped = set([*routine[:older], *votes, *routine[older:]][: max(0, len(rows) - count)])
    newest = next((row for row in reversed(rows) if row in dropped), None)
    return [row for row in rows if row not in dropped], newest


def _is_routine(line: Line, event: str) -> bool:
    if event in DELAYS:
        delay_ms = line.fields.get("late_ms", line.fields.get("elapsed_ms"))
        return isinstance(delay_ms, int | float) and delay_ms < NOTABLE_DELAY_MS
    return event.startswith(ROUTINE) or bool(line.fields.get("replayed"))


def _kinds(rows: Sequence[Row], max_texts: int) -> dict[Row, _Kind]:
    """Classify rows. An event that recurs is routine, but for the newest row of a few texts."""
    kinds: dict[Row, _Kind] = {}
    texts: defaultdict[str, set[str]] = defaultdict(set)
    for row in reversed(rows):
        fields = row.first.fields
        event = str(fields.get("event"))
        is_routine = _is_routine(row.first, event)
        if not is_routine and (fields.get("pre_vote") or not event.startswith(LANDMARKS)):
            text = re.sub(r"\d+", "", str(fields.get("msg")))
            is_routine = text in texts[event] or len(texts[event]) >= max_texts
            texts[event].add(text)
        if is_routine:
            kinds[row] = _Kind.ROUTINE
        elif fields.get("level") in {"warning", "error"} or event == "process.exited":
            kinds[row] = _Kind.FAILURE
        elif event.startswith(("vote.", "election.started")):
            kinds[row] = _Kind.VOTE
        else:
            kinds[row] = _Kind.CHANGE
    return kinds
