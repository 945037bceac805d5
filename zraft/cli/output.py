"""Command output: data to stdout; messages, progress and hints to stderr.

Each call of the program has one `Output`, which chooses the format once: a table for people,
tab-separated lines (`-o plain`), one JSON document (`--json`), or one field of that document
(`--field a.b`). `--no-color`, NO_COLOR, FORCE_COLOR, TERM=dumb and the terminal decide about
colour, in this order.

All text is escaped here, by `displayed`, so commands pass users' text on as it is. Only
`Output.value` writes exact text, and only into a pipe.
"""

import io
import os
import re
import select
import signal
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import cached_property
from itertools import islice
from typing import Any, Literal, TextIO

lazy from rich.cells import cell_len

from zraft import clock
from zraft.advice import Advisor, Text
from zraft.cli.held_warnings import HeldWarnings
from zraft.errors import ControlError
from zraft.protocol.results import Result, to_json
from zraft.text import escape_controls
from zraft.text import join_and as join_and  # noqa: PLC0414
from zraft.text import plural as plural  # noqa: PLC0414
from zraft.text import printable as printable  # noqa: PLC0414  # commands take it from here

Mode = Literal["table", "wide", "json", "plain"]
MODES: tuple[Mode, ...] = ("table", "wide", "json", "plain")

Cell = str | tuple[str, str]
"""A text, or a text and a style."""

PROGRESS_AFTER_S = 1.0
PROGRESS_EVERY_S = 0.5
LINES_PER_WRITE = 32  # even long ones stay in the processor's cache
MAX_ALIGNED_WIDTH = 120
"""A wider cell is written whole, but does not make every other row as wide."""

_STYLE_MARK = os.urandom(8).hex()
"""Stands for `ESC [` in painted text until that is written. A user's text cannot contain it."""
_STYLE = rf"{_STYLE_MARK}[\d;]+m"
_WORD = r"( *)(zraft [a-z-](?:'[^']*'|.)*?(?:[,;.](?= )|(?=  | ──|$))|[^ ]+)"
"""What stays on one line. That includes a suggested command, so that it can be copied."""

_SGR = {
    "bold": "1",
    "dim": "2",
    "red": "31",
    "green": "32",
    "yellow": "33",
    "blue": "34",
    "magenta": "35",
    "cyan": "36",
    "bold red": "1;31",
    "bold green": "1;32",
    "bold yellow": "1;33",
}


def wants_color(stream: TextIO, environ: Mapping[str, str], *, no_color: bool) -> bool:
    """Return whether to colour what is written to `stream`."""
    if no_color or environ.get("NO_COLOR"):
        return False
    forced = environ.get("FORCE_COLOR")
    if forced:
        return forced != "0"
    return environ.get("TERM") != "dumb" and stream.isatty()


def displayed(text: str, *, keeps_lines: bool = False) -> str:
    """Return text in which no control character takes effect, except for `Output.paint`'s."""
    return escape_controls(text, keeps_lines=keeps_lines).replace(_STYLE_MARK, "\x1b[")


def document_of(schema: str, /, **fields: object) -> dict[str, Any]:
    """Return the JSON of a command that has no `Result`. A field may set `ok` to false."""
    return {"schema": schema, "ok": True, **fields}


class Output:
    """The output streams and the output format of one invocation."""

    def __init__(
        self,
        *,
        stdout: TextIO,
        stderr: TextIO,
        environ: Mapping[str, str],
        mode: Mode = "table",
        field: str | None = None,
        quiet: bool = False,
        no_color: bool = False,
        advisor: Advisor = Advisor(),
    ) -> None:
        self.render = advisor.render
        self.stdout = stdout
        self.stderr = stderr
        self.mode: Mode = mode
        self.field = field
        self.quiet = quiet
        self.color = wants_color(stdout, environ, no_color=no_color)
        self.color_err = wants_color(stderr, environ, no_color=no_color)
        self.interactive = stderr.isatty() and environ.get("TERM") != "dumb"
        self.held_warnings = HeldWarnings(self._write_warning)  # also if stdout is broken
        self._progress = ""
        self._progress_shown = False
        self._started_ms = 0
        if mode == "json" and isinstance(stdout, io.TextIOWrapper):
            # JSON is UTF-8 in any locale. Python's escapes for other encodings are not valid in it.
            stdout.reconfigure(encoding="utf-8", errors=stdout.errors)

    @property
    def machine(self) -> bool:
        """Return whether a program reads stdout."""
        return self.mode == "json" or self.field is not None

    @cached_property
    def is_terminal(self) -> bool:
        """Return whether stdout is a terminal."""
        return self.stdout.isatty()

    @property
    def width(self) -> int:
        """Return the columns that stdout has to fit; 0 in a pipe, or for a format such as wide."""
        return terminal_width(self.stdout) if self.is_terminal and self.mode == "table" else 0

    def paint(self, text: str, style: str) -> str:
        """Return `text` in `style`, if stdout has colour. It must be written by this class."""
        return _paint(text, style) if self.color and style else text

    def paint_err(self, text: str, style: str) -> str:
        """Return `text` in `style`, if stderr has colour."""
        return _paint(text, style) if self.color_err and style else text

    def result(self, document: Result | Mapping[str, Any], human: Callable[[], None]) -> None:
        """Print a command's result: `--field`, `--json`, or what `human` prints unless `--quiet`.

        Raises:
            ControlError: `--field` names nothing in the document.
        """
        self.clear_progress()
        if isinstance(document, Result):
            document = document.document(self.render)
        if self.field is not None:
            self.value(_scalar(_lookup(document, self.field)))
        elif self.mode == "json":
            if document.get("ok", True):  # a log with both streams ends with the document
                self.held_warnings.write()
            self.value(to_json(document))
        elif not self.quiet:
            human()

    def value(self, text: str) -> None:
        """Write a value or a document, which may have many lines. A pipe gets it unchanged."""
        self.stdout.write((displayed(text, keeps_lines=True) if self.is_terminal else text) + "\n")

    def line(self, text: Text = "") -> None:
        """Write one line of data. A line break in the text is escaped too."""
        self.stdout.write(displayed(self.render(text)) + "\n")

    def paragraph(self, text: Text, *, indent: int = 2) -> None:
        """Write one line, which a narrow terminal gets as several. `indent` is for the others."""
        self.lines(wrapped(self.render(text), self.width, indent))

    def lines(self, texts: Iterable[str]) -> None:
        """Write many lines of data."""
        self._write_lines(map(displayed, texts))

    def _write_lines(self, texts: Iterable[str]) -> None:
        """Write escaped lines in pieces; a terminal would get them one by one."""
        rest = iter(texts)
        while piece := [*islice(rest, LINES_PER_WRITE)]:
            self.stdout.write("\n".join([*piece, ""]))

    def is_unread(self) -> bool:
        """Return whether data is due on a pipe whose reader has gone, as `head` does."""
        if self.quiet and not self.machine:
            return False
        poll = select.poll()
        with suppress(OSError):  # it has no descriptor
            poll.register(self.stdout, 0)  # POLLERR needs no flag
        return bool(poll.poll(0))

    def write_err(self, text: str) -> None:
        """Write to stderr at once. The text keeps its line breaks, and gets no further one."""
        self.stderr.write(displayed(text, keeps_lines=True))
        self.stderr.flush()

    def message(self, text: Text) -> None:
        """Write a message to stderr, unless `--quiet`."""
        if not self.quiet:
            self.clear_progress()
            self.write_err(self.render(text) + "\n")

    def warning(self, text: Text) -> None:
        """Write to stderr that a result is incomplete or doubtful; `--quiet` does not hide that."""
        self.clear_progress()
        self.stdout.flush()
        self._write_warning(self.render(text))

    def _write_warning(self, text: str) -> None:
        self.write_err(f"{self.paint_err('warning:', 'bold yellow')} {text}\n")

    def early_warning(self, text: Text) -> None:
        """Warn before it is known whether the command succeeds.

        A script with `--json` parses stderr after a failure. So there, the warning is held until
        that is known, and then joins the error's `why`, or is written.
        """
        if self.mode == "json" and not self.interactive:
            self.held_warnings.add(self.render(text))
        else:
            self.warning(text)

    def hint(self, text: Text) -> None:
        """Write a suggestion to stderr, if it is a terminal."""
        if self.interactive and not self.machine:
            self.message(self.paint_err(self.render(text), "dim"))

    @contextmanager
    def working(self, text: str) -> Iterator[None]:
        """Show a progress text on the last line of the terminal, after a second.

        A timer signal writes the line, so waiting code need not. `progress` changes the text.
        """
        if not self.interactive or self.quiet or self.machine:
            yield
            return
        self._progress = text
        self._started_ms = clock.monotonic_ms()
        before = signal.signal(signal.SIGALRM, self._tick)
        signal.setitimer(signal.ITIMER_REAL, PROGRESS_AFTER_S, PROGRESS_EVERY_S)
        try:
            yield
        finally:
            signal.setitimer(signal.ITIMER_REAL, 0)
            signal.signal(signal.SIGALRM, before)
            self.clear_progress()

    def progress(self, text: str) -> None:
        """Change the text that `working` shows."""
        self._progress = text

    def show_progress(self, text: str) -> None:
        """Replace the last line of the terminal at once, for work that needs the timer itself."""
        if self.interactive and not (self.quiet or self.machine):
            # A line that wraps could not be cleared, so the terminal is told to cut it.
            self.stderr.write(f"\r\x1b[K\x1b[?7l{displayed(text)}\x1b[?7h")
            self.stderr.flush()
            self._progress_shown = True

    def clear_progress(self) -> None:
        """Clear the line of `working`. It reappears if the wait continues."""
        if self._progress_shown:
            self.stderr.write("\r\x1b[K")
            self.stderr.flush()
            self._progress_shown = False

    def _tick(self, _signal: int, _frame: object) -> None:
        waited_s = (clock.monotonic_ms() - self._started_ms) / 1000
        line = f"\r\x1b[K{displayed(self._progress)} … {waited_s:.0f}s"
        os.write(self.stderr.fileno(), line.encode())  # the stream may be in use right now
        self._progress_shown = True

    def table(self, columns: Sequence[str], rows: Sequence[Sequence[Cell]]) -> None:
        """Write a table, aligned by spaces. No cell is cut: a long line wraps in the terminal."""
        self.long_table(columns, [rows])

    def long_table(
        self, columns: Sequence[str], batches: Iterable[Sequence[Sequence[Cell]]]
    ) -> None:
        """Write a table whose rows arrive in batches. A later batch may widen a column."""
        widths = [0] * (len(columns) - 1)  # nothing follows the last column
        widest = self._widest_aligned()
        header: list[Sequence[Cell]] = [[(name, "bold") for name in columns]]
        for batch in batches:
            if self.mode == "plain":
                lines = ("\t".join(map(cell_text, row)) for row in batch)
            else:
                rows, header = [*header, *batch], []
                for column, width in enumerate(widths):
                    needed = {text_width(cell_text(row[column])) for row in rows}
                    widths[column] = max([width, *(n for n in needed if n <= widest)])
                lines = (self._aligned(row, widths) for row in rows)
            self._write_lines(lines)

    def _widest_aligned(self) -> int:
        """Return the widest cell that others are padded to; one long key must not wrap all rows."""
        columns = terminal_width(self.stdout)
        return min(MAX_ALIGNED_WIDTH, 3 * columns // 4) or MAX_ALIGNED_WIDTH

    def _aligned(self, row: Sequence[Cell], widths: Sequence[int]) -> str:
        line = gap = ""  # a gap is written only if text follows it
        for cell, width in zip(row, [*widths, 0], strict=True):
            text, style = cell_text(cell), "" if isinstance(cell, str) else cell[1]
            if text:
                line, gap = line + gap + self.paint(text, style), ""
            gap += "  "
            if width:  # the last column has none, and its long texts are slow to measure
                gap += " " * (width - text_width(text))
        return displayed(line) if self.color else line


def terminal_width(stream: TextIO) -> int:
    """Return the columns of a terminal; 0 for another stream, or if the size is unknown."""
    try:
        return os.get_terminal_size(stream.fileno()).columns
    except OSError:
        return 0


def wrapped(text: str, width: int, indent: int = 0) -> list[str]:
    """Break painted text between words, unless `width` is 0. A longer word stays whole."""
    if width <= indent:
        return [text]
    lines, used = [""], 0
    for gap, word in re.findall(_WORD, escape_controls(text)):
        size = text_width(re.sub(_STYLE, "", word))
        if used > indent and used + len(gap) + size > width:
            lines.append(" " * min(indent, max(0, width - size)))
            used = len(lines[-1])
        else:
            lines[-1] += gap
            used += len(gap)
        lines[-1] += word
        used += size
    return lines


def text_width(text: str) -> int:
    """Return how many columns of a terminal a text takes."""
    if text.isascii():
        return len(text)
    return cell_len(text)


def _paint(text: str, style: str) -> str:
    return f"{_STYLE_MARK}{_SGR[style]}m{text}{_STYLE_MARK}0m"


def cell_text(cell: Cell) -> str:
    """Return a cell's text as it is written, without its style."""
    return escape_controls(cell if isinstance(cell, str) else cell[0])


def _lookup(document: Mapping[str, Any], path: str) -> object:
    """Follow `a.b.2` or `nodes.n1.role`; an element of a list is found by name, id or position."""
    value: object = document
    walked: list[str] = []
    for part in path.split("."):
        if isinstance(value, Mapping):
            known = [str(key) for key in value]
            found = value.get(part, _MISSING)
        elif isinstance(value, list):
            known = [_element_name(item, position) for position, item in enumerate(value)]
            found = _element(value, part)
        else:
            known, found = [], _MISSING
        if found is _MISSING:
            here = ".".join(walked) or "the document"
            raise ControlError(
                f'--field: no "{part}" in {here}',
                why=f"it has {_listed(known)}" if known else f"{here} is a single value",
                try_="repeat the command with --json to see all fields",
            )
        walked.append(part)
        value = found
    return value


_MISSING = object()
_MAX_LISTED = 50


def _listed(names: Sequence[str]) -> str:
    more = f" and {len(names) - _MAX_LISTED} more" if len(names) > _MAX_LISTED else ""
    return ", ".join(names[:_MAX_LISTED]) + more


def _element_name(item: object, position: int) -> str:
    if isinstance(item, Mapping):
        return str(item.get("name", item.get("id", position)))
    return str(position)


def _element(items: list[Any], part: str) -> object:
    for position, item in enumerate(items):
        if part in {_element_name(item, position), str(position)}:
            return item
    return _MISSING


def _scalar(value: object) -> str:
    """Return a scalar as a shell wants it: no quotes, nothing for null, JSON for the rest."""
    if value is None:
        return ""
    if isinstance(value, str):
        return value
    return to_json(value)
