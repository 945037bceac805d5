"""A commit is all or nothing, and its caller learns the truth.

The rules that the tests of this folder name are in docs/internals/design.md.
"""

import sqlite3

import pytest

from tests.support.sqlite_bench import KEYS, LARGE, error_of, lose_reply, lose_request, one
from zraft.advice import Advisor, suggest
from zraft.errors import OutcomeUnknown, PermissionDenied, Unavailable
from zraft.sqlite.store import file, writer
from zraft.sqlite.store.database import StoredDatabase
from zraft.sqlite.store.layout import KEPT_HINTS, State
from zraft.sqlite.store.write_lock import WriteLock
from zraft.sqlite.store.writer import NESTED_BATCHES, Writer

UNKNOWN = "SQLITE_IOERR_COMMIT_ATOMIC"


def puts_head(request):
    return request.state is not None


def assert_tidy(site):
    head = site.head()
    assert head.state == State.CLEAN
    assert (site.kv.count(KEYS.blocks), site.kv.count(KEYS.next_blocks)) == (head.block_count, 0)
    assert site.turns() == []


def test_rule_1_a_paused_writer_does_not_overwrite_a_later_commit(site):
    paused = site.connect()
    paused.executescript("BEGIN IMMEDIATE; UPDATE t SET v = 'paused'")
    site.connect(timeout=15).execute("UPDATE t SET v = 'later'")
    name, text = error_of(paused.commit)
    assert (name, "lost its turn" in text) == ("SQLITE_IOERR", True)
    assert site.rows() == [("later",)]


def test_rule_1_a_late_commit_cannot_follow_the_check_of_an_unknown_outcome(site):
    process, delayed = site.process(), []
    db = process.connect()
    process.at(puts_head, lambda request: lose_request(delayed.append(request)))
    assert error_of(db.execute, "UPDATE t SET v = 1")[0] == UNKNOWN
    db.execute("BEGIN IMMEDIATE")
    assert one(db) == 0
    delayed[0].send()
    db.commit()
    assert site.rows() == [(0,)]


def test_rule_1_a_write_checks_the_head_even_with_the_turn(site):
    db = site.connect()
    db.executescript("BEGIN IMMEDIATE; UPDATE t SET v = 1")
    site.kv.put(KEYS.head, site.kv[KEYS.head])
    assert error_of(db.commit)[0] == "SQLITE_CORRUPT"
    assert site.rows() == [(0,)]


@pytest.mark.parametrize("value", ["1", LARGE], ids=["small", "large"])
def test_rule_1_each_write_is_in_a_session(site, value):
    process = site.process()
    process.connect().execute(f"UPDATE t SET v = {value}")
    assert {request.is_in_session for request in process.requests if request.puts} == {True}


@pytest.mark.parametrize(("fault", "value"), [(lose_reply, 1), (lose_request, 0)])
def test_rule_10_the_deciding_write_has_an_unknown_outcome(site, fault, value):
    process = site.process()
    db = process.connect()
    process.at(puts_head, fault)
    assert error_of(db.execute, "UPDATE t SET v = 1")[0] == UNKNOWN
    assert (one(db), site.rows(), site.turns()) == (value, [(value,)], [])


@pytest.mark.slow
@pytest.mark.parametrize("fault", [lose_reply, lose_request])
@pytest.mark.parametrize("step", range(1, 12))
def test_rule_10_no_other_write_of_a_large_commit_has_one(site, fault, step):
    site.connect().execute("UPDATE t SET v = zeroblob(700000)")
    process, struck = site.process(), []
    db = process.connect()
    process.at(puts_head, lambda request: struck.append(request) or fault(request), nth=step)
    deciding = 4  # after STAGING and two batches
    if step <= deciding:
        name, text = error_of(db.execute, f"UPDATE t SET v = {LARGE}")
        assert name == (UNKNOWN if step == deciding else "SQLITE_IOERR")
        assert ("unknown" in text) == (step == deciding)
    else:
        db.execute(f"UPDATE t SET v = {LARGE}")
    is_committed = step > deciding or (step == deciding and fault is lose_reply)
    expected = 600000 if is_committed else 700000
    assert site.rows("SELECT length(v) FROM t") == [(expected,)]
    assert one(db, "SELECT length(v) FROM t") == expected
    site.connect().execute("INSERT INTO t VALUES (1)")
    assert_tidy(site)
    assert site.rows("SELECT length(v) FROM t") == [(expected,), (1,)]


def test_rule_10_a_read_beside_an_open_cursor_has_no_unknown_outcome(site):
    process = site.process()
    db = process.connect()
    cursor = db.execute("SELECT v FROM t, (VALUES (1), (2), (3))")
    process.at(puts_head, lose_reply)
    assert error_of(db.execute, "UPDATE t SET v = 1")[0] == UNKNOWN
    assert error_of(one, db)[0] == "SQLITE_IOERR"
    cursor.close()
    assert one(db) == 1


@pytest.mark.parametrize(
    ("fault", "raised"),
    [
        (PermissionDenied("refused"), sqlite3.OperationalError),
        (KeyboardInterrupt(), KeyboardInterrupt),
    ],
    ids=["denied", "Ctrl-C"],
)
def test_a_failed_commit_does_not_show_beside_an_open_cursor(site, fault, raised):
    process = site.process()
    db = process.connect()
    cursor = db.execute("SELECT v FROM t, (VALUES (1), (2), (3))")

    def fail(_request):
        raise fault

    process.at(puts_head, fail)
    with pytest.raises(raised) as caught:
        db.execute("UPDATE t SET v = 1")
    assert fault in (caught.value, caught.value.__cause__)
    assert error_of(one, db)[0] == "SQLITE_IOERR"
    cursor.close()
    assert one(db) == 0


def test_a_commit_that_certainly_failed_says_so(site):
    process = site.process()
    db = process.connect()
    process.at(puts_head, process.cut_off)
    assert error_of(db.execute, "UPDATE t SET v = 1") == (
        "SQLITE_IOERR",
        "no node answers; nothing changed\ntry: zraft cluster status",
    )
    process.heal()
    assert one(db) == 0


@pytest.mark.parametrize("cluster", ["default", "shop"])
@pytest.mark.parametrize(
    ("error", "text"),
    [
        (OutcomeUnknown, "the cluster did not answer in time; nothing was committed"),
        (Unavailable, "no leader"),
    ],
)
def test_a_failed_request_for_the_turn_advises_only_a_look_at_the_cluster(
    site, cluster, error, text
):
    process = site.process()
    db = process.connect()
    advisor = Advisor(cluster, is_default=cluster == "default")
    advice = (suggest("kv get a --stale"), suggest("cluster status"))

    def lose(_request):
        lost = error("no leader", try_=advice)
        lost.render_advice(advisor)
        raise lost

    process.at(lambda request: request.joins, lose)
    assert error_of(db.execute, "UPDATE t SET v = 1") == (
        "SQLITE_IOERR",
        f"{text}\ntry: {advisor.render(advice[1])}",
    )


def test_a_failed_first_commit_leaves_no_key(site):
    site.limit(max_bytes=1 << 20)
    db = site.connect("new")
    assert error_of(db.execute, "CREATE TABLE t AS SELECT randomblob(3000000)")[0] == "SQLITE_FULL"
    assert site.kv.count("sqlite/new/") == 0
    db.execute("CREATE TABLE t (v)")


@pytest.mark.parametrize(("blob", "most_puts"), [("zeroblob", 480), ("randomblob", 128)])
def test_a_large_commit_fills_its_transactions_by_count_or_size(site, monkeypatch, blob, most_puts):
    monkeypatch.setattr(writer, "NESTED_BATCHES", NESTED_BATCHES)
    site.connect().execute("UPDATE t SET v = printf('%.*c', 4500000, 'x')")
    process = site.process()
    process.connect().execute(f"UPDATE t SET v = {blob}(4500000)")
    for prefix in KEYS.next_blocks, KEYS.blocks:  # staged, and then moved
        puts = [sum(key.startswith(prefix) for key in one.puts) for one in process.requests]
        assert most_puts - 2 <= max(puts) <= most_puts + 2
    assert site.rows("SELECT typeof(v), length(v) FROM t") == [("blob", 4500000)]
    assert_tidy(site)


def test_a_large_commit_that_fills_the_store_is_undone(site):
    site.limit(max_bytes=1 << 20)
    db = site.connect()
    name, text = error_of(db.execute, "UPDATE t SET v = randomblob(3000000)")
    assert (name, "Raise the cluster's store.max_bytes" in text) == ("SQLITE_FULL", True)
    assert_tidy(site)
    assert one(db) == 0


def test_a_store_that_is_full_after_a_large_commit_is_still_tidied(site):
    site.connect().execute("UPDATE t SET v = zeroblob(700000)")
    process = site.process()

    def fill(request):
        site.limit(max_bytes=100_000)
        return request.send()

    process.at(lambda request: request.state == State.OVERLAY, fill, nth=2)
    process.connect().execute("UPDATE t SET v = randomblob(700000)")
    assert_tidy(site)


@pytest.mark.parametrize("length", [100_000, 700_000])
def test_a_file_that_shrinks_leaves_no_blocks(site, length):
    db = site.connect()
    db.executescript(f"UPDATE t SET v = zeroblob({length}); UPDATE t SET v = 1; VACUUM")
    assert_tidy(site)
    assert (site.head().block_count, site.rows()) == (2, [(1,)])


def test_a_rollback_after_a_spill_stores_nothing(site):
    db, before = site.connect(), site.items()
    db.executescript(f"PRAGMA cache_size = 5; BEGIN; UPDATE t SET v = {LARGE}; ROLLBACK")
    assert (one(db), site.items()) == (0, before)


def test_only_the_last_hints_stay(site):
    db = site.connect()
    for _ in range(KEPT_HINTS + 5):
        db.execute("UPDATE t SET v = v + 1")
    assert site.kv.count(KEYS.hints) == KEPT_HINTS


def test_a_transaction_past_the_limit_is_refused_with_that_limit(site, monkeypatch):
    monkeypatch.setattr(file, "MAX_TRANSACTION_BYTES", 1_000_000)
    db = site.connect()
    db.execute(f"UPDATE t SET v = {LARGE}")
    name, text = error_of(db.execute, "UPDATE t SET v = zeroblob(5000000)")
    assert (name, "at most 1 MB" in text) == ("SQLITE_FULL", True)
    assert (one(db, "SELECT length(v) FROM t"), site.turns()) == (600000, [])


def test_a_whole_file_replaces_a_database_as_a_new_one(site):
    old, other = site.connect(), site.connect("other")
    assert one(old) == 0
    other.executescript("CREATE TABLE u (w); INSERT INTO u VALUES ('new')")
    data = other.serialize()
    database = StoredDatabase(site.process().cluster, "db")
    (turn := WriteLock(database)).take(0)
    Writer(database, turn).replace([data[:4096], data[4096:]], len(data))
    turn.release()
    assert_tidy(site)
    assert site.rows("SELECT * FROM u") == [("new",)]
    assert error_of(one, old)[0] == "SQLITE_IOERR_VNODE"
