"""Log lines as `zraft logs` prints them, with heartbeats folded into a count."""

from collections import deque
from collections.abc import Iterable, Iterator
from datetime import UTC, date, datetime
from itertools import islice

from zraft import clock
from zraft.cli.commands.logs.texts import event_and_text
from zraft.cli.output import Output
from zraft.cluster.logs.blocks import HELD_LINES
from zraft.cluster.logs.files import SUPERVISOR, LogFiles
from zraft.cluster.logs.heartbeats import HeartbeatClassifier
from zraft.cluster.logs.merge import Line, Merger
from zraft.cluster.logs.search import Filters, Matches, search
from zraft.cluster.logs.story import own_term
from zraft.text import escape_controls_in_json

FOLD_EVERY_NS = 5_000_000_000
EVENT_WIDTH = 20
NARROW = 100
"""On a terminal with fewer columns, a message begins right after its event, and wraps under it."""

_ROLES = {"follower": "FOLL", "pre-candidate": "PREC", "candidate": "CAND", "leader": "LEAD"}
_ROLE_STYLES = {"leader": "bold green", "candidate": "bold yellow", "pre-candidate": "yellow"}
_LEVEL_STYLES = {"warning": "yellow", "error": "red", "debug": "dim"}


class LogPrinter:
    """Prints the log lines that pass the filters, and counts the heartbeats that it hides."""

    def __init__(self, out: Output, filters: Filters, *, heartbeats: bool, width: int) -> None:
        self._out = out
        self._filters = filters
        self._heartbeats = heartbeats
        self._rows = RowWriter(out, width)
        self._beats = HeartbeatClassifier()
        self._hidden = 0
        self._folded_ns = 0

    def select(self, lines: Iterable[Line]) -> Iterator[Line]:
        """Yield the lines to show, and count the heartbeats among the others."""
        for line in lines:
            beat = self._beats.is_one(line)
            if not self._filters.wants(line):
                continue
            if beat and not self._heartbeats:
                self._hidden += 1
            else:
                yield line

    def show_last(
        self,
        files: LogFiles,
        count: int | None,
        *,
        merger: Merger | None = None,
        trace_limit_bytes: int | None = None,
    ) -> Matches:
        """Print the last `count` lines of the files, or all lines if it is None.

        With a `merger`, the newest lines stay in it, because unread lines may sort before them.
        """
        matches = search(
            files.streams(),
            self._filters,
            count=count,
            heartbeats=self._heartbeats,
            trace_limit_bytes=trace_limit_bytes,
        )
        surplus = 0
        if count is not None and count > HELD_LINES:  # too many to hold: count them first
            surplus = max(0, sum(1 for _ in self.select(matches.blocks.lines())) - count)
        self._beats, self._hidden = HeartbeatClassifier(), matches.hidden
        lines = matches.blocks.lines() if merger is None else until_now(matches, merger)
        wanted = islice(self.select(lines), surplus, None)
        is_few = count is not None and count <= HELD_LINES
        self.show(deque(wanted, count) if is_few else wanted)
        return matches

    def show(self, lines: Iterable[Line]) -> None:
        """Print lines."""
        for line in lines:
            if self._out.machine:
                print_for_program(self._out, line)
            else:
                self._rows.write(line, *event_and_text(line.fields))
        self._out.stdout.flush()

    def follow(self, lines: Iterable[Line]) -> None:
        """Print the wanted ones of new lines, and now and then the count of hidden heartbeats."""

        def with_counts() -> Iterator[Line]:
            for line in self.select(lines):
                if clock.monotonic_ns() - self._folded_ns > FOLD_EVERY_NS:
                    self.fold()
                    self._folded_ns = clock.monotonic_ns()
                yield line

        self.show(with_counts())

    def fold(self) -> None:
        """Print the count of hidden heartbeats, unless a program reads the output."""
        if self._hidden and not self._out.machine and self._out.mode != "plain":
            aside(self._out, f"{self._hidden} heartbeats hidden (show: --heartbeats)")
        self._hidden = 0


def print_for_program(out: Output, line: Line) -> None:
    """Print a line as its process has logged it, or its `--field`."""
    if out.field is not None:
        value = line.fields.get(out.field)
        out.value("" if value is None else str(value))
    else:
        text = line.raw.decode("utf-8", "replace")
        out.value(escape_controls_in_json(text) if out.is_terminal else text)


class RowWriter:
    """Writes lines as rows, and tells their day unless all are of today."""

    def __init__(self, out: Output, width: int) -> None:
        self._out = out
        self._width = width
        self._day = current_day()  # of the last row

    def write(self, line: Line, event: str, text: str) -> None:
        """Write one row. A pipe gets no further one, because programs count and cut them."""
        out, day = self._out, local_day(line)
        indent = len("00:00:00.000  LEAD t123 ") + self._width
        if 0 < out.width < NARROW:
            event += " "
        else:
            event = event.ljust(EVENT_WIDTH)
            indent += EVENT_WIDTH + 1
        row = _columns(out, line, self._width, event, text)
        if day is not None and out.mode != "plain":
            if out.is_terminal and day != self._day:
                aside(out, f"{day:%A}, {day}{' (today)' if day == current_day() else ''}")
            elif not out.is_terminal and day < current_day():
                row += f" · {day}"
            self._day = day
        out.paragraph(row, indent=indent)


def _columns(out: Output, line: Line, width: int, event: str, text: str) -> str:
    """Return the time, the node, its role and its own term, followed by an event and a text."""
    role, level = str(line.fields.get("role") or ""), str(line.fields.get("level"))
    term = own_term(line)
    return " ".join(
        (
            out.paint(local_time(str(line.fields.get("ts", ""))), "dim"),
            f"{short_name(line.node):<{width}}",
            out.paint(f"{_ROLES.get(role, role[:4].upper()):<4}", _ROLE_STYLES.get(role, "")),
            f"{'' if term is None else f't{term}':<4}",
            out.paint(event, "red" if level == "error" else "cyan"),
            out.paint(text, _LEVEL_STYLES.get(level, "")),
        )
    ).rstrip()


def aside(out: Output, text: str) -> None:
    """Print a remark between the lines, about those that are not shown."""
    out.paragraph(" " * 13 + out.paint(f"── {text} ──", "dim"), indent=16)
    out.stdout.flush()


def until_now(matches: Matches, merger: Merger) -> Iterator[Line]:
    """Yield the lines of a search, except for those that new lines may still precede."""
    yield from matches.blocks.lines_through(merger)
    yield from merger.ready(clock.monotonic_ns())


def local_time(ts: str) -> str:
    """Return the local time of day of a timestamp, in milliseconds."""
    try:
        moment = datetime.fromisoformat(ts).astimezone()
    except ValueError, OverflowError:
        return f"{ts[:12]:<12}"
    return f"{moment:%H:%M:%S}.{moment.microsecond // 1000:03d}"


def local_day(line: Line) -> date | None:
    """Return the local date of a line, if it has a valid one."""
    try:
        return datetime.fromisoformat(str(line.fields.get("ts"))).astimezone().date()
    except ValueError, OverflowError:
        return None


def current_day() -> date:
    """Return the local date."""
    return datetime.fromtimestamp(clock.wall_time_ns() / 1e9, UTC).astimezone().date()


def time_of(line: Line, *, after: Line | None = None) -> str:
    """Return a line's time for a sentence; with its date, unless the reader would assume that."""
    day, time = local_day(line), local_time(str(line.fields.get("ts", "")))
    assumed = current_day() if after is None else local_day(after)
    return time if day in {None, assumed} else f"{day} {time}"


def short_name(node: str) -> str:
    """Return a name that keeps the columns narrow."""
    return "sup" if node == SUPERVISOR else node


def name_width(nodes: Iterable[str]) -> int:
    """Return the width of the column that names the process."""
    return max(len(short_name(name)) for name in (*nodes, SUPERVISOR))
