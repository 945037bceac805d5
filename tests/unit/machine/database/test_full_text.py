"""Full-text search with FTS5: its rows count in the digest, and no mistake stops a node."""

import random
import sqlite3
from contextlib import closing, suppress

import pytest

from tests.support.databases import Sql, with_schema
from tests.support.durable_logs import OnDisk
from zraft import CommandError
from zraft.errors import ConfigError, LevelError, UnusableStateError
from zraft.machine.database.tables import Tables
from zraft.machine.failures import is_suspect
from zraft.machine.levels import NEWEST
from zraft.machine.load import make_machine

OWN = f"{Sql.schema[1]}; CREATE VIRTUAL TABLE f USING fts5(name, prefix = 2)"
EXTERNAL = f"""{Sql.schema[1]};
    CREATE VIRTUAL TABLE f USING fts5(name, content = t, content_rowid = id);
    CREATE TRIGGER added AFTER INSERT ON t BEGIN
        INSERT INTO f (rowid, name) VALUES (NEW.id, NEW.name);
    END;
    CREATE TRIGGER removed AFTER DELETE ON t BEGIN
        INSERT INTO f (f, rowid, name) VALUES ('delete', OLD.id, OLD.name);
    END;
"""
WRONG_DELETE = "INSERT INTO f (f, rowid, name) VALUES ('delete', 9, 'words that it never had')"
SEARCH = "SELECT highlight(f, 0, '[', ']') FROM f WHERE f MATCH 'red' ORDER BY rank, rowid"


@pytest.mark.parametrize(
    ("script", "table"), [(OWN, "f"), (EXTERNAL, "t")], ids=["own", "external"]
)
def test_a_search_survives_rollbacks_a_kill_and_a_snapshot(tmp_path, script, table):
    def insert(name):
        return f"INSERT INTO {table} (name) VALUES ('{name}')"

    node = OnDisk(with_schema(script), tmp_path)
    digest = node.runner.digest()
    node.proxy.run_all([insert("red apple pie"), insert("red"), insert("red herring")])
    node.proxy.run(f"DELETE FROM {table} WHERE rowid = 3")
    assert node.runner.digest() != digest
    for failing in ("SELECT typo", "INSERT OR ROLLBACK INTO t (id) VALUES (7), (7)"):
        with pytest.raises(sqlite3.Error):
            node.proxy.run_all([insert("red ghost"), failing])
    found = [("[red]",), ("[red] apple pie",)]
    assert node.proxy.ask(SEARCH) == found
    node.kill()
    node.start()
    assert node.proxy.ask(SEARCH) == found
    node.check()
    node.saved = node.replica.applied, [*node.replica.snapshot()]
    node.runner.close()
    node.file.unlink()
    node.start()
    assert node.proxy.ask(SEARCH) == found
    node.check()


@pytest.mark.parametrize("catch", [False, True])
def test_a_wrong_delete_is_a_result_that_a_majority_must_confirm(tmp_path, catch):
    node = OnDisk(with_schema(EXTERNAL), tmp_path)
    node.proxy.add("red")
    try:
        (text,) = node.proxy.run_all([WRONG_DELETE], catch=catch)
    except sqlite3.DatabaseError as error:
        text = str(error)
    assert (text, any(map(is_suspect, node.bugs))) == ("SQLITE_CORRUPT_VTAB", True)
    node.proxy.run("INSERT INTO f (f) VALUES ('rebuild')")
    assert node.proxy.ask(SEARCH) == [("[red]",)]
    node.check()


def test_a_query_that_finds_a_row_missing_says_how_to_repair_it(tmp_path):
    node = OnDisk(with_schema(EXTERNAL), tmp_path)
    node.proxy.run("INSERT INTO f (rowid, name) VALUES (5, 'red')")
    with pytest.raises(sqlite3.DatabaseError, match="rebuild"):
        node.proxy.ask("SELECT name FROM f WHERE f MATCH 'red'")
    assert node.proxy.add("red") == 1


def test_a_wrong_delete_fails_only_its_migration(tmp_path):
    node = OnDisk(with_schema(EXTERNAL), tmp_path)
    node.proxy.add("red")
    node.restart(
        with_schema(
            EXTERNAL, f"{WRONG_DELETE.partition('VALUES')[0]} SELECT 'delete', id, 'a b c' FROM t"
        )
    )
    node.raise_to(NEWEST.number)
    assert (node.runner.version, any(map(is_suspect, node.bugs))) == (1, True)
    assert node.proxy.ask(SEARCH) == [("[red]",)]


def test_a_setting_of_a_failed_migration_is_forgotten(tmp_path):
    node = OnDisk(with_schema(EXTERNAL), tmp_path)
    node.proxy.add("red")
    ranks = "SELECT rank FROM f WHERE f MATCH 'red'"
    before = node.proxy.ask(ranks)
    script = "INSERT INTO f (f, rank) VALUES ('rank', 'bm25(9.0)'); INSERT INTO t (id) VALUES (1)"
    node.restart(with_schema(EXTERNAL, script))
    node.raise_to(NEWEST.number)
    assert (node.runner.version, node.proxy.ask(ranks)) == (1, before)


REFUSED = {
    "SELECT count(*) FROM f_data": "f_data, which belongs",
    "SELECT 1 FROM t, main.'F_idx'": "f_idx, which belongs",
    'SELECT 1 FROM (SELECT 1 WHERE 1) JOIN "f_config"': "f_config, which belongs",
    "DELETE FROM [f_docsize]": "f_docsize, which belongs",
    "UPDATE OR IGNORE f_content SET c0 = 1": "f_content, which belongs",
    "PRAGMA main.data_version": "PRAGMA data_version",
    "SELECT * FROM pragma_data_version": "PRAGMA data_version",
    "INSERT INTO f (f, rank) VALUES ('rank', 'bm25(9.0)')": "changed a setting of f",
    "INSERT INTO f (rowid, name) VALUES (9223372036854775807, 'a')": "rowid",
    "DROP TABLE f": "add a version",
    "CREATE VIRTUAL TABLE g USING fts5(a)": "virtual table",
}


def test_the_tables_and_settings_of_an_index_are_out_of_reach(tmp_path):
    node = OnDisk(with_schema(OWN), tmp_path)
    for sql, words in 2 * [*REFUSED.items()]:
        with pytest.raises(CommandError, match=words):
            node.proxy.run_all(["INSERT INTO f VALUES ('red')", sql], catch=True)
    node.proxy.run("INSERT INTO f (f, rank) VALUES ('merge', 10)")
    assert node.proxy.ask(SEARCH) == []
    node.check()


def test_other_things_may_be_named_like_those_tables(tmp_path):
    script = """
        CREATE TABLE f_content (id INTEGER PRIMARY KEY, f_data);
        CREATE VIRTUAL TABLE f USING fts5(f_data, content = f_content);
        CREATE INDEX f_docsize_index ON f_content (f_data);
        INSERT INTO f (f, rank) VALUES ('rank', 'bm25(9.0)');
    """
    node = OnDisk(with_schema(script), tmp_path)
    node.proxy.run("INSERT INTO f_content (id, f_data) VALUES (1, 'f_idx')")
    assert node.proxy.ask("SELECT id, f_data FROM f_content ORDER BY id, f_data") == [(1, "f_idx")]


@pytest.mark.parametrize(
    "script",
    [
        "ALTER TABLE f RENAME TO g; INSERT INTO g VALUES ('blue'); ALTER TABLE g RENAME TO f",
        "DROP TABLE f; CREATE VIRTUAL TABLE f USING fts5(name, tokenize = porter)",
        "CREATE VIRTUAL TABLE g USING fts5(a, content = ''); INSERT INTO g SELECT * FROM f",
    ],
    ids=range(3),
)
def test_the_sum_follows_a_migration_of_an_index(tmp_path, script):
    node = OnDisk(with_schema(OWN), tmp_path)
    node.proxy.run("INSERT INTO f VALUES ('red'), ('green')")
    node.restart(with_schema(OWN, script))
    node.raise_to(NEWEST.number)
    assert (node.runner.version, node.bugs) == (2, [])
    node.proxy.run("INSERT INTO f VALUES ('red too')")
    node.check()


def test_a_worker_can_search_a_file_that_it_only_reads(tmp_path):
    node = OnDisk(with_schema(EXTERNAL), tmp_path)
    node.proxy.add("red")
    node.checkpoint()
    with closing(
        Tables(node.image() / node.file.relative_to(node.directory), None, is_immutable=True)
    ) as tables:
        tables.begin_query(node.replica.applied)
        assert tables.connection.execute(SEARCH).fetchall() == [("[red]",)]


def test_a_damaged_index_is_found(tmp_path):
    node = OnDisk(with_schema(OWN), tmp_path)
    node.proxy.run("INSERT INTO f VALUES ('raspberry')")
    node.checkpoint()
    node.runner.close()
    node.file.write_bytes(node.file.read_bytes().replace(b"0raspberry", b"0raspbarry"))
    node.start()
    with pytest.raises(UnusableStateError):
        node.runner.verify()


def test_below_level_8_an_index_is_refused_as_before(tmp_path):
    with pytest.raises(LevelError, match="used a virtual table, whose rows cannot be compared"):
        OnDisk(with_schema(OWN), tmp_path, level=7)


@pytest.mark.parametrize(
    "script",
    [
        "CREATE VIRTUAL TABLE temp.g USING fts5(a)",
        "CREATE VIRTUAL TABLE zraft_g USING fts5(a)",
        "CREATE VIRTUAL TABLE g USING fts5vocab(f, row)",
        "CREATE TRIGGER r AFTER INSERT ON f_docsize BEGIN SELECT 1; END",
        "DROP TABLE IF EXISTS f_data",
    ],
)
def test_a_schema_cannot_go_further(script):
    with pytest.raises(ConfigError, match=r"schema\[2\], line 1 used"):
        make_machine(with_schema(OWN, script), "Sql")


@pytest.mark.ci_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_no_misuse_stops_a_node_or_depends_on_its_commits_and_restarts(tmp_path, seed):
    def statement():
        text = " ".join(draws.choices(["red", "green", "blue", "rest"], k=draws.randrange(4)))
        rowid = draws.randrange(1, 6)
        return draws.choice(
            [
                f"REPLACE INTO t (id, name) VALUES ({rowid}, '{text}')",
                f"INSERT OR ROLLBACK INTO t (name) VALUES ('{text}')",
                f"UPDATE t SET name = '{text}' WHERE id = {rowid}",
                f"DELETE FROM {draws.choice('tf')} WHERE rowid = {rowid}",
                f"INSERT INTO f (rowid, name) VALUES ({rowid}, '{text}')",
                f"INSERT INTO f (f, rowid, name) VALUES ('delete', {rowid}, '{text}')",
                f"INSERT INTO f (f) VALUES ('{draws.choice(['optimize', 'rebuild', 'nonsense'])}')",
                "INSERT INTO f (f, rank) VALUES ('integrity-check', 1)",
                f"SELECT snippet(f, 0, '[', ']', '', 2), rank FROM f WHERE f MATCH '{text}*'",
                "SELECT changes(), last_insert_rowid()",
            ]
        )

    draws = random.Random(seed)
    node = OnDisk(with_schema([EXTERNAL, OWN][seed % 2]), tmp_path)
    for number in range(300):
        with suppress(sqlite3.Error, CommandError):
            node.proxy.run_all([statement(), statement()], catch=draws.random() < 0.7)
        with suppress(sqlite3.Error, CommandError):
            node.proxy.run(statement())
        with suppress(sqlite3.Error):
            node.proxy.ask(SEARCH)
        if number % 50 == 0:
            node.restart()
            node.runner.verify()
    node.check()
