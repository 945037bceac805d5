"""What SQLite or a VFS raises arrives as an exception of `sqlite3`."""

import sqlite3

import apsw
import pytest


def raised_by(disk, error):
    db = disk.connect()
    disk.fail("xLock", error)
    with pytest.raises(sqlite3.Error) as raised:
        db.execute("SELECT a FROM t")
    return raised.value


@pytest.mark.parametrize(
    ("kind", "expected", "name"),
    [
        (apsw.IOError, sqlite3.OperationalError, "SQLITE_IOERR"),
        (apsw.CorruptError, sqlite3.DatabaseError, "SQLITE_CORRUPT"),
        (apsw.CantOpenError, sqlite3.OperationalError, "SQLITE_CANTOPEN"),
        (apsw.FullError, sqlite3.OperationalError, "SQLITE_FULL"),
        (apsw.ReadOnlyError, sqlite3.OperationalError, "SQLITE_READONLY"),
        (apsw.TooBigError, sqlite3.DataError, "SQLITE_TOOBIG"),
        (apsw.LockedError, sqlite3.OperationalError, "SQLITE_LOCKED"),
    ],
)
def test_an_error_of_the_vfs_keeps_its_message_code_and_cause(disk, kind, expected, name):
    original = kind("words for people")
    original.__cause__ = cause = TimeoutError()
    error = raised_by(disk, original)
    assert (type(error), str(error), error.__cause__) == (expected, "words for people", cause)
    assert (error.sqlite_errorname, error.sqlite_errorcode) == (name, getattr(sqlite3, name))


def test_an_extended_code_is_kept(disk):
    original = apsw.IOError("the outcome is unknown")
    original.extendedresult = apsw.SQLITE_IOERR_COMMIT_ATOMIC
    assert raised_by(disk, original).sqlite_errorname == "SQLITE_IOERR_COMMIT_ATOMIC"


def test_a_vain_wait_for_the_turn_is_busy(disk):
    error = raised_by(disk, apsw.LockedError("database is locked: by pid 7 on web1"))
    assert (type(error), error.sqlite_errorname) == (sqlite3.OperationalError, "SQLITE_BUSY")
    assert str(error) == "database is locked: by pid 7 on web1"


@pytest.mark.parametrize(
    ("sql", "expected", "name"),
    [
        ("nonsense", sqlite3.OperationalError, "SQLITE_ERROR"),
        ("INSERT INTO t VALUES (1)", sqlite3.IntegrityError, "SQLITE_CONSTRAINT_PRIMARYKEY"),
        ("INSERT INTO t(rowid) VALUES ('x')", sqlite3.IntegrityError, "SQLITE_MISMATCH"),
        ("SELECT zeroblob(2e9)", sqlite3.DataError, "SQLITE_TOOBIG"),
    ],
)
def test_an_error_of_sqlite_has_its_class_and_name(db, sql, expected, name):
    with pytest.raises(expected) as raised:
        db.execute(sql)
    assert raised.value.sqlite_errorname == name
