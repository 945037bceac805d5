"""`zraft sqlite undo`: list the recent commits, or reverse one."""

from contextlib import closing
from typing import Any

from zraft.advice import suggest
from zraft.cli.commands.backup.continuous import TransferReporter
from zraft.cli.commands.sqlite.verbs import (
    Name,
    app,
    commit_fields,
    commit_text,
    need_apsw,
    opened,
    turn_timeout_s,
)
from zraft.cli.confirm import confirm
from zraft.cli.options import CommandContext, command
from zraft.cli.output import document_of
from zraft.cli.parameters import option, switch
from zraft.cli.shared.before import parse_time
from zraft.errors import ControlError
from zraft.inputs.times import format_time
from zraft.inputs.units import rounded_size
from zraft.system.interrupts import exit_on_signals
from zraft.text import escape_controls, plural
lazy from zraft.sqlite.admin.catalog import exists
lazy from zraft.sqlite.admin.failures import NoSuchDatabase, explained
lazy from zraft.sqlite.admin.past import from_a_backup, recent_commits
lazy from zraft.sqlite.admin.undo.reversal import Reversal

_COUNTS = ("inserts", "updates", "deletes")


@command(
    app,
    "sqlite undo",
    examples=[
        "zraft sqlite undo shop",
        "zraft sqlite undo shop --at 2027-01-31T14:05:12.873002+01:00",
    ],
)
def undo(
    run: CommandContext,
    name: Name,
    at: str | None = option("TIME", "Undo the first commit at or after this time."),
    yes: bool = switch("Do it without asking."),
    limit: int = option("N", "List at most N commits.", default=20, min=1),
    natural_key: list[str] | None = option(
        "TABLE.COLUMN", "Tells the rows of a table apart where ids may have been reused."
    ),
) -> None:
    """Reverse one commit, wholly or not at all. Without --at, list the recent commits.

    The application can go on, and its later commits stay. The commit must be in the store's
    history, which by default lasts for at most an hour.
    """
    need_apsw()
    if at is not None:
        _reverse(run, name, parse_time("--at", at), natural_key or [], yes=yes)
    elif yes:
        raise ControlError(
            "--yes needs --at; nothing was undone",
            try_=suggest("sqlite undo", name, note="lists the recent commits"),
        )
    else:
        _list(run, name, limit)


def _list(run: CommandContext, name: str, limit: int) -> None:
    out = run.out
    with opened(run, name) as database, out.working("reading the history"):
        with explained(name, "nothing was listed"):
            found, total = recent_commits(database, limit)
        if not (found or exists(database)):
            raise NoSuchDatabase(name)
    commits: list[dict[str, Any]] = [
        {"time": None, "writer": None, **(commit_fields(stamp) or {}), "size_bytes": size}
        for stamp, size in found
    ]

    def human() -> None:
        if not commits:
            out.message(f'the store\'s history has no commit of "{name}" that could be undone')
            out.hint(from_a_backup(name, "TIME"))
            return
        size = str if out.mode == "plain" else rounded_size
        rows = [[x["time"] or "-", size(x["size_bytes"]), x["writer"] or "-"] for x in commits]
        out.table(["TIME", "SIZE", "WRITER"], rows)
        if total > limit:
            out.message(f"these are the last {limit}; --limit {total} lists all")
        out.hint(suggest("sqlite undo", name, at="TIME") + " shows one, and asks")
        if total <= limit:
            out.hint("for an older one: " + from_a_backup(name, "TIME"))

    document = document_of("zraft.sqlite.commits/1", name=name, commits=commits, more=total > limit)
    out.result(document, human)


def _reverse(run: CommandContext, name: str, time_us: int, keys: list[str], *, yes: bool) -> None:
    report = TransferReporter(run.out)
    with (
        opened(run, name) as database,
        exit_on_signals(),
        closing(Reversal(database, time_us, report, turn_timeout_s(run), keys)) as reversal,
    ):
        tables = _tables(reversal)
        lines = [f"commit: {commit_text(reversal.commit)}", *map(_line, tables)]
        if not yes:
            again = suggest("sqlite undo", name, at=format_time(reversal.commit.time_us))
            again = again.with_flags(*(f"--natural-key={key}" for key in keys))
            if not run.no_input:
                run.out.write_err("".join(f"{escape_controls(line)}\n" for line in lines))
            try:
                confirm(run, f'Undo this commit of "{name}"', flag="--yes", again=again)
            except ControlError as error:
                if run.no_input:  # within the error, because with --json, stderr is one document
                    error.why = "\n".join([error.why, *lines])
                raise
        reversal.apply()
    commit = commit_fields(reversal.commit)
    shown = [f'OK  undid a commit of "{name}"', *(map(escape_controls, lines) if yes else ())]
    document = document_of("zraft.sqlite.undo/1", name=name, commit=commit, tables=tables)
    run.out.result(document, lambda: run.out.lines(shown))


def _tables(reversal: Reversal) -> list[dict[str, Any]]:
    """Return the numbers of rows. An index of another table's rows has none."""
    changes: dict[str, object] = {change.name: change for change in reversal.changes}
    for table in reversal.virtual_tables:
        changes[table.name] = None if table.has_external_content else table.rows
    return [
        {"name": name, **{count: getattr(change, count, None) for count in _COUNTS}}
        for name, change in sorted(changes.items())
    ]


def _line(table: dict[str, Any]) -> str:
    verbs = zip(("bring back", "change back", "delete"), _COUNTS, strict=True)
    parts = [f"{verb} {plural(table[count], 'row')}" for verb, count in verbs if table[count]]
    return f"  {table['name']}: {', '.join(parts) or 'update the index'}"
