"""An export has no bytes of deleted rows, and all of the others."""

import random
from contextlib import closing

import apsw
import pytest

from tests.unit.sqlite.admin.test_files_in_and_out import Report, exported
from zraft.sqlite.admin.catalog import database_in
from zraft.sqlite.admin.exporting import export_file
from zraft.sqlite.admin.scrubbing import scrub

TABLES = """
    CREATE TABLE a (k INTEGER PRIMARY KEY, v);
    CREATE TABLE b (k, v COLLATE backwards, PRIMARY KEY (v, k)) WITHOUT ROWID;
    CREATE INDEX a_v ON a (v);
"""
ROWS = "SELECT * FROM a; SELECT * FROM b; PRAGMA integrity_check"


def opened(path):
    db = apsw.Connection(str(path))
    db.create_collation("backwards", lambda a, b: (a < b) - (a > b))
    db.pragma("synchronous", "off")
    return closing(db)


@pytest.mark.parametrize("seed", range(8))
def test_two_files_that_differ_only_in_their_deleted_rows_become_the_same(tmp_path, seed):
    page_size = [512, 1024, 4096, 65536][seed % 4]
    files = [tmp_path / "x.db", tmp_path / "y.db"]
    for path in files:
        chance = random.Random(seed)
        with opened(path) as db:
            db.execute(f"PRAGMA page_size = {page_size}; PRAGMA auto_vacuum = {seed // 4 * 2}")
            db.execute(f"{TABLES} BEGIN")
            for _ in range(1500):
                table, key = chance.choice("ab"), chance.randrange(-150, 150) * 2**seed**2
                length = chance.choice([0, 8, 8, 40, page_size // 4, page_size * 2])
                text = chance.choice([path.stem, "k"]) * chance.randint(length // 2, length + 4)
                db.execute(f"DELETE FROM {table} WHERE k = ?", (key,))
                db.execute(f"INSERT INTO {table} VALUES (?, ?)", (key, text))
            db.execute("DELETE FROM a WHERE v > 'l'; DELETE FROM b WHERE +v < 'l'; COMMIT")
            rows = db.execute(ROWS).fetchall()
        assert path.stem.encode() * 50 in path.read_bytes()
        assert scrub(path) is None
        with opened(path) as db:
            assert db.execute(ROWS).fetchall() == rows
    assert files[0].read_bytes() == files[1].read_bytes()


def test_an_export_lacks_deleted_and_overwritten_values(site, tmp_path):
    site.connect().executescript("""
        PRAGMA secure_delete = OFF;
        INSERT INTO t VALUES ('a secret row'), (1), ('a secret value'), (2);
        INSERT INTO t VALUES (printf('%.*c', 20000, '.') || 'secret' || printf('%.*c', 9000, '.'));
        DELETE FROM t WHERE rowid IN (2, 6);
        UPDATE t SET v = 3 WHERE rowid = 4;
    """)
    assert site.connect().serialize().count(b"secret") == 3
    assert b"secret" not in exported(site.process(), tmp_path / "out.db").read_bytes()


def test_a_damaged_database_is_exported_as_it_is_with_a_warning(site, tmp_path):
    site.connect().executescript("""
        CREATE TABLE lost AS SELECT 'worth a rescue';
        PRAGMA writable_schema = ON;
        DELETE FROM sqlite_master WHERE name = 'lost';
    """)
    report, path = Report(), tmp_path / "out.db"
    export_file(database_in(site.process(), "db"), path, report, may_replace=False)
    assert b"worth a rescue" in path.read_bytes()
    assert ["keeps deleted rows" in warning for warning in report.warnings] == [True]
