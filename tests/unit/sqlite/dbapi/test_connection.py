"""`Connection` does what that of `sqlite3` does."""

import sqlite3
from contextlib import closing

import apsw
import pytest

from zraft.sqlite.dbapi.connection import Connection
from zraft.sqlite.dbapi.cursor import Cursor

SINCE_PYTHON_3_12 = {"autocommit", "getconfig", "setconfig"}
NOT_IN_EVERY_BUILD = {"enable_load_extension", "load_extension"}


@pytest.fixture
def ours():
    with closing(Connection(":memory:")) as db:
        db.executescript("CREATE TABLE t(a); INSERT INTO t VALUES (1)")
        yield db


def public(thing):
    return {name for name in dir(thing) if not name.startswith("_")}


def test_it_is_a_connection_of_sqlite3(ours):
    """The usual hook for `PRAGMA foreign_keys` asks this, and so does pandas."""
    assert isinstance(ours, sqlite3.Connection)


def test_the_public_names_are_those_of_sqlite3(ours):
    assert public(ours) == public(sqlite3.Connection) | SINCE_PYTHON_3_12 | NOT_IN_EVERY_BUILD
    assert public(ours.cursor()) == public(sqlite3.Cursor)


def test_no_method_is_left_to_the_closed_base():
    inherited = public(sqlite3.Connection) - set(vars(Connection))
    assert {name for name in inherited if name.islower()} == {"row_factory", "text_factory"}


@pytest.mark.parametrize("name", ["shop", "", "file:shop"])
def test_the_class_opens_no_local_file(name, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(sqlite3.ProgrammingError, match=r"zraft\.sqlite\.connect"):
        Connection(name)
    assert list(tmp_path.iterdir()) == []


def test_the_vfs_learns_the_timeout(disk):
    disk.connect(timeout=1.5)
    assert disk.pragmas == [("busy_timeout", "1500"), ("secure_delete", "FAST")]


@pytest.mark.parametrize("uri", [False, True])
def test_attach_always_takes_a_uri(disk, tmp_path, monkeypatch, uri):
    monkeypatch.chdir(tmp_path)
    with closing(Connection(":memory:", uri=uri)) as db:
        db.execute("ATTACH 'file:db?mode=ro' AS other")
        with pytest.raises(sqlite3.OperationalError, match="readonly"):
            db.execute("DELETE FROM other.t")


@pytest.mark.parametrize("kind", [list, tuple])
def test_the_hooks_of_other_libraries_apply_only_to_their_connections(monkeypatch, kind):
    def hook(db):
        db.pragma("foreign_keys", True)

    def has_foreign_keys(db):
        with closing(db):
            return db.execute("PRAGMA foreign_keys").fetchall() == [(1,)]

    monkeypatch.setattr(apsw, "connection_hooks", kind([hook]))
    assert not has_foreign_keys(Connection(":memory:"))
    assert has_foreign_keys(apsw.Connection(":memory:"))
    apsw.connection_hooks.remove(hook)
    assert not has_foreign_keys(apsw.Connection(":memory:"))


def test_subclasses_may_have_attributes_of_their_own():
    class Counting(Cursor):
        def execute(self, *arguments):
            self.connection._lock += 1
            return super().execute(*arguments)

    class Counted(Connection):
        def __init__(self, *arguments, **options):
            super().__init__(*arguments, **options)
            self._lock = 0

    with closing(Counted(":memory:")) as db:
        assert db.cursor(Counting).execute("SELECT 7").fetchone() == (7,)
        assert db._lock == 1


@pytest.mark.parametrize(
    ("level", "begins"), [("", ["BEGIN "]), ("immediate", ["BEGIN IMMEDIATE"]), (None, [])]
)
def test_only_dml_begins_a_transaction(connect, level, begins):
    db = connect(isolation_level=level)
    traced = []
    db.set_trace_callback(traced.append)
    db.execute("CREATE TABLE u(a)")
    db.execute("SELECT ?", ["it's"])
    db.execute("INSERT INTO u VALUES (?)", [4])
    assert traced == ["CREATE TABLE u(a)", "SELECT 'it''s'", *begins, "INSERT INTO u VALUES (4)"]
    assert db.in_transaction is bool(begins)


def test_executemany_begins_a_transaction_even_without_items(db):
    db.executemany("INSERT INTO t VALUES (?)", [])
    assert db.in_transaction


def test_a_statement_that_cannot_be_prepared_begins_nothing(db):
    with pytest.raises(sqlite3.OperationalError):
        db.execute("INSERT INTO missing VALUES (1)")
    assert not db.in_transaction


def test_a_with_block_rolls_back_after_a_refused_commit(db):
    db.executescript(
        "PRAGMA foreign_keys = ON; CREATE TABLE u(a REFERENCES t DEFERRABLE INITIALLY DEFERRED)"
    )
    with pytest.raises(sqlite3.IntegrityError), db:
        db.execute("INSERT INTO u VALUES (9)")
    assert (db.in_transaction, db.execute("SELECT * FROM u").fetchall()) == (False, [])


def test_no_isolation_level_commits(db):
    db.execute("DELETE FROM t")
    db.isolation_level = None
    assert not db.in_transaction
    assert db.execute("SELECT * FROM t").fetchall() == []


@pytest.mark.parametrize(("level", "error"), [("SERIALIZABLE", ValueError), (1, TypeError)])
def test_a_wrong_isolation_level_is_refused(connect, level, error):
    with pytest.raises(error, match="isolation_level"):
        connect(isolation_level=level)


def test_autocommit_keeps_a_transaction_open_or_leaves_them_to_sql(ours):
    traced = []
    ours.set_trace_callback(traced.append)
    ours.autocommit = False
    ours.commit()
    ours.rollback()
    ours.autocommit = True
    assert traced == ["BEGIN", "COMMIT", "BEGIN", "ROLLBACK", "BEGIN", "COMMIT"]
    ours.execute("DELETE FROM t")
    assert not ours.in_transaction
    ours.execute("BEGIN")
    ours.commit()
    assert ours.in_transaction


def test_a_closed_connection_refuses_its_cursors_too(db):
    cursor = db.execute("SELECT a FROM t")
    db.close()
    db.close()
    for call in [db.cursor, db.commit, db.interrupt, cursor.fetchone]:
        with pytest.raises(sqlite3.ProgrammingError, match="closed database"):
            call()


@pytest.mark.parametrize("kind", [Connection, sqlite3.Connection])
def test_a_backup_goes_into_either_kind_of_connection(ours, kind):
    steps = []
    with closing(kind(":memory:")) as target:
        ours.backup(target, pages=1, progress=lambda *step: steps.append(step))
        assert target.execute("SELECT a FROM t").fetchall() == [(1,)]
    assert steps == [(sqlite3.SQLITE_OK, 1, 2), (sqlite3.SQLITE_DONE, 0, 2)]


@pytest.mark.parametrize("kind", [Connection, sqlite3.Connection])
@pytest.mark.parametrize("fault", ["name", "xLock", "xRead"])
def test_a_failed_backup_leaves_its_target_alone(disk, kind, fault):
    db = disk.connect()
    db.execute("SELECT a FROM t").fetchall()
    # The first read of a transaction only checks the header. Fail the one after it.
    error = apsw.IOError("no majority")
    if fault == "xRead":
        disk.hooks["xRead"] = lambda: disk.fail("xRead", error)
    elif fault == "xLock":
        disk.fail("xLock", error)
    with closing(kind(":memory:")) as target:
        target.executescript("CREATE TABLE kept(a); INSERT INTO kept VALUES (1)")
        with pytest.raises(sqlite3.OperationalError):
            db.backup(target, name="mian" if fault == "name" else "main")
        assert target.execute("SELECT a FROM kept").fetchall() == [(1,)]


@pytest.mark.parametrize("kind", [Connection, sqlite3.Connection])
def test_an_empty_database_can_be_backed_up(kind):
    with closing(Connection(":memory:")) as empty, closing(kind(":memory:")) as target:
        target.execute("CREATE TABLE old(a)")
        empty.backup(target)
        assert target.execute("SELECT * FROM sqlite_master").fetchall() == []


def test_a_dump_and_the_bytes_restore_the_database(db, connect):
    from_dump, from_bytes = connect(), connect()
    db.executescript("INSERT INTO t VALUES (x'00ff')")
    from_dump.executescript("DROP TABLE t;" + "\n".join(db.iterdump()))
    from_bytes.deserialize(db.serialize())
    for copy in [from_dump, from_bytes]:
        assert copy.execute("SELECT max(a) FROM t").fetchone() == (b"\x00\xff",)


def test_limits_can_be_lowered(db):
    former = db.getlimit(sqlite3.SQLITE_LIMIT_LENGTH)
    assert db.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, 100) == former
    with pytest.raises(sqlite3.DataError):
        db.execute("SELECT ?", ["x" * 101])


def test_options_can_be_set(ours):
    assert ours.getconfig(sqlite3.SQLITE_DBCONFIG_ENABLE_FKEY) is False
    ours.setconfig(sqlite3.SQLITE_DBCONFIG_ENABLE_FKEY)
    assert ours.execute("PRAGMA foreign_keys").fetchone() == (1,)


def test_blobopen_is_not_supported(ours):
    with pytest.raises(sqlite3.NotSupportedError):
        ours.blobopen("t", "a", 1)
