"""Ordinary mistakes and habits from sqlite3: none may stop a node, or go unnoticed."""

import signal
import sqlite3
from itertools import islice
from typing import ClassVar

import pytest

import zraft
from tests.support.databases import Sql, with_schema
from tests.support.durable_logs import OnDisk
from zraft import CommandError
from zraft.errors import ConfigError, LevelError
from zraft.machine.database import connection
from zraft.machine.limits import query_timer

TABLE = Sql.schema[1]
NOT_TEXT = "CAST(x'ff' AS TEXT)"


class Recurses(Sql):
    @zraft.command
    def deepest(self) -> int:
        def visit(depth):
            try:
                return visit(depth + 1)
            except RecursionError:
                self.db.execute("SELECT id AS deepest FROM t").fetchall()
                return depth

        return visit(0)


def test_a_statement_overflows_at_the_same_depth_whether_or_not_it_is_cached(tmp_path):
    node = OnDisk(Recurses, tmp_path)
    assert node.proxy.deepest() == node.proxy.deepest()


@pytest.mark.parametrize(
    ("method", "sql"),
    [
        ("ask", f"SELECT {NOT_TEXT} FROM t"),
        ("run", f"SELECT {NOT_TEXT} FROM t"),
        ("run", f"UPDATE t SET data = {NOT_TEXT} RETURNING data"),
    ],
    ids=range(3),
)
def test_a_row_that_cannot_be_decoded_leaves_no_statement_open(tmp_path, method, sql):
    node = OnDisk(Sql, tmp_path)
    node.proxy.run("INSERT INTO t (id) VALUES (1), (2), (3)")
    with pytest.raises(sqlite3.OperationalError):
        getattr(node.proxy, method)(sql)
    node.checkpoint()
    node.check()


class Loops(Sql):
    @zraft.command
    def copy(self, how: str, select: str = "SELECT id FROM t", most: int = 50) -> None:
        def rows():
            yield from islice(self.db.execute(select), most)

        insert = "INSERT INTO t (data) VALUES (?)"
        if how == "generator":
            self.db.executemany(insert, rows())
        elif how == "cursor":
            self.db.executemany(insert, islice(self.db.execute(select), most))
        else:
            for row in rows():
                self.db.execute(f"WITH x AS (SELECT 1) {insert}" if how == "with" else insert, row)


@pytest.mark.parametrize("how", ["loop", "with", "cursor", "generator"])
def test_a_loop_does_not_see_the_rows_that_it_inserts(tmp_path, how):
    for one in (OnDisk(Loops, tmp_path).proxy, Loops()):
        one.run("INSERT INTO t (id) VALUES (1), (2), (3)")
        one.copy(how)
        assert one.ask("SELECT data FROM t WHERE id > 3") == [(1,), (2,), (3,)]


@pytest.mark.parametrize(
    ("value", "error", "words"),
    [
        ("zeroblob(1000)", CommandError, "too many rows"),
        ("iif(i < 20, i, json('{' || i))", sqlite3.OperationalError, "SQLITE_ERROR"),
    ],
    ids=range(2),
)
def test_rows_that_are_read_ahead_fail_only_a_loop_that_gets_to_them(
    tmp_path, monkeypatch, value, error, words
):
    monkeypatch.setattr(connection, "READ_AHEAD_BYTES", 20_000)
    endless = f"WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT {value} FROM n"
    node = OnDisk(Loops, tmp_path)
    node.proxy.copy("loop", endless, 10)
    with pytest.raises(error, match=words):
        node.proxy.copy("loop", endless, 30)
    assert node.proxy.count() == 10
    node.checkpoint()
    node.check()


def test_a_class_may_read_its_columns_by_name(tmp_path):
    class Named(Loops):
        row_factory = sqlite3.Row

        @zraft.query
        def rows(self) -> list[dict[str, int]]:
            return [dict(row) for row in self.db.execute("SELECT id, data FROM t")]

    class Other(Sql):
        row_factory = dict

    for one in (OnDisk(Named, tmp_path).proxy, Named()):
        one.copy("loop", "VALUES (7), (8)")
        assert one.rows() == [{"id": 1, "data": 7}, {"id": 2, "data": 8}]
    with pytest.raises(ConfigError, match="row_factory"):
        Other().count()


ORDERS = """
    CREATE TABLE orders (id INTEGER PRIMARY KEY, total, best REFERENCES lines ON DELETE {best});
    CREATE TABLE lines (id INTEGER PRIMARY KEY, parent REFERENCES orders ON DELETE CASCADE);
    INSERT INTO orders VALUES (1, 5, NULL); INSERT INTO lines VALUES (1, 1);
"""
TIDY = "CREATE TRIGGER tidy BEFORE {} ON orders BEGIN DELETE FROM lines; END;"
TOTAL = "CREATE TRIGGER total {} DELETE ON lines BEGIN UPDATE orders SET total = 0; END;"


@pytest.mark.parametrize(
    ("best", "more", "sql"),
    [
        ("NO ACTION", TIDY.format("DELETE") + TOTAL.format("AFTER"), "DELETE FROM orders"),
        ("NO ACTION", TIDY.format("UPDATE") + TOTAL.format("AFTER"), "UPDATE orders SET id = 1"),
        ("SET NULL", TIDY.format("DELETE") + "UPDATE orders SET best = 1", "DELETE FROM orders"),
    ],
    ids=range(3),
)
def test_a_before_trigger_may_not_change_its_table_through_others(tmp_path, best, more, sql):
    node = OnDisk(with_schema(ORDERS.format(best=best) + more), tmp_path)
    with pytest.raises(CommandError, match="BEFORE trigger tidy"):
        node.proxy.run(sql)
    node.check()


@pytest.mark.parametrize("trigger", [TIDY.format("DELETE"), TOTAL.format("BEFORE")], ids=range(2))
def test_a_before_trigger_may_change_its_parents_or_its_children(tmp_path, trigger):
    node = OnDisk(with_schema(ORDERS.format(best="NO ACTION") + trigger), tmp_path)
    node.proxy.run("DELETE FROM orders")
    node.check()


def test_a_script_cannot_be_added_to_a_version_that_is_in_force(tmp_path):
    class Second(Sql):
        @zraft.command(version=2)
        def more(self) -> None: ...

    class Late(Second):
        schema: ClassVar = {1: TABLE, 2: "CREATE UNIQUE INDEX once ON t (data)"}

    node = OnDisk(Second, tmp_path)
    with pytest.raises(LevelError, match=r"schema\[2\]"):
        node.restart(Late)


def test_a_strict_table_names_its_error(tmp_path):
    node = OnDisk(with_schema("CREATE TABLE t (a INT) STRICT"), tmp_path)
    with pytest.raises(sqlite3.IntegrityError, match="SQLITE_CONSTRAINT_DATATYPE"):
        node.proxy.run("INSERT INTO t VALUES ('a')")


def test_a_query_that_is_interrupted_in_a_function_says_so(tmp_path):
    select = "max(date(i)) FROM n"
    node, handler = OnDisk(Sql, tmp_path), signal.getsignal(signal.SIGVTALRM)
    node.proxy.add("a")
    query_timer.enable(0.05)
    try:
        with pytest.raises(CommandError, match="was interrupted"):
            node.proxy.ask(f"WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT {select}")
    finally:
        query_timer.enable(0)
        signal.signal(signal.SIGVTALRM, handler)
    node.checkpoint()


def test_a_schema_may_ask_for_foreign_keys(tmp_path):
    node = OnDisk(with_schema(f"PRAGMA foreign_keys = ON; {TABLE}"), tmp_path)
    assert node.proxy.add("a") == 1


def test_the_rest_of_a_connection_is_refused_in_words(tmp_path):
    class Habits(Sql):
        @zraft.command
        def commits(self) -> None:
            self.db.commit()

        @zraft.command
        def enters(self) -> None:
            with self.db:
                self.add("a")

        @zraft.query
        def sets(self) -> None:
            self.db.row_factory = sqlite3.Row

    proxy = OnDisk(Habits, tmp_path).proxy
    for name, words in {"commits": "db.commit", "enters": "with", "sets": "row_factory"}.items():
        for one, error in ((proxy, CommandError), (Habits(), sqlite3.ProgrammingError)):
            with pytest.raises(error, match=words):
                getattr(one, name)()
