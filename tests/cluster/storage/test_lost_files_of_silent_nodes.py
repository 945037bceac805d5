"""A restart does not kill a node that is silent because the user's `snapshot()` is saving it."""

import shutil
from types import SimpleNamespace

import pytest

from tests.cluster.harness import wait_until
from tests.cluster.lifecycle.test_displaced import cli
from tests.cluster.supervised import home, living
from tests.releases.programs import ROOT
from tests.releases.test_stored_data import User
from zraft import clock
from zraft.cluster.restart import lost_files
from zraft.protocol.node import TakeSnapshot

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.needs("history")]

SETTINGS = {
    "ZRAFT_SNAPSHOT_TRAILING_ENTRIES": "0",
    "ZRAFT_SNAPSHOT_TRAILING_BYTES": "0",
    "ZRAFT_STORAGE_SEGMENT_BYTES": str(4 << 20),
    "ZRAFT_STORAGE_PREALLOC_BYTES": str(1 << 20),
}
KILL = "cluster restart --all-at-once"
MACHINE = """
import time
from pathlib import Path

from examples.bank import Bank

class Gated(Bank):
    def snapshot(self):
        while Path({gate!r}).exists():
            time.sleep(0.01)
        return super().snapshot()
"""


@pytest.fixture
def gated(tmp_path):
    """A node with a compacted log, whose next `snapshot()` blocks until the gate is deleted."""
    gate = tmp_path / "gate"
    with home() as place:
        shutil.copytree(ROOT / "examples", place.base / "examples")
        (place.base / "gated.py").write_text(MACHINE.format(gate=str(gate)))
        user = User(ROOT, place.base, place.environ | SETTINGS)
        user.zraft("cluster up -n 1 --state-machine gated:Gated")
        user.fill("bank", 1)
        user.zraft("snapshot take all")
        user.fill("bank", 2)
        gate.touch()
        yield place, user, gate
        gate.unlink(missing_ok=True)


def test_a_restart_is_refused_until_the_repair_ends(gated, monkeypatch):
    place, user, gate = gated
    data, pid = user.read("bank"), place.cluster().table()["n1"].pid
    max(place.directory.glob("n1/snap/*.snap")).unlink()
    with monkeypatch.context() as impatient:
        impatient.setattr(lost_files, "REPAIR_MS", 0)
        assert "will not start again" in cli(place, KILL, 65)
        assert "n1 does not answer" in cli(place, "node restart n1", 65)
    assert living(pid)

    def open_gate_and_pause(ms):
        gate.unlink(missing_ok=True)
        clock.pause(ms)

    waiting = SimpleNamespace(now_ms=clock.now_ms, pause=open_gate_and_pause)
    monkeypatch.setattr(lost_files, "clock", waiting)
    cli(place, KILL)
    assert user.read("bank") == data


def test_a_hung_node_may_be_killed_only_if_its_files_are_whole(gated, monkeypatch):
    place, _, _ = gated
    cluster = place.cluster()
    cluster.ask_all(["n1"], TakeSnapshot())
    wait_until("it hangs", lambda: cluster.statuses()["n1"] is None or None, timeout_ms=30_000)
    lost_files.check_files(cluster, ["n1"])

    shutil.rmtree(place.directory / "n1/wal")
    monkeypatch.setattr(lost_files, "REPAIR_MS", 0)
    pid = cluster.table()["n1"].pid
    assert "has no wal/" in cli(place, KILL, 65)
    assert living(pid)
