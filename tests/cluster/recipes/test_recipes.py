"""Caches, queues, shared locks, counters, barriers and parties, on a real node.

A client "dies" here by being closed while it holds something: that ends its renewals, and gives
nothing back. `test_check_run.py` has locks and queues while nodes fail.
"""

import asyncio

import pytest

import zraft
from tests.cluster.recipe_fixtures import (  # noqa: F401
    PATIENCE_S,
    client,
    cluster,
    eventually,
    shared,
    until_count,
)
from zraft.errors import ControlError

# ruff: noqa: F811
pytestmark = pytest.mark.cluster


def expire(client: zraft.Client, prefix: str | bytes) -> None:
    """End the lease of the only key with a prefix, as if its holder had been paused."""
    (item,) = client.kv.scan(prefix)
    client.kv.revoke(item.lease)


# Caches


def test_cache_follows_the_store_one_whole_transaction_at_a_time(client: zraft.Client) -> None:
    client.kv.put("pair/gone", "soon")
    client.kv.put("pairs", "another prefix")
    with client.cache("pair/") as cache:
        before = cache.snapshot()
        for number in range(50):
            with client.kv.txn() as t:
                t.then.put("pair/a", str(number))
                t.then.delete("pair/gone")
                t.then.put("pair/b", str(number))
            assert len(set(cache.values())) == 1
        eventually("it caught up", lambda: cache.revision >= t.result.revision or None)
        assert cache == {"a": b"49", "b": b"49"}
        assert before == {"gone": b"soon"}


@pytest.mark.slow
def test_cache_ages_while_the_cluster_is_away_and_then_catches_up(
    cluster: zraft.LocalCluster, client: zraft.Client
) -> None:
    client.kv.put("away/x", "1")
    with cluster.client(timeout=2) as impatient, impatient.cache("away/") as cache:
        cluster.kill("n1")
        eventually("its watch has failed", lambda: cache.age > 4.5 or None)
        assert cache == {"x": b"1"}
        cluster.restart("n1")
        client.kv.put("away/x", "2")
        eventually("it caught up", lambda: cache["x"] == b"2" or None)
        assert cache.age < 4.5


def test_cache_reads_all_pages_again_if_its_changes_were_compacted(
    cluster: zraft.LocalCluster, client: zraft.Client
) -> None:
    async def run() -> None:
        client.kv.put("many/old", "1")
        async with cluster.async_client(timeout=PATIENCE_S) as reader:
            cache = await reader.cache("many/")
            client.kv.delete("many/old")  # blocking calls: the cache hears nothing meanwhile
            for batch in range(11):
                with client.kv.txn() as t:
                    for number in range(100):
                        t.then.put(f"many/{batch}.{number}", "")
            client.kv.compact(t.result.revision)
            await asyncio.to_thread(eventually, "it is new", lambda: "old" not in cache or None)
            assert (len(cache), cache.revision) == (1100, t.result.revision)

    asyncio.run(run())


# Queues


def test_jobs_come_by_priority_then_by_age_and_leave_nothing(client: zraft.Client) -> None:
    queue = client.queue("order")
    for value, priority in (("last", -1), (b"\xff", 0), ({"id": 1}, 5), (3, 0), ([4], 0)):
        queue.put(value, priority=priority)
    values = []
    while queue.size():
        with queue.consume() as job:
            values.append(job.value)
    assert values == [{"id": 1}, b"\xff", 3, [4], "last"]
    assert client.kv.count("zraft/queue/order/") == 0


def test_job_is_hidden_while_it_is_worked_on_and_back_after_an_error(client: zraft.Client) -> None:
    queue = client.queue("errors")
    job_id = queue.put("x")
    with pytest.raises(ZeroDivisionError), queue.consume():
        raise ZeroDivisionError
    with queue.consume() as job:
        assert (job.id, job.attempt) == (job_id, 2)
        with pytest.raises(zraft.TimedOut, match="no job"):
            queue.consume(timeout=0.05).__enter__()


def test_late_acknowledgement_is_refused_with_its_writes(client: zraft.Client) -> None:
    queue = client.queue("late")
    queue.put("x")
    paused = queue.consume()
    first = paused.__enter__()
    first.on_ack.put("late/first", "done")
    expire(client, "zraft/queue/late/claim/")
    with queue.consume() as second:
        assert second.token > first.token
        second.on_ack.put("late/second", "done")
        with pytest.raises(zraft.LockLost, match="no longer yours"):
            paused.__exit__(None, None, None)
    assert [item.key for item in client.kv.scan("late/")] == [b"late/second"]


def test_waiting_workers_get_one_job_each(cluster: zraft.LocalCluster) -> None:
    async def run() -> None:
        async with cluster.async_client(timeout=PATIENCE_S) as client:
            queue, all_busy = client.queue("crowd"), asyncio.Barrier(12)

            async def work() -> int:
                async with queue.consume() as job:
                    await all_busy.wait()
                    return int(job.value)

            working = asyncio.gather(*(work() for _ in range(12)))
            await asyncio.gather(*(queue.put(number) for number in range(12)))
            assert sorted(await working) == list(range(12))

    asyncio.run(run())


# Shared locks


def test_semaphore_lets_the_next_one_in_when_any_holder_leaves(cluster: zraft.LocalCluster) -> None:
    async def run() -> None:
        async with cluster.async_client(timeout=PATIENCE_S) as client:
            first = await client.semaphore("db", 2).__aenter__()
            async with client.semaphore("db", 2, timeout=0):
                with pytest.raises(zraft.LockBusy):
                    await client.semaphore("db", 2, timeout=0).__aenter__()
                third = asyncio.create_task(client.semaphore("db", 2).__aenter__())
                await until_count(client, "zraft/semaphore/db/", 3)
                await first.__aexit__(None, None, None)
                await (await third).__aexit__(None, None, None)

    asyncio.run(run())


def test_readers_share_and_do_not_overtake_a_writer(cluster: zraft.LocalCluster) -> None:
    async def run() -> None:
        async with cluster.async_client(timeout=PATIENCE_S) as client:
            lock = client.rwlock("config")
            async with lock.read(), lock.read(timeout=0) as reader:
                writing = asyncio.create_task(lock.write().__aenter__())
                await until_count(client, "zraft/rwlock/config/", 3)
                with pytest.raises(zraft.LockBusy):
                    await lock.read(timeout=0).__aenter__()
                assert not writing.done()
            writer = await writing
            assert writer.token > reader.token
            for other in (lock.read(timeout=0), lock.write(timeout=0)):
                with pytest.raises(zraft.LockBusy):
                    await other.__aenter__()
            await writer.__aexit__(None, None, None)

    asyncio.run(run())


# Counters


@pytest.mark.slow
def test_counter_counts_each_add_once_although_the_node_is_killed(
    cluster: zraft.LocalCluster,
) -> None:
    async def run() -> None:
        async with cluster.async_client(timeout=PATIENCE_S) as client:
            counter, sums = client.counter("kills"), list[int]()
            assert await counter.get() == 0
            sums.append(await counter.add())
            crash = asyncio.create_task(
                asyncio.to_thread(lambda: cluster.restart(*cluster.kill("n1")))
            )
            while not crash.done():
                sums += await asyncio.gather(*(counter.add() for _ in range(20)))
            await crash
            assert sorted(sums) == list(range(1, await counter.get() + 1))

    asyncio.run(run())


# Barriers


def test_barrier_lets_waiters_pass_even_if_it_closes_again_at_once(
    cluster: zraft.LocalCluster, client: zraft.Client
) -> None:
    async def run() -> None:
        async with cluster.async_client(timeout=PATIENCE_S) as other:
            waiting = asyncio.create_task(other.barrier("start").wait())
            with pytest.raises(zraft.TimedOut, match="still closed"):
                await other.barrier("start").wait(timeout=0.05)
            assert not waiting.done()
            barrier.release()
            barrier.hold()
            await waiting

    barrier = client.barrier("start")
    barrier.wait(timeout=0)
    barrier.hold()
    asyncio.run(run())


def test_double_barrier_keeps_clients_in_step_round_after_round(
    cluster: zraft.LocalCluster,
) -> None:
    arrived, finished = [0] * 3, [0] * 3

    async def work(client: zraft.AsyncClient, delay_s: float) -> None:
        for number in range(3):
            await asyncio.sleep(delay_s)
            arrived[number] += 1
            async with client.double_barrier("phase", 3):
                assert arrived[number] == 3
                await asyncio.sleep(delay_s)
                finished[number] += 1
            assert finished[number] == 3

    async def run() -> None:
        async with cluster.async_client(timeout=PATIENCE_S) as client:
            await asyncio.gather(*(work(client, delay_s) for delay_s in (0, 0.01, 0.1)))

    asyncio.run(run())


def test_double_barrier_says_who_came_when_the_time_is_up(client: zraft.Client) -> None:
    with pytest.raises(zraft.TimedOut, match="present: only me"):
        client.double_barrier("lonely", 2, timeout=0.05, owner="only me").__enter__()
    assert client.kv.count("zraft/double_barrier/lonely/") == 0


# Parties


def test_party_lists_its_members_until_they_leave_or_die(
    cluster: zraft.LocalCluster, client: zraft.Client
) -> None:
    seen = client.party("workers").observe()
    assert next(seen) == []
    with client.party("workers", "w2") as party:
        with cluster.client(timeout=PATIENCE_S) as mortal:
            mortal.party("workers", "w1", ttl=2).__enter__()
            assert list(party) == next(seen) == ["w2", "w1"]
        assert next(seen) == ["w2"]
    assert next(seen) == []


def test_impossible_numbers_are_refused(client: zraft.Client) -> None:
    with pytest.raises(ControlError, match="at least 1"):
        client.semaphore("none", 0)
    with pytest.raises(ControlError, match="at least 1"):
        client.double_barrier("none", 0)
    with pytest.raises(ControlError, match="priority"):
        client.queue("none").put("x", priority=1 << 31)
