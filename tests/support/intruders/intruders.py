"""What the sweep runs inside a call. Each function prepares its action, and returns it."""

import gc
import os
import signal
import threading
from contextlib import suppress
from functools import partial
from itertools import count
from types import SimpleNamespace

from tests.support.intruders.operations import TWO_ROWS
from tests.support.intruders.stage import THREE, error_of

ONE_ROW = "INSERT INTO log VALUES (99, 'intruder', 0)"

_numbers = count(1)


def _garbage(*things):
    """Return what lets the collector find some things."""
    ring = SimpleNamespace(things=things)
    ring.ring = ring
    held = [ring]

    def collect():
        held.clear()
        gc.collect(0)

    return collect


def _half_read(db):
    return db.execute("SELECT n FROM three")


def _ending_with(action):
    """Return a generator that has begun, and has this action in its `finally`."""

    def generate():
        try:
            yield
        finally:
            action()

    next(generator := generate())
    return generator


def _writing(db):
    db.execute("PRAGMA cache_size = 1")
    db.execute(TWO_ROWS, (40_000,))
    return db


def drops_cursor(run):
    return _garbage(_half_read(run.db))


def closes_cursor(run):
    close = _half_read(run.db).close  # as in `sqlite3`, that fails once the database is closed
    return _garbage(_ending_with(partial(_quietly, close) if run.closes else close))


def drops_idle_connection(run):
    return _garbage(run.open("main"))


def drops_reading_connection(run):
    return _garbage(_half_read(run.open("main")))


def drops_writing_connection(run):
    return _garbage(_writing(run.open("side")))


def drops_reading_and_writing_connection(run):
    return _garbage(_half_read(_writing(run.open("side"))))


def drops_pooled_connection(run):
    from sqlalchemy.pool import QueuePool

    pool = QueuePool(lambda: run.connect("side"))
    run.stack.callback(pool.dispose)
    _writing(borrowed := pool.connect())
    return _garbage(borrowed)


def closes(run):
    run.does, run.may_be_refused = "close", False
    return run.db.close


def rolls_back(run):
    run.does = "rollback"
    return run.db.rollback


def commits(run):
    run.does = "commit"
    return run.db.commit


def selects(run, db=None):
    return lambda: run.expect(_half_read(db or run.db).fetchall() == THREE, "wrong rows")


def inserts(run):
    run.does = "write"
    return lambda: run.db.execute(ONE_ROW)


def closes_another(run):
    return _writing(run.connect("side")).close


def commits_another(run):
    (other := run.connect("side")).execute("UPDATE three SET n = n")
    other.execute(f"PRAGMA user_version = {next(_numbers)}")
    return other.commit


def selects_on_another(run):
    run.may_be_refused = False
    return selects(run, run.connect())


def inserts_on_a_new_one(run):
    run.does, run.may_be_refused = "write elsewhere", False
    return lambda: run.connect(isolation_level=None).execute(ONE_ROW)


def releases_a_lock(run):
    """On the very client that the connection uses, which is the worst case."""
    client = run.stage.cluster.client
    lock = client.lock("intruder")
    lock.acquire()

    def release():
        lock.release()
        value = str(next(_numbers)).encode()
        client.kv.put("intruder", value)
        run.expect(client.kv.get("intruder") == value, "the client mixes answers")

    run.stack.callback(_quietly, lock.release)
    return _garbage(_ending_with(release))


def _quietly(action):
    with suppress(Exception):
        action()


# Handlers that raise. By that word in their names, they come only where a signal can strike.


def raises(run):
    run.raises = True
    return lambda: None


def closes_and_raises(run):
    run.raises = True
    return closes(run)


def raises_and_commits_at_exit(run):
    def commit_at_exit():
        if run.error is not None:
            run.does = "commit"
            _quietly(run.db.commit)

    run.afterwards = commit_at_exit
    return raises(run)


# Other threads, on the same connection


def _in_a_thread(run, action):
    def act():
        run.intruders_error = error_of(action)

    def let_it_try():
        thread.start()
        thread.join(0.002)  # it has ended, or waits for the call; the verdict needs neither

    thread = threading.Thread(target=act)
    run.afterwards, run.may_be_refused = thread.join, False
    return let_it_try


def inserts_in_a_thread(run):
    return _in_a_thread(run, inserts(run))


def closes_in_a_thread(run):
    return _in_a_thread(run, closes(run))


def closes_cursor_in_a_thread(run):
    close = _half_read(run.db).close
    return _in_a_thread(run, partial(_quietly, close) if run.closes else close)


def drops_cursor_in_a_thread(run):
    return _in_a_thread(run, [_half_read(run.db)].clear)


def forks(run):
    """The child's hook closes what it has inherited, and connects again. This needs a real node."""

    def fork():
        if not (pid := os.fork()):
            code = 1
            try:
                signal.signal(signal.SIGALRM, signal.SIG_DFL)
                signal.alarm(60)
                run.db.close()
                code = _half_read(run.open("main")).fetchall() != THREE
            finally:
                os._exit(code)
        run.expect(os.waitpid(pid, 0)[1] == 0, "the fork fails")

    return fork


INTRUDERS = [
    *(drops_cursor, closes_cursor, closes, rolls_back, commits, selects, inserts),
    *(drops_idle_connection, drops_reading_connection, drops_writing_connection),
    *(drops_reading_and_writing_connection, drops_pooled_connection),
    *(closes_another, commits_another, selects_on_another, inserts_on_a_new_one, releases_a_lock),
    *(raises, closes_and_raises, raises_and_commits_at_exit),
]
THREADS = [
    *(inserts_in_a_thread, closes_in_a_thread),
    *(closes_cursor_in_a_thread, drops_cursor_in_a_thread),
]
