"""Deploys on five hosts under writes: every acknowledged result stands, and no call fails.

The last deploy moves to a new environment. Set ZRAFT_TEST_OTHER_PYTHON to a Python of another
version that has zraft's dependencies, and it moves to that one.
"""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.cluster.harness import wait_until
from tests.hosts import charging
from tests.hosts.clusters import HostCluster
from tests.hosts.network import PROGRAM, hosts
from tests.support.accounts import make_environment

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.needs("namespaces")]

ROOT = Path(__file__).parents[2]
NODES = ["n1", "n2", "n3", "n4", "n5"]
CLASSES = ("Account", "Ledger")
WAIT_S = 300
ENVIRON = {
    "ZRAFT_MACHINE_OBJECTS": "bank:Account bank:Ledger",
    "ZRAFT_TIMING_ELECTION_MIN_MS": "1000",
    "ZRAFT_TIMING_ELECTION_MAX_MS": "2000",
    "PYTHONDONTWRITEBYTECODE": "1",  # the cache can miss an edit within a second
}


def install(fee, *on):
    for host in on:
        (host.directory / "bank.py").write_text(charging.SOURCE.format(fee=fee))


class Calls:
    """What the user's program has printed."""

    def __init__(self, host):
        self.host = host
        self.path = host.directory / "calls"
        self.line = f"{sys.executable} -uP {charging.__file__}"

    def of(self, name):
        lines = map(json.loads, self.path.read_text().split("\n")[:-1])
        return [outcome for called, _, outcome in lines if called == name]

    def wait_for_more(self, *names):
        goals = {name: len(self.of(name)) + 3 for name in names}
        wait_until(
            f"more calls of {names}",
            lambda: all(len(self.of(name)) >= goal for name, goal in goals.items()) or None,
            timeout_ms=WAIT_S * 1000,
        )

    def check(self, fee, nodes=NODES):
        """Check that new calls pay this fee, and that these nodes have every earlier result."""
        self.wait_for_more(*CLASSES, "key")
        acknowledged = {name: self.of(name) for name in CLASSES}
        found = json.loads(self.host.run(f"{self.line} {' '.join(nodes)}", timeout_s=WAIT_S))
        for name, results in acknowledged.items():
            for node in nodes:
                assert found[node][name][: len(results)] == results, f"{name} on {node}"
            assert round(results[-1]) == fee
        keys = self.of("key")
        assert keys == [*range(1, len(keys) + 1)]
        return found


def deploy(host):
    return host.json("cluster deploy", timeout_s=WAIT_S)


def replay_alone(host, node):
    """Start a node that must stop for its old entries. A leader's snapshot could come first."""
    host.firewall("drop")
    path = host.cluster_directory() / node / "exit.json"
    with host.running(f"{PROGRAM} cluster up"):
        wait_until(f"{node} has stopped", lambda: path.exists() or None, timeout_ms=WAIT_S * 1000)
    assert json.loads(path.read_text())["reason"] == "changed_result"
    host.firewall("open")


def test_classes_go_through_deploys_and_their_accidents_under_writes(tmp_path):
    with hosts(5, ENVIRON) as made:
        a, b, c, _, e = made
        for host in made:  # so that each imports its own copy, although they share a disk
            path = [host.directory, ROOT, ROOT / "supervisor"]
            host.environ["PYTHONPATH"] = os.pathsep.join(map(str, path))
        install(1, *made)
        cluster = HostCluster(made)
        cluster.whole()
        calls = Calls(a)
        with calls.path.open("wb") as file, a.running(calls.line, stdout=file):
            calls.check(1)

            install(5, a, b)
            refusal = b.run(f"sh -c '{PROGRAM} cluster deploy 2>&1'", exits=78, timeout_s=WAIT_S)
            assert "bank has other source code" in refusal
            install(5, *made)
            assert sorted(deploy(b)["restarted"]) == NODES
            calls.check(5)

            install(1, *made)  # a rollback, which is killed after its first restart
            with c.running(f"{PROGRAM} cluster deploy", stderr=subprocess.PIPE) as killed:
                assert any("restarted" in line for line in killed.stderr)
            status = a.json("cluster status")
            assert (status["held_ms"] is not None, len(status["builds"])) == (True, 2)
            before = len(calls.of("Account"))
            calls.wait_for_more("key")
            assert len(calls.of("Account")) == before
            deploy(a)
            calls.check(1)

            e.power_off()
            install(7, *made)
            assert deploy(b)["absent"] == ["n5"]
            calls.check(7, NODES[:-1])
            e.power_on()
            replay_alone(e, "n5")
            assert deploy(b)["repaired"] == ["n5"]
            calls.check(7)

            python = os.environ.get("ZRAFT_TEST_OTHER_PYTHON") or make_environment(tmp_path / "new")
            for host in made[1:]:
                host.run(f"{python} -m zraft cluster up")
            a.run(f"{python} -m zraft cluster deploy", timeout_s=WAIT_S)
            environments = {found["environment"] for found in calls.check(7).values()}
            assert environments == {str(Path(python).parents[1])}
