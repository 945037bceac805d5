"""Recomputes the digest of a database's rows after the one failure that its triggers miss.

SQLite runs the action of a foreign key before the triggers of the parent row. If the action reaches
a DELETE trigger that runs into ON CONFLICT FAIL, the statement ends there, but keeps its changes.
The parent row has then changed uncounted. From level 8 on, a command that goes on after what may be
such an error ends with a *recount*: a scan that replaces the sum. On a node with a damaged row that
gives another digest than on the others, so the damage is noticed all the same.
"""

import sqlite3
from collections.abc import Iterable
from itertools import chain, pairwise

from zraft.machine.database.connection import words_of
from zraft.machine.database.rules import RESERVED, Rules
from zraft.machine.database.tokens import quoted

_ACTIONS = {(event, word) for event in ("DELETE", "UPDATE") for word in ("CASCADE", "SET")}
_FAILS = {("CONFLICT", "FAIL"), ("OR", "FAIL")}


def can_miscount(definitions: Iterable[str]) -> bool:
    """Return whether a schema has all that this failure needs."""
    words = [*chain.from_iterable(words_of(sql) for sql in definitions if _may_matter(sql))]
    pairs = {*pairwise(words)}
    return "TRIGGER" in words and bool(pairs & _FAILS) and bool(pairs & _ACTIONS)


def _may_matter(sql: str) -> bool:
    """Save the time to split hundreds of definitions into words."""
    capitals = sql.upper()
    return "FAIL" in capitals or "TRIGGER" in capitals or "REFERENCES" in capitals


class Miscounts:
    """Notices the commands that need a recount. The methods raise sqlite3.Error."""

    def __init__(self, sqlite: sqlite3.Connection, rules: Rules) -> None:
        self._sqlite = sqlite
        self._rules = rules
        self.deletes: set[None] = set()
        """Not empty if the running command has begun to delete a row of a watched table."""
        # A Python function would need a frame, and so change where a command overflows its stack.
        sqlite.create_function("zraft_note_delete", 1, self.deletes.add)

    def create_triggers(self) -> None:
        """Watch the deletes in tables that have triggers, if the schema `can_miscount`."""
        select = "SELECT type, tbl_name, sql FROM sqlite_master WHERE type IN ('table', 'trigger')"
        defined = self._sqlite.execute(select).fetchall()
        if not can_miscount(sql for _, _, sql in defined):
            return
        tables = {name.lower(): name for kind, name, _ in defined if kind == "table"}
        watched = {name.lower() for kind, name, _ in defined if kind == "trigger"} & tables.keys()
        for number, table in enumerate(sorted(watched)):
            name = f"{RESERVED}miscount_{number}"
            self._sqlite.execute(
                f"CREATE TEMP TRIGGER {name} BEFORE DELETE ON main.{quoted(tables[table])}"
                " BEGIN SELECT zraft_note_delete(NULL); END"
            )
            self._rules.own_triggers.add(name)
