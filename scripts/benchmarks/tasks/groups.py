"""The tasks. A group prepares a new cluster, and yields each task's title and function."""

import json
import random
import time
from functools import partial

COLUMNS = "id INTEGER PRIMARY KEY, name TEXT, site INT, score REAL, trail TEXT"
INDEX = "CREATE INDEX by_site ON events (site)"
TOTAL = "SELECT count(*), sum(length(trail)) FROM events"
INSERT = (
    f"CREATE TABLE events ({COLUMNS})",
    "INSERT INTO events VALUES (NULL, ?, ?, ?, ?)",
)
MIGRATION = (  # what Django does for a new field with a default
    f"CREATE TABLE new ({COLUMNS}, seen INT)",
    "INSERT INTO new SELECT *, 0 FROM events",
    "DROP TABLE events",
    "ALTER TABLE new RENAME TO events",
    INDEX,
)
LOOKUP = "SELECT trail FROM events WHERE id = ?"
SMALL_COMMIT = "UPDATE events SET score = score + 1 WHERE id = ?"


def sqlite(one, scale):
    """100 MB of events."""
    one.call("prepare_events", 100e6 * scale)
    write, read = partial(one.call, "transaction"), partial(one.call_anew, "query")
    yield "a bulk insert", lambda: write(*INSERT)
    write(INDEX)
    for _ in range(5):  # it is short, so one run varies by a third
        yield "a cold scan", lambda: read(TOTAL)
    yield "a cold read of 10 % by an index", lambda: read(f"{TOTAL} WHERE site BETWEEN 300 AND 399")
    yield "a migration that copies a table", lambda: write(*MIGRATION)
    yield "`UPDATE` of all rows", lambda: write("UPDATE events SET seen = site % 2")


def kv(one, scale):
    """100,000 keys."""
    rng = random.Random(1)
    keys = (f"tenant/{rng.randrange(50)}/{rng.randbytes(8).hex()}" for _ in range(int(1e5 * scale)))
    with (one.directory / "keys.jsonl").open("w") as file:
        for key in sorted(keys):  # as in any export
            value = rng.randbytes(rng.randint(5, 150)).hex()
            print(json.dumps({"key": key, "value": value}), file=file)
    yield "`kv import`", lambda: one.zraft("kv", "import", "keys.jsonl")


def small(one, scale):
    """What must stay quick, in 10 MB of events."""
    rows, count = one.call("prepare_events", 10e6), int(2000 * scale)
    one.call("transaction", *INSERT)
    yield "a cold lookup", lambda: one.call_anew("for_rows", LOOKUP, 1, rows)
    yield "warm lookups", lambda: one.call("for_rows", LOOKUP, 5 * count, rows)
    yield "small commits", lambda: one.call("for_rows", SMALL_COMMIT, count, rows)
    yield "puts", lambda: one.call("put", count)
    yield "puts, each by a new client", lambda: one.call("put_with_new_clients", count // 10)


def classes(one, scale):
    """50,000 records."""
    for first in range(0, max(1000, int(50_000 * scale)), 1000):
        one.call("call", "receive", first, 1000)
    yield "a query that sorts all records", lambda: one.call("call", "heaviest")
    yield "a command that changes all records", lambda: one.call("call", "scan_all")
    yield "queries of one record", lambda: one.call("weigh", 5000)


def copies(one, scale):
    """Of 20 MB of events, and 100,000 keys."""
    one.call("prepare_events", 20e6 * scale)
    one.call("transaction", *INSERT, INDEX)
    for _, import_keys in kv(one, scale):
        import_keys()
    yield "`sqlite export`", lambda: one.zraft("sqlite", "export", "events", "events.db", "-q")
    yield "`backup save`", lambda: one.zraft("backup", "save", "all.zbak", "-q")


def recovery(one, scale):
    """From a wrong statement on a hundredth of 20 MB, after 1,000 commits. It needs 0.15.0."""
    rows, commits = one.call("prepare_events", 20e6 * scale), int(1000 * scale)
    one.call("transaction", *INSERT, INDEX)
    copy = one.directory / "copy"
    copy.mkdir()
    with one.start("-m", "zraft", "backup", "follow", copy, "--every", "1s", "-q") as follower:
        try:
            while not any(copy.glob("*/*.zbak")):
                assert follower.poll() is None
                time.sleep(0.1)
            one.call("for_rows", SMALL_COMMIT, commits, rows)
        finally:
            follower.terminate()
    yield "`backup fetch`", lambda: one.zraft("backup", "fetch", copy, "fetched.zbak", "-q")
    time.sleep(1 - time.time() % 1)  # the time below has whole seconds
    at = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
    one.call("transaction", "DELETE FROM events WHERE site < 10")
    undo = partial(one.zraft, "sqlite", "undo", "events", "-q")
    yield "`sqlite undo`, to list the commits", undo
    yield "`sqlite undo`", lambda: undo("--at", at, "--yes")


def recipes(one, scale):
    """3,000 pages, and 100 schedules. It needs 0.15.0."""
    yield "Django's cache", lambda: one.call("use_cache", int(3000 * scale))
    yield "periodic jobs", lambda: one.call("schedule", int(100 * scale))


GROUPS = {
    group.__name__: group for group in (sqlite, kv, small, classes, copies, recovery, recipes)
}
