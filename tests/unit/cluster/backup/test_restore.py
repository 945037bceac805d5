"""The plan of a restore and its execution, up to the start. No process is started."""

import pytest

from tests.support.data_directories import append, make_cluster, payload, put
from tests.support.restores import RecordingReporter, record_starts
from zraft import clock
from zraft.cluster.backup.backups import save_backup
from zraft.cluster.backup.restore import RestoreSpec, plan_restore, restore
from zraft.cluster.backup.sources import read_source
from zraft.cluster.control import UpSpec
from zraft.cluster.provision.hosts_file import new_entries
from zraft.config import BUILT_IN_MACHINE, Config, to_jsonable
from zraft.core.model import EntryType
from zraft.errors import ControlError
from zraft.machine.levels import WITH_SMALL_LEAP, encode_level
from zraft.storage.backups import BackupOrigin
from zraft.topology.keys import read_key_pair


@pytest.fixture
def plan_for(tmp_path):
    """Return a function that plans the restore of a cluster whose etcd API needed certificates."""
    old = make_cluster(tmp_path / "old", nodes=1)
    with old.log("n1") as wal:
        append(
            wal,
            1,
            1,
            [payload(1, encode_level(WITH_SMALL_LEAP), EntryType.LEVEL), put(1, "k", "v")],
        )
    origin = BackupOrigin("old", BUILT_IN_MACHINE, "", {"etcd": {"ca": "/ca.pem"}})
    path = tmp_path / "b.zbak"
    save_backup(old.member("n1").directory, path, origin, index=2, writing=False)
    source = read_source(path, RecordingReporter())

    def plan(hosts=None, **up):
        spec = RestoreSpec(source=source, cluster=UpSpec(name="new", **up), hosts=hosts)
        return plan_restore(spec, {"ZRAFT_HOME": str(tmp_path / "state")})

    return plan


def test_a_plan_lists_the_changes_of_settings_and_of_their_overrides(plan_for):
    plan = plan_for(etcd={"listen": "2379"})
    assert {one.key for one in plan.changed_settings} == {"etcd.ca", "etcd.listen"}


def test_only_the_execution_takes_the_key_and_port_of_a_hosts_file(plan_for, monkeypatch):
    specs, hosts = record_starts(monkeypatch), new_entries(["127.0.0.1:22100"])
    plan = plan_for(hosts, host="127.0.0.1")
    assert not plan.link.parent.exists()

    restore(plan, RecordingReporter())
    assert specs[0].port == 22100
    assert read_key_pair(plan.link) == hosts.hosts[0].key_pair


def test_the_first_revision_follows_the_clock_of_the_execution(plan_for, monkeypatch):
    specs, plan = record_starts(monkeypatch), plan_for()
    an_hour_later_ns = clock.wall_time_ns() + 3600 * 10**9
    monkeypatch.setattr(clock, "wall_time_ns", lambda: an_hour_later_ns)

    restored = restore(plan, RecordingReporter())
    assert specs[0].restore_revision == restored.revision
    assert restored.revision > plan.first_revision.revision


@pytest.mark.parametrize(("listen", "warnings"), [("", 0), ("127.0.0.1:2379", 1)])
def test_the_result_warns_of_a_port_that_has_lost_its_protection(
    plan_for, monkeypatch, listen, warnings
):
    record_starts(monkeypatch)
    settings = to_jsonable(Config())
    settings["etcd"]["listen"] = listen
    restored = restore(plan_for(settings=settings), RecordingReporter())
    assert sum("had credentials" in text for text in restored.warnings) == warnings


def test_no_plan_replaces_a_cluster(plan_for, monkeypatch):
    record_starts(monkeypatch)
    restore(plan_for(), RecordingReporter())
    with pytest.raises(ControlError, match="exists"):
        plan_for()
