"""SQLite calls users' functions, and their errors end as in `sqlite3`."""

import sqlite3
import sys

import pytest


class Sum:
    def __init__(self):
        self.total = 0

    def step(self, value):
        self.total += value

    def inverse(self, value):
        self.total -= value

    def value(self):
        return self.total

    def finalize(self):
        return self.total


def fail(*_arguments):
    raise ValueError("a bug of the user")


def test_a_function_may_use_its_connection(db):
    db.create_function("twice", 1, lambda a: db.execute("SELECT 2 * ?", [a]).fetchone()[0])
    assert db.execute("SELECT twice(a) FROM t").fetchall() == [(2,), (4,), (6,)]


def test_only_a_deterministic_function_serves_an_index(db):
    db.create_function("f", 1, abs)
    with pytest.raises(sqlite3.OperationalError, match="deterministic"):
        db.execute("CREATE INDEX i ON t(f(a))")
    db.create_function("f", 1, abs, deterministic=True)
    db.execute("CREATE INDEX i ON t(f(a))")


@pytest.mark.parametrize(
    ("function", "expected"),
    [
        (fail, sqlite3.OperationalError),
        (object, sqlite3.OperationalError),
        (lambda: 2**63, sqlite3.DataError),
    ],
)
def test_a_failing_function_fails_only_its_statement(db, function, expected):
    db.create_function("f", 0, function)
    db.execute("DELETE FROM t WHERE a = 1")
    with pytest.raises(expected):
        db.execute("INSERT INTO t VALUES (4), (f())")
    db.commit()
    assert db.execute("SELECT a FROM t").fetchall() == [(2,), (3,)]


def test_a_function_keeps_its_error_as_the_cause_and_lets_ctrl_c_through(disk):
    def interrupted():
        raise KeyboardInterrupt

    db = disk.connect()
    db.create_function("fail", 0, fail)
    db.create_function("interrupted", 0, interrupted)
    with pytest.raises(sqlite3.OperationalError) as raised:
        db.execute("SELECT fail()")
    assert str(raised.value.__cause__) == "a bug of the user"
    with pytest.raises(KeyboardInterrupt):
        db.execute("SELECT interrupted()")


def test_an_aggregate_over_no_rows_is_null(db):
    db.create_aggregate("s", 1, Sum)
    assert db.execute("SELECT s(a), s(a) FILTER (WHERE 0) FROM t").fetchone() == (6, None)


@pytest.mark.parametrize("method", ["__init__", "step", "finalize"])
def test_the_error_of_an_aggregate_names_the_method(db, method):
    db.create_aggregate("s", 1, type("Broken", (Sum,), {method: fail}))
    with pytest.raises(sqlite3.OperationalError, match=f"'{method}' method raised error"):
        db.execute("SELECT s(a) FROM t")


def test_a_window_function(db):
    db.create_window_function("s", 1, Sum)
    rows = db.execute("SELECT s(a) OVER (ORDER BY a ROWS 1 PRECEDING) FROM t").fetchall()
    assert rows == [(1,), (3,), (5,)]


def test_a_collation(db):
    db.create_collation("longer", lambda a, b: (len(b) - len(a)) * 2**40)
    sql = "SELECT * FROM (VALUES ('a'), ('ccc'), ('bb')) ORDER BY 1 COLLATE longer"
    assert db.execute(sql).fetchall() == [("ccc",), ("bb",), ("a",)]


@pytest.mark.parametrize("decide", [lambda *_: sqlite3.SQLITE_DENY, lambda *_: None, fail])
def test_an_authorizer_denies_unless_it_allows(db, decide):
    db.execute("SELECT a FROM t").fetchall()  # also for a statement in the cache
    db.set_authorizer(decide)
    with pytest.raises(sqlite3.DatabaseError, match="not authorized"):
        db.execute("SELECT a FROM t")
    db.set_authorizer(None)
    assert len(db.execute("SELECT a FROM t").fetchall()) == 3


def test_an_ignored_error_is_shown_only_on_request(db, monkeypatch):
    shown = []
    monkeypatch.setattr(sys, "unraisablehook", lambda event: shown.append(str(event.exc_value)))
    db.set_trace_callback(fail)
    assert db.execute("SELECT 1").fetchall() == [(1,)]
    sqlite3.enable_callback_tracebacks(True)
    try:
        db.execute("SELECT 1")
    finally:
        sqlite3.enable_callback_tracebacks(False)
    assert shown == ["a bug of the user"]
