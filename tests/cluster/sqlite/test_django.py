"""Django's backend on a real node. `scripts/long frameworks` runs Django's own tests.

A process can set Django up only once, so each test runs `manage.py` of a small project.
"""

import json
import os
import subprocess
import sys
from pathlib import Path
from textwrap import dedent

import pytest

from tests.cluster.sqlite.orms import run_sql

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

ROOT = Path(__file__).parents[3]
MODELS = """
from django.db import models

class Item(models.Model):
    count = models.IntegerField(default=0)
    details = models.JSONField(default=dict)
"""
TESTS = """
import zraft.sqlite
from django.db import connection
from django.test import TestCase
from shop.models import Item

class First(TestCase):
    def test_it_starts_empty(self):
        Item.objects.create()
        self.assertEqual(Item.objects.count(), 1)
        is_ours = isinstance(connection.connection, zraft.sqlite.Connection)
        print(f"\\n<{'cluster' if is_ours else 'local'} {connection.settings_dict['NAME']}>")

class Second(First):
    pass
"""
PRELUDE = """
import django
django.setup()
from django.db import OperationalError, close_old_connections, connection, transaction
from shop.models import Item
from tests.cluster.sqlite.orms import another_writer, is_turn_taken, replace_database, run_sql

NAME = connection.settings_dict["NAME"]

def create_table():
    with connection.schema_editor() as editor:
        editor.create_model(Item)

def value(sql):
    with connection.cursor() as cursor:
        return cursor.execute(sql).fetchone()[0]
"""


class Project:
    """A project with the application `shop`."""

    def __init__(self, path, name):
        self.path = path
        self.database = {"ENGINE": "zraft.sqlite.django", "NAME": name}
        self.others = {}
        (path / "shop").mkdir()
        for file, text in {"__init__": "", "models": MODELS, "tests": TESTS}.items():
            (path / f"shop/{file}.py").write_text(text)

    def python(self, *arguments, status=0, typed=""):
        """Return all that Python has printed."""
        databases = {"default": self.database, **self.others}
        (self.path / "settings.py").write_text(
            f"from pathlib import PosixPath\nDATABASES = {databases!r}\n"
            "INSTALLED_APPS = ['shop']\nDEFAULT_AUTO_FIELD = 'django.db.models.AutoField'\n"
        )
        environ = {"DJANGO_SETTINGS_MODULE": "settings", "PYTHONPATH": str(ROOT)}
        done = subprocess.run(
            [sys.executable, "-B", *arguments],
            cwd=self.path,
            env=os.environ | environ,
            input=typed,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=300,
            check=False,
        )
        assert done.returncode == status, done.stdout
        return done.stdout

    def manage(self, *arguments, **options):
        return self.python("-m", "django", *arguments, **options)

    def run(self, program):
        """Return the words that a program prints after `PRELUDE`."""
        return self.python("-c", PRELUDE + dedent(program)).split()

    def files(self):
        return sorted(path.name for path in self.path.iterdir())


@pytest.fixture
def project(tmp_path, name):
    return Project(tmp_path, name)


@pytest.fixture
def no_cluster(project, monkeypatch):
    monkeypatch.setenv("ZRAFT_CLUSTER", "missing")


def keys_of(cluster, prefix):
    with cluster.client() as client:
        return client.kv.count(f"sqlite/{prefix}")


# Settings


def test_rule_1_what_would_be_ignored_is_refused(project):
    command = f"zraft -C {os.environ['ZRAFT_CLUSTER']} sqlite import"
    wrong = {
        "host": ({"HOST": "db", "PORT": 1}, "has HOST, PORT, which zraft does not use"),
        "user": ({"USER": "me", "PASSWORD": "x"}, "has USER, PASSWORD, which"),
        "option": ({"OPTIONS": {"clustr": "prod"}}, "has the unknown key 'clustr'"),
        "path": ({"NAME": Path("/srv/db.sqlite3")}, f"{command} app /srv/db.sqlite3"),
        "file": ({"NAME": "db.sqlite3"}, f"{command} db db.sqlite3"),
    }
    project.others = {alias: project.database | changes for alias, (changes, _) in wrong.items()}
    program = f"""
        for alias in {list(wrong)}:
            try:
                django.db.connections[alias].connect()
            except django.core.exceptions.ImproperlyConfigured as error:
                print(error)
    """
    lines = project.python("-c", PRELUDE + dedent(program)).splitlines()
    for line, (alias, (_, complaint)) in zip(lines, wrong.items(), strict=True):
        assert f"DATABASES[{alias!r}]" in line
        assert complaint in line


@pytest.mark.usefixtures("no_cluster")
def test_the_options_and_their_defaults(project, cluster):
    project.database["OPTIONS"] = {"cluster": cluster.name}
    options = {"timeout": 3, "init_command": "PRAGMA journal_mode=WAL; PRAGMA cache_size=77;"}
    project.others["other"] = project.database | {"OPTIONS": {"cluster": cluster.name} | options}
    printed = project.run("""
        print(value("PRAGMA busy_timeout"), value("PRAGMA foreign_keys"))
        connection = django.db.connections["other"]
        print(value("PRAGMA busy_timeout"), value("PRAGMA cache_size"))
    """)
    assert printed == ["20000", "1", "3000", "77"]


# The same answers as Django's own backend

ANSWERS = """
    import inspect

    def prepare(alias, state):
        db = django.db.connections.create_connection(alias)
        if state != "new":
            db.cursor().execute("CREATE TABLE IF NOT EXISTS t (v)")
        if state == "closed":
            db.close()
        return db

    def parts(db):
        names = ["features", "ops", "introspection", "validation", "client"]
        return {"connection": db} | {name: getattr(db, name) for name in names}

    def answer(db, part, name):
        try:
            found = getattr(db.cursor().cursor if part == "cursor" else parts(db)[part], name)
            if inspect.isroutine(found):
                found = found()  # one that needs arguments raises TypeError in both backends
            return found if isinstance(found, bool | int | str | None) else "an object"
        except Exception as error:
            return type(error).__name__
        finally:
            db.close()

    own = prepare("own", "open")
    differences, asked = set(), 0
    for part, sample in (parts(own) | {"cursor": own.cursor().cursor}).items():
        for name in dir(sample):
            for state in () if name.startswith("_") else ("new", "open", "closed"):
                ours, theirs = (answer(prepare(a, state), part, name) for a in ("default", "own"))
                asked += 1
                if ours != theirs:
                    differences.add(f"{part}.{name}")
    differences.discard("features.max_query_params")  # from Django 6 on, it follows SQLite's build
    print(asked > 900, *sorted(differences))
"""


@pytest.mark.thorough
def test_every_public_attribute_answers_as_in_djangos_own_backend(project):
    options = {"transaction_mode": "IMMEDIATE"}
    engine = "django.db.backends.sqlite3"
    project.others["own"] = {"ENGINE": engine, "NAME": "own.db", "OPTIONS": options}
    intended = ["client.executable_name", "connection.alias"]
    locks = [
        f"features.has_select_for_update{end}" for end in ("", "_nowait", "_of", "_skip_locked")
    ]
    locks += ["features.has_select_for_no_key_update", "ops.for_update_sql"]
    assert project.run(ANSWERS) == ["True", *sorted(intended + locks)]


@pytest.mark.thorough
def test_a_health_check_can_ask_without_an_open_connection(project):
    printed = project.run("""
        print(connection.is_usable())
        run_sql(NAME, "CREATE TABLE t AS SELECT 'old' AS v")
        value("SELECT v FROM t")
        replace_database(NAME)
        try:
            value("SELECT v FROM t")
        except OperationalError:
            print(connection.is_usable())
        close_old_connections()
        print(connection.is_usable(), value("SELECT v FROM t"))
    """)
    assert printed == ["True", "False", "True", "new"]


# Beside other writers


def test_rule_11_an_atomic_block_has_the_turn_from_its_start(project):
    printed = project.run("""
        import sqlite3
        create_table()
        with transaction.atomic():
            before = Item.objects.count()
            try:
                run_sql(NAME, "INSERT INTO shop_item VALUES (7, 0, '{}')")
            except sqlite3.OperationalError as error:
                print(error.sqlite_errorname)
            Item.objects.create(count=before)
    """)
    assert printed == ["SQLITE_BUSY"]


def test_select_for_update_takes_the_turn_or_raises(project):
    project.database["OPTIONS"] = {"transaction_mode": "DEFERRED"}
    project.others["other"] = {"ENGINE": "zraft.sqlite.django", "NAME": ":memory:"}
    printed = project.run("""
        def lock(**options):
            before = is_turn_taken(NAME)
            try:
                Item.objects.select_for_update(**options).first()
                print("locks" if is_turn_taken(NAME) and not before else "wrong")
            except transaction.TransactionManagementError:
                print("raises")

        create_table()
        lock()
        with transaction.atomic(using="other"):
            lock()
        with transaction.atomic():
            lock(nowait=True, of=["self"])
        transaction.set_autocommit(False)
        lock(skip_locked=True, no_key=True)
        transaction.rollback()
        print(is_turn_taken(NAME))
    """)
    assert printed == ["raises", "raises", "locks", "locks", "False"]


@pytest.mark.thorough
def test_select_for_update_accepts_a_raw_transaction_that_has_the_turn(project):
    project.others["local"] = {"ENGINE": "zraft.sqlite.django", "NAME": ":memory:"}
    printed = project.run("""
        from django.db import connections

        def lock(alias, begin):
            with connections[alias].cursor() as cursor:
                cursor.execute(begin)
                try:
                    Item.objects.using(alias).select_for_update(skip_locked=True).first()
                    print(is_turn_taken(NAME))
                except transaction.TransactionManagementError:
                    print("raises")
                cursor.execute("COMMIT")

        create_table()
        with connections["local"].schema_editor() as editor:
            editor.create_model(Item)
        lock("default", "BEGIN EXCLUSIVE")
        lock("default", "BEGIN")
        lock("local", "BEGIN EXCLUSIVE")
    """)
    assert printed == ["True", "raises", "False"]


def test_a_projects_test_can_patch_the_feature_for_locks(project):
    printed = project.run("""
        from unittest import mock

        with mock.patch.object(connection.features, "has_select_for_update", False):
            print(connection.features.has_select_for_update)
        print(connection.features.has_select_for_update)
    """)
    assert printed == ["False", "True"]


def test_without_autocommit_an_atomic_block_has_the_turn_and_commits_nothing(project):
    printed = project.run("""
        create_table()
        transaction.set_autocommit(False)
        with transaction.atomic():
            print(is_turn_taken(NAME))
            Item.objects.create()
        transaction.rollback()
        print(Item.objects.count())
    """)
    assert printed == ["True", "0"]


@pytest.mark.thorough
def test_rule_12_json_is_supported_while_another_has_the_turn(project):
    project.database["OPTIONS"] = {"timeout": 0}
    printed = project.run("""
        create_table()
        with another_writer(NAME):
            print(connection.features.has_json_object_function)
    """)
    assert printed == ["True"]


@pytest.mark.thorough
def test_rule_13_a_loop_over_an_iterator_can_save_after_another_has_committed(project):
    printed = project.run("""
        create_table()
        Item.objects.bulk_create(Item() for _ in range(5))
        for item in Item.objects.iterator(chunk_size=2):
            run_sql(NAME, "UPDATE shop_item SET details = json_array(random())")
            item.count = 1
            item.save()
        print(value("SELECT sum(count) FROM shop_item"))
    """)
    assert printed == ["5"]


def test_an_iterator_keeps_no_large_result_in_memory(project):
    printed = project.run("""
        import tracemalloc
        from zraft.sqlite import open_results

        open_results.SPOOL_MEMORY_BYTES = 10_000
        create_table()
        Item.objects.bulk_create(Item(count=n) for n in range(2050))
        items = Item.objects.extra({"padding": "zeroblob(10000)"}).order_by("id")
        tracemalloc.start()
        counts = [item.count for item in items.iterator(chunk_size=10)]
        print(counts == [*range(2050)], tracemalloc.get_traced_memory()[1] < 10_000_000)
    """)
    assert printed == ["True", "True"]


# Persistent connections


@pytest.mark.thorough
def test_no_request_reads_the_snapshot_of_an_earlier_one(project):
    project.database["CONN_MAX_AGE"] = None
    printed = project.run("""
        create_table()
        Item.objects.bulk_create(Item() for _ in range(5))
        query = "SELECT count FROM shop_item"

        def in_a_forgotten_transaction():
            connection.cursor().execute("BEGIN")
            return connection.cursor().execute(query)

        for begin in (
            lambda: connection.cursor().execute(query),
            lambda: connection.chunked_cursor().execute(query),
            lambda: Item.objects.iterator(chunk_size=1),
            lambda: connection.connection.execute(query),
            in_a_forgotten_transaction,
        ):
            first = connection.connection
            next(forgotten := iter(begin()))
            close_old_connections()
            run_sql(NAME, "UPDATE shop_item SET count = count + 1")
            print(value(query), "kept" if connection.connection is first else "replaced")
    """)
    assert " ".join(printed) == "1 kept 2 kept 3 kept 4 replaced 5 replaced"


REQUESTS = """
    def request():
        close_old_connections()
        try:
            with transaction.atomic():
                return value("SELECT v FROM t")
        except OperationalError as error:
            return error.__cause__.sqlite_errorname
        finally:
            close_old_connections()

    run_sql(NAME, "CREATE TABLE t AS SELECT 'old' AS v")
    print(request())
    first = connection.connection
    print(request(), connection.connection is first)
    replace_database(NAME)
    print(request(), request())
"""


@pytest.mark.thorough
@pytest.mark.parametrize("mode", ["IMMEDIATE", "DEFERRED"])  # the second fails before a rollback
def test_a_persistent_connection_is_replaced_after_one_failure(project, mode):
    project.database |= {"CONN_MAX_AGE": None, "OPTIONS": {"transaction_mode": mode}}
    assert project.run(REQUESTS) == ["old", "old", "True", "SQLITE_IOERR_VNODE", "new"]


@pytest.mark.thorough
def test_with_health_checks_nothing_fails(project):
    project.database |= {"CONN_MAX_AGE": None, "CONN_HEALTH_CHECKS": True}
    assert project.run(REQUESTS) == ["old", "old", "True", "new", "new"]


# Commands


@pytest.mark.thorough
def test_migrate_loaddata_and_dumpdata(project, name):
    items = [{"model": "shop.item", "pk": 3, "fields": {"count": 2, "details": {"a": "100%s é"}}}]
    project.manage("makemigrations", "shop")
    project.manage("migrate")
    project.manage("loaddata", "--format=json", "-", typed=json.dumps(items))
    assert run_sql(name, "SELECT id, count FROM shop_item") == [(3, 2)]
    assert json.loads(project.manage("dumpdata")) == items


@pytest.mark.thorough
def test_rule_15_dbshell_opens_the_database_in_the_cluster(project, cluster, name, monkeypatch):
    run_sql(name, "CREATE TABLE t AS SELECT 'in the cluster' AS v")
    monkeypatch.setenv("ZRAFT_CLUSTER", "missing")
    project.database["OPTIONS"] = {"cluster": cluster.name}
    assert "in the cluster" in project.manage("dbshell", "--", "SELECT v FROM t")
    assert project.files() == ["settings.py", "shop"]


# The project's tests


@pytest.mark.thorough
@pytest.mark.usefixtures("no_cluster")
def test_rule_14_tests_run_in_memory_without_a_cluster(project):
    project.database["OPTIONS"] = {"cluster": "missing"}
    assert project.manage("test", "--parallel=2").count("<local file:memorydb_default") == 2


@pytest.mark.thorough
def test_rule_14_pytest_django_sees_that_tests_run_in_memory(project):
    """With xdist, it appends the worker's name to any other name, also to a missing one."""
    project.others["other"] = project.database.copy()
    printed = project.run("""
        for database in django.conf.settings.DATABASES.values():
            print(database["TEST"]["NAME"])
    """)
    assert printed == [":memory:", ":memory:"]


@pytest.mark.thorough
@pytest.mark.usefixtures("no_cluster")
def test_tests_that_name_a_file_keep_it(project):
    project.database["TEST"] = {"NAME": project.path / "test.sqlite3"}
    project.others["replica"] = project.database | {"TEST": {"MIRROR": "default"}}
    with (project.path / "shop/tests.py").open("a") as tests:
        tests.write("First.databases = '__all__'\n")
    project.database["OPTIONS"] = {"cluster": "missing"}
    assert project.manage("test", "--parallel=2", "--keepdb").count("<local ") == 2
    assert {"test.sqlite3", "test_1.sqlite3"} <= set(project.files())


@pytest.mark.thorough
def test_rule_14_a_name_moves_the_tests_to_the_cluster(project, cluster):
    project.database["TEST"] = {"NAME": "moved"}
    for file in ("moved", "moved_1"):
        (project.path / file).write_text("a file of the same name")
    printed = project.manage("test", "--parallel=2", "--noinput")
    assert printed.count("<cluster moved_") == 2
    assert keys_of(cluster, "moved") == 0
    assert project.files() == ["moved", "moved_1", "settings.py", "shop"]


@pytest.mark.thorough
def test_rule_14_a_kept_database_is_deleted_only_after_a_yes(project, cluster):
    project.database["TEST"] = {"NAME": "kept"}
    project.manage("test", "--keepdb")
    run_sql("kept", "INSERT INTO shop_item VALUES (7, 0, '{}')")
    assert "Tests cancelled" in project.manage("test", typed="no\n", status=1)
    assert run_sql("kept", "SELECT id FROM shop_item") == [(7,)]
    project.manage("test", typed="yes\n")
    assert keys_of(cluster, "kept/") == 0


def test_rule_14_tests_refuse_the_real_database(project, name):
    run_sql(name, "CREATE TABLE t AS SELECT 1")
    project.database["TEST"] = {"NAME": name}
    assert "The tests would delete" in project.manage("test", "--noinput", status=1)
    assert run_sql(name, "SELECT * FROM t") == [(1,)]
