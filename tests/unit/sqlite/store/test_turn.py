"""Writers take turns, in order, with few requests, and no key outlasts its writer."""

import os
import socket
import sqlite3
from contextlib import suppress
from itertools import count

import pytest

from tests.support.sqlite_bench import KEYS, LARGE, error_of, lose_reply, lose_request, one
from zraft import clock
from zraft.client.net.threads import Process
from zraft.errors import Compacted, Full, InvalidCommand, PermissionDenied, Unsupported
from zraft.machine.levels import WITH_TURNS, Level
from zraft.protocol.turns import LEADERS_LEASE
from zraft.sqlite.store import write_lock
from zraft.sqlite.store.database import StoredDatabase
from zraft.sqlite.store.layout import State, decode_blocks

INCREMENT = "UPDATE t SET v = v + 1"
THIS_PROCESS = f"pid {os.getpid()} on {socket.gethostname()}"
BELOW_TURNS = Level(WITH_TURNS - 1, "")


@pytest.fixture(params=["the leader's key", "a key of its own"])
def way(request, site):
    if request.param == "a key of its own":
        site.bench.level = BELOW_TURNS
        site.kv.revoke(LEADERS_LEASE)


def commits(request):
    return request.state is not None


def joins(request):
    return request.joins


def holder(site, sql=INCREMENT):
    """Return a connection of another process, in a transaction that has written."""
    db = site.connect()
    db.executescript(f"BEGIN IMMEDIATE; {sql}")
    return db


def warm(site, **options):
    """Return a process that has a cache, and its connection."""
    process = site.process()
    db = process.connect(**options)
    db.execute("UPDATE t SET v = v")
    process.kinds()
    return process, db


@pytest.mark.usefixtures("way")
def test_a_stuck_writer_is_named_and_its_turn_can_be_freed(site):
    stuck, db = holder(site), site.connect(timeout=2)
    (turn,) = site.turns()
    began_ms = site.bench.now_ms
    name, text = error_of(db.execute, INCREMENT)
    assert (name, site.bench.now_ms - began_ms) == ("SQLITE_BUSY", 2000)
    assert text == f"database is locked: {THIS_PROCESS} has the turn to write ({turn.key.decode()})"
    assert site.turns() == [turn]
    site.kv.delete(turn.key)
    db.execute("UPDATE t SET v = 'freed'")
    assert "lost its turn" in error_of(stuck.commit)[1]


@pytest.mark.usefixtures("way")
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


@pytest.mark.usefixtures("way")
def test_a_killed_writer_blocks_the_others_for_some_seconds(site):
    holder(site)
    site.connect(timeout=11).execute("UPDATE t SET v = v + 10")
    assert site.rows() == [(10,)]


def test_a_long_turn_takes_the_key_over_and_gives_its_lease_back(site):
    process, db = warm(site)
    db.executescript(f"BEGIN IMMEDIATE; {INCREMENT}")
    process.run_background("_watch", "take_over")
    (turn,) = site.turns()
    assert (turn.value, site.kv.lease(turn.lease).facts.ttl_ms) == (THIS_PROCESS.encode(), 10_000)
    site.bench.elect()
    assert error_of(site.connect(timeout=8).execute, INCREMENT)[0] == "SQLITE_BUSY"
    db.commit()
    process.run_background("revoke")
    assert (site.rows(), site.turns(), site.kv.lease(turn.lease).facts) == ([(1,)], [], None)


def test_short_turns_take_no_lease_and_share_one_job(site):
    process, db = warm(site)
    for _ in range(5):
        db.execute(INCREMENT)
    assert [job.func.__name__ for job in process.background].count("_watch") == 1
    process.run_background("_watch", "_release_later")
    assert process.background == []


@pytest.mark.parametrize("end", ["commit", "rollback"])
@pytest.mark.parametrize("during", ["grant", "put"])
def test_a_late_takeover_takes_nothing_from_the_next_holder(site, end, during):
    (process, db), others = warm(site), []
    db.executescript(f"BEGIN IMMEDIATE; {INCREMENT}")
    process.run_background("_watch")

    def pass_the_turn_on(body, _is_write):
        if (KEYS.turns in body) == (during == "put"):
            site.bench.before_request = lambda *_: None
            getattr(db, end)()
            others.append(holder(site, "UPDATE t SET v = 'next'"))

    site.bench.before_request = pass_the_turn_on
    process.run_background("take_over", "revoke")
    others[0].commit()
    assert (site.rows(), site.turns(), len(site.kv.leases())) == ([("next",)], [], 1)


def test_a_takeover_just_before_the_commit_ends_with_its_lease(site):
    process, db = warm(site)
    db.executescript(f"BEGIN IMMEDIATE; {INCREMENT}")

    def take_over_first(request):
        process.run_background("_watch", "take_over")
        return request.send()

    process.at(commits, take_over_first)
    db.commit()
    process.run_background("revoke")
    assert (site.rows(), site.turns()) == ([(1,)], [])


@pytest.mark.parametrize("is_told", [True, False], ids=["ended", "expired"])
@pytest.mark.parametrize("elections", [0, 1, 2])
def test_once_a_writer_has_the_turn_no_earlier_commit_arrives(site, is_told, elections):
    (process, db), late = warm(site), []

    def lose(request):
        late.append(request)
        if not is_told:
            process.cut_off()
        lose_request(request)

    process.at(commits, lose)
    assert error_of(db.execute, INCREMENT)[0] == "SQLITE_IOERR_COMMIT_ATOMIC"
    if elections:
        site.bench.elect()
    looking = site.connect(timeout=7)
    looking.execute("BEGIN IMMEDIATE")
    assert one(looking) == 0
    looking.rollback()
    if elections > 1:
        site.bench.elect()
    late[0].send()
    assert site.rows() == [(0,)]


def test_the_end_of_a_commit_in_doubt_takes_nothing_from_the_next_holder(site):
    (process, db), others = warm(site), []

    def lose_the_reply_late(request):
        request.send()
        others.append(holder(site))
        lose_request(request)

    process.at(commits, lose_the_reply_late)
    assert error_of(db.execute, INCREMENT)[0] == "SQLITE_IOERR_COMMIT_ATOMIC"
    others[0].commit()
    assert site.rows() == [(2,)]


@pytest.mark.usefixtures("way")
@pytest.mark.parametrize("arrives", ["before", "after"])
def test_rule_8_a_request_for_the_turn_in_doubt_leaves_no_turn(site, arrives):
    (process, db), late = warm(site), []
    fault = (
        lose_reply if arrives == "before" else lambda request: lose_request(late.append(request))
    )
    process.at(joins, fault)
    assert error_of(db.execute, INCREMENT)[0] == "SQLITE_IOERR"
    process.run_background("end", "revoke")
    for request in late:
        with suppress(InvalidCommand):  # its lease is gone
            request.send()
    assert site.turns() == []
    db.execute(INCREMENT)


@pytest.mark.usefixtures("way")
def test_rule_8_an_end_in_doubt_leaves_no_turn_and_spares_another_connection(site):
    process, db = warm(site)
    other = process.connect("other")
    other.executescript("BEGIN IMMEDIATE; CREATE TABLE u (w)")
    db.execute("BEGIN IMMEDIATE")
    process.at(lambda request: request.leaves, lose_request)
    db.rollback()
    process.run_background("end", "revoke")
    assert site.turns() == []
    other.commit()


@pytest.mark.usefixtures("way")
def test_rule_8_a_turn_without_a_lease_is_ignored(site):
    site.kv.put(KEYS.turns + b"0" * 16, "from an export")
    site.connect(timeout=0).execute(INCREMENT)


def test_the_leaders_lease_can_be_revoked(site):
    _, db = warm(site)
    site.kv.revoke(LEADERS_LEASE)
    db.execute(INCREMENT)


@pytest.mark.usefixtures("way")
def test_a_waiter_whose_key_is_deleted_joins_again(site):
    first, (_, db) = holder(site), warm_beside_holder(site)

    def delete_all_keys():
        with site.kv.txn() as t:
            t.then.delete_prefix(KEYS.turns)

    site.later(10, delete_all_keys)
    db.execute("UPDATE t SET v = 'waited'")
    assert "lost its turn" in error_of(first.commit)[1]
    assert site.rows() == [("waited",)]


def warm_beside_holder(site):
    process = site.process()
    db = process.connect()
    one(db)
    process.kinds()
    return process, db


@pytest.mark.parametrize("refusal", [InvalidCommand, PermissionDenied, Unsupported])
def test_a_node_that_refuses_to_queue_a_writer_is_not_asked_again_at_once(site, refusal):
    process, db = warm(site)

    def refuse(request):
        if request.kind == "take":
            raise refusal("refused")
        return request.send()

    process.intercept = refuse
    for wait_ms in 0, 0, 5000:
        site.bench.pass_time(wait_ms)
        db.execute(INCREMENT)
    assert (process.kinds().count("take"), site.rows()) == (2, [(3,)])


def test_a_writer_with_a_key_of_its_own_and_one_without_wait_for_each_other(site):
    (_, keyed), (_, other) = warm(site, timeout=1), warm(site, timeout=1)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(site.bench, "level", BELOW_TURNS)
        keyed.execute("UPDATE t SET v = v")
    for first, second in (keyed, other), (other, keyed):
        first.executescript(f"BEGIN IMMEDIATE; {INCREMENT}")
        assert error_of(second.execute, INCREMENT)[0] == "SQLITE_BUSY"
        site.later(100, first.commit)
        second.execute(INCREMENT)
    assert site.rows() == [(4,)]


@pytest.mark.usefixtures("way")
def test_rule_9_a_full_store_still_gives_the_turn_to_a_new_process(site):
    site.limit(max_bytes=1 << 20)
    site.connect().execute("UPDATE t SET v = randomblob(200000)")
    site.kv.put("filler", bytes(1_000_000))
    with pytest.raises(Full):
        site.kv.grant(10)
    site.connect().executescript("PRAGMA secure_delete = ON; DELETE FROM t")
    assert site.rows() == []


@pytest.mark.usefixtures("way")
def test_rule_9_a_full_store_takes_the_delete_of_a_small_row(site):
    db = site.connect()
    db.executemany("INSERT INTO t VALUES (randomblob(200))", [()] * 10)
    site.limit(max_bytes=1 << 20)
    site.kv.put("filler", bytes(1_048_000))
    db.executescript("PRAGMA secure_delete = ON; DELETE FROM t WHERE rowid = 2")
    assert (site.rows("SELECT count(*) FROM t"), site.turns()) == ([(10,)], [])


def test_an_idle_key_of_the_leader_does_not_lock_out_a_writer_with_a_key(site):
    db = site.connect(timeout=0)
    site.bench.level = BELOW_TURNS
    db.execute(INCREMENT)


@pytest.mark.usefixtures("way")
def test_rule_9_the_turn_is_asked_for_under_no_mutex(site):
    """As under gevent, a second writer runs in the same thread while the first waits."""
    process = site.process()
    first, second = process.connect(), process.connect()

    def switch(request):
        assert not Process.lock._is_owned()
        second.execute(INCREMENT)
        return request.send()

    process.at(joins, switch)
    first.execute(INCREMENT)
    assert site.rows() == [(2,)]


def test_a_user_who_may_only_read_has_a_readonly_database(site):
    process, db = warm(site)

    def deny(request):
        if request.joins:
            raise PermissionDenied("refused", why="permission denied")
        return request.send()

    process.intercept = deny
    assert error_of(db.execute, INCREMENT)[0] == "SQLITE_READONLY"
    assert one(db) == 0


@pytest.mark.parametrize(
    "script", [INCREMENT, f"BEGIN; {INCREMENT}; COMMIT", f"BEGIN IMMEDIATE; {INCREMENT}; COMMIT"]
)
def test_speed_rule_1_an_announced_commit_takes_one_entry(site, script):
    (process, db), entries = warm(site), site.bench.entries
    for sql in script.split("; "):
        db.execute(sql)
    assert (process.kinds(), site.bench.entries - entries) == (["take", "write"], 1)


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
    assert process.kinds() == ["take", "write"]
    assert site.rows() == [(2,)]


@pytest.mark.parametrize(("host", "decodes"), [("web1", False), ("web2", True)])
def test_speed_rule_2_a_writer_decodes_only_the_blocks_of_other_hosts(
    site, monkeypatch, host, decodes
):
    process, decoded = site.process("web1"), []
    db, other = process.connect(), site.process(host).connect()
    db.execute(INCREMENT)
    other.execute(INCREMENT)
    process.kinds()
    monkeypatch.setattr(
        write_lock,
        "decode_blocks",
        lambda *items: decoded.extend(items[0]) or decode_blocks(*items),
    )
    db.execute(INCREMENT)
    assert (process.kinds(), bool(decoded), one(db)) == (["take", "write"], decodes, 3)


@pytest.mark.usefixtures("way")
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


@pytest.mark.usefixtures("way")
@pytest.mark.parametrize("dies_at", [None, State.STAGING, State.OVERLAY])
def test_a_waiter_takes_no_wrong_block_from_the_commits_before_it(site, dies_at):
    """A small commit, a large one and a waiter, all on one row."""
    site.connect().execute("CREATE TABLE u (w)")
    (_, db), large = warm(site, timeout=11), site.process()
    site.connect().execute(INCREMENT)
    writer = large.connect()
    writer.executescript(
        f"BEGIN IMMEDIATE; UPDATE t SET v = v + 10; INSERT INTO u VALUES ({LARGE})"
    )
    if dies_at is not None:
        large.at(lambda request: request.state == dies_at, large.cut_off, nth=2)

    def commit_large():
        with suppress(sqlite3.OperationalError):
            writer.commit()

    site.later(100, commit_large)
    db.execute("UPDATE t SET v = v + 100")
    assert site.rows() == [(101 if dies_at == State.STAGING else 111,)]


def test_a_waiter_with_a_key_reads_again_after_a_compaction(site):
    site.bench.level = BELOW_TURNS
    first, (process, db) = holder(site), warm_beside_holder(site)

    def commit_and_compact(_request):
        first.commit()
        site.compact()
        raise Compacted("the changes were compacted")

    process.at(lambda request: request.kind == "watch", commit_and_compact)
    db.execute(INCREMENT)
    assert site.rows() == [(2,)]


@pytest.mark.usefixtures("way")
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


def test_a_turn_without_a_write_takes_no_entry(site):
    (_, db), entries = warm(site), site.bench.entries
    db.executescript("BEGIN IMMEDIATE; COMMIT")
    assert (site.bench.entries, site.turns()) == (entries, [])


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
