"""The part `functions`: each function of SQL that zraft replaces, beside SQLite's own."""

import sqlite3
import time
from contextlib import closing
from typing import Any

import zraft
from scripts.benchmarks.compare.rounds import Plan, Result, in_turns

ROWS = 50_000
SCHEMA = """
    CREATE TABLE events (at TEXT);
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {})
    INSERT INTO events SELECT datetime(1600000000 + 977 * i, 'unixepoch') FROM n
"""
CONDITIONS = (
    "at < '2030-01-01'",
    "at < date('now', '-7 days')",
    "at < datetime(1.9e9, 'unixepoch')",
    "at < CURRENT_TIMESTAMP",
    "at < CURRENT_DATE",
    "at < CURRENT_TIME",
    "date(at) = '2021-01-01'",
    "time(at) < '12:00'",
    "datetime(at, '+1 day') < '2021'",
    "strftime('%Y-%m', at) = '2021-01'",
    "julianday('now') - julianday(at) > 7",
    "unixepoch(at) > 0",
    "timediff('now', at) > '+0001'",
    "random() % 100 = 0",
    "randomblob(16) = at",
)
_SINCE = {"unixepoch(": (3, 38), "timediff(": (3, 43)}


def functions(plan: Plan) -> Result:
    """The processor time of a condition in a scan of a table, for each row."""
    rows = plan.scaled(ROWS)
    script = SCHEMA.format(rows)
    lacking = tuple(name for name, since in _SINCE.items() if sqlite3.sqlite_version_info < since)

    class Events(zraft.Database):
        schema = {1: script}  # noqa: RUF012

        @zraft.query
        def count(self, select: str) -> int:
            return int(self.db.execute(select).fetchone()[0])

    result = Result(notes=[f"SQLite {sqlite3.sqlite_version}."])
    with closing(sqlite3.connect(":memory:")) as plain:
        plain.executescript(script)
        events = Events()
        events.count("SELECT 1")  # creates the tables
        contenders: dict[str, Any] = {"zraft": events.count, "SQLite": plain.execute}
        for _, (name, run) in in_turns(plan, [*contenders.items()]):
            for condition in CONDITIONS:
                if not condition.startswith(lacking):
                    began_ns = time.process_time_ns()
                    run(f"SELECT count(*) FROM events WHERE {condition}")
                    each_ns = (time.process_time_ns() - began_ns) / rows
                    result.add(f"`{condition}`", f"{name}, ns", each_ns)
    return result
