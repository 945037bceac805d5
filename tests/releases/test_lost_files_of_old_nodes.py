"""The first promise, for a node of 0.10.0 that has lost a file: today's commands restart it too."""

import shutil
from typing import NamedTuple

import pytest

from tests.cluster.supervised import NAME, Home, home
from tests.releases.programs import ROOT, release, run_in_turn, unpack
from tests.releases.test_stored_data import MACHINES, User
from zraft import Client
from zraft.cluster.lifecycle import lost_files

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


@pytest.mark.parametrize(
    ("old", "line", "is_idle"),
    [
        ("all", "cluster restart", False),
        ("all", "cluster deploy", False),
        ("bank", "node restart n1", True),  # its stop would take no snapshot
        ("store", "cluster restart --all-at-once", True),
    ],
    indirect=["old"],
)
def test_a_restart_has_the_snapshot_replaced_first(old, line, is_idle):
    data = old.user.read(old.kind)
    if is_idle:
        old.user.zraft("snapshot take all")
    old.lose("snap/*.snap")
    assert "not start again" not in old.today(line)
    assert old.user.read(old.kind) == data


@pytest.mark.parametrize("old", ["bank"], indirect=True)
def test_if_that_fails_a_node_without_a_database_is_refused(old):
    old.lose("snap/*.snap")
    (old.place.directory / "n1/snap/writing.tmp").mkdir()
    assert "snapshot take n1" in old.today("node restart n1", 65)


def test_if_that_fails_a_busy_node_with_a_database_gets_a_warning(old):
    old.lose("snap/*.snap")
    (old.place.directory / "n1/snap/writing.tmp").mkdir()
    (warning,) = lost_files.check_files(old.place.cluster(), ["n1"])
    assert "unless a last snapshot" in warning


def test_no_snapshot_is_requested_into_a_copy_that_has_taken_the_nodes_place(old):
    old.lose("snap/*.snap")
    node = old.place.directory / "n1"
    shutil.copytree(node.rename(old.place.base / "aside"), node)
    (warning,) = lost_files.check_files(old.place.cluster(), ["n1"])
    assert "unless a last snapshot" in warning
    assert [*node.glob("snap/*")] == []


@pytest.mark.parametrize("line", ["node restart n1", "cluster restart", "cluster deploy"])
def test_only_a_kill_is_refused_after_the_loss_of_an_older_segment(old, line):
    with Client(NAME, environ=old.place.environ, timeout=30) as client:
        for _ in range(5):
            client.kv.put("large", bytes(1 << 20))
        client.kv.delete("large")
    data, lost = old.user.read(old.kind), old.lose("wal/*.wal")
    old.today("cluster restart --all-at-once", 65)
    assert old.today(line).count(f"{lost} was deleted, unless a last snapshot") == 1
    assert old.user.read(old.kind) == data


def test_no_snapshot_replaces_the_only_segment(old):
    old.lose("wal/*.wal")
    assert "backup save" in old.today("cluster restart", 65)
