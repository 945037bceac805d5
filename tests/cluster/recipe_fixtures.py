"""One node that all tests of a module share, and a client of it. Import the fixtures by name."""

import asyncio
from collections.abc import Iterator
from functools import partial

import pytest

import zraft
from tests.cluster.harness import wait_until

PATIENCE_S = 60
eventually = partial(wait_until, timeout_ms=1000 * PATIENCE_S)


@pytest.fixture(scope="module")
def shared(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[zraft.LocalCluster]:
    """Start the node, with the classes that the test module lists in `OBJECTS`."""
    objects = getattr(request.module, "OBJECTS", [])
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("ZRAFT_HOME", str(tmp_path_factory.mktemp("h")))
        with zraft.start(objects=objects, nodes=1) as cluster:
            yield cluster


@pytest.fixture
def cluster(shared: zraft.LocalCluster) -> Iterator[zraft.LocalCluster]:
    yield shared
    shared.up().close()  # its control connections


@pytest.fixture
def client(cluster: zraft.LocalCluster) -> Iterator[zraft.Client]:
    with cluster.client(timeout=PATIENCE_S) as client:
        yield client


async def until_count(client: zraft.AsyncClient, prefix: str, count: int) -> None:
    """Wait until exactly so many keys have a prefix."""
    async with asyncio.timeout(PATIENCE_S):
        async for _ in client.kv.changes(prefix):
            if await client.kv.count(prefix) == count:
                return
