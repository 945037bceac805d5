"""A host's record of the last backup, and the metric of its age."""

import math

import pytest

from tests.support.data_directories import make_cluster
from zraft import clock
from zraft.cluster.backup.last_backup import announce_backup, backup_age_ms, record_backup
from zraft.protocol.supervisor import RecordBackup
from zraft.web.metrics import HostCollector
from zraft.web.poller import HostSample


@pytest.fixture
def cluster(tmp_path):
    return make_cluster(tmp_path / "state", nodes=1)


def test_the_age_counts_from_the_newest_saved_state(cluster, monkeypatch):
    directory, now_s = cluster.place.directory, 1000
    monkeypatch.setattr(clock, "wall_time_ns", lambda: now_s * 10**9)
    assert backup_age_ms(directory) is None
    record_backup(directory, RecordBackup(index=7, age_ms=2000))
    now_s += 60
    record_backup(directory, RecordBackup(index=6, age_ms=90_000))  # began earlier, took longer
    assert backup_age_ms(directory) == 62_000
    now_s = 5  # the clock is set back
    assert backup_age_ms(directory) == 0
    record_backup(directory, RecordBackup(index=8, age_ms=30))
    assert backup_age_ms(directory) == 30


@pytest.mark.parametrize("text", [b"", b"\0\xff", b'{"format": 2, "index": 9, "wall_ms": 1}'])
def test_an_unreadable_record_claims_no_backup_and_is_replaced(cluster, text):
    directory = cluster.place.directory
    (directory / "supervisor/backup.json").write_bytes(text)
    assert backup_age_ms(directory) is None
    assert announce_backup(directory, cluster.file, RecordBackup(index=1, age_ms=0)) == []
    assert backup_age_ms(directory) is not None


def test_a_record_that_cannot_be_written_does_not_fail_the_backup(cluster):
    directory = cluster.place.directory
    (directory / "supervisor/backup.json").mkdir()
    assert announce_backup(directory, cluster.file, RecordBackup(1, 0)) == ["this host"]


@pytest.mark.parametrize(("age_ms", "value"), [(None, math.inf), (0, 0), (1500, 1.5)])
def test_the_metric_is_there_also_while_the_node_is_down(age_ms, value):
    sample = HostSample("c", 50, {}, {"n1": None}, backup_age_ms=age_ms)
    metrics = {one.name: one for one in HostCollector(sample).collect()}
    assert [one.value for one in metrics["zraft_backup_age_seconds"].samples] == [value]
