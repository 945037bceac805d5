"""The second promise for `zraft.sqlite`: a database belongs to no release."""

import json
import os
import subprocess
from contextlib import ExitStack
from itertools import product
from pathlib import Path

import pytest

import zraft
from tests.releases.programs import COMMAND, RELEASES, ROOT, python, release, unpack
from zraft._version import __version__
from zraft.sqlite.store.layout import Keys
from zraft.sqlite.store.writer import BATCH_BLOCKS

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.needs("history")]

PROGRAM = Path(__file__).with_name("sqlite_program.py")
FIRST = release("0.13.0")


def versions():
    """The first release has the oldest databases, so CI takes that one."""
    first, *later = RELEASES[RELEASES.index(FIRST) :]
    return [first, *(pytest.param(one, marks=pytest.mark.thorough) for one in later)]


@pytest.mark.parametrize("version", versions(), ids=str)
def test_a_release_and_today_each_open_whole_what_the_other_wrote(version, tmp_path):
    take_turns(version, tmp_path, {})


@pytest.mark.thorough
def test_the_last_release_and_today_each_read_and_tidy_a_large_commit_of_the_other(tmp_path):
    assert take_turns(RELEASES[-1], tmp_path, {"UNTIDY": "1"}) > BATCH_BLOCKS


READER = """
import sys, zraft.sqlite
db = zraft.sqlite.connect("db", timeout=60, isolation_level=None)
for sql in sys.stdin:
    print(db.execute(sql).fetchall(), flush=True)
"""


@pytest.mark.thorough
@pytest.mark.parametrize("nodes", ["old", "new"])
def test_running_processes_of_both_releases_on_one_host_see_each_others_commits(tmp_path, nodes):
    sources = {"old": unpack(release("0.15.0"), tmp_path / "old"), "new": ROOT}
    places = dict.fromkeys(("ZRAFT_HOME", "XDG_RUNTIME_DIR", "XDG_CACHE_HOME"), str(tmp_path))
    options = {"env": os.environ | places, "cwd": tmp_path, "text": True}
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    cluster = [*python(sources[nodes]), "-c", COMMAND, "cluster"]

    def ask(process, sql):
        print(sql, file=process.stdin, flush=True)
        return process.stdout.readline().strip()

    with ExitStack() as stack:
        stack.callback(subprocess.run, [*cluster, "down", "--purge", "--yes"], **options)
        subprocess.run([*cluster, "up", "-n", "1", "--http", "off"], check=True, **options)
        commands = ([*python(sources[one]), "-c", READER] for one in ("old", "new", "new"))
        processes = [
            stack.enter_context(subprocess.Popen(one, **options, **pipes)) for one in commands
        ]
        ask(
            processes[0],
            "CREATE TABLE t AS WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n"
            " LIMIT 5000) SELECT 0 AS v, zeroblob(3000) AS pad FROM n",
        )
        total = 0
        for writer, rows in product(processes[:2], (1, 200, 5000)):  # small, large, and a gap
            ask(writer, f"UPDATE t SET v = v + 1 WHERE rowid <= {rows}")
            ask(writer, "CREATE TABLE copy AS SELECT * FROM t LIMIT 200")  # into free pages
            total += rows
            for reader in processes:
                assert ask(reader, "SELECT sum(v) FROM t") == f"[({total},)]"
                assert (
                    ask(
                        reader,
                        "SELECT sum(v) = (SELECT sum(v) FROM t WHERE rowid <= 200) FROM copy",
                    )
                    == "[(1,)]"
                )
            ask(writer, "DROP TABLE copy")


def take_turns(version, tmp_path, variables):
    """Return how many staged blocks are left in the end."""
    old = unpack(version, tmp_path)
    with zraft.start(nodes=1) as cluster:
        environ = cluster.environ | {"ZRAFT_CLUSTER": cluster.name} | variables

        def run(source, *steps):
            words = [*python(source), PROGRAM, *steps]
            return json.loads(subprocess.check_output(words, env=environ, cwd=tmp_path))

        # Each creates a database, and changes that of the other. Every step checks all before it.
        assert run(old, "old:0") == version.version
        assert run(ROOT, "old:1", "new:0") == __version__
        assert run(old, "old:2", "new:1") == version.version
        assert run(ROOT, "old:3", "new:2") == __version__
        with cluster.client() as client:
            return client.kv.count(Keys("old").next_blocks)
