"""Finds mistakes in a schema that loads. They are warnings, because 0.7.0 took such schemas.

Most common is a trigger that sets `updated_at`. Its own UPDATE fires it again, because triggers
recurse here. Whether a WHEN or a WHERE ends that shows only in a run, so each is tried on a row.
"""

import re
import sqlite3
from collections.abc import Iterator, Mapping
from contextlib import closing, suppress
from itertools import takewhile

from zraft.machine.base import Ctx
from zraft.machine.database.connection import words_of
from zraft.machine.database.rules import MIGRATION, OWN
from zraft.machine.database.scripts import Statement, skipped_setting, statements_of
from zraft.machine.database.tables import Tables
from zraft.machine.database.tokens import name_in, quoted, tokens_of
from zraft.machine.levels import NEWEST

MAX_DEPTH = 20  # of triggers on the one row. SQLite's own limit of 1,000 would only take longer
MAX_STEPS = 1_000_000  # of a trial. With its made-up row, a trigger's query may never end

_DEFINED = "SELECT type, name, tbl_name, sql FROM sqlite_master WHERE type IN ('trigger', 'view')"
_TIME_ZONE = re.compile(r""",\s*['"](localtime|utc)['"]\s*[,)]""", re.IGNORECASE)
_ENDLESS_COMMENT = re.compile(r"--[^\r\n']*\r+[^\r\n]")
_TOO_DEEP = re.compile("recursion|nested too deep")  # the words vary with the version of SQLite
_CALLS_TIME = frozenset({"DATE", "TIME", "DATETIME", "JULIANDAY", "UNIXEPOCH", "STRFTIME"})
_ONCE_RUN = "If that script has run already, drop and create it in a new version"


def find_mistakes(tables: Tables, scripts: Mapping[int, str], ctx: Ctx) -> list[str]:
    """Return a warning for each. `tables` are new ones with these scripts, and stay as they are."""
    defined = tables.sqlite.execute(_DEFINED).fetchall()
    found = [
        f"schema[{version}] ends a comment with a carriage return, which SQLite does not take for"
        " the end of a line. Read the file as text, such as with Path.read_text"
        for version, script in scripts.items()
        if _ENDLESS_COMMENT.search(script)
    ]
    if not (found or defined or tables.sums.tables() or tables.rules.full_text.names):
        found.append("schema creates no table. If it comes from a file, that may be empty")
    for kind, name, _, sql in defined:
        if (zone := _TIME_ZONE.search(sql)) and not _CALLS_TIME.isdisjoint(words_of(sql)):
            place = _definition(scripts, name).place(zone[1].upper())
            found.append(
                f"{place}: the {kind} {name} uses '{zone[1]}', which is refused, because the nodes'"
                f" time zones may differ. Remove that argument. {_ONCE_RUN}"
            )
    triggers = [row[1:] for row in defined if row[0] == "trigger"]
    for name, table, columns in _recursing(tables, triggers, ctx):
        place = _definition(scripts, name).place("UPDATE")
        edit = f"Write: AFTER UPDATE OF {', '.join(columns)} ON {_shown(table)}"
        if not columns:
            edit = "Make it an AFTER trigger, with a WHEN that is false once the row is right"
        found.append(
            f"{place}: the trigger {name} changes its own table, so updates of {table} will fail."
            f" {edit}. {_ONCE_RUN}"
        )
    return [*found, *_skipped_settings(scripts), *_unwritable_tables(tables)]


def _skipped_settings(scripts: Mapping[int, str]) -> Iterator[str]:
    for version, script in scripts.items():
        has_any = "pragma" in script.lower()  # a large script takes long to split
        statements = statements_of(script, version, NEWEST.number) if has_any else ()
        if skipped := [statement for statement in statements if skipped_setting(statement)]:
            names = ", ".join(dict.fromkeys(map(skipped_setting, skipped)))
            deleted = " Deleted rows stay in a node's files for a while." * ("secure_del" in names)
            yield (
                f"{skipped[0].place()}: PRAGMA {names} has no effect, because zraft manages the"
                f" file.{deleted} Remove the statement, unless that script has run already"
            )


def _unwritable_tables(tables: Tables) -> Iterator[str]:
    """SQLite resolves the names in foreign keys and triggers only when it prepares a write."""
    failing: dict[str, dict[str, None]] = {}  # the tables, by the error
    for name, table in tables.sums.tables().items():
        changes = ", ".join(f"{quoted(column)} = NULL" for column in table.columns)
        for write in ("INSERT INTO {} DEFAULT VALUES", "DELETE FROM {}", "UPDATE {} SET {}"):
            try:
                tables.sqlite.execute(f"EXPLAIN {write.format(quoted(name), changes)}").close()
            except sqlite3.Error as error:
                failing.setdefault(str(error), {})[name] = None
    for problem, names in failing.items():
        edit = "Correct the foreign key, the trigger or the default that names it"
        if "foreign key mismatch" in problem:
            edit = "Let that foreign key name a primary key, or add a UNIQUE index on its columns"
        yield (
            f"schema loads, but writes to {', '.join(names)} will fail: {problem}. {edit}."
            " If that script has run already, do so in a new version"
        )


def _recursing(
    tables: Tables, triggers: list[tuple[str, str, str]], ctx: Ctx
) -> Iterator[tuple[str, str, list[str]]]:
    """Yield each trigger that fails an update, its table, and the columns that it leaves alone."""
    suspects = [trigger for trigger in triggers if words_of(trigger[2]).count("UPDATE") > 1]
    if not suspects:
        return
    sqlite = tables.sqlite
    tables.begin_command(ctx)
    tables.rules.mode = OWN
    depth = sqlite.setlimit(sqlite3.SQLITE_LIMIT_TRIGGER_DEPTH, MAX_DEPTH)
    try:
        sqlite.execute("PRAGMA defer_foreign_keys = ON")
        sqlite.execute("PRAGMA ignore_check_constraints = ON")
        tables.sums.drop_triggers()
        for name, _, _ in triggers:
            sqlite.execute(f"DROP TRIGGER {quoted(name)}")
        for name, table, sql in suspects:
            sqlite.execute(sql)
            with tables.limited_to(MAX_STEPS):
                fails = _fails_updates(tables, table)
            if fails:
                yield name, table, _other_columns(tables, name, table, sql)
            if not sqlite.in_transaction:  # a rollback has brought all triggers back
                return
            sqlite.execute(f"DROP TRIGGER {quoted(name)}")
    finally:
        sqlite.setlimit(sqlite3.SQLITE_LIMIT_TRIGGER_DEPTH, depth)
        sqlite.execute("PRAGMA ignore_check_constraints = OFF")
        sqlite.rollback()


def _columns(tables: Tables, table: str) -> list[tuple[str, str]]:
    select = "SELECT name, type FROM pragma_table_info(?)"
    return tables.sqlite.execute(select, (table,)).fetchall()


def _fails_updates(tables: Tables, table: str) -> bool:
    """Update all columns of a new row, twice: a WHEN may hold only within the same second."""
    rules = tables.rules
    columns = _columns(tables, table)
    names = [quoted(name) for name, _ in columns]
    values = [b"1" if kind == "BLOB" else number for number, (_, kind) in enumerate(columns, 1)]
    changes = ", ".join(f"{name} = {name}" for name in names)
    insert = f"INSERT OR IGNORE INTO {quoted(table)} VALUES ({', '.join('?' * len(names))})"
    with suppress(sqlite3.Error):  # an update of no row still shows a BEFORE trigger
        tables.sqlite.execute(insert, values)
    if not tables.sqlite.in_transaction:
        return False  # nothing would undo the update
    rules.triggers.writes.clear()
    rules.mode = MIGRATION
    try:
        for _ in range(2):
            tables.sqlite.execute(f"{MIGRATION}UPDATE {quoted(table)} SET {changes}")
    except sqlite3.Error as error:
        return bool(_TOO_DEEP.search(str(error))) or "BEFORE trigger" in rules.refusal
    finally:
        rules.mode = OWN
        rules.refusal = ""
    return False


def _other_columns(tables: Tables, trigger: str, table: str, sql: str) -> list[str]:
    """Return the columns that fire a trigger, without those that it writes."""
    head = [name_in(token).lower() for token in takewhile(_is_before_table, tokens_of(sql))]
    names = [name for name, _ in _columns(tables, table)]
    if "of" in head:
        names = [name for name in names if name.lower() in head[head.index("of") :]]
    writes = tables.rules.triggers.writes[trigger]
    written = {write.column for write in writes if write.table == table.lower()}
    return [_shown(name) for name in names if name.lower() not in written]


def _is_before_table(token: str) -> bool:
    return token.upper() != "ON"


def _shown(name: str) -> str:
    """Quote a name only if SQLite needs that, as for a keyword."""
    if name.isidentifier():
        with suppress(sqlite3.Error), closing(sqlite3.connect(":memory:")) as scratch:
            scratch.execute(f"CREATE TABLE {name} ({name})")
            return name
    return quoted(name)


def _definition(scripts: Mapping[int, str], name: str) -> Statement:
    """Return the last statement that creates a trigger or a view."""
    return [
        statement
        for version in sorted(scripts)
        for statement in statements_of(scripts[version], version, NEWEST.number)
        if statement.words[:2] in {("CREATE", "TRIGGER"), ("CREATE", "VIEW")}
        and name in map(name_in, tokens_of(statement.sql)[2:8])
    ][-1]
