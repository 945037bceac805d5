"""Random SQL has the same outcomes in the cluster as on a local file with `sqlite3`.

The file is in WAL mode. Then, as in the cluster, readers have snapshots and block no writer.
The two sides have different versions of SQLite, so no outcome here depends on a query's plan or
on how a number is printed. `ZRAFT_TEST_SEEDS=0:300` runs more seeds.
"""

import hashlib
import os
import random
import sqlite3
from collections import Counter
from contextlib import ExitStack, closing

import pytest

import zraft
from zraft.sqlite.connecting import open_in
from zraft.sqlite.store.cluster import SharedCluster

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

SEEDS = range(*map(int, (os.environ.get("ZRAFT_TEST_SEEDS") or "0:3").split(":")))
STEPS = 200
PAGE_SIZES = [4096, 512, 65536, 1024, 8192]
WORDS = "red green blue grün 赤 raft log term vote".split()

SCHEMA = """
CREATE TABLE owners (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT NOT NULL UNIQUE);
CREATE TABLE items (
    id INTEGER PRIMARY KEY,
    owner REFERENCES owners ON DELETE CASCADE DEFERRABLE INITIALLY DEFERRED,
    stock INTEGER CHECK (stock >= 0),
    value
);
CREATE TABLE pairs (id PRIMARY KEY, value) WITHOUT ROWID;
CREATE TABLE files (id INTEGER PRIMARY KEY, value);
CREATE VIRTUAL TABLE notes USING fts5(text);
CREATE TRIGGER no_ones BEFORE INSERT ON pairs WHEN new.value = 1
    BEGIN SELECT raise(ABORT, 'no ones'); END;
INSERT INTO owners(name) VALUES ('ann'), ('bo'), ('cy');
"""

CHANGES = [
    "INSERT INTO owners(name) VALUES (:word)",
    "INSERT OR IGNORE INTO owners(name) VALUES (:word), (nullif(:word, 'red'))",
    "DELETE FROM owners WHERE id = :few",
    "INSERT INTO items(id, owner, stock, value) VALUES (:id, :few, :few, :value)",
    "INSERT INTO items(stock, value) VALUES (:few, :value), (:few - 1, :word) RETURNING id, value",
    "INSERT OR ROLLBACK INTO items(id, value) VALUES (:id, :value)",
    "INSERT OR FAIL INTO items(id, value) VALUES (NULL, :value), (:id, :value)",
    "UPDATE items SET stock = stock - 1, value = :value WHERE id % 3 = :few",
    "DELETE FROM items WHERE id > :id AND id % 2 RETURNING *",
    "REPLACE INTO pairs VALUES (:word, :value)",
    "INSERT INTO pairs VALUES (:id, :few) ON CONFLICT DO UPDATE SET value = twice(excluded.value)",
    "WITH old AS (SELECT id FROM items WHERE stock = :few) DELETE FROM pairs WHERE id IN old",
    "INSERT INTO notes VALUES (:word || ' and ' || :other)",
    "UPDATE notes SET text = :other WHERE rowid = :few",
    "DELETE FROM notes WHERE notes MATCH :word AND rowid % 2",
    "DELETE FROM files WHERE id % 4 <> :few",
    "UPDATE files SET value = :value WHERE id % 50 = :id",
    "INSERT INTO {table}(value) SELECT value FROM items ORDER BY id",
    "INSERT INTO {table}(value) VALUES (:value)",
]
QUERIES = [
    "SELECT * FROM items WHERE id >= :id",
    "SELECT * FROM {table}",
    "SELECT * FROM pairs WHERE id = :word",
    "SELECT name, count(items.id) AS n FROM owners LEFT JOIN items ON owner = owners.id GROUP BY 1",
    "SELECT id, sum(stock) OVER (ORDER BY id) AS total FROM items",
    "SELECT rowid, highlight(notes, 0, '[', ']') AS text FROM notes WHERE notes MATCH :word",
    "SELECT * FROM files WHERE id % 20 = :few",
    "SELECT type, name FROM sqlite_master",
    "SELECT * FROM low",
    "PRAGMA user_version",
]
DEFINITIONS = [
    "CREATE TABLE {table} (id INTEGER PRIMARY KEY, value)",
    "CREATE TEMP TABLE IF NOT EXISTS t3 (id INTEGER PRIMARY KEY, value)",
    "DROP TABLE {table}",
    "ALTER TABLE {table} ADD COLUMN c{few} DEFAULT {few}",
    "ALTER TABLE {table} DROP COLUMN c{few}",
    "ALTER TABLE t0 RENAME TO {table}",
    "CREATE INDEX i{few} ON items(value, stock)",
    "DROP INDEX i{few}",
    "CREATE VIEW low AS SELECT id, stock FROM items WHERE stock < 2",
    "DROP VIEW low",
    "PRAGMA user_version = {id}",
]
CONTROL = [
    "BEGIN",
    "BEGIN IMMEDIATE",
    "BEGIN EXCLUSIVE",
    "COMMIT",
    "ROLLBACK",
    "SAVEPOINT a",
    "SAVEPOINT b",
    "RELEASE a",
    "ROLLBACK TO a",
    "ROLLBACK TO b",
]
MISTAKES = [
    "SELEKT 1",
    "SELECT missing FROM items",
    "SELECT :missing",
    "DELETE FROM items; DELETE FROM pairs",
    "INSERT INTO items(id) VALUES (:word)",
    "UPDATE items SET stock = twice(NULL)",
    "SELECT * FROM notes WHERE notes MATCH '\"'",
]


def digest(rows):
    """Return rows in an order of their own, short enough for the report of a failure."""
    texts = sorted(repr(row) for row in rows)
    return [t if len(t) < 100 else hashlib.sha256(t.encode()).hexdigest() for t in texts]


def outcome(db, action):
    """Return all that a program can see of an action."""
    try:
        result = action(db)
        if hasattr(result, "fetchall"):
            rows = digest(result.fetchall())
            result = rows, result.rowcount, result.lastrowid, result.description
    except sqlite3.Error as error:
        result = type(error), getattr(error, "sqlite_errorcode", 0) & 0xFF
    return result, db.in_transaction


class Twins:
    """A connection to the file and one to the cluster, which do the same."""

    def __init__(self, name, local, remote, seen):
        self.name, self.local, self.remote, self.seen = name, local, remote, seen
        self.open_results = {}
        for db in (local, remote):
            db.execute("PRAGMA foreign_keys = ON")
            db.create_function("twice", 1, lambda number: 2 * number)
        local.execute("PRAGMA synchronous = OFF")

    def do(self, what, action):
        expected = outcome(self.local, action)
        is_locked = expected[0] == (sqlite3.OperationalError, sqlite3.SQLITE_BUSY)
        # A writer that found its snapshot stale keeps the turn for a moment. Others must wait.
        self.remote._db.execute(f"PRAGMA busy_timeout = {0 if is_locked else 10_000}").fetchall()
        print(self.name, what, "→", str(expected)[:200])  # noqa: T201  # shown after a failure
        assert outcome(self.remote, action) == expected, what
        failed = isinstance(expected[0], tuple) and isinstance(expected[0][0], type)
        self.seen["locked" if is_locked else "failed" if failed else "done"] += 1
        return not failed

    def execute(self, sql, parameters=()):
        return self.do(sql, lambda db: db.execute(sql, parameters))

    def finish(self, verb):
        self.do(verb, lambda db: getattr(db, verb)())


class Run:
    """The steps of one seed."""

    def __init__(self, seed, connections, reader):
        self.draws = random.Random(seed)
        self.connections = connections
        self.reader = reader

    def value(self):
        draws = self.draws
        return draws.choice(
            [
                None,
                draws.randrange(-(2**63), 2**63),
                draws.random(),
                draws.choice(WORDS) * draws.choice([0, 1, 700]),
                draws.randbytes(draws.choice([0, 10, 9000])),
            ]
        )

    def parameters(self):
        draws = self.draws
        return {
            "id": draws.randrange(30),
            "few": draws.randrange(4),
            "word": draws.choice(WORDS),
            "other": draws.choice(WORDS),
            "table": f"t{draws.randrange(4)}",
            "value": self.value(),
        }

    def statement(self, twins, choices):
        parameters = self.parameters()
        twins.execute(self.draws.choice(choices).format(**parameters), parameters)

    def many(self, twins):
        sql = self.draws.choice([sql for sql in CHANGES if "{" not in sql and "RETURN" not in sql])
        rows = [self.parameters() for _ in range(self.draws.randrange(5))]
        twins.do(f"many: {sql}", lambda db: db.executemany(sql, rows))

    def script(self, twins):
        parts = self.draws.choices([*DEFINITIONS, *CONTROL, "DELETE FROM pairs"], k=3)
        sql = "; ".join(parts).format(**self.parameters())
        twins.do(f"script: {sql}", lambda db: db.executescript(sql))

    def large_change(self, twins):
        """Write some 170 blocks, new ones or old ones. A small commit has at most 120."""
        first = self.draws.choice([0, 10, 20])
        rows = [(first + number, self.draws.randbytes(35_000)) for number in range(20)]
        sql = f"REPLACE INTO files VALUES {', '.join(['(?, ?)'] * len(rows))}"
        return twins.do("large change", lambda db: db.execute(sql, sum(rows, ())))

    def vacuum(self, twins):
        """Change the size of the pages too. The file ignores that in WAL mode."""
        size = self.draws.choice(PAGE_SIZES)
        twins.execute(f"PRAGMA page_size = {size}")
        if twins.execute("VACUUM"):
            assert twins.remote.execute("PRAGMA page_size").fetchone() == (size,)

    def slow_read(self):
        """Begin a query, or finish the one that has stayed open while the others wrote."""
        results = self.reader.open_results

        def go_on(db):
            if db in results:
                return results.pop(db)
            results[db] = db.execute("SELECT * FROM files ORDER BY id")
            return digest(results[db].fetchmany(1))

        self.reader.do("slow read", go_on)

    def step(self, twins):
        steps = [
            (30, lambda: self.statement(twins, CHANGES)),
            (20, lambda: self.statement(twins, QUERIES)),
            (10, lambda: self.statement(twins, DEFINITIONS)),
            (12, lambda: self.statement(twins, CONTROL)),
            (3, lambda: self.statement(twins, MISTAKES)),
            (10, lambda: twins.finish("commit")),
            (3, lambda: twins.finish("rollback")),
            (4, lambda: self.many(twins)),
            (2, lambda: self.script(twins)),
            (1, lambda: self.large_change(twins)),
            (2, lambda: self.vacuum(twins)),
            (2, self.slow_read),
        ]
        weights, actions = zip(*steps, strict=True)
        self.draws.choices(actions, weights)[0]()

    def play(self):
        twins = self.connections[0]
        assert self.large_change(twins)
        twins.finish("commit")
        for _ in range(STEPS):
            if self.draws.random() < 0.2:
                if self.draws.random() < 0.7:  # else the next connection finds this one in its way
                    twins.finish("commit")
                twins = self.draws.choice(self.connections)
            self.step(twins)
        for twins in self.connections:
            twins.finish("rollback")
        self.reader.open_results.clear()


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("seed", SEEDS)
def test_random_sql_has_the_same_outcomes(cluster, tmp_path, seed):
    name, seen = f"seed{seed}", Counter()
    with ExitStack() as stack:

        def new_process():
            """Return a client and a cache, as each process has them."""
            return SharedCluster(stack.enter_context(zraft.Client(cluster.name)))

        def connect(label, process, **options):
            # A cached statement that is wrong by now first begins its transaction, or meets a lock.
            # Both sides do that, but their caches hold different statements.
            options["cached_statements"] = 0
            local = sqlite3.connect(tmp_path / name, timeout=0, **options)
            stack.enter_context(closing(local))
            remote = stack.enter_context(closing(open_in(process, name, **options)))
            return Twins(label, local, remote, seen)

        here, there = new_process(), new_process()
        first = connect("A", here)
        first.execute(f"PRAGMA page_size = {PAGE_SIZES[seed % len(PAGE_SIZES)]}")
        first.execute(f"PRAGMA auto_vacuum = {seed % 3}")
        first.local.execute("PRAGMA journal_mode = WAL")
        assert first.do("schema", lambda db: db.executescript(SCHEMA))
        second = connect("B", here, isolation_level=None)
        third = connect("C", there, isolation_level="IMMEDIATE")
        third.execute("PRAGMA cache_size = 10")  # it writes pages before its commit
        Run(seed, [first, second, third], connect("reader", there)).play()

        fresh = connect("fresh", new_process())
        for (table,) in fresh.local.execute("SELECT name FROM sqlite_master WHERE type = 'table'"):
            if not table.startswith("notes_"):  # each version of FTS5 has its own format
                assert fresh.execute(f"SELECT * FROM {table}")
        assert fresh.remote.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
    assert seen["done"] > seen["failed"] > 0, "the steps no longer fit the schema"
