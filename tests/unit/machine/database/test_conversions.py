"""Which migrations convert rows."""

import pytest

from zraft.machine.database.conversions import last_conversion

OLD = "CREATE TABLE t (a, c); CREATE TABLE n (x); ALTER TABLE n RENAME TO unused"


@pytest.mark.parametrize(
    "script",
    [
        "UPDATE t SET a = a * 100",
        '\ufeff-- cents\r\nupdate or ignore main."T" as x set [a]=100*a',
        "WITH rate(r) AS (SELECT 100) UPDATE t SET a = a * r FROM rate",
        "ALTER TABLE t ADD b; UPDATE t SET b = a IS DISTINCT FROM 1, a = 0",
        "ALTER TABLE t ADD b; UPDATE t SET (b, a) = (a, 0)",
        "ALTER TABLE other ADD a; UPDATE t SET a = a * 100",
        "CREATE TABLE IF NOT EXISTS t (a); UPDATE t SET a = a * 100",
        "INSERT INTO t SELECT * FROM t WHERE true ON CONFLICT DO UPDATE SET a = a * 100",
        "REPLACE INTO t SELECT id, a * 100 FROM t",
        "INSERT OR REPLACE INTO t SELECT id, a * 100 FROM t",
        "CREATE TABLE n AS SELECT a * 100 a FROM t; DROP TABLE t; ALTER TABLE n RENAME TO t",
        "ALTER TABLE t RENAME TO old; CREATE TABLE t (a); INSERT INTO t SELECT a * 100 FROM old",
        "ALTER TABLE t RENAME a TO old; ALTER TABLE t ADD a; UPDATE t SET a = old * 100",
        "ALTER TABLE t DROP COLUMN a; ALTER TABLE t ADD a; UPDATE t SET a = saved * 100",
        "ALTER TABLE t ADD b; UPDATE t SET b=a; ALTER TABLE t DROP a; ALTER TABLE t RENAME b TO a",
        "ALTER TABLE t DROP a; ALTER TABLE t RENAME COLUMN c TO a",
        "ALTER TABLE t RENAME a TO x; ALTER TABLE t RENAME c TO a; ALTER TABLE t RENAME x TO c",
        "DROP TABLE t; ALTER TABLE unused RENAME TO t",
        "CREATE TABLE n AS SELECT a FROM t; DELETE FROM t; INSERT INTO t SELECT a * 100, 0 FROM n",
        "CREATE TABLE IF NOT EXISTS unused (x); UPDATE unused SET x = x * 100",
        "CREATE TABLE n AS SELECT a FROM t; INSERT INTO t SELECT -a, 1 FROM n; DELETE FROM t",
        "CREATE TRIGGER x AFTER INSERT ON t BEGIN UPDATE t SET a = a * 100; END",
        "DROP TRIGGER x",
        "DROP VIEW v; CREATE VIEW v AS SELECT a * 100 FROM t",
        "DROP TABLE t; CREATE TABLE t (a)",
        "ALTER TABLE t RENAME a TO old; ALTER TABLE t ADD a",
        "INSERT INTO t VALUES (1, 2)",
        "DELETE FROM t WHERE a > 100",
    ],
)
def test_these_convert(script):
    assert last_conversion({1: OLD, 2: script}, 1) == 2


@pytest.mark.parametrize(
    "script",
    [
        "",
        "CREATE UNIQUE INDEX i ON t (a); DROP INDEX j",
        "CREATE VIEW v AS SELECT a FROM t; ANALYZE",
        "CREATE TABLE n (x); INSERT INTO n VALUES ('UPDATE t SET a = 1') -- UPDATE t SET a = 1",
        'ALTER TABLE t ADD COLUMN "b" INT; UPDATE T SET B = iif(1, a = 1, 0) WHERE a = 1',
        "ALTER TABLE t ADD b; ALTER TABLE t ADD c; UPDATE t SET (b, c) = (SELECT 1, a = 2)",
        "ALTER TABLE t ADD b REFERENCES p ON UPDATE SET NULL",
        "CREATE TABLE n AS SELECT sum(a) s FROM t; UPDATE n SET s = 0",
        "ALTER TABLE t ADD ignore INT; ALTER TABLE t ADD rename; UPDATE t SET ignore = 0",
        "CREATE TABLE IF NOT EXISTS n (s); REPLACE INTO n SELECT a FROM t; UPDATE n SET s = 0",
        "CREATE VIRTUAL TABLE f USING fts5(a); DELETE FROM f; REPLACE INTO f SELECT a FROM t",
        "WITH one AS (SELECT 1) SELECT * FROM one; /* no end",
    ],
)
def test_these_do_not(script):
    assert last_conversion({1: OLD, 2: script}, 1) == 0


def test_the_due_scripts_count_as_one():
    backfill = {2: "ALTER TABLE t ADD b", 3: "UPDATE t SET b = 1", 4: "CREATE INDEX i ON t (b)"}
    assert [last_conversion(backfill, version) for version in (1, 2, 3)] == [0, 3, 0]
    move = {1: OLD, 2: "CREATE TABLE n AS SELECT * FROM t", 3: "DROP TABLE t"}
    assert [last_conversion(move, version) for version in (1, 2)] == [3, 3]


def test_a_table_may_be_named_column():
    old = "CREATE TABLE column (a)"
    assert last_conversion({1: old, 2: "ALTER TABLE column ADD b"}, 1) == 0
    assert last_conversion({1: old, 2: "UPDATE column SET a = 2 * a"}, 1) == 2


def test_a_due_script_that_cannot_be_read_counts_as_converting():
    scripts = {1: OLD, 2: "ALTER TABLE", 3: "CREATE INDEX i ON t (a)"}
    assert (last_conversion(scripts, 1), last_conversion(scripts, 2)) == (2, 0)
