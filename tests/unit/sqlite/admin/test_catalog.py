"""The list of databases, their drop, and the shell on a missing one."""

import os
import random
import socket
import sqlite3

import pytest

from tests.support.sqlite_bench import KEYS, LARGE, lose_reply
from zraft.errors import ControlError, Full, NotFound, OutcomeUnknown, Unavailable
from zraft.node.admin.status import largest_database_bytes
from zraft.sqlite.admin.catalog import database_in, drop, summaries
from zraft.sqlite.admin.statements import Statements


def states(site):
    return {one.name: one.state for one in summaries(site.process())}


def test_the_list_is_sorted_skips_other_keys_and_reads_little(site):
    for name in ("db-2", "db.3", "db0"):
        site.connect(name).execute("CREATE TABLE t AS SELECT zeroblob(600000)")
    for key in ("sqlite/", "sqlite/db", "sqlite//x", b"sqlite/\xff/h", "sqlite/own/setting"):
        site.kv.put(key, "")
    process = site.process()
    assert [one.name for one in summaries(process)] == ["db", "db-2", "db.3", "db0"]
    assert len(process.kinds()) < 40


@pytest.mark.slow
@pytest.mark.parametrize("rows", [100, 2000])
def test_the_list_and_the_nodes_estimate_what_a_database_takes_of_the_quota(site, rows):
    """Blocks are compressed, so that is neither the file's size nor the same for all blocks."""
    store, values = site.bench.store, random.Random(1)
    before_bytes = store.size_bytes - store.reclaimable_bytes
    db = site.connect("large")
    db.executescript("CREATE TABLE alternating (v); CREATE TABLE zeros (v)")
    with db:
        db.execute("BEGIN")
        for _ in range(rows // 2):
            db.execute(
                "INSERT INTO alternating VALUES (?), (?)", (values.randbytes(4000), "a" * 4000)
            )
        db.executemany("INSERT INTO zeros VALUES (zeroblob(4000))", [()] * rows)
    counted_bytes = store.size_bytes - store.reclaimable_bytes - before_bytes
    site.kv.put("sqlite/own/setting", bytes(900_000))
    _, large = summaries(site.process())
    assert large.size_bytes > 2 * counted_bytes
    assert large.stored_bytes == pytest.approx(counted_bytes, rel=0.1)
    assert largest_database_bytes(store) == pytest.approx(counted_bytes, rel=0.1)


def test_the_list_names_the_writer_and_its_key(site):
    site.connect().execute("BEGIN IMMEDIATE")
    site.connect("first").execute("BEGIN IMMEDIATE")
    db, first = summaries(site.process())
    assert db.writer == f"pid {os.getpid()} on {socket.gethostname()}"
    assert (db.turn_key, db.waiting) == (site.turns()[0].key.decode(), 0)
    assert (db.state, db.size_bytes, db.commits, first.state) == ("ok", 8192, 2, "new")


def test_the_list_shows_what_a_dead_writer_has_left(site):
    process = site.process()
    process.at(lambda request: KEYS.block(130) in request.puts, process.cut_off)
    with pytest.raises(sqlite3.OperationalError):
        process.connect().execute(f"INSERT INTO t VALUES ({LARGE})")
    site.kv.delete(site.turns()[0].key)
    assert states(site) == {"db": "unfinished"}


@pytest.mark.parametrize(
    ("key", "value"), [(KEYS.head, None), (KEYS.head, "other"), (KEYS.block(0), "other")]
)
def test_a_damaged_database_is_listed_and_dropped_even_in_a_full_store(site, key, value):
    site.connect("db2").execute("CREATE TABLE t (v)")
    site.kv.delete(key) if value is None else site.kv.put(key, value)
    site.limit(max_bytes=1 << 20)
    site.kv.put("filler", bytes(1 << 20))
    with pytest.raises(Full):
        site.kv.put("more", "")
    assert states(site) == {"db": "damaged", "db2": "ok"}
    drop(database_in(site.process(), "db"))
    assert states(site) == {"db2": "ok"}
    with pytest.raises(NotFound):
        drop(database_in(site.process(), "db"))


@pytest.mark.parametrize(
    "query", ["SELECT * FROM t", "SELECT name FROM sqlite_master", "PRAGMA integrity_check"]
)
def test_a_missing_database_is_not_read_as_an_empty_one_but_can_be_created(site, query):
    statements = Statements(database_in(site.process(), "new"), 1)
    statements.run("PRAGMA journal_mode = WAL")
    with pytest.raises(NotFound, match='no database "new"'):
        statements.run(query)
    statements.run("CREATE TABLE t AS SELECT 1")
    assert len(statements.run(query).rows) == 1
    statements.close()


def test_the_error_of_a_statement_tells_whether_it_may_have_committed(site):
    process = site.process()
    statements = Statements(database_in(process, "db"), 1)
    with pytest.raises(ControlError, match="no such table"):
        statements.run("DELETE FROM u")
    with pytest.raises(ControlError):
        statements.run("SELECT CAST(x'ff' AS TEXT)")
    process.at(lambda request: request.joins, lose_reply)
    with pytest.raises(Unavailable):
        statements.run("DELETE FROM t")
    process.at(lambda request: KEYS.head in request.puts, lose_reply)
    site.kv.delete(site.turns()[0].key)
    with pytest.raises(OutcomeUnknown):
        statements.run("DELETE FROM t")
    statements.close()


def test_in_an_outage_the_shell_gives_no_advice_about_keys(site):
    process = site.process()
    process.cut_off()
    with pytest.raises(Unavailable) as caught:
        Statements(database_in(process, "db"), wait_s=1)
    assert caught.value.try_ == ("zraft cluster status",)
