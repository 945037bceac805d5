"""Hosts that are known by their names, and name servers that are silent."""

import contextlib
import json
import sys
from collections.abc import Iterator
from itertools import pairwise

import pytest

from tests.cluster.harness import wait_until
from tests.hosts.clusters import AT_LENGTH, HostCluster, give_access
from tests.hosts.counting import counting
from tests.hosts.network import PROGRAM, Host, hosts
from zraft import clock
from zraft.errors import Unavailable
from zraft.topology.addresses import read_known
from zraft.topology.hostnames import read_cached_ips
from zraft.topology.paths import read_cluster_file

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.needs("namespaces")]

HEARTBEAT_MS = 50


@pytest.fixture(scope="module")
def three() -> Iterator[HostCluster]:
    """Three hosts that find each other by name."""
    with hosts(3, {"ZRAFT_LOGGING_TRACE": "full"}) as made:
        yield HostCluster(made, by_name=True)


def helper_of(host: Host) -> int:
    """Return the process that looks names up."""
    return int(host.run("pgrep -f [z]raft_supervisor.naming"))


def worst_delay_ms(cluster: HostCluster, since_ns: int) -> float:
    """Return how late the latest heartbeat was."""
    leader = cluster.leader()
    worst_ms = 0.0
    for number, host in enumerate(cluster.hosts, 1):
        if f"n{number}" != leader:
            trace = host.cluster_directory() / f"n{number}" / "trace.jsonl"
            lines = trace.read_text().split("\n")[:-1]
            events = [json.loads(line) for line in lines if '"rpc.received"' in line]
            heard = [
                e["mono_ns"] for e in events if e["peer"] == leader and e["mono_ns"] > since_ns
            ]
            assert len(heard) > 10
            worst_ms = max(worst_ms, *((b - a) / 1e6 - HEARTBEAT_MS for a, b in pairwise(heard)))
    return worst_ms


def test_the_log_has_names(three: HostCluster) -> None:
    """So has every file but the one that says where they lead now."""
    three.whole()
    assert "1 node on a.test" in three.printed[0]
    for host in three.hosts:
        directory = host.cluster_directory()
        known = read_known(directory)
        assert known is not None
        assert [member.host for member in known.members] == ["a.test", "b.test", "c.test"]
        assert read_cluster_file(directory).host == host.full_name
        assert read_cached_ips(directory)["b.test"] == "10.77.0.2"


def test_a_host_is_found_when_its_name_leads_elsewhere(three: HostCluster) -> None:
    """Nobody runs a command; its node did not even start again."""
    three.whole()
    three.hosts[2].move("10.77.0.33")
    three.tell_names()
    begun_ms = clock.now_ms()
    three.hosts[0].zraft("kv put moved yes")
    three.whole()
    took_ms = clock.now_ms() - begun_ms
    sys.stdout.write(f"c.test moved: {took_ms} ms\n")
    assert took_ms < (10_000 if AT_LENGTH else 60_000)


def test_a_silent_name_server_stops_nothing(three: HostCluster) -> None:
    """Nor does the end of the helper that asks it."""
    three.whole()
    for host in three.hosts:
        host.know({})
    host = three.hosts[0]
    before = helper_of(host)
    host.kill(before)
    begun_ns = clock.monotonic_ns()
    clock.pause(60_000 if AT_LENGTH else 6_000)
    late_ms = worst_delay_ms(three, begun_ns)
    sys.stdout.write(f"silent name server: the worst heartbeat came {late_ms:.0f} ms late\n")
    assert late_ms < (50 if AT_LENGTH else 1_000)
    assert helper_of(host) != before
    assert read_cached_ips(host.cluster_directory())["b.test"] == "10.77.0.2"
    three.whole()
    host.zraft("cluster up -C other --host nowhere.test", exits=Unavailable.exit_code)


def test_all_hosts_find_each_other_at_new_addresses() -> None:
    """As after a power failure of a data centre, while the name server does not answer at first.

    A program elsewhere goes on, too, with the client that it has.
    """
    with hosts(4) as (*made, laptop), contextlib.ExitStack() as stack:
        cluster = HostCluster(made, by_name=True)
        cluster.whole()
        laptop.know({host.full_name: host.address for host in made})
        give_access(cluster, laptop)
        counted = stack.enter_context(counting(laptop, "up"))
        for number, host in enumerate(made, 41):
            host.power_off()
            host.know({})
            host.address = f"10.77.0.{number}"
        begun_ns = clock.monotonic_ns()
        for host in made:
            host.power_on()
            stack.enter_context(host.running(f"{PROGRAM} host run"))
        wait_until(
            "all nodes run",
            lambda: len(cluster.events_after(begun_ns, "node.ready")) == 3 or None,
            timeout_ms=30_000,
        )
        clock.pause(1_000)
        assert cluster.events_after(begun_ns, "leader.changed") == [], "nobody finds the others"
        cluster.tell_names()
        answered_ns = clock.monotonic_ns()
        took_ms = (cluster.won_after(answered_ns)["mono_ns"] - answered_ns) / 1e6
        sys.stdout.write(f"all moved: {took_ms:.0f} ms\n")
        assert took_ms < (15_000 if AT_LENGTH else 60_000)
        cluster.whole()
        laptop.know({host.full_name: host.address for host in made})
        path = laptop.directory / "counting-up"
        size = path.stat().st_size
        wait_until("it counts", lambda: path.stat().st_size > size or None, timeout_ms=30_000)
    assert counted
