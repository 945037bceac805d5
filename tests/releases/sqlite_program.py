"""Uses databases of `zraft.sqlite` with the version that is on PYTHONPATH.

An argument `NAME:N` expects the first N steps in that database, and takes the next one. `sqlite3`
takes the same steps in memory, and so says what the database must hold. With `UNTIDY` set, a
large commit stays as a writer leaves it that dies right after it.
"""

import json
import os
import random
import sqlite3
import sys
from contextlib import closing

import zraft.sqlite
from zraft.sqlite.store.writer import Writer

SCHEMA = """
CREATE TABLE items (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT, price REAL, data BLOB);
CREATE INDEX by_name ON items (name);
CREATE TABLE removed (id INTEGER PRIMARY KEY) WITHOUT ROWID;
CREATE TRIGGER note AFTER DELETE ON items BEGIN INSERT INTO removed VALUES (old.id); END;
"""
INSERT = "INSERT INTO items (name, price, data) VALUES (?, ?, ?)"
LARGE_BYTES = 5 << 20  # more than fits into one request, so the commit is written in parts


def take_step(db, number):
    rng = random.Random(number)
    if number == 0:
        db.executescript(SCHEMA)
    with db:
        rows = ((f"größe {rng.random()}", rng.random(), bytes(row)) for row in range(500))
        db.executemany(INSERT, rows)
    with db:
        db.execute("DELETE FROM items WHERE id % 7 = ? OR name IS NULL", [number])
        db.execute(f"PRAGMA user_version = {number + 1}")
    if number == 1:
        db.execute("VACUUM")  # the file shrinks
    else:
        with db:
            db.execute(INSERT, [None, None, rng.randbytes(LARGE_BYTES)])


def contents(db):
    queries = (
        "PRAGMA integrity_check",
        "PRAGMA user_version",
        "SELECT sql FROM sqlite_master ORDER BY name",
        *(f"SELECT * FROM {table}" for table in ("items", "removed", "sqlite_sequence")),
    )
    return [db.execute(query).fetchall() for query in queries]


def check_and_go_on(name, steps):
    model, db = sqlite3.connect(":memory:"), zraft.sqlite.connect(name, timeout=60)
    with closing(model), closing(db):
        for number in range(steps):
            take_step(model, number)
        assert not steps or contents(db) == contents(model), f"{name} after {steps} steps"
        take_step(db, steps)


def tidy_only_what_others_have_left(self, tidy=Writer.tidy):
    lock = getattr(self, "_write_lock", None) or self._turn  # its name in 0.14.0
    if self.snapshot is lock.snapshot:
        tidy(self)


if __name__ == "__main__":
    if "UNTIDY" in os.environ:
        Writer.tidy = tidy_only_what_others_have_left
        Writer._free_blocks = lambda _: set()  # or hardly any block would wait in `bn/`
    for argument in sys.argv[1:]:
        name, _, steps = argument.partition(":")
        check_and_go_on(name, int(steps))
    json.dump(zraft.__version__, sys.stdout)
