"""A watch begins when it is made, and not with its loop."""

import asyncio

import pytest

import zraft
from tests.cluster.harness import STEADY

pytestmark = pytest.mark.cluster
PATIENCE_S = 60


@pytest.fixture(scope="module")
def cluster():
    with zraft.start(nodes=1, settings=STEADY) as started:
        yield started


@pytest.fixture
def nowhere(tmp_path):
    return f"ipc://{tmp_path}/none"


def test_a_blocking_watch_has_the_changes_between_the_call_and_its_loop(cluster):
    with cluster.client(timeout=PATIENCE_S) as client:
        client.kv.put("blocking/", "before")
        watch = client.kv.watch("blocking/", within=0)
        changes = client.kv.changes("blocking/", within=0)
        client.kv.put("blocking/", "after")
        assert [event.value for event in watch] == [b"after"]
        assert [event.value for batch in changes for event in batch.events] == [b"after"]


@pytest.mark.parametrize("writer", ["the same client", "another client", "a new task"])
def test_an_asyncio_watch_begins_before_the_next_call_of_its_task(cluster, writer):
    async def program():
        async with (
            cluster.async_client(timeout=PATIENCE_S) as client,
            cluster.async_client(timeout=PATIENCE_S) as other,
        ):
            await other.kv.put("asyncio/", "before")  # so it is connected first
            watch = client.kv.watch("asyncio/", within=0)
            changes = client.kv.changes("asyncio/", within=0)
            put = (client if writer == "the same client" else other).kv.put("asyncio/", "after")
            await (asyncio.create_task(put) if writer == "a new task" else put)
            assert [event.value async for event in watch] == [b"after"]
            assert [event.value async for batch in changes for event in batch.events] == [b"after"]

    asyncio.run(program())


def test_a_blocking_watch_that_cannot_begin_raises_at_the_call(nowhere):
    with zraft.Client(endpoints=nowhere, timeout=0.01) as client:
        client.kv.watch("k", from_revision=1).close()
        with pytest.raises(zraft.Unavailable):
            client.kv.watch("k")


def test_an_asyncio_watch_that_cannot_begin_holds_up_only_its_own_task(cluster, nowhere):
    async def program():
        async def write_meanwhile():
            await is_made.wait()
            await client.kv.put("outage", "other task")

        is_made = asyncio.Event()
        async with cluster.async_client(timeout=PATIENCE_S) as client:
            async with zraft.AsyncClient(endpoints=nowhere, timeout=PATIENCE_S) as cut_off:
                other_task = asyncio.create_task(write_meanwhile())
                watch = cut_off.kv.watch("outage")
                is_made.set()
                await other_task
                with pytest.raises(zraft.Unavailable, match="could not begin"):
                    await client.kv.put("outage", "own task", timeout=0.01)
            assert await client.kv.get("outage") == b"other task"
            with pytest.raises(zraft.Unavailable):
                await anext(watch)

    asyncio.run(program())
