"""Writers take turns, in order, with few requests, and no key outlasts its writer."""

import os
import socket
import sqlite3
from contextlib import suppress
from itertools import count

import greenlet
import pytest

from tests.support.sqlite_bench import KEYS, LARGE, error_of, lose_reply, lose_request, one
from zraft import clock
from zraft.client.net.threads import Process
from zraft.errors import Compacted, Full, InvalidCommand, PermissionDenied
from zraft.sqlite.store.database import StoredDatabase
from zraft.sqlite.store.layout import State

INCREMENT = "UPDATE t SET v = v + 1"


def joins(request):
    return request.joins


def holder(site, sql=INCREMENT):
    """Return a connection of another process, in a transaction that has written."""
    db = site.connect()
    db.executescript(f"BEGIN IMMEDIATE; {sql}")
    return db


def warm(site, **options):
    """Return a process that has a lease and a cache, and its connection."""
    process = site.process()
    db = process.connect(**options)
    db.execute("UPDATE t SET v = v")
    process.kinds()
    return process, db


def test_a_stuck_writer_is_named_and_its_turn_can_be_freed(site):
    stuck, db = holder(site), site.connect(timeout=2)
    (turn,) = site.turns()
    assert turn.value.decode() == f"pid {os.getpid()} on {socket.gethostname()}"
    began_ms = site.bench.now_ms
    name, text = error_of(db.execute, INCREMENT)
    assert (name, site.bench.now_ms - began_ms) == ("SQLITE_BUSY", 2000)
    assert text.startswith(f"database is locked: {turn.value.decode()}")
    assert turn.key.decode() in text
    assert site.turns() == [turn]
    site.kv.delete(turn.key)
    db.execute("UPDATE t SET v = 'freed'")
    assert "lost its turn" in error_of(stuck.commit)[1]


@pytest.mark.parametrize(("value", "ms"), [("0", 0), ("-1", 0), ("300", 300), ("'+300'", 300)])
def test_busy_timeout_sets_the_wait_of_one_connection(site, value, ms):
    holder(site)
    process = site.process()
    db, other = process.connect(), process.connect(timeout=1)
    db.execute(f"PRAGMA busy_timeout = {value}")
    for connection, expected_ms in (db, ms), (other, 1000):
        began_ms = site.bench.now_ms
        assert error_of(connection.execute, INCREMENT)[0] == "SQLITE_BUSY"
        assert site.bench.now_ms - began_ms == expected_ms


def test_a_reader_does_not_wait_for_a_writer(site):
    holder(site)
    assert one(site.connect(timeout=0)) == 0


def test_a_killed_writer_blocks_the_others_for_its_lease(site):
    holder(site)
    site.connect(timeout=11).execute("UPDATE t SET v = v + 10")
    assert site.rows() == [(10,)]


@pytest.mark.parametrize("arrives", ["before", "after"])
def test_rule_8_a_put_in_doubt_leaves_no_turn(site, arrives):
    (process, db), late = warm(site), []
    fault = (
        lose_reply if arrives == "before" else lambda request: lose_request(late.append(request))
    )
    process.at(joins, fault)
    assert error_of(db.execute, INCREMENT)[0] == "SQLITE_IOERR"
    process.run_background("revoke")
    for request in late:
        with pytest.raises(InvalidCommand, match="lease"):
            request.send()
    assert site.turns() == []
    db.execute(INCREMENT)


def test_rule_8_a_delete_in_doubt_leaves_no_turn(site):
    process, db = warm(site)
    db.execute("BEGIN IMMEDIATE")
    process.at(lambda request: request.leaves, lose_request)
    db.rollback()
    process.run_background("revoke")
    assert site.turns() == []


@pytest.mark.parametrize("doubt", ["put", "late put", "delete"])
def test_rule_8_a_key_in_doubt_takes_no_turn_of_another_connection(site, doubt):
    (process, db), late = warm(site), []
    other = process.connect("other")
    other.executescript("BEGIN IMMEDIATE; CREATE TABLE u (w)")
    if doubt == "delete":
        db.execute("BEGIN IMMEDIATE")
        process.at(lambda request: request.leaves, lose_request)
        db.rollback()
    else:
        process.at(joins, lambda request: lose_request(late.append(request)))
        assert error_of(db.execute, INCREMENT)[0] == "SQLITE_IOERR"
    if doubt == "put":
        late.pop().send()
    seen = []
    site.later(100, lambda: late and late[0].send())  # after the first delete
    site.later(1000, lambda: (seen.append(site.turns()), other.commit()))
    process.run_background("revoke")
    process.run_background("_revoke_once_unused")
    assert (seen, other.in_transaction) == ([[]], False)
    assert len(site.kv.leases()) == 1  # the fixture's
    db.execute(INCREMENT)


def test_rule_8_a_turn_without_a_lease_is_ignored(site):
    site.kv.put(KEYS.turns + b"0" * 16, "from an export")
    site.connect(timeout=0).execute(INCREMENT)


def test_a_lease_that_was_revoked_is_replaced(site):
    process, db = warm(site)
    site.kv.revoke(process.cluster.lease().id)
    db.execute(INCREMENT)


def test_a_waiter_that_has_lost_its_key_joins_again(site):
    first, (process, db) = holder(site), warm_beside_holder(site)
    site.later(100, lambda: site.kv.revoke(process.cluster.lease().id))
    site.later(200, first.commit)
    db.execute(INCREMENT)
    assert site.rows() == [(2,)]


def warm_beside_holder(site):
    process = site.process()
    db = process.connect()
    one(db)
    process.cluster.lease()
    process.kinds()
    return process, db


def test_rule_9_a_full_store_still_gives_the_turn_to_a_new_process(site):
    site.limit(max_bytes=1 << 20)
    site.connect().execute("UPDATE t SET v = randomblob(200000)")
    site.kv.put("filler", bytes(1_000_000))
    with pytest.raises(Full):
        site.kv.grant(10)
    site.connect().executescript("PRAGMA secure_delete = ON; DELETE FROM t")
    assert site.rows() == []


def test_rule_9_the_lease_is_taken_under_no_mutex(site):
    """As under gevent, a second writer runs in the same thread while the first waits."""
    process = site.process()
    first, second = process.connect(), process.connect()

    def switch(request):
        assert not Process.lock._is_owned()
        second.execute(INCREMENT)
        return request.send()

    process.at(lambda request: request.is_write, switch)
    first.execute(INCREMENT)
    assert site.rows() == [(2,)]
    assert len(site.kv.leases()) == 2  # the fixture's, and one for this process


def test_a_user_who_may_only_read_has_a_readonly_database(site):
    process, db = warm(site)

    def deny(_request):
        raise PermissionDenied("refused", why="permission denied")

    process.at(joins, deny)
    assert error_of(db.execute, INCREMENT)[0] == "SQLITE_READONLY"
    assert one(db) == 0


@pytest.mark.parametrize(
    "script", [INCREMENT, f"BEGIN; {INCREMENT}; COMMIT", f"BEGIN IMMEDIATE; {INCREMENT}; COMMIT"]
)
def test_speed_rule_1_an_announced_commit_takes_two_requests(site, script):
    process, db = warm(site)
    for sql in script.split("; "):
        db.execute(sql)
    assert process.kinds() == ["write", "write"]


def test_speed_rule_1_an_announcement_ends_with_its_statement(site):
    process, db = warm(site)
    cursor = db.execute("SELECT 1 FROM t UNION ALL SELECT 2 UNION ALL SELECT 3")
    db.execute(INCREMENT)
    cursor.close()
    process.kinds()
    one(db)
    assert process.kinds() == ["read"]


def test_speed_rule_2_a_waiter_needs_no_read(site):
    first, (process, db) = holder(site), warm_beside_holder(site)
    site.later(100, first.commit)
    db.execute(INCREMENT)
    assert process.kinds() == ["write", "watch", "write"]
    assert site.rows() == [(2,)]


def test_a_waiter_with_a_slow_clock_keeps_the_time_of_the_commit_that_it_has_waited_for(site):
    first, (_, db) = holder(site), warm_beside_holder(site)
    late_us = clock.wall_time_ns() // 1000 + 10**9

    def commit_with_a_fast_clock():
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(clock, "wall_time_ns", lambda: late_us * 1000)
            first.commit()

    site.later(100, commit_with_a_fast_clock)
    db.execute(INCREMENT)
    assert site.items()[b"sqlite/db/t/%016x" % late_us] == b""


def test_speed_rule_2_a_waiter_far_back_watches_one_key(site):
    lease = site.kv.grant(10).lease
    for number in range(5):
        site.kv.put(key := KEYS.turns + b"%016x" % (9 - number), "", lease=lease)
        site.later(100 * (number + 1), lambda key=key: site.kv.delete(key))
    process, db = warm_beside_holder(site)
    db.execute(INCREMENT)
    assert process.kinds() == ["write", "watch", "watch", "watch", "write"]


@pytest.mark.parametrize("dies_at", [None, State.STAGING, State.OVERLAY])
def test_speed_rule_2_a_large_commit_makes_a_waiter_drop_the_blocks_it_has_seen(site, dies_at):
    """A small commit, a large one and a waiter, all on one row."""
    site.connect().execute("CREATE TABLE u (w)")
    small, large, (waiter, db) = holder(site), site.process(), warm_beside_holder(site)
    # Each of the two runs until its next request, so that the waiter sees every write by itself.
    main = greenlet.getcurrent()

    def step(request):
        main.switch()
        states = [sent.state for sent in large.requests if sent.state is not None]
        if states.count(dies_at) == 2:
            site.kv.revoke(large.cluster.lease().id)
            large.cut_off(request)
        return request.send()

    def commit_large():
        with suppress(sqlite3.OperationalError):
            writer.executescript(
                f"BEGIN IMMEDIATE; UPDATE t SET v = v + 10; INSERT INTO u VALUES ({LARGE}); COMMIT"
            )

    def let_others_write(request):
        if request.kind == "watch":
            revision = site.bench.store.revision
            small.commit()
            while site.bench.store.revision == revision and not running.dead:
                running.switch()
        return request.send()

    writer, running = large.connect(), greenlet.greenlet(commit_large)
    large.intercept, waiter.intercept = step, let_others_write
    while len(site.turns()) < 2:
        running.switch()
    db.execute("UPDATE t SET v = v + 100")
    while not running.dead:
        running.switch()
    assert site.rows() == [(101 if dies_at == State.STAGING else 111,)]


def test_speed_rule_2_a_waiter_reads_again_after_a_compaction(site):
    first, (process, db) = holder(site), warm_beside_holder(site)

    def commit_and_compact(_request):
        first.commit()
        site.compact()
        raise Compacted("the changes were compacted")

    process.at(lambda request: request.kind == "watch", commit_and_compact)
    db.execute(INCREMENT)
    assert site.rows() == [(2,)]


def test_a_waiter_learns_of_a_drop(site):
    holder(site)
    _, db = warm_beside_holder(site)
    site.later(100, StoredDatabase(site.process().cluster, "db").drop)
    assert error_of(db.execute, INCREMENT)[0] == "SQLITE_IOERR_VNODE"
    assert site.items() == {}


def stale_transaction(site):
    """Return a process and its connection, whose write has just failed on an old snapshot."""
    process, db = warm(site)
    db.execute("BEGIN")
    one(db)
    site.connect().execute(INCREMENT)
    assert error_of(db.execute, INCREMENT)[0] == "SQLITE_BUSY"
    return process, db


def test_speed_rule_4_a_second_attempt_cannot_be_overtaken(site):
    process, db = stale_transaction(site)
    db.rollback()
    assert error_of(site.connect(timeout=0).execute, INCREMENT)[0] == "SQLITE_BUSY"
    db.execute("BEGIN")
    db.execute("UPDATE t SET v = ?", [one(db) + 1])
    process.run_background("_release_later")  # too late
    db.commit()
    assert site.rows() == [(2,)]


def test_speed_rule_4_a_write_that_was_not_announced_is_repeated_by_sqlite(site):
    process, db = warm(site)

    def overtake(request):
        site.connect().execute(INCREMENT)
        return request.send()

    process.at(joins, overtake)
    db.execute("CREATE TABLE u AS SELECT v FROM t")
    assert site.rows("SELECT v FROM u") == [(1,)]
    assert sum(map(joins, process.requests)) == 1


UNANNOUNCED = [
    ("", "CREATE INDEX by_v ON t (v)"),
    ("", "PRAGMA user_version = 7"),
    ("", "VACUUM"),
    ("CREATE TEMP TABLE scratch (w)", INCREMENT),
    ("ATTACH 'zraft:other' AS other", INCREMENT),
]


def overtaking(site, process):
    """Let a request take longer than a turn is kept, and another writer commit whenever it can."""

    def intercept(request):
        process.run_background("_release_later")
        if not site.turns():
            site.connect().execute(INCREMENT)
        return request.send()

    process.intercept = intercept


@pytest.mark.parametrize(("before", "sql"), UNANNOUNCED)
def test_a_write_that_was_not_announced_joins_the_queue_once_between_sites(site, before, sql):
    process, db = warm(site, timeout=0.05)
    db.executescript(before)
    overtaking(site, process)
    db.execute(sql)
    assert (sum(map(joins, process.requests)), site.turns()) == (1, [])


def test_a_write_to_an_attached_database_joins_the_queue_once_between_sites(site):
    process = site.process()
    db = process.connect("other", timeout=0.05)
    db.execute("ATTACH 'zraft:db' AS db")
    overtaking(site, process)
    db.execute("UPDATE db.t SET v = 'attached'")
    assert (sum(map(joins, process.requests)), site.rows()) == (1, [("attached",)])


@pytest.mark.parametrize("sql", [INCREMENT, "BEGIN IMMEDIATE", "CREATE INDEX by_v ON t (v)"])
def test_a_write_beside_a_migration_joins_the_queue_once(site, sql):
    (process, db), numbers = warm(site), count()

    def migrate(request):
        if not site.turns():
            site.connect().execute(f"CREATE TABLE new{next(numbers)} (v)")
        return request.send()

    process.intercept = migrate
    db.execute(sql)
    db.commit()
    assert (sum(map(joins, process.requests)), site.turns()) == (1, [])


@pytest.mark.parametrize("sql", ["DELETE FROM t WHERE 0", "UPDATE t SET v = abs(1 << 63)"])
def test_a_write_that_commits_nothing_leaves_no_turn(site, sql):
    with suppress(sqlite3.OperationalError):
        site.connect().execute(sql)
    assert site.turns() == []


def test_a_backup_gets_its_turn_between_sites(site):
    process, db = warm(site, timeout=0.05)
    source = site.connect("other")
    source.execute("CREATE TABLE t AS SELECT 'copied' AS v")
    overtaking(site, process)
    source.backup(db)
    assert (sum(map(joins, process.requests)), site.rows()) == (1, [("copied",)])


def test_all_waits_of_a_statement_share_its_timeout(site):
    first, (process, db) = holder(site), warm_beside_holder(site)
    began_ms = site.bench.now_ms
    site.later(3000, first.commit)

    def lose_place(request):  # at the start of the second attempt
        site.kv.delete(site.turns()[0].key)
        holder(site, INCREMENT + "; COMMIT; BEGIN IMMEDIATE")
        return request.send()

    process.at(lambda request: request.kind == "read" and not first.in_transaction, lose_place)
    assert error_of(db.execute, "CREATE INDEX by_v ON t (v)")[0] == "SQLITE_BUSY"
    assert site.bench.now_ms - began_ms == 5000


def test_a_statement_that_turns_out_to_write_nothing_takes_no_turn(site):
    holder(site)
    site.connect(timeout=0).execute("CREATE TABLE IF NOT EXISTS t (v)")


@pytest.mark.parametrize("end", ["time", "close", "same snapshot"])
def test_speed_rule_4_a_kept_turn_ends(site, end):
    process, db = stale_transaction(site)
    assert len(site.turns()) == 1
    if end == "time":
        process.run_background("_release_later")
    elif end == "close":
        db.close()
    else:
        assert error_of(db.execute, INCREMENT)[0] == "SQLITE_BUSY"
    assert site.turns() == []
