"""Makes the runs of the sweep, and judges them."""

import gc
import os
import random
import sqlite3
import sys
from contextlib import ExitStack, closing, contextmanager
from itertools import product
from pathlib import Path

import zraft.sqlite
from tests.support.intruders.positions import at_lines, at_signals
from zraft.sqlite.admin.catalog import turn_of
from zraft.sqlite.connecting import open_in
from zraft.sqlite.store import writer
from zraft.sqlite.store.database import StoredDatabase

SQLITE = str(Path(zraft.sqlite.__file__).parent)
CLIENT = str(Path(zraft.__file__).parent / "client")
REFUSAL = "in the middle of another call"
BATCH_BLOCKS = 6  # so that a large commit is quick
SCHEMA = """
    CREATE TABLE IF NOT EXISTS log (id INTEGER PRIMARY KEY, who, pad);
    CREATE TABLE IF NOT EXISTS three AS SELECT 1 AS n UNION SELECT 2 UNION SELECT 3
"""
THREE = [(1,), (2,), (3,)]


class Interrupt(BaseException):
    """Like that of Ctrl-C, or of `sys.exit` in a handler."""


class Stage:
    """Two databases. `cluster` is that of the process under test, and `elsewhere` another's."""

    def __init__(self, cluster, elsewhere, sources=SQLITE, settle=lambda: None):
        self.cluster, self.elsewhere, self.sources = cluster, elsewhere, sources
        self.settle = settle
        """Does, or awaits, what the process has left to the background."""
        self.observer = open_in(
            elsewhere, "main", isolation_level=None, timeout=0, check_same_thread=False
        )
        self.observer.executescript(SCHEMA)
        with closing(open_in(elsewhere, "side")) as side:
            side.executescript(SCHEMA)

    def close(self):
        self.observer.close()

    def turns(self):
        found = (turn_of(StoredDatabase(self.elsewhere, name)) for name in ("main", "side"))
        return [turn for turn in found if turn.key or turn.waiting]

    def faults(self, operation, intruders, runs):
        """Run a seeded sample of the pairs of intruder and position; return those that fail."""
        positions = {at: self._positions(operation, at) for at in (at_lines, at_signals)}
        pairs = [pair for one in intruders for pair in product([one], positions[_stops(one)])]
        if (wanted := os.environ.get("ZRAFT_TEST_INTRUSIONS")) is not None:
            runs = len(pairs) if wanted == "all" else int(wanted)
        sample = random.Random(operation.__name__).sample(pairs, min(runs, len(pairs)))
        print(f"{operation.__name__}: {len(sample)} of {len(pairs)} pairs")  # noqa: T201
        found = []
        for intruder, position in sample:
            if faults := self._run(operation, intruder, _stops(intruder), position.__eq__):
                found.append((intruder.__name__, position, faults))
            if len(found) == 5:
                break
        return found

    def _positions(self, operation, stops):
        found = {}
        for _ in range(2):  # the first run also gets the lease and the session
            found.clear()
            assert self._run(operation, lambda _: lambda: None, stops, found.setdefault) == set()
        assert found
        return list(found)

    def _run(self, operation, intruder, stops, is_due):
        faults = set()
        with _surroundings(faults), ExitStack() as stack:
            run = Run(self, stack, faults)
            self.observer.execute("DELETE FROM log")
            run.db = run.connect(check_same_thread=False)
            call, intrude = operation(run), intruder(run)
            with stops(self.sources, is_due, lambda: run.intrude(intrude)):
                run.error = error_of(call)
            if not (run.has_intruded or run.raises):
                run.intrude(intrude)
            run.afterwards()
            run.ends()
            run.judge()
        if run.raises:  # Python can only print an exception that strikes in a finalizer
            faults.discard("Interrupt is printed")
        return faults


def _stops(intruder):
    return at_signals if "raises" in intruder.__name__ else at_lines


class Run:
    def __init__(self, stage, stack, faults):
        self.stage, self.stack, self.faults = stage, stack, faults
        self.has_intruded = False
        self.db = self.error = self.intruders_error = None
        # What the operation does:
        self.stores = None
        """Two rows, "now", or "later" with a commit."""
        self.is_atomic = True
        self.closes = self.is_locked_out = False
        self.ends = lambda: None
        """Ends what it has begun beside the call."""
        # What the intruder does:
        self.does = None
        self.raises = False
        self.may_be_refused = True
        self.afterwards = lambda: None

    def connect(self, name="main", **options):
        return self.stack.enter_context(closing(self.open(name, **options)))

    def open(self, name, **options):
        return open_in(self.stage.cluster, name, **{"timeout": 0, **options})

    def expect(self, is_right, fault):
        if not is_right:
            self.faults.add(fault)

    def intrude(self, intrude):
        self.has_intruded = True
        if error := error_of(intrude):
            self.intruders_error = error
        if self.raises:
            raise Interrupt

    def judge(self):
        done = None if self.intruders_error else self.does
        is_closed = self.closes or done == "close"
        self._judge_errors(done)
        if self.raises and self.closes:
            self._judge_error("next call", error_of(self.db.close), [])
        elif not is_closed:
            end = self.db.rollback if self.error else self.db.commit
            self._judge_error("next call", error_of(end), [])
        self.stage.settle()
        self.expect(not self.stage.turns(), "a turn is left")
        stored = [who for (who,) in self.stage.observer.execute("SELECT who FROM log")]
        self._judge_rows(stored, done)
        db = self.connect() if is_closed else self.db
        self._judge_error("next call", error_of(lambda: self._go_on(db, len(stored))), [])

    def _judge_errors(self, done):
        excuses = ["database is locked"] * (self.does == "write elsewhere" or self.is_locked_out)
        excuses += ["closed database"] * self.closes + [REFUSAL] * self.may_be_refused
        self._judge_error("intruder", self.intruders_error, excuses)
        if not isinstance(self.error, Interrupt):
            # As in `sqlite3`, a close fails the operation's next call, also from its function.
            self._judge_error("call", self.error, ["closed", "user-defined"] * (done == "close"))

    def _judge_error(self, who, error, excuses):
        if not isinstance(error, sqlite3.Error | None):
            self.faults.add(f"{type(error).__name__} in the {who}: {error}")
        elif error and not any(excuse in str(error) for excuse in excuses):
            self.faults.add(f"the {who} fails: {error}")

    def _judge_rows(self, stored, done):
        rows = stored.count("call")
        may_split = not self.is_atomic and done in {"commit", "rollback"}
        self.expect(rows in {0, 2} or may_split, "half is stored")
        if self.error:
            is_open = self.raises and (self.stores == "now" or done == "commit")
            self.expect(not rows or is_open, "raised, but stored")
        elif self.stores == "now":
            self.expect(rows or done == "rollback", "returned, but lost")
        elif self.stores == "later":
            self.expect(rows or done in {"rollback", "close"}, "returned, but lost")
        else:
            self.expect(not rows or done == "commit", "rolled back, but stored")
        if done == "write elsewhere" or (done == "write" and self.stores and not self.error):
            self.expect("intruder" in stored, "the intruder's row is lost")
        self.expect(not (self.intruders_error and "intruder" in stored), "refused, but stored")

    def _go_on(self, db, rows):
        # If a cursor were left open, the connection would miss this commit.
        self.stage.observer.execute("INSERT INTO log VALUES (200, 'next', 0)")
        with closing(db.execute("SELECT n FROM three")):
            self.expect(not self.stage.turns(), "a query takes the turn")
        with db:
            db.execute("INSERT INTO log VALUES (201, 'next', 0)")
        for one in (db, self.stage.observer):
            found = one.execute("SELECT count(*), (SELECT * FROM pragma_integrity_check) FROM log")
            self.expect(found.fetchall() == [(rows + 2, "ok")], "wrong rows afterwards")


def error_of(action):
    try:
        action()
    except (Exception, Interrupt) as error:  # noqa: BLE001
        error.__context__ = error.__cause__ = None  # their frames would keep cursors open
        return error.with_traceback(None)
    return None


@contextmanager
def _surroundings(faults):
    """Only an intruder collects garbage, and an error that Python can only print is a fault."""
    before = sys.unraisablehook, sys.excepthook, writer.BATCH_BLOCKS
    sys.unraisablehook = lambda report: faults.add(f"{report.exc_type.__name__} is printed")
    sys.excepthook = lambda kind, *_: faults.add(f"{kind.__name__} is printed")
    writer.BATCH_BLOCKS = BATCH_BLOCKS
    gc.disable()
    try:
        yield
    finally:
        gc.collect(0)
        gc.enable()
        sys.unraisablehook, sys.excepthook, writer.BATCH_BLOCKS = before
