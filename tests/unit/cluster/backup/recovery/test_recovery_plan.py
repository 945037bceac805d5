"""The plan of a recovery and its execution, up to the start. No process is started."""

import pytest

from tests.support.data_directories import append, make_cluster, noop, put
from tests.support.restores import RecordingReporter, record_starts
from zraft.cluster.backup.recovery.plan import RecoverySpec, plan_recovery
from zraft.cluster.backup.recovery.recover import recover
from zraft.cluster.backup.recovery.replay import ENTRY_TIMEOUT_MS, ReplayOptions
from zraft.cluster.backup.recovery.survivors import compare_directories
from zraft.errors import Conflict, ControlError
from zraft.node.process_files import write_exit_file


@pytest.fixture
def lost(tmp_path):
    """Return the directory of a cluster in which n2 has the longest log, with 4 entries."""
    cluster = make_cluster(tmp_path / "old", nodes=3)
    for name, puts in {"n1": 1, "n2": 3, "n3": 2}.items():
        with cluster.log(name) as wal:
            append(wal, 1, 1, [noop(1), *[put(1, "k", "v")] * puts])
    return cluster.place.directory


@pytest.fixture
def report():
    return RecordingReporter()


@pytest.fixture
def plan_for(lost, tmp_path, report):
    def plan(survivors, **options):
        comparison, _ = compare_directories([lost / name for name in survivors.split()])
        replay = ReplayOptions(ENTRY_TIMEOUT_MS, repr)
        spec = RecoverySpec(
            comparison=comparison, name="rescued", replay=replay, timeout_ms=1, **options
        )
        return plan_recovery(spec, {"ZRAFT_HOME": str(tmp_path / "state")}, report)

    return plan


@pytest.mark.parametrize(
    ("survivors", "refusal"), [("n1 n2", "nothing to recover"), ("n2", "may be lost")]
)
def test_a_plan_needs_consent_takes_the_best_log_and_creates_nothing(plan_for, survivors, refusal):
    with pytest.raises(Conflict, match=refusal):
        plan_for(survivors)
    plan = plan_for(survivors, accept_loss=True)
    assert plan.survivor.member.name == "n2"
    assert not plan.backup_path.parent.exists()


@pytest.mark.parametrize("index", [1, 5])
def test_only_a_command_of_the_log_can_be_skipped(plan_for, index):
    with pytest.raises(ControlError, match="is not a command or migration"):
        plan_for("n1 n2 n3", skip=[index])


def test_a_missing_cluster_file_is_reported(plan_for, lost, report):
    (lost / "cluster.toml").unlink()
    assert plan_for("n1", accept_loss=True).inherited is None
    assert "no cluster.toml" in report.warnings[0]


def test_a_refused_start_leaves_nothing_in_the_way_of_the_next(plan_for, report, monkeypatch):
    specs = record_starts(monkeypatch)
    with pytest.raises(ControlError):
        recover(plan_for("n2", accept_loss=True, nodes=0), report)

    plan = plan_for("n2", accept_loss=True, nodes=3)
    recovered, _ = recover(plan, report)
    assert recovered.backup["index"] == 4
    assert [(spec.nodes, spec.restore) for spec in specs] == [(3, str(plan.backup_path))]


def test_a_directory_with_only_a_half_made_member_is_refused(lost, tmp_path):
    (tmp_path / "left").mkdir()
    (lost / "n1").rename(tmp_path / "left" / ".n1")
    with pytest.raises(ControlError, match="no data of a present member"):
        compare_directories([tmp_path / "left"])


def stop_diverged(directory):
    write_exit_file(directory, code=70, reason="diverged")


@pytest.mark.parametrize("sound", ["n1", "n2", "n3"])
def test_among_equal_logs_a_node_that_has_not_diverged_is_taken(tmp_path, sound):
    cluster = make_cluster(tmp_path / "old", nodes=3)
    for name in ("n1", "n2", "n3"):
        with cluster.log(name) as wal:
            append(wal, 1, 1, [noop(1)])
        if name != sound:
            stop_diverged(cluster.place.directory / name)
    comparison, _ = compare_directories([cluster.place.directory])
    assert comparison.best.member.name == sound


def test_a_better_log_of_a_diverged_node_is_taken_with_a_warning(plan_for, lost, report):
    stop_diverged(lost / "n1")
    plan_for("n1 n2 n3", accept_loss=True)
    assert not report.warnings
    stop_diverged(lost / "n2")
    assert plan_for("n1 n2 n3", accept_loss=True).survivor.member.name == "n2"
    assert "n2 has the best log, but it stopped" in report.warnings[0]
