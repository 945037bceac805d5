"""`zraft sqlite`: import, list and drop. APSW is imported late, so help needs none."""

import importlib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated

from zraft.advice import suggest
from zraft.cli.commands.backup.continuous import TransferReporter
from zraft.cli.commands.shell.remote import advice_on_class
from zraft.cli.confirm import confirm
from zraft.cli.options import CommandContext, command, noun
from zraft.cli.output import Cell, document_of
from zraft.cli.parameters import argument, switch
from zraft.cli.shared.connect import connected
from zraft.errors import ConfigError, ControlError, PermissionDenied
from zraft.inputs.files import STDIN
from zraft.inputs.times import format_time
from zraft.inputs.units import rounded_size
from zraft.system.interrupts import exit_on_signals
from zraft.text import install_hint
lazy from zraft.sqlite.admin import catalog
lazy from zraft.sqlite.admin.catalog import Summary, database_in, exists, summaries, summary
lazy from zraft.sqlite.admin.failures import NoSuchDatabase
lazy from zraft.sqlite.admin.importing import import_file
lazy from zraft.sqlite.admin.source import check_kind
lazy from zraft.sqlite.store.database import StoredDatabase
lazy from zraft.sqlite.store.layout import Stamp

app = noun(
    "sqlite",
    "Import, export, list, drop and query the databases of zraft.sqlite, and undo a commit."
    " For a zraft.Database, use zraft sql.",
    [
        "zraft sqlite import shop db.sqlite3",
        "zraft sqlite list",
        "zraft sqlite shell shop 'SELECT count(*) FROM orders'",
        "zraft sqlite export shop copy.sqlite3",
    ],
)

TURN_TIMEOUT_MS = 20_000  # longer than a killed writer keeps its turn
Name = Annotated[str, argument("NAME", "The database's name in the cluster.")]
File = Annotated[str, argument("FILE", "An SQLite file on this machine.")]


def need_apsw() -> None:
    """Raise ConfigError unless `zraft.sqlite` can be imported."""
    try:
        importlib.import_module("zraft.sqlite")
    except ModuleNotFoundError as error:
        if error.name not in {"apsw", "isal"}:
            raise
        raise ConfigError(
            "zraft sqlite needs the libraries APSW and isal",
            why="this zraft was installed without its extra `sqlite`",
            try_=install_hint("sqlite"),
        ) from None


def turn_timeout_s(run: CommandContext) -> float:
    """Return for how long a write waits for another writer."""
    return run.timeout_ms(TURN_TIMEOUT_MS) / 1000


@contextmanager
def opened(run: CommandContext, name: str) -> Iterator[StoredDatabase]:
    """Yield a database, which need not exist."""
    with connected(run, None) as (client, _):
        try:
            yield database_in(client, name)
        except NoSuchDatabase as error:
            error.advice = (*advice_on_class(client, name), *error.advice)
            raise


@command(app, "sqlite import", examples=["zraft sqlite import shop db.sqlite3"])
def import_(
    run: CommandContext,
    name: Name,
    file: File,
    yes: bool = switch("Replace a database without asking."),
) -> None:
    """Copy an SQLite file into the cluster, wholly or not at all.

    The file may be open, but must not change meanwhile. It stays as it is.
    """
    need_apsw()
    path = path_of(file)
    with opened(run, name) as database:
        check_kind(path)
        if not yes and exists(database):
            again = suggest("sqlite import", name, file)
            confirm(run, f'Replace the database "{name}" with {file}', flag="--yes", again=again)
            yes = True
        with exit_on_signals():
            size, has_replaced = import_file(
                database,
                path,
                TransferReporter(run.out),
                may_replace=yes,
                wait_s=turn_timeout_s(run),
            )

    def human() -> None:
        run.out.line(f'OK  imported {file} as "{name}" ({rounded_size(size)})')
        if has_replaced:
            run.out.message("programs that use the replaced database must connect again")

    fields = {"name": name, "file": file, "size_bytes": size, "replaced": has_replaced}
    run.out.result(document_of("zraft.sqlite.import/1", **fields), human)


def commit_fields(stamp: Stamp | None) -> dict[str, str] | None:
    """Return a commit for the JSON."""
    return stamp and {"time": format_time(stamp.time_us), "writer": stamp.writer}


def commit_text(stamp: Stamp | None) -> str:
    """Return a commit for the text."""
    return f"{format_time(stamp.time_us)} by {stamp.writer}" if stamp else "none"


def path_of(file: str) -> Path:
    """Return the path of the argument FILE."""
    if file in {STDIN, ""}:
        raise ControlError("FILE must name a file", why="a database cannot pass through a pipe")
    return Path(file)


@command(app, "sqlite list", examples=["zraft sqlite list", "zraft sqlite list shop --json"])
def list_(
    run: CommandContext,
    name: str | None = argument("[NAME]", "Show only this database.", default=None),
) -> None:
    """List the databases, each with its size and the process that is writing to it."""
    need_apsw()
    found = _summaries(run) if name is None else [_summary(run, name)]
    databases = [one._asdict() for one in found]
    document = document_of("zraft.sqlite.list/1", databases=databases)
    run.out.result(document, lambda: _print_list(run, found))


def _summaries(run: CommandContext) -> list[Summary]:
    with connected(run, None) as (client, _), run.out.working("listing"):
        try:
            return summaries(client)
        except PermissionDenied as error:
            one = suggest("sqlite list NAME", note="needs only the right on that one")
            error.advice = (one, *error.advice)
            raise


def _summary(run: CommandContext, name: str) -> Summary:
    with opened(run, name) as database:
        if (found := summary(database)) is None:
            raise NoSuchDatabase(name)
        return found


def _print_list(run: CommandContext, found: list[Summary]) -> None:
    out = run.out
    if not found:
        out.message("the cluster has no database of zraft.sqlite")
        out.hint(
            suggest("sqlite import NAME FILE") + " adds one; " + suggest("sql") + " shows a class"
        )
        return
    columns = ["NAME", "STATE", "SIZE", "COMMITS", "WAITING", "WRITER"]
    if out.mode in {"wide", "plain"}:
        columns.append("TURN")
    rows = [_row(one, is_plain=out.mode == "plain")[: len(columns)] for one in found]
    if out.mode != "plain":  # scripts read that by position
        columns.append("STORED")
        for row, one in zip(rows, found, strict=True):
            row.append("-" if one.stored_bytes is None else rounded_size(one.stored_bytes))
    out.table(columns, rows)
    for one in found:
        if one.damage:
            out.warning(f"{one.name}: {one.damage}")


def _row(one: Summary, *, is_plain: bool) -> list[Cell]:
    size = one.size_bytes if is_plain or one.size_bytes is None else rounded_size(one.size_bytes)
    values = [size, one.commits, one.waiting, one.writer, one.turn_key]
    state = one.state, "red" if one.damage else ""
    return [one.name, state, *("-" if value is None else str(value) for value in values)]


@command(app, "sqlite drop", examples=["zraft sqlite drop shop"])
def drop(run: CommandContext, name: Name, yes: bool = switch("Do it without asking.")) -> None:
    """Delete a database with all its tables."""
    need_apsw()
    if not yes:
        size = _summary(run, name).size_bytes
        what = f'Delete the database "{name}" ({"damaged" if size is None else rounded_size(size)})'
        confirm(run, what, flag="--yes", again=suggest("sqlite drop", name))
    with opened(run, name) as database, run.out.working("dropping"):
        catalog.drop(database)
    document = document_of("zraft.sqlite.drop/1", name=name)
    run.out.result(document, lambda: run.out.line(f'OK  dropped "{name}"'))
