"""`zraft.sqlite.redirect`: what opens the cluster, what stays local, and the text at the path."""

import asyncio
import errno
import functools
import os
import shlex
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import aiosqlite
import pytest

import zraft.sqlite
from tests.cluster.sqlite.orms import run_sql
from zraft.sqlite import redirect, redirecting

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

ORIGINAL = sqlite3.connect
TEXT = """\
This file stands for the database "shop" of a zraft cluster.
It has no data, so a copy of it is no backup.
A program must call zraft.sqlite.redirect before it opens this path.
To get a real file, run: zraft sqlite export shop FILE
"""
"""The stored format of the placeholder. Every later release must accept it."""


@pytest.fixture(autouse=True)
def path(tmp_path, monkeypatch):
    """A path in the current directory. The redirects of a test end with it."""
    monkeypatch.setattr(redirecting, "_redirects", {})
    for module in (sqlite3, sqlite3.dbapi2):
        monkeypatch.setattr(module, "connect", ORIGINAL)
    monkeypatch.chdir(tmp_path)
    return tmp_path.resolve() / "my app.db"


@pytest.fixture
def redirected(name, path):
    run_sql(name, "CREATE TABLE t AS SELECT 'cluster' AS v")
    redirect(path.name, name)


def rows(*arguments, sql="SELECT v FROM t", **options):
    with closing(sqlite3.connect(*arguments, **options)) as db, db:
        return db.execute(sql).fetchall()


def is_local(*arguments, **options):
    with closing(sqlite3.connect(*arguments, **options)) as db:
        return type(db) is sqlite3.Connection


def files():
    return {file.name: file.read_bytes() for file in Path().iterdir()}


# Which calls reach the cluster


@pytest.mark.usefixtures("redirected")
def test_a_write_goes_to_the_cluster_alone(name, path):
    before = files()
    rows(path, sql="UPDATE t SET v = 'written'")
    assert run_sql(name, "SELECT v FROM t") == [("written",)]
    assert files() == before


@pytest.mark.usefixtures("redirected")
def test_every_spelling_of_the_path(path, monkeypatch):
    Path("below").mkdir()
    monkeypatch.chdir("below")
    Path("soft").symlink_to(path)
    Path("hard").hardlink_to(path)
    Path("folder").symlink_to(path.parent)
    plain = [path, str(path), bytes(path), "../my app.db", "soft", "hard", "folder/./my app.db"]
    uris = [path.as_uri(), f"file://localhost{path}", "file:../my%20app.db?cache=shared#end"]
    for spelling in plain + uris:
        assert rows(spelling, uri=True) == rows(database=spelling) == [("cluster",)], spelling
    assert rows(rows(path, sql="PRAGMA database_list")[0][2]) == [("cluster",)]


@pytest.mark.parametrize("spell", [str, bytes, Path, Path.as_uri])
def test_redirect_takes_those_spellings_too(name, path, spell):
    redirect(spell(path), name)
    assert not is_local(path.name)


def test_a_link_that_a_deploy_moves_stays_redirected(name):
    Path("current").symlink_to("first")
    redirect("current/app.db", name)
    Path("current").unlink()
    Path("second").mkdir()
    Path("current").symlink_to("second")
    assert not is_local("current/app.db")
    assert not is_local("first/app.db")


@pytest.mark.usefixtures("redirected")
def test_other_databases_stay_local(path):
    in_memory = [f"{path.as_uri()}?mode=memory", f"{path.as_uri()}?vfs=memdb", "file::memory:"]
    for other in [":memory:", "", "other.db", b"\xff.db", f"{path}2", *in_memory]:
        assert is_local(other, uri=True), other
    assert rows("other.db", timeout=0.5, sql="PRAGMA busy_timeout") == [(500,)]


@pytest.mark.usefixtures("redirected")
@pytest.mark.parametrize("arguments", [(), (None,), (7,), ("a\0",), ("a/b",), ("file://host/a",)])
def test_a_wrong_call_fails_as_before(arguments):
    with pytest.raises((TypeError, ValueError, sqlite3.Error)) as before:
        ORIGINAL(*arguments, uri=True)
    with pytest.raises(before.type) as now:
        sqlite3.connect(*arguments, uri=True)
    assert str(now.value) == str(before.value)


@pytest.mark.usefixtures("redirected")
def test_other_ways_to_call_connect(path):
    class Library:
        connect = sqlite3.dbapi2.connect

    async def with_aiosqlite():
        async with aiosqlite.connect(path) as db:
            return await db.execute_fetchall("SELECT v FROM t")

    with closing(Library().connect(path)) as db:
        assert db.execute("SELECT v FROM t").fetchall() == [("cluster",)]
    assert asyncio.run(with_aiosqlite()) == [("cluster",)]


def test_a_tracer_keeps_seeing_what_it_saw(name, path):
    seen = []

    def trace(label):
        inner = sqlite3.connect

        @functools.wraps(inner)
        def connect(database):
            seen.append((label, database))
            return inner(database)

        sqlite3.connect = connect

    trace("early")
    redirect(path, name)
    trace("late")
    redirect("second.db", "second")
    assert [is_local(file) for file in (path, "second.db", "")] == [False, False, True]
    assert seen == [("late", path), ("late", "second.db"), ("late", ""), ("early", "")]


def test_the_argument_names_the_cluster(cluster, name, path, monkeypatch):
    monkeypatch.setenv("ZRAFT_CLUSTER", "missing")
    redirect("lost.db", name)  # this needs no cluster
    with pytest.raises(sqlite3.OperationalError, match="missing"):
        sqlite3.connect("lost.db")
    redirect(path, name, cluster=cluster.name)
    assert not is_local(path)


# The arguments of `connect`


@pytest.mark.usefixtures("redirected")
@pytest.mark.parametrize("mode", ["RO", "readonly", ""])
def test_a_uri_with_a_wrong_mode_is_refused(path, mode):
    with pytest.raises(sqlite3.OperationalError, match="no such access mode"):
        sqlite3.connect(f"{path.as_uri()}?mode={mode}", uri=True)


@pytest.mark.usefixtures("redirected")
@pytest.mark.parametrize(
    "query",
    ["mode=ro", "mode=ro&nolock=1", "mode=ro&mode=rw", "immutable=1", "immutable=2&immutable=0"],
)
def test_a_uri_that_only_reads(path, query):
    with closing(sqlite3.connect(f"{path.as_uri()}?{query}", uri=True)) as db:
        db.execute("PRAGMA query_only = OFF")
        db.execute("CREATE TEMP TABLE copy AS SELECT v FROM t")
        assert db.execute("SELECT v FROM copy").fetchall() == [("cluster",)]
        with pytest.raises(sqlite3.OperationalError, match="readonly database"):
            db.execute("DELETE FROM t")


@pytest.mark.usefixtures("redirected")
def test_a_write_waits_at_least_20_seconds(path):
    wait = functools.partial(rows, path, sql="PRAGMA busy_timeout")
    assert wait() == wait(0) == wait(timeout=5) == [(20_000,)]
    assert wait(timeout=60) == [(60_000,)]


@pytest.mark.usefixtures("redirected")
def test_the_classes_of_sqlite3_count_as_no_factory(path):
    with closing(sqlite3.connect(path, 5, 0, None, True, sqlite3.Connection)) as db:
        assert db.isolation_level is None
        assert db.cursor(sqlite3.Cursor).execute("SELECT v FROM t").fetchall() == [("cluster",)]


@pytest.mark.usefixtures("redirected")
def test_only_subclasses_of_our_classes_can_be_factories(path):
    with pytest.raises(TypeError, match=r"my app\.db is redirected.*zraft\.sqlite\.Connection"):
        sqlite3.connect(path, factory=type("Theirs", (sqlite3.Connection,), {}))
    with closing(sqlite3.connect(path)) as db:
        with pytest.raises(TypeError, match=r"my app\.db is redirected.*zraft\.sqlite\.Cursor"):
            db.cursor(factory=type("Theirs", (sqlite3.Cursor,), {}))
        assert type(db.cursor(ours := type("Ours", (zraft.sqlite.Cursor,), {}))) is ours
    ours = type("Ours", (zraft.sqlite.Connection,), {})
    with closing(sqlite3.connect(path, factory=ours)) as db:
        assert type(db) is ours


# The text at the path


@pytest.mark.usefixtures("redirected")
def test_each_way_round_the_redirect_fails(path):
    before = files()
    for connect in (ORIGINAL, sqlite3.Connection):
        with closing(connect(path)) as db, pytest.raises(sqlite3.Error, match="not a database"):
            db.execute("CREATE TABLE lost (v)")
    for opened in (":memory:", path):
        for sql in (f"ATTACH '{path}' AS other", f"VACUUM INTO '{path}'"):
            with pytest.raises(sqlite3.Error, match=r"not a database|already exists"):
                rows(opened, sql=sql)
    assert files() == before


@pytest.mark.usefixtures("redirected")
def test_after_a_deletion_the_data_stay_and_the_text_returns(path):
    before = files()
    path.unlink()
    assert rows(path) == [("cluster",)]
    assert files() == before


@pytest.mark.usefixtures("redirected")
def test_a_file_that_is_put_there_later_is_not_hidden(path):
    rows("backup.db", sql="CREATE TABLE restored (v)")
    Path("backup.db").replace(path)
    with pytest.raises(sqlite3.ProgrammingError, match="would hide its content"):
        sqlite3.connect(path)


def test_an_empty_file_or_a_missing_directory_gets_the_text(path):
    path.touch(0o640)
    before = path.stat()
    for file in (path, Path("not/yet/app.db")):
        redirect(file, "shop")
        assert file.read_text() == TEXT
    assert (path.stat().st_ino, path.stat().st_mode) == (before.st_ino, before.st_mode)


@pytest.mark.parametrize("text", [TEXT, TEXT.replace("\n", "\r\n"), "\ufeff" + TEXT.strip()])
def test_a_text_that_is_there_is_not_written_again(path, text):
    path.write_bytes(text.encode())
    redirect(path, "shop")
    assert path.read_bytes() == text.encode()


@pytest.mark.parametrize(
    ("content", "complaint"),
    [
        ({"": "x"}, "would hide its content"),
        ({"": TEXT + "my notes"}, "would hide its content"),
        ({"": TEXT.replace("shop", "old")}, 'stands for the database "old"'),
        ({"-wal": "x"}, "app.db-wal may have commits"),
        ({"": "", "-journal": ""}, "app.db-journal may have commits"),
        ({"": TEXT, "-wal": "x"}, "app.db-wal may have commits"),
    ],
)
def test_other_content_is_refused_and_stays(path, content, complaint):
    for suffix, text in content.items():
        Path(f"{path}{suffix}").write_text(text)
    before = files()
    with pytest.raises(sqlite3.ProgrammingError, match=complaint):
        redirect(path, "shop")
    assert files() == before
    assert sqlite3.connect is ORIGINAL


@pytest.mark.parametrize("make", [os.mkdir, os.mkfifo])
def test_a_path_that_is_no_file_is_refused(path, make):
    make(path)
    with pytest.raises(sqlite3.ProgrammingError, match="is no file"):
        redirect(path, "shop")


@pytest.mark.parametrize("arguments", [(":memory:", "shop"), ("", "shop"), ("shop", "a/app.db")])
def test_wrong_arguments_leave_nothing(arguments):
    with pytest.raises(sqlite3.ProgrammingError, match=r"names no file|cannot name a database"):
        redirect(*arguments)
    assert files() == {}


@pytest.mark.parametrize("spelling", ["~/app.db", "sqlite:///app.db"])
def test_a_spelling_that_only_a_library_understands_is_refused(spelling):
    with pytest.raises(sqlite3.ProgrammingError, match="path of the file itself"):
        redirect(spelling, "shop")
    assert os.listdir() == []


def shell(commands):
    search = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    subprocess.run(["sh", "-ec", commands], env=os.environ | {"PATH": search}, check=True)


def test_the_commands_of_the_refusal_move_a_database_in(cluster, name, path):
    program = (
        f"import os, sqlite3; db = sqlite3.connect({path.name!r}); db.executescript("
        "'PRAGMA journal_mode = WAL; CREATE TABLE t AS SELECT 7 AS v'); os._exit(0)"
    )
    shell(f"python -c {shlex.quote(program)}")  # the table is only in the -wal
    with pytest.raises(sqlite3.ProgrammingError) as caught:
        redirect(path, name, cluster=cluster.name)
    shell(str(caught.value).partition("\n")[2])
    redirect(path, name)
    assert rows(path) == rows(f"{path}.imported") == [(7,)]


def test_the_command_of_the_error_prepares_a_read_only_image(path, monkeypatch):
    def refuse(*_arguments, **_options):
        raise OSError(errno.EROFS, "Read-only file system")

    with monkeypatch.context() as read_only:
        read_only.setattr(Path, "mkdir", refuse)
        with pytest.raises(sqlite3.OperationalError, match="Read-only file system") as caught:
            redirect(path, "shop")
        shell(str(caught.value).partition("needs no cluster: ")[2])
        redirect(path, "shop")
    assert path.read_text() == TEXT


def test_many_workers_start_at_once(path):
    program = """if True:
        import multiprocessing, zraft.sqlite

        def work():
            for number in range(20):
                barrier.wait(60)
                zraft.sqlite.redirect(f"{number}/app.db", "shop")

        forks = multiprocessing.get_context("fork")
        barrier = forks.Barrier(4)
        workers = [forks.Process(target=work) for _ in range(4)]
        for step in (forks.Process.start, forks.Process.join):
            list(map(step, workers))
        assert [worker.exitcode for worker in workers] == [0] * 4
    """
    subprocess.run([sys.executable, "-c", program], check=True)
    assert [file.read_text() for file in path.parent.glob("*/*")] == [TEXT] * 20
