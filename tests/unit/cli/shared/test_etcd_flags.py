"""TLS of the etcd API in restores and in `cluster up`. No process is started."""

import os
from pathlib import Path

import msgspec
import pytest

from tests.etcd.certificates import issue
from tests.unit.cli.commands.backup.test_backup import save  # noqa: F401
from zraft.cli.main import main
from zraft.cluster.checks.gateway_tls import load_tls
from zraft.cluster.checks.gateways import INSECURE, gateway_failure
from zraft.cluster.control import Cluster, UpResult
from zraft.cluster.lifecycle.environments import unused_settings_warnings
from zraft.config import Etcd
from zraft.errors import ConfigError, ControlError, ZraftError
from zraft.local import up_spec
from zraft.protocol.node import ControlFailure
from zraft.protocol.supervisor import GatewayRow, Up
from zraft.topology.paths import cluster_dir, read_cluster
from zraft.transport.control import error_of
from zraft_supervisor import creation
from zraft_supervisor.creation import with_etcd
from zraft_supervisor.layout import ClusterDirs

RESTORE = "backup restore b.zbak -n 1 --yes"
TLS = "--etcd-cert tls.pem --etcd-key tls.key --etcd-ca tls.pem"
OPEN = "serves only this user and root, without credentials"


def record(spec, environ, _progress):
    """Record the settings as a supervisor does, in a working directory of its own."""
    directory = cluster_dir(spec.name, environ)
    up = Up(name=spec.name, nodes=1, settings=spec.settings, etcd=spec.etcd)
    if directory.exists():
        cluster = read_cluster(directory)
    else:
        directory.mkdir(mode=0o700, parents=True)
        cluster = creation.new_cluster(ClusterDirs(directory, directory), up, os.environ)
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(directory)
        try:
            creation.write_cluster_file(directory, with_etcd(up, cluster))
        except ZraftError as error:
            raise error_of(ControlFailure.of(error)) from None
    fields = dict.fromkeys(["created", "already_running", "elapsed_ms", "term", "elected_ms"], 1)
    place = {"name": spec.name, "directory": str(directory), "transport": "ipc"}
    lists = {name: [] for name in ("started", "left_paused", "nodes", "warnings", "etcd_urls")}
    return UpResult(changes=[], **lists, leader="n1", **place, **fields)


@pytest.fixture
def zraft(save, tmp_path, monkeypatch, capsys):  # noqa: F811
    """Return a function that runs a command. The backup has TLS and keys."""
    issue(tmp_path, "tls")
    save({"etcd": {"listen": "127.0.0.1:1", "cert": "/old.pem", "key": "/old.key"}})
    monkeypatch.setattr(Cluster, "up", record)

    def run(line, exits=0):
        assert main(line.split()) == exits
        return "".join(capsys.readouterr())

    return run


@pytest.mark.parametrize("flags", ["", "--with-settings"])
def test_a_restore_takes_the_flags_for_tls_and_says_who_has_access(zraft, flags):
    said = zraft(f"{RESTORE} {flags} --etcd 0 {TLS}")
    (line,) = [line for line in said.splitlines() if "etcd API at" in line]
    assert "(TLS)" in line
    assert line in zraft("cluster up")
    assert OPEN not in said
    assert "host code" not in said


def test_a_restore_says_how_to_go_on_without_the_backups_gateways(zraft):
    said = zraft(f"{RESTORE} --with-settings", exits=78)
    assert "/old.pem" in said
    assert "leaves out the backup's etcd gateways" in said


def test_a_restore_warns_of_a_port_that_is_more_open_than_the_backup(zraft):
    said = zraft(f"{RESTORE} --etcd 0")
    assert "only this user and root" in said
    assert f"the backup had credentials, but this etcd API {OPEN}" in said
    assert "host code" not in said


def test_a_restore_opens_an_insecure_port_on_request(zraft):
    assert f"warning: {INSECURE}" in zraft(f"{RESTORE} --etcd 0 --etcd-insecure")


def test_a_restore_without_a_port_has_no_such_warning(zraft):
    assert OPEN not in zraft(RESTORE)


@pytest.mark.parametrize("line", [RESTORE, "doctor NODE --new-cluster default -n 1 --accept-loss"])
def test_relative_paths_start_at_the_directory_of_the_command(zraft, monkeypatch, line):
    for name, value in {"LISTEN": "0", "CERT": "tls.pem", "KEY": "tls.key"}.items():
        monkeypatch.setenv(f"ZRAFT_ETCD_{name}", value)
    (node,) = Path("old").rglob("n1")
    assert "(TLS)" in zraft(line.replace("NODE", str(node)))
    assert unused_settings_warnings(cluster_dir("default", os.environ), os.environ) == []


def test_relative_paths_of_a_program_start_at_its_directory():
    etcd = up_spec(settings={"etcd": {"cert": "c", "key": "/k"}}).settings["etcd"]
    assert (etcd["cert"], etcd["key"], etcd["ca"]) == (str(Path.cwd() / "c"), "/k", "")


def test_off_says_that_it_forgets_tls_and_how_to_get_it_back(zraft):
    assert "forgotten" not in zraft(f"cluster up --etcd 0 {TLS}") + zraft("cluster up")
    warning, _, rest = zraft("cluster up --etcd off").partition("give these again: ")
    assert "TLS files and CA are forgotten" in warning
    flags = rest.splitlines()[0]
    assert "--etcd-ca" in flags
    assert "(TLS)" in zraft(f"cluster up --etcd 0 {flags}")


def test_the_advice_for_a_wrong_tls_file_keeps_tls(tmp_path):
    with pytest.raises(ConfigError) as refused:
        load_tls(Etcd(cert=str(tmp_path / "missing"), key="k"))
    row = GatewayRow(url="", state="fatal", message=refused.value.what)
    advice = " ".join(gateway_failure("n1", row).try_)
    assert advice.startswith("repair that file")
    assert "--etcd off" not in advice


def test_the_advice_for_other_settings_says_what_it_stops(zraft):
    zraft("cluster up")
    cluster = msgspec.structs.replace(read_cluster(cluster_dir("default", os.environ)), name="c")
    up = Up(name="c", settings={"store": {"max_txn_operations": 1024}})
    with pytest.raises(ControlError) as refused:
        creation.with_settings(up, cluster, alive=True)
    assert "-C c cluster down --here    stops the whole cluster" in refused.value.try_[0]


def test_what_is_mistaken_for_a_snapshot_gets_the_command_that_fits(zraft):
    Path("etcd").mkdir()
    said = zraft("backup restore etcd --yes", exits=74)
    assert "etcd/member/snap/db" in said
    assert "etcdctl snapshot save" in said
    Path("keys.json").write_text('{"header":{"revision":2},"kvs":[{"key":"YQ=="}],"count":1}')
    assert "zraft -C default kv import" in zraft("backup restore keys.json --yes", exits=65)
