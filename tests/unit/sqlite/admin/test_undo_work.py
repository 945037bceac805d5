"""The work of `zraft sqlite undo` is linear. It is counted in steps of SQLite's virtual machine."""

import pytest

from tests.unit.sqlite.admin.test_undo import App
from zraft.sqlite.admin.undo import reversal

pytestmark = pytest.mark.slow

INDEX = "CREATE INDEX of_parent ON c (k)"
ONE_ROW = "INSERT INTO p (k, v) VALUES (0, 0); INSERT INTO c (k) VALUES (0); ANALYZE"
SCHEMAS = {
    "typed": ("k INTEGER PRIMARY KEY, v", "k INTEGER REFERENCES p", INDEX),
    "untyped": ("k INTEGER PRIMARY KEY, v", "k REFERENCES p", INDEX),
    "a text for an integer": ("k INTEGER PRIMARY KEY, v", "k TEXT REFERENCES p", INDEX),
    "no index": ("k INTEGER PRIMARY KEY, v", "k INTEGER REFERENCES p", ""),
    "untyped, no index": ("k INTEGER PRIMARY KEY, v", "k REFERENCES p", ""),
    "another collation": ("k TEXT PRIMARY KEY COLLATE NOCASE, v", "k TEXT REFERENCES p", INDEX),
    "a collation of the key": ("k TEXT, v, PRIMARY KEY (k COLLATE NOCASE)", "k", ""),
    "a key without spaces": ("k TEXT, v, PRIMARY KEY (k COLLATE RTRIM)", "k", ""),
    "an index of another collation": (
        "k TEXT, v, UNIQUE (k COLLATE NOCASE)",
        "k TEXT REFERENCES p (k)",
        "",
    ),
    "no key": ("k UNIQUE, v", "k REFERENCES p (k)", INDEX),
    "a parent without an index": ("k, v", "k REFERENCES p (k)", INDEX),
    "half an index": (
        "k INT, v, g INT DEFAULT 0, PRIMARY KEY (g, k)",
        "k INT, g INT DEFAULT 0, FOREIGN KEY (g, k) REFERENCES p",
        "CREATE INDEX of_group ON c (g)",
    ),
    "old statistics": (
        "k INTEGER PRIMARY KEY, v",
        "k INTEGER REFERENCES p",
        f"{INDEX}; INSERT INTO p (v) VALUES (0), (0), (0), (0), (0); ANALYZE",
    ),
    "statistics of one row": ("k INTEGER PRIMARY KEY, v", "k REFERENCES p", ONE_ROW),
    "statistics of one text": ("k TEXT PRIMARY KEY, v", "k TEXT REFERENCES p", ONE_ROW),
    "statistics of one pair": (
        "k INT, v, g INT DEFAULT 0, PRIMARY KEY (g, k)",
        "k INT, g INT DEFAULT 0, FOREIGN KEY (g, k) REFERENCES p",
        f"CREATE INDEX of_group ON p (g); {ONE_ROW}",
    ),
}
MISTAKES = [
    "INSERT INTO p (k, v) SELECT k + 10000, v FROM p",
    "UPDATE p SET v = -1",
    "DELETE FROM c",
    "DELETE FROM c; DELETE FROM p",
]


@pytest.mark.ci_cases(4)
@pytest.mark.parametrize("name", SCHEMAS)
def test_four_times_the_rows_take_four_times_the_steps(site, monkeypatch, name):
    steps = []

    def count():
        steps.append(1)
        return False

    monkeypatch.setattr(reversal, "heed_signals", lambda db: db.set_progress_handler(count, 100))
    app, (parent, child, more) = App(site), SCHEMAS[name]
    app.db.execute("PRAGMA foreign_keys = OFF")
    app.db.executescript(f"CREATE TABLE p ({parent}); CREATE TABLE c ({child}); {more}")

    def steps_for(rows, mistake):
        app.db.executescript(f"""BEGIN; DELETE FROM c; DELETE FROM p;
            WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {rows})
            INSERT INTO p (k, v) SELECT i, i FROM n; INSERT INTO c (k) SELECT k FROM p; COMMIT""")
        app.err(mistake)
        steps.clear()
        app.undo()
        return len(steps)

    for mistake in MISTAKES:
        assert steps_for(400, mistake) < 4.5 * steps_for(100, mistake), mistake


def test_the_database_keeps_its_statistics(site):
    app = App(site)
    app.play(f"CREATE TABLE p (k PRIMARY KEY, v); CREATE TABLE c (k); {ONE_ROW}", MISTAKES[1], "")
    head = site.head()
    with app.reversal() as planned:
        assert (site.head(), site.turns()) == (head, [])
        planned.apply()
    app.check("SELECT * FROM sqlite_stat1 WHERE tbl IN ('p', 'c')")
