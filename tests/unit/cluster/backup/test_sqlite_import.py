"""An ordinary SQLite file becomes a backup with the same rows, and stays as it was."""

import os
import shlex
import shutil
import sqlite3
import sys
from contextlib import closing
from itertools import count

import pytest

from zraft.cli.commands.backup.contents import imported_rows
from zraft.cluster.backup.backups import verify_backup
from zraft.cluster.backup.sqlite.importing import import_sqlite
from zraft.cluster.backup.sqlite.schemas import differences, read_schema
from zraft.config import Machine
from zraft.errors import ForeignDataError, LockedError
from zraft.storage.files import OS_FILES

SHOP = """
    CREATE TABLE "order" (id INTEGER PRIMARY KEY AUTOINCREMENT, sku TEXT UNIQUE, data,
        loud TEXT AS (upper(sku)));
    CREATE TABLE notes (text TEXT, "of order" INTEGER REFERENCES "order");
    CREATE TABLE tags (name TEXT PRIMARY KEY, price REAL) WITHOUT ROWID;
    CREATE INDEX by_text ON notes (text);
    CREATE TRIGGER noted AFTER INSERT ON "order"
        BEGIN INSERT INTO notes VALUES ('new', NEW.id); END;
    CREATE VIEW skus AS SELECT sku FROM "order";
    INSERT INTO tags VALUES ('seed', 1);
"""
ROWS = """
    INSERT INTO "order" VALUES (3, '007', x'00ff'), (9007199254740993, 'äö😀', 1.0), (2e17, 'z', 1);
    DELETE FROM notes WHERE rowid != 2;
    DELETE FROM "order" WHERE sku = 'z';
    UPDATE tags SET name = 'a' || char(0) || 'b';
"""
NUMBERS = count()


class Importer:
    """Makes source files and classes in a directory, and imports the one into the other."""

    def __init__(self, directory):
        self.directory = directory
        (directory / "source ?#%").mkdir()
        self.path = directory / "source ?#%/app.sqlite"

    def write(self, script):
        with closing(sqlite3.connect(self.path)) as source:
            source.executescript(script)

    def run(self, *scripts, progress=lambda _: None):
        module = f"imported_{next(NUMBERS)}"
        (self.directory / f"{module}.py").write_text(
            "from tests.support.databases import Sql\n"
            f"class App(Sql):\n    schema = {dict(enumerate(scripts, 1))!r}\n"
        )
        scratch = self.directory / f"scratch-{module}"
        scratch.mkdir()
        machine = Machine(objects=f"{module}:App", directory=str(self.directory))
        return import_sqlite(self.path, machine, scratch, progress)

    def tables(self, imported):
        """Check the backup's digest, pages and sum; return a connection to its tables."""
        extracted = imported.backup.path.parent / "extracted"
        verify_backup(imported.backup.path, extract=extracted)
        return closing(sqlite3.connect(extracted / "App/tables.sqlite"))

    def files(self):
        found = self.path.parent.iterdir()
        return {path.name: (path.read_bytes(), path.stat().st_mtime_ns) for path in found}


@pytest.fixture
def importer(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "path", [*sys.path])
    monkeypatch.setattr(sys, "path_importer_cache", {})
    return Importer(tmp_path)


def content(sqlite):
    selects = [
        'rowid, * FROM "order"',
        "rowid, * FROM notes",
        "* FROM tags",
        "* FROM sqlite_sequence",
    ]
    return repr([sqlite.execute(f"SELECT {select}").fetchall() for select in selects])


@pytest.mark.slow
@pytest.mark.parametrize(
    "pragma",
    [
        "page_size = 512",
        "page_size = 65536",
        "encoding = 'UTF-16le'",
        "encoding = 'UTF-16be'",
        "auto_vacuum = FULL",
        "journal_mode = WAL",
    ],
)
def test_rows_rowids_and_counters_arrive_and_no_trigger_fires(importer, pragma):
    importer.write(f"PRAGMA {pragma}; {SHOP} {ROWS} ANALYZE; PRAGMA user_version = 77")
    before = importer.files()
    imported = importer.run(SHOP)
    assert importer.files() == before
    assert (imported.rows, imported.differences) == ({"order": 2, "notes": 1, "tags": 1}, [])
    assert imported_rows(imported).startswith("4 rows in 3 tables of ")
    with importer.tables(imported) as tables, closing(sqlite3.connect(importer.path)) as source:
        assert content(tables) == content(source)
        assert differences(read_schema(tables), read_schema(source)) == []
        assert tables.execute("PRAGMA page_size").fetchall() == [(4096,)]


@pytest.mark.parametrize("journal", ["WAL", "DELETE"])
def test_the_files_of_a_crash_give_what_was_committed_and_stay_as_they_are(importer, journal):
    live = importer.directory / "live"
    live.mkdir()
    with closing(sqlite3.connect(live / "app.sqlite", isolation_level=None)) as writer:
        writer.executescript(
            f"PRAGMA journal_mode = {journal}; PRAGMA cache_size = 1; {SHOP} {ROWS}"
        )
        committed = content(writer)
        writer.execute("BEGIN")
        writer.execute("DELETE FROM tags")
        writer.execute('UPDATE "order" SET data = zeroblob(500000)')  # this spills into the file
        shutil.copytree(live, importer.path.parent, dirs_exist_ok=True)
    before = importer.files()
    assert len(before) > 1
    importer.path.parent.chmod(0o500)
    link = importer.directory / "link.sqlite"
    link.symlink_to(importer.path)
    real, importer.path = importer.path, link
    try:
        imported = importer.run(SHOP)
    finally:
        importer.path = real
        real.parent.chmod(0o700)
    assert importer.files() == before
    with importer.tables(imported) as tables:
        assert content(tables) == committed


def test_a_counter_continues_as_in_sqlite_if_it_has_several_rows(importer):
    importer.write(
        f"""{SHOP}
        INSERT INTO "order" (id) VALUES (5000);
        DELETE FROM notes;
        DELETE FROM "order";
        INSERT OR REPLACE INTO sqlite_sequence VALUES ('order', 1000), ('ORDER', 9000);
        """
    )
    insert = 'INSERT INTO "order" DEFAULT VALUES'
    with importer.tables(importer.run(SHOP)) as tables:
        assert tables.execute("SELECT * FROM sqlite_sequence").fetchall() == [("order", 5000)]
    with closing(sqlite3.connect(importer.path)) as source:
        assert source.execute(insert).lastrowid == 5001


@pytest.mark.parametrize("during", ["checking", "packing"])
def test_a_write_during_the_import_is_noticed(importer, during):
    importer.write(f"PRAGMA journal_mode = WAL; {SHOP}")
    with closing(sqlite3.connect(importer.path, isolation_level=None)) as writer:

        def write(step):
            if step.startswith(during):
                writer.execute("DELETE FROM tags")

        with pytest.raises(LockedError, match="changed while it was read"):
            importer.run(SHOP, progress=write)


@pytest.mark.thorough
def test_a_text_that_is_not_utf8_keeps_its_bytes_and_a_repeat_has_the_same_digest(importer):
    schema = "CREATE TABLE t (x TEXT)"
    importer.write(f"{schema}; INSERT INTO t VALUES (CAST(x'e4' AS TEXT))")
    imported = importer.run(schema)
    with importer.tables(imported) as tables:
        assert tables.execute("SELECT typeof(x), hex(x) FROM t").fetchall() == [("text", "E4")]
    assert importer.run(schema).backup.meta.digest == imported.backup.meta.digest


@pytest.mark.slow
def test_tables_that_were_extracted_from_a_backup_go_in_again(importer):
    importer.write(SHOP + ROWS)
    with importer.tables(importer.run(SHOP)) as first:
        expected = content(first)
        importer.path.unlink()
        first.execute("VACUUM INTO ?", (str(importer.path),))
    with importer.tables(importer.run(SHOP)) as second:
        assert content(second) == expected


def test_extracted_names_are_synced_before_and_after_they_appear(importer, tmp_path, monkeypatch):
    importer.write(SHOP)
    path, target, synced = importer.run(SHOP).backup.path, tmp_path / "extracted", set()
    monkeypatch.setattr(
        OS_FILES, "fsync", lambda fd: synced.add((os.fstat(fd).st_ino, target.exists()))
    )
    verify_backup(path, extract=target)
    for directory, is_after in ((target / "App", False), (target, False), (tmp_path, True)):
        assert (directory.stat().st_ino, is_after) in synced


@pytest.mark.parametrize("journal", ["wal", "delete"])
def test_an_extracted_file_has_the_applications_header_and_nothing_of_zraft(importer, journal):
    header = {"user_version": 37, "application_id": -1234, "journal_mode": journal}
    pragmas = "".join(f"PRAGMA {name} = {value};" for name, value in header.items())
    importer.write(pragmas + SHOP + ROWS)
    imported = importer.run(SHOP)
    with importer.tables(imported) as tables:
        assert {name: tables.execute(f"PRAGMA {name}").fetchone()[0] for name in header} == header
        tables.execute('INSERT INTO "order" DEFAULT VALUES')
        assert tables.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
    (path,) = imported.backup.path.parent.glob("extracted/App/*")
    assert b"zraft_" not in path.read_bytes()


def test_the_header_of_a_file_that_0_8_0_extracted_is_not_taken_for_the_applications(importer):
    importer.write(f"{SHOP} CREATE TABLE zraft_sum (id, value); PRAGMA application_id = 99")
    with importer.tables(importer.run(SHOP)) as tables:
        assert tables.execute("PRAGMA application_id").fetchall() == [(0,)]


def test_the_advice_for_what_no_class_can_have_leads_to_an_import(importer):
    importer.write("""
        CREATE TABLE notes (body, _rowid_);
        CREATE TABLE zraft_mine (a);
        CREATE VIRTUAL TABLE "it's" USING fts4(body);
        CREATE VIRTUAL TABLE boxes USING rtree(id, low, high);
        CREATE VIRTUAL TABLE kept USING fts5(body);
        CREATE TRIGGER indexed AFTER INSERT ON notes BEGIN INSERT INTO "it's" VALUES (1); END;
        INSERT INTO notes VALUES ('pears', 1);
    """)
    with pytest.raises(ForeignDataError) as refused:
        importer.run("CREATE TABLE notes (body)")
    edits = [step for step in refused.value.try_ if step.startswith("sqlite3 copy.sqlite '")]
    importer.write(";".join(shlex.split(edit)[2] for edit in edits))
    rebuild = 'rebuild the table "notes" with another name for its column _rowid_'
    assert rebuild in refused.value.try_
    importer.write("""
        CREATE TABLE new AS SELECT body, _rowid_ AS number FROM notes;
        DROP TABLE notes;
        ALTER TABLE new RENAME TO notes;
    """)
    with closing(sqlite3.connect(importer.path)) as copy:
        schema = ";".join(sql for (sql,) in copy.execute("SELECT sql FROM sqlite_master") if sql)
    assert importer.run(schema).rows == {"notes": 1, "my_zraft_mine": 0, "kept": 0}


@pytest.mark.filterwarnings("ignore:.*will fail")
@pytest.mark.parametrize("parent", ["gone", "p (name)"])
def test_a_wrong_foreign_key_is_blamed_on_the_schema_and_not_on_the_rows(importer, parent):
    schema = "CREATE TABLE p (name); CREATE TABLE t (a {})"
    importer.write(f"{schema.format(f'REFERENCES {parent}')}; INSERT INTO t VALUES (1)")
    with pytest.raises(ForeignDataError) as refused:
        importer.run(schema.format(f"REFERENCES {parent}"))
    assert refused.value.try_[0].startswith("in the class's schema")
    assert importer.run(schema.format("")).rows == {"p": 0, "t": 1}


@pytest.mark.parametrize(
    ("encoding", "options"),
    [("UTF-8", ""), ("UTF-8", ", content = ''"), ("UTF-16", ", content = search_log")],
)
def test_a_full_text_index_arrives(importer, encoding, options):
    schema = f"""
        CREATE TABLE search_log (body);
        CREATE VIRTUAL TABLE search USING fts5(body{options});
    """
    importer.write(f"""
        PRAGMA encoding = '{encoding}'; {schema}
        INSERT INTO search_log (rowid, body) VALUES (4, 'grüne Äpfel'), (9, 'pears');
        INSERT INTO search (rowid, body) SELECT rowid, body FROM search_log;
    """)
    imported = importer.run(schema)
    assert imported.rows == {"search_log": 2, "search": 2}
    assert imported_rows(imported).startswith("1 full-text index and 2 rows in 1 table of ")
    with importer.tables(imported) as tables:
        assert tables.execute("SELECT rowid FROM search('äpfel')").fetchall() == [(4,)]
        tables.execute("INSERT INTO search (search) VALUES ('integrity-check')")


def test_the_file_is_compared_with_the_newest_version(importer):
    importer.write("CREATE TABLE t (b, a); INSERT INTO t VALUES (2, 1)")
    imported = importer.run("CREATE TABLE t (a)", "ALTER TABLE t ADD b DEFAULT 5")
    assert imported.differences == [
        "column t.b: the file has `b`, the class has `b DEFAULT 5`",
        "table t has its columns in another order",
    ]
    with importer.tables(imported) as tables:
        assert tables.execute("SELECT a, b FROM t").fetchall() == [(1, 2)]


@pytest.mark.parametrize(
    ("of_file", "of_class", "why"),
    [
        (
            "CREATE TABLE t (a, b); CREATE TABLE zraft_u (x); CREATE INDEX i ON t (a)",
            "CREATE TABLE t (a, c)",
            (
                "column t.b is only in the file\ncolumn t.c is only in the class\n"
                "table zraft_u is only in the file\n(allowed) index i is only in the file"
            ),
        ),
        (
            "CREATE TABLE t (a); INSERT INTO t VALUES (1), (1)",
            "CREATE TABLE t (a UNIQUE ON CONFLICT REPLACE)",
            "UNIQUE constraint failed: t.a",
        ),
        (
            (
                "CREATE TABLE p (id INTEGER PRIMARY KEY); CREATE TABLE t (p REFERENCES p);"
                " INSERT INTO t VALUES (NULL), (4), (5)"
            ),
            "CREATE TABLE p (id INTEGER PRIMARY KEY); CREATE TABLE t (p REFERENCES p)",
            "rows of t without their row in p: 2, the first with rowid 2",
        ),
        (
            "CREATE TABLE t (a); INSERT INTO t (rowid) VALUES (9223372036854775807)",
            "CREATE TABLE t (a)",
            "it has the rowid 2**63 - 1, so SQLite cannot count on",
        ),
    ],
)
def test_a_file_that_does_not_fit_is_refused_with_each_reason(importer, of_file, of_class, why):
    importer.write(of_file)
    with pytest.raises(ForeignDataError) as refused:
        importer.run(of_class)
    assert refused.value.why == why


@pytest.mark.parametrize(
    "damage", [lambda data: data[:-4096], lambda data: data[:-4096] + bytes(4096)]
)
def test_a_damaged_file_is_refused(importer, damage):
    schema = "CREATE TABLE t (a)"
    importer.write(f"{schema}; INSERT INTO t SELECT zeroblob(3000) FROM json_each('[1, 2, 3]')")
    importer.path.write_bytes(damage(importer.path.read_bytes()))
    with pytest.raises(ForeignDataError) as refused:
        importer.run(schema)
    assert ".recover" in refused.value.try_[0]


def compared(of_file, of_class):
    schemas = []
    for script in (of_file, of_class):
        with closing(sqlite3.connect(":memory:")) as sqlite:
            sqlite.executescript(script)
            schemas.append(read_schema(sqlite))
    return [difference.is_fatal for difference in differences(*schemas)]


@pytest.mark.parametrize(
    ("of_file", "of_class", "are_fatal"),
    [
        ('T ([a] int, -- it\'s (\r\n "b,c" Text)', "t (A INT, `b,c` TEXT /* , */)", []),
        ("t (a DEFAULT 'x')", "t (a DEFAULT 'X')", [False]),
        ("t (a VARCHAR(9), b DECIMAL(9, 2))", "t (a TEXT, b DECIMAL(9,2))", [False]),
        ("t (a, b, UNIQUE (a, b))", "t (a, b, CHECK (a > 0))", [False, False]),
        ("t (a TEXT)", "t (a INTEGER)", [True]),
        ("t (a INTEGER)", "t (a REAL)", [True]),
        ("t (a, b)", "t (a, b AS (a))", [True]),
        ("t (a INT PRIMARY KEY)", "t (a INTEGER PRIMARY KEY)", [True, False]),
        ("t (a PRIMARY KEY)", "t (a PRIMARY KEY) WITHOUT ROWID", [True, False]),
    ],
)
def test_only_a_difference_that_changes_values_is_fatal(of_file, of_class, are_fatal):
    assert compared(f"CREATE TABLE {of_file}", f"CREATE TABLE {of_class}") == are_fatal


def test_a_virtual_table_is_one_difference():
    search = "CREATE VIRTUAL TABLE search USING fts5(body{})"
    assert compared(search.format(""), "") == [True]
    assert compared(search.format(""), search.format(", tokenize = porter")) == [True]
