"""A gateway is a process beside its node, and shares that node's fate."""

import json
import os
import signal
import socket
import subprocess
import sys
from types import SimpleNamespace
from urllib.parse import urlsplit
from urllib.request import ProxyHandler, Request, build_opener

import psutil
import pytest

import zraft
from tests.cluster.faults.test_check_run import place, processes_in  # noqa: F401
from tests.cluster.harness import NAME, live_cluster, wait_until
from tests.etcd.gateways import etcd_cluster
from tests.unit.system.test_any_system import running
from zraft.cluster.checks.gateways import INSECURE, find_gateway, gateway_row
from zraft.cluster.connect.supervisors.record import find_supervisor
from zraft.errors import ConfigError
from zraft.system import processes
from zraft.text import install_hint
from zraft.topology.paths import read_cluster


def put(url, **headers):
    body = b'{"key": "aw==", "value": "dg=="}'
    request = Request(f"{url}/v3/kv/put", body, headers)
    with build_opener(ProxyHandler({})).open(request, timeout=20) as answer:
        return int(json.load(answer)["header"]["revision"])


def is_open(url):
    with socket.socket() as probe:
        return probe.connect_ex((urlsplit(url).hostname, urlsplit(url).port)) == 0


def cli(live, *words):
    command = [sys.executable, "-m", "zraft", *words, "-C", NAME]
    return subprocess.run(command, env=live.environ, capture_output=True, text=True, check=False)


def gateway(live, name):
    return live.cluster.table()[name].etcd


def until(what, holds):
    wait_until(what, lambda: holds() or None, timeout_ms=20_000)


def act(live, action, name):
    (result,) = live.cluster.act(action, [name])
    assert result.failure is None


def kill_supervisor(live):
    os.kill(find_supervisor(live.directory).pid, signal.SIGKILL)
    until("the supervisor has ended", lambda: find_supervisor(live.directory) is None)


@pytest.mark.thorough
@pytest.mark.portable
def test_it_pauses_dies_and_returns_with_its_node():
    with etcd_cluster(3) as (live, urls):
        follower = min({*urls} - {live.leader()})
        others = [url for name, url in urls.items() if name != follower]
        assert all(map(put, urls.values()))

        pid = gateway(live, follower).pid
        assert "MALLOC_TRIM_THRESHOLD_" in psutil.Process(pid).environ()
        act(live, "pause", follower)
        until("it is paused", lambda: processes.read_stat(pid).stopped)
        assert all(map(put, others))
        act(live, "resume", follower)
        assert put(urls[follower])

        act(live, "kill", follower)
        assert not is_open(urls[follower])
        assert all(map(put, others))
        act(live, "start", follower)
        assert put(urls[follower])
        act(live, "restart", follower)
        assert put(urls[follower])
        assert not live.events("supervisor", "gateway.exited")


@pytest.mark.thorough
@pytest.mark.portable
def test_it_is_restarted_after_a_crash_and_outlives_the_supervisor():
    with etcd_cluster() as (live, urls):
        os.kill(gateway(live, "n1").pid, signal.SIGKILL)
        until("it is back", lambda: (one := gateway(live, "n1")).restarts and not one.message)
        pid, node_pid = gateway(live, "n1").pid, live.status("n1").pid

        kill_supervisor(live)
        assert put(urls["n1"])
        live.bring_up()
        assert gateway(live, "n1").pid == pid

        kill_supervisor(live)
        os.kill(node_pid, signal.SIGKILL)
        until("it has ended with its node", lambda: not is_open(urls["n1"]))
        live.bring_up()
        assert put(urls["n1"])

        act(live, "pause", "n1")  # a paused gateway cannot notice the end of its node
        pid, node_pid = gateway(live, "n1").pid, live.cluster.table()["n1"].pid
        kill_supervisor(live)
        os.kill(node_pid, signal.SIGKILL)
        until("the node has ended", lambda: live.cluster.table()["n1"].pid is None)
        act(live, "restart", "n1")
        assert find_gateway(live.directory, "n1")[0] != pid
        assert put(urls["n1"])


@pytest.mark.thorough
def test_up_turns_it_on_and_off_while_the_nodes_run():
    with live_cluster(1) as live, socket.create_server(("127.0.0.1", 0)) as busy:
        pid = live.status("n1").pid
        assert cli(live, "cluster", "status", "--etcd-urls").returncode == 3
        for words, code, text in (
            ([str(busy.getsockname()[1])], 75, "--etcd 0"),
            (["0.0.0.0:0"], 78, "without TLS"),
            (["0.0.0.0:0", "--etcd-cert", "c", "--etcd-key", "k"], 78, "over tcp"),
            (["0", "--etcd-cert", "c", "--etcd-key", "k"], 78, "cannot use"),
            (["nonsense"], 2, "not a valid listen address"),
        ):
            refused = cli(live, "cluster", "up", "--etcd", *words)
            assert (refused.returncode, text in refused.stderr) == (code, True), refused.stderr

        assert "only this user and root" in cli(live, "cluster", "up", "--etcd", "0").stdout
        url = cli(live, "cluster", "status", "--etcd-urls").stdout.strip()
        assert put(url)
        assert cli(live, "cluster", "up", "--etcd").returncode == 0  # keeps its ports
        (live.home / "empty.toml").touch()
        assert cli(live, "cluster", "up", "--config", live.home / "empty.toml").returncode == 0
        shown = cli(live, "cluster", "status").stdout
        assert (f"etcd    n1 {url} running" in shown, INSECURE in shown) == (True, False)

        assert INSECURE in cli(live, "cluster", "up", "--etcd-insecure").stdout
        assert INSECURE in cli(live, "cluster", "up", "--config", live.home / "empty.toml").stdout
        assert INSECURE in cli(live, "cluster", "status").stdout
        assert put(url, Host="etcd:2379")

        assert cli(live, "cluster", "up", "--etcd", "off").returncode == 0
        assert "etcd" not in read_cluster(live.directory).settings
        assert not is_open(url)
        assert live.status("n1").pid == pid
        assert "format = 1" in (live.directory / "cluster.toml").read_text()


@pytest.mark.thorough
def test_a_gateway_that_cannot_start_fails_the_start_of_its_node():
    with etcd_cluster() as (live, urls):
        act(live, "stop", "n1")
        with socket.create_server(("127.0.0.1", urlsplit(urls["n1"]).port)):
            (result,) = live.cluster.act("start", ["n1"])
            assert "cannot listen" in result.failure.why
        until("it has its port", lambda: gateway(live, "n1").state == "running")

        path = live.directory / "cluster.toml"
        path.write_text(path.read_text().replace('listen = "127.0.0.1:', 'listen = "0.0.0.0:'))
        (result,) = live.cluster.act("restart", ["n1"])
        assert (result.failure.exit_code, "without TLS" in result.failure.why) == (78, True)


@pytest.mark.thorough
def test_a_host_that_joined_has_a_gateway():
    from tests.cluster.machines import spread_cluster

    with spread_cluster(2, {"etcd": {"listen": "0"}}, {}) as live:
        here, there = (sorted(host.file.etcd_urls) for host in live.hosts)
        assert here == there
        assert len({*here}) == 2
        assert all(map(put, here))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("missing", "line"),
    [
        ("hpack", "cluster up --etcd 0"),
        ("google", "run --etcd -- true"),
        pytest.param("h11", "check run --etcd", marks=pytest.mark.thorough),
    ],
)
def test_without_the_extra_nothing_starts(missing, line, place):  # noqa: F811
    (place / "sitecustomize.py").write_text(f"import sys; sys.modules[{missing!r}] = None")
    places = dict.fromkeys(("PYTHONPATH", "TMPDIR", "ZRAFT_HOME", "XDG_RUNTIME_DIR"), str(place))
    command = [sys.executable, "-m", "zraft", *line.split()]
    done = subprocess.run(
        command, env=os.environ | places, cwd=place, capture_output=True, text=True, check=False
    )
    assert done.returncode == 78, done.stderr
    assert "installed without its etcd part" in done.stderr
    assert install_hint("etcd") in " ".join(done.stderr.split())
    wait_until("nothing runs", lambda: not processes_in(place) or None, timeout_ms=10_000)
    assert [*place.rglob("cluster.toml")] == []


def test_a_program_starts_gateways(tmp_path):
    environ = {**os.environ, "ZRAFT_HOME": str(tmp_path)}
    with zraft.start(nodes=1, etcd=True, environ=environ) as cluster:
        (url,) = cluster.etcd_urls
        assert put(url)
    assert not is_open(url)
    with pytest.raises(ConfigError, match="needs the key-value store"):
        zraft.start("examples.bank:Bank", etcd=True, environ=environ).up()


@pytest.mark.parametrize(
    ("steps", "state"),
    [("", "starting"), ("port.listen(); loop = asyncio.new_event_loop()", "running")],
)
def test_a_gateway_counts_as_running_only_once_its_socket_listens(
    steps, state, tmp_path, monkeypatch
):
    bind = "import asyncio, socket; port = socket.socket(); port.bind(('127.0.0.1', 0))"
    file = SimpleNamespace(etcd_url=lambda _: "http://127.0.0.1", settings={"etcd": {}})
    with running(f"{bind}\n{steps}\nprint()") as (child, _):
        found = child.pid, processes.read_stat(child.pid)
        monkeypatch.setattr("zraft.cluster.checks.gateways.find_gateway", lambda *_: found)
        assert gateway_row(tmp_path, file, "n1").state == state
