"""Reads with witnesses on real nodes: a paused witness, and a leader that misses its successor."""

import asyncio

import pytest

import zraft
from tests.cluster.harness import live_cluster, wait_until
from zraft.errors import Unavailable
from zraft.protocol.node import Isolate
from zraft.protocol.voters import incarnation_of

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]


def read_until_witnessed(client, value):
    def look():
        counters = client.core.counters
        before = counters["reads_witnessed"] - counters["reads_unconfirmed"]
        assert client.kv.get("k") == value
        return counters["reads_witnessed"] - counters["reads_unconfirmed"] > before or None

    for _ in range(100):
        assert client.kv.get("k") == value
    wait_until("a read that witnesses confirm", look, timeout_ms=20_000)


def test_a_client_never_reads_from_a_leader_that_missed_its_successor():
    with live_cluster(3, settings={"timing": {"check_quorum": False}}) as live:
        name, environ = live.cluster.name, live.environ
        with zraft.Client(name, environ=environ) as client:
            client.kv.put("k", "old")
            read_until_witnessed(client, b"old")
            assert {*map(incarnation_of, client.core.nodes.processes.values())} == {1}
            old = live.leader()
            live.cluster.ask(old, Isolate([]))
            other = next(node for node in ("n1", "n2") if node != old)

            def write():
                with zraft.Client(name, environ=environ) as writer:
                    try:
                        return writer.kv.put("k", "new", at=other, timeout=1)
                    except Unavailable, zraft.errors.OutcomeUnknown:
                        return None

            wait_until("a write at the next leader", write, timeout_ms=20_000)
            assert client.kv.get("k", timeout=20) == b"new"
            read_until_witnessed(client, b"new")


def test_both_clients_find_a_witness_beside_a_paused_follower():
    async def read_concurrently(cluster):
        async with cluster.async_client() as client, asyncio.timeout(20):
            while not client.core.counters["reads_witnessed"]:
                values = await asyncio.gather(*(client.kv.get("k") for _ in range(20)))
                assert set(values) == {b"v"}

    with zraft.start(nodes=3) as cluster, cluster.client() as client:
        client.kv.put("k", "v")
        read_until_witnessed(client, b"v")
        cluster.pause("follower")
        read_until_witnessed(client, b"v")
        asyncio.run(read_concurrently(cluster))
