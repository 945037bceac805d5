"""`zraft sqlite shell`: run SQL, which may write, on a database of `zraft.sqlite`."""

from contextlib import closing

from zraft.advice import suggest
from zraft.cli.commands.shell.remote import advice_on_class
from zraft.cli.commands.shell.session import Csv, Dialect, Script, Session, check_format
from zraft.cli.commands.sqlite.verbs import Name, app, need_apsw, opened, turn_timeout_s
from zraft.cli.options import CommandContext, command
from zraft.errors import ControlError
from zraft.machine.objects.shell import Selected
from zraft.system.interrupts import exit_on_signals
lazy from zraft.sqlite.admin.statements import Statements

MAX_STATEMENT_CHARACTERS = 256 << 20

DIALECT = Dialect(
    greeting="Statements can write.",
    rule="Each commits at once, unless BEGIN came first. Then other writers wait for your COMMIT.",
    history_file="sqlite-history",
    hidden=("sqlite_*",),
    max_characters=MAX_STATEMENT_CHARACTERS,
    keeps_returns=True,
    how_to_save=(
        suggest("sqlite export NAME copy.db", note="writes the database to a file"),
        "sqlite3 copy.db .dump    then prints it as SQL",
    ),
)


@command(
    app,
    "sqlite shell",
    examples=[
        "zraft sqlite shell shop",
        "zraft sqlite shell shop 'SELECT * FROM orders LIMIT 10' --csv",
        "zraft sqlite shell shop < changes.sql",
    ],
)
def shell(run: CommandContext, name: Name, script: Script = None, as_csv: Csv = False) -> None:
    """Run SQL on a database. Its statements can write, and the first write creates it.

    A script ends at its first error. For a zraft.Database, use zraft sql.
    """
    need_apsw()
    check_format(run, as_csv=as_csv)
    with (
        opened(run, name) as database,
        exit_on_signals(),  # so that a closed terminal gives the turn back at once
        closing(Statements(database, turn_timeout_s(run))) as statements,
    ):
        if statements.is_missing:
            note = f'the cluster has no database "{name}" yet; the first write creates it'
            advice = map(run.out.render, advice_on_class(database.client, name))
            run.out.early_warning("\n".join([note, *advice]))

        def execute(statement: str) -> Selected:
            with run.out.working("running"):
                return Selected(*statements.run(statement))

        session = Session(run, DIALECT, execute, as_csv=as_csv)
        if script is None and not run.no_input:
            session.prompt(name)
            if statements.in_transaction:
                run.out.warning("the open transaction was rolled back")
        else:
            session.run_script(script)
            if statements.in_transaction:
                raise ControlError(
                    "the script ended within a transaction, which was rolled back",
                    why="it lacks a COMMIT, or was cut off",
                )
