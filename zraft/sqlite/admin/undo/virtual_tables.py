"""Full-text indexes and R-trees, which keep their data in ordinary *shadow* tables.

The rows of those make sense only together. So they are put back only if none has changed since the
commit, which works for any module. Otherwise the reverse goes through the virtual table.
"""

import re
import sqlite3
from collections.abc import Callable
from contextlib import closing, suppress
from functools import cached_property
from pathlib import Path

import apsw

from zraft.sqlite.admin.local_files import heed_signals
from zraft.sqlite.admin.undo.tables import Change, Obstacle, Table, quote, working_on
from zraft.sqlite.dbapi.connection import Connection

_QUOTED_OR_COMMENT = re.compile(r"""('[^']*'|"[^"]*"|`[^`]*`|\[[^]]*])|--.*|/\*[\s\S]*?\*/""")
_MODULE = re.compile(r"\bUSING\W+(\w+)", re.IGNORECASE)
_KNOWN = {"fts3", "fts4", "fts5", "rtree", "rtree_i32", "geopoly"}
_HAS_EXTERNAL_CONTENT = re.compile(r"\bcontent\s*=", re.IGNORECASE)
_NAMES_ITS_CONTENT = re.compile(r"\bcontent\s*=[\s'\"`\[]*\w", re.IGNORECASE)
# Without content, or with a language for each row, a query does not return what was inserted.
_IS_OPAQUE = re.compile(r"\bcontent\s*=[\s'\"`\[\]]*[,)]|\b(languageid|locale)\s*=", re.IGNORECASE)


def without_comments(sql: str) -> str:
    """Return a definition as the other functions here need it."""
    return _QUOTED_OR_COMMENT.sub(lambda found: found[1] or " ", sql)


def _module_in(sql: str) -> str:
    found = _MODULE.search(sql)
    return found[1].lower() if found else ""


def shadow_tables(db: Connection, name: str, sql: str) -> set[str]:
    """Return the tables that belong to a virtual table. For an unknown module, guess by name."""
    tables = db.execute("SELECT name, type FROM pragma_table_list WHERE schema = 'after'")
    if _module_in(sql) in _KNOWN:
        own = {x for x, kind in tables if kind == "shadow" and x.rpartition("_")[0] == name}
        # SQLite goes by the name alone, even if the program has made that table.
        return own - {f"{name}_content"} if _NAMES_ITS_CONTENT.search(sql) else own
    return {x for x, kind in tables if kind == "table" and x.startswith(f"{name}_")}


class VirtualTable:
    """A virtual table that the commit has changed."""

    def __init__(
        self, db: Connection, name: str, sql: str, shadows: list[Change], before: Path
    ) -> None:
        self.name, self.shadows = name, shadows
        self._db, self._sql, self._before = db, sql, before
        self.has_external_content = bool(_HAS_EXTERNAL_CONTENT.search(sql))
        self.rows: Change | None = None
        """What has changed in the virtual table itself, if a query can tell that."""
        if _module_in(sql) in _KNOWN and not _IS_OPAQUE.search(sql):
            with suppress(Obstacle), working_on(name):
                self.rows = Change(db, name)

    def plan(self, *, merges: bool) -> tuple[list[Change], Change | None]:
        """Return the changes to reverse, and the rows to index anew around all other changes.

        If the reverse `merges` rows of ordinary tables, what the index had of them may be outdated:
        a row can have been edited while the triggers left it out.
        """
        names = shadow_tables(self._db, self.name, self._sql)
        if not (merges or any(Table(self._db, name).has_changed_since() for name in names)):
            return self.shadows, None
        if self.rows is None or (merges and self.rows.inserts and not self.has_external_content):
            raise self._obstacle("only your program knows how to fill it")
        if not self.has_external_content:
            return [] if self.rows.is_empty else [self.rows], None
        if not self._has_matched_its_content:
            raise self._obstacle("it is no exact index of its content table")
        return [], self.rows

    def unindex(self, rows: Change) -> None:
        """Take rows out of the index, while the content table has them as they were indexed."""
        self._db.execute(f"DELETE FROM main.{rows.sql_name} WHERE {_is_among(rows)}")

    def index(self, rows: Change) -> None:
        """Index rows as the content table has them now."""
        table, columns = f"main.{rows.sql_name}", ", ".join(rows.columns)
        self._db.execute(
            f"INSERT INTO {table} ({columns}) SELECT {columns} FROM {table} WHERE {_is_among(rows)}"
        )
        if not self._matches_its_content(self._db.execute):
            raise self._obstacle("it is no exact index of its content table")

    @cached_property
    def _has_matched_its_content(self) -> bool:
        """Triggers may index only some rows, or other texts. We would not know what to index."""
        with closing(heed_signals(apsw.Connection(str(self._before)))) as copy:
            copy.execute("BEGIN")  # the check counts as a write, and the file must not change
            return self._matches_its_content(copy.execute)

    def _matches_its_content(self, execute: Callable[[str], object]) -> bool:
        table = quote(self.name)
        column, value = (", rank", ", 1") if _module_in(self._sql) == "fts5" else ("", "")
        try:
            execute(f"INSERT INTO main.{table} ({table}{column}) VALUES ('integrity-check'{value})")
        except apsw.CorruptError:
            return False
        except sqlite3.DatabaseError as error:
            if error.sqlite_errorcode != apsw.SQLITE_CORRUPT_VTAB:
                raise
            return False
        return True

    def _obstacle(self, problem: str) -> Obstacle:
        return Obstacle(
            f'a later commit has changed the table "{self.name}" or its rows too, and {problem}'
        )


def _is_among(rows: Change) -> str:
    rowid = rows.rowid
    return f"{rowid} IN (SELECT {rowid} FROM {rows.old} UNION SELECT {rowid} FROM {rows.new})"
