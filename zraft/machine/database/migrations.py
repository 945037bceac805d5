"""Runs the statements of a class's `schema`: all of a change of version, or none."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator, Mapping
from contextlib import suppress
from itertools import pairwise

from zraft.machine.base import CommandError, Ctx
from zraft.machine.database.connection import words_of
from zraft.machine.database.row_sums import Table
from zraft.machine.database.rules import MIGRATION, OWN, TEMPORARY
from zraft.machine.database.tables import Tables
from zraft.machine.objects.exact_views import CallAborted

_REFUSED = {
    ("INITIALLY", "DEFERRED"): "used a deferred foreign key, which no command could check;"
    " insert the parent first",
    ("RAISE", "FAIL"): "used RAISE(FAIL), which keeps half of a change; use RAISE(ABORT)",
}


def statements_of(script: str) -> Iterator[str]:
    """Split a script at its semicolons, except those in texts, comments and triggers."""
    statement = ""
    for piece in f"{script}\n".split(";"):
        statement += f"{piece};"
        if sqlite3.complete_statement(statement):
            if words_of(statement):
                yield statement
            statement = ""
    if statement:
        yield statement  # SQLite says what it lacks


def migrate(tables: Tables, scripts: Mapping[int, str], ctx: Ctx) -> None:
    """Run the scripts by version, as the only command of a group.

    Raises:
        CommandError: a statement failed, as it does on every node; nothing has changed.
        StateFilesError: the files failed.
    """
    steps = [(number, one) for number in sorted(scripts) for one in statements_of(scripts[number])]
    # To rebuild a table, one drops the old one. That must not cascade to the rows that refer to it.
    drops = any(words_of(statement)[:2] == ("DROP", "TABLE") for _, statement in steps)
    with tables.as_failures():
        if drops:
            tables.suspend_foreign_keys()
        tables.begin_command(ctx)
        tables.rules.mode, is_done = OWN, False
        try:
            for number, statement in steps:
                _run_step(tables, statement, f"schema[{number}]")
            if drops and (
                row := _run(tables, "PRAGMA foreign_key_check", "the schema", is_own=True)
            ):
                raise CommandError(f"the schema leaves a row of {row[0]} without its {row[2]}")
            tables.version = max(scripts, default=tables.version)
            tables.sqlite.execute(f"PRAGMA user_version = {tables.version}")
            is_done = True
        finally:
            tables.end_command(keep=is_done)
            tables.sums.create_triggers()


def _run_step(tables: Tables, statement: str, label: str) -> None:
    words, sums = words_of(statement), tables.sums
    for pair in pairwise(words):
        if pair in _REFUSED:
            raise CommandError(f"{label} {_REFUSED[pair]}")
    if not _defines(statement):
        sums.create_triggers()
        _run(tables, statement, label)
        return
    sums.drop_triggers()
    before = sums.tables()
    tables.sqlite.execute("SAVEPOINT definition")
    _run(tables, statement, label)
    if tables.sqlite.execute("SELECT 1 FROM sqlite_temp_master").fetchall():
        raise CommandError(f"{label} {TEMPORARY}")  # the authorizer misses CREATE TRIGGER temp.name
    after = sums.tables()
    kept = {
        name for name in before.keys() & after.keys() if after[name].has_hashes_of(before[name])
    }
    if gone := before.keys() - kept:  # only the statement's effect says which tables it concerns
        tables.sqlite.execute("ROLLBACK TO definition")
        sums.add(-sum(sums.scan(before[name]) for name in gone))
        _run(tables, statement, label)
    tables.sqlite.execute("RELEASE definition")
    for name, table in after.items():
        _check_columns(tables, table, label)
        if name not in kept:
            sums.add(sums.scan(table))


def _check_columns(tables: Tables, table: Table, label: str) -> None:
    if "_rowid_" in map(str.lower, table.columns):
        raise CommandError(f"{label} gave {table.name} a column _rowid_, which hides its rowid")
    for column, default in zip(table.columns, table.defaults, strict=True):
        if default is not None:  # refuse it now: a script cannot be edited once it has run
            with suppress(sqlite3.Error):  # a bare word is a text only after DEFAULT
                tables.sqlite.execute(f"SELECT {default}").fetchall()
            if why := tables.rules.refusal:
                raise CommandError(f"{label}: the default of {table.name}.{column} {why}")


def _defines(statement: str) -> bool:
    return words_of(statement)[:1] in {("CREATE",), ("ALTER",), ("DROP",)}


def _run(tables: Tables, statement: str, label: str, *, is_own: bool = False) -> tuple[str, ...]:
    """Run a statement under the rules, and return its first row."""
    rules = tables.rules
    rules.mode, rules.is_defining = MIGRATION, is_own or _defines(statement)
    try:
        return tables.connection.execute(statement).fetchone() or ()
    except CallAborted as refusal:
        raise CommandError(f"{label} {refusal}") from None
    except sqlite3.Error as error:
        raise CommandError(f"{label}: {error}, in: {' '.join(statement.split()):.200}") from None
    finally:
        rules.mode, rules.is_defining = OWN, False
