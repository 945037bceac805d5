"""A program that runs migrations with Django's editor on a file, and with ours in the cluster.

A process can set Django up only once, so `test_django_migrations` runs this one, and reads its
JSON. Each case names the tables whose keys our editor may check.
"""

import datetime as dt
import decimal
import json
import sys
import uuid
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

import django
from django.conf import settings
from django.db import connections, models
from django.db import migrations as m
from django.db.migrations.state import ProjectState
from django.db.models.functions import Abs

ALL = "all"


class Case(NamedTuple):
    operations: list
    checked: str  # the tables, or ALL
    error: str | None = None
    copies: bool = False
    atomic: bool = True
    before: str = ""  # SQL


def key(to, **options):
    return models.ForeignKey(f"app.{to}", models.CASCADE, **options)


def table(name, **fields):
    fields = {"id": models.AutoField(primary_key=True), **fields}
    return m.CreateModel(name, [*fields.items()], {"db_table": name})


def start():
    """Pages have revisions and links, and revisions have notes."""
    return [
        table("Page", slug=models.TextField(unique=True), title=models.TextField(db_index=True)),
        table("revision", page=key("Page"), text=models.TextField(null=True)),
        table("link", page=key("Page", to_field="slug")),
        table("note", revision=key("revision")),
        m.RunSQL(
            """
            INSERT INTO page VALUES (1, 'a', 'A'), (2, 'b', 'B');
            INSERT INTO revision (id, page_id) VALUES (1, 1);
            INSERT INTO link VALUES (1, 'a');
            INSERT INTO note VALUES (1, 1);
            """
        ),
    ]


def sql(*statements):
    return [m.RunSQL([*statements])]


def python(function):
    return [m.RunPython(function)]


def rows(name, function):
    """Call a function with a model's manager."""
    return python(
        lambda apps, editor: function(
            apps.get_model("app", name).objects.using(editor.connection.alias)
        )
    )


def raw(function):
    """Call a function with the connection of the DB-API."""
    return python(lambda _apps, editor: function(editor.connection.connection))


def broken(operations, checked, **options):
    return Case(operations, checked, "IntegrityError", **options)


def add(field, checked="", **options):
    return Case([m.AddField("Page", "new", field)], checked, **options)


def copied(field, checked="", **options):
    return add(field, checked, copies=True, **options)


def nested(_apps, editor):
    with editor.connection.schema_editor() as inner:
        inner.execute("CREATE TABLE tiny (x)")
    editor.execute(PURGE)


def reconnect(_apps, editor):
    editor.connection.close()
    editor.connection.disable_constraint_checking()


PURGE = "DELETE FROM page WHERE id = 1"
WARM = "DELETE FROM page WHERE id IN (SELECT x FROM log)"
"""It is in the connection's cache of statements when the migration begins."""
CHILDREN = "link revision"
OWN = """
    CREATE TABLE parent (id INTEGER PRIMARY KEY, code, other UNIQUE {});
    CREATE UNIQUE INDEX codes ON parent (code);
    CREATE TABLE child (id INTEGER PRIMARY KEY, p REFERENCES PARENT);
    CREATE TABLE coded (id INTEGER PRIMARY KEY, c REFERENCES parent (CODE));
    INSERT INTO parent VALUES (1, 'a', 1);
    INSERT INTO child VALUES (1, 1);
    INSERT INTO coded VALUES (1, 'a');
"""
PLAIN, REPLACING = OWN.format(""), OWN.format("ON CONFLICT REPLACE")
GENERATED = """
    CREATE TABLE twice (id INTEGER PRIMARY KEY, n, p AS (n * 2) REFERENCES page (id));
    INSERT INTO twice VALUES (1, 1);
"""
NOCASE = """
    DROP TABLE page;
    CREATE TABLE Page (id integer NOT NULL PRIMARY KEY AUTOINCREMENT,
        slug text COLLATE NOCASE NOT NULL UNIQUE, title text NOT NULL);
    INSERT INTO page VALUES (1, 'A', 'A');
"""
TRIGGER = "CREATE TRIGGER t AFTER INSERT ON log BEGIN {}; END"
LOG = "INSERT INTO log VALUES (1)"
LEGACY = "PRAGMA legacy_alter_table = ON"

CASES = {
    # Operations that break nothing
    "a new table": Case([table("tiny", page=key("Page"))], ""),
    "a nullable column": add(models.TextField(null=True)),
    "a nullable key": add(key("note", null=True), "Page"),
    "a new index": Case([m.AddIndex("Page", models.Index("title", "id", name="i"))], ""),
    "a dropped index": Case(sql("DROP INDEX i"), "", before="CREATE INDEX i ON page (title, id)"),
    "a dropped column": Case([m.RemoveField("revision", "text")], ""),
    "a renamed column": Case([m.RenameField("Page", "title", "heading")], ""),
    "a renamed table": Case([m.AlterModelTable("Page", "leaf")], CHILDREN),
    "a dropped child": Case([m.DeleteModel("note")], ""),
    "a new parent row": Case(rows("Page", lambda pages: pages.create(slug="replace")), ""),
    "an update beside the keys": Case(sql("UPDATE page SET title = replace(title, 'A', '')"), ""),
    "a deleted parent row": Case(sql("DELETE FROM page WHERE id = 2"), CHILDREN),
    "a copied parent": Case(
        [m.AlterField("revision", "text", models.CharField(null=True))], "revision", copies=True
    ),
    "a key of another type": Case(
        [m.AlterField("revision", "id", models.BigAutoField(primary_key=True))],
        "note revision",
        copies=True,
    ),
    # Rows
    "delete": broken(sql(PURGE), CHILDREN),
    "delete all": broken(sql("DELETE FROM main.PAGE"), CHILDREN),
    "insert": broken(sql("INSERT INTO note VALUES (2, 9)"), "note"),
    "update of a child": broken(sql("UPDATE revision SET PAGE_ID = 9"), "revision"),
    "update of a parent": broken(sql("UPDATE page SET slug = slug || 'x'"), "link"),
    "update of a rowid": broken(sql("UPDATE page SET _rowid_ = id + 5"), "revision"),
    "update of an implied key": broken(sql("UPDATE parent SET id = 5"), "child", before=PLAIN),
    "update of a generated key": broken(sql("UPDATE twice SET n = 5"), "twice", before=GENERATED),
    "upsert": broken(
        sql("INSERT INTO page VALUES (1, '', '') ON CONFLICT DO UPDATE SET slug = 'x'"), "link"
    ),
    "replace": broken(sql("REPLACE INTO page VALUES (7, 'a', '')"), CHILDREN),
    "update or replace": broken(
        sql("UPDATE OR/**/replace page SET slug = 'a' WHERE id = 2"), CHILDREN
    ),
    "replace by the table": broken(
        sql("INSERT INTO parent VALUES (2, 'b', 1)"), "child coded", before=REPLACING
    ),
    "a cached statement": broken(sql(LOG, WARM), CHILDREN),
    "a trigger": broken(sql(LOG), CHILDREN, before=TRIGGER.format(PURGE)),
    "replace by a trigger": broken(
        sql(LOG, "DROP TRIGGER t"),
        CHILDREN,
        before=TRIGGER.format("REPLACE INTO page VALUES (7, 'a', '')"),
    ),
    "the ORM": broken(rows("note", lambda notes: notes.update(revision_id=9)), "note"),
    "executemany": broken(
        raw(lambda db: db.executemany("REPLACE INTO page VALUES (?, 'a', '')", [[7]])), CHILDREN
    ),
    # The schema
    "a dropped parent": broken(sql("DROP TABLE page"), CHILDREN),
    "a parent made again": broken(
        sql("DROP TABLE revision", "CREATE TABLE revision (id INTEGER PRIMARY KEY)"), "note"
    ),
    "a dropped unique index": Case(sql("DROP INDEX codes"), "", "OperationalError", before=PLAIN),
    "a key to no column": Case(
        sql("CREATE TABLE n (p REFERENCES page (missing))"), "", "OperationalError"
    ),
    "a new key": broken(sql("ALTER TABLE note ADD p DEFAULT 9 REFERENCES page (id)"), "note"),
    "a key made again": broken(
        sql("ALTER TABLE child DROP p", "ALTER TABLE child ADD p DEFAULT 9 REFERENCES parent"),
        "child",
        before=PLAIN,
    ),
    "a renamed child": broken(
        sql("INSERT INTO note VALUES (2, 9)", "ALTER TABLE note RENAME TO n"), "n"
    ),
    "a rename and back": broken(
        sql("ALTER TABLE page RENAME TO p", "DELETE FROM p", "ALTER TABLE p RENAME TO Page"),
        CHILDREN,
    ),
    "a column's rename and back": broken(
        sql(
            "ALTER TABLE note RENAME revision_id TO r",
            "UPDATE note SET r = 9",
            "ALTER TABLE note RENAME COLUMN r TO revision_id",
        ),
        "note",
    ),
    "a parent renamed away": broken(
        sql(LEGACY, "ALTER TABLE revision RENAME TO gone"), "gone note"
    ),
    "a rename in another form": broken(
        sql("INSERT INTO note VALUES (2, 9)", "ALTER TABLE main.[note] RENAME TO 'n'"), ALL
    ),
    "an edited schema": broken(
        sql(
            "PRAGMA writable_schema = ON",
            "UPDATE sqlite_schema SET sql = replace(sql, 'PARENT', 'log2') WHERE name = 'child'",
            "PRAGMA writable_schema = RESET",
        ),
        ALL,
        before=PLAIN,
    ),
    # Django's copies
    "a copy after a delete": broken(
        [*sql(PURGE), m.AddField("Page", "new", models.IntegerField(default=1))],
        CHILDREN,
        copies=True,
    ),
    "a copy with a wrong key": copied(key("note", default=9), "Page", error="IntegrityError"),
    "a copy with another collation": copied(
        models.IntegerField(default=1), "link", error="IntegrityError", before=NOCASE
    ),
    # Migrations that escape the hooks
    "another authorizer": broken([*raw(lambda db: db.set_authorizer(None)), *sql(PURGE)], ALL),
    "another tracer": broken([*raw(lambda db: db.set_trace_callback(id)), *sql(PURGE)], ALL),
    "a nested editor": broken(python(nested), CHILDREN),
    "no transaction": broken(sql(PURGE), ALL, atomic=False),
    "no transaction, again": broken(sql("SELECT 1"), ALL, atomic=False, before=PURGE),
    "another connection": broken([*python(reconnect), *sql(PURGE)], ALL, atomic=False),
    # Other failures
    "a closed connection": Case(
        [*sql(LOG), *python(lambda _apps, editor: editor.connection.close())],
        "",
        "ProgrammingError",
    ),
    "a wrong statement": Case(sql(LOG, "SELEKT"), "", "OperationalError"),
    "a wrong deferred statement": Case(
        [*sql(LOG), *python(lambda _apps, editor: editor.deferred_sql.append("SELEKT"))],
        "",
        "OperationalError",
    ),
    # New columns
    "bool": add(models.BooleanField(default=True, db_default=False)),
    "text": add(models.CharField(db_default="it's 5%", db_index=True, db_collation="nocase")),
    "positive": add(models.PositiveIntegerField(db_default=3)),
    "float": add(models.FloatField(db_default=-1.0)),
    "decimal": add(
        models.DecimalField(max_digits=5, decimal_places=2, db_default=decimal.Decimal("1.50"))
    ),
    "json": add(models.JSONField(db_default={"a": 1})),
    "date": add(models.DateField(db_default=dt.date(2020, 1, 2))),
    "duration": add(models.DurationField(db_default=dt.timedelta(days=1))),
    "uuid": add(models.UUIDField(db_default=uuid.UUID(int=10))),
    "bytes": add(models.BinaryField(db_default=b"\0a")),
    "null": add(models.IntegerField(db_default=None, null=True)),
    "key": add(key("note", db_default=1), "Page"),
    "wrong key": add(key("note", db_default=9), "Page", error="IntegrityError"),
    "indexed, and renamed": Case(
        [
            m.AddField("Page", "new", models.IntegerField(db_default=1, db_index=True)),
            m.RenameField("Page", "new", "rank"),
        ],
        "",
    ),
    "only a default": copied(models.IntegerField(default=4)),
    "a function": copied(models.IntegerField(db_default=Abs(-4))),
    "float as text": add(models.TextField(db_default=models.Value(1e-7, models.FloatField()))),
    "unique": copied(models.IntegerField(db_default=4, unique=True), error="IntegrityError"),
    "negative": copied(models.PositiveIntegerField(db_default=-3), error="IntegrityError"),
    "not null": copied(models.IntegerField(db_default=None), error="IntegrityError"),
}


def contents(db):
    """Return the schema and the rows. Only the order of columns may differ between two editors."""
    found = {}
    for kind, name, text in db.execute("SELECT type, name, sql FROM sqlite_schema").fetchall():
        inside = (text or "").partition("(")[2].removesuffix(")")
        found[name] = sorted(inside.split(", "))
        if kind == "table" and name != "sqlite_sequence":
            cursor = db.execute(f'SELECT * FROM "{name}"')
            columns = [one[0] for one in cursor.description]
            found[name] += [repr(sorted(zip(columns, row, strict=True))) for row in cursor]
    return found


def migrate(connection, state, operations, atomic=True):
    migration = m.Migration("0001", "app")
    migration.operations, migration.atomic = operations, atomic
    with connection.schema_editor(atomic=atomic) as editor:
        return migration.apply(state.clone(), editor)


def is_as_before(db):
    checks_keys = db.execute("PRAGMA foreign_keys").fetchall() == [(1,)]
    return checks_keys and not db.in_transaction and db._db.authorizer is None


def run(connection, case, template, state):
    """Return how a case has ended."""
    connection.ensure_connection()
    with closing(type(connection.connection)(":memory:")) as source:
        source.deserialize(template)
        source.executescript(f"PRAGMA foreign_keys = OFF; CREATE TABLE log (x); {case.before}")
        source.backup(connection.connection)
    connection.disable_constraint_checking()
    connection.connection.execute(WARM)
    statements, checked, error = [], [], None
    check = type(connection).check_constraints

    def note_check(table_names=None):
        checked[:] = [ALL] if table_names is None else table_names
        check(connection, table_names)

    def note_statement(execute, statement, *rest):
        statements.append(statement)
        return execute(statement, *rest)

    connection.check_constraints = note_check
    try:
        with connection.execute_wrapper(note_statement):
            migrate(connection, state, case.operations, case.atomic)
    except django.db.Error as raised:
        error = type(raised).__name__
    is_clean = connection.alias == "cluster" and is_as_before(connection.connection)
    connection.connection.close()
    with closing(connection.get_new_connection(connection.get_connection_params())) as db:
        committed = contents(db)
    return {
        "error": error,
        "contents": committed,
        "checked": " ".join(checked),
        "copies": any("new__" in statement for statement in statements),
        "is_clean": is_clean,
    }


def main(name):
    engines = {"default": "django.db.backends.sqlite3", "cluster": "zraft.sqlite.django"}
    settings.configure(
        DATABASES={alias: {"ENGINE": engine, "NAME": name} for alias, engine in engines.items()}
    )
    django.setup()
    state = migrate(connections["default"], ProjectState(), start())
    template = connections["default"].connection.serialize()
    results = {}
    for title, case in CASES.items():
        for alias in engines:
            connections[alias].close()
            del connections[alias]  # Django's editor can leave it inside an atomic block
            results.setdefault(title, []).append(run(connections[alias], case, template, state))
    Path("results.json").write_text(json.dumps(results))


if __name__ == "__main__":
    main(sys.argv[1])
