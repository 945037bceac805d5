"""Who is not let in, and who is thrown out: from a machine that only has a client's key."""

import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.hosts.clusters import AT_LENGTH, HostCluster, give_access
from tests.hosts.counting import counting
from tests.hosts.network import Host, hosts
from zraft import clock

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.needs("namespaces")]

STRANGERS = Path(__file__).with_name("strangers.py")


@pytest.fixture
def cluster_and_laptop() -> Iterator[tuple[HostCluster, Host]]:
    """Three hosts with a cluster, and a machine that may use it."""
    with hosts(4) as made:
        *members, laptop = made
        cluster = HostCluster(members)
        give_access(cluster, laptop)
        yield cluster, laptop


def test_unknown_keys_change_nothing_and_a_revoked_key_is_out_within_a_second(
    cluster_and_laptop: tuple[HostCluster, Host],
) -> None:
    """Neither a member nor the leader changes while thousands knock; then the laptop is lost."""
    cluster, laptop = cluster_and_laptop
    leader = cluster.whole()
    begun_ns = clock.monotonic_ns()
    count = 10_000 if AT_LENGTH else 300
    context = laptop.cluster_directory()
    with counting(cluster.hosts[0], "up") as increments:
        laptop.run(f"{sys.executable} {STRANGERS} {count} {context}", timeout_s=600)
    assert increments
    assert cluster.whole() == leader
    assert cluster.events_after(begun_ns, "election.won", "node.started") == []
    assert cluster.hosts[0].zraft("kv get replayed").strip() == "1"

    with counting(laptop, "up") as increments:
        clock.pause(500)
        cluster.hosts[1].zraft("key revoke laptop")
        revoked_ns = clock.monotonic_ns()
        clock.pause(2_000)
    assert increments, "it could write before"
    assert increments[-1].ended_ns < revoked_ns + 1_000_000_000
