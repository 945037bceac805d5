"""The calls that the sweep interrupts. Each function prepares its call, and returns it."""

from contextlib import closing

import zraft.sqlite
from tests.support.intruders.stage import BATCH_BLOCKS, THREE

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
]
