"""SQL in commands and queries: transactions, what is refused, and what is made deterministic."""

import random
import signal
import sqlite3
from contextlib import suppress

import pytest

import zraft
from examples.orders import Orders, OutOfStock
from tests.support.databases import Sql, with_schema
from tests.support.durable_logs import OnDisk
from zraft import CommandError
from zraft.errors import StateFilesError
from zraft.machine import apply
from zraft.machine.limits import QueryTimer

TABLE = Sql.schema[1]
FAMILY = f"{TABLE}; CREATE TABLE child (parent REFERENCES t ON DELETE CASCADE ON UPDATE CASCADE)"
ENDLESS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT max(i) FROM n"


@pytest.fixture
def node(tmp_path):
    return OnDisk(Sql, tmp_path)


def test_an_exception_rolls_back_its_command_and_no_other(tmp_path):
    node = OnDisk(Orders, tmp_path)
    node.proxy.restock("apple", 3)
    with pytest.raises(OutOfStock, match="pear"):
        node.proxy.place("ada", {"apple": 2, "pear": 1})
    assert node.proxy.place("bob", {"apple": 1}) == 1
    assert (node.proxy.in_stock("apple"), node.proxy.unshipped()) == (2, [(1, "bob")])
    node.check()


def test_a_wrong_result_or_an_attribute_rolls_back_too(tmp_path):
    class Careless(Sql):
        @zraft.command
        def misreport(self) -> str:
            return self.add("a")

        @zraft.command
        def remember(self) -> None:
            self.last = self.add("a")

    node = OnDisk(Careless, tmp_path)
    with pytest.raises(CommandError, match="wrong type"):
        node.proxy.misreport()
    with pytest.raises(CommandError, match="set last"):
        node.proxy.remember()
    assert node.proxy.count() == 0


def test_a_result_has_the_code_of_an_error_and_the_log_its_text(node):
    node.proxy.add("a")
    with pytest.raises(sqlite3.IntegrityError) as raised:
        node.proxy.add("a")
    assert (str(raised.value), raised.value.sqlite_errorcode) == ("SQLITE_CONSTRAINT_UNIQUE", 2067)
    assert (node.proxy.add_or_find("a"), node.bugs) == (1, [])
    assert node.proxy.run_all(["SELECT nothing_here"], catch=True) == ["SQLITE_ERROR"]
    with pytest.raises(sqlite3.OperationalError, match="SQLITE_ERROR"):
        node.proxy.run("SELECT typo FROM t")
    assert "no such column: typo" in apply.describe_error(node.bugs[0])
    with pytest.raises(sqlite3.OperationalError, match="no such column: typo"):
        node.proxy.ask("SELECT typo FROM t")


@pytest.mark.parametrize("sql", ["INSERT OR ROLLBACK INTO t (name) VALUES ('a')", "DELETE FROM t"])
def test_a_rollback_by_sqlite_spares_the_earlier_commands_of_its_group(tmp_path, sql):
    trigger = "CREATE TRIGGER keep BEFORE DELETE ON t BEGIN SELECT RAISE(ROLLBACK, 'kept'); END"
    node = OnDisk(with_schema(f"{TABLE}; {trigger}"), tmp_path)
    node.proxy.add("a", 8)
    node.proxy.add("b", 8)
    rows, insert = node.proxy.ask("SELECT * FROM t"), "INSERT INTO t (name) VALUES ('c')"
    with pytest.raises(sqlite3.IntegrityError, match=r"UNIQUE|kept"):
        node.proxy.run_all([insert, sql])
    for statements in ([insert, sql], [sql, insert]):
        with pytest.raises(CommandError, match="went on after an error"):
            node.proxy.run_all(statements, catch=True)
    assert node.proxy.ask("SELECT * FROM t") == rows
    node.restart()
    node.check()


def test_a_command_that_is_refused_only_when_it_is_repeated_stops_the_node(tmp_path):
    results = [1, "no int"]

    class Fickle(Sql):
        @zraft.command
        def add_once(self) -> int:
            self.add("a")
            return results.pop(0)

    node = OnDisk(Fickle, tmp_path)
    node.proxy.add_once()
    with pytest.raises(StateFilesError) as stop:
        node.proxy.run("INSERT OR ROLLBACK INTO t (name) VALUES ('a')")
    assert "wrote other rows" in stop.value.why


def test_an_endless_query_is_interrupted_and_the_open_group_stays(node, monkeypatch):
    node.proxy.add("a")
    handler = signal.getsignal(signal.SIGVTALRM)
    monkeypatch.setattr(apply, "query_timer", QueryTimer())
    apply.query_timer.enable(0.03)
    try:
        with pytest.raises(CommandError, match="was interrupted"):
            node.proxy.ask(ENDLESS)
    finally:
        signal.signal(signal.SIGVTALRM, handler)
    assert node.proxy.add("b") == 2
    node.check()


def test_a_value_that_cannot_be_bound_has_one_error_whatever_ran_before(tmp_path):
    class Binds(Sql):
        @zraft.command
        def bind(self, before: str, value: int | list[int]) -> None:
            self.db.execute("SELECT ?", (1,)).fetchall()
            self.run_all([before], catch=True)
            self.db.execute("SELECT ?", (value,))

    node = OnDisk(Binds, tmp_path)
    node.proxy.run("INSERT INTO t (id) VALUES (1), (2), (3)")
    for before in ("SELECT * FROM t", "INSERT INTO t (id) VALUES (1)", "DELETE FROM t"):
        for value, kind in ((2**63, OverflowError), ([1], sqlite3.ProgrammingError)):
            with pytest.raises(kind):
                node.proxy.bind(before, value)


def test_a_cursor_cannot_look_behind_a_rollback(tmp_path):
    class Peeks(Sql):
        @zraft.command
        def peek(self) -> None:
            rows = self.db.execute("SELECT id FROM t")
            self.run_all(["INSERT OR ROLLBACK INTO t (id) VALUES (1)"], catch=True)
            raise ValueError(rows.fetchall())

    node = OnDisk(Peeks, tmp_path)
    node.proxy.run("INSERT INTO t (id) VALUES (1), (2), (3)")
    with pytest.raises(ValueError, match=r"1.*2.*3"):
        node.proxy.peek()
    node.check()


def test_a_value_beyond_the_limit_is_refused(node):
    assert node.proxy.run(f"SELECT length(zeroblob({64 << 20}))") == [(64 << 20,)]
    for size in ((64 << 20) + 1, 1 << 40):
        with pytest.raises(sqlite3.DataError, match="SQLITE_TOOBIG"):
            node.proxy.add("a", size)


def test_a_command_has_no_budget_of_steps(node):
    assert node.proxy.run(ENDLESS.replace("FROM n)", "FROM n LIMIT 100000)")) == [(100_000,)]


def test_a_query_cannot_write_even_with_a_statement_that_a_command_has_prepared(node):
    node.proxy.run("DELETE FROM t")
    node.proxy.add("a")
    with pytest.raises(CommandError, match="ask is a query, but changed t"):
        node.proxy.ask("DELETE FROM t")
    assert node.proxy.count() == 1


REFUSED = {
    "BEGIN": "transactions",
    "COMMIT": "transactions",
    "RELEASE command": "transactions",
    "ATTACH ':memory:' AS other": "ATTACH",
    "/* tidy */ vacuum": "VACUUM",
    "EXPLAIN SELECT * FROM t": "EXPLAIN",
    "ANALYZE": "schema|ANALYZE",
    "CREATE TEMP TABLE scratch (a)": "temporary",
    "CREATE TABLE temp.scratch (a)": "temporary",
    "CREATE TABLE more (a)": "add a version",
    "DROP TABLE t": "add a version",
    "PRAGMA foreign_keys = OFF": "PRAGMA foreign_keys",
    "PRAGMA defer_foreign_keys = ON": "PRAGMA defer",
    "SELECT * FROM pragma_page_count": "PRAGMA page_count",
    "SELECT count(*) FROM Zraft_Notes": "reserved",
    "WITH zraft_x AS (SELECT * FROM zraft_notes) SELECT * FROM zraft_x": "reserved",
    "DELETE FROM zraft_sum": "reserved",
    "SELECT load_extension('x')": "load_extension",
    "SELECT total_changes()": "total_changes",
    "SELECT sqlite_version()": "sqlite_version",
    "SELECT datetime(0, 'unixepoch', 'LocalTime')": "time zones",
    "INSERT INTO t (id) VALUES (9223372036854775807)": "rowid",
    "UPDATE t SET id = 9223372036854775807": "rowid",
}


def test_what_could_differ_between_nodes_is_refused_in_words_that_no_handler_hides(node):
    for sql, words in 2 * [*REFUSED.items()]:
        with pytest.raises(CommandError, match=words):
            node.proxy.run_all(["INSERT INTO t (name) VALUES ('a')", sql], catch=True)
    assert node.proxy.count() == 0
    assert node.proxy.run("SELECT DISTINCT rootpage FROM sqlite_schema") == [(None,)]
    node.check()


def test_the_connection_has_nothing_that_bypasses_the_rules():
    assert [name for name in dir(Sql().db) if name[0] != "_"] == ["execute", "executemany"]


def test_table_valued_functions_and_plans_can_be_read(node):
    assert node.proxy.ask("SELECT value FROM json_each('[4, 5]')") == [(4,), (5,)]
    assert node.proxy.run("SELECT count(*) FROM pragma_table_info('t')") == [(3,)]
    assert "SCAN" in node.proxy.ask("EXPLAIN QUERY PLAN SELECT * FROM t")[0][-1]


def test_an_autoincrement_cannot_be_made_to_look_like_a_full_disk(tmp_path):
    node = OnDisk(with_schema(TABLE.replace("KEY", "KEY AUTOINCREMENT")), tmp_path)
    node.proxy.add("a")
    for sql in (
        "INSERT OR IGNORE INTO t VALUES (9223372036854775807, 'a', 0)",
        "UPDATE sqlite_sequence SET seq = 9223372036854775807",
    ):
        with pytest.raises(CommandError):
            node.proxy.run(sql)
    assert node.proxy.add("b") == 2


def test_chance_comes_from_the_entry_also_in_a_default(tmp_path):
    columns = "a DEFAULT (random()), b DEFAULT (randomblob(4))"
    node = OnDisk(with_schema(f"CREATE TABLE t ({columns})"), tmp_path)
    node.proxy.run_all(2 * ["INSERT INTO t DEFAULT VALUES"])
    first, second = node.proxy.ask("SELECT * FROM t")
    assert (first[0] != second[0], len(first[1])) == (True, 4)
    node.check()


def test_the_counters_of_the_connection_do_not_outlive_a_command(node):
    counters = "SELECT last_insert_rowid(), changes()"
    fresh = node.proxy.run(counters)
    node.proxy.run("INSERT INTO t (id) VALUES (40), (41), (42)")
    assert node.proxy.run(counters) == fresh
    node.restart()
    assert node.proxy.run(counters) == fresh


def test_foreign_keys_hold_after_a_restart_and_for_rows_that_are_not_read(tmp_path):
    node = OnDisk(with_schema(FAMILY), tmp_path)
    node.restart()
    with pytest.raises(sqlite3.IntegrityError, match="FOREIGNKEY"):
        node.proxy.run_all(["INSERT INTO child VALUES (1), (2), (3) RETURNING parent"])
    assert node.proxy.ask("SELECT * FROM child") == []


def test_a_cursor_that_outlives_its_call_blocks_no_checkpoint(tmp_path):
    class Leaks(Sql):
        @zraft.query
        def leak(self) -> None:
            kept.extend([self.db, self.db.execute("SELECT * FROM t")])

    kept, node = [], OnDisk(Leaks, tmp_path)
    node.proxy.run("INSERT INTO t (id) VALUES (1), (2), (3)")
    node.proxy.leak()
    node.checkpoint()
    for use in (lambda: kept[0].execute("DELETE FROM t"), kept[1].fetchall):
        with pytest.raises(sqlite3.ProgrammingError):
            use()


@pytest.mark.filterwarnings("ignore:.*changes its own table")
def test_a_before_trigger_may_not_change_its_own_table(tmp_path):
    trigger = (
        "CREATE TRIGGER IF NOT EXISTS touch UPDATE OF name ON t BEGIN UPDATE t SET data = 1; END"
    )
    node = OnDisk(with_schema(f"{TABLE}; {trigger}"), tmp_path)
    with pytest.raises(CommandError, match="BEFORE trigger touch"):
        node.proxy.run("UPDATE t SET name = 'b'")


MIXED = """
    CREATE TABLE a (k INTEGER PRIMARY KEY, u NUMERIC UNIQUE, v REAL NOT NULL DEFAULT 2, g AS (-v));
    CREATE TABLE b (k TEXT PRIMARY KEY, u REFERENCES a ON DELETE CASCADE ON UPDATE SET NULL, v INT)
        WITHOUT ROWID;
    CREATE TABLE "c ""'" (k UNIQUE ON CONFLICT REPLACE, u TEXT COLLATE NOCASE, v CHECK (v != 3));
    CREATE TRIGGER copy AFTER UPDATE ON a BEGIN
        INSERT INTO "c ""'" VALUES (NEW.k, OLD.u, NEW.v); SELECT RAISE(IGNORE) WHERE NEW.k = 2;
    END;
"""
VALUES = "1 2 3 4 1 2 NULL 2.0 -0.0 1.5 '3' 'x' x'00' CAST(x'ff'AS/**/TEXT) 1e30 9007199254740993"


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_the_sum_follows_random_statements_that_fail_replace_and_cascade(tmp_path, seed):
    def statement():
        table = draws.choice(["a", "a", "b", '"c ""\'"'])
        how = draws.choice(["ABORT", "FAIL", "IGNORE", "REPLACE", "REPLACE", "ROLLBACK"])
        k, u, v, w = draws.choices(VALUES.split(), k=4)
        insert = f"INSERT OR {how} INTO {table} (k, u, v) VALUES ({k}, {u}, {v}), ({w}, {k}, {u})"
        return draws.choice(
            [
                insert,
                f"{insert} ON CONFLICT (k) DO UPDATE SET v = {w}",
                f"UPDATE OR {how} {table} SET {draws.choice('kuv')} = {v} WHERE k >= {k}",
                f"DELETE FROM {table}" + draws.choice(["", *3 * [f" WHERE k = {k}"]]),
            ]
        )

    draws, node, sums = random.Random(seed), OnDisk(with_schema(MIXED), tmp_path), set()
    for number in range(150):
        with suppress(sqlite3.Error, CommandError):
            node.proxy.run_all([statement(), statement()], catch=draws.random() < 0.8)
        sums.add(node.runner.digest())
        if number % 10 == 0:
            node.runner.verify()
    assert len(sums) > 30
    node.check()


def test_the_digest_is_the_same_with_every_version_of_zraft_python_and_sqlite(node):
    rows = ", ".join(f"({value})" for value in [*VALUES.split(), "random()", "datetime(2440587.5)"])
    node.proxy.run(f"INSERT INTO t (data) VALUES {rows}")
    node.proxy.add("a\0ä", 10)
    assert node.runner.digest() == 682249170562175653


def test_a_local_object_has_its_own_tables_and_the_same_rules():
    orders, sql = Orders(), Sql()
    assert (orders.restock("apple", 2), Orders().in_stock("apple")) == (2, 0)
    with pytest.raises(sqlite3.ProgrammingError, match="in a cluster, this is refused"):
        sql.run("COMMIT")
    assert sql.add("a") == 1
