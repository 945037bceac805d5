"""The first promise, for a node of 0.10.0 that has lost a file: today's commands restart it too."""

import shutil
from typing import NamedTuple

import pytest

from tests.cluster.supervised import NAME, Home, home
from tests.releases.programs import ROOT, release, run_in_turn, unpack
from tests.releases.test_stored_data import MACHINES, User
from zraft import Client

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.needs("history")]

SETTINGS = {
    "ZRAFT_SNAPSHOT_TRAILING_ENTRIES": "0",
    "ZRAFT_SNAPSHOT_TRAILING_BYTES": "0",
    "ZRAFT_STORAGE_SEGMENT_BYTES": str(4 << 20),
    "ZRAFT_STORAGE_PREALLOC_BYTES": str(1 << 20),
}


class OldNode(NamedTuple):
    place: Home
    user: User
    kind: str

    def lose(self, pattern):
        (path := min(self.place.directory.glob(f"n1/{pattern}"))).unlink()
        return path

    def today(self, line, expect=0):
        words = ["-C", NAME, *line.split()]
        (done,) = run_in_turn(ROOT, [words], self.place.base, self.place.environ)
        assert done.returncode == expect, done.stderr
        return done.stderr


@pytest.fixture
def old(request, tmp_path):
    """A node with a compacted log, which has applied commands since its snapshot."""
    source, kind = unpack(release("0.10.0"), tmp_path), getattr(request, "param", "all")
    with home() as place:
        shutil.copytree(source / "examples", place.base / "examples")
        user = User(source, place.base, place.environ | SETTINGS)
        user.zraft("cluster up -n 1", *MACHINES[kind])
        user.fill(kind, 1)
        user.zraft("snapshot take all")
        user.fill(kind, 2)
        yield OldNode(place, user, kind)


@pytest.mark.parametrize("line", ["node restart n1", "cluster restart", "cluster deploy"])
def test_a_restart_only_warns_if_the_stop_may_replace_the_snapshot(old, line):
    data, lost = old.user.read(old.kind), old.lose("snap/*.snap")
    assert old.today(line).count(f"{lost} was deleted, unless a last snapshot") == 1
    assert old.user.read(old.kind) == data


def test_a_deploy_only_warns_of_an_older_segment(old):
    with Client(NAME, environ=old.place.environ, timeout=30) as client:
        for _ in range(5):
            client.kv.put("large", bytes(1 << 20))
        client.kv.delete("large")
    data, lost = old.user.read(old.kind), old.lose("wal/*.wal")
    assert f"{lost} was deleted, unless a last snapshot" in old.today("cluster deploy")
    assert old.user.read(old.kind) == data


@pytest.mark.parametrize(
    ("old", "line"),
    [("all", "cluster restart --all-at-once"), ("store", "cluster restart")],
    indirect=["old"],
)
def test_a_restart_that_would_take_no_snapshot_asks_for_one(old, line):
    data = old.user.read(old.kind)
    old.lose("snap/*.snap")
    assert "snapshot take n1" in old.today(line, 65)
    old.today("snapshot take n1")
    old.today(line)
    assert old.user.read(old.kind) == data


def test_no_snapshot_replaces_the_only_segment(old):
    old.lose("wal/*.wal")
    assert "backup save" in old.today("cluster restart", 65)
