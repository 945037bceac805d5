"""Hosts without names that have all moved at once."""

import contextlib

import pytest

from tests.cluster.harness import wait_until
from tests.hosts.clusters import HostCluster
from tests.hosts.network import PROGRAM, hosts
from zraft import clock
from zraft.errors import Unavailable

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.needs("namespaces")]


def test_one_host_is_told_where_another_is_and_both_find_each_other() -> None:
    """An address at which no other member answers changes nothing."""
    with hosts(2) as (a, b), contextlib.ExitStack() as stack:
        cluster = HostCluster([a, b])
        cluster.whole()
        for number, host in enumerate((a, b), 41):
            host.power_off()
            host.address = f"10.77.0.{number}"
        begun_ns = clock.monotonic_ns()
        for host in (a, b):
            host.power_on()
            stack.enter_context(host.running(f"{PROGRAM} host run --host {host.address}"))
        wait_until(
            "both nodes run",
            lambda: len(cluster.events_after(begun_ns, "node.ready")) == 2 or None,
            timeout_ms=30_000,
        )
        a.zraft(f"host find {a.address}", exits=Unavailable.exit_code)
        assert "n2" not in {e["node"] for e in cluster.events_after(begun_ns, "leader.changed")}
        assert f"n2 is at {b.address}:" in a.zraft(f"host find {b.address}")
        b.zraft("kv put found again --timeout 30s")
