"""What a connection and its cursors share: APSW's connection and its lock."""

import sqlite3
import threading
from collections.abc import Iterator
from contextlib import contextmanager

import apsw

from zraft.sqlite.dbapi.errors import CLOSED_DATABASE, translate
from zraft.sqlite.dbapi.rows import Values
from zraft.sqlite.dbapi.transactions import Transactions
from zraft.sqlite.vfs_errors import first_of_step


class Handle:
    """An open database. One thread at a time may use it, because APSW refuses a second one.

    Internal: any release may change this class.
    """

    def __init__(self, db: apsw.Connection, detect_types: int, check_same_thread: bool) -> None:
        self.db = db
        self.transactions = Transactions(db)
        self.detect_types = detect_types
        self.is_closed = False
        self._lock = threading.RLock()  # a user's function may use its own connection
        self._dropped: list[apsw.Cursor] = []  # while another thread had the lock
        self._owner = threading.get_ident() if check_same_thread else None

    def __del__(self) -> None:
        """Close a forgotten database while the code of its VFS is whole.

        Left to itself, APSW closes when its memory is freed. In a cycle, and above all when
        Python exits, the collector may by then have emptied the functions that SQLite calls,
        and the process would crash.
        """
        self.db.close(True)

    def check_open(self) -> None:
        """Refuse a closed database."""
        if self.is_closed:
            raise sqlite3.ProgrammingError(CLOSED_DATABASE)

    def lock(self, *, any_thread: bool = False) -> threading.RLock:
        """Return the lock, if the database is open and this thread may use it."""
        if self._owner is not None and self._owner != threading.get_ident() and not any_thread:
            raise self._wrong_thread()
        if self.is_closed:
            raise sqlite3.ProgrammingError(CLOSED_DATABASE)
        if self._dropped:  # they would keep the next statement on an old snapshot
            with self._lock:
                while self._dropped:
                    self._dropped.pop().close(True)
        return self._lock

    def _wrong_thread(self) -> sqlite3.Error:
        return sqlite3.ProgrammingError(
            "SQLite objects created in a thread can only be used in that same thread."
            f" The object was created in thread id {self._owner}"
            f" and this is thread id {threading.get_ident()}."
        )

    def report(self, error: BaseException) -> None:
        """Note what has come out of APSW. If it is APSW's own, raise `sqlite3`'s in its place."""
        first = first_of_step(error)
        if not self.is_closed:
            self.transactions.note_failure(first)
        if isinstance(first, apsw.Error):
            raise translate(first)
        if first is not error:
            raise first from first.__cause__

    @contextmanager
    def use(self) -> Iterator[apsw.Connection]:
        """Hold the lock, and report errors. The frequent calls spell this out, for speed."""
        with self.lock():
            try:
                yield self.db
            except BaseException as error:
                self.report(error)
                raise

    def rows_of(self, cursor: apsw.Cursor) -> Iterator[Values]:
        """Yield a cursor's rows, then close it.

        A program may drop the rest of a result in any thread, at any time. APSW would then close
        the cursor without our lock, and meanwhile refuse the thread that has the lock.
        """
        try:
            for row in cursor:  # noqa: UP028  # `yield from` would close it, without the lock
                yield row
        finally:
            # Never wait here. The collector may run this while its thread has a mutex of the cache
            # or the client, for which the thread with our lock is waiting.
            if self._lock.acquire(blocking=False):
                try:
                    cursor.close(True)
                finally:
                    self._lock.release()
            else:
                self._dropped.append(cursor)

    def close(self) -> None:
        """Close the database and its cursors. An open transaction is rolled back."""
        if self._owner is not None and self._owner != threading.get_ident():
            raise self._wrong_thread()
        with self._lock:
            self.is_closed = True
            try:
                self.db.close(True)
            except apsw.Error as error:
                raise translate(error) from error.__cause__
