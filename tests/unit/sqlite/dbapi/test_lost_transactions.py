"""No part of a transaction that an error has ended is committed, and no failed commit is hidden."""

import sqlite3

import apsw
import pytest

REFUSAL = r"an error has ended the transaction, call rollback\(\)"


def lose_by_a_statement(disk, db):
    disk.fail("xRead", apsw.IOError("no majority"))
    with pytest.raises(sqlite3.OperationalError, match="no majority"):
        db.execute("SELECT a FROM unread")


def lose_by_a_fetch(disk, db):
    rows = db.execute("SELECT a FROM unread")
    disk.fail("xRead", apsw.IOError("no majority"))
    with pytest.raises(sqlite3.OperationalError, match="no majority"):
        rows.fetchall()


def lose_by_a_loop(disk, db):
    rows = db.execute("SELECT a FROM unread")
    disk.fail("xRead", apsw.IOError("no majority"))
    with pytest.raises(sqlite3.OperationalError, match="no majority"):
        list(rows)


def lose_by_an_interrupt(_disk, db):
    db.set_progress_handler(lambda: True, 1)
    with pytest.raises(sqlite3.OperationalError, match="interrupted"):
        db.execute("INSERT INTO t VALUES (9)")
    db.set_progress_handler(None, 1)


@pytest.fixture
def db(disk):
    """A connection that has inserted 4, and not committed it."""
    db = disk.connect()
    db.execute("INSERT INTO t VALUES (4)")
    return db


@pytest.mark.parametrize(
    "lose", [lose_by_a_statement, lose_by_a_fetch, lose_by_a_loop, lose_by_an_interrupt]
)
def test_the_rest_of_a_lost_transaction_is_refused_until_rollback(disk, db, lose):
    lose(disk, db)
    assert db.in_transaction
    for sql in ["INSERT INTO t VALUES (5)", "SELECT 1", "ROLLBACK TO s", "BEGIN"]:
        with pytest.raises(sqlite3.OperationalError, match=REFUSAL + ": (no maj|interrupted)"):
            db.execute(sql)
    with pytest.raises(sqlite3.OperationalError, match=REFUSAL):
        db.executemany("INSERT INTO t VALUES (?)", [(5,)])
    with pytest.raises(sqlite3.OperationalError, match=REFUSAL) as refused:
        db.commit()
    assert refused.value.sqlite_errorname == "SQLITE_ABORT_ROLLBACK"
    db.rollback()
    with db:
        db.execute("INSERT INTO t VALUES (6)")
    assert disk.stored() == [1, 2, 3, 6]


@pytest.mark.parametrize("autocommit", [True, False, -1])
@pytest.mark.parametrize("sql", ["ROLLBACK", "rollback transaction; -- all", None])
def test_each_way_to_roll_back_ends_the_refusals(disk, autocommit, sql):
    db = disk.connect(autocommit=autocommit)
    if not db.in_transaction:
        db.execute("BEGIN")
    db.execute("INSERT INTO t VALUES (4)")
    lose_by_a_statement(disk, db)
    with pytest.raises(sqlite3.OperationalError, match=REFUSAL):
        db.executescript("INSERT INTO t VALUES (5)")
    if sql is None:
        db.rollback()
    else:
        db.execute(sql)
    assert db.in_transaction is (autocommit is False)
    assert db.execute("SELECT count(*) FROM t").fetchone() == (3,)


def test_a_with_block_that_catches_the_error_does_not_report_success(disk, db):
    with pytest.raises(sqlite3.OperationalError, match=REFUSAL), db:
        lose_by_a_statement(disk, db)
    assert not db.in_transaction
    db.commit()


def test_ctrl_c_in_a_read_cannot_split_a_transaction(disk, db):
    disk.fail("xRead", KeyboardInterrupt())
    with pytest.raises(KeyboardInterrupt):
        db.execute("SELECT a FROM unread")
    try:  # it depends on APSW's result code whether SQLite has rolled back
        db.execute("INSERT INTO t VALUES (5)")
        db.commit()
    except sqlite3.OperationalError:
        db.rollback()
    assert disk.stored() in ([1, 2, 3], [1, 2, 3, 4, 5])


def test_a_transaction_that_a_script_began_can_be_lost(disk):
    db = disk.connect()
    db.create_function("fail_next_read", 0, lambda: disk.fail("xRead", apsw.IOError("gone")))
    with pytest.raises(sqlite3.OperationalError, match="gone"):
        db.executescript("BEGIN; DELETE FROM t; SELECT fail_next_read(); SELECT a FROM unread")
    with pytest.raises(sqlite3.OperationalError, match=REFUSAL):
        db.execute("INSERT INTO t VALUES (5)")


@pytest.mark.parametrize("script", ["nonsense", "BEGIN; DELETE FROM unread; COMMIT; nonsense"])
def test_an_error_after_a_commit_in_a_script_loses_nothing(disk, db, script):
    with pytest.raises(sqlite3.OperationalError, match="syntax"):
        db.executescript(script)
    db.commit()
    assert disk.stored() == [1, 2, 3, 4]


def test_a_rollback_that_the_statement_asks_for_is_no_loss(disk, db):
    with pytest.raises(sqlite3.IntegrityError):
        db.execute("INSERT OR ROLLBACK INTO t VALUES (1)")
    assert not db.in_transaction
    with db:
        db.execute("INSERT INTO t VALUES (5)")
    assert disk.stored() == [1, 2, 3, 5]


@pytest.mark.parametrize("commit", [lambda db: db.commit(), lambda db: db.execute("END")])
def test_a_failed_commit_fails_again_until_a_new_statement(disk, db, commit):
    disk.fail("xSync", apsw.IOError("no majority"))
    with pytest.raises(sqlite3.OperationalError, match="no majority"):
        commit(db)
    for _ in range(2):
        with pytest.raises(sqlite3.OperationalError, match=REFUSAL + ": no majority"):
            commit(db)
    db.execute("INSERT INTO t VALUES (5)")
    commit(db)
    assert disk.stored() == [1, 2, 3, 5]


def test_after_a_failed_commit_without_autocommit_the_next_statement_is_in_a_transaction(disk):
    db = disk.connect(autocommit=False)
    db.execute("INSERT INTO t VALUES (4)")
    disk.fail("xSync", apsw.IOError("no majority"))
    with pytest.raises(sqlite3.OperationalError, match="no majority"):
        db.commit()
    db.execute("INSERT INTO t VALUES (5)")
    db.rollback()
    assert disk.stored() == [1, 2, 3]


def test_a_write_with_returning_ends_in_execute(disk):
    cursor = disk.connect(isolation_level=None).execute("INSERT INTO t VALUES (4), (5) RETURNING a")
    assert (disk.level, disk.stored()) == (apsw.SQLITE_LOCK_NONE, [1, 2, 3, 4, 5])
    assert (cursor.fetchall(), cursor.rowcount) == ([(4,), (5,)], 2)


def test_execute_reports_the_failed_commit_of_a_write_with_returning(disk):
    db = disk.connect(isolation_level=None)
    disk.fail("xSync", apsw.IOError("no majority"))
    with pytest.raises(sqlite3.OperationalError, match="no majority"):
        db.execute("INSERT INTO t VALUES (4), (5) RETURNING a")
