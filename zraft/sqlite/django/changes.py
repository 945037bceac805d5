"""Which foreign keys the statements of a transaction can have broken.

    a key breaks if                    as told by
    its table gets a row               the authorizer: INSERT
    its parent loses a row             the authorizer: DELETE, which includes DROP TABLE
    a column at either end changes     the authorizer: UPDATE
    a REPLACE deletes a parent's row   the word, in a statement or in the parent's definition
    ALTER TABLE moves either end       the statement, if it has a form that is known here

SQLite calls the authorizer as it prepares a statement, also for the statement's triggers. So the
cost does not grow with the rows.
"""

import re
import sqlite3
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from functools import partial

from zraft.sqlite.dbapi.connection import Connection

_REPLACES = re.compile(r"\breplace\b(?!\s*\()", re.IGNORECASE)  # but not the function
_EDITS_SCHEMA = re.compile(r"\b(alter|writable_schema)\b", re.IGNORECASE)
_NAME = r'(?:"[^"]+"|\w+)'
_ALTER_TABLE = re.compile(
    rf"""\s* ALTER \s+ TABLE \s+ (?P<table>{_NAME}) \s+ (?:
        ADD \s (?P<definition>.*)
        | RENAME \s+ TO \s+ (?P<new_table>{_NAME})
        | RENAME \s+ (?:COLUMN \s+)? (?P<column>{_NAME}) \s+ TO \s+ (?P<new_column>{_NAME})
        | DROP \s+ (?:COLUMN \s+)? (?P<dropped>{_NAME})
    ) [\s;]*""",
    re.IGNORECASE | re.VERBOSE | re.DOTALL,
)
_KEYS = """
    SELECT child.name, key."from", key."table", key."to", ifnull(parent.sql, '')
    FROM sqlite_schema AS child
    JOIN pragma_foreign_key_list(child.name) AS key
    LEFT JOIN sqlite_schema AS parent
        ON parent.type = 'table' AND parent.name = key."table" COLLATE NOCASE
    WHERE child.type = 'table'
"""


class Changes:
    """Watches a connection until `stop`. It keeps all names in lower case."""

    def __init__(self, db: Connection) -> None:
        self._db = db
        self._inserted: set[str] = set()
        self._deleted: set[str] = set()
        self._updated: defaultdict[str, set[str]] = defaultdict(set)  # columns, by table
        self._replaces = False
        self._hooks: tuple[object, object] | None = None
        # A connection has room for one hook of each kind, and the program's own must stay.
        self._is_complete = self._installed_hooks() == (None, None)
        if self._is_complete:
            db.set_authorizer(self._note_access)  # SQLite then prepares cached statements again
            db._db.exec_trace = self._note_statement  # unlike a trace callback, without the values
            self._hooks = self._installed_hooks()

    def _installed_hooks(self) -> tuple[object, object]:
        return self._db._db.authorizer, self._db._db.exec_trace

    def stop(self) -> None:
        """Remove the hooks, except one that the program has replaced meanwhile."""
        if self._hooks is None or self._db._handle.is_closed:
            self._is_complete = False
            return
        authorizer, tracer = self._installed_hooks()
        self._is_complete &= (authorizer, tracer) == self._hooks
        if authorizer is self._hooks[0]:
            self._db.set_authorizer(None)
        if tracer is self._hooks[1]:
            self._db.set_trace_callback(None)

    def _note_access(
        self, action: int, table: str, column: str, database: str, trigger: str | None
    ) -> int:
        if action == sqlite3.SQLITE_INSERT:
            self._inserted.add(table.lower())
        elif action == sqlite3.SQLITE_UPDATE:
            self._updated[table.lower()].add(column.lower())
        # A trigger's text is not traced, so any of its writes may be a REPLACE.
        is_write = action in {sqlite3.SQLITE_INSERT, sqlite3.SQLITE_UPDATE}
        if action == sqlite3.SQLITE_DELETE or (is_write and trigger is not None):
            self._deleted.add(table.lower())
        return sqlite3.SQLITE_OK

    def _note_statement(self, cursor: object, sql: str, bindings: object) -> bool:
        self._replaces |= bool(_REPLACES.search(sql))
        if found := _ALTER_TABLE.fullmatch(sql):
            parts = found.groupdict().items()
            self._note_alter(**{key: text.strip('"').lower() for key, text in parts if text})
        elif _EDITS_SCHEMA.search(sql):
            self._is_complete = False
        return True

    def _note_alter(
        self, table: str, definition: str = "", new_table: str = "", **columns: str
    ) -> None:
        self._updated[table].update(columns.values())
        if "references" in definition:
            self._inserted.add(table)
        if new_table:
            self._inserted |= {table, new_table}
            self._deleted |= {table, new_table}

    @contextmanager
    def copying(self, table: str, changed_columns: Iterable[str]) -> Iterator[None]:
        """Know that a block replaces a table by a copy of all its rows, which thus loses none."""
        name, before = table.lower(), self._definitions(table)
        had_deletes = name in self._deleted
        yield
        if not had_deletes:
            self._deleted.discard(name)
        # The copy follows the model, from which the table may have differed.
        redefined = [column for column, _ in before ^ self._definitions(table)]
        self._updated[name].update(column.lower() for column in (*changed_columns, *redefined))

    def _definitions(self, table: str) -> set[tuple[str, object]]:
        """Return each column's name, with its type, collation and constraints."""
        describe = partial(self._db._configure, self._db._db.column_metadata, "main", table)
        return {
            (name, (is_generated, describe(name))) for name, _, is_generated in self._columns(table)
        }

    def _columns(self, table: str) -> list[tuple[str, int, int]]:
        query = "SELECT name, pk, hidden FROM pragma_table_xinfo(?, 'main')"
        return self._db.execute(query, (table,)).fetchall()

    def suspects(self) -> list[str] | None:
        """Return the tables whose keys can have broken; None if that may be any."""
        if not self._is_complete:
            return None
        keys = self._db.execute(_KEYS).fetchall()
        return sorted(
            {
                child
                for child, column, parent, parent_column, parent_sql in keys
                if child.lower() in self._inserted
                or self._may_have_lost_rows(parent.lower(), parent_sql)
                or self._may_have_changed(child, column)
                or self._may_have_changed(parent, parent_column)
            }
        )

    def _may_have_lost_rows(self, table: str, sql: str) -> bool:
        is_written = table in self._inserted or bool(self._updated[table])
        can_replace = self._replaces or bool(_REPLACES.search(sql))
        return table in self._deleted or (is_written and can_replace)

    def _may_have_changed(self, table: str, column: str | None) -> bool:
        """Return that for a column; None stands for the primary key, as in a REFERENCES clause."""
        if not (updated := self._updated[table.lower()]):
            return False
        return any(
            name.lower() in updated or is_generated or (is_primary and "rowid" in updated)
            for name, is_primary, is_generated in self._columns(table)
            if (is_primary if column is None else name.lower() == column.lower())
        )
