"""`Cursor` does what that of `sqlite3` does."""

import collections
import enum
import gc
import sqlite3
from decimal import Decimal

import apsw
import pytest

from zraft.sqlite.dbapi.connection import Connection


def names(cursor):
    return [column[0] for column in cursor.description]


def test_the_ways_to_fetch_share_one_result(db):
    cursor = db.execute("VALUES (1), (2), (3), (4), (5), (6), (7)")
    assert (cursor.fetchone(), next(cursor)) == ((1,), (2,))
    assert (cursor.fetchmany(), cursor.fetchmany(2)) == ([(3,)], [(4,), (5,)])
    assert cursor.fetchall() == [(6,), (7,)]
    assert (cursor.fetchone(), cursor.fetchmany(), list(cursor)) == (None, [], [])


def test_rowcount_and_lastrowid(db):
    cursor = db.cursor()
    assert (cursor.rowcount, cursor.lastrowid, cursor.description) == (-1, None, None)
    cursor.execute("INSERT INTO t VALUES (4), (5)")
    assert (cursor.rowcount, cursor.lastrowid, cursor.description) == (2, 5, None)
    cursor.executemany("INSERT OR IGNORE INTO t VALUES (?)", iter([(5,), (6,), (7,)]))
    assert (cursor.rowcount, cursor.lastrowid) == (2, 5)
    assert cursor.executemany("DELETE FROM t WHERE a = ?", []).rowcount == 0
    assert cursor.execute("SELECT a FROM t").rowcount == -1


@pytest.mark.parametrize("where", ["1", "0"])
@pytest.mark.parametrize("start", ["", "WITH unused AS (SELECT 1)"])
def test_the_description_follows_a_change_by_another_connection(disk, start, where):
    db = disk.connect()
    sql = f"{start} SELECT * FROM t WHERE {where}"
    assert db.execute(sql).description == (("a", None, None, None, None, None, None),)
    disk.connect().execute("ALTER TABLE t ADD COLUMN b")
    assert names(db.execute(sql)) == ["a", "b"]


@pytest.mark.parametrize(
    "finish",
    [
        lambda cursor: cursor.fetchmany(3),
        lambda cursor: cursor.close(),
        lambda cursor: cursor.execute("-- nothing"),
    ],
)
def test_the_read_lock_ends_with_the_result(disk, finish):
    cursor = disk.connect().execute("SELECT a FROM t")
    assert disk.level == apsw.SQLITE_LOCK_SHARED
    finish(cursor)
    assert disk.level == apsw.SQLITE_LOCK_NONE


@pytest.mark.parametrize("sql", ["SELECT a FROM t", "WITH u AS (SELECT a FROM t) SELECT a FROM u"])
def test_a_dropped_cursor_frees_its_lock_without_the_collector(disk, sql):
    db = disk.connect()
    gc.disable()
    try:
        db.execute(sql).fetchone()
        assert disk.level == apsw.SQLITE_LOCK_NONE
    finally:
        gc.enable()


@pytest.mark.parametrize(
    ("sql", "parameters"),
    [
        ("DELETE FROM t; SELECT 1", ()),
        ("SELECT 1; DELETE FROM t", ()),
        ("DELETE FROM t\0", ()),
        ("DELETE FROM t WHERE ?", ()),
        ("DELETE FROM t WHERE ?", (1, 2)),
        ("DELETE FROM t WHERE ?; -- why", (1, 2)),
        ("DELETE FROM t WHERE ?", {"a": 1}),
        ("DELETE FROM t WHERE :a", {"b": 1}),
        ("DELETE FROM t WHERE ?", (object(),)),
        ("DELETE FROM t WHERE ?", 1),
    ],
)
@pytest.mark.parametrize("before", ["SELECT 1", "BEGIN IMMEDIATE"])
def test_a_wrong_call_changes_nothing(db, before, sql, parameters):
    db.execute(before)
    with pytest.raises(sqlite3.ProgrammingError):
        db.execute(sql, parameters)
    assert db.execute("SELECT count(*) FROM t").fetchone() == (3,)


def test_semicolons_may_stand_in_one_statement_and_after_it(db):
    db.execute("CREATE TRIGGER x AFTER INSERT ON t BEGIN SELECT 1; SELECT 2; END; /* ; */ -- ;")
    assert db.execute("SELECT ';' AS a; -- done").fetchall() == [(";",)]


@pytest.mark.parametrize("sql", ["SELECT 1", "COMMIT"])
def test_executemany_runs_only_writes(db, sql):
    db.execute("BEGIN")
    with pytest.raises(sqlite3.ProgrammingError, match="DML"):
        db.executemany(sql, [()])
    assert db.in_transaction


def test_executemany_of_a_list_counts_its_rows_and_stops_at_an_error(db):
    db.executescript(
        "CREATE TABLE u (a UNIQUE); CREATE TABLE log (a);"
        " CREATE TRIGGER note AFTER INSERT ON u BEGIN INSERT INTO log VALUES (new.a); END"
    )
    insert = "INSERT INTO u VALUES (?)"
    assert db.executemany("INSERT OR IGNORE INTO u VALUES (?)", [(1,), (1,), (2,)]).rowcount == 2
    assert db.executemany("UPDATE u SET a = a WHERE a > ?", [(0,), (1,), (0,)]).rowcount == 5
    with pytest.raises(sqlite3.IntegrityError):
        db.executemany(insert, [(3,), (4,), (1,), (9,)])
    for wrong in (9, 9), (), (object(),):
        with pytest.raises(sqlite3.ProgrammingError):
            db.executemany("INSERT OR IGNORE INTO u VALUES (?)", [(5,), (6,), wrong, (9,)])
    assert db.in_transaction
    assert db.execute("SELECT group_concat(a) FROM log").fetchone() == ("1,2,3,4,5,6",)


@pytest.mark.parametrize("connect", [Connection], indirect=True)  # sqlite3 raises InterfaceError
def test_executemany_stores_all_rows_although_each_write_returns_one(db):
    db.executescript("PRAGMA count_changes = 1; CREATE TABLE u (a)")
    db.executemany("INSERT INTO u VALUES (?)", [(1,), (2,), (3,), (4,)])
    assert db.execute("SELECT count(*) FROM u").fetchone() == (4,)


def test_executemany_refuses_the_rows_of_its_own_cursor(db):
    cursor = db.execute("SELECT a + 3 FROM t")
    with pytest.raises(sqlite3.ProgrammingError, match="Recursive"):
        cursor.executemany("INSERT INTO t VALUES (?)", cursor)
    assert cursor.execute("SELECT count(*) FROM t").fetchone() == (3,)


def test_a_closed_cursor_is_refused(db):
    cursor = db.execute("SELECT a FROM t")
    cursor.close()
    cursor.close()
    with pytest.raises(sqlite3.ProgrammingError, match="closed cursor"):
        cursor.fetchall()


def test_parameters_of_many_types(db):
    class Conforming:
        def __conform__(self, protocol):
            return "conformed"

    level = enum.IntEnum("Level", ["LOW"]).LOW
    values = collections.deque([True, level, bytearray(b"a"), "a\0b", None, Conforming()])
    row = db.execute("SELECT ?, ?, ?, ?, ?, ?", values).fetchone()
    assert row == (1, 1, b"a", "a\0b", None, "conformed")
    named = collections.defaultdict(lambda: 7, a=1, unused=object())
    assert db.execute("SELECT :a, @b", named).fetchone() == (1, 7)


def test_adapters_and_converters_are_those_of_sqlite3(connect, monkeypatch):
    monkeypatch.setitem(sqlite3.adapters, (Decimal, sqlite3.PrepareProtocol), str)
    monkeypatch.setitem(sqlite3.adapters, (bytes, sqlite3.PrepareProtocol), bytes.hex)
    monkeypatch.setitem(sqlite3.converters, "MONEY", lambda stored: Decimal(stored.decode()))
    monkeypatch.setitem(sqlite3.converters, "RAW", bytes)
    db = connect(detect_types=sqlite3.PARSE_DECLTYPES | sqlite3.PARSE_COLNAMES)
    db.execute("CREATE TABLE u(a money(9, 2), b money, c)")
    db.execute("INSERT INTO u VALUES (?, ?, ?)", (Decimal("1.5"), None, b"\xff"))
    cursor = db.execute('SELECT a, b, c, a AS "d [raw]", a AS "e [unknown]" FROM u')
    assert names(cursor) == ["a", "b", "c", "d", "e"]
    assert repr(cursor.fetchone()) == "(Decimal('1.5'), None, 'ff', b'1.5', Decimal('1.5'))"


def test_rows_of_sqlite3(db):
    db.row_factory = sqlite3.Row
    row = db.execute('SELECT 1 AS Id, 2 AS "a ""b"""').fetchone()
    assert (type(row), row["ID"], dict(row)) == (sqlite3.Row, 1, {"Id": 1, 'a "b"': 2})


def test_factories_of_rows_and_text(db):
    db.text_factory = bytes
    db.row_factory = lambda cursor, row: dict(zip(names(cursor), row, strict=True))
    assert db.execute("SELECT 'é' AS a, 1 AS b").fetchall() == [{"a": "é".encode(), "b": 1}]
