"""Implicit transactions, and those that an error has ended.

After a failed read or write, SQLite may roll back by itself. A program that catches the error
would then commit its later statements without the earlier ones. With a local file that is rare;
over a network it is not. So such a transaction is *lost*, and two rules hold:

- Statements and commits are refused until the program rolls back.
- Once a commit has failed, each further commit fails too, or a retry would report success for
  lost data. A new statement ends that, because a pool may never roll back.
"""

import sqlite3

import apsw

from zraft.sqlite.dbapi.errors import with_code
from zraft.sqlite.dbapi.statements import Statement, parse

LEGACY_TRANSACTION_CONTROL = -1
"""As in `sqlite3`."""

_COMMIT = parse("COMMIT")
_ROLLBACK = parse("ROLLBACK")


class Transactions:
    """The transactions of one connection."""

    def __init__(self, db: apsw.Connection) -> None:
        self._db = db
        self.isolation_level: str | None = ""
        self.autocommit: int = LEGACY_TRANSACTION_CONTROL
        # A loss shows as a difference between this and SQLite's state. No handler of an error has
        # to note it, so a second Ctrl-C in such a handler cannot hide it.
        self._expected_open = False
        self._tried_commit = False
        self._reason: str | None = None

    @property
    def is_open(self) -> bool:
        """Whether the program has a transaction to end, be it a lost one. Any thread may ask."""
        try:
            return self._db.in_transaction or (self._expected_open and not self._tried_commit)
        except apsw.ThreadingViolationError:  # another thread's statement runs now
            return self._expected_open

    def admit(self, statement: Statement) -> bool:
        """Return whether SQLite has to run a statement, or raise if a loss forbids it."""
        is_open = self._db.in_transaction
        if self._expected_open and not is_open:
            return self._admit_after_loss(statement)
        self._expected_open = is_open
        self._tried_commit = statement.commits
        return True

    def _admit_after_loss(self, statement: Statement) -> bool:
        if statement.commits:
            self._tried_commit = True
            raise self._refusal()
        if not (statement.rolls_back or self._tried_commit):
            raise self._refusal()
        self._tried_commit = False
        self._begin_next()
        return not statement.rolls_back

    def _refusal(self) -> sqlite3.Error:
        message = "an error has ended the transaction, call rollback()"
        if self._reason:
            message += f": {self._reason}"
        return with_code(sqlite3.OperationalError(message), apsw.SQLITE_ABORT_ROLLBACK)

    def settle(self) -> None:
        """Note that SQLite's state is the one that the program has asked for."""
        self._expected_open = self._db.in_transaction
        self._reason = None

    def note_failure(self, error: BaseException) -> None:
        """Keep the error that has lost the transaction, for the message of later refusals."""
        if self._db.in_transaction:
            self._tried_commit = False
        elif self._expected_open and self._reason is None:
            if isinstance(error, apsw.ConstraintError):  # the program has written OR ROLLBACK
                self.settle()
            else:
                self._reason = str(error) or type(error).__name__

    def implicit_begin(self) -> Statement | None:
        """Return the statement that has to run before an INSERT, UPDATE, DELETE or REPLACE."""
        is_implicit = (
            self.autocommit == LEGACY_TRANSACTION_CONTROL and self.isolation_level is not None
        )
        if is_implicit and not self._db.in_transaction:
            return parse(f"BEGIN {self.isolation_level}")
        return None

    def commit(self) -> None:
        """Do what `Connection.commit` does."""
        self._end(_COMMIT)

    def rollback(self) -> None:
        """Do what `Connection.rollback` does."""
        self._end(_ROLLBACK)

    def _end(self, statement: Statement) -> None:
        if self.autocommit is True and self._db.in_transaction:
            return  # in this mode, only SQL ends a transaction
        if self.admit(statement):
            if self._db.in_transaction:
                self._db.execute(statement.sql)
            self._begin_next()

    def _begin_next(self) -> None:
        if self.autocommit is False:
            self._db.execute("BEGIN")
        self.settle()

    def set_isolation_level(self, level: object) -> None:
        """Check and keep the level for the next implicit transaction."""
        if level is None:
            self.isolation_level = None
        elif not isinstance(level, str):
            raise TypeError("isolation_level must be str or None")
        elif level.isascii() and str.upper(level) in {"", "DEFERRED", "IMMEDIATE", "EXCLUSIVE"}:
            self.isolation_level = str.upper(level)
        else:
            raise ValueError(
                "isolation_level string must be '', 'DEFERRED', 'IMMEDIATE', or 'EXCLUSIVE'"
            )

    def set_autocommit(self, mode: object) -> None:
        """Do what an assignment to `Connection.autocommit` does."""
        if not isinstance(mode, int) or not (
            isinstance(mode, bool) or mode == LEGACY_TRANSACTION_CONTROL
        ):
            raise ValueError(
                "autocommit must be True, False, or sqlite3.LEGACY_TRANSACTION_CONTROL"
            )
        self.autocommit = mode
        if mode is True and self.is_open:
            self.admit(_COMMIT)
            self._db.execute("COMMIT")
            self.settle()
        elif mode is False and not self.is_open:
            self._begin_next()
