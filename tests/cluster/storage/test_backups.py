"""Backups and what is left of a lost cluster, with real processes, through the command line."""

import shutil
from pathlib import Path

import pytest

from tests.cluster.cli.test_cli import InProcessShell, Shell
from tests.cluster.harness import STEADY, live_cluster
from zraft import Client, Compacted
from zraft.cluster.backup import backups, save
from zraft.storage.snapshots.store import WRITING_NAME

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]


@pytest.mark.local_paths
def test_a_cluster_is_restored_and_another_is_made_of_one_survivor(tmp_path: Path) -> None:
    """Snapshot, backup, restore into one node; then two of three are lost, and one is enough."""
    with live_cluster(3, settings=STEADY) as live:
        zraft = InProcessShell(live)

        def get(key: str, cluster: str) -> bytes | None:
            with Client(cluster, environ=zraft.environ) as client:
                return client.kv.get(key)

        with Client(zraft.environ["ZRAFT_CLUSTER"], environ=zraft.environ) as client:
            client.kv.put("kept", "before")
            live.converged()
            taken = zraft.json("snapshot", "take", "all")
            assert [one["node"] for one in taken["snapshots"]] == ["n1", "n2", "n3"]
            client.kv.put("also", "after the snapshot")
            path = tmp_path / "b.zbak"
            saved = zraft.json("backup", "save", str(path))
            last = client.kv.put("late", "not in the backup")

        again = zraft.json("backup", "restore", str(path), "-C", "again", "-n", "1", "--yes")
        assert again["cluster_id"] != saved["cluster_id"]
        kept = [get(key, "again") for key in ("kept", "also", "late")]
        assert kept == [b"before", b"after the snapshot", None]
        with Client("again", environ=zraft.environ) as client:
            assert client.kv.put("new", "word").revision > last.revision + 10**9
            assert client.kv.grant(60).lease > last.index + 10**9, "named by its index"
            with pytest.raises(Compacted):
                client.kv.get("kept", revision=last.revision)
        zraft.run("cluster", "restart", "-C", "again")
        assert get("new", "again") == b"word"
        zraft.error("backup", "restore", str(path), "-C", "again", "--yes", expect=2)
        zraft.run("cluster", "down", "--purge", "--yes", "-C", "again")

        directory = Path(zraft.json("cluster", "down")["dir"])
        words = ["--new-cluster", "rescued", "-n", "3"]
        quorum = zraft.error("doctor", str(directory), *words, expect=5)
        assert "nothing to recover" in quorum["message"]
        for name in ("n2", "n3"):
            shutil.move(directory / name, tmp_path / name)
        lost = zraft.error("doctor", str(directory), *words, expect=5)
        assert "may be lost" in lost["message"]
        rescued = Shell(live).json("doctor", str(directory), *words, "--accept-loss")
        assert [node["name"] for node in rescued["nodes"]] == ["n1", "n2", "n3"]
        assert get("late", "rescued") == b"not in the backup"
        zraft.run("cluster", "down", "--purge", "--yes", "-C", "rescued")


@pytest.mark.local_paths
def test_the_state_is_loaded_only_if_the_node_cannot_take_a_snapshot(tmp_path, monkeypatch) -> None:
    loads, load = [], backups.save_backup
    monkeypatch.setattr(save, "save_backup", lambda *a, **k: loads.append(a) or load(*a, **k))
    with live_cluster(1, settings=STEADY) as live:
        zraft = InProcessShell(live)
        for failures in range(2):
            written = zraft.json("kv", "put", "k", "v")
            path = tmp_path / f"{failures}.zbak"
            zraft.run("backup", "save", str(path))
            assert backups.verify_backup(path).meta.index > written["index"]
            assert len(loads) == failures
            (live.directory / "n1" / "snap" / WRITING_NAME).mkdir(exist_ok=True)
