"""`self.db`: the part of sqlite3's connection and cursor that can be replicated.

It wraps them, because a method must not reach `commit`, `blobopen` or `create_function`, and must
not be able to catch a failure of the disk.

SQLite leaves undefined whether a running SELECT sees later writes, and a loop that inserts into its
own table may never end. So a write first reads the remaining rows of all cursors into memory.
"""

from __future__ import annotations

import re
import sqlite3
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from itertools import islice
from operator import call, length_hint
from typing import TYPE_CHECKING, Any, NoReturn
from weakref import ref

from zraft.errors import StateFilesError
from zraft.machine.database.rules import MIGRATION, OWN, QUERY, Rules
from zraft.machine.inner_iterations import inner_iterations
from zraft.machine.interruptions import interrupter

type Parameters = Sequence[Any] | Mapping[str, Any]
type Row = Any  # a tuple or a `sqlite3.Row`
type RowFactory = type[sqlite3.Row] | None

ROLLED_BACK = "went on after an error that had rolled its transaction back"

READ_AHEAD_BYTES = 32 << 20  # of one cursor. Results depend on this and the next: never change them
VALUE_BYTES = 64  # counted for each value, besides its length

_WRITES = frozenset({"INSERT", "UPDATE", "DELETE", "REPLACE"})
_STATEMENT_FRAMES = 16  # more than `words_of` and the authorizer need
_ROW_FRAMES = 2  # for the progress handler
_ONE_TRANSACTION = "each command is one transaction already"

_NO_CODE = re.compile(r"""--[^\n]*|/\*.*?\*/|'[^']*'|"[^"]*"|`[^`]*`|\[[^]]*]""", re.DOTALL)


@lru_cache(maxsize=128)
def words_of(sql: str) -> tuple[str, ...]:
    """Return the words of a statement in capitals. A text or a quoted name becomes "_"."""
    code = _NO_CODE.sub(lambda found: " " if found[0][0] in "-/" else " _ ", _without_unclosed(sql))
    return (*re.findall(r"\w+", code.upper()),)


def _without_unclosed(sql: Any) -> Any:
    """Remove the openers from each of which `_NO_CODE` would search to the end in vain."""
    if not isinstance(sql, str):
        return sql  # the pattern's TypeError is a replicated result
    for opener, closer in (("[", "]"), ("/*", "*/")):
        closed, last, rest = sql.rpartition(closer)
        sql = closed + last + rest.replace(opener, " ")
    return sql


def _need_stack(frames: int) -> None:
    """Raise RecursionError now, and not in code that runs or not depending on a node's caches."""
    if frames:
        _need_stack(frames - 1)


class DatabaseCursor(Iterator[Row]):
    """The result of a statement. Its rows can be read until the call ends."""

    __slots__ = ("__weakref__", "_rows", "description", "lastrowid", "rowcount")

    def __init__(self, cursor: sqlite3.Cursor, rows: Iterator[Row]) -> None:
        self.lastrowid: int = cursor.lastrowid or 0
        """The rowid of the last row that this command has inserted, or 0."""
        self.rowcount: int = cursor.rowcount
        """How many rows the statement has inserted, updated or deleted."""
        self.description = cursor.description
        """For each column, a tuple that begins with its name."""
        self._rows = rows

    def __next__(self) -> Row:
        return next(self._rows)

    def fetchone(self) -> Any:
        """Return the next row, or None."""
        return next(self._rows, None)

    def fetchmany(self, size: int = 1) -> list[Any]:
        """Return the next rows, `size` at most."""
        return [*islice(self._rows, size)]

    def fetchall(self) -> list[Any]:
        """Return all remaining rows."""
        return [*self._rows]


class DatabaseConnection:
    """The tables of a `Database`, during one call."""

    def __init__(
        self,
        sqlite: sqlite3.Connection,
        rules: Rules,
        unread: set[sqlite3.Cursor],
        row_factory: RowFactory,
        before_statement: Callable[[], None],
    ) -> None:
        """The owner closes the cursors in `unread` after each call."""
        self._sqlite = sqlite
        self._rules = rules
        self._unread = unread
        self._row_factory: Any = row_factory
        self._before_statement = before_statement
        # An ordered set. A WeakKeyDictionary would run Python code for each statement.
        self._lazy: dict[ref[DatabaseCursor], None] = {}

    def execute(self, sql: str, parameters: Parameters = (), /) -> DatabaseCursor:
        """Run one SQL statement, in the transaction of the running command or query.

            row = self.db.execute("SELECT sku FROM orders WHERE id = ?", (7,)).fetchone()

        A statement that writes in a query, controls the transaction, or could give other results on
        another node is refused.

        Args:
            sql: the statement, with `?` or `:name` in place of values.
            parameters: a sequence for `?`, or a mapping for `:name`.

        Returns:
            A cursor, which has `fetchone`, `fetchall`, `rowcount` and `lastrowid`, and yields the
                rows.

        Raises:
            sqlite3.Error: as in `sqlite3`, for example `IntegrityError` for a violated constraint.
        """
        return self._run(sqlite3.Cursor.execute, sql, parameters)

    def executemany(self, sql: str, parameters: Iterable[Parameters], /) -> DatabaseCursor:
        """Run one SQL statement for each set of values.

            self.db.executemany("INSERT INTO orders (sku) VALUES (?)", [("apple",), ("pear",)])

        Args:
            sql: the statement, with `?` or `:name` in place of values.
            parameters: for each run, a sequence for `?` or a mapping for `:name`.

        Returns:
            A cursor, whose `rowcount` counts the changed rows.

        Raises:
            sqlite3.Error: as in `sqlite3`, for example `IntegrityError` for a violated constraint.
        """
        return self._run(sqlite3.Cursor.executemany, sql, self._each(parameters))

    if not TYPE_CHECKING:  # type checkers are to refuse these habits from sqlite3 too

        def __getattr__(self, name: str) -> NoReturn:
            if name[:1] != "_" and hasattr(sqlite3.Connection, name):
                self._refuse(f"used db.{name}; use only execute or executemany: {_ONE_TRANSACTION}")
            raise AttributeError(f"self.db has no attribute {name}")

        def __setattr__(self, name: str, value: object) -> None:
            if name[:1] != "_":
                self._refuse(f"set db.{name}; it has no settings, but the class has `row_factory`")
            super().__setattr__(name, value)

        def __enter__(self, *_: object) -> None:
            self._refuse(f"used `with self.db`; {_ONE_TRANSACTION}")

        __exit__ = __enter__

    def _refuse(self, why: str) -> None:
        self._check()
        self._rules.refusal = why
        self._check()

    def _each(self, parameters: Iterable[Parameters]) -> Iterator[Parameters]:
        for one in parameters:  # a generator may run statements of its own
            self._read_ahead()
            self._check()
            yield one

    def _check(self) -> None:
        rules = self._rules
        if rules.mode == OWN:
            raise sqlite3.ProgrammingError("self.db can be used only during its call")
        if rules.mode != QUERY and not self._sqlite.in_transaction and not rules.is_local:
            rules.refuse(ROLLED_BACK)  # SQLite would commit the statement by itself
        rules.check()

    def _run(
        self, run: Callable[[sqlite3.Cursor, str, Any], object], sql: str, parameters: Any
    ) -> DatabaseCursor:
        _need_stack(_STATEMENT_FRAMES)
        # Because of `__getattr__`, each attribute of this class is slow to read.
        rules, sqlite, unread = self._rules, self._sqlite, self._unread
        words = words_of(sql)
        if inner_iterations.offer():  # SQLite counts the steps of each statement apart
            rules.failure = StateFilesError("the node has abandoned a call")
        if (
            words
            and words[0] in {"VACUUM", "EXPLAIN"}
            and (words[0], rules.mode) != ("EXPLAIN", QUERY)
        ):
            self._refuse(f"used {words[0]}, which cannot be replicated")  # no authorizer is asked
        search = rules.full_text
        if search.is_used and (why := search.judge(sql, is_migration=rules.mode == MIGRATION)):
            self._refuse(why)
        if self._lazy and words[:1] != ("SELECT",) and not _WRITES.isdisjoint(words):
            self._read_ahead()
        if rules.refusal or rules.failure or rules.mode == OWN or not sqlite.in_transaction:
            self._check()  # otherwise it has nothing to raise
        rules.triggers.writes.clear()
        self._before_statement()
        handled, cursor = sys.exception(), sqlite.cursor()
        cursor.row_factory = self._row_factory
        unread.add(cursor)
        try:
            if rules.mode == QUERY and rules.before_query and run is sqlite3.Cursor.execute:
                rules.before_query(sql, words, parameters)
            run(cursor, rules.mode + sql, parameters)
            if cursor.description is not None and "RETURNING" not in words:
                result = DatabaseCursor(cursor, self._rows(cursor))
                if rules.mode != QUERY or rules.is_local:
                    self._lazy[ref(result, self._lazy.pop)] = None
                return result
            # A write checks its foreign keys after its last row, which the method may not read.
            rows = cursor.fetchall()
        except (sqlite3.Error, MemoryError) as error:
            self._close(cursor)
            self._on_error(error, handled)
        unread.discard(cursor)
        return DatabaseCursor(cursor, iter(rows))

    def _read_ahead(self) -> None:
        if not self._lazy:
            return
        for cursor in [*filter(None, map(call, [*self._lazy]))]:  # the list keeps them alive
            del self._lazy[ref(cursor)]
            cursor._rows = self._buffered(cursor._rows)

    def _buffered(self, source: Iterator[Row]) -> Iterator[Row]:
        """Read rows now. An error or the limit strikes only a method that reads that far."""
        rows, size_bytes, failure = [], 0, None
        try:
            for row in source:
                size_bytes += VALUE_BYTES * len(row) + sum(map(length_hint, row))
                if size_bytes > READ_AHEAD_BYTES:
                    break
                rows.append(row)
        except sqlite3.Error as error:
            failure = error

        def replay() -> Iterator[Row]:
            yield from rows
            if failure is not None:
                raise failure
            if size_bytes > READ_AHEAD_BYTES:
                self._refuse("wrote in a loop over too many rows; work in batches, with LIMIT")

        return replay()

    def _close(self, cursor: sqlite3.Cursor) -> None:
        """A traceback may keep the cursor, and its open statement would fail the next commit."""
        if cursor in self._unread:
            cursor.close()
            self._unread.discard(cursor)

    def _on_error(
        self, error: sqlite3.Error | MemoryError, handled: BaseException | None
    ) -> NoReturn:
        # If sqlite3 cannot bind a value, it raises the code of the connection's previous statement
        # on top of the true error. That code differs between nodes, and may look like a failure.
        hidden = None if error.__context__ is handled or error.__cause__ else error.__context__
        if hidden is not None and not isinstance(hidden, MemoryError):
            raise hidden from None
        self._rules.on_error(hidden or error)

    def _rows(self, cursor: sqlite3.Cursor) -> Iterator[Row]:
        try:
            if self._rules.mode == QUERY:
                for row in cursor:
                    if interrupter.reason:  # rows may be so large that the next offer is too late
                        interrupter.strike()
                    yield row
                return
            _need_stack(_ROW_FRAMES)
            for row in cursor:
                yield row
                _need_stack(_ROW_FRAMES)  # the reader may be deeper now
        except (sqlite3.Error, MemoryError) as error:
            self._rules.on_error(error)
        finally:
            self._close(cursor)
