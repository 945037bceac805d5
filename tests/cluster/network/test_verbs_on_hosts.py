"""Verbs from one host reach the nodes of all; who does not answer is named."""

import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import Iterator

import pytest

from tests.cluster.harness import wait_until
from tests.cluster.machines import CODE, Machine, machines
from zraft import clock
from zraft.cluster.connect.supervisors.record import find_supervisor
from zraft.cluster.connect.supervisors.remote import SILENT, HostRequests
from zraft.cluster.control import Cluster, UpSpec
from zraft.errors import Unavailable
from zraft.protocol.node import ControlFailure

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

NAMES = ["n1", "n2", "n3"]
SCRIPT = """
import os, sys
from zraft.cluster.control import Cluster
cluster = Cluster.open("default", os.environ)
cluster.faults.isolate(["n1"])
print(flush=True)
sys.stdin.read()
"""
"""Breaks the network, and waits to be killed."""


@pytest.fixture(scope="module")
def hosts() -> Iterator[list[Machine]]:
    """Three hosts with a node each; every test leaves them running."""
    with machines(3) as found:
        said = found[0].zraft("cluster", "up", "--host", found[0].address, "--http", "off")
        code = CODE.search(said)
        assert code is not None
        for host in found[1:]:
            host.zraft("cluster", "join", code[0], "--host", host.address)
        yield found


@contextlib.contextmanager
def seen_from(host: Machine) -> Iterator[Cluster]:
    """Open the cluster on a host."""
    with contextlib.closing(Cluster.open("default", host.environ)) as cluster:
        yield cluster


def leader(cluster: Cluster) -> str:
    """Wait for a leader and return its name."""
    found = cluster.wait_for(["leader", "converged"], timeout_ms=20_000).leader
    assert found is not None
    return found


def test_a_fault_is_in_force_on_all_hosts_until_it_is_healed(hosts: list[Machine]) -> None:
    """It cuts off the leader, whoever asks; each host has it under the same id."""
    with seen_from(hosts[1]) as cluster:
        first = leader(cluster)
        fault = cluster.faults.isolate([first], owner="cli")
        assert fault.missed == []
        cluster.wait_for([f"leader!={first}"])
    with seen_from(hosts[2]) as cluster:

        def hit() -> str | None:
            (found,) = cluster.faults.list()
            return found.id if found.hits else None

        assert wait_until("it has dropped something", hit, timeout_ms=5_000) == fault.id
        cluster.faults.heal(fault.id)
        assert cluster.faults.list() == []
        leader(cluster)


def test_a_fault_ends_with_its_owner_on_another_host(hosts: list[Machine]) -> None:
    """As long as the program lives it stays, however busy it is; two seconds later it is over."""
    with seen_from(hosts[2]) as cluster:
        leader(cluster)
        with subprocess.Popen(
            [sys.executable, "-c", SCRIPT],
            env=hosts[1].environ,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        ) as script:
            assert script.stdout is not None
            script.stdout.readline()
            clock.pause(6_000)  # longer than the first lease
            assert [fault.kind for fault in cluster.faults.list()] == ["isolate"]
            script.kill()
        began_ms = clock.now_ms()
        wait_until("it is over", lambda: cluster.faults.list() == [] or None, timeout_ms=10_000)
        assert clock.now_ms() - began_ms < 4_000, "two seconds, and as much for a busy machine"
        leader(cluster)


def test_nodes_of_a_silent_supervisor_are_not_known(hosts: list[Machine]) -> None:
    """The node goes on and answers; what only its supervisor can do was not done."""
    with seen_from(hosts[0]) as cluster:
        leader(cluster)
        holder = find_supervisor(hosts[2].home / "default")
        assert holder is not None
        os.kill(holder.pid, signal.SIGKILL)
        assert {name: row.state for name, row in cluster.table().items()} == {
            "n1": "running",
            "n2": "running",
            "n3": "unknown",
        }
        assert all(cluster.statuses().values())
        done = cluster.act("restart", ["n3", "n2"])
        assert [result.name for result in done] == ["n3", "n2"]
        assert done[0].failure is not None
        assert done[0].failure.exit_code == Unavailable.exit_code
        assert done[1].failure is None
        fault = cluster.faults.isolate(["n1"], for_ms=1, owner="cli")
        assert (fault.missed, fault.silent) == ([], ["n3"])
    with seen_from(hosts[2]) as cluster:
        assert cluster.act("restart", ["n3"])[0].failure is None
        leader(cluster)


def test_everything_stops_and_starts_from_one_host(hosts: list[Machine]) -> None:
    """`down` ends the supervisors, too; then each host needs one to begin."""
    with seen_from(hosts[0]) as cluster:
        done = cluster.down()
        assert sorted(done.stopped) == NAMES
        assert done.failures == {}
    told = hosts[1].zraft("cluster", "up", "--timeout", "10s", expect=6)
    assert f"on {hosts[0].address}: zraft -C default cluster up" in told
    assert hosts[0].json("cluster", "up")["leader"] in {"n1", "n2"}
    hosts[2].zraft("cluster", "up")
    with seen_from(hosts[2]) as cluster:
        assert leader(cluster) in NAMES


def test_up_waits_for_a_host_that_comes_up_meanwhile(hosts, monkeypatch):
    """As when it runs on all hosts at once: no supervisor answers its first greeting."""

    def too_early(sockets, requests):
        monkeypatch.undo()
        silent = dict.fromkeys(requests, ControlFailure(SILENT, "it does not answer"))
        return HostRequests(sockets.ask_supervisors({}), {}, silent)

    with seen_from(hosts[0]) as cluster:
        cluster.act("stop", ["n3"])
    monkeypatch.setattr("zraft.cluster.lifecycle.up.ask_hosts", too_early)
    result = Cluster.up(UpSpec(name="default"), hosts[0].environ)
    assert (result.started, result.silent) == (["n3"], [])


def test_nodes_are_added_replaced_and_removed_on_any_host(hosts: list[Machine]) -> None:
    """A second node on this host; the data of another one is lost; a host leaves for good."""
    with seen_from(hosts[1]) as cluster:
        leader(cluster)
        added = cluster.add_node()
        assert (added.name, added.role) == ("n4", "voter")
    with seen_from(hosts[0]) as cluster:
        cluster.act("stop", ["n4"])
        replaced = cluster.replace_node("n4")
        assert replaced.role == "voter"
        assert replaced.member_id != added.member_id
        assert cluster.remove_node("n4").voters == NAMES
        holder = find_supervisor(hosts[2].home / "default")
        assert holder is not None
        os.kill(holder.pid, signal.SIGKILL)
        removed = cluster.remove_node("n3")
        assert removed.voters == ["n1", "n2"]
        assert hosts[2].address in removed.message
