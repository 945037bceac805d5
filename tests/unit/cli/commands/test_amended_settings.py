"""Flags and variables amend the settings, a file replaces them, and status compares them."""

import json
import os
from pathlib import Path

import msgspec
import pytest

from tests.support.ports import own_address, reserved_ports
from tests.support.statuses import NAMES, answer, document, shown
from zraft.cli.main import main
from zraft.cluster.checks.settings import Difference, differences
from zraft.cluster.control import Cluster
from zraft.cluster.restart.rolling import RestartResult
from zraft.config import Config, Etcd, Timing
from zraft.errors import Unavailable
from zraft.local import start
from zraft.node.setup import common_settings
from zraft.protocol.supervisor import Up
from zraft.topology.addresses import FIRST_PORT
from zraft.topology.paths import read_cluster_file
from zraft_supervisor import creation
from zraft_supervisor.layout import ClusterDirs

RECORDED = {
    "timing": {"election_min_ms": 1500, "election_max_ms": 3000},
    "replication": {"thrifty": False},
    "testing": {"faults": "refused"},
}
RESET = {"timing.election_min_ms": 150, "timing.election_max_ms": 300, "replication.thrifty": True}
ALLOWED = {"testing.faults": "allowed"}


@pytest.fixture
def dirs(tmp_path, monkeypatch):
    """A stopped cluster. An `up` records its settings as a supervisor does, and then fails."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("ZRAFT_HOME", str(tmp_path))
    directory = tmp_path / "default"
    directory.mkdir(mode=0o700)
    (directory / "supervisor").mkdir()
    dirs = ClusterDirs(directory, directory)
    cluster = creation.new_cluster(dirs, Up(name="default", nodes=3, settings=RECORDED), os.environ)
    creation.write_cluster_file(directory, cluster)

    def up(spec, *_):
        request = Up(name=spec.name, settings=spec.settings)
        wanted = creation.with_settings(request, read_cluster_file(directory), alive=False)
        creation.write_cluster_file(directory, wanted)
        raise Unavailable("no leader")

    monkeypatch.setattr(Cluster, "up", up)
    return dirs


def changed(dirs):
    now = read_cluster_file(dirs.directory).settings
    return {one.key: one.new for one in differences(RECORDED, now)}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("variables", "files", "flags", "expected"),
    [
        ({}, {}, "", {}),
        ({"STORE_MAX_BYTES": "4GiB"}, {}, "", {"store.max_bytes": 4 << 30}),
        ({"TESTING_FAULTS": "refused"}, {}, "", {}),  # as in the container image
        ({"TESTING_FAULTS": "allowed"}, {}, "", ALLOWED),
        ({"TESTING_FAULTS": "refused"}, {}, "--faults", ALLOWED),
        ({"TIMING_HEARTBEAT_MS": "500"}, {}, "", {"timing.heartbeat_ms": 500}),  # too long for 150
        ({"TIMING_ELECTION_MIN_MS": "150"}, {}, "", {"timing.election_min_ms": 150}),
        ({"READS_LEASE": "on"}, {"zraft.toml": "[timing]\n# no key"}, "", {"reads.lease": True}),
        ({}, {"zraft.toml": "[reads]\nlease = true"}, "", RESET | {"reads.lease": True}),
        ({}, {"a.toml": ""}, "--config a.toml", RESET),
        ({}, {"a.toml": '[testing]\nfaults = "allowed"'}, "--config a.toml", RESET | ALLOWED),
    ],
)
def test_up_changes_what_was_given_and_names_it_even_if_it_fails(
    dirs, monkeypatch, capsys, variables, files, flags, expected
):
    for name, value in variables.items():
        monkeypatch.setenv(f"ZRAFT_{name}", value)
    for name, text in files.items():
        Path(name).write_text(text)
    assert main(["cluster", "up", *flags.split()]) == Unavailable.exit_code
    said = capsys.readouterr().err
    assert changed(dirs) == expected
    assert said.count("→") == len(expected)
    assert all(key in said for key in expected)


def test_config_show_predicts_the_amended_settings(dirs, monkeypatch, capsys):
    monkeypatch.setenv("ZRAFT_TIMING_HEARTBEAT_MS", "500")
    assert main(["config", "show", "--json"]) == 0
    said = json.loads(capsys.readouterr().out)
    assert differences(RECORDED, said["settings"]) == [Difference("timing.heartbeat_ms", 50, 500)]
    assert said["origins"]["testing.faults"] == str(dirs.directory / "cluster.toml")


def skip_the_restarts(monkeypatch):
    result = RestartResult.of([], None, 0, rolling=True)
    monkeypatch.setattr("zraft.cli.commands.cluster.restart.check_not_stopped", lambda _: None)
    monkeypatch.setattr("zraft.cli.commands.cluster.restart._rolling", lambda *_: result)


@pytest.mark.parametrize("flags", [[], ["--all-at-once"]])
def test_a_restart_of_a_stopped_cluster_fails_and_names_the_start(dirs, capsys, flags):
    assert main(["cluster", "restart", *flags]) == 3
    out, err = capsys.readouterr()
    assert (out, err.splitlines()[-1].strip()) == ("", "try: zraft -C default cluster up")


def test_a_restart_warns_of_the_variables_that_it_does_not_apply(dirs, monkeypatch, capsys):
    skip_the_restarts(monkeypatch)
    monkeypatch.setenv("ZRAFT_TESTING_FAULTS", "refused")
    monkeypatch.setenv("ZRAFT_READS_LEASE", "on")
    assert main(["cluster", "restart"]) == 0
    (line,) = capsys.readouterr().err.splitlines()
    assert "reads.lease stays false in spite of ZRAFT_READS_LEASE" in line
    assert changed(dirs) == {}


def test_a_restart_needs_no_access_to_the_working_directory(dirs, monkeypatch):
    """As after `sudo -u zraft` in the home of another user."""
    stat = os.stat

    def denied(path, **options):
        if str(path) == "zraft.toml":
            raise PermissionError(13, "Permission denied")
        return stat(path, **options)

    skip_the_restarts(monkeypatch)
    monkeypatch.setattr(os, "stat", denied)
    assert main(["cluster", "restart"]) == 0


@pytest.mark.parametrize(
    ("settings", "expected"),
    [(None, {}), ({}, RESET), ({"testing": {"faults": "allowed"}}, RESET | ALLOWED)],
)
def test_start_keeps_the_settings_or_replaces_them_like_a_file(dirs, caplog, settings, expected):
    with pytest.raises(Unavailable):
        start(directory=dirs.directory, settings=settings).up()
    assert changed(dirs) == expected
    assert len(caplog.messages) == len(expected)
    assert all(key in caplog.text for key in expected)


def test_a_program_that_does_not_name_faults_leaves_them_refused(dirs):
    request = Up(name="default", settings={"testing": {}})
    wanted = creation.with_settings(request, read_cluster_file(dirs.directory), alive=False)
    assert wanted.settings["testing"] == {"faults": "refused"}


@pytest.mark.needs("linux")
def test_a_host_keeps_its_port_at_a_new_address(dirs):
    with reserved_ports() as port:
        for old in (own_address(1), "127.0.0.1"):
            cluster = creation.with_keys(dirs, read_cluster_file(dirs.directory), old, port)
            assert creation.with_keys(dirs, cluster, own_address(2)).base_port == port
            assert creation.with_keys(dirs, cluster, own_address(2), port + 1).base_port == port + 1


@pytest.mark.needs("linux")
def test_a_loopback_cluster_gets_the_usual_ports_with_its_first_address(dirs, monkeypatch):
    monkeypatch.setattr("zraft.cli.commands.dashboard.can_bind", lambda *_: True)
    tcp = msgspec.structs.replace(read_cluster_file(dirs.directory), transport="tcp")
    cluster = creation.with_keys(dirs, tcp)
    assert creation.with_keys(dirs, cluster, own_address(2)).base_port == FIRST_PORT


def test_status_names_each_key_that_differs():
    usual = common_settings(Config())
    own = common_settings(Config(timing=Timing(heartbeat_ms=60), etcd=Etcd(cert="/own.pem")))
    reported = {"n1": own, "n2": usual, "n3": usual | {"later": {"key": 1}}}
    answers = {name: answer(name, settings=settings) for name, settings in reported.items()}
    doc = document(
        answers | {"n4": None, "n5": None}, hosts={name: f"host-{name}" for name in NAMES}
    )
    values = [{"value": 60, "nodes": ["n1"]}, {"value": 50, "nodes": ["n2", "n3"]}]
    differ = [{"key": "timing.heartbeat_ms", "values": values}]
    assert doc["settings"] == {"differ": differ}
    assert "differ: timing.heartbeat_ms differs: 60 on n1 · 50 on n2 n3\n" in shown(doc)
    assert "config " not in shown(document({name: answer(name, settings=usual) for name in NAMES}))


@pytest.mark.slow
def test_classes_stay_whatever_a_later_up_leaves_out(dirs):
    shop, jobs = "tests.support.shop:Shop", "tests.support.shop:Jobs"
    Path("jobs.toml").write_text(f'[machine]\nobjects = "{jobs}"')
    Path("none.toml").write_text('[machine]\nname = "zraft.machine.kv:KV"\nobjects = ""')
    for words, kept in [
        (["--object", shop], shop),
        (["--no-faults"], shop),
        (["--config", "jobs.toml"], f"{shop} {jobs}"),
        (["--config", "none.toml"], f"{shop} {jobs}"),
        (["--object", jobs], f"{shop} {jobs}"),
    ]:
        assert main(["cluster", "up", *words]) == Unavailable.exit_code
        assert changed(dirs)["machine.objects"] == kept
        assert changed(dirs)["machine.directory"] == str(Path(__file__).resolve().parents[4])
