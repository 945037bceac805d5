"""`Cursor`, as in `sqlite3`."""

from __future__ import annotations

import operator
import sqlite3
from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING, Any, Self

import apsw

from zraft.sqlite.dbapi.execution import Execution, describe
from zraft.sqlite.dbapi.handle import Handle
from zraft.sqlite.dbapi.parameters import Bindings, bind
from zraft.sqlite.dbapi.rows import Columns, Converters, Description, Values, columns_of, convert
from zraft.sqlite.dbapi.statements import Statement, parse
from zraft.sqlite.dbapi.transactions import LEGACY_TRANSACTION_CONTROL

if TYPE_CHECKING:
    from zraft.sqlite.dbapi.connection import Connection


class Cursor:
    """Runs statements and returns their rows, like `sqlite3.Cursor`."""

    def __init__(self, connection: Connection, /) -> None:
        handle = getattr(connection, "_handle", None)
        if not isinstance(handle, Handle):
            raise TypeError(
                f"a cursor needs a connection of zraft.sqlite, not {type(connection).__name__}"
            )
        self.arraysize = 1
        self.row_factory: Callable[[Any, Values], Any] | None = None
        self._connection = connection
        self._handle = handle
        self._is_closed = False
        self._rowcount = -1
        self._lastrowid: int | None = None
        self._columns: Columns | None = None
        self._converters: Converters | None = None
        # The cursor stays one row ahead, so the fetch of the last row frees the read lock.
        self._next_row: Values | None = None
        self._later_rows: Iterator[Values] | None = None

    @property
    def connection(self) -> Connection:
        """The connection that this cursor belongs to."""
        return self._connection

    @property
    def description(self) -> Description | None:
        """For each column of the last query, its name and six times None."""
        return None if self._columns is None else self._columns.description

    @property
    def rowcount(self) -> int:
        """How many rows the last INSERT, UPDATE, DELETE or REPLACE changed; otherwise -1."""
        return self._rowcount

    @property
    def lastrowid(self) -> int | None:
        """The id of the row that was last inserted, as of the last `execute`."""
        return self._lastrowid

    def execute(self, sql: str, parameters: Any = (), /) -> Self:
        """Run one statement, with a sequence or a dict of values for its placeholders."""
        statement = parse(sql)
        with self._lock():
            try:
                self._clear()
                self._run(statement, bind(parameters))
                self._lastrowid = self._handle.db.last_insert_rowid()
            except BaseException as error:
                self._clear()
                self._handle.report(error)
                raise
        return self

    def executemany(self, sql: str, seq_of_parameters: Iterable[Any], /) -> Self:
        """Run one statement that writes, once for each item."""
        statement = parse(sql)
        with self._lock():
            try:
                self._clear()
                changed = 0
                for parameters in seq_of_parameters:
                    self._run(statement, bind(parameters), must_write=True)
                    changed += self._rowcount
                self._drop_rows()
                self._rowcount = changed if statement.is_dml else -1
            except BaseException as error:
                self._clear()
                self._handle.report(error)
                raise
        return self

    def executescript(self, sql_script: str, /) -> Self:
        """Run several statements. Unless `autocommit` is set, commit an open transaction first."""
        if "\0" in str(sql_script):
            raise ValueError("embedded null character")
        script = parse(sql_script)
        transactions = self._handle.transactions
        with self._lock(), self._handle.use() as db:
            if transactions.autocommit == LEGACY_TRANSACTION_CONTROL and transactions.is_open:
                transactions.commit()
            transactions.admit(parse(""))
            Execution(self._handle, script, []).run_script(db.cursor())
        return self

    def fetchone(self) -> Any:
        """Return the next row, or None."""
        with self._lock():
            return None if self._next_row is None else self._fetch()

    def fetchmany(self, size: int | None = None) -> list[Any]:
        """Return the next `size` rows; by default, `arraysize` of them."""
        size = operator.index(self.arraysize if size is None else size)
        if size <= 0:
            return self.fetchall()
        rows: list[Any] = []
        with self._lock():
            while self._next_row is not None and len(rows) < size:
                rows.append(self._fetch())
        return rows

    def fetchall(self) -> list[Any]:
        """Return all remaining rows."""
        with self._lock():
            if self._next_row is None or self._later_rows is None:
                return []
            try:
                rows = [self._next_row, *self._later_rows]
            except BaseException as error:
                self._drop_rows()
                self._handle.report(error)
                raise
            self._next_row = self._later_rows = None
            return rows if self._rows_are_plain() else [self._present(row) for row in rows]

    def __iter__(self) -> Self:
        """Return this cursor, which yields the remaining rows."""
        return self

    def __next__(self) -> Any:
        """Return the next row."""
        with self._lock():
            if self._next_row is None:
                raise StopIteration
            return self._fetch()

    def close(self) -> None:
        """Drop the remaining rows, and refuse further use."""
        with self._handle.use():
            self._is_closed = True
            self._drop_rows()

    def setinputsizes(self, sizes: object, /) -> None:
        """Do nothing. The DB-API requires this method."""

    def setoutputsize(self, size: object, column: object = None, /) -> None:
        """Do nothing. The DB-API requires this method."""

    def _lock(self) -> Any:
        if self._is_closed:
            raise sqlite3.ProgrammingError("Cannot operate on a closed cursor.")
        return self._handle.lock()

    def _run(self, statement: Statement, bindings: Bindings, must_write: bool = False) -> None:
        """Run a statement up to its first row."""
        handle = self._handle
        if not handle.transactions.admit(statement):
            return
        cursor = self._later_rows = handle.db.cursor()
        if statement.is_select and not must_write:
            cursor.execute(statement.sql, bindings)
            columns, writes = None, False
        else:
            execution = Execution(handle, statement, bindings, must_write)
            execution.start(cursor)
            columns, writes = execution.columns, execution.writes

        # The first step prepares the statement again if the schema has changed, so only now are
        # the columns certain. `description` asks SQLite; `get_description` has them cached.
        self._next_row = next(cursor, None)
        if self._next_row is not None:
            columns = cursor.get_description() if columns is None else _columns_now(cursor)
        elif columns is None or (columns and "*" in statement.sql):
            columns = describe(handle.db, statement.sql, bindings)
        if columns:
            self._columns = columns_of(columns, handle.detect_types)
            self._converters = self._columns.converters() if handle.detect_types else None

        if writes and self._next_row is not None:
            # RETURNING. Until its end, the statement would keep the writer's turn. And its commit
            # would come in `close`, which reports no failure.
            self._later_rows = iter(list(cursor))
        if statement.is_dml:
            self._rowcount = handle.db.changes()

    def _fetch(self) -> Any:
        """Return the row that is next, and get the one after it."""
        row, later_rows = self._next_row, self._later_rows
        assert row is not None
        assert later_rows is not None
        try:
            self._next_row = next(later_rows, None)
        except BaseException as error:
            self._drop_rows()
            self._handle.report(error)
            raise
        return row if self._rows_are_plain() else self._present(row)

    def _rows_are_plain(self) -> bool:
        return (
            self.row_factory is None
            and not self._converters
            and self._connection.text_factory is str
        )

    def _present(self, row: Values) -> Any:
        """Pass a row through the converters and the factories."""
        text_factory = self._connection.text_factory
        if self._converters or text_factory is not str:
            row = convert(row, self._converters or {}, text_factory)
        factory = self.row_factory
        if factory is None:
            return row
        if isinstance(factory, type) and issubclass(factory, sqlite3.Row) and self._columns:
            return factory(self._columns.cursor_for_rows, row)
        return factory(self, row)

    def _clear(self) -> None:
        self._columns = None
        self._rowcount = -1
        if self._later_rows is not None:
            self._drop_rows()

    def _drop_rows(self) -> None:
        later_rows = self._later_rows
        self._next_row = self._later_rows = None
        if isinstance(later_rows, apsw.Cursor):
            later_rows.close(True)


def _columns_now(cursor: apsw.Cursor) -> tuple[tuple[str, str], ...]:
    return tuple(column[:2] for column in cursor.description)
