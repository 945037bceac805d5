"""What `--prepare` and `--finish` do about the hold, whatever happens between their steps."""

import shutil
import sys
import tempfile

import pytest
from msgspec.structs import replace

from tests.unit.cluster.lifecycle.test_deploy_steps import CHECKED, Deployed
from zraft.cluster.code import image_deploy
from zraft.cluster.code.preflight import check_replicas, check_same_classes
from zraft.cluster.code.trial import try_migrations
from zraft.cluster.restart.catchup import wait_for_objects
from zraft.errors import ConfigError, StorageError, Unavailable
from zraft.machine.holds import MAX_HOLD_MS
from zraft.protocol.node import (
    Accepted,
    GetClasses,
    HoldClasses,
    HoldStatus,
    LoggedClasses,
)
from zraft.protocol.supervisor import ClassesReply


class Platform(Deployed):
    """`second_trial` is what happens in a trial under a hold."""

    def __init__(self):
        super().__init__(3)
        self.everywhere(level=9, objects={"Till": 1})
        self.second_trial = list

    def ask_all(self, names, request, *, timeout_ms=1_000):
        if isinstance(request, GetClasses):
            return dict.fromkeys(names, LoggedClasses([]))  # as a node of 0.11.0 answers
        index, hold = self.nodes["n3"].applied + 1, None
        if isinstance(request, HoldClasses):
            hold = self.nodes["n3"].hold or HoldStatus(index=index, elapsed_ms=7, is_ready=True)
            hold = replace(hold, rollout_index=index)
        self.steps.append("hold" if hold else "release")
        self.everywhere(hold=hold, applied=index)
        return {"n3": Accepted(index=index, term=2)}

    def trial(self, *_arguments):
        self.steps.append("trial")
        return self.second_trial() if self.nodes["n3"].hold else []

    def job(self):
        return image_deploy.ImageDeploy(self, {}, 3_000)


@pytest.fixture
def cluster(monkeypatch):
    cluster = Platform()
    image = ClassesReply(versions={"Till": 2}, migrating=["Till"])
    monkeypatch.setattr(image_deploy, "run_check", lambda *_: image)
    monkeypatch.setattr(image_deploy, "try_migrations", cluster.trial)
    monkeypatch.setattr(image_deploy, "RELEASE_MS", 0)
    return cluster


def test_a_repeated_step_begins_a_new_hold_unless_a_node_has_restarted(cluster):
    for _ in range(2):
        assert cluster.job().prepare().hold_expires_ms == MAX_HOLD_MS - 7
    assert cluster.steps == ["trial", "hold", "trial", "release", "trial", "hold", "trial"]
    cluster.change("n1", build=CHECKED)
    result = cluster.job().prepare()
    assert (result.is_held, result.hold_expires_ms) == (True, None)
    assert cluster.steps.count("release") == 1


def interrupt():
    raise KeyboardInterrupt


@pytest.mark.parametrize(
    ("trial", "error"),
    [(lambda: ["not unique"], ConfigError), (interrupt, KeyboardInterrupt), (sys.exit, SystemExit)],
)
def test_after_a_failure_under_the_hold_the_old_code_goes_on(cluster, trial, error):
    cluster.second_trial = trial
    with pytest.raises(error):
        cluster.job().prepare()
    assert cluster.steps == ["trial", "hold", "trial", "release"]


def test_the_hold_stays_if_a_node_has_stopped_before_the_failure(cluster):
    cluster.second_trial = lambda: cluster.exit("n1") or ["not unique"]
    with pytest.raises(ConfigError, match="then --finish"):
        cluster.job().prepare()
    assert "release" not in cluster.steps


def test_it_fails_if_the_hold_has_ended_meanwhile(cluster):
    cluster.second_trial = lambda: cluster.everywhere(hold=None)
    with pytest.raises(Unavailable, match="no longer stands"):
        cluster.job().prepare()


def test_a_long_trial_is_not_repeated_under_the_hold(cluster, monkeypatch):
    monkeypatch.setattr(image_deploy, "QUICK_TRIAL_MS", 0)
    assert "newest rows" in cluster.job().prepare().warnings[0]
    assert cluster.steps == ["trial", "hold"]


def test_a_renewed_hold_is_finished_by_a_deploy(cluster):
    cluster.job().prepare()
    cluster.change("n1", build=CHECKED)
    cluster.job().prepare()
    cluster.everywhere(build=CHECKED)

    def deploy():
        cluster.everywhere(hold=None, objects={"Till": 2})
        return [*cluster.nodes]

    assert cluster.job().finish(deploy).restarted == ["n1", "n2", "n3"]


def test_a_trial_leaves_half_of_the_free_space_of_either_disk(cluster):
    free_bytes = shutil.disk_usage(tempfile.gettempdir()).free
    large = replace(cluster.nodes["n3"], snapshot_bytes=free_bytes // 5)
    with pytest.raises(StorageError, match="TMPDIR"):
        try_migrations(cluster, {}, large, 0, 1)
    cluster.rows["n3"] = replace(cluster.rows["n3"], disk_free_bytes=199)
    with pytest.raises(StorageError, match="the disk of n3"):
        try_migrations(cluster, {}, replace(large, snapshot_bytes=100), 0, 1)


def test_a_failed_migration_is_named_after_a_start_and_mended_rows_need_a_plain_deploy(cluster):
    cluster.everywhere(build=CHECKED, loaded_objects={"Till": 2}, failed_migrations=["not unique"])
    assert "not unique" in wait_for_objects(cluster, cluster.statuses(), 0)
    assert not cluster.job().prepare().is_held
    with pytest.raises(ConfigError, match=r"correct the rows, then: .*cluster deploy$"):
        cluster.job().finish(list)


def test_hosts_with_different_classes_get_no_hold_and_finish_names_them(cluster, monkeypatch):
    classes = {"a": ["shop:Till", "mail:Box"], "b": ["mail:Box", "shop:Till"], "c": ["shop:Till"]}
    monkeypatch.setattr(image_deploy, "classes_by_host", lambda _: classes)
    advice = "on c: zraft -C t cluster up --object mail:Box"
    for step in cluster.job().check, cluster.job().prepare:
        with pytest.raises(ConfigError) as refusal:
            step()
        assert refusal.value.why == "c lacks mail:Box"
    assert cluster.steps == []
    cluster.everywhere(build=CHECKED, objects={"Till": 2})
    assert advice in cluster.job().finish(list).warnings[0]


@pytest.mark.parametrize(("wanted", "host"), [("new:Till", "a"), ("old:Till", "b")])
def test_a_class_that_moves_is_advised_under_the_name_of_the_release(wanted, host):
    with pytest.raises(ConfigError) as refusal:
        check_same_classes({"a": ["old:Till"], "b": ["new:Till"]}, [wanted])
    assert refusal.value.why == f"{host} lacks {wanted}"


@pytest.mark.parametrize(
    ("hosts", "needed"),
    [
        ("db-7-0.db-7.default.svc db-7-1.db-7.default.svc db-7-2.db-7.default.svc", 3),
        ("db-0.db.default.svc db-1.db.default.svc db-4.db.default.svc", 5),
        ("db-0.db.default.svc db-1.db.default.svc vm-9.example", 2),
        ("10.0.0.1 10.0.0.2 10.0.0.2", 2),
    ],
)
def test_the_pods_must_include_the_last_one_with_a_voter(hosts, needed):
    voters = {f"n{number}": host for number, host in enumerate(hosts.split(), 1)}
    for enough in needed, needed + 2:
        check_replicas(str(enough), voters)
    with pytest.raises(ConfigError, match=f"set replicas to {needed};"):
        check_replicas(str(needed - 1), voters)
    with pytest.raises(ConfigError, match="ZRAFT_REPLICAS is 'three'"):
        check_replicas("three", voters)


@pytest.mark.parametrize(("build", "then"), [(CHECKED, []), ("another", ["hold"])])
def test_a_node_that_got_an_image_without_a_hold_is_repaired_after_the_trials(cluster, build, then):
    def repair():
        cluster.steps.append("repair")
        cluster.rows["n1"] = replace(cluster.rows["n1"], state="running")
        cluster.change("n1", build=build)
        return ["n1"]

    cluster.stop_for_the_edit("n1")
    assert cluster.job().prepare(repair).restarted == ["n1"]
    assert cluster.steps == ["trial", "hold", "trial", "repair", *then]


def test_a_failed_repair_does_not_keep_a_corrected_image_out(cluster):
    def repair():
        raise ConfigError("the class does not fit")

    cluster.stop_for_the_edit("n1")
    result = cluster.job().prepare(repair)
    assert result.is_held
    assert "deploy --hold" in result.warnings[-1]


def test_a_node_that_is_down_for_another_reason_is_left_alone(cluster):
    cluster.exit("n1", code=74)
    assert cluster.job().prepare(lambda: ["n1"]).restarted == []
