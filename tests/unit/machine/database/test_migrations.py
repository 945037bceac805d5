"""A class's `schema`: what is refused when it is loaded, and changes of version."""

import sqlite3

import pytest

import zraft
from tests.support.databases import Sql, with_schema
from tests.support.durable_logs import OnDisk
from zraft.errors import ConfigError, LevelError
from zraft.machine.database.row_sums import RowSums
from zraft.machine.levels import NEWEST
from zraft.machine.load import make_machine

FIRST = f"{Sql.schema[1]}; CREATE TABLE child (parent REFERENCES t ON DELETE CASCADE)"
REBUILD = """
    CREATE TABLE new (id INTEGER PRIMARY KEY, name TEXT NOT NULL, data);  -- a comment; with a ;
    INSERT INTO new SELECT * FROM t WHERE name != ';';
    DROP TABLE t;
    ALTER TABLE new RENAME TO t  -- and no semicolon
"""


@pytest.fixture
def node(tmp_path):
    node = OnDisk(with_schema(FIRST), tmp_path)
    node.proxy.run("INSERT INTO t VALUES (1, 'a', 5), (2, 'b', 5)")
    node.proxy.run("INSERT INTO child VALUES (1)")
    return node


def upgrade(node, *scripts):
    node.restart(with_schema(FIRST, *scripts))
    node.raise_to(NEWEST.number)


@pytest.mark.parametrize(
    ("script", "words"),
    [
        ("CREATE TABEL t (a)", r'schema\[1\], line 1: near "TABEL"'),
        ("CREATE TABLE t (a DEFAULT 'open", "unrecognized token"),
        ("CREATE VIRTUAL TABLE t USING rtree(a, b, c)", "virtual table"),
        ("CREATE TABLE t (a PRIMARY KEY REFERENCES t DEFERRABLE initially deferred)", "deferred"),
        ("CREATE TABLE t (a); CREATE INDEX i ON t (date(a))", "non-deterministic"),
        (
            "CREATE TABLE t (a); CREATE TRIGGER r DELETE ON t BEGIN SELECT RAISE(FAIL, ''); END",
            "FAIL",
        ),
        ("CREATE TABLE t (a); CREATE TRIGGER temp.r DELETE ON t BEGIN SELECT 1; END", "temporary"),
        ("CREATE TABLE t (a DEFAULT word, b DEFAULT (total_changes()))", "t.b used total_changes"),
        ("CREATE TABLE zraft_mine (a)", "reserved"),
        ("ALTER TABLE zraft_notes ADD COLUMN a", "reserved"),
        ("CREATE TABLE t (_rowid_)", "hides its rowid"),
        ("SAVEPOINT s; CREATE TABLE t (a); RELEASE s", "transactions"),
        (["CREATE TABLE t (a)"], "must map versions"),
    ],
)
def test_a_schema_that_cannot_be_replicated_is_refused_when_the_class_is_loaded(script, words):
    with pytest.raises(ConfigError, match=words):
        make_machine(with_schema(script), "Sql")


@pytest.mark.parametrize("version", [0, 20240301120000, "001"])
def test_the_refusal_of_a_version_names_the_limit(version):
    kind = type("Numbered", (Sql,), {"schema": {version: "CREATE TABLE t (a)"}})
    with pytest.raises(ConfigError, match="an int from 1 to 2,147,483,647"):
        make_machine(kind, "Numbered")
    with pytest.raises(ConfigError, match="an int from 1 to 2,147,483,647"):
        kind().db.execute("SELECT 1")


def test_a_field_is_refused():
    class Mixed(Sql):
        total: int = 0

    with pytest.raises(ConfigError, match="has the field total"):
        make_machine(Mixed, "Mixed")


@pytest.mark.slow
@pytest.mark.parametrize(
    "script",
    [
        "ALTER TABLE t ADD COLUMN more",
        "ALTER TABLE t ADD COLUMN more REAL NOT NULL DEFAULT 7 CHECK (more > 0)",
        "ALTER TABLE t ADD COLUMN more TEXT DEFAULT 7",
        "ALTER TABLE t DROP COLUMN data",
        "ALTER TABLE t RENAME COLUMN data TO body; ALTER TABLE child RENAME TO kid",
        "CREATE TABLE copy AS SELECT *, random() FROM t; DROP TABLE child",
        "CREATE VIEW v AS SELECT * FROM t; CREATE INDEX i ON t (data); DROP INDEX i; DROP VIEW v",
        (
            f"CREATE TABLE wide ({', '.join(f'c{n} DEFAULT 1' for n in range(198))});"
            " INSERT INTO wide DEFAULT VALUES; ALTER TABLE wide ADD COLUMN last"
        ),
        REBUILD,
    ],
    ids=range(9),
)
def test_the_sum_follows_a_migration(node, script):
    upgrade(node, script)
    assert (node.runner.version, node.bugs) == (2, [])
    node.runner.verify()
    node.proxy.run_all(["UPDATE t SET name = 'c' WHERE id = 1", "DELETE FROM t WHERE id = 2"])
    node.check()


def test_a_new_column_without_a_default_and_an_index_need_no_scan(node, monkeypatch):
    node.restart(with_schema(FIRST, "ALTER TABLE t ADD COLUMN more; CREATE INDEX i ON t (more)"))
    monkeypatch.delattr(RowSums, "scan")
    node.raise_to(NEWEST.number)
    assert node.runner.version == 2


def test_a_migration_runs_once_at_its_entry(node):
    node.restart(
        with_schema(FIRST, "UPDATE t SET data = data + 1", "UPDATE t SET data = data * 10")
    )
    assert node.proxy.ask("SELECT DISTINCT data FROM t") == [(5,)]
    for step in (lambda: None, node.restart, node.checkpoint, node.restart):
        node.raise_to(NEWEST.number)  # each new leader may repeat the entry
        step()
        assert (node.runner.version, node.proxy.ask("SELECT DISTINCT data FROM t")) == (3, [(60,)])


def test_a_rebuilt_table_keeps_the_rows_that_refer_to_it_and_their_foreign_key(node):
    upgrade(node, REBUILD)
    assert node.proxy.ask("SELECT * FROM child") == [(1,)]
    with pytest.raises(sqlite3.IntegrityError):
        node.proxy.run("INSERT INTO child VALUES (9)")


@pytest.mark.parametrize(
    ("script", "words"),
    [
        ("DELETE FROM child; CREATE UNIQUE INDEX i ON t (data)", "UNIQUE constraint failed"),
        ("ALTER TABLE t ADD COLUMN more; UPDATE OR ROLLBACK t SET name = 'a'", "UNIQUE"),
        (REBUILD.replace("';'", "'a'"), "a row of child without its t"),
    ],
    ids=range(3),
)
def test_a_migration_that_fails_changes_nothing_and_can_be_corrected(node, script, words):
    upgrade(node, script)
    assert words in node.replica.durables.databases[0].failed_migration
    assert (node.runner.version, node.proxy.ask("SELECT * FROM child")) == (1, [(1,)])
    node.proxy.add("c")
    node.restart(with_schema(FIRST))  # or given up
    upgrade(node, "CREATE INDEX i ON t (data)")
    assert node.runner.version == 2
    node.check()  # the corrected class fails at the first entry too


def test_a_script_that_has_run_may_change_only_its_white_space(node):
    node.restart(with_schema(FIRST.replace(" ", "\n  ")))
    with pytest.raises(LevelError, match=r"schema\[1\]: it was CREATE"):
        node.restart(with_schema(FIRST.replace("data", "data, more")))


def test_a_class_in_memory_cannot_take_the_place_of_a_database_or_the_reverse(tmp_path):
    class InMemory(zraft.Replicated):
        @zraft.command
        def touch(self) -> None: ...

    class InTables(InMemory, zraft.Database):
        schema = Sql.schema

    for member, (old, new) in enumerate([(InMemory, InTables), (InTables, InMemory)]):
        with pytest.raises(LevelError, match=r"zraft\.Database"):
            OnDisk(old, tmp_path, member).replayed(new)
