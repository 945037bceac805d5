"""The manual's recipes that write, run from their pages. None may lose a write."""

import re
from contextlib import closing

import pytest
from sqlalchemy import create_engine, event, text
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

import zraft.sqlite
from tests.cluster.sqlite.engines import DRIVERS, with_engine
from tests.cluster.sqlite.orms import is_turn_taken, run_sql
from tests.support.manual import section

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

TITLE = "Keep an application's SQLite database in a cluster"
AUTOCOMMIT = {"isolation_level": "AUTOCOMMIT"}


def recipe(heading, words):
    """Return the only block of Python under a heading that has these words."""
    blocks = re.findall(r"```python\n(.*?)```", section("build/sqlite.md", heading), re.DOTALL)
    (block,) = (block for block in blocks if words in block)
    return block


@pytest.mark.parametrize("isolation_level", ["", None])
def test_the_pages_transactions_are_stored(name, isolation_level):
    first = {}
    exec(recipe(TITLE, "apple").replace('"shop"', repr(name)), first)
    first["db"].close()
    with closing(zraft.sqlite.connect(name, isolation_level=isolation_level)) as db:
        exec(recipe("One writer at a time", "BEGIN IMMEDIATE"), {"db": db})
    assert run_sql(name, "SELECT * FROM items") == [("apple",), ("item 2",)]


def test_the_pages_update_with_a_lock_is_stored(name):
    class Base(DeclarativeBase):
        pass

    class Item(Base):
        __tablename__ = "items"
        id: Mapped[int] = mapped_column(primary_key=True)
        count: Mapped[int]

    had_turn = []
    event.listen(Item, "load", lambda *_: had_turn.append(is_turn_taken(name)))
    run_sql(name, "CREATE TABLE items AS SELECT 1 AS id, 0 AS count")
    names = {"create_engine": create_engine, "Session": Session, "Item": Item}
    exec(recipe("Read, then write", "with_for_update").replace("shop", name), names)
    names["engine"].dispose()
    assert (had_turn, run_sql(name, "SELECT count FROM items")) == ([True], [(1,)])


def with_listener(driver, name, work, **options):
    """Call `work` with a connection of an engine that has the page's listener."""

    def run(engine):
        exec(recipe("Read, then write", "BEGIN IMMEDIATE"), {"event": event, "engine": engine})
        with engine.connect() as connection:
            work(connection)

    run_sql(name, "CREATE TABLE t (v)")
    with_engine(f"sqlite+{driver}:///{name}", run, **options)


@pytest.mark.parametrize("driver", DRIVERS)
def test_the_pages_listener_takes_the_turn_before_a_read(name, driver):
    def work(connection):
        count = connection.scalar(text("SELECT count(*) FROM t"))
        assert is_turn_taken(name)
        connection.execute(text("INSERT INTO t VALUES (:v)"), {"v": count})
        connection.commit()

    with_listener(driver, name, work)
    assert run_sql(name, "SELECT v FROM t") == [(0,)]


@pytest.mark.parametrize("driver", DRIVERS)
@pytest.mark.parametrize(
    ("of_engine", "of_connection"),
    [
        ({}, AUTOCOMMIT),
        (AUTOCOMMIT, {}),
        ({"execution_options": AUTOCOMMIT}, {}),
        ({"connect_args": {"isolation_level": None}}, {}),
    ],
)
def test_the_pages_listener_loses_no_write_under_autocommit(name, driver, of_engine, of_connection):
    def work(connection):
        connection.execution_options(**of_connection).execute(text("INSERT INTO t VALUES (1)"))

    with_listener(driver, name, work, **of_engine)
    assert run_sql(name, "SELECT v FROM t") == [(1,)]
