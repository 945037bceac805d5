"""Copies the rows of an SQLite file into the new tables of a class.

The file's pages are never used. So its page size, its encoding, its free pages and its statistics
do not reach the cluster, and the class's own constraints have checked every row.
"""

import sqlite3
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

from zraft.cluster.backup.sqlite.schemas import Schema, Table, fold
from zraft.machine.database.row_sums import LAST_COUNTED_ROWID, LAST_ROWID
from zraft.machine.database.rules import MAX_ROW_BYTES

PROGRESS_STEPS = 200_000  # of SQLite's program
NAMED_ORPHANS = 10  # pairs of tables
CHECKING_KEYS = "checking foreign keys"

_SETUP = """
    PRAGMA main.journal_mode = OFF;  -- after a failure, the file is deleted
    PRAGMA main.synchronous = OFF;
    PRAGMA main.cache_size = -16384;
    PRAGMA foreign_keys = OFF;
    PRAGMA temp_store = FILE;
"""


class RowCopier:
    """Fills a closed database that has the class's schema. Methods raise sqlite3.Error."""

    def __init__(
        self, target: Path, source: sqlite3.Connection, uri: str, progress: Callable[[str], None]
    ) -> None:
        """`source` is a connection to `uri`."""
        self.step = ""
        """What is being done, for a message about an error."""
        self._path = target
        self._source = source
        self._uri = uri
        self._progress = progress
        self._is_attached = source.execute("PRAGMA encoding").fetchone()[0] == "UTF-8"

    def copy(self, schema: Schema) -> dict[str, int]:
        """Replace the rows of all tables; return how many each has now."""
        # No trigger may fire, and an index is far cheaper to build from all rows at once.
        rebuilt = [
            item for item in schema.definitions.values() if item.kind in {"index", "trigger"}
        ]
        counts = {}
        with closing(
            sqlite3.connect(self._path.as_uri(), uri=True, isolation_level=None)
        ) as target:
            target.executescript(_SETUP)
            target.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, MAX_ROW_BYTES)
            target.set_progress_handler(self._report, PROGRESS_STEPS)
            for definition in rebuilt:
                target.execute(f"DROP {definition.kind} {_quoted(definition.name)}")
            if self._is_attached:
                target.execute("ATTACH ? AS source", (self._uri,))
            target.execute("BEGIN")
            for table in schema.tables.values():
                self.step = f"copying table {table.name}"
                counts[table.name] = self._copy_table(target, table)
            self._copy_counters(target, schema)
            target.execute("COMMIT")
            if self._is_attached:
                target.execute("DETACH source")
            for definition in rebuilt:
                self.step = f"creating {definition.kind} {definition.name}"
                target.execute(definition.sql)
            self.step = CHECKING_KEYS
            _check_foreign_keys(target)
        return counts

    def _report(self) -> None:
        self._progress(f"{self.step}, {self._path.stat().st_size >> 20} MiB written")

    def _copy_table(self, target: sqlite3.Connection, table: Table) -> int:
        name = _quoted(table.name)
        columns = [_quoted(item.name) for item in table.columns.values() if not item.is_generated]
        is_index = "SELECT 1 FROM pragma_index_info(?)"  # as only a table WITHOUT ROWID is
        had_rowid = not self._source.execute(is_index, (table.name,)).fetchall()
        if table.has_rowid and had_rowid and not table.rowid_column:
            columns.append("_rowid_")
        target.execute(f"DELETE FROM main.{name}")  # the rows that the schema has inserted
        # Without OR ABORT, a constraint's own ON CONFLICT could drop a row silently.
        insert = f"INSERT OR ABORT INTO main.{name} ({', '.join(columns)})"
        select = (
            f"SELECT {', '.join(columns)} FROM {'source.' * self._is_attached}{name} NOT INDEXED"
        )
        if self._is_attached:  # this keeps a text's bytes even if they are not UTF-8
            count = target.execute(f"{insert} {select}").rowcount
        else:  # SQLite attaches only a file of the same encoding
            values = f"VALUES ({', '.join('?' * len(columns))})"
            count = target.executemany(f"{insert} {values}", self._source.execute(select)).rowcount
        if table.has_rowid:
            last = f"SELECT 1 FROM main.{name} WHERE _rowid_ = {LAST_ROWID}"
            if target.execute(last).fetchall():
                raise sqlite3.DataError("it has the rowid 2**63 - 1, so SQLite cannot count on")
        return count

    def _copy_counters(self, target: sqlite3.Connection, schema: Schema) -> None:
        """AUTOINCREMENT must not reuse the rowid of a row that was deleted before the import."""
        self.step = "copying sqlite_sequence"
        exists = "SELECT 1 FROM main.sqlite_master WHERE name = 'sqlite_sequence'"
        if not target.execute(exists).fetchall():
            return
        saved = {}
        if self._source.execute(exists).fetchall():
            # A table may have several rows here. SQLite uses the first that has its exact name.
            select = (
                "SELECT name, CAST(seq AS INTEGER) FROM sqlite_sequence WHERE name IN"
                " (SELECT name FROM sqlite_master WHERE type = 'table') ORDER BY rowid DESC"
            )
            saved = {fold(name): seq or 0 for name, seq in self._source.execute(select)}
        target.execute("DELETE FROM main.sqlite_sequence")
        for key, table in schema.tables.items():
            if table.autoincrements:
                highest = f"SELECT coalesce(max(_rowid_), 0) FROM main.{_quoted(table.name)}"
                counter = max(saved.get(key, 0), *target.execute(highest).fetchone())
                if counter >= LAST_COUNTED_ROWID:
                    raise sqlite3.DataError(f"the counter of {table.name} is too near to 2**63")
                if counter:
                    insert = "INSERT INTO main.sqlite_sequence VALUES (?, ?)"
                    target.execute(insert, (table.name, counter))


def _check_foreign_keys(target: sqlite3.Connection) -> None:
    """SQLite checks them only on request, so many files have orphans. A cluster always checks."""
    missing = """
        SELECT child.name, link."table"
        FROM sqlite_master child, pragma_foreign_key_list(child.name) link
        WHERE child.type = 'table' AND NOT EXISTS (SELECT 1 FROM pragma_table_info(link."table"))
    """
    missing_parents = {*target.execute(missing)}
    select = (
        'SELECT "table", parent, count(*), min(rowid) FROM pragma_foreign_key_check GROUP BY 1, 2'
    )
    orphans = []
    for table, parent, count, rowid in target.execute(select).fetchmany(NAMED_ORPHANS):
        if (table, parent) in missing_parents:  # the schema is wrong then, and not the rows
            raise sqlite3.OperationalError(f"{table} refers to the table {parent}, which is gone")
        first = "" if rowid is None else f", the first with rowid {rowid}"
        orphans.append(f"rows of {table} without their row in {parent}: {count:,}{first}")
    if orphans:
        raise sqlite3.IntegrityError("\n".join(orphans))


def _quoted(name: str) -> str:
    """Not in double quotes, in which SQLite takes an unknown name for a text."""
    return "`" + name.replace("`", "``") + "`"
