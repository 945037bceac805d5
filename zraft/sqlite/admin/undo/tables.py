"""What a commit did to one table, and the reverse of that.

In the SQL, `o` is a row as it was before the commit (old), `n` as it was after it (new), and `l` as
it is now (live).
"""

import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

from zraft.sqlite.dbapi.connection import Connection


class Obstacle(Exception):
    """Why a commit cannot be undone."""

    advice: tuple[str, ...] = ()


def quote(name: str) -> str:
    """Return a name as SQL needs it."""
    return '"{}"'.format(name.replace('"', '""'))


def values(db: Connection, sql: str, *parameters: object) -> list[Any]:
    """Return the first column of a query."""
    return [row[0] for row in db.execute(sql, parameters)]


@contextmanager
def working_on(table: str) -> Iterator[None]:
    """Refuse a table that needs a collation, function or tokenizer of the application."""
    try:
        yield
    except sqlite3.OperationalError as error:
        if error.sqlite_errorcode & 0xFF != sqlite3.SQLITE_ERROR:
            raise
        why = str(error).replace("no query solution", "no such collation for its primary key")
        raise Obstacle(f'only your program can change the table "{table}": {why}') from error


def same(a: str, b: str, columns: Iterable[str]) -> str:
    """Return the condition that two rows agree exactly: 'a' is not 'A', and 1 is not 1.0."""
    left, right = (
        ", ".join(f"+{row}.{column} COLLATE BINARY, typeof({row}.{column})" for column in columns)
        for row in (a, b)
    )
    return f"({left}) IS ({right})"


def _merged(column: str) -> str:
    """Return the old value if the commit has changed it, and otherwise the live one."""
    return f"iif({same('o', 'n', [column])}, l.{column}, o.{column})"


def found_by(sought: str, known: str, key: Iterable[str]) -> str:
    """Return the condition that two rows have exactly the same key."""
    # One comparison has the collation of the index, which may differ from the column's. The `+`
    # fixes the order of the join.
    equal = [f"{sought}.{column} = +{known}.{column}" for column in key]
    collations = "", " COLLATE BINARY", " COLLATE NOCASE", " COLLATE RTRIM"
    return " AND ".join(one + collation for one in equal for collation in collations)


class Table:
    """The columns and the key of a table, all quoted."""

    def __init__(self, db: Connection, name: str) -> None:
        self.db, self.name, self.sql_name = db, name, quote(name)
        rows = db.execute("SELECT name, pk, hidden FROM pragma_table_xinfo(?, 'after')", (name,))
        found = sorted(rows, key=lambda row: row[1])
        self.columns = [quote(column) for column, _, hidden in found if not hidden]
        """Those that are stored, and not generated."""
        self.primary_key = [quote(column) for column, place, _ in found if place]
        self.rowid = None
        """The name of the rowid, if the table has one that is none of its declared columns."""
        has_index = values(
            db, "SELECT 1 FROM pragma_index_list(?, 'after') WHERE origin='pk'", name
        )
        lacks_rowid = values(db, "SELECT wr FROM pragma_table_list(?) WHERE schema='after'", name)[
            0
        ]
        if not self.primary_key or (has_index and not lacks_rowid):
            taken = {column.lower() for column, _, _ in found}
            self.rowid = quote(min(["rowid", "_rowid_", "oid"], key=taken.__contains__))
            self.columns.append(self.rowid)
        self.key = self.primary_key or self.columns[-1:]
        self.id = None if has_index else self.key[0]
        """The key, if SQLite assigns it: an INTEGER PRIMARY KEY, or the rowid."""

    def describe(self, row: str) -> str:
        """Return an expression that names a row by its key."""
        key = " || ', ' || ".join(f"quote({row}.{column})" for column in self.key)
        return f"substr({key}, 1, 200)"

    def obstacle(self, key: str, problem: str) -> Obstacle:
        """Return the refusal for a row whose key `describe` has given."""
        names = ", ".join(column[1:-1] for column in self.key)
        row = f"({names}) = ({key})" if len(self.key) > 1 else f"{names} = {key}"
        return Obstacle(f'table "{self.name}", row {row}: {problem}')

    def rows_only_in(self, schema: str, other: str) -> str:
        """Return a query for the rows that another schema lacks, or has with other values."""
        place = found_by("b", "a", [self.rowid] if self.rowid else self.key)
        return (
            f"SELECT {', '.join(self.columns)} FROM {schema}.{self.sql_name} a WHERE NOT EXISTS"
            f" (SELECT 1 FROM {other}.{self.sql_name} b"
            f" WHERE {place} AND {same('a', 'b', self.columns)})"
        )

    def has_changed_since(self) -> bool:
        """Return whether a later commit has changed any row."""
        sides = [("main", "after"), ("after", "main")]
        return any(values(self.db, f"{self.rows_only_in(*pair)} LIMIT 1") for pair in sides)


class Change(Table):
    """The rows of a table that the commit has changed, in the temporary tables `old` and `new`."""

    def __init__(self, db: Connection, name: str) -> None:
        super().__init__(db, name)
        self.old, self.new = (quote(f"zraft {side} {name}") for side in ("old", "new"))
        self._live = f"main.{self.sql_name}"
        for rows, sides in (self.old, ("before", "after")), (self.new, ("after", "before")):
            db.execute(f"CREATE TEMP TABLE {rows} ({', '.join(self.columns)})")
            db.execute(f"INSERT INTO {rows} {self.rows_only_in(*sides)}")
        # A rowid alone does not prove that a row is still the same, so then all values must.
        self._needs_whole_rows = False
        if self.rowid and not (self.primary_key and self._has_no_null_keys()):
            self.key, self._needs_whole_rows = [self.rowid], True
        for rows in self.old, self.new:
            db.execute(f"CREATE INDEX {quote(rows)} ON {rows} ({', '.join(self.key)})")
        self.pairs = f"{self.new} n CROSS JOIN {self.old} o ON {found_by('o', 'n', self.key)}"
        differ = ", ".join(f"max(NOT {same('o', 'n', [column])})" for column in self.columns)
        self.updates, *flags = db.execute(f"SELECT count(*), {differ} FROM {self.pairs}").fetchone()
        self.updated = [column for column, flag in zip(self.columns, flags, strict=True) if flag]
        self.inserts, self.deletes = (
            values(db, f"SELECT count(*) FROM {rows}")[0] - self.updates
            for rows in (self.old, self.new)
        )
        self.is_empty = not (self.inserts or self.updates or self.deletes)

    def _has_no_null_keys(self) -> bool:
        nulls = " OR ".join(f"{column} IS NULL" for column in self.key)
        sides = self.old, self.new
        return not any(values(self.db, f"SELECT 1 FROM {x} WHERE {nulls} LIMIT 1") for x in sides)

    def merges(self) -> bool:
        """Return whether the reverse makes a row of old and later values, which never existed."""
        rows = f"{self.pairs} CROSS JOIN {self._live} l ON {found_by('l', 'n', self.key)}"
        is_intact = same("l", "n", self.columns)
        return bool(values(self.db, f"SELECT 1 FROM {rows} WHERE NOT {is_intact} LIMIT 1"))

    def check(self) -> None:
        """Refuse the reverse if it would overwrite what a later commit has done."""
        key = self.key
        is_intact = same("l", "n", self.columns)
        if not self._needs_whole_rows:  # later changes to the row's other columns can stay
            each = [f"({same('o', 'n', [c])} OR {same('l', 'n', [c])})" for c in self.updated]
            each.append(f"l.{key[0]} NOT NULL")
            is_intact = f"iif(o.{key[0]} IS NULL, {is_intact}, {' AND '.join(each)})"
        conflicts = (
            f"SELECT {self.describe('n')}, iif(l.{key[0]} IS NULL, 'deleted it', 'changed it')"
            f" FROM {self.new} n LEFT JOIN {self.old} o ON {found_by('o', 'n', key)}"
            f" LEFT JOIN {self._live} l ON {found_by('l', 'n', key)} WHERE NOT {is_intact}"
            f" UNION ALL SELECT {self.describe('o')}, 'added a row with that key'"
            f" FROM {self.old} o CROSS JOIN {self._live} l ON {found_by('l', 'o', key)}"
            f" WHERE NOT EXISTS (SELECT 1 FROM {self.new} n WHERE {found_by('n', 'o', key)})"
        )
        if found := self.db.execute(f"{conflicts} LIMIT 1").fetchall():
            obstacle = self.obstacle(found[0][0], f"a later commit has {found[0][1]}")
            obstacle.advice = ("if that later commit was a mistake too, undo it first",)
            raise obstacle

    def reverse(self, *, keeps_rowids: bool) -> None:
        """Write the reverse, once `check` has passed in the same transaction."""
        is_live = found_by("l", "n", self.key)
        if not (self.inserts or self.deletes or self.rowid in self.updated):
            # This spares the indexes of other columns, which may need the program's collations.
            # It fails if two rows swap unique values. "OR" overrides a table's own ON CONFLICT.
            merged = ", ".join(f"{column} = {_merged(column)}" for column in self.updated)
            with suppress(sqlite3.IntegrityError):
                self.db.execute(
                    f"UPDATE OR ABORT {self._live} AS l SET {merged}"
                    f" FROM {self.pairs} WHERE {is_live}"
                )
                return
        key, pair = ", ".join(self.key), f"{self.new} n WHERE {found_by('n', 'o', self.key)}"
        self.db.execute(
            f"UPDATE {self.old} AS o SET ({', '.join(self.columns)}) ="
            f" (SELECT {', '.join(map(_merged, self.columns))} FROM {self._live} l, {pair}"
            f" AND {is_live}) WHERE EXISTS (SELECT 1 FROM {pair})"
        )
        self.db.execute(
            f"DELETE FROM {self._live} AS l WHERE ({key}) IN (SELECT {key} FROM {self.new})"
            f" AND EXISTS (SELECT 1 FROM {self.new} n WHERE {found_by('n', 'l', self.key)})"
        )
        if self.rowid and self.rowid not in self.key and not keeps_rowids:
            self.db.execute(  # a later row with another key may have got the rowid
                f"UPDATE {self.old} AS o SET {self.rowid} = NULL"
                f" WHERE EXISTS (SELECT 1 FROM {self._live} WHERE {self.rowid} = o.{self.rowid})"
            )
            self._insert(order=f"{self.rowid} NULLS LAST, {key}")
        else:
            self._insert(order=key)

    def _insert(self, order: str) -> None:
        columns, rows = ", ".join(self.columns), f"FROM {self.old} o ORDER BY {order}"
        try:
            self.db.execute(f"INSERT OR FAIL INTO {self._live} ({columns}) SELECT {columns} {rows}")
        except sqlite3.IntegrityError as error:  # OR FAIL has counted the rows before this one
            [key] = values(self.db, f"SELECT {self.describe('o')} {rows} LIMIT 1 OFFSET changes()")
            raise self.obstacle(key, f"it clashes with a later commit ({error})") from error
