"""Runs the statements of a class's `schema`: all of a change of version, or none.

A schema may have hundreds of tables and thousands of rows. So a statement looks at all tables only
if it may change the rows of an existing one, as ALTER TABLE and DROP TABLE do. From level 8 on, the
rows of new and altered tables are not summed one by one, but in one scan at the end.
"""

import sqlite3
from collections.abc import Mapping
from contextlib import nullcontext, suppress
from itertools import groupby
from operator import attrgetter
from typing import NamedTuple

from zraft.machine.base import CommandError, Ctx
from zraft.machine.database.alter_table import local_check, with_plain_default
from zraft.machine.database.cascades import cascading
from zraft.machine.database.row_sums import LAST_COUNTED_ROWID, ROWID_TOO_LARGE, Table
from zraft.machine.database.rules import MIGRATION, OWN, TEMPORARY
from zraft.machine.database.scripts import (
    Statement,
    advice_for,
    check_words,
    defers_foreign_keys,
    statements_of,
    suspends_foreign_keys,
    without_skipped,
)
from zraft.machine.database.stamps import mark_exact_sum
from zraft.machine.database.tables import Tables
from zraft.machine.database.tokens import name_in, tokens_of
from zraft.machine.levels import WITH_DEFERRED_KEYS, WITH_DUMPS, WITH_EXACT_ROW_SUMS
from zraft.machine.objects.exact_views import CallAborted


class _Keys(NamedTuple):
    """How a migration treats foreign keys."""

    suspending: set[int]  # the scripts that run without their actions, such as cascades
    are_off: bool  # in SQLite. They are then checked at the end, and triggers run the actions


def migrate(tables: Tables, scripts: Mapping[int, str], ctx: Ctx, level: int) -> None:
    """Run the scripts by version, as the only command of a group.

    Raises:
        CommandError: a statement failed, as it does on every node; nothing has changed.
        StateFilesError: the files failed.
    """
    statements = [
        statement
        for version in sorted(scripts)
        for statement in statements_of(scripts[version], version, level)
    ]
    suspending = {found.version for found in statements if _needs_no_foreign_keys(found, level)}
    version = max(scripts, default=tables.version)
    plans = [_Keys(suspending, are_off=bool(suspending))]
    if level >= WITH_DEFERRED_KEYS and not suspending and any(map(defers_foreign_keys, statements)):
        # Only second: level 8 skipped the pragma, and a script that ran there must run alike.
        plans.append(_Keys(set(), are_off=True))
    has_cascades = level >= WITH_EXACT_ROW_SUMS and suspending and suspending != scripts.keys()
    if has_cascades and not tables.version:
        # 0.7.0 has made new tables without any cascades, and a class that it loaded must load.
        plans.append(_Keys({*scripts}, are_off=True))
    for keys in plans[:-1]:
        with suppress(CommandError):
            return _try_migration(tables, statements, keys, version, ctx, level)
    return _try_migration(tables, statements, plans[-1], version, ctx, level)


def _try_migration(
    tables: Tables, statements: list[Statement], keys: _Keys, version: int, ctx: Ctx, level: int
) -> None:
    """Bring the tables to `version`."""
    with tables.as_failures():
        if keys.are_off:
            tables.suspend_foreign_keys()
        tables.begin_command(ctx)
        tables.rules.mode = OWN
        tables.rules.level = level
        tables.rules.before_query = None  # it knows the old tables
        is_done = False
        try:
            check_words(statements, level)
            if tables.rules.full_text.is_used:
                # FTS5 forgets a setting that is undone only if SQLite reloads the schema as well.
                tables.sqlite.execute("CREATE TEMP VIEW zraft_reload AS SELECT 1")
                tables.sqlite.execute("DROP VIEW zraft_reload")
            migration = _Migration(tables, level)
            if level >= WITH_DUMPS:
                statements = without_skipped(statements)
            if level >= WITH_EXACT_ROW_SUMS:
                migration.run_portably(statements, keys)
            else:
                for statement in statements:
                    migration.run(statement)
            migration.finish(checks_keys=keys.are_off)
            tables.sqlite.execute(f"PRAGMA user_version = {version}")
            tables.version = version
            is_done = True
        finally:
            tables.end_command(keep=is_done)
            tables.sums.create_triggers()


def _needs_no_foreign_keys(statement: Statement, level: int) -> bool:
    """To rebuild a table, one drops the old one. That must not cascade to its children."""
    if statement.words[:2] == ("DROP", "TABLE"):
        return True
    return level >= WITH_DUMPS and suspends_foreign_keys(statement)


class _Migration:
    """Runs statements, and keeps the sum of the rows. Methods raise CommandError."""

    def __init__(self, tables: Tables, level: int) -> None:
        self._tables = tables
        self._sqlite = tables.sqlite
        self._sums = tables.sums
        self._takes_dumps = level >= WITH_DUMPS
        self._defined = tables.sums.tables()
        self._unsummed: set[str] = set()  # the tables whose rows are not in the sum yet
        self._unwatched: list[Table] = []  # those that lack zraft's triggers
        self._has_new_definitions = False

    def run_portably(self, statements: list[Statement], keys: _Keys) -> None:
        """Run all statements, so that each script has the effect that it has alone."""
        is_new = not self._tables.version
        for (version, defines), group in groupby(statements, attrgetter("version", "defines")):
            lacks_actions = keys.are_off and version not in keys.suspending and not defines
            with cascading(self._sqlite, self._tables.rules) if lacks_actions else nullcontext():
                for statement in group:
                    # New tables have only seed rows, and must take the scripts that have once run.
                    if not is_new and (used := local_check(statement)):
                        problem = f" used {used} in a CHECK, which differs from node to node here"
                        raise _failure(statement, problem)
                    self.run(with_plain_default(statement))
        if is_new:
            mark_exact_sum(self._sqlite)

    def run(self, statement: Statement) -> None:
        """Run the next statement."""
        if not statement.defines:
            self._prepare_writes()
            self._execute(statement)
            if self._takes_dumps and "sqlite_sequence" in statement.sql.lower():
                self._check_counters(statement)
            return
        changed = self._alter(statement) if self._may_alter(statement) else self._add(statement)
        self._has_new_definitions = True
        if "VIRTUAL" in statement.words or self._tables.rules.full_text.is_used:
            self._sums.load_full_text()
        self._check_tables(changed, statement)

    def _prepare_writes(self) -> None:
        if self._has_new_definitions:
            for table in self._unwatched:
                self._sums.watch(table, with_sum=table.name not in self._unsummed)
            self._sums.load_class_triggers()
            self._unwatched.clear()
            self._has_new_definitions = False

    def _check_counters(self, statement: Statement) -> None:
        select = f"SELECT 1 FROM sqlite_sequence WHERE CAST(seq AS INTEGER) >= {LAST_COUNTED_ROWID}"
        has_counters = any(table.autoincrements for table in self._defined.values())
        if has_counters and self._sqlite.execute(select).fetchall():
            raise _failure(statement, f" {ROWID_TOO_LARGE}")

    def _may_alter(self, statement: Statement) -> bool:
        """Return whether a definition may change the rows of an existing table."""
        words = statement.words
        if words[:4] != ("DROP", "TABLE", "IF", "EXISTS"):
            return words[0] == "ALTER" or words[:2] == ("DROP", "TABLE")
        select = "SELECT 1 FROM sqlite_master WHERE name = ? COLLATE NOCASE"
        name = name_in(tokens_of(statement.sql)[-1])
        return bool(self._sqlite.execute(select, (name,)).fetchall())

    def _add(self, statement: Statement) -> list[Table]:
        """Run a definition that leaves existing rows alone, and return the new tables."""
        last_definition = self._sums.last_definition()
        self._define(statement)
        added = self._sums.tables(after=last_definition)
        self._defined |= added
        self._unwatched += added.values()
        for table in added.values():
            self._include(table)
        return [*added.values()]

    def _alter(self, statement: Statement) -> list[Table]:
        """Run any definition, and return the tables that are new or have changed."""
        sums = self._sums
        before = self._defined
        sums.drop_triggers()
        self._sqlite.execute("SAVEPOINT definition")
        self._define(statement)
        self._defined = after = sums.tables()
        kept = {name for name in before.keys() & after if after[name].has_hashes_of(before[name])}
        gone = before.keys() - kept - self._unsummed
        self._unsummed &= kept
        if gone:  # only the statement's effect says which tables it concerns
            self._sqlite.execute("ROLLBACK TO definition")
            sums.add(-sum(sums.scan(before[name]) for name in gone))
            self._execute(statement)
        self._sqlite.execute("RELEASE definition")
        self._unwatched = [*after.values()]
        for name, table in after.items():
            if name not in kept:
                self._include(table)
        return [table for name, table in after.items() if table != before.get(name)]

    def _define(self, statement: Statement) -> None:
        self._execute(statement)
        # The authorizer misses CREATE TRIGGER temp.name.
        if "TRIGGER" in statement.words and self._sums.has_other_temporary_objects():
            raise _failure(statement, f" {TEMPORARY}")

    def _include(self, table: Table) -> None:
        """Add the rows of a new or altered table to the sum, now or at the end."""
        if "_rowid_" in map(str.lower, table.columns):
            return  # `_check_tables` refuses it
        if self._takes_dumps:
            self._unsummed.add(table.name)
        else:
            self._sums.add(self._sums.scan(table))

    def _check_tables(self, changed: list[Table], statement: Statement) -> None:
        """Refuse columns now that would fail later: a script cannot be edited once it has run."""
        if not self._takes_dumps:
            # 0.7.0 has tried all defaults after each definition, and later rows depend on how many
            # random numbers that has drawn.
            changed = [table for table in self._defined.values() if table.draws or table in changed]
        for table in changed:
            if "_rowid_" in map(str.lower, table.columns):
                problem = f"gave {table.name} a column _rowid_, which hides its rowid; rename it"
                raise CommandError(f"{statement.place('_ROWID_')} {problem}")
            for column, default in zip(table.columns, table.defaults, strict=True):
                if default is not None:
                    self._check_default(default, table, column, statement)

    def _check_default(self, default: str, table: Table, column: str, statement: Statement) -> None:
        with suppress(sqlite3.Error):  # a bare word is a text only after DEFAULT
            self._sqlite.execute(f"SELECT {default}").fetchall()
        if why := self._tables.rules.refusal:
            place = statement.place(column.upper())
            advice = advice_for(statement, why)
            problem = f"the default of {table.name}.{column} {why}"
            raise CommandError(f"{place}: {problem}; {advice}" if advice else f"{place}: {problem}")

    def _execute(self, statement: Statement) -> None:
        """Run a statement under the rules."""
        rules = self._tables.rules
        rules.mode = MIGRATION
        rules.is_defining = statement.defines
        try:
            self._tables.connection.execute(statement.sql).fetchone()
            if rules.full_text.is_used:
                self._tables.flush_full_text()
        except CallAborted as refusal:
            raise _failure(statement, f" {refusal}") from None
        except sqlite3.Error as error:
            raise _failure(statement, f": {error}") from None
        finally:
            rules.mode = OWN
            rules.is_defining = False

    def finish(self, *, checks_keys: bool) -> None:
        """Check what only the end can show, and complete the sum."""
        if checks_keys:
            self._check_foreign_keys()
        if self._unsummed:
            self._sums.add(sum(self._sums.scan(self._defined[name]) for name in self._unsummed))

    def _check_foreign_keys(self) -> None:
        rules = self._tables.rules
        rules.mode = MIGRATION
        rules.is_defining = True
        try:
            row = self._tables.connection.execute("PRAGMA foreign_key_check").fetchone()
        except (CallAborted, sqlite3.Error) as error:
            raise CommandError(f"the schema's foreign keys cannot be checked: {error}") from None
        finally:
            rules.mode = OWN
            rules.is_defining = False
        if row:
            raise CommandError(f"the schema leaves a row of {row[0]} without its {row[2]}")


def _failure(statement: Statement, problem: str) -> CommandError:
    """Return the error for a statement: its line, what is wrong, what to do, and its start."""
    advice = advice_for(statement, problem)
    text = f"{statement.place()}{problem}, in: {statement.code():.200}"
    return CommandError(f"{text}; {advice}" if advice else text)
