"""What an editor knows about proxies. mypy reads this, and fails if an `ignore` is not needed."""

import asyncio
from typing import assert_type
from uuid import UUID

import zraft
from examples.inventory import Inventory


def blocking(client: zraft.Client) -> None:
    inventory = client.proxy(Inventory, consistency="stale")
    assert_type(inventory.add("apple", count=3), int)
    assert_type(inventory.reserve({"apple": 1}), UUID)  # without ctx
    inventory.add("apple", "3")  # type: ignore[arg-type]
    inventory.count()  # type: ignore[call-arg]
    inventory.sell("apple")  # type: ignore[attr-defined]
    for count in client.watch(Inventory, within=1).count("apple"):
        assert_type(count, int)
    assert_type(next(client.watch(Inventory).count("apple")), int)
    client.watch(Inventory).count(3)  # type: ignore[arg-type]
    iter(client.watch(Inventory).add("apple", 3))  # type: ignore[call-overload]
    client.proxy(Inventory, fence=client.election("primary"))
    client.proxy(Inventory, fence="primary")  # type: ignore[arg-type]
    with zraft.start(Inventory) as cluster:
        assert_type(cluster.proxy(Inventory).count("apple"), int)


async def awaited(client: zraft.AsyncClient) -> None:
    inventory: zraft.AsyncProxy[Inventory] = client.proxy(Inventory)
    assert_type(await inventory.reserve({"apple": 1}), UUID)
    await inventory.add("apple", "3")  # type: ignore[arg-type]
    inventory.add("apple", 3)  # type: ignore[unused-coroutine]
    assert_type(await asyncio.create_task(inventory.count("apple")), int)
    async for count in client.watch(Inventory).count("apple"):
        assert_type(count, int)
    client.proxy(Inventory, fence=client.lock("stock"))
    async with zraft.start(Inventory) as cluster:
        assert_type(await cluster.proxy(Inventory).count("apple"), int)
