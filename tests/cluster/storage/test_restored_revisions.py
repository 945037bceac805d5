"""The flags of `backup restore` for revisions, on a backup of level 6."""

import pytest

from tests.cluster.cli.test_cli import Shell
from tests.cluster.harness import live_cluster, wait_until
from tests.unit.cluster.backup.test_revisions import apply
from zraft import Client, clock
from zraft.config import BUILT_IN_MACHINE
from zraft.core.model import Configuration, EntryType, SnapshotMeta
from zraft.machine.kv.store import KV
from zraft.machine.levels import LEAP, REVISION_NS, encode_level
from zraft.machine.replica import Replica
from zraft.storage.backups import BackupOrigin, write_backup

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.local_paths]


def test_an_older_backup_leaps_far_unless_told_and_higher_on_request(tmp_path):
    def restore(*flags):
        try:
            said = zraft.json("backup", "restore", str(path), "-C", "new", "-n1", "--yes", *flags)
            with Client("new", environ=zraft.environ, timeout=60) as client:

                def leapt():
                    revision = client.kv.put("k", "").revision
                    return revision if said["revision"] or revision > far else None

                return wait_until("it has leapt", leapt, timeout_ms=60_000), said
        finally:
            zraft.run("cluster", "down", "--purge", "--yes", "-C", "new")

    replica, path, far = (
        Replica(KV()),
        tmp_path / "old.zbak",
        LEAP + clock.wall_time_ns() // REVISION_NS,
    )
    apply(replica, encode_level(6), EntryType.LEVEL)
    meta = SnapshotMeta(1, 1, Configuration((1,)), 0, replica.digest())
    write_backup(path, 1, meta, BackupOrigin("c", BUILT_IN_MACHINE, ""), replica.snapshot())
    with live_cluster(1) as live:
        zraft = Shell(live)
        assert "--small-leap" in str(restore()[1]["warnings"])
        revision, said = restore("--small-leap")
        assert revision == said["revision"] + 1 < far
        assert restore("--revision-above", str(10**15))[0] > 10**15
