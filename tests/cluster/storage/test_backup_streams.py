"""`-` as the file of a backup, and standard output that holds only the result."""

import gzip
import json
import os
import subprocess
import sys

import pytest

from tests.cluster.in_process import run_in_process
from tests.cluster.supervised import NAME, home
from zraft.inputs.files import INPUT_COPY
from zraft.storage.snapshots.format import MAGIC

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

NOISY = """
import atexit, os, zraft
print("noise")
os.write(1, b"noise")
atexit.register(print, "noise")

class Noisy(zraft.Replicated):
    count: int = 0

    @zraft.command
    def add(self) -> None:
        self.count += 1
"""


@pytest.fixture
def place():
    with home() as place:
        yield place


def cli(place, line, stdin=b"", expect=0):
    done = run_in_process(["-C", NAME, *line.split()], place.environ, stdin=stdin, cwd=place.base)
    assert done.returncode == expect, done.stderr.decode()
    return done


def program(place, line, stdout=subprocess.PIPE, **more):
    words = [sys.executable, "-m", "zraft", "-C", NAME, *line.split()]
    return subprocess.run(
        words,
        env=place.environ,
        cwd=place.base,
        stdout=stdout,
        stderr=subprocess.PIPE,
        check=False,
        **more,
    )


def test_a_backup_goes_through_pipes(place):
    place.up(1)
    cli(place, "kv put a kept --timeout 30s")
    saved = cli(place, "backup save -")
    assert b"saved to standard output" in saved.stderr
    assert not (place.base / "-").exists()
    assert json.loads(cli(place, "backup verify - --json", saved.stdout).stdout)["path"] == "-"
    assert b"standard input" in cli(place, "backup verify -", saved.stdout[:-9], 65).stderr
    exists = cli(place, "backup restore - --yes", saved.stdout, 2).stderr
    assert b"backup restore - " in exists
    assert INPUT_COPY.encode() not in exists
    (place.state / f".import-{NAME}").mkdir()
    cli(place, "cluster down --purge --yes")
    assert b"restore - --yes" in cli(place, "backup restore -", saved.stdout, 2).stderr
    assert os.listdir(place.state) == []
    cli(place, "backup restore - -n 1 --yes", saved.stdout)
    assert cli(place, "kv get a").stdout == b"kept\n"
    assert os.listdir(place.state) == [NAME]


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize(
    ("verb", "stream", "says"),
    [
        ("verify", gzip.compress(b"a backup"), b"gzip -dc - > FILE"),
        ("verify", b'{"header": {}}', b"kv import -"),
        ("verify", b"SQLite format 3\0" + bytes(200), b"restore - --object"),
        ("verify", MAGIC + bytes(200), b"standard input: "),
        ("restore --object app:Shop", b"CREATE TABLE t (a)", b"standard input is not an SQLite"),
    ],
    ids=["gzip", "json", "sqlite", "damaged", "sql"],
)
def test_a_refusal_never_names_the_copy_of_standard_input(place, verb, stream, says):
    stderr = cli(place, f"backup {verb} -", stream, 65).stderr
    assert says in stderr
    assert INPUT_COPY.encode() not in stderr


@pytest.mark.thorough
def test_a_dash_is_never_a_file(place):
    place.up(1)
    assert b"has the JSON result" in cli(place, "backup save - --json", expect=2).stderr
    ours, terminal = os.openpty()
    with open(ours, "rb"), open(terminal, "wb") as stdout:
        refused = program(place, "backup save -", stdout)
    assert (refused.returncode, b"is a terminal" in refused.stderr) == (2, True)
    assert not (place.base / "-").exists()
    cli(place, "backup save ./-")
    assert b"is empty" in cli(place, "backup verify -", expect=74).stderr
    assert cli(place, "backup verify ./-", b"unread").stderr == b""


@pytest.mark.thorough
def test_a_stream_that_breaks_is_no_backup(place):
    place.up(1)
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "wb") as stdout:
        assert program(place, "backup save -", stdout).returncode == 74
    assert place.cluster().table()["n1"].backup_age_ms is None
    cli(place, "backup save -")
    assert place.cluster().table()["n1"].backup_age_ms is not None


@pytest.mark.thorough
def test_what_a_module_prints_stays_out_of_a_result(place):
    (place.base / "noisy.py").write_text(NOISY)
    up = program(place, "cluster up -n 1 --object noisy:Noisy --json")
    (place.directory / "n1/snap/writing.tmp").mkdir()  # so the command has to load the class
    saved = program(place, "backup save -")
    verified = program(place, "backup verify - --json", input=saved.stdout)
    assert [one.stderr.count(b"noise") for one in (up, saved, verified)] == [3, 3, 3]
    assert [json.loads(one.stdout)["ok"] for one in (up, verified)] == [True, True]
    plain = program(place, "backup verify -", input=saved.stdout)
    assert (plain.returncode, plain.stderr.count(b"noise")) == (0, 3)
