"""Prints Raft's story for plain `zraft logs tail`; `zraft.cluster.logs.story` says what it has."""

import heapq
from collections.abc import Iterable, Iterator

from zraft import clock
from zraft.advice import suggest
from zraft.cli.commands.logs.printer import RowWriter, aside, print_for_program, short_name, time_of
from zraft.cli.commands.logs.texts import entries, event_and_text
from zraft.cli.output import Output, join_and
from zraft.cluster.logs.blocks import BEGINNING
from zraft.cluster.logs.files import LogFiles
from zraft.cluster.logs.merge import Line, Merger, When
from zraft.cluster.logs.story import COMMIT, STORY, TAKEN, Folder, Row, StoryFilters
from zraft.cluster.logs.story_tail import find_story, is_beside_story, last_rows, lines_beside_story

ENTRY_KINDS = "sessions, barriers and no-ops are entries too; list: " + suggest(
    "node inspect leader wal"
)
NEW_ROW_WAITS_NS = 300_000_000  # for the equal lines of the other nodes
SEQUEL_WAITS_NS = 5_000_000_000


class StoryPrinter:
    """Prints the end of the story, and then the rows that follow."""

    def __init__(
        self, out: Output, *, width: int, story: StoryFilters = STORY, with_info: bool = False
    ) -> None:
        """`with_info` adds the other events of level info and above, between the rows."""
        self._out = out
        self._rows = RowWriter(out, width)
        self._with_info = with_info
        self._story = story
        self._folder = Folder(story)
        self._waiting: list[Row | Line] = []
        self._due_ns = 0

    def show_last(
        self,
        files: LogFiles,
        count: int,
        *,
        window_ns: int | None,
        trace_limit_bytes: int,
        since_ns: int | None = None,
    ) -> Merger | None:
        """Print the last `count` rows. To follow the files, give the window of a merger.

        Returns that merger, with the newest lines in it: unread lines may sort before them.
        """
        merger = None if window_ns is None else Merger(window_ns)
        settled_ns = clock.monotonic_ns() - (window_ns or 0)

        def settled(lines: Iterable[Line]) -> Iterator[Line]:
            for line in lines:
                if since_ns is not None and line.mono_ns < since_ns:
                    continue
                if merger is None or line.mono_ns <= settled_ns:
                    yield line
                else:
                    merger.add([line])

        streams = files.streams()
        blocks, cut = find_story(self._story, streams, count, trace_limit_bytes, since_ns)
        lines = settled(filter(self._is_for_folder, blocks.lines()))
        if self._out.machine:
            folded = [(line, row) for line in lines if (row := self._folder.fold(line))]
            shown = set(last_rows([row for line, row in folded if row.first is line], count)[0])
            self._print_unfolded(line for line, row in folded if row in shown)
            return merger
        rows, missing = last_rows([*filter(None, map(self._folder.add, lines))], count)
        start = BEGINNING if len(rows) < count else _when(rows[0]) if rows else (settled_ns, "")
        others = settled(lines_beside_story(streams, start)) if self._with_info else ()
        self._print(heapq.merge(rows, others, key=_when))
        if self._out.mode == "plain":
            return merger
        if missing is not None:
            aside(self._out, f"routine until {time_of(missing.last)} is left out: a larger -n")
        known = start if missing is None else missing.last.when
        for event, edge in cut.items():
            if count and known < edge.when:
                what = "commits" if event == COMMIT else f"lines of {event}"
                aside(self._out, f"{what} before {time_of(edge)} are left out: -e {event}")
        if merger is not None or any(row.first.fields.get("event") == COMMIT for row in rows):
            aside(self._out, self._out.render(ENTRY_KINDS))
        aside(self._out, "the main events; all decisions: -l info; single messages too: -l debug")
        return merger

    def follow(self, lines: Iterable[Line]) -> None:
        """Take new lines, and print the rows that have waited long enough for repetitions."""
        if self._out.machine:
            self._print_unfolded(filter(self._story.wants, lines))
            return
        for line in lines:
            if row := self._folder.add(line):
                self._queue(row, SEQUEL_WAITS_NS if row.is_sequel else NEW_ROW_WAITS_NS)
            elif self._with_info and is_beside_story(line):
                self._queue(line, NEW_ROW_WAITS_NS)
        self._print_if_due()

    def _is_for_folder(self, line: Line) -> bool:
        return self._story.wants(line) or line.fields.get("event") == TAKEN

    def _print_unfolded(self, lines: Iterable[Line]) -> None:
        for line in lines:
            print_for_program(self._out, line)
        self._out.stdout.flush()

    def _queue(self, row: Row | Line, wait_ns: int) -> None:
        due_ns = clock.monotonic_ns() + wait_ns
        self._due_ns = min(self._due_ns, due_ns) if self._waiting else due_ns
        self._waiting.append(row)
        self._print_if_due()  # a backlog may be of any length

    def _print_if_due(self) -> None:
        if self._waiting and clock.monotonic_ns() >= self._due_ns:
            self._print(self._waiting)
            self._waiting.clear()

    def _print(self, rows: Iterable[Row | Line]) -> None:
        for row in rows:
            if isinstance(row, Row):
                event, text = event_and_text(row.first.fields)
                text = _commits(row) if event == COMMIT else text + _repetitions(row)
                self._rows.write(row.first, event, text)
            else:
                self._rows.write(row, *event_and_text(row.fields))
        self._folder.close()
        self._out.stdout.flush()


def _when(row: Row | Line) -> When:
    return row.first.when if isinstance(row, Row) else row.when


def _commits(row: Row) -> str:
    old, new = row.first.fields.get("old"), row.last.fields.get("new")
    if not isinstance(old, int) or not isinstance(new, int):
        return event_and_text(row.last.fields)[1]
    until = "" if row.last is row.first else f" (by {_end(row)})"
    return f"committed: a majority has {entries(old + 1, new)} on disk{until}{_writes(row)}"


def _writes(row: Row) -> str:
    """Name the writes of a row. It gives no count, because the trace does not show every write."""
    names = [str(index) for index in row.writes]
    if len(names) <= 1:
        return f"; entry {names[0]} is a client's write" if names else ""
    return f"; clients' writes include entries {join_and(names)}"


def _repetitions(row: Row) -> str:
    """Return who else wrote the line, or how often each node did."""
    times, counts = row.counts.total(), sorted(row.counts.items())
    if times == len(counts):
        others = [short_name(node) for node, _ in counts if node != row.first.node]
        verb = "says" if len(others) == 1 else "say"
        return f" [{join_and(others)} {verb} the same]" if others else ""
    each = ", ".join(f"{count} by {short_name(node)}" for node, count in counts)
    return f" [said {times} times until {_end(row)}{f': {each}' if len(counts) > 1 else ''}]"


def _end(row: Row) -> str:
    return time_of(row.last, after=row.first)
