"""`zraft sqlite undo`. The reference is a database in which the mistake was never made."""

import random
import sqlite3
from contextlib import closing, suppress

import apsw.fts5
import pytest

from tests.support.sqlite_bench import KEYS, lose_reply, one
from tests.unit.sqlite.admin.test_files_in_and_out import Report, exported, imported, make
from zraft import clock
from zraft.errors import Conflict, LockBusy, NotFound, OutcomeUnknown
from zraft.inputs.times import format_time
from zraft.sqlite import connect
from zraft.sqlite.admin.catalog import database_in, drop
from zraft.sqlite.admin.undo.reversal import Reversal
from zraft.sqlite.store.layout import decode_stamp


def as_the_program(db):
    db.create_collation("backwards", lambda a, b: (a < b) - (a > b))
    db.create_function("twice", 1, lambda v: v and v * 2, deterministic=True)
    db.execute("PRAGMA foreign_keys = ON")
    return db


class App:
    """Commits to the database "db", and to `ideal` all but the mistake."""

    def __init__(self, site):
        self.site, self.db = site, as_the_program(site.connect())
        self.ideal = as_the_program(connect(":memory:", isolation_level=None))
        self.natural_keys = []
        self.ideal.execute("CREATE TABLE t AS SELECT 0 AS v")
        site.connections.append(self.ideal)

    def commit(self, script):
        for db in self.db, self.ideal:
            db.executescript(f"BEGIN; {script}; COMMIT")

    def err(self, script):
        self.db.executescript(f"BEGIN; {script}; COMMIT")
        self.time_us = decode_stamp(self.site.kv.entry(KEYS.stamp).item, self.site.head()).time_us

    def play(self, setup, mistake, later):
        self.commit(setup)
        self.err(mistake)
        if later:
            self.commit(later)

    def reversal(self, process=None):
        database = database_in(process or self.site.process(), "db")
        return closing(Reversal(database, self.time_us, Report(), 1, self.natural_keys))

    def undo(self, process=None):
        with self.reversal(process) as reversal:
            reversal.apply()

    def refusal(self):
        head = self.site.head()
        with pytest.raises(Conflict) as caught:
            self.undo()
        assert (self.site.head(), self.site.turns()) == (head, [])
        assert f"export db good.db --before {format_time(self.time_us)}" in caught.value.try_[0]
        assert f"--from DEST --before {format_time(self.time_us)}" in caught.value.try_[-1]
        return caught.value.why

    def check(self, *queries):
        assert one(as_the_program(self.site.connect()), "PRAGMA integrity_check") == "ok"
        tables = "SELECT name FROM pragma_table_list WHERE type IN ('table', 'virtual')"
        names = [name.replace('"', '""') for (name,) in self.ideal.execute(tables)]
        everything = [f'SELECT * FROM "{name}"' for name in names if not name.startswith("sqlite")]
        for query in (*everything, *queries):
            got, wanted = (sorted(map(repr, db.execute(query))) for db in (self.db, self.ideal))
            assert got == wanted, query


@pytest.fixture
def app(site):
    return App(site)


def table(columns, options=""):
    rows = "INSERT INTO a (k, v, w) VALUES (1, 'x', 10), (2, 'y', 20), (3, 'z', 30)"
    return f"CREATE TABLE a ({columns}) {options}; {rows};"


KEYED = table("k INTEGER PRIMARY KEY, v, w")
NAMES = "ALTER TABLE a ADD name; UPDATE a SET name = 'row ' || k;"  # so that an edit is no new row
NAMED = KEYED + NAMES
UNIQUE = table("k INTEGER PRIMARY KEY, v UNIQUE ON CONFLICT REPLACE, w")
KEYLESS = table("k, v, w")
MIXED = "DELETE FROM a WHERE k = 2; UPDATE a SET v = 'X' WHERE k = 1; INSERT INTO a (k) VALUES (7)"
LATER = "INSERT INTO a (k, v, w) VALUES (9, 'later', 90)"
FAMILY = f"""{KEYED} CREATE TABLE c (n PRIMARY KEY, k REFERENCES A ON DELETE CASCADE) WITHOUT ROWID;
    INSERT INTO c VALUES ('one', 1), ('two', 2);"""
AUDITED = f"""{FAMILY} CREATE TABLE log (what);
    CREATE TRIGGER added AFTER INSERT ON a BEGIN INSERT INTO log VALUES (new.k); END;
    CREATE TRIGGER gone AFTER DELETE ON a BEGIN INSERT INTO log VALUES (-old.k); END;"""
COLLATED = f"{KEYED} CREATE INDEX sorted ON a (v COLLATE backwards);"
CHECKED = table("k INTEGER PRIMARY KEY, v, w CHECK (twice(w) < 999)")

UNDONE = {
    "integer key": (KEYED, MIXED, LATER),
    "no key": (KEYLESS + "INSERT INTO a SELECT * FROM a", MIXED, LATER),
    "without rowid": (table("k, v, w, PRIMARY KEY (k DESC)", "WITHOUT ROWID"), MIXED, LATER),
    "null in a key": (table("k, v, w, PRIMARY KEY (v, k)"), MIXED, LATER),
    "strict": (table("k INT PRIMARY KEY, v TEXT, w REAL", "STRICT"), MIXED, LATER),
    "generated": (
        table("k INTEGER PRIMARY KEY, g AS (v) STORED, v, h AS (w + 1), w"),
        MIXED,
        LATER,
    ),
    "odd names": (
        'CREATE TABLE "a ""b" (rowid, "or der", "\'"); INSERT INTO "a ""b" VALUES (5, 1, 2)',
        'UPDATE "a ""b" SET rowid = 0, "\'" = NULL',
        "",
    ),
    "a key whose rowid was reused": (table("k TEXT PRIMARY KEY, v, w"), "DELETE FROM a", LATER),
    "autoincrement": (
        table("k INTEGER PRIMARY KEY AUTOINCREMENT, v, w"),
        "DELETE FROM a",
        "INSERT INTO a (v) VALUES ('later')",
    ),
    "another column since": (NAMED, "UPDATE a SET v = ''", "UPDATE a SET w = 0 WHERE k = 1"),
    "another column since, and a delete": (KEYED, MIXED, "UPDATE a SET w = 0 WHERE k = 1"),
    "case and type": (
        table("k PRIMARY KEY, v COLLATE NOCASE, w"),
        "UPDATE a SET v = upper(v), w = w + 0.0",
        LATER,
    ),
    "the case of a key": (
        table("k, v PRIMARY KEY COLLATE NOCASE, w", "WITHOUT ROWID"),
        "UPDATE a SET v = upper(v)",
        LATER,
    ),
    "swapped unique values": (
        UNIQUE + NAMES,
        "UPDATE a SET v = k; UPDATE a SET v = substr('yzx', k, 1)",
        "UPDATE a SET w = 0 WHERE k < 3",
    ),
    "replace": (table("k PRIMARY KEY, v UNIQUE, w"), "REPLACE INTO a VALUES (1, 'y', 0)", LATER),
    "triggers and cascades": (AUDITED, MIXED, LATER),
    "a parent that is rewritten": (FAMILY, MIXED, "INSERT INTO c VALUES ('later', 1)"),
    "a child with the program's collation": (
        f"{KEYED} CREATE TABLE c (k REFERENCES a, v COLLATE backwards UNIQUE)",
        MIXED,
        "INSERT INTO c VALUES (1, 'later')",
    ),
    "a tree": (
        table("k INTEGER PRIMARY KEY, v, w, up REFERENCES a ON DELETE SET NULL")
        + "UPDATE a SET up = k % 3 + 1",
        MIXED,
        LATER,
    ),
    "a broken view": (f"{KEYED} CREATE VIEW broken AS SELECT twice(v), no FROM a", MIXED, LATER),
    "a later index": (KEYED, MIXED, "CREATE INDEX later ON a (v)"),
    "a collation of another column": (COLLATED, "UPDATE a SET w = 0", LATER),
    "a collation without an index": (table("k PRIMARY KEY, v COLLATE backwards, w"), MIXED, LATER),
    "a collation of another table": (
        KEYED + "CREATE TABLE b (k PRIMARY KEY COLLATE backwards) WITHOUT ROWID",
        MIXED,
        "INSERT INTO b VALUES ('later')",
    ),
    "a table named like one of SQLite": (KEYED + "CREATE TABLE dbstat (x)", MIXED, LATER),
    "a large commit": (
        KEYED + "UPDATE a SET w = zeroblob(300000)",
        "UPDATE a SET w = w || 1",
        LATER,
    ),
    "a large commit into free pages": (
        KEYED + "CREATE TABLE old AS SELECT zeroblob(2000000); DROP TABLE old",
        "UPDATE a SET w = zeroblob(300000)",
        LATER,
    ),
    "two tables that swap names": (
        'CREATE TABLE "a" (v); CREATE TABLE "b" (v); INSERT INTO a VALUES (1)',
        "ALTER TABLE a RENAME TO x; ALTER TABLE b RENAME TO a; ALTER TABLE x RENAME TO b",
        "",
    ),
}


@pytest.mark.parametrize("name", UNDONE)
def test_the_database_becomes_as_if_the_commit_had_not_happened_and_only_once(app, name):
    app.play(*UNDONE[name])
    app.undo()
    app.check()
    assert "a later commit has" in app.refusal()


REFUSED = {
    'table "a", row k = 3: a later commit has added a row': (
        KEYED,
        "DELETE FROM a WHERE k = 3",
        "INSERT INTO a (v) VALUES ('new')",
    ),
    "row rowid = 1: a later commit has added a row": (KEYLESS, "DELETE FROM a", LATER),
    "row k = 1: a later commit has changed it": (KEYED, MIXED, "UPDATE a SET v = 5 WHERE k = 1"),
    "row k = 7: a later commit has changed it": (KEYED, MIXED, "UPDATE a SET w = 5 WHERE k = 7"),
    "row k = 1: a later commit has deleted it": (KEYED, MIXED, "DELETE FROM a WHERE k = 1"),
    "row k = 2: a later commit has deleted it": (
        KEYED,
        "UPDATE a SET v = NULL",
        "DELETE FROM a WHERE k = 2",
    ),
    "row rowid = 3: a later commit has changed it": (
        KEYLESS,
        "UPDATE a SET w = 0",
        "DELETE FROM a WHERE k = 3; INSERT INTO a VALUES (4, 'another', 0)",
    ),
    "row k = 2: it clashes with a later commit (UNIQUE constraint failed: a.v)": (
        UNIQUE,
        "DELETE FROM a",
        "INSERT INTO a VALUES (9, 'y', 0)",
    ),
    "row k = 3: it clashes with a later commit (CHECK": (
        table("k INTEGER PRIMARY KEY AUTOINCREMENT, v, w, u DEFAULT 99 CHECK (w < u)"),
        "UPDATE a SET w = 0",
        "UPDATE a SET u = 25",
    ),
    'only your program can change the table "a": unknown function: twice': (CHECKED, MIXED, ""),
    """table "c", row n = 'two': its foreign key would refer to a missing row of "a\"""": (
        FAMILY,
        "DELETE FROM c",
        "DELETE FROM a WHERE k = 2",
    ),
    "row n = 'later': its foreign key": (FAMILY, MIXED, "INSERT INTO c VALUES ('later', 7)"),
    "row rowid = 1: its foreign key": (
        table("k PRIMARY KEY, v, w, UNIQUE (v, w)")
        + "CREATE TABLE c (x, y, FOREIGN KEY (x, y) REFERENCES a (v, w))",
        "UPDATE a SET w = 0",
        "INSERT INTO c VALUES ('x', 0)",
    ),
    'the commit has changed the schema: the table "a"': (KEYED, "DROP TABLE a", ""),
    "the commit has changed the user_version": (KEYED, f"{MIXED}; PRAGMA user_version = 2", ""),
    'later commit has changed the schema: the table "a"': (KEYED, MIXED, "ALTER TABLE a ADD u"),
    'later commit has changed the schema: the trigger "x"': (
        KEYED,
        MIXED,
        "CREATE TRIGGER x INSERT ON a BEGIN SELECT 1; END",
    ),
    'only your program can change the table "a": no such collation': (COLLATED, MIXED, ""),
    'only your program can change the table "a": unknown function': (
        KEYED + "CREATE INDEX doubled ON a (twice(k))",
        "DELETE FROM a",
        "",
    ),
    'table "b": no such collation': (
        "CREATE TABLE b (k PRIMARY KEY COLLATE backwards) WITHOUT ROWID",
        "INSERT INTO b VALUES ('x')",
        "",
    ),
    "changed no row": (KEYED + "CREATE INDEX i ON a (v)", "ANALYZE", ""),
}


@pytest.mark.parametrize("reason", REFUSED)
def test_a_refusal_changes_nothing_and_says_why(app, reason):
    setup, mistake, later = REFUSED[reason]
    app.play(setup, mistake, "")
    app.db.executescript(later)
    assert reason in app.refusal()


def test_rowids_and_counters_come_back(app):
    setup = (
        table("k TEXT PRIMARY KEY, v, w") + "CREATE TABLE b (k INTEGER PRIMARY KEY AUTOINCREMENT);"
    )
    app.commit(f"{setup} DELETE FROM a WHERE k = 1; INSERT INTO b VALUES (1), (8)")
    app.commit("DELETE FROM b WHERE k = 8")
    app.err("DELETE FROM a; DELETE FROM b; DELETE FROM sqlite_sequence")
    app.undo()
    app.check("SELECT rowid, k FROM a", "SELECT * FROM sqlite_sequence")
    app.err("INSERT INTO b VALUES (20)")
    app.undo()
    assert one(app.db, "SELECT seq FROM sqlite_sequence") == 20  # somebody may have seen that id


def test_a_row_that_had_no_parent_before_the_commit_comes_back(app):
    for db in app.db, app.ideal:
        db.execute("PRAGMA foreign_keys = OFF")
    app.play(FAMILY + "INSERT INTO c VALUES ('orphan', 99)", "DELETE FROM c", LATER)
    app.undo()
    app.check()


def indexed(using, remove="DELETE FROM f WHERE rowid = old.k", when=""):
    add = "INSERT INTO f (rowid, v) VALUES (new.k, new.v)"
    return f"""CREATE TABLE a (k INTEGER PRIMARY KEY, v, w); CREATE VIRTUAL TABLE f USING {using};
        CREATE TRIGGER added AFTER INSERT ON a {when} BEGIN {add}; END;
        CREATE TRIGGER gone BEFORE DELETE ON a BEGIN {remove}; END;
        CREATE TRIGGER changing BEFORE UPDATE ON a BEGIN {remove}; END;
        CREATE TRIGGER changed AFTER UPDATE ON a BEGIN {add}; END;
        INSERT INTO a VALUES (1, 'red fox', 1), (2, 'red hen', 1), (3, 'old hen', 0);"""


FORGET = "INSERT INTO f (f, rowid, v) VALUES ('delete', old.k, old.v)"
EXTERNAL = "fts5(v, content='a', content_rowid='k')"
INDEXES = {
    "own content": indexed("fts5(v)"),
    "external content": indexed(EXTERNAL, FORGET),
    "comments": indexed("/* rtree */ fts5(v, -- content='a',\n prefix='2')"),
    "fts4": indexed("fts4(v)"),
    "fts4 with external content": indexed('fts4(v, content="a")'),
    "no content": indexed("fts5(v, content='')", FORGET),
    "some rows": indexed(EXTERNAL, FORGET, "WHEN new.w"),
}
SEARCHES = [f"SELECT rowid FROM f WHERE f MATCH '{word}'" for word in "red hen x later".split()]


@pytest.mark.parametrize("later", ["", LATER])
@pytest.mark.parametrize("name", INDEXES)
def test_a_full_text_index_stays_right(app, name, later):
    app.play(INDEXES[name], MIXED, later)
    assert app.db.execute(SEARCHES[2]).fetchall() == [(1,)]
    if later and name in {"no content", "some rows"}:
        assert 'has changed the table "f" or its rows too' in app.refusal()
        return
    app.undo()
    app.check(*SEARCHES)
    app.commit("UPDATE a SET v = 'later hen' WHERE k = 2")
    app.check(*SEARCHES)


@pytest.mark.parametrize("later", [LATER, "UPDATE a SET v = 'later' WHERE k = 1"])
@pytest.mark.parametrize("name", ["own content", "external content", "fts4"])
def test_a_commit_that_has_only_indexed_the_same_texts_again_is_undone(app, name, later):
    app.play(INDEXES[name] + NAMES, "UPDATE a SET w = 5", later)
    app.undo()
    app.check(*SEARCHES)


def test_a_content_table_with_the_name_of_a_shadow_table_is_undone(app):
    setup = INDEXES["external content"].replace(" a ", " f_content ").replace("'a'", "'f_content'")
    app.play(setup, "DELETE FROM f_content WHERE k = 2", LATER.replace(" a ", " f_content "))
    app.undo()
    app.check("SELECT * FROM f_content", *SEARCHES)


@pytest.mark.parametrize("using", ["fts5(v)", "fts5(v, content='')", EXTERNAL])
def test_an_index_does_not_get_a_text_back_that_was_edited_while_it_was_left_out(app, using):
    remove = "DELETE FROM f WHERE rowid = old.k" if using == "fts5(v)" else FORGET
    setup = indexed(using, remove, "WHEN new.w")
    setup = setup.replace("BEFORE UPDATE ON a", "BEFORE UPDATE ON a WHEN old.w")
    setup = setup.replace("AFTER UPDATE ON a", "AFTER UPDATE ON a WHEN new.w")
    app.play(setup, "UPDATE a SET w = 0", "UPDATE a SET v = 'later' WHERE k = 1")
    assert 'the table "f"' in app.refusal()


def test_an_index_that_has_since_lost_a_row_of_its_content_is_not_damaged(app):
    later = "INSERT INTO f (f, rowid, v) VALUES ('delete', 3, 'old hen')"
    app.play(INDEXES["external content"], MIXED, later)
    assert "no exact index" in app.refusal()


@pytest.mark.parametrize("later", ["", "INSERT INTO r VALUES (999, 0, 1, 'later')"])
def test_an_r_tree_stays_right(app, later):
    setup = """CREATE VIRTUAL TABLE r USING rtree(id, low, high, +note);
        WITH n(i) AS (SELECT 1 UNION SELECT i + 1 FROM n WHERE i < 300)
        INSERT INTO r SELECT i, i / 7.0, i / 3.0, i FROM n"""
    app.play(setup, "DELETE FROM r WHERE id % 2; UPDATE r SET high = 999", later)
    app.undo()
    app.check("SELECT id FROM r WHERE low < 9 AND high > 8", "SELECT rtreecheck('r')")


@pytest.mark.parametrize("later", ["", LATER])
def test_an_index_with_the_programs_tokenizer_comes_back_only_as_a_whole(app, later, tmp_path):
    for db in app.db, app.ideal:
        db._db.register_fts5_tokenizer("own", apsw.fts5.UnicodeWordsTokenizer)
    app.play(indexed("fts5(v, tokenize=own)"), MIXED, later)
    exported(app.site.process(), tmp_path / "out.db")
    if later:
        assert 'table "f"' in app.refusal()
    else:
        app.undo()
        assert [app.db.execute(query).fetchall() for query in SEARCHES[:3:2]] == [[(1,), (2,)], []]


@pytest.mark.parametrize(
    "setting", ["page_size = 512", "page_size = 65536", "encoding = 'UTF-16be'", "auto_vacuum = 1"]
)
def test_any_kind_of_file_and_any_bytes_come_back(site, tmp_path, setting):
    rows = "INSERT INTO t VALUES ('größe', zeroblob(99000)), (CAST(x'ff00' AS TEXT), 1e999)"
    script = f"PRAGMA {setting}; CREATE TABLE t (k PRIMARY KEY, v); {rows}"
    imported(site.process(), make(tmp_path / "a.db", script))
    app, query = App(site), "SELECT hex(k), quote(v) FROM t"
    before = site.rows(query)
    app.err("DELETE FROM t")
    app.undo()
    assert site.rows(query) == before
    assert "row k = " in app.refusal()


def test_a_commit_between_the_question_and_the_answer_counts(app, site):
    app.play(KEYED, MIXED, "")
    with app.reversal() as reversal:
        [change] = reversal.changes
        assert (change.inserts, change.updates, change.deletes, site.turns()) == (1, 1, 1, [])
        app.db.execute("UPDATE a SET v = 'again' WHERE k = 1")
        with pytest.raises(Conflict, match="k = 1"):
            reversal.apply()
    app.db.execute("UPDATE a SET v = 'X' WHERE k = 1")
    with app.reversal() as reversal:
        app.commit(LATER)
        site.compact()
        commits = site.head().commit
        reversal.apply()
    app.check()
    assert site.head().commit == commits + 1


def test_a_busy_turn_and_a_lost_reply_are_told_apart(app, site):
    app.play(KEYED, MIXED, "")
    app.db.execute("BEGIN IMMEDIATE")
    with pytest.raises(LockBusy):
        app.undo()
    app.db.execute("ROLLBACK")
    process = site.process()
    process.at(lambda request: KEYS.stamp in request.puts, lose_reply)
    with pytest.raises(OutcomeUnknown):
        app.undo(process)
    app.check()


def test_a_time_without_a_commit_and_a_drop_are_refused(app, site):
    app.play(KEYED, MIXED, "")
    time_us, app.time_us = app.time_us, clock.wall_time_ns() // 1000
    with pytest.raises(NotFound, match="no commit at or after"):
        app.undo()
    drop(database_in(site.process(), "db"))
    assert "dropped" in app.refusal()
    app.time_us = time_us
    assert "dropped" in app.refusal()


@pytest.mark.parametrize("seed", range(6))
def test_random_commits_are_undone_from_the_last_to_the_first(app, seed):
    chance = random.Random(seed)
    columns = ["k INTEGER PRIMARY KEY", "k TEXT PRIMARY KEY", "k"][seed % 3]
    app.commit(table(f"{columns}, v UNIQUE, w") + "CREATE TABLE c (v REFERENCES a (v))")
    statements = [
        "REPLACE INTO a VALUES ({}, {}, 0)",
        "UPDATE OR REPLACE a SET k = {} WHERE v = {}",
        "UPDATE OR REPLACE a SET v = {}, w = w + 1 WHERE k = {}",
        "DELETE FROM a WHERE k IN ({}, {})",
        "INSERT INTO c SELECT v FROM a WHERE k IN ({}, {})",
        "DELETE FROM c WHERE v IN ({}, {})",
    ]
    times = []
    for _ in range(10):
        app.db.execute("BEGIN")
        for statement in chance.choices(statements, k=5):
            with suppress(sqlite3.IntegrityError):
                app.db.execute(statement.format(chance.randrange(6), chance.randrange(6)))
        app.db.execute("UPDATE t SET v = v + 1")
        app.db.commit()
        app.err("SELECT 1")
        times.append(app.time_us)
    for app.time_us in reversed(times):
        app.undo()
    app.check("SELECT rowid, k FROM a")
