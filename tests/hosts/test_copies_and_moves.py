"""A directory that turns up on another machine, and a machine that turns up elsewhere."""

import shutil
import sys
from collections.abc import Iterator

import pytest

from tests.cluster.harness import wait_until
from tests.hosts.clusters import AT_LENGTH, HostCluster
from tests.hosts.network import PROGRAM, Host, hosts
from zraft import clock
from zraft.errors import EXIT_LOCKED

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.needs("namespaces")]


@pytest.fixture(scope="module")
def cluster_and_spare() -> Iterator[tuple[HostCluster, Host]]:
    """Three hosts with a cluster, and one without."""
    with hosts(4) as made:
        *members, spare = made
        yield HostCluster(members), spare


def copy_to(target: Host, source: Host) -> None:
    """Copy everything that a host has on its disk."""
    shutil.rmtree(target.cluster_directory(), ignore_errors=True)
    shutil.copytree(source.cluster_directory(), target.cluster_directory(), symlinks=True)


def test_a_copy_ends_and_the_original_serves_on(
    cluster_and_spare: tuple[HostCluster, Host],
) -> None:
    """A cloned machine must never make the member leave that it was copied from."""
    cluster, spare = cluster_and_spare
    cluster.whole()
    original = cluster.hosts[2]
    copy_to(spare, original)
    begun_ns = clock.monotonic_ns()
    spare.zraft("cluster up", exits=EXIT_LOCKED)
    spare.zraft(f"cluster up --host {spare.address}", exits=EXIT_LOCKED)
    cluster.whole()
    assert cluster.events_after(begun_ns, "node.started", "election.won") == []
    original.zraft("kv put still here --at n3")


def test_a_host_with_a_new_address_follows_again(
    cluster_and_spare: tuple[HostCluster, Host],
) -> None:
    """The others learn from itself where it is."""
    cluster, _ = cluster_and_spare
    cluster.whole()
    moved = cluster.hosts[2]
    moved.move("10.77.0.33")
    moved.zraft("cluster down --here")
    begun_ms = clock.now_ms()
    printed = moved.zraft(f"cluster up --host {moved.address}")
    assert "survives no failure" not in printed, "it is one of three"
    cluster.whole()
    took_ms = clock.now_ms() - begun_ms
    sys.stdout.write(f"moved: {took_ms} ms\n")
    assert took_ms < (10_000 if AT_LENGTH else 60_000)


def test_the_second_of_two_copies_ends(
    cluster_and_spare: tuple[HostCluster, Host],
) -> None:
    """The first one looks as if the host had moved. Then the original speaks with the same life.

    This test is the last one: no node can run in the original's directory any more.
    """
    cluster, spare = cluster_and_spare
    cluster.whole()
    original = cluster.hosts[2]
    original.zraft("cluster down --here")
    copy_to(spare, original)
    spare.zraft(f"cluster up --host {spare.address}")
    begun_ns = clock.monotonic_ns()
    with original.running(f"{PROGRAM} cluster up") as up:
        assert up.wait(60) in {0, EXIT_LOCKED}  # the node may end before or after `up` returns
    (failed,) = wait_until(
        "the second one ends",
        lambda: cluster.events_after(begun_ns, "node.failed") or None,
        timeout_ms=20_000,
    )
    assert failed["exit_code"] == EXIT_LOCKED
    assert cluster.events_after(begun_ns, "election.won") == []
    spare.zraft("kv put still here --at n3")
