"""`zraft sql`: run read-only SQL on a replicated database, as an administrator."""

import typer

from zraft.advice import suggest
from zraft.cli.commands.kv.options import At, Level, read_options
from zraft.cli.commands.shell.remote import TIMEOUT_MS, RemoteClass, advice_on_sqlite
from zraft.cli.commands.shell.session import Csv, Dialect, Script, Session, check_format
from zraft.cli.kv_text.values import excerpt
from zraft.cli.options import CommandContext, command
from zraft.cli.parameters import argument
from zraft.cli.shared.connect import connected
from zraft.cli.shared.values import MAX_VALUE_BYTES
from zraft.errors import ControlError, InvalidCommand
from zraft.machine.objects.shell import Selected, Sql

DIALECT = Dialect(
    greeting="Read-only SQL.",
    rule="Each statement reads the state of its own moment.",
    history_file="sql-history",
    hidden=("zraft_*", "sqlite_*"),
    max_characters=MAX_VALUE_BYTES,
)

app = typer.Typer(add_completion=False, rich_markup_mode=None)


@command(
    app,
    "sql",
    examples=[
        "zraft sql Shop",
        "zraft sql Shop 'SELECT * FROM orders LIMIT 10'",
        "zraft sql Shop --csv < report.sql > report.csv",
    ],
)
def sql(
    run: CommandContext,
    name: str = argument("CLASS", "A zraft.Database of the cluster."),
    script: Script = None,
    as_csv: Csv = False,
    at: At = None,
    consistency: Level = "linearizable",
) -> None:
    """Run read-only SQL on a zraft.Database. This needs the rights of an administrator.

    This machine does not need the class. A script ends at its first error. For a database of
    zraft.sqlite, use zraft sqlite shell.
    """
    if not name.rpartition(":")[2].isidentifier():
        raise ControlError(
            f'"{excerpt(name)}" is not the name of a class',
            try_=(
                suggest("sql Shop", "SELECT * FROM orders"),
                suggest("sqlite shell NAME", note="for a database of zraft.sqlite"),
            ),
        )
    check_format(run, as_csv=as_csv)
    level = read_options(0, consistency, None).consistency
    with connected(run, at, default_ms=TIMEOUT_MS) as (client, node):
        remote = RemoteClass(client, name, node, level)

        def select(statement: str) -> Selected:
            try:
                return remote.ask(Sql(remote.name, statement), Selected)
            except InvalidCommand as error:  # no such class, or no right
                error.advice = (*advice_on_sqlite(client, name), *error.advice)
                raise

        session = Session(run, DIALECT, select, as_csv=as_csv)
        if script is None and not run.no_input:
            select("SELECT 1")  # a wrong name or a missing right ends the command now
            session.prompt(remote.name, remote.cancel_interrupted)
        else:
            session.run_script(script)
