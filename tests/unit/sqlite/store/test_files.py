"""Which files are in the cluster, and which of SQLite's modes are refused or ignored."""

import gc
import os
import shutil
import sqlite3
import subprocess
import sys
import tempfile
import time
import warnings
from contextlib import closing

import apsw
import pytest

from tests.support.sqlite_bench import KEYS, error_of, one
from zraft.sqlite.store.layout import decode_blocks


def local_file(path, script):
    with closing(sqlite3.connect(path)) as db:
        db.executescript(script)
    return path


def test_rule_12_only_names_with_the_prefix_are_in_the_cluster(site, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    db = site.connect()
    db.executescript("VACUUM INTO 'copy'; VACUUM INTO 'zraft:twin'")
    assert [path.name for path in tmp_path.iterdir()] == ["copy"]
    assert site.kv.count("sqlite/copy/") == 0
    with closing(sqlite3.connect("copy")) as copy:
        assert one(copy) == one(site.connect("twin")) == 0


def test_a_local_path_may_lead_through_a_symlink(site, tmp_path):
    (tmp_path / "release").mkdir()
    (tmp_path / "current").symlink_to("release")
    db, path = site.connect(), str(tmp_path / "current/copy")
    db.execute("VACUUM INTO ?", [path])
    db.execute("ATTACH ? AS copy", [path])
    db.execute("UPDATE copy.t SET v = 1")
    with closing(sqlite3.connect(tmp_path / "release/copy")) as copy:
        assert one(copy) == 1


@pytest.mark.parametrize("mode", ["WAL", "DELETE"])
def test_rule_19_a_file_that_sqlite3_has_open_is_refused(site, tmp_path, mode):
    db, path = site.connect(), tmp_path / "file"
    (link := tmp_path / "link").symlink_to(path)
    with closing(sqlite3.connect(path)) as local:
        local.executescript(f"PRAGMA journal_mode = {mode}; CREATE TABLE u AS SELECT 5 AS w")
        for name in (str(link), f"{path.as_uri()}?mode=ro"):
            assert "close the other" in error_of(db.execute, "ATTACH ? AS file", [name])[1]
    db.execute("ATTACH ? AS file", [str(path)])
    assert one(db, "SELECT w FROM u") == 5


def test_rule_19_a_forgotten_connection_of_sqlite3_is_not_in_the_way(site, tmp_path):
    db, path = site.connect(), str(tmp_path / "file")
    gc.disable()
    try:
        with warnings.catch_warnings(action="ignore", category=ResourceWarning):
            sqlite3.connect(path).execute("CREATE TABLE u AS SELECT 5 AS w")
            db.execute("ATTACH ? AS file", [path])
    finally:
        gc.enable()
    assert one(db, "SELECT w FROM u") == 5


@pytest.mark.slow
def test_rule_19_sqlite3_cannot_open_an_attached_file_in_wal_mode(tmp_path):
    program = """if True:  # in a process of its own, which keeps the audit hook
        import sqlite3
        from zraft.sqlite.connecting import SharedCluster, Vfs
        from zraft.sqlite.dbapi.connection import Connection, Target

        files = Vfs(SharedCluster(None))  # a local file needs no client
        db = Connection(Target(":memory:", files.name))
        db.executescript("ATTACH 'file' AS f; PRAGMA f.journal_mode = WAL; CREATE TABLE f.u (w)")
        for name in ("other", "file", "file:./file?mode=ro"):
            try:
                sqlite3.connect(name, uri=True).close()
                print("opened")
            except sqlite3.OperationalError as error:
                print("DETACH it first" in str(error))
        db.execute("DETACH f")
        print(*sqlite3.connect("file").execute("SELECT count(*) FROM u").fetchone())
    """
    printed = subprocess.check_output([sys.executable, "-c", program], cwd=tmp_path, text=True)
    assert printed.split() == ["opened", "True", "True", "0"]


def test_rule_19_other_connections_and_pythons_own_files_may_have_it_open(site, tmp_path):
    descriptor, path = tempfile.mkstemp(dir=tmp_path)
    site.connect().execute("VACUUM INTO ?", [path])
    os.close(descriptor)
    with open(path, "rb"):
        for db in (site.connect(), site.connect()):
            db.execute("ATTACH ? AS file", [path])
            assert one(db, "SELECT v FROM file.t") == 0


def test_an_attached_database_can_be_read_beside_a_write(site):
    site.connect("other").execute("CREATE TABLE u AS SELECT 5 AS w")
    db = site.connect()
    db.execute("ATTACH 'file:zraft:other?mode=ro' AS other")
    db.executescript("BEGIN IMMEDIATE; UPDATE t SET v = (SELECT w FROM u); COMMIT")
    assert site.rows() == [(5,)]
    assert error_of(db.execute, "UPDATE u SET w = 6")[0] == "SQLITE_READONLY"
    assert "no database" in error_of(db.execute, "ATTACH 'file:zraft:none?mode=ro' AS x")[1]
    assert "cannot name" in error_of(db.execute, "ATTACH 'zraft:a/b' AS x")[1]


def test_temporary_tables_stay_in_the_process(site):
    db, before = site.connect(), site.items()
    db.executescript("PRAGMA temp.cache_size = 5; CREATE TEMP TABLE u AS SELECT zeroblob(1e6) w")
    assert (one(db, "SELECT length(w) FROM u"), site.items()) == (1_000_000, before)


@pytest.mark.parametrize("mode", ["WAL", "OFF", "MEMORY", "PERSIST"])
def test_rule_13_the_journal_mode_is_ignored(site, mode):
    db = site.connect()
    assert one(db, f"PRAGMA journal_mode = {mode}") == one(db, "PRAGMA journal_mode") == "delete"
    db.executescript("BEGIN; UPDATE t SET v = 1; ROLLBACK; UPDATE t SET v = v + 2")
    assert site.rows() == [(2,)]


def test_rule_13_the_locking_mode_is_ignored(site):
    db = site.connect()
    assert one(db, "PRAGMA locking_mode = EXCLUSIVE") == "normal"
    db.execute("UPDATE t SET v = 1")
    site.connect(timeout=0).execute("UPDATE t SET v = 2")
    assert one(db) == 2


def test_rule_13_a_copy_of_a_file_in_wal_mode_is_not_in_that_mode(site, tmp_path):
    path = local_file(
        tmp_path / "wal.db", "PRAGMA journal_mode = WAL; CREATE TABLE t AS SELECT 7 AS v"
    )
    db = site.connect()
    with (
        closing(apsw.Connection(str(path))) as source,
        db._db.backup("main", source, "main") as job,
    ):
        job.step()
    db.execute("UPDATE t SET v = v + 1")
    assert site.rows() == [(8,)]
    header = decode_blocks(site.kv.scan(KEYS.blocks), site.head())[0]
    assert (header[18:20], header[24:28], header[92:96]) == (b"\1\1", bytes(4), bytes(4))


def test_rule_13_a_wal_file_is_refused(site):
    vfs = apsw.VFS("probe", base=site.connect()._db.open_vfs)
    with pytest.raises(apsw.CantOpenError, match="cannot use WAL"):
        vfs.xOpen("zraft:db-wal", [apsw.SQLITE_OPEN_WAL | apsw.SQLITE_OPEN_READWRITE, 0])


def test_rule_13_a_transaction_cannot_write_to_two_databases(site):
    site.connect("other").execute("CREATE TABLE u AS SELECT 0 AS w")
    db = site.connect()
    db.executescript("ATTACH 'zraft:other' AS other; BEGIN; UPDATE t SET v = 1; UPDATE u SET w = 1")
    assert "several databases" in error_of(db.commit)[1]
    db.rollback()
    assert one(db, "SELECT v + w FROM t, u") == 0
    assert (site.items("sqlite/other/l/"), site.turns()) == ({}, [])


@pytest.mark.parametrize("option", ["nolock", "immutable"])
def test_rule_13_a_file_without_locks_is_refused(site, option):
    db = site.connect("other")
    assert option in error_of(db.execute, f"ATTACH 'file:zraft:db?{option}=1' AS x")[1]


@pytest.mark.parametrize("page_bytes", [512, 1024, 8192, 65536])
def test_rule_14_a_new_connection_knows_the_page_size(site, page_bytes):
    site.connect().executescript(f"PRAGMA page_size = {page_bytes}; VACUUM")
    db = site.connect()
    assert len(db._db.serialize("main")) == site.head().size == 2 * page_bytes


@pytest.mark.parametrize("page_bytes", [1024, 8192])
def test_serialize_copies_all_after_another_process_has_changed_the_page_size(site, page_bytes):
    process = site.process()
    one(process.connect())
    site.connect().executescript(
        f"UPDATE t SET v = printf('%.9000c', 'x'); PRAGMA page_size = {page_bytes}; VACUUM"
    )
    data = process.connect().serialize()
    assert len(data) == site.head().size
    with closing(sqlite3.connect(":memory:")) as copy:
        copy.deserialize(data)
        assert (one(copy), one(copy, "PRAGMA page_size")) == ("x" * 9000, page_bytes)


def test_a_connection_takes_its_vfs_along(site):
    gc.collect()
    gc.disable()
    try:
        db = site.connect()
        name = db._db.open_vfs
        assert one(db) == 0
        assert name in apsw.vfs_names()
        db.close()
        assert name not in apsw.vfs_names()
    finally:
        gc.enable()


@pytest.mark.parametrize("synchronous", ["OFF", "NORMAL", "EXTRA"])
def test_the_usual_pragmas_of_a_server_are_harmless(site, synchronous):
    db = site.connect()
    db.executescript(f"""
        PRAGMA journal_mode = WAL; PRAGMA synchronous = {synchronous}; PRAGMA temp_store = MEMORY;
        PRAGMA mmap_size = 134217728; PRAGMA journal_size_limit = 27103364;
        PRAGMA cache_size = 2000; PRAGMA wal_autocheckpoint = 0; PRAGMA auto_vacuum = INCREMENTAL;
        VACUUM; UPDATE t SET v = zeroblob(50000); UPDATE t SET v = 1;
        PRAGMA incremental_vacuum; PRAGMA wal_checkpoint(TRUNCATE); PRAGMA optimize;
    """)
    assert (site.rows(), site.head().block_count, site.turns()) == ([(1,)], 3, [])


def test_a_journal_that_is_missing_already_fails_no_transaction(site, tmp_path):
    db = site.connect()
    db.execute("ATTACH ? AS file", [str(local_file(tmp_path / "file", "CREATE TABLE u (w)"))])
    db.executescript(
        "PRAGMA file.journal_mode = truncate; BEGIN; UPDATE t SET v = 1;"
        " PRAGMA file.journal_mode = delete; COMMIT"
    )
    assert site.rows() == [(1,)]


def test_an_attached_file_recovers_from_a_crash_in_a_commit_to_two_files(site, tmp_path):
    live, crashed = tmp_path / "live", tmp_path / "crashed"
    live.mkdir()

    class Crashing(apsw.VFS):
        def xDelete(self, name, syncs):  # noqa: N802  # the first one would be the commit
            if not crashed.exists():
                shutil.copytree(live, crashed)
            super().xDelete(name, syncs)

    first, second = (str(local_file(live / name, "CREATE TABLE u (w)")) for name in "ab")
    vfs = Crashing("crashing", "")
    with closing(apsw.Connection(first, vfs="crashing")) as writer:
        writer.execute("ATTACH ? AS b", [second])
        writer.execute("BEGIN; INSERT INTO u VALUES (1); INSERT INTO b.u VALUES (1); COMMIT")
    vfs.unregister()
    shutil.copytree(crashed, live, dirs_exist_ok=True)
    db = site.connect()
    db.execute("ATTACH ? AS a", [first])
    assert one(db, "SELECT count(*) FROM u") == 0


def test_other_threads_run_while_a_statement_waits_for_a_busy_file(site, tmp_path, monkeypatch):
    path, db = local_file(tmp_path / "file", "CREATE TABLE u (w)"), site.connect()
    db.execute("ATTACH ? AS file", [str(path)])
    with closing(apsw.Connection(str(path))) as holder:
        holder.execute("BEGIN IMMEDIATE")
        monkeypatch.setattr(time, "sleep", lambda _: holder.execute("COMMIT"))  # it frees the GIL
        assert db.execute("INSERT INTO u VALUES (1)").rowcount == 1
