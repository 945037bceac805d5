"""Ctrl-C, or a task's time limit, at every point of the VFS where a signal can strike."""

import gc
import sqlite3
import sys
from contextlib import contextmanager, suppress
from inspect import CO_GENERATOR
from itertools import count
from pathlib import Path

import pytest

from tests.support.sqlite_bench import KEYS, one
from zraft.sqlite import store
from zraft.sqlite.store import block_map
from zraft.sqlite.store.file import File
from zraft.sqlite.store.write_lock import WriteLock

SOURCE = str(Path(store.__file__).parent)
STATE = "SELECT count(*), sum(v), count(DISTINCT v) FROM wide"
WITH_A_BARE_DESCRIPTOR = {"_open_private", "__init__"}
"""There an exception would leave one open, without a lock. That harms only the check of tests."""


class TimeLimit(Exception):
    pass


@contextmanager
def striking(is_due):
    """Raise at the start of a function of the VFS, or after a call of C from one."""
    struck = []

    def profile(frame, event, _argument):
        code = frame.f_code
        # A generator also gets a "call" when it is freed, where no signal can strike.
        is_place = event == "c_return" or (event == "call" and not code.co_flags & CO_GENERATOR)
        if is_place and code.co_filename.startswith(SOURCE) and is_due(frame):
            struck.append(code.co_name)
            raise TimeLimit  # this also ends the profiling

    gc.disable()  # Python drops the exception of a finalizer, such as that of an earlier cache file
    sys.setprofile(profile)
    try:
        yield struck
    finally:
        sys.setprofile(None)
        gc.enable()


def at_start_of_call(name):
    """Strike before the first line of the call from SQLite to a function."""

    def is_due(frame):
        function = frame.f_locals.get("function") if frame.f_code.co_name == "run" else None
        if frame.f_code.co_qualname == "File.read":  # SQLite calls it directly
            function = File.read
        return getattr(getattr(function, "func", function), "__name__", "") == name

    return striking(is_due)


@pytest.fixture
def wide(site):
    site.connect().executescript(
        "CREATE TABLE wide (id INTEGER PRIMARY KEY, v, pad); CREATE INDEX by_v ON wide (v, pad);"
        " WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 24)"
        " INSERT INTO wide SELECT i, 0, zeroblob(800) FROM n"
    )


def careless(db):
    """Go on after each error, and commit. Return how often the time limit has come through."""
    limits = 0
    for sql in (
        "BEGIN",
        "UPDATE wide SET v = v + 1",
        "INSERT INTO wide (v, pad) SELECT v, zeroblob(20000) FROM wide LIMIT 1",
        "COMMIT",
    ):
        try:
            db.execute(sql)
        except TimeLimit:
            limits += 1
        except sqlite3.OperationalError:
            pass
    return limits


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("has_open_cursor", [False, True])
@pytest.mark.parametrize(
    "stride",
    [pytest.param(23, marks=pytest.mark.slow), pytest.param(1, marks=pytest.mark.thorough)],
)
@pytest.mark.usefixtures("wide")
def test_rules_6_and_7_no_interrupt_leaves_half_a_statement_or_a_turn(
    site, stride, has_open_cursor
):
    before, places = site.items(), set()
    for point in count(0, stride):
        db, steps = site.connect(timeout=0), count()
        db.execute("PRAGMA cache_size = 5")
        cursor = db.execute("SELECT id FROM wide" if has_open_cursor else "SELECT 1")
        with striking(lambda _: next(steps) == point) as struck:  # noqa: B023
            limits = careless(db)
        assert limits == len(struck), struck
        cursor.close()
        db.rollback()
        assert site.turns() == [], struck
        ((rows, total, distinct),) = stored = site.rows(STATE)
        assert (rows in {24, 25}, total in {0, rows}, distinct) == (True, True, 1), struck
        assert db.execute(STATE).fetchall() == stored, struck
        db.execute("UPDATE wide SET v = 7")
        assert site.rows(STATE) == [(rows, 7 * rows, 1)], struck
        site.close()
        with site.kv.txn() as t:
            t.then.delete_prefix("sqlite/")
        for key, value in before.items():
            site.kv.put(key, value)
        if not struck:
            break
        places.update(struck)
    assert {"run", "read", "write"} <= places


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize(
    "stride",
    [pytest.param(29, marks=pytest.mark.slow), pytest.param(5, marks=pytest.mark.thorough)],
)
@pytest.mark.parametrize("has_hints", [True, False], ids=["hints", "gap"])
@pytest.mark.parametrize("raises", [True, False], ids=["raises", "writes"])
@pytest.mark.filterwarnings("ignore::ResourceWarning")  # Python skips `__exit__` after `__enter__`
@pytest.mark.usefixtures("wide")
def test_no_handler_leaves_a_wrong_block_while_a_process_joins_its_host(
    site, monkeypatch, stride, has_hints, raises
):
    monkeypatch.setattr(block_map, "SAVE_AFTER_BLOCKS", 0)
    idle, elsewhere, places = site.process("web1").connect(), site.connect(), set()
    for point in count(0, stride):
        value, steps = one(idle, "SELECT max(v) FROM wide") + 1, count()
        elsewhere.execute("UPDATE wide SET v = ?", [value])
        if not has_hints:
            site.kv.delete(KEYS.hint(site.head().commit))
        process = site.process("web1")

        def is_due(frame):
            nonlocal value
            if next(steps) != point or frame.f_code.co_name in WITH_A_BARE_DESCRIPTOR:  # noqa: B023
                return False
            places.add(frame.f_code.co_name)
            if not raises:
                process.connect().execute("UPDATE wide SET v = ?", [value := value + 1])  # noqa: B023
            return raises

        with suppress(TimeLimit), striking(is_due):
            assert one(process.connect(), "SELECT count(DISTINCT v) FROM wide NOT INDEXED") == 1
        is_last = next(steps) <= point
        for reader in process, (later := site.process("web1")):
            assert one(reader.connect(), "SELECT sum(v) FROM wide NOT INDEXED") == 24 * value
        for ended in process, later:
            ended.cluster.cache.close()
        if is_last:
            break
    assert stride > 5 or {"open_shared", "follow", "put"} <= places


@pytest.mark.parametrize("name", ["read", "write", "_open"])
@pytest.mark.usefixtures("wide")
def test_rule_6_an_interrupted_statement_cannot_be_committed(site, name):
    db = site.connect()
    db.executescript("PRAGMA cache_size = 5; BEGIN IMMEDIATE")
    with at_start_of_call(name), pytest.raises(TimeLimit):
        db.execute("UPDATE wide SET v = 1")
    with suppress(sqlite3.OperationalError):
        db.execute("UPDATE t SET v = 1")
    with pytest.raises(sqlite3.OperationalError):
        db.commit()
    db.rollback()
    assert (one(db), site.rows()) == (0, [(0,)])


@pytest.mark.usefixtures("wide")
def test_rule_6_an_interrupt_after_the_work_of_a_read_counts_too(site):
    """With a hook for frames, as of `-X perf`, a signal also strikes after a call of Python."""
    db, reads = site.connect(), count()
    db.executescript("PRAGMA cache_size = 5; BEGIN IMMEDIATE")

    def profile(frame, event, _argument):
        if event == "return" and frame.f_back.f_code is File.read.__code__ and next(reads) == 4:
            raise TimeLimit

    sys.setprofile(profile)
    try:
        with pytest.raises(TimeLimit):
            db.execute("UPDATE wide SET v = 1")
    finally:
        sys.setprofile(None)
    with suppress(sqlite3.OperationalError):
        db.commit()
    assert site.rows(STATE) == [(24, 0, 1)]


@pytest.mark.parametrize("name", ["_delete", "control"])
@pytest.mark.usefixtures("wide")
def test_rule_6_an_interrupted_commit_does_not_show_beside_an_open_cursor(site, name):
    db = site.connect()
    cursor = db.execute("SELECT id FROM wide")
    db.executescript("BEGIN; UPDATE t SET v = 1")
    with at_start_of_call(name), pytest.raises(TimeLimit):
        db.commit()
    db.rollback()
    with suppress(sqlite3.OperationalError):
        assert one(db) == 0
    cursor.close()
    assert (one(db), site.rows()) == (0, [(0,)])


@pytest.mark.usefixtures("wide")
def test_rule_7_the_next_transaction_makes_up_for_interrupted_unlocks(site):
    db = site.connect()
    db.executescript("PRAGMA cache_size = 5; BEGIN; UPDATE wide SET v = 1")

    def interrupted(_turn):
        raise TimeLimit

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(WriteLock, "release", interrupted)
        with pytest.raises(TimeLimit):
            db.rollback()
    assert len(site.turns()) == 1
    db.rollback()
    db.execute("BEGIN")
    assert (one(db, "SELECT sum(v) FROM wide"), site.turns()) == (0, [])


@pytest.mark.usefixtures("wide")
def test_rule_6_sqlite_forgets_its_own_cache_after_a_failed_call(site):
    db = site.connect()
    version = one(db, "PRAGMA data_version")  # it changes whenever SQLite does that
    assert (one(db), one(db, "PRAGMA data_version")) == (0, version)
    with at_start_of_call("read"), pytest.raises(TimeLimit):
        db.execute(STATE)
    assert one(db, "PRAGMA data_version") != version


@pytest.mark.usefixtures("wide")
def test_an_interrupt_that_the_program_is_handling_is_not_raised_again(site):
    db = site.connect()
    db.executescript("BEGIN; UPDATE t SET v = 1")
    try:
        with at_start_of_call("read"):
            db.execute(STATE)
    except TimeLimit:
        with pytest.raises(sqlite3.OperationalError, match="was interrupted"):
            db.commit()
    assert site.rows() == [(0,)]
