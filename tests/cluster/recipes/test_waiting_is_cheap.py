"""Many clients wait for a queue or a semaphore, and few of them are woken or write."""

import asyncio
from contextlib import AsyncExitStack

import pytest

import zraft
from tests.cluster.recipe_fixtures import PATIENCE_S, cluster, shared, until_count  # noqa: F401

# ruff: noqa: F811
pytestmark = pytest.mark.cluster

LONG_S = 3_600


class Watchful(zraft.AsyncClient):
    """A client that tells whether it waits for a change, and counts its other requests."""

    requests = 0

    def __init__(self, cluster):
        super().__init__(cluster.name, environ=cluster.environ, timeout=PATIENCE_S)
        self.waits = asyncio.Event()

    async def call(self, *arguments, **options):
        if options.get("wait_ms"):
            self.waits.set()
        else:
            self.waits.clear()
            self.requests += 1
        return await super().call(*arguments, **options)


@pytest.mark.thorough
def test_a_job_costs_at_most_ten_entries_with_sixteen_idle_workers(cluster, record_property):
    """These stand in line. tests/unit/client/aio/test_queue_polling.py has workers that poll."""
    name, jobs = "idle", 40

    async def work(client, finished):
        while True:
            async with client.queue(name).consume(visibility=LONG_S) as job:
                client.waits.clear()
            finished.put_nowait(job.value)

    async def run():
        async with AsyncExitStack() as stack, asyncio.timeout(2 * PATIENCE_S):
            producer, *workers = [
                await stack.enter_async_context(Watchful(cluster)) for _ in range(17)
            ]
            for client in (producer, *workers):
                await client.once().kv.put("opens", "a session")
            finished = asyncio.Queue()
            tasks = [asyncio.create_task(work(client, finished)) for client in workers]
            indexes = []
            for number in range(jobs + 1):
                for client in workers:
                    await client.waits.wait()
                if number in {0, jobs}:
                    indexes.append((await producer.noop()).index)
                await producer.queue(name).put(number)
                assert await finished.get() == number
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
            await until_count(producer, f"zraft/queue/{name}/", 0)
            return (indexes[1] - indexes[0] - 1) / jobs

    entries = asyncio.run(run())
    record_property("entries_per_job", entries)
    assert entries <= 10


@pytest.mark.slow
def test_a_burst_of_jobs_reaches_every_worker_in_the_line(cluster):
    async def run():
        async with cluster.async_client(timeout=PATIENCE_S) as client, asyncio.timeout(PATIENCE_S):
            queue, all_busy = client.queue("burst"), asyncio.Barrier(12)

            async def work():
                async with queue.consume() as job:
                    await all_busy.wait()
                    return job.value

            working = asyncio.gather(*(work() for _ in range(12)))
            await until_count(client, "zraft/queue/burst/waiting/", 12)
            await asyncio.gather(*map(queue.put, range(12)))
            assert sorted(await working) == [*range(12)]

    asyncio.run(run())


@pytest.mark.slow
@pytest.mark.parametrize("leaver", [0, -1], ids=["oldest", "newest"])
def test_a_release_wakes_only_the_waiter_that_may_enter(cluster, leaver):
    limit, waiting = 4, 12

    async def run():
        async with AsyncExitStack() as stack, asyncio.timeout(PATIENCE_S):
            clients = [
                await stack.enter_async_context(Watchful(cluster)) for _ in range(limit + waiting)
            ]
            slots = [client.semaphore(f"db{leaver}", limit, ttl=LONG_S) for client in clients]
            holders, entries = slots[:limit], []
            for slot in holders:
                await slot.acquire()
            for client, slot in zip(clients[limit:], slots[limit:], strict=True):
                entries.append(asyncio.create_task(slot.acquire()))
                await client.waits.wait()
            before = [client.requests for client in clients]
            for number, entry in enumerate(entries):
                await holders.pop(leaver).release()
                assert await entry
                holders.append(slots[limit + number])
                assert not any(later.done() for later in entries[number + 1 :])
                if number == 0:
                    later = slice(limit + 1, None)
                    assert [client.requests for client in clients[later]] == before[later]
            for slot in holders:
                await slot.release()
            return [client.requests - first for client, first in zip(clients, before, strict=True)]

    # A waiter reads the list when it comes near the front and when it enters, and then releases.
    assert max(asyncio.run(run())) <= 4


@pytest.mark.slow
@pytest.mark.parametrize("limit", [2.0, 1.5])
def test_a_limit_that_is_a_float_is_rounded_up(cluster, limit):
    async def run():
        async with cluster.async_client(timeout=PATIENCE_S) as client, asyncio.timeout(PATIENCE_S):
            slots = [client.semaphore(f"cores{limit}", limit, ttl=LONG_S) for _ in range(6)]
            entries = []
            for slot in slots:
                entries.append(asyncio.create_task(slot.acquire()))
                await until_count(client, f"zraft/semaphore/cores{limit}/", len(entries))
            for number, slot in enumerate(slots):
                assert all(await asyncio.gather(*entries[: number + 2]))
                assert not any(later.done() for later in entries[number + 2 :])
                await slot.release()

    asyncio.run(run())
