"""Finds a BEFORE trigger that changes its own table, also through other triggers or foreign keys.

SQLite leaves the outcome undefined. In practice `OLD` keeps the values from before that change, so
the sum of the rows would go wrong, and every copy and backup would count as damaged.
"""

import sqlite3
from collections import defaultdict
from collections.abc import Iterable
from sqlite3 import SQLITE_DELETE, SQLITE_INSERT, SQLITE_UPDATE
from typing import NamedTuple

_ACTIONS = {"INSERT": SQLITE_INSERT, "UPDATE": SQLITE_UPDATE, "DELETE": SQLITE_DELETE}
_PASSIVE = {"NO ACTION", "RESTRICT"}
_FOREIGN_KEYS = """
    SELECT child.name, link."from", link."table", parent.name, on_update, on_delete
    FROM sqlite_master child, pragma_foreign_key_list(child.name) link,
        pragma_table_info(link."table") parent
    WHERE child.type = 'table' AND coalesce(parent.name = link."to" COLLATE NOCASE, parent.pk)
"""


class Write(NamedTuple):
    """A write as the authorizer reports it, with names in lower case."""

    action: int
    table: str
    column: str = ""  # of an update


class Triggers:
    """The class's triggers, and what they write in the statement that is being prepared."""

    def __init__(self) -> None:
        self.writes: defaultdict[str, set[Write]] = defaultdict(set)
        self._before: dict[str, str] = {}  # those before an update or a delete, and their tables
        self._fired: defaultdict[tuple[int, str], list[str]] = defaultdict(list)
        self._cascades: defaultdict[Write, set[Write]] = defaultdict(set)

    def load(
        self, sqlite: sqlite3.Connection, defined: Iterable[tuple[str, str, tuple[str, ...]]]
    ) -> None:
        """Take each trigger's name, table and words, and read the foreign keys."""
        for name, table, words in defined:
            event = next(word for word in words if word in _ACTIONS)
            self._fired[_ACTIONS[event], table.lower()].append(name)
            timing = words[3 : words.index(event)]  # after CREATE TRIGGER name
            if event != "INSERT" and not {"AFTER", "INSTEAD"} & {*timing}:
                self._before[name] = table.lower()
        for *names, on_update, on_delete in sqlite.execute(_FOREIGN_KEYS) if self._before else ():
            child, column, parent, key = map(str.lower, names)
            update = Write(SQLITE_UPDATE, child, column)
            if on_update not in _PASSIVE:
                self._cascades[Write(SQLITE_UPDATE, parent, key)].add(update)
            if on_delete not in _PASSIVE:
                effect = Write(SQLITE_DELETE, child) if on_delete == "CASCADE" else update
                self._cascades[Write(SQLITE_DELETE, parent)].add(effect)

    def judge(self, trigger: str, write: Write) -> str:
        """Record a trigger's write; return why the statement is refused, or ""."""
        self.writes[trigger].add(write)
        for name, table in self._before.items():
            if any(effect.table == table for effect in self._effects(name)):
                undefined = "which SQLite leaves undefined; make it an AFTER trigger"
                return f"changed {table} through its BEFORE trigger {name}, {undefined}"
        return ""

    def _effects(self, trigger: str) -> set[Write]:
        found, pending = set(), {*self.writes[trigger]}
        while pending:
            found.add(write := pending.pop())
            fired = [self.writes[name] for name in self._fired[write.action, write.table]]
            pending |= self._cascades[write].union(*fired) - found
        return found
