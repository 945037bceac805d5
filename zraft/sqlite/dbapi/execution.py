"""Runs a statement or a script, and announces its write to the VFS.

APSW prepares a statement and takes its first step in one call. Between the two it calls the
cursor's `exec_trace`, so all that `sqlite3` does at that point happens in such a function.
"""

import sqlite3
from contextlib import suppress
from typing import Any

import apsw

from zraft.sqlite.dbapi.handle import Handle
from zraft.sqlite.dbapi.parameters import Bindings
from zraft.sqlite.dbapi.rows import Declarations
from zraft.sqlite.dbapi.statements import TAKE_TURN, Statement, is_blank, parse
from zraft.sqlite.file_controls import MAY_WRITE, WILL_WRITE


class Execution:
    """One run of a statement that may be anything, or of a script."""

    def __init__(
        self, handle: Handle, statement: Statement, bindings: Bindings, must_write: bool = False
    ) -> None:
        self._handle = handle
        self._statement = statement
        self._bindings = bindings
        self._must_write = must_write
        self._announced = False
        self.columns: Declarations = ()
        """The columns, as they were before the first step."""
        self.writes = False

    def start(self, cursor: apsw.Cursor) -> None:
        """Run the statement up to its first row."""
        cursor.exec_trace = self._before_statement
        try:
            cursor.execute(self._statement.sql, self._bindings)
        finally:
            self._handle.query.is_starting = False
            self._withdraw()
        self._handle.transactions.settle()

    def run_script(self) -> None:
        """Run all statements of the text to their ends."""
        cursor = self._handle.db.cursor()
        cursor.exec_trace = self._before_part_of_script
        try:
            for _ in cursor.execute(self._statement.sql):
                pass
        except apsw.SQLError, apsw.AuthError, apsw.BindingsError:
            # These roll nothing back. If the transaction is gone, the statement before ended it.
            self._handle.transactions.settle()
            raise
        finally:
            cursor.close(True)
            self._withdraw()
        self._handle.transactions.settle()

    def _before_statement(self, cursor: apsw.Cursor, prepared: str, used: Any) -> bool:
        if not cursor.has_vdbe:  # only a comment
            return True
        statement = self._statement
        if len(prepared) < len(statement.sql):
            self._check_rest(prepared, used)
        self.columns = cursor.get_description()
        self.writes = not cursor.is_readonly
        if self._must_write and not self.writes:
            raise sqlite3.ProgrammingError("executemany() can only execute DML statements.")
        if statement.is_dml or statement.sql == TAKE_TURN:
            begin_implicitly(self._handle)
        if statement.may_be_query and not self.writes:
            self._handle.query.is_starting = not self._handle.db.in_transaction
        self._announce(statement, cursor)
        return self._call_tracer(cursor, prepared, used)

    def _check_rest(self, prepared: str, used: Any) -> None:
        """Refuse a text or parameters that go beyond one statement, before APSW runs that one."""
        if not is_blank(self._statement.sql.partition(prepared)[2]):
            raise sqlite3.ProgrammingError("You can only execute one statement at a time.")
        if isinstance(self._bindings, list) and len(used or ()) != len(self._bindings):
            raise sqlite3.ProgrammingError(
                "Incorrect number of bindings supplied. The current statement uses"
                f" {len(used or ())}, and there are {len(self._bindings)} supplied."
            )

    def _before_part_of_script(self, cursor: apsw.Cursor, prepared: str, used: Any) -> bool:
        self._withdraw()
        transactions = self._handle.transactions
        transactions.settle()
        if not cursor.has_vdbe:
            return True
        statement = parse(prepared)
        transactions.admit(statement)
        self._announce(statement, cursor)
        return self._call_tracer(cursor, prepared, used)

    def _call_tracer(self, cursor: apsw.Cursor, prepared: str, used: Any) -> bool:
        """Call the user's trace callback, which the cursor's own `exec_trace` has displaced."""
        tracer = self._handle.db.exec_trace
        return tracer is None or tracer(cursor, prepared, used)

    def _announce(self, statement: Statement, cursor: apsw.Cursor) -> None:
        """Tell the VFS of a write. Preparing must be over, since it may read the schema."""
        db = self._handle.db
        if is_writing(db) or (cursor.is_readonly and not statement.begins_write):
            return
        changes_rows = statement.is_dml or statement.starts_with_cte
        # Beside a temporary or attached database, the statement may only read the main one.
        is_certain = statement.begins_write or (changes_rows and _has_only_main(db))
        self._announced = True
        db.file_control("main", WILL_WRITE if is_certain else MAY_WRITE, 1)

    def _withdraw(self) -> None:
        if self._announced:
            self._handle.withdraw()
            self._announced = False


def begin_implicitly(handle: Handle) -> None:
    """Begin the transaction that `isolation_level` asks for before DML, if any."""
    if begin := handle.transactions.implicit_begin():
        Execution(handle, begin, []).run_script()


def is_writing(db: apsw.Connection) -> bool:
    """Tell whether the transaction has the write lock already, so that it needs no announcement."""
    return db.txn_state("main") == apsw.SQLITE_TXN_WRITE


def _has_only_main(db: apsw.Connection) -> bool:
    # SQLite always lists "temp", but gives it a file's name only once it is open.
    temporary_file: str | None = db.db_filename("temp")
    return len(db.db_names()) <= 2 and temporary_file is None


def describe(db: apsw.Connection, sql: str, bindings: Bindings) -> Declarations:
    """Return a query's columns without running it. APSW forgets them when a query ends."""
    found: list[Declarations] = []

    def note_columns(cursor: apsw.Cursor, _sql: str, _used: Any) -> bool:
        found.append(cursor.get_description())
        return not cursor.has_vdbe

    cursor = db.cursor()
    cursor.exec_trace = note_columns
    with suppress(apsw.ExecTraceAbort):
        cursor.execute(sql, bindings)
    return found[-1]
