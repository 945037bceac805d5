"""Runs a script or a prompt, and prints the rows: for `zraft sql` and `zraft sqlite shell`."""

from collections.abc import Callable, Iterable
from typing import Annotated, NamedTuple

from zraft.advice import Text
from zraft.cli.commands.shell.prompt import statements_in, typed_statements
from zraft.cli.commands.shell.rows import print_csv, print_rows
from zraft.cli.errors import render_error
from zraft.cli.kv_text.values import MAX_EXCERPT, excerpt
from zraft.cli.options import CommandContext
from zraft.cli.parameters import argument, switch
from zraft.cli.shared.values import write_value
from zraft.errors import ControlError, ZraftError
from zraft.inputs.files import LINE_LIMIT, STDIN, read_lines
from zraft.machine.objects.shell import Selected

Script = Annotated[str | None, argument("[SQL]", "What to run (default: a prompt, or stdin).")]
Csv = Annotated[bool, switch("Print CSV for a spreadsheet.", names="--csv")]

HELP = """\
.tables [PATTERN]     list the tables and views; PATTERN is as for LIKE
.indexes [PATTERN]    list the indexes of those tables
.schema [PATTERN]     show their CREATE statements
.quit                 leave, as Ctrl-D does
End a statement with a semicolon."""

_LISTINGS = {
    ".tables": "SELECT name {} AND type IN ('table', 'view') ORDER BY name",
    ".indexes": "SELECT name, tbl_name AS \"table\" {} AND type = 'index' ORDER BY tbl_name, name",
    ".schema": "SELECT sql {} ORDER BY tbl_name, type NOT IN ('table', 'view'), type, name",
}
_ENDS = frozenset({".quit", ".exit", ".q", ".quit;", ".exit;", ".q;"})


class Dialect(NamedTuple):
    """What differs between the two shells."""

    greeting: str
    rule: str
    """The last sentence of `.help`."""
    history_file: str
    hidden: tuple[str, ...]
    """Patterns for GLOB: the names that dot commands leave out."""
    max_characters: int
    """Of a statement."""
    keeps_returns: bool = False
    """Whether a CR within a text of a script is data, as it is in a dump."""
    how_to_save: tuple[Text, ...] = ()
    """What takes the place of the commands with which `sqlite3` saves a database."""


def check_format(run: CommandContext, *, as_csv: bool) -> None:
    """Refuse two formats at once."""
    if as_csv and run.out.machine:
        raise ControlError("--csv cannot be combined with --json or --field")


class Session:
    """Runs statements with `execute`, and prints their rows."""

    def __init__(
        self,
        run: CommandContext,
        dialect: Dialect,
        execute: Callable[[str], Selected],
        *,
        as_csv: bool,
    ) -> None:
        self._run = run
        self._dialect = dialect
        self._execute = execute
        self._as_csv = as_csv

    def run_script(self, script: str | None) -> None:
        """Run an argument, or else standard input, up to the first error."""
        for statement in statements_in(self._lines_of(script), self._dialect.max_characters):
            if statement in _ENDS:
                return
            try:
                self._run_one(statement)
            except ZraftError as error:
                start = " ".join(statement.split(maxsplit=MAX_EXCERPT))
                error.why = f"{error.why}\nin: {excerpt(start)}".lstrip()
                raise

    def _lines_of(self, script: str | None) -> Iterable[str]:
        if script is None or script == STDIN:
            return read_lines(
                STDIN,
                what="the SQL",
                limit_bytes=None,
                line_limit=max(LINE_LIMIT, self._dialect.max_characters),
                keep_returns=self._dialect.keeps_returns,
            )
        # "$(cat report.sql)" keeps the file's byte order mark.
        return script.removeprefix("\ufeff").split("\n")

    def prompt(self, name: str, on_interrupt: Callable[[], None] = lambda: None) -> None:
        """Run what a person types. An error or Ctrl-C ends only its statement."""
        run, dialect = self._run, self._dialect
        run.out.message(f"{dialect.greeting} Type .help for help, and Ctrl-D to leave.")
        history = run.directory / dialect.history_file
        for statement in typed_statements(name, history, dialect.max_characters):
            if statement in _ENDS:
                return
            try:
                self._run_one(statement)
            except ZraftError as error:
                error.render_advice(run.advisor)
                render_error(error, run.out)
            except KeyboardInterrupt:
                on_interrupt()
                run.out.message("\ninterrupted")

    def _run_one(self, statement: str) -> None:
        out = self._run.out
        verb = ""
        if statement.startswith("."):
            verb, *rest = statement.removesuffix(";").split(maxsplit=1)
            if verb == ".help":
                out.lines(f"{HELP} {self._dialect.rule}".split("\n"))
                return
            statement = self._listing(verb, "".join(rest))
        try:
            statement.encode()
        except UnicodeEncodeError:
            raise ControlError(f'"{excerpt(statement)}" is not UTF-8') from None
        selected = self._execute(statement)
        if self._as_csv:
            print_csv(out, selected)
        elif verb == ".schema" and not (out.machine or out.quiet):
            for (definition,) in selected.rows:
                write_value(out, f"{definition};".encode(), None)
        else:
            print_rows(out, selected)
        out.stdout.flush()  # a program at the other end of two pipes may be waiting

    def _listing(self, verb: str, pattern: str) -> str:
        """Return the statement behind a dot command."""
        if verb not in _LISTINGS:
            instead = self._dialect.how_to_save if verb in {".dump", ".backup", ".save"} else ()
            raise ControlError(
                f'no such command "{excerpt(verb)}"',
                why=f"the commands are {', '.join(_LISTINGS)}, .help and .quit",
                try_=instead or "the flags --csv, --json and -o plain choose the output",
            )
        literal = pattern.strip("\"' ").replace("'", "''") or "%"
        shown = "".join(f" AND name NOT GLOB '{names}'" for names in self._dialect.hidden)
        source = f"FROM sqlite_master WHERE sql NOT NULL AND tbl_name LIKE '{literal}'{shown}"
        return _LISTINGS[verb].format(source)
