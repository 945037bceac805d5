"""Threads may share a connection, although APSW refuses a second thread."""

import sqlite3
import threading

import apsw
import pytest


class Call(threading.Thread):
    """Calls a function in another thread."""

    def __init__(self, function):
        super().__init__()
        self.function = function
        self.outcome = None

    def run(self):
        try:
            self.outcome = self.function()
        except sqlite3.Error as error:
            self.outcome = error

    def let_it_try(self):
        """Start, and give it the time to fail. If all is well, it waits for this thread."""
        self.start()
        self.join(0.05)

    def result(self):
        if self.ident is None:
            self.start()
        self.join()
        return self.outcome


@pytest.mark.parametrize("method", ["cursor", "commit", "close"])
def test_another_thread_is_refused_by_default(db, method):
    error = Call(getattr(db, method)).result()
    assert isinstance(error, sqlite3.ProgrammingError)
    assert "same thread" in str(error)


def test_another_thread_may_use_the_attributes(db):
    """aiosqlite does so in its event loop."""

    def use_attributes():
        db.isolation_level = "IMMEDIATE"
        return db.in_transaction, db.total_changes, db.isolation_level

    assert Call(use_attributes).result() == (False, 3, "IMMEDIATE")


def test_in_transaction_does_not_wait_for_the_statement_of_another_thread(disk):
    db = disk.connect()
    other = Call(lambda: db.in_transaction)
    seen = []

    def ask():
        other.start()
        other.join(10)
        seen.append(other.outcome)

    disk.hooks["xLock"] = ask
    db.execute("SELECT a FROM t")
    other.join()
    assert seen == [False]


def test_a_thread_waits_for_the_statement_of_another(disk):
    db = disk.connect(check_same_thread=False)
    other = Call(lambda: db.total_changes)
    disk.hooks["xLock"] = other.let_it_try
    db.execute("DELETE FROM t")
    assert other.result() == 3


def test_a_thread_waits_while_another_drops_the_rest_of_a_result(disk):
    db = disk.connect(check_same_thread=False)
    cursor = db.execute("SELECT a FROM t")
    other = Call(lambda: db.execute("DELETE FROM t").rowcount)
    disk.hooks["xUnlock"] = other.let_it_try
    del cursor
    assert disk.hooks == {}
    assert other.result() == 3


def test_dropping_a_result_waits_for_no_other_thread(disk):
    """The collector drops results in any thread, whatever mutexes that has."""
    db = disk.connect(check_same_thread=False)
    results = [db.execute("SELECT a FROM t")]
    other, was_held_up = Call(results.clear), []

    def drop_in_another_thread():
        other.start()
        other.join(10)
        was_held_up.append(other.is_alive())

    db.create_function("pause", 0, drop_in_another_thread)
    db.execute("SELECT pause()").fetchall()
    other.join()
    assert was_held_up == [False]
    db.execute("SELECT 1")
    assert db._db.txn_state() == apsw.SQLITE_TXN_NONE


def test_any_thread_may_interrupt(db):
    db.create_function("interrupt", 0, lambda: Call(db.interrupt).result())
    with pytest.raises(sqlite3.OperationalError, match="interrupted"):
        db.execute("SELECT interrupt() FROM t").fetchall()
