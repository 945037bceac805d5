"""The programs of a bank in `zraft.sqlite`. `bank.py` starts them, and judges their notes.

    python transfers.py NOTES NAME ROLE [ARGUMENT…]

    founder      creates the database
    teller       moves money, and notes what it was told of each transfer
    victim       a teller that sends itself a signal at chosen steps of its commits
    interrupted  a teller in which the handler of a real signal raises, as that of Ctrl-C does
    reader       checks snapshots
    auditor      checks the whole database

Tellers and readers work until their input ends. NAME seeds their choices. A failed check ends the
process.
"""

import itertools
import json
import os
import random
import select
import signal
import sqlite3
import sys
from contextlib import contextmanager, nullcontext, suppress
from functools import partial

import zraft
import zraft.sqlite
from zraft import clock
from zraft.sqlite.store import writer
from zraft.sqlite.store.writer import Writer

ACCOUNTS = 200
OPENING_BALANCE = 1000
DOCUMENTS = 150
"""Each has a page of its own, so a change of all is too large for one transaction of the store."""
PATIENCE_S = 60

SCHEMA = f"""
    BEGIN;
    CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance, padding);
    CREATE TABLE documents (id INTEGER PRIMARY KEY, edition, text);
    CREATE TABLE transfers (token PRIMARY KEY, source, target, amount, is_large);
    WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n LIMIT {ACCOUNTS})
        INSERT INTO accounts SELECT i, {OPENING_BALANCE}, zeroblob(500) FROM n;
    INSERT INTO documents SELECT id, 0, zeroblob(3000) FROM accounts LIMIT {DOCUMENTS};

    -- An insert into this view is a whole transfer in one statement.
    CREATE VIEW orders (token, source, target, amount, text) AS SELECT 0, 0, 0, 0, 0;
    CREATE TRIGGER carry_out INSTEAD OF INSERT ON orders BEGIN
        UPDATE accounts SET balance = balance - new.amount WHERE id = new.source;
        UPDATE documents SET edition = edition + 1, text = new.text WHERE new.text IS NOT NULL;
        UPDATE accounts SET balance = balance + new.amount WHERE id = new.target;
        INSERT INTO transfers
            VALUES (new.token, new.source, new.target, new.amount, new.text IS NOT NULL);
    END;
    COMMIT;
"""
ORDER = "INSERT INTO orders VALUES (:token, :source, :target, :amount, :text)"


class Notes:
    """The file to which all programs append, with one JSON object in each line."""

    def __init__(self, path):
        self.path = path
        self._read = []
        self._offset = 0

    def add(self, kind, **details):
        with open(self.path, "a") as file:
            file.write(json.dumps({"ms": clock.host_now_ms(), "kind": kind, **details}) + "\n")

    def of(self, *kinds):
        """Return the notes of these kinds so far, oldest first."""
        with open(self.path, "rb") as file:
            file.seek(self._offset)
            for line in file:
                if not line.endswith(b"\n"):  # it is being written
                    break
                self._read.append(json.loads(line))
                self._offset += len(line)
        return [note for note in self._read if note["kind"] in kinds]


def connect():
    return zraft.sqlite.connect("bank", timeout=PATIENCE_S, isolation_level=None)


def value(db, sql, *parameters):
    [(found,)] = db.execute(sql, parameters).fetchall()
    return found


def is_told_to_end(within_s=0):
    return bool(select.select([sys.stdin], [], [], within_s)[0])


class Program:
    """Repeats its `step`, and lives through the errors that the manual announces."""

    def __init__(self, notes, name):
        self.notes = notes
        self.name = name
        self.random = random.Random(name)
        self.db = connect()
        self.restores = 0

    def note(self, kind, **details):
        self.notes.add(kind, by=self.name, restores=self.restores, **details)

    def last_stored(self):
        """Return the notes of the last commits that any program was told of."""
        return [one for one in self.notes.of("stored") if one["restores"] == self.restores][-3:]

    def run(self):
        while not is_told_to_end():
            try:
                self.db = self.db or connect()
                self.step()
            except sqlite3.OperationalError as error:
                self.recover_from(error)

    def recover_from(self, error):
        self.note("error", code=error.sqlite_errorname, text=str(error))
        if self.db is not None:
            self.db.rollback()
            if error.sqlite_errorname == "SQLITE_IOERR_VNODE":
                self.db.close()
                self.db = None
                self.restores += 1
        is_told_to_end(within_s=0.05)  # some errors come at once, again and again


class Reader(Program):
    def step(self):
        """Check one snapshot, while the tellers go on."""
        db, half = self.db, ACCOUNTS // 2
        earlier = self.last_stored()
        db.execute("BEGIN")
        for note in earlier:
            assert is_stored(db, note["token"]), f"a read has missed the commit of {note}"
        money = value(db, "SELECT sum(balance) FROM accounts WHERE id < ?", half)
        edition = value(db, "SELECT total(is_large) FROM transfers")
        is_told_to_end(within_s=self.random.choice([0.02, 0.1, 0.4]))
        money += value(db, "SELECT sum(balance) FROM accounts WHERE id >= ?", half)
        assert money == ACCOUNTS * OPENING_BALANCE, "a snapshot has half a transfer"
        current = value(db, "SELECT count(*) FROM documents WHERE edition = ?", edition)
        assert current == DOCUMENTS, "a snapshot has a part of a large commit"
        db.execute("COMMIT")
        self.note("read")


def is_stored(db, token):
    return bool(value(db, "SELECT count(*) FROM transfers WHERE token = ?", token))


class Interrupt(BaseException):
    """Like KeyboardInterrupt."""


class Teller(Program):
    LARGE_SHARE = 0.07

    def __init__(self, notes, name):
        super().__init__(notes, name)
        self.tokens = (f"{name}/{number}" for number in itertools.count())
        self.is_committing = False
        self.in_doubt = None

    def step(self):
        self.transfer(is_large=self.random.random() < self.LARGE_SHARE)
        if self.random.random() < 0.01:
            self.db.execute("VACUUM")
        is_told_to_end(within_s=self.random.choice([0, 0, 0, 0.2]))

    def transfer(self, *, is_large):
        if self.in_doubt:
            self.find_out()
        source, target = self.random.sample(range(ACCOUNTS), 2)
        order = {
            "token": next(self.tokens),
            "source": source,
            "target": target,
            "amount": self.random.randrange(1, 100),
            # The longer one needs overflow pages, so the file grows; VACUUM shrinks it again.
            "text": self.random.randbytes(self.random.choice([2500, 4500])) if is_large else None,
        }
        way = self.random.choice([self.read_and_write, self.write_and_commit, self.autocommit])
        note = partial(self.note, token=order["token"], is_large=is_large)
        note("begun")
        self.is_committing = False
        try:
            way(order)
        except sqlite3.OperationalError as error:
            self.note_failure(note, error.sqlite_errorname == "SQLITE_IOERR_COMMIT_ATOMIC")
            raise
        except Interrupt:
            self.note_failure(note, self.is_committing)
            raise
        note("stored")

    # The ways to make a transfer

    def read_and_write(self, order):
        """This loses money if it reads a balance that is out of date."""
        db, earlier = self.db, self.last_stored()
        with self.exposed(order, "read_and_write"):
            db.execute("BEGIN IMMEDIATE")
            for note in earlier:
                assert is_stored(db, note["token"]), f"a turn has missed the commit of {note}"
            balance = value(db, "SELECT balance FROM accounts WHERE id = ?", order["source"])
            db.execute(ORDER, order)
            rest = balance - order["amount"]
            db.execute("UPDATE accounts SET balance = ? WHERE id = ?", (rest, order["source"]))
            self.commit()

    def write_and_commit(self, order):
        """This commits even after an interrupt, so a statement must be whole or leave nothing."""
        self.db.execute("BEGIN")
        try:
            with self.exposed(order, "write"):
                self.db.execute(ORDER, order)
        except Interrupt:
            with suppress(sqlite3.OperationalError):
                self.commit()
            raise
        with self.exposed(order, "commit"):
            self.commit()

    def autocommit(self, order):
        self.is_committing = True
        with self.exposed(order, "autocommit"):
            self.db.execute(ORDER, order)

    def commit(self):
        self.is_committing = True
        self.db.commit()

    def exposed(self, _order, _name):
        """Return the context of a block in which an `Interrupt` may be raised."""
        return nullcontext()

    # After a failure

    def note_failure(self, note, is_unknown):
        note("unknown" if is_unknown else "not stored")
        self.in_doubt = note if is_unknown else None

    def find_out(self):
        """Learn an unknown outcome as the manual says. The answer must hold from then on."""
        note = self.in_doubt
        self.db.execute("BEGIN IMMEDIATE")
        was_stored = is_stored(self.db, note.keywords["token"])
        self.db.rollback()
        note("stored" if was_stored else "not stored")
        self.in_doubt = None


class Victim(Teller):
    """Step 0 lies before the one write of a small commit, step N before write N of a large one."""

    def __init__(self, notes, name, signal_name, *steps):
        super().__init__(notes, name)
        self.signal = signal.Signals[signal_name]
        self.steps = [*map(int, steps)]
        self.writes_left = 0
        writer.NESTED_BATCHES = 1  # so that a large transfer takes several writes
        write = Writer._write

        def count_and_write(*arguments):
            self.writes_left -= 1
            if self.writes_left == 0:
                self.note("struck")
                os.kill(os.getpid(), self.signal)
            write(*arguments)

        Writer._write = count_and_write

    def step(self):
        if not self.steps:
            return super().step()
        step = self.steps.pop(0)
        self.writes_left = max(1, step)
        return self.transfer(is_large=step > 0)


class Interrupted(Teller):
    def __init__(self, notes, name):
        super().__init__(notes, name)
        self.client = zraft.Client(timeout=PATIENCE_S)
        self.usual_s = {}
        self.is_exposed = False
        signal.signal(signal.SIGALRM, self.strike)

    def step(self):
        try:
            self.transfer(is_large=self.random.random() < 0.2)
        except Interrupt:
            self.db.rollback()
            self.check_that_no_turn_is_left()

    @contextmanager
    def exposed(self, order, name):
        """Mostly have a signal arrive, at any moment of the time that the block usually takes."""
        kind = name, order["text"] is None
        share, is_spared = self.random.uniform(0.001, 1), self.random.random() < 0.25
        if is_spared or kind not in self.usual_s:
            began_ns = clock.monotonic_ns()
            yield
            self.usual_s[kind] = (clock.monotonic_ns() - began_ns) / 1e9
            return
        try:
            self.is_exposed = True
            signal.setitimer(signal.ITIMER_REAL, share * self.usual_s[kind])
            yield
        finally:
            self.is_exposed = False
            signal.setitimer(signal.ITIMER_REAL, 0)

    def strike(self, _number, frame):
        if self.is_exposed:
            self.note("struck", file=frame.f_code.co_filename, line=frame.f_lineno)
            raise Interrupt

    def check_that_no_turn_is_left(self):
        """A process that is idle from now on must not block the others."""
        deadline_ms = clock.now_ms() + 1000 * PATIENCE_S
        while key_of_turn(self.client, os.getpid()):
            assert clock.now_ms() < deadline_ms, "an interrupt has left a turn behind"
            clock.pause(20)


def key_of_turn(client, pid):
    """Return the key with which a process has the turn, if it has."""
    from zraft.sqlite.admin.catalog import database_in, turn_of  # 0.15.0 runs this program too

    turn = turn_of(database_in(client, "bank"))
    return turn.key if turn.holder.startswith(f"pid {pid} ".encode()) else None


def audit(notes):
    """Check the whole database, with an empty cache, and note the transfers that it has."""
    db = connect()
    db.execute("BEGIN IMMEDIATE")  # so no commit is still on its way
    assert db.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
    transfers = db.execute("SELECT token, source, target, amount FROM transfers").fetchall()
    balances = dict.fromkeys(range(ACCOUNTS), OPENING_BALANCE)
    for _, source, target, amount in transfers:
        balances[source] -= amount
        balances[target] += amount
    assert dict(db.execute("SELECT id, balance FROM accounts")) == balances
    edition = value(db, "SELECT total(is_large) FROM transfers")
    assert value(db, "SELECT count(*) FROM documents WHERE edition = ?", edition) == DOCUMENTS
    db.close()
    notes.add("audit", tokens=[token for token, *_ in transfers])


def main(path, name, role, *arguments):
    notes = Notes(path)
    if role == "founder":
        connect().executescript(SCHEMA)
    elif role == "auditor":
        audit(notes)
    else:
        kinds = {"teller": Teller, "victim": Victim, "interrupted": Interrupted, "reader": Reader}
        kinds[role](notes, name, *arguments).run()


if __name__ == "__main__":
    main(*sys.argv[1:])
