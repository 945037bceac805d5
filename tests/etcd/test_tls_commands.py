"""What the commands say and do about TLS files and credentials that are doubtful."""

import json
import os
import re
from datetime import timedelta
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from tests.etcd.certificates import AUTHORITY, issue
from tests.support.data_directories import make_cluster
from zraft import clock
from zraft.advice import Advisor
from zraft.cli.commands.cluster.up_report import _etcd_text
from zraft.cli.main import main
from zraft.cluster.checks.gateway_tls import certificates_in
from zraft.cluster.checks.gateways import gateway_warnings
from zraft.cluster.doctor.environment import check_clusters
from zraft.cluster.provision import etcd_keys
from zraft.cluster.restart.rolling import RestartResult, RollingRestart, kill_and_restart_all
from zraft.errors import ConfigError, NotRunning
from zraft.protocol.node import ControlFailure
from zraft.protocol.supervisor import ActionResult
from zraft.topology.paths import render_cluster_file

pytestmark = pytest.mark.needs("openssl")


@pytest.fixture
def file(tmp_path, monkeypatch):
    """The file of a stopped cluster with TLS, whose certificates are in the current directory."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "run").mkdir(mode=0o700)
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path / "run"))
    monkeypatch.setenv("ZRAFT_HOME", str(tmp_path / "state"))
    monkeypatch.setenv("ZRAFT_CLUSTER", "t")
    issue(tmp_path, "ca", None, AUTHORITY)
    issue(tmp_path, "tls", "ca")
    names = {"cert": "tls.pem", "key": "tls.key", "ca": "ca.pem"}
    etcd = {setting: str(tmp_path / name) for setting, name in names.items()}
    made = make_cluster(tmp_path / "state", run=tmp_path / "run")
    file = replace(made.file, settings={"etcd": {"listen": "127.0.0.1:2379", **etcd}})
    (made.place.directory / "cluster.toml").write_text(render_cluster_file(file))
    return file


def renew_half(directory):
    issue(directory, "new", "ca")
    (directory / "new.pem").replace(directory / "tls.pem")


def view_of(file, directory, **desired):
    rows = {name: SimpleNamespace(desired=aim, state="running") for name, aim in desired.items()}
    return SimpleNamespace(
        file=file, directory=directory, table=lambda: rows, ask_all=lambda *_: {}
    )


@pytest.mark.parametrize("restart", [RollingRestart, kill_and_restart_all])
def test_a_restart_stops_nothing_if_a_gateway_could_not_come_back(file, tmp_path, restart):
    renew_half(tmp_path)
    with pytest.raises(ConfigError, match=r"cannot use .*tls\.key"):
        restart(
            view_of(file, tmp_path, n1="up"), lambda *_, **__: pytest.fail("it has acted"), 1_000
        )


def test_files_do_not_hold_up_a_restart_that_can_succeed(file, tmp_path):
    issue(tmp_path, "tls")  # doubtful, but usable
    assert RollingRestart(view_of(file, tmp_path, n1="up"), None, 1_000).left == ["n1"]
    renew_half(tmp_path)
    assert RollingRestart(view_of(file, tmp_path, n1="down", far="up"), None, 1_000).left == ["far"]
    off = replace(file, settings={"etcd": file.settings["etcd"] | {"listen": ""}})
    assert RollingRestart(view_of(off, tmp_path, n1="up"), None, 1_000).left == ["n1"]


@pytest.mark.parametrize(("runs", "restarted"), [(True, ["n1"]), (False, [])])
def test_a_node_counts_as_restarted_although_its_gateway_failed(runs, restarted):
    failure = ControlFailure("supervisor", "it did not start")
    one = ActionResult(name="n1", action="restart", changed=runs, failure=failure)
    result = RestartResult.of([one], None, 0, rolling=True)
    assert (result.restarted, result.ok) == (restarted, False)


@pytest.mark.slow
def test_status_and_doctor_warn_of_the_servers_files(file, tmp_path, monkeypatch, capsys):
    def warnings(also_expired=0):
        assert main(["cluster", "status", "--json"]) == NotRunning.exit_code
        found = json.JSONDecoder().raw_decode(capsys.readouterr().out)[0]["tls_warnings"]
        main(["cluster", "status"])
        lines = capsys.readouterr().out
        shown = re.findall(r"(?m)^\w+ (?:tls-files|certificate-expired): (.*)", lines)
        assert shown[also_expired:] == found
        checks = [one for one in check_clusters(os.environ) if one.verdict != "ok"]
        assert [(one.verdict, one.says) for one in checks] == [("warn", text) for text in found]
        return " ".join(found)

    assert warnings() == ""
    issue(tmp_path, "ca", None, AUTHORITY)
    assert "not signed by" in warnings()
    issue(tmp_path, "ca", None, AUTHORITY, subject="/CN=clients")
    assert warnings() == ""
    assert "not signed by" in gateway_warnings(file, is_setup=True)[0]
    then = certificates_in("tls.pem")[0].not_after + timedelta(days=1)
    monkeypatch.setattr(clock, "wall_time_ns", lambda: int(then.timestamp() * 1e9))
    assert "tls.pem expired on" in warnings()
    renew_half(tmp_path)
    assert "tls.key: it is not the key" in warnings(also_expired=2)


def test_up_says_when_every_certificate_has_all_rights(file):
    assert "if the cluster never had one, every certificate" in Advisor().render(_etcd_text(file))


def test_key_add_warns_of_a_path_as_a_name_and_of_a_cas_certificate(file, tmp_path, monkeypatch):
    monkeypatch.setattr(etcd_keys, "known_keys", lambda *_: SimpleNamespace(keys=[]))
    cluster = SimpleNamespace(file=file)
    issue(tmp_path, "app", "ca", ["basicConstraints=CA:FALSE"])
    assert etcd_keys.for_common_name(cluster, "k", "client", "app", 1).warnings == []
    assert etcd_keys.for_certificate(file, "k", "client", tmp_path / "app.pem").warnings == []
    (warning,) = etcd_keys.for_common_name(cluster, "k", "client", "app.pem", 1).warnings
    assert "app.pem is a file" in warning
    (warning,) = etcd_keys.for_certificate(file, "k", "client", tmp_path / "ca.pem").warnings
    assert "ca.pem is a CA's certificate" in warning
