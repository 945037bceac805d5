"""Hosts that fail: how soon another one leads, and that nobody reads the past."""

import sys
from collections.abc import Iterator

import pytest

from tests.hosts.clusters import AT_LENGTH, HostCluster, host_cluster
from tests.hosts.counting import Seen, counting, stale
from tests.support.power import damage_unsynced_files
from zraft import clock

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.needs("namespaces")]

TWO_TIMEOUTS_MS = 600
LONG_LEASES = {
    "ZRAFT_READS_LEASE": "true",
    "ZRAFT_TIMING_ELECTION_MIN_MS": "600",
    "ZRAFT_TIMING_ELECTION_MAX_MS": "1200",
}


@pytest.fixture(scope="module")
def three() -> Iterator[HostCluster]:
    """Three hosts with a node each."""
    with host_cluster() as made:
        yield made


def ninth_decile(values_ms: list[float]) -> float:
    """Return what nine of ten values do not exceed."""
    return sorted(values_ms)[(9 * len(values_ms) - 1) // 10]


def test_a_killed_leader_is_replaced_at_once(three: HostCluster) -> None:
    """Its host says that nobody listens there: no need to wait for a timeout."""
    took_ms = []
    for _ in range(30 if AT_LENGTH else 3):
        killed_ns = three.kill(three.whole())
        took_ms.append((three.won_after(killed_ns)["mono_ns"] - killed_ns) / 1e6)
    tell("kill -9", took_ms)
    assert ninth_decile(took_ms) < (100 if AT_LENGTH else 2_000)


def test_a_host_without_power_is_replaced_within_two_timeouts(three: HostCluster) -> None:
    """It says nothing, and comes back as a follower, whatever is left of its unsynced files."""
    took_ms = []
    for number in range(10 if AT_LENGTH else 1):
        leader = three.whole()
        host = three.host_of(leader)
        off_ns = clock.monotonic_ns()
        host.power_off()
        took_ms.append((three.won_after(off_ns)["mono_ns"] - off_ns) / 1e6)
        assert damage_unsynced_files(host.cluster_directory(), number)
        host.power_on()
        host.zraft("cluster up")
        assert "\0" not in host.zraft("logs tail -l trace -n 1000")
    three.whole()
    tell("power off", took_ms)
    assert ninth_decile(took_ms) < (TWO_TIMEOUTS_MS if AT_LENGTH else 5_000)


def test_no_lease_outlives_a_firewall_that_resets_connections() -> None:
    """To the others the leader looks dead; it lives, and must not answer from its past."""
    with host_cluster(**LONG_LEASES) as cluster:
        behind = [read for _ in range(100 if AT_LENGTH else 3) for read in stale_reads(cluster)]
        assert behind == []


def stale_reads(cluster: HostCluster) -> list[Seen]:
    """Refuse what comes to the leader's host; return what it then read from its past."""
    leader = cluster.whole()
    host, writer = cluster.host_of(leader), cluster.others(leader)[0]
    with counting(writer, "up") as increments, counting(host, "read", leader) as reads:
        clock.pause(100)
        cut_ns = clock.monotonic_ns()
        host.firewall("reject")
        cluster.won_after(cut_ns)
        clock.pause(800)
        host.firewall("open")
    assert reads
    assert increments[-1].ended_ns > cut_ns, "the others write on"
    return stale(reads, increments)


def tell(what: str, took_ms: list[float]) -> None:
    """Print what was measured, for whoever runs the tests at length."""
    sys.stdout.write(f"{what}: {' '.join(f'{value:.0f}' for value in sorted(took_ms))} ms\n")
