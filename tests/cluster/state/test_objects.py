"""Replicated objects on real processes, through proxies."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from collections import Counter
from http import HTTPMethod, HTTPStatus
from pathlib import Path
from typing import Any

import pytest

import zraft
from examples.inventory import Inventory, OutOfStock
from tests.cluster.supervised import home

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def test_each_command_is_applied_once_although_the_leader_is_killed() -> None:
    async def main(started: zraft.LocalCluster) -> None:
        async with started as cluster:
            inventory = cluster.proxy(Inventory, timeout=60)
            counts = [await inventory.add("apple", 1)]
            kill = asyncio.create_task(asyncio.to_thread(cluster.kill, "leader"))
            while not kill.done():
                counts += await asyncio.gather(*(inventory.add("apple", 1) for _ in range(20)))
            await kill
            assert sorted(counts) == list(range(1, len(counts) + 1))
            with cluster.client(timeout=60) as client:
                blocking: Any = client.proxy(Inventory)
                with pytest.raises(OutOfStock, match="pear"):
                    blocking.reserve({"apple": 1, "pear": 1})
                assert blocking.count("apple", consistency="linearizable") == len(counts)
                with pytest.raises(AttributeError, match="stock is neither a command nor a query"):
                    _ = blocking.stock

    with home() as place:
        asyncio.run(main(zraft.start(Inventory, environ=place.environ)))


DOCS = """
import json, sys, uuid, zraft

class Shop(zraft.Replicated):
    docs: dict[str, str]

    def __init__(self):
        self.id: uuid.UUID = uuid.uuid4()

    @zraft.command
    def save(self, name: str, text: str) -> int:
        self.docs[name] = text
        return len(self.docs) if json.loads(text) else sys.exit(1)

    @zraft.query
    def identity(self, text: str = "1") -> uuid.UUID:
        return self.id if json.loads(text) else sys.exit(1)
"""


@pytest.mark.thorough
def test_no_request_stops_a_node_and_all_nodes_have_the_same_initial_value(tmp_path, monkeypatch):
    (tmp_path / "shop.py").write_text(DOCS)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    monkeypatch.delitem(sys.modules, "shop", raising=False)
    with home() as place, zraft.start("shop:Shop", environ=place.environ) as cluster:
        shop = cluster.proxy(sys.modules["shop"].Shop, timeout=60)
        for text, error in (("[" * 200_000, RecursionError), ("0", zraft.InvalidCommand)):
            with pytest.raises(error):
                shop.save("poison", text)
            with pytest.raises(error):
                shop.identity(text)
        identities = {shop.identity(at=node) for node in cluster.nodes}
        cluster.restart("all")
        assert shop.save("a", "1") == 1
        assert len(identities | {shop.identity(at=node) for node in cluster.nodes}) == 1


class Requests(zraft.Replicated):
    last: str = HTTPMethod.GET
    counts: dict[str, int] = {}  # noqa: RUF012  # a field

    @zraft.command
    def note(self, method: str) -> tuple[str, int]:
        before, self.last = self.last, method
        return before, HTTPStatus.OK

    @zraft.command
    def reset(self) -> None:
        self.counts = Counter()


@pytest.mark.thorough
def test_members_of_enums_work_and_an_assigned_counter_is_refused() -> None:
    with home() as place, zraft.start(Requests, nodes=1, environ=place.environ) as cluster:
        requests = cluster.proxy(Requests, timeout=60)
        assert requests.note(HTTPMethod.PUT) == ("GET", 200)
        with pytest.raises(zraft.InvalidCommand, match="a plain dict in place of its Counter"):
            requests.reset()


@pytest.mark.thorough
def test_mypy_knows_the_methods_of_a_proxy() -> None:
    command = [sys.executable, "-m", "mypy", "tests/support/proxy_types.py"]
    root = Path(__file__).parents[3]
    done = subprocess.run(command, cwd=root, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout
