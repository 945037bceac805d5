"""A write is announced to the VFS before its first lock, and a read never is."""

import sqlite3

import apsw
import pytest

WRITES = [
    "BEGIN IMMEDIATE",
    "begin /* all */ exclusive transaction",
    "INSERT INTO t VALUES (4)",
    "-- why\n  update t SET a = 4 WHERE a = 3",
    "DELETE FROM t RETURNING a",
    "REPLACE INTO t VALUES (1)",
    "WITH new(a) AS (VALUES (4)) INSERT INTO t SELECT a FROM new",
]


def warm(disk, **options):
    """Return a connection that has read the schema."""
    db = disk.connect(**options)
    db.execute("SELECT a FROM t").fetchall()
    disk.first_locks.clear()
    return db


@pytest.mark.parametrize("isolation_level", [None, "", "IMMEDIATE"])
@pytest.mark.parametrize("sql", WRITES)
def test_a_write_is_announced_until_its_first_step(disk, sql, isolation_level):
    warm(disk, isolation_level=isolation_level).execute(sql)
    assert (disk.first_locks, disk.will_write) == ([True], False)


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT a FROM t",
        "WITH old AS (SELECT a FROM t) SELECT a FROM old",
        "PRAGMA user_version",
        "CREATE TABLE IF NOT EXISTS t(a)",
    ],
)
def test_a_read_is_not_announced(disk, sql):
    warm(disk).execute(sql)
    assert disk.first_locks == [False]


def test_the_read_of_the_schema_does_not_use_up_the_announcement(disk):
    disk.connect().execute("INSERT INTO t VALUES (4)")
    assert disk.first_locks == [False, True]


def test_the_first_write_after_a_plain_begin_is_announced(disk):
    db = warm(disk)
    db.execute("BEGIN")
    db.execute("INSERT INTO t VALUES (4)")
    assert disk.first_locks == [True]


def test_each_commit_of_executemany_is_announced(disk):
    warm(disk, isolation_level=None).executemany("INSERT INTO t VALUES (?)", [(4,), (5,)])
    assert disk.first_locks == [True, True]


def test_a_script_announces_only_its_writes(disk):
    warm(disk).executescript("DELETE FROM t; SELECT a FROM t; BEGIN IMMEDIATE")
    assert (disk.first_locks, disk.will_write) == ([True, False, True], False)


@pytest.mark.parametrize("run", ["execute", "executescript"])
@pytest.mark.parametrize("error", [apsw.IOError("no majority"), KeyboardInterrupt()])
def test_an_error_ends_the_announcement(disk, error, run):
    db = warm(disk, isolation_level=None)
    disk.fail("xLock", error)
    with pytest.raises((sqlite3.OperationalError, KeyboardInterrupt)):
        getattr(db, run)("INSERT INTO t VALUES (4)")
    db.execute("SELECT a FROM t")
    assert disk.first_locks == [False]


@pytest.mark.parametrize(
    "other", ["CREATE TEMP TABLE copy(a)", "ATTACH ':memory:' AS other; CREATE TABLE other.copy(a)"]
)
def test_dml_is_not_announced_beside_another_database(disk, other):
    db = warm(disk)
    db.executescript(other)
    disk.first_locks.clear()
    db.execute("INSERT INTO copy SELECT a FROM t")
    db.commit()
    db.execute("BEGIN IMMEDIATE")
    assert disk.first_locks == [False, True]
