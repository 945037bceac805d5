"""Snapshots, backups, restores and recovery with real processes, and without the command line."""

import pytest

from tests.cluster.cli.test_cli import Shell
from tests.cluster.harness import STEADY, live_cluster
from tests.support.restores import RecordingReporter
from zraft import Client, NotFound, clock
from zraft.cluster.backup.recovery.plan import RecoverySpec, plan_recovery
from zraft.cluster.backup.recovery.recover import recover
from zraft.cluster.backup.recovery.replay import ENTRY_TIMEOUT_MS, ReplayOptions
from zraft.cluster.backup.recovery.survivors import compare_directories
from zraft.cluster.backup.restore import RestoreSpec, plan_restore, restore
from zraft.cluster.backup.save import SaveSpec, save_cluster
from zraft.cluster.backup.snapshots import (
    TAKE_TIMEOUT_MS,
    snapshots_of,
    take_snapshots,
    verify_snapshot,
)
from zraft.cluster.backup.sources import read_source
from zraft.cluster.control import Cluster, UpSpec
from zraft.transport.deadlines import Deadline

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.local_paths]


def test_a_write_outlives_a_backup_a_restore_and_a_recovery(tmp_path):
    report, events = RecordingReporter(), []
    with live_cluster(1, settings=STEADY) as live:
        environ = Shell(live).environ
        cluster = Cluster.open(environ["ZRAFT_CLUSTER"], environ)
        begun_ms = clock.now_ms()
        with Client(cluster.file.name, environ=environ) as client:
            client.kv.put("k", "v")
            index = client.noop().index

        with pytest.raises(NotFound):
            verify_snapshot(cluster, "n1")
        (taken,) = take_snapshots(cluster, ["n1"], Deadline(TAKE_TIMEOUT_MS), print)
        assert taken.meta.index >= index
        assert snapshots_of(cluster, "n1") == [taken]
        assert verify_snapshot(cluster, "n1").file == taken

        path = tmp_path / "b.zbak"
        save_cluster(
            cluster, SaveSpec(path=path, node="n1", index=index, begun_ms=begun_ms), report
        )

        spec = RestoreSpec(source=read_source(path, report), cluster=UpSpec(name="again", nodes=1))
        plan = plan_restore(spec, environ)
        restored = restore(plan, report, events.append)
        Cluster.open("again", environ).down()
        assert restored.cluster_id != cluster.file.cluster_id
        assert "leader" in [event.kind for event in events]

        recovery = RecoverySpec(
            comparison=compare_directories([plan.link])[0],
            name="rescued",
            nodes=1,
            accept_loss=True,
            replay=ReplayOptions(ENTRY_TIMEOUT_MS, repr),
            timeout_ms=60_000,
        )
        recover(plan_recovery(recovery, environ, report), report)
        try:
            with Client("rescued", environ=environ) as client:
                assert client.kv.get("k") == b"v"
                assert client.kv.put("k", "w").revision > restored.revision
        finally:
            Cluster.open("rescued", environ).down()
    assert report.warnings == []
