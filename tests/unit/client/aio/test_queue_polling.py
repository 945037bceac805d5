"""What polling workers cost. That depends on the node's speed, so their time is simulated."""

import asyncio
import math
import random
import selectors
from contextlib import suppress

import pytest

import zraft
from tests.support.store_clients import Asynchronous, bench  # noqa: F401
from zraft.client.recipes import job_order

# ruff: noqa: F811
WORKERS, JOBS = 16, 40


def virtual_loop(bench):
    """Return an event loop that advances the bench's time instead of waiting."""

    class Selector(selectors.SelectSelector):
        def select(self, timeout=None):
            bench.now_ms += math.ceil(1000 * timeout)
            return []

    loop = asyncio.SelectorEventLoop(Selector())
    loop.time = lambda: bench.now_ms / 1000
    return loop


class Distant(Asynchronous):
    """A client of a node that takes time for each request. Its waits let other clients run."""

    def __init__(self, bench, written, request_s):
        super().__init__(bench)
        self.waits = asyncio.Event()
        self._written, self._request_s = written, request_s

    async def call(self, body, consistency, *, wait_ms=0, **_):
        (self.waits.set if wait_ms else self.waits.clear)()
        async with self._written:
            if wait_ms:
                store, watch = self._bench.store, self._bench.store.watch(body)
                with suppress(TimeoutError):
                    async with asyncio.timeout(wait_ms / 1000):
                        await self._written.wait_for(lambda: store.changes(watch))
            await asyncio.sleep(self._request_s)  # with the lock: one request at a time
            entries = self._bench.entries
            result = self._bench.answer(body, consistency, 0)
            if self._bench.entries != entries:
                self._written.notify_all()
        return result

    async def sleep(self, seconds):
        await asyncio.sleep(seconds)


@pytest.mark.slow
@pytest.mark.parametrize("bench", [Asynchronous], indirect=True)
@pytest.mark.parametrize("request_s", [0.001, 0.002])
def test_a_job_costs_at_most_ten_entries_with_sixteen_polling_workers(
    bench, request_s, monkeypatch
):
    async def work(client, finished):
        while True:
            with suppress(zraft.TimedOut):
                async with client.queue("idle").consume(visibility=3600, timeout=2) as job:
                    client.waits.clear()
                finished.put_nowait(job.value)

    async def run():
        written, finished = asyncio.Condition(), asyncio.Queue()
        producer, *workers = [Distant(bench, written, request_s) for _ in range(1 + WORKERS)]
        tasks = [asyncio.create_task(work(client, finished)) for client in workers]
        entries = []
        for number in range(JOBS + 1):
            for client in workers:
                await client.waits.wait()
            entries.append(bench.entries)
            await producer.queue("idle").put(number)
            assert await finished.get() == number
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
        return (entries[-1] - entries[0]) / JOBS

    monkeypatch.setattr(job_order.secrets, "randbelow", random.Random(1).randrange)
    with asyncio.Runner(loop_factory=lambda: virtual_loop(bench)) as runner:
        assert runner.run(run()) <= 10
