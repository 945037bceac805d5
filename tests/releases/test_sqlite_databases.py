"""The second promise for `zraft.sqlite`: a database belongs to no release."""

import json
import subprocess
from pathlib import Path

import pytest

import zraft
from tests.releases.programs import RELEASES, ROOT, python, release, unpack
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
