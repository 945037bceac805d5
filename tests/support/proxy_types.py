"""What an editor knows about proxies. mypy reads this, and fails if an `ignore` is not needed."""

from __future__ import annotations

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
    with zraft.start(Inventory) as cluster:
        assert_type(cluster.proxy(Inventory).count("apple"), int)


async def awaited(client: zraft.AsyncClient) -> None:
    inventory: zraft.AsyncProxy[Inventory] = client.proxy(Inventory)
    assert_type(await inventory.reserve({"apple": 1}), UUID)
    await inventory.add("apple", "3")  # type: ignore[arg-type]
    inventory.add("apple", 3)  # type: ignore[unused-coroutine]
    async with zraft.start(Inventory) as cluster:
        assert_type(await cluster.proxy(Inventory).count("apple"), int)
