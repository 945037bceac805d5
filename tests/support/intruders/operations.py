"""The calls that the sweep interrupts. Each function prepares its call, and returns it."""

import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from unittest.mock import patch

import zraft.sqlite
from tests.support.intruders.stage import BATCH_BLOCKS, THREE
from zraft.sqlite.dbapi.statements import TAKE_TURN
from zraft.sqlite.store.write_lock import WriteLock

TWO_ROWS = "INSERT INTO log VALUES (11, 'call', zeroblob(?1)), (12, 'call', zeroblob(?1))"


def read(run):
    run.stage.observer.execute("INSERT INTO log VALUES (1, 'other', 0)")  # news for the cache

    def call():
        cursor = run.db.execute("SELECT n FROM three, log WHERE who = 'other'")
        run.expect([cursor.fetchone(), *cursor.fetchall()] == THREE, "wrong rows")

    return call


def read_with_a_function(run):
    def has(n):
        return run.db.execute("SELECT n FROM three WHERE n >= ?", (n,)).fetchone()[0]

    def call():
        rows = run.db.execute("SELECT has(n) FROM three").fetchall()
        run.expect(rows == THREE, "wrong rows")

    run.db.create_function("has", 1, has)
    return call


def read_with_an_aggregate(run):
    class Sum:
        total = 0

        def step(self, n):
            self.total += n

        def finalize(self):
            return self.total

    def call():
        rows = [
            *run.db.execute("SELECT own_sum(n) FROM three WHERE :all GROUP BY n", {"all": True})
        ]
        run.expect(rows == THREE, "wrong rows")

    run.db.create_aggregate("own_sum", 1, Sum)
    return call


def read_a_part(run):
    """The rest of the result is dropped."""
    query = "WITH all_of AS (SELECT n FROM three) SELECT n FROM all_of"
    return lambda: run.expect(run.db.execute(query).fetchone() == (1,), "wrong rows")


def read_in_a_block(run):
    """An intruder may check for the block, but never leaves it an old snapshot."""
    call = read(run)
    return zraft.sqlite.cached_reads()(lambda: (call(), call()))


def write(run, stores="later"):
    def call():
        cursor = run.db.execute(TWO_ROWS, (10,))
        run.expect((cursor.lastrowid, cursor.rowcount) == (12, 2), "wrong lastrowid or rowcount")

    run.stores = stores
    return call


def autocommit(run):
    run.db.isolation_level = None
    return write(run, "now")


def write_many(run, items=((11,), (12,))):
    def call():
        cursor = run.db.executemany("INSERT INTO log VALUES (?, 'call', 0)", items)
        run.expect(cursor.rowcount == 2, "wrong rowcount")

    run.db.execute("BEGIN")
    run.stores = "later"
    run.is_atomic = False
    return call


def write_from_an_iterator(run):
    return write_many(run, iter([(11,), (12,)]))


def script(run):
    run.stores = "now"
    return lambda: run.db.executescript(f"BEGIN; {TWO_ROWS.replace('?1', '10')}; COMMIT")


def write_no_row(run):
    """No commit takes the turn away, so it is kept for a second attempt, and then withdrawn."""
    run.db.isolation_level = None
    return lambda: run.db.execute("UPDATE three SET n = 0 WHERE n < 0")


def commit_no_row(run):
    run.db.execute("BEGIN IMMEDIATE")
    return run.db.commit


def begin_immediate(run):
    run.db.isolation_level = None  # or an intruder's write could begin the transaction
    return lambda: run.db.execute("BEGIN IMMEDIATE")


def lock_rows(run):
    """As the frameworks do."""
    return lambda: run.db.execute(TAKE_TURN)


def write_after_a_migration(run):
    """SQLite finds a new schema once it has the turn, and starts the statement again."""
    run.db.execute("SELECT * FROM log").fetchall()
    run.stage.observer.executescript("CREATE INDEX brief ON log (who); DROP INDEX brief")
    return autocommit(run)


def write_that_sqlite_repeats(run):
    """Beside a temporary table, it reads before it takes the turn. Another commits in between."""
    take, commits = WriteLock.take, ["INSERT INTO log VALUES (1, 'other', 0)"]

    def take_late(turn, timeout_s):
        if timeout_s and commits:  # no other connection has a timeout
            with ThreadPoolExecutor(1) as pool:  # where no intruder comes
                pool.submit(run.stage.observer.execute, commits.pop()).result()
        return take(turn, timeout_s)

    run.db.executescript("CREATE TEMP TABLE basket (n); PRAGMA busy_timeout = 1000")
    run.stack.enter_context(patch.object(WriteLock, "take", take_late))
    run.ends, write = commits.clear, autocommit(run)

    def call():
        if run.db._db.txn_state("main"):  # an intruder's open cursor, with which it cannot repeat
            commits.clear()
        write()

    return call


def _fall_behind(run):
    run.db.execute("BEGIN")
    run.db.execute("SELECT * FROM log").fetchall()
    run.stage.observer.execute("INSERT INTO log VALUES (1, 'other', 0)")


def _write_if_current(run):
    try:
        run.db.execute("UPDATE three SET n = n")
    except sqlite3.OperationalError as error:
        if error.sqlite_errorname != "SQLITE_BUSY":
            raise


def write_on_an_old_snapshot(run):
    """It fails, and keeps the turn for a moment."""
    _fall_behind(run)
    run.is_locked_out = True
    return lambda: _write_if_current(run)


def write_again_after_busy(run):
    """It reclaims the turn that the first attempt has kept."""
    _fall_behind(run)
    _write_if_current(run)
    run.db.rollback()
    return autocommit(run)


def write_behind_another(run):
    """It joins the queue, and leaves it at its timeout."""
    other = run.stage.observer
    other.execute("BEGIN IMMEDIATE")
    run.is_locked_out, run.ends = True, other.rollback
    return lambda: _write_if_current(run)


def commit(run, pad_bytes=10):
    run.db.execute(TWO_ROWS, (pad_bytes,))
    run.stores = "now"
    return run.db.commit


def large_commit(run):
    return commit(run, 2048 * (BATCH_BLOCKS + 1))


def rollback(run):
    run.db.execute("PRAGMA cache_size = 1")  # so that it has to undo writes of the VFS
    run.db.execute(TWO_ROWS, (40_000,))
    return run.db.rollback


def backup(run):
    def call():
        with closing(zraft.sqlite.connect(":memory:")) as copy:
            run.db.backup(copy)
            run.expect(copy.execute("SELECT n FROM three").fetchall() == THREE, "wrong rows")

    run.db.isolation_level = None  # SQLite refuses a source that has changes to commit
    return call


def connect(run):
    return run.connect


def close(run):
    rollback(run)
    run.closes = True
    return run.db.close


OPERATIONS = [
    *(read, read_with_a_function, read_with_an_aggregate, read_a_part, read_in_a_block),
    *(write, autocommit, write_many, write_from_an_iterator, script),
    *(commit, large_commit, rollback, backup, connect, close),
    *(write_no_row, commit_no_row, begin_immediate, lock_rows, write_after_a_migration),
    *(write_that_sqlite_repeats, write_on_an_old_snapshot, write_again_after_busy),
    write_behind_another,
]
