"""`zraft sqlite` on a real node. tests/unit/sqlite/admin has the files and the faults."""

import json
import os
import pty
import re
import select
import shlex
import signal
import sqlite3
import subprocess
import sys
from contextlib import closing, contextmanager
from functools import partial

import pytest

from tests.cluster.harness import STEADY, live_cluster
from tests.cluster.in_process import run_in_process
from tests.cluster.reader import new_reader
from zraft.cluster.backup.continuous.chains import first_file
from zraft.cluster.backup.continuous.folder import Folder
from zraft.cluster.backup.revisions import saved_store
from zraft.storage.backups import open_backup

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

CLASS = """
import zraft

class Tables(zraft.Database):
    schema = {1: "CREATE TABLE t (a)"}

    @zraft.query
    def one(self) -> int:
        return 1
"""
WITHOUT_APSW = (
    "import sys; sys.modules['apsw'] = None; from zraft.cli.main import main; sys.exit(main())"
)


@pytest.fixture(scope="module")
def live(tmp_path_factory):
    directory = tmp_path_factory.mktemp("classes")
    (directory / "tables.py").write_text(CLASS)
    machine = {"objects": "tables:Tables", "directory": str(directory)}
    with live_cluster(1, settings={**STEADY, "machine": machine}, transport="tcp") as shared:
        yield shared


@pytest.fixture
def environ(live):
    return {**live.environ, "ZRAFT_CLUSTER": live.cluster.name}


@pytest.fixture
def zraft(environ, tmp_path):
    def run(*words, expect=0, stdin="", environ=environ):
        data = stdin.encode() if isinstance(stdin, str) else stdin
        done = run_in_process([*words, "--timeout", "60s"], environ, stdin=data, cwd=tmp_path)
        assert done.returncode == expect, done
        return (done.stderr if expect else done.stdout).decode()

    return run


def rows(zraft, name, sql):
    return json.loads(zraft("sqlite", "shell", name, sql, "--json"))["rows"]


def test_a_database_moves_out_and_in_and_nothing_is_lost_without_yes(zraft, tmp_path):
    zraft("sqlite", "shell", "moved", "CREATE TABLE t AS SELECT 1 AS a")
    assert zraft("sqlite", "export", "moved", "a.db", "--field", "size_bytes") == "8192\n"
    zraft("sqlite", "shell", "moved", "UPDATE t SET a = 2")
    for words in (["export", "moved", "a.db"], ["import", "moved", "a.db"], ["drop", "moved"]):
        assert f"zraft -C t sqlite {' '.join(words)} --yes" in zraft("sqlite", *words, expect=2)
    assert rows(zraft, "moved", "SELECT a FROM t") == [[2]]
    assert zraft("sqlite", "import", "copy", "a.db", "--field", "replaced") == "false\n"
    assert zraft("sqlite", "import", "moved", "a.db", "--yes", "--field", "replaced") == "true\n"
    assert rows(zraft, "moved", "SELECT a FROM t") == [[1]]
    assert "copy\tok\t8192\t1\t0\t-\t-\n" in zraft("sqlite", "list", "-o", "plain")
    assert re.fullmatch(
        r"NAME .* STORED\ncopy .* - +\d{4} bytes\n", zraft("sqlite", "list", "copy")
    )
    zraft("sqlite", "export", "copy", "a.db", "--yes")
    zraft("sqlite", "drop", "moved", "--yes")
    for words in (["list"], ["drop"], ["drop", "--yes"]):
        assert 'no database "moved"' in zraft("sqlite", *words, "moved", expect=4)
    assert "cannot name a database" in zraft("sqlite", "import", "./a.db", "moved", expect=2)
    assert [path.name for path in tmp_path.iterdir()] == ["a.db"]


def test_an_earlier_state_names_its_commits_and_overwrites_no_file_unasked(zraft, tmp_path):
    zraft("sqlite", "shell", "undone", "CREATE TABLE t AS SELECT 1; DELETE FROM t")
    zraft("sqlite", "drop", "undone", "--yes")
    export = partial(zraft, "sqlite", "export", "undone", "a.db", "--before")
    assert "then a drop" in export("0s")
    advice = re.search(r"try: zraft (.* --before 2\S+ --yes.*)", export("0s", expect=2))[1]
    deleted = zraft(*shlex.split(advice), "--field", "last_commit.time").strip()
    assert f"left out:   {deleted} by pid {os.getpid()} on " in export(deleted, "--yes")
    zraft("sqlite", "shell", "kept", "CREATE TABLE t (v)")
    assert "the present state" in zraft("sqlite", "export", "kept", "b.db", "--before", "0s")
    assert "in the future" in export("9000-01-01 0:00", "--yes", expect=4)
    assert "before the oldest commit" in export("1 week ago", "--yes", expect=4)
    for text in ("", "14.05", "\udcff"):
        assert "as a time" in export(text, "--yes", expect=2)
    with closing(sqlite3.connect(tmp_path / "a.db")) as db:
        assert db.execute("SELECT * FROM t").fetchall() == [(1,)]


@pytest.mark.thorough
def test_a_listed_commit_is_shown_and_then_undone_once(zraft):
    shell, undo = (partial(zraft, "sqlite", verb, "erred") for verb in ("shell", "undo"))
    assert 'no database "erred"' in undo(expect=4)
    shell("CREATE TABLE t (k INTEGER PRIMARY KEY); INSERT INTO t VALUES (1), (2), (9)")
    shell("DELETE FROM t WHERE k < 9; INSERT INTO t VALUES (10)")
    listed = json.loads(undo("--limit", "2", "--json"))
    time, writer = listed["commits"][0]["time"], listed["commits"][0]["writer"]
    assert (listed["more"], writer.split()[1]) == (True, str(os.getpid()))
    assert undo("-o", "plain").splitlines()[1] == f"{time}\t4096\t{writer}"
    assert "--yes needs --at" in undo("--yes", expect=2)
    asked = undo("--at", time, expect=2)
    assert "t: bring back 2 rows" in asked
    assert f"erred --at {time} --yes" in asked
    assert rows(zraft, "erred", "SELECT k FROM t") == [[9], [10]]
    done = json.loads(undo("--at", time, "--yes", "--json"))
    assert done["tables"] == [{"name": "t", "inserts": 2, "updates": 0, "deletes": 0}]
    assert rows(zraft, "erred", "SELECT k FROM t") == [[1], [2], [9], [10]]
    refusal = undo("--at", time, "--yes", expect=5)
    assert 'table "t", row k = 1' in refusal
    assert f"good.db --before {time}" in refusal
    assert "--at: cannot read" in undo("--at", "noon", expect=2)


def test_the_advice_for_a_doubtful_id_leads_to_the_undo(zraft):
    shell, undo = (partial(zraft, "sqlite", verb, "reused") for verb in ("shell", "undo"))
    shell("CREATE TABLE t (k INTEGER PRIMARY KEY, name, a, b); INSERT INTO t VALUES (1, 'x', 1, 1)")
    shell("UPDATE t SET a = 0; UPDATE t SET b = 2")
    time = undo("--limit", "2", "--field", "commits.0.time").strip()
    assert "add --natural-key t.COLUMN" in undo("--at", time, "--yes", expect=5)
    asked = undo("--at", time, "--natural-key", "t.name", expect=2)
    zraft(*shlex.split(re.search(r"try: zraft (.* --yes)", asked)[1]))
    assert rows(zraft, "reused", "SELECT * FROM t") == [[1, "x", 1, 2]]


def test_a_backup_with_a_class_gives_its_database_without_a_cluster(zraft, environ, tmp_path):
    zraft("sqlite", "shell", "saved", "CREATE TABLE t AS SELECT 1")
    zraft("backup", "save", "b.zbak")
    export = partial(zraft, "sqlite", "export", environ={**environ, "ZRAFT_CLUSTER": "gone"})
    printed = export("saved", "a.db", "--from", "b.zbak")
    assert f"by pid {os.getpid()} on " in printed
    with closing(sqlite3.connect(tmp_path / "a.db")) as db:
        assert db.execute("SELECT * FROM t").fetchall() == [(1,)]
    for words, code, text in [
        ("saved a.db --from b.zbak", 2, "a.db --from b.zbak --yes"),
        ("saved b.zbak --from ./b.zbak --yes", 2, "would overwrite the backup"),
        ("saved c.db --from b.zbak --before 1d", 2, "need a continuous copy"),
        ("saved c.db --chain x", 2, "--chain needs --from"),
        ("./c.db saved --from b.zbak", 2, "cannot name a database"),
        ("saved c.db --from https://example.org/b.zbak", 2, "no destination for backups"),
        ("svaed c.db --from b.zbak", 4, "saved"),
        ("saved c.db --from missing", 4, "no file or folder"),
        ("saved c.db --from .", 4, "has no backups"),
        ("saved c.db --from a.db", 65, "it is an SQLite database"),
    ]:
        assert text in export(*words.split(), expect=code)
    assert sorted(path.name for path in tmp_path.iterdir()) == ["a.db", "b.zbak"]


def test_a_continuous_copy_gives_the_database_of_a_time(zraft, tmp_path):
    copy = Folder(tmp_path / "copy")
    (tmp_path / "copy").mkdir()
    zraft("sqlite", "shell", "copied", "CREATE TABLE t (v)")
    files = []
    for value in 1, 2:
        zraft("sqlite", "shell", "copied", f"INSERT INTO t VALUES ({value})")
        zraft("backup", "save", f"{value}.zbak")
        backup = open_backup(tmp_path / f"{value}.zbak")
        first = first_file(backup.cluster_id, value * 10**9, saved_store(backup).revision)
        files.append(first._replace(time_ms=first.as_of_ms + 1))
        copy.put(files[-1].path, backup.path.read_bytes())
        backup.path.unlink()
    export = partial(zraft, "sqlite", "export", "copied", "a.db", "--from", "copy", "--yes")
    for words, count in (
        ([], 2),
        (["--before", files[1].as_of], 1),
        (["--chain", files[0].chain], 1),
    ):
        assert f"as of {files[count - 1].as_of}" in export(*words)
        with closing(sqlite3.connect(tmp_path / "a.db")) as db:
            assert db.execute("SELECT count(*) FROM t").fetchall() == [(count,)]
    assert "may lack the commits of the last" in export("--before", files[1].as_of)
    assert "no backup from before" in export("--before", files[0].as_of, expect=4)
    assert sorted(path.name for path in tmp_path.iterdir()) == ["a.db", "copy"]


def test_without_a_terminal_a_long_transfer_writes_lines_of_progress(
    zraft, environ, tmp_path, monkeypatch
):
    monkeypatch.setattr("zraft.cli.commands.backup.continuous.LOG_EVERY_MS", -1)
    zraft("sqlite", "shell", "long", "CREATE TABLE t (a)")
    for verb in "export", "import":
        done = run_in_process(["sqlite", verb, "long", "a.db", "--yes"], environ, cwd=tmp_path)
        assert f"{verb}ed 4096 bytes of 8192 bytes" in done.stderr.decode()
    zraft("sqlite", "shell", "long", "INSERT INTO t VALUES (1)")
    time = zraft("sqlite", "undo", "long", "--limit", "1", "--field", "commits.0.time").strip()
    done = run_in_process(["sqlite", "undo", "long", "--at", time, "--yes"], environ, cwd=tmp_path)
    assert "read 4096 bytes of 8192 bytes" in done.stderr.decode()
    assert rows(zraft, "long", "SELECT a FROM t") == []


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(("end", "encoding"), [("\n", "utf-8"), ("\r\n", "utf-16")])
def test_a_dump_loads_exactly(zraft, end, encoding):
    text, name = "a;\r\n.quit\r-- 'größe'\n", f"dump-{encoding}"
    with closing(sqlite3.connect(":memory:")) as db:
        db.executescript(
            "CREATE TABLE t (a); CREATE TRIGGER x DELETE ON t BEGIN SELECT 1; SELECT 2; END"
        )
        db.execute("INSERT INTO t VALUES (?), (zeroblob(1000000))", [text])
        dump = "\n".join(db.iterdump())
    assert zraft("sqlite", "shell", name, stdin=dump.replace("\n", end).encode(encoding)) == ""
    assert rows(zraft, name, "SELECT a FROM t LIMIT 1") == [[text]]
    assert "SELECT 1; SELECT 2; END;" in zraft("sqlite", "shell", name, ".schema")


def test_a_script_ends_at_an_error_or_without_its_commit_and_rolls_back(zraft):
    zraft("sqlite", "shell", "script", "CREATE TABLE t (a)")
    begun = "INSERT INTO t VALUES (1); BEGIN; INSERT INTO t VALUES (2);"
    assert "in: wrong;" in zraft("sqlite", "shell", "script", f"{begun} wrong; COMMIT", expect=2)
    assert "rolled back" in zraft("sqlite", "shell", "script", stdin=begun, expect=2)
    assert zraft("sqlite", "shell", "script", "SELECT a FROM t", "--csv") == "a\r\n1\r\n1\r\n"
    assert zraft("sqlite", "list", "script", "--field", "databases.script.writer") == "\n"


def test_each_shell_points_to_the_other(zraft):
    zraft("sqlite", "shell", "shop", "CREATE TABLE t (a)")
    assert "zraft -C t sqlite shell shop " in zraft("sql", "shop", "SELECT 1", expect=2)
    assert "zraft -C t sqlite shell NAME" in zraft("sql", "my-shop", expect=2)
    assert "zraft -C t sqlite list" in zraft("sql", "list", "SELECT 1", expect=2)
    assert "try: zraft -C t sql Tables" in zraft("sqlite", "shell", "Tables", ".tables", expect=4)
    assert "try: zraft -C t sql Tables" in zraft("sqlite", "export", "tables", "a.db", expect=4)
    assert "zraft -C t sql " not in zraft("sqlite", "shell", "shpo", ".tables", expect=4)


def test_the_shell_says_how_to_get_a_dump(zraft):
    assert "try: zraft -C t sqlite export NAME" in zraft(
        "sqlite", "shell", "any", ".dump t", expect=2
    )
    assert "export" not in zraft("sqlite", "shell", "any", ".mode csv", expect=2)


@contextmanager
def prompt(environ, name):
    """Yield the process, and a function that types a line and waits for a text."""
    ours, theirs = pty.openpty()
    words = [sys.executable, "-m", "zraft", "sqlite", "shell", name]
    before = signal.signal(signal.SIGHUP, signal.SIG_DFL)  # under nohup, the shell would ignore it
    try:
        process = subprocess.Popen(words, env=environ, stdin=theirs, stdout=theirs, stderr=theirs)
    finally:
        signal.signal(signal.SIGHUP, before)

    def type_(line, *expected):
        os.write(ours, line.encode())
        seen = b""
        for text in map(str.encode, expected):
            while text not in seen:
                assert select.select([ours], [], [], 60)[0], seen
                seen += os.read(ours, 4096)
            seen = seen.partition(text)[2]

    try:
        type_("", f"{name}> ")
        yield process, type_
    finally:
        process.kill()
        process.wait()
        os.close(ours)
        os.close(theirs)


@pytest.mark.thorough
def test_the_prompt_outlives_errors_and_ctrl_c_and_gives_its_turn_back(zraft, environ):
    endless = "WITH RECURSIVE n AS (SELECT 1 UNION ALL SELECT 1 FROM n) SELECT count(*) FROM n;\n"
    with prompt({**environ, "TERM": "xterm"}, "typed") as (process, type_):
        type_(".tables\n", "not_found", "typed> ")
        type_(f"CREATE TABLE t (a); {endless}", "running")
        process.send_signal(signal.SIGINT)
        type_("", "interrupted", "typed> ")
        type_("BEGIN; INSERT INTO t VALUES (6 * 7) RETURNING a;\n", "42", "typed> ")
        assert f"pid {process.pid} on " in zraft("sqlite", "list")
        process.send_signal(signal.SIGHUP)
        assert process.wait(60) == 128 + signal.SIGHUP
    assert f"pid {process.pid} on " not in zraft("sqlite", "list")
    assert rows(zraft, "typed", "SELECT * FROM t") == []


@pytest.mark.thorough
def test_without_apsw_help_and_zraft_sql_work_and_each_verb_says_what_to_install(environ):
    def run(*words):
        program = [sys.executable, "-c", WITHOUT_APSW, *words]
        return subprocess.run(program, env=environ, capture_output=True, text=True, check=False)

    assert "Examples" in run("sqlite", "shell", "--help").stdout
    assert "no class shop" in run("sql", "shop", "SELECT 1").stderr
    done = run("sqlite", "list")
    assert (done.returncode, "apsw>=" in done.stderr) == (78, True)


@pytest.mark.parametrize("line", ["import a b", "export a b", "drop a", "shell a"])
def test_each_verb_looks_for_apsw_first(zraft, monkeypatch, line):
    monkeypatch.setitem(sys.modules, "apsw", None)
    monkeypatch.delitem(sys.modules, "zraft.sqlite", raising=False)
    assert "needs the libraries APSW" in zraft("sqlite", *line.split(), expect=78)


@pytest.mark.thorough
def test_no_node_and_no_other_command_tries_to_import_apsw(tmp_path):
    (tmp_path / "apsw.py").write_text("open(__file__ + '.imported', 'w')")
    load_all = "from zraft.cli.main import *; [*map(load_command, NOUNS + VERBS)]"
    with new_reader() as reader:
        reader.environ["PYTHONPATH"] = str(tmp_path)
        reader.type(f"python -c '{load_all}'")
        reader.type("zraft run -n 1 -- sh -c 'zraft kv put sqlite/a/h 1 && zraft cluster status'")
        assert not (tmp_path / "apsw.py.imported").exists()
        reader.type("zraft -C t sqlite list  # fails")
        assert (tmp_path / "apsw.py.imported").exists()


@pytest.mark.thorough
def test_a_user_who_may_read_one_database_sees_only_that(zraft, live, environ, tmp_path):
    zraft("sqlite", "shell", "own", "CREATE TABLE t AS SELECT 1")
    zraft("role", "add", "reader")
    zraft("role", "grant", "reader", "read", "--prefix", "sqlite/own/")
    zraft("user", "add", "ada")
    zraft("user", "grant", "ada", "reader")
    far = {**environ, "ZRAFT_HOME": str(live.home.parent / "far"), "ZRAFT_CLUSTER": "far"}
    (tmp_path / "far.zraft").write_text(zraft("key", "add", "far", "--user", "ada"))
    zraft("cluster", "use", "far.zraft", environ=far)
    ada = partial(zraft, "sqlite", environ=far)
    assert "zraft -C far sqlite list NAME" in ada("list", expect=2)
    assert "8192 bytes" in ada("list", "own")
    assert ada("shell", "own", "SELECT * FROM t", "-o", "plain") == "1\n"
    ada("export", "own", "a.db")
    ada("export", "own", "b.db", "--before", "0s")
    for words in (["shell", "own", "DELETE FROM t"], ["import", "own", "a.db"], ["drop", "own"]):
        yes = [] if "shell" in words else ["--yes"]
        assert "error[permission_denied]" in ada(*words, *yes, expect=2)
