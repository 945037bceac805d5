"""Watched queries on real processes, with both clients."""

import asyncio

import pytest

import zraft
from examples.inventory import Inventory
from tests.cluster.supervised import home

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


@pytest.mark.thorough
def test_both_clients_follow_a_query_through_the_death_of_the_leader():
    async def follow(cluster):
        async with cluster.async_client(timeout=60) as client:
            counts = client.watch(Inventory).count("apple")
            assert await anext(counts) == 3
            waiting = asyncio.ensure_future(anext(counts))
            await asyncio.to_thread(cluster.kill, "leader")
            await client.proxy(Inventory).add("apple", 1)
            assert await waiting == 4

    with (
        home() as place,
        zraft.start(Inventory, environ=place.environ) as cluster,
        cluster.client(timeout=60) as client,
    ):
        counts = client.watch(Inventory).count("apple")
        assert next(counts) == 0
        assert [client.proxy(Inventory).add("apple", 1) for _ in range(3)] == [1, 2, 3]
        assert next(counts) == 3
        asyncio.run(follow(cluster))
        assert next(counts) == 4
