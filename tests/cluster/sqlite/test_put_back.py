"""The guide's way to put rows and columns of an export back, run from its page."""

import io
import re
import sqlite3
import sys
from contextlib import closing

import pytest

import zraft.sqlite
from tests.support.manual import python_blocks, section

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

ORDERS = 2500  # three batches
SHOP = f"""
    CREATE TABLE customers (id INTEGER PRIMARY KEY, email TEXT UNIQUE);
    CREATE TABLE orders (
        id INTEGER PRIMARY KEY, number TEXT UNIQUE, customer INTEGER REFERENCES customers, total
    );
    CREATE TABLE events (number);
    INSERT INTO customers (email) VALUES ('ada'), ('grace');
    WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {ORDERS})
    INSERT INTO orders SELECT i, 'old ' || i, 1 + (i = 7), i FROM n;
    CREATE TRIGGER added AFTER INSERT ON orders BEGIN INSERT INTO events VALUES (new.number); END;
    CREATE TRIGGER paid AFTER UPDATE ON orders BEGIN INSERT INTO events VALUES (new.number); END;
"""
NEW_ORDER = "INSERT INTO orders (number, customer, total) VALUES ('new ' || random(), 1, 0)"


@pytest.fixture
def app(name, tmp_path, monkeypatch):
    """The application's connection. `good.db` has the same rows."""
    monkeypatch.chdir(tmp_path)
    with closing(sqlite3.connect("good.db")) as good:
        good.executescript(f"PRAGMA journal_mode = WAL; {SHOP}")
    with closing(zraft.sqlite.connect(name, isolation_level=None, timeout=0)) as db:
        db.executescript(SHOP)
        yield db


@pytest.fixture
def put_back(app, name, monkeypatch, capsys, tmp_path):
    """Run the script with one of the statements. The application writes before each batch."""
    text = section("build/sqlite.md", "Put rows or columns back")
    [script] = python_blocks(text, 1)
    script = script.replace('"shop"', repr(name)).replace(
        "    with db:", "    write()\n    with db:"
    )

    def run(verb):
        [statement] = re.findall(rf"(?s)```sql\n({verb}.*?)```", text)
        monkeypatch.setattr(sys, "argv", ["put_back.py", "orders"])
        monkeypatch.setattr(sys, "stdin", io.StringIO(statement))
        app.execute("DELETE FROM events")
        exec(script, {"write": lambda: app.execute(NEW_ORDER)})
        events = app.execute("SELECT substr(number, 1, 3) FROM events").fetchall()
        assert events == [("new",)] * 3
        assert [path.name for path in tmp_path.iterdir()] == ["good.db"]
        return int(capsys.readouterr().out.split()[0])

    return run


def totals(app):
    return dict(app.execute("SELECT number, total FROM orders WHERE total"))


def test_a_column_comes_back_but_not_into_a_new_row_or_over_a_correction(app, put_back):
    app.executescript(f"""UPDATE orders SET total = 0; UPDATE orders SET total = -1 WHERE id = 5;
        DELETE FROM orders WHERE id = {ORDERS}; {NEW_ORDER}""")
    assert (put_back("UPDATE"), put_back("UPDATE")) == (ORDERS - 2, 0)
    assert totals(app) == {f"old {i}": i for i in range(1, ORDERS)} | {"old 5": -1}


def test_rows_come_back_once_and_not_to_a_new_parent(app, put_back):
    app.executescript(f"""DELETE FROM orders; {NEW_ORDER}; DELETE FROM customers WHERE id = 2;
        INSERT INTO customers (email) VALUES ('stranger')""")
    assert (put_back("INSERT"), put_back("INSERT")) == (ORDERS - 1, 0)
    assert totals(app) == {f"old {i}": i for i in range(1, ORDERS + 1) if i != 7}
    moved = app.execute("SELECT total FROM orders WHERE total AND id != total ORDER BY total")
    assert moved.fetchall() == [(1,), (2,)]  # two new orders had taken their ids
    assert app.execute("SELECT DISTINCT customer FROM orders").fetchall() == [(1,)]
