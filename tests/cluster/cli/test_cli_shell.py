"""`zraft call`, `zraft sql` and the import of an SQLite file, on real nodes."""

import json
import os
import pty
import re
import select
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from tests.cluster.harness import STEADY, live_cluster, read_events, wait_until
from tests.cluster.in_process import call_as_process, run_in_process
from tests.cluster.supervised import home
from tests.support.manual import section
from zraft import Client, PermissionDenied
from zraft.cli.main import main
from zraft.cluster.connect.contexts import use_access
from zraft.cluster.control import Cluster
from zraft.cluster.provision.keyring import add_key
from zraft.machine.objects import shell
from zraft.machine.objects.addressed import encode_addressed

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

ROOT = Path(__file__).parents[3]
BIN = Path(sys.executable).parent
EXAMPLE = re.compile(r"^    \$ (.*)\n((?:    (?!\$ ).*\n)*)", re.MULTILINE)

CLASSES = """
from dataclasses import dataclass

import zraft


@dataclass
class Note:
    text: str
    is_read: bool = False


class Notes(zraft.Replicated):
    notes: list[Note]

    @zraft.query
    def echo(self, text: str, how: str) -> str | list[str]:
        if how == "raise":
            raise ValueError(text)
        return text if how == "text" else [text]

    @zraft.command
    def add(self, text: str, copies: int = 1) -> list[Note]:
        if not text:
            raise ValueError("empty\\x1b[2J")
        self.notes += [Note(text)] * copies
        return [*self.notes]


class Tables(zraft.Database):
    schema = {1: "CREATE TABLE t (a); INSERT INTO t VALUES ('it;s')"}

    @zraft.query
    def count(self) -> int:
        return self.db.execute("SELECT count(*) FROM t").fetchone()[0]
"""


@pytest.fixture(scope="module")
def live(tmp_path_factory):
    """One node over tcp. Only the node can import its classes."""
    directory = tmp_path_factory.mktemp("classes")
    (directory / "only_there.py").write_text(CLASSES)
    machine = {"objects": "only_there:Notes only_there:Tables", "directory": str(directory)}
    with live_cluster(1, settings={**STEADY, "machine": machine}, transport="tcp") as shared:
        yield shared


def machine_with(live, role, label):
    """Return the environment of a machine that has only an access file."""
    environ = {**live.environ, "ZRAFT_HOME": str(live.home.parent / label), "ZRAFT_CLUSTER": "far"}
    use_access("far", add_key(live.cluster, label, role, 60_000), environ)
    return environ


def run(environ, *words, expect=0, stdin=b""):
    done = run_in_process([*words, "--timeout", "60s"], environ, stdin=stdin)
    assert done.returncode == expect, done
    return (done.stdout + done.stderr).decode()


def test_a_client_calls_a_class_whose_code_it_lacks(live):
    client = machine_with(live, "client", "caller")
    assert "add(text: str, copies: int = 1) -> list[Note]" in run(client, "call", "Notes")
    assert "a whole number" in run(client, "call", "Notes.add", "text=a", "copies=1,5", expect=2)
    assert "no argument txet" in run(client, "call", "Notes.add", "txet=a", expect=2)
    assert "not NAME=VALUE" in run(client, "call", "Notes.add", "a", expect=2)
    assert r"raised ValueError: empty\x1b[2J" in run(client, "call", "Notes.add", "text=", expect=2)
    added = json.loads(run(client, "call", "Notes.add", "text=007=true", "--json"))
    assert added["result"] == [{"text": "007=true", "is_read": False}]
    assert run(client, "call", "Tables.count") == "1\n"


@pytest.mark.parametrize(
    ("words", "advice"),
    [
        (["call", "Ntoes.add", "text=a"], "did you mean Notes?"),
        (["call", "notes"], "did you mean Notes?"),
        (["sql", "Tabels", "SELECT 1"], "did you mean Tables?"),
        (["call", "Shop"], "to add a class"),
    ],
)
def test_an_unknown_class_is_answered_with_the_known_ones(live, words, advice):
    said = run(live.environ, *words, "-C", live.cluster.name, expect=2)
    assert "its classes are Notes, Tables" in said
    assert advice in said
    assert ("--object" in said) == (advice == "to add a class")


@pytest.mark.parametrize("role", ["client", "reader"])
def test_only_an_admin_runs_sql_and_a_refusal_is_audited(live, role):
    limited = machine_with(live, role, f"only-{role}")
    assert "role admin" in run(limited, "sql", "Tables", "SELECT * FROM t", expect=2)
    request = encode_addressed("Tables", shell.encode_request(shell.Sql("Tables", "SELECT 1")))
    with Client("far", environ=limited, timeout=60) as client, pytest.raises(PermissionDenied):
        client.query(request, consistency="stale")

    def refusal():
        events = read_events(live.directory / "n1")
        return next((e for e in events if e.get("user") == f"(key only-{role})"), None)

    event = wait_until("the refusal is logged", refusal, timeout_ms=60_000)
    assert (event["operation"], event["missing"]) == ("sql", "the role admin")


def test_a_script_from_windows_runs_until_its_first_error(live):
    admin = machine_with(live, "admin", "scripts")
    script = "-- a report\r\n.tables\r\nSELECT a\r\nFROM t;\r\nDELETE FROM t;\r\nSELECT 'later';"
    said = run(admin, "sql", "Tables", "-o", "plain", stdin=script.encode("utf-16"), expect=2)
    assert said.startswith("t\nit;s\nerror[usage]: DELETE is refused")
    assert "in: DELETE FROM t;" in said
    assert "later" not in said
    assert run(admin, "sql", "Tables") == run(admin, "sql", "Tables", ".quit;\nSELECT 1") == ""
    assert run(admin, "sql", "Tables", "\ufeffSELECT 7", "-o", "plain").split()[-1] == "7"
    assert "zraft sql -- …" in run(admin, "sql", "Tables", "-- a report\nSELECT 1", expect=2)
    assert "Notes has no tables" in run(admin, "sql", "Notes", "SELECT 1", expect=2)


ORDINARY = "می\u200cخواهم 👩\u200d💻 山\u3000田 1\xa0€ שלום\u200f \U0001fae9"
HOSTILE = "\x1b]0;x\x07\x9b2J\x7f\u202e\r."


def on_terminal(environ, *words):
    def as_terminal():
        sys.stdout.isatty = lambda: True
        return main([*words, "--no-color", "--timeout", "60s"])

    done = call_as_process(as_terminal, environ)
    return (done.stdout + done.stderr).decode()


@pytest.mark.parametrize("flags", ["", "--json", "-o plain", "--field"])
def test_a_terminal_gets_ordinary_text_unchanged_and_no_control_character(live, flags):
    environ = {**live.environ, "ZRAFT_CLUSTER": live.cluster.name}
    text = ORDINARY + HOSTILE
    run(environ, "kv", "put", text, text)
    select = ["sql", "Tables", f"SELECT '{text}' AS `{text}`"]
    echo = ["call", "Notes.echo", f"text={text}"]
    commands = [
        (select, "rows.0.0"),
        ([*echo, "how=text"], "result"),
        ([*echo, "how=list"], "result"),
        ([*echo, "how=raise"], "result"),
        (["kv", "get", text], "value"),
        (["kv", "scan"], "items.0.key"),
        (["kv", "ls"], "items.0"),
        (["kv", "export"], "file"),
    ]
    for words, field in commands if flags else [*commands, ([*select, "--csv"], "")]:
        shown = on_terminal(environ, *words, *flags.replace("field", f"field {field}").split())
        assert ORDINARY in shown, words
        assert not set(HOSTILE).intersection(shown.replace("\r\n", "")).difference("]0;x2J."), words
    assert json.loads(on_terminal(environ, "kv", "get", text, "--json"))["value"] == text
    assert on_terminal(environ, "kv", "get", text, "--encoding", "raw") == text
    assert run(environ, "kv", "get", text, "--field", "value") == f"{text}\n"


def at_prompt(environ, *steps):
    """Type each text once the one before it has led to the expected output and a prompt."""
    leader, follower = pty.openpty()
    streams = dict.fromkeys(("stdin", "stdout", "stderr"), follower)
    words = [BIN / "zraft", "sql", "Tables", "--timeout", "60s"]
    with subprocess.Popen(words, env={**environ, "TERM": "xterm"}, **streams) as process:
        try:
            for typed, expected in (("", "Ctrl-D"), *steps):
                os.write(leader, typed.encode())
                shown = ""
                while "> " not in shown.partition(expected)[2]:
                    assert select.select([leader], [], [], 60)[0], shown
                    shown += os.read(leader, 4096).decode()
            os.write(leader, b".quit\n")
            assert process.wait(60) == 0
        finally:
            process.kill()
            os.close(leader)
            os.close(follower)


def test_the_prompt_outlives_an_error_and_recalls_a_whole_statement_the_next_time(live):
    admin = machine_with(live, "admin", "prompt")
    at_prompt(
        admin, ("SELECT x;\n", "no such column"), ("SELECT 6 -- six\n", "six"), ("* 7;\n", "42")
    )
    at_prompt(admin, ("\x1b[A\x1b[A\n", "42"))  # the newest one is .quit


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("page", "heading", "commands"),
    [
        ("databases.md", "Databases: replicated SQLite", 12),
        ("classes.md", "Call a class from the command line", 7),
    ],
)
def test_the_samples_of_a_guide_print_what_it_shows(page, heading, commands, tmp_path):
    guide = section(f"build/{page}", heading, subsections=True)
    programs = re.findall(r"```python\n(.*?)```", guide, re.DOTALL)
    names = re.findall(r"\$ python (\S+)", guide)
    for name, program in zip(names, programs, strict=True):
        (tmp_path / name).write_text(program)
    (tmp_path / "examples").symlink_to(ROOT / "examples")
    examples = EXAMPLE.findall(guide)
    assert len(examples) == commands
    # Not every machine has SQLite's own shell.
    sqlite = (
        "import sqlite3, sys; db = sqlite3.connect(sys.argv[1], isolation_level=None)\n"
        "for sql in sys.argv[2].split(';'): [print(*row, sep='|') for row in db.execute(sql)]"
    )
    with home() as place:
        environ = {**place.environ, "PATH": f"{BIN}:{os.environ['PATH']}", "SQLITE": sqlite}
        options = {"env": environ, "cwd": tmp_path, "text": True, "stderr": subprocess.STDOUT}
        try:
            for command, shown in examples:
                script = re.sub("^sqlite3", 'python -c "$SQLITE"', command)
                done = subprocess.run(
                    ["bash", "-c", script], stdout=subprocess.PIPE, check=False, **options
                )
                assert done.returncode == 0, done.stdout
                pattern = re.escape(re.sub("(?m)^    ", "", shown)).replace("…", ".*")
                assert not shown or re.fullmatch(pattern, done.stdout), (command, done.stdout)
        finally:
            subprocess.run(["zraft", "cluster", "down"], check=False, **options)


@pytest.mark.thorough
def test_imported_rows_outlive_a_kill_a_new_member_and_a_restart(tmp_path):
    with closing(sqlite3.connect(tmp_path / "app.sqlite")) as source:
        source.executescript(
            "CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT UNIQUE, data);"
            " INSERT INTO t VALUES (7, 'old', NULL)"
        )
    with home() as place:
        environ = {**place.environ, "ZRAFT_CLUSTER": "t", "PYTHONPATH": str(ROOT)}
        restore = ["backup", "restore", str(tmp_path / "app.sqlite"), "-n", "3", "--yes", "--json"]
        restore += ["--object", "tests.support.databases:Sql"]
        assert json.loads(run(environ, *restore))["sqlite"]["rows"] == {"t": 1}
        assert "exists" in run(environ, *restore, expect=2)
        assert [path.name for path in place.state.iterdir()] == ["t"]
        run(environ, "node", "kill", "leader", "--wait")
        assert run(environ, "call", "Sql.add", "name=new") == "8\n"
        run(environ, "node", "add", "n4")
        run(environ, "cluster", "down")
        run(environ, "cluster", "up")
        rows = run(
            environ, "sql", "Sql", "SELECT id, name FROM t ORDER BY id", "--at", "n4", "-o", "plain"
        )
        assert rows == "7\told\n8\tnew\n"
        run(environ, "cluster", "down")


@pytest.mark.thorough
def test_an_import_whose_backup_vanished_under_the_supervisor_is_repeated(tmp_path, monkeypatch):
    """That happens at a Ctrl-C while the members get their copies."""
    with closing(sqlite3.connect(tmp_path / "app.sqlite")) as source:
        source.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT UNIQUE, data)")
    restore = ["backup", "restore", str(tmp_path / "app.sqlite"), "-n", "1", "--yes"]
    restore += ["--object", "tests.support.databases:Sql"]
    up = Cluster.up

    def without_backup(spec, *rest):
        Path(spec.restore).unlink()
        return up(spec, *rest)

    with home() as place:
        environ = {**place.environ, "ZRAFT_CLUSTER": "t", "PYTHONPATH": str(ROOT)}
        with monkeypatch.context() as patch:
            patch.setattr(Cluster, "up", without_backup)
            run(environ, *restore, expect=74)
        assert "repeat the command that began" in run(environ, "cluster", "up", expect=74)
        run(environ, *restore)
        assert run(environ, "call", "Sql.add", "name=new") == "1\n"
        run(environ, "cluster", "down")
