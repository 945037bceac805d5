"""The waits of recipes during outages, pauses and cancellation, and at their deadlines."""

import asyncio
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import partial

import pytest

import zraft
from tests.cluster.recipe_fixtures import (  # noqa: F401
    PATIENCE_S,
    client,
    cluster,
    shared,
    until_count,
)
from zraft import clock

# ruff: noqa: F811
pytestmark = [pytest.mark.cluster, pytest.mark.slow]

OUTAGES = (zraft.Unavailable, zraft.OutcomeUnknown)


@contextmanager
def outage(cluster):
    cluster.kill("n1")
    try:
        yield
    finally:
        cluster.restart("n1")


async def enter(block):
    async with block:
        pass


def waits(client, name, **options):
    """Start one wait of each kind."""
    coroutines = [
        enter(client.lock(name, **options)),
        enter(client.semaphore(name, 1, **options)),
        enter(client.rwlock(name).read(**options)),
        enter(client.double_barrier(name, 2, **options)),
        enter(client.queue(name).consume(**options)),
        client.barrier(name).wait(**options),
    ]
    return [asyncio.create_task(one) for one in coroutines]


@asynccontextmanager
async def all_blocked(client, name):
    """Keep the waits with this name waiting, until the end of the block."""
    await client.barrier(name).hold()
    ttl = 10 * PATIENCE_S
    async with (
        client.lock(name, ttl=ttl),
        client.semaphore(name, 1, ttl=ttl),
        client.rwlock(name, ttl=ttl).write(),
    ):
        yield
    await client.barrier(name).release()
    await client.queue(name).put("job")


async def until_waiting(client, tasks):
    """Wait until each of these new tasks has been blocked, and watches for a change."""
    call, left, done = client.call, set(tasks), asyncio.Event()

    async def noted_call(*arguments, **options):
        if options.get("wait_ms"):
            left.discard(asyncio.current_task())
            if not left:
                done.set()
        return await call(*arguments, **options)

    client.call = noted_call
    await asyncio.wait_for(done.wait(), PATIENCE_S)


@pytest.mark.thorough
def test_waits_raise_in_an_outage_unless_they_keep_waiting(cluster):
    async def run():
        async with (
            cluster.async_client(timeout=PATIENCE_S) as owner,
            cluster.async_client() as client,
        ):
            async with all_blocked(owner, "plain"), all_blocked(owner, "patient"):
                patient = waits(client, "patient", keep_waiting=True)
                plain = waits(client, "plain")
                await until_waiting(client, patient + plain)
                client.timeout = 0.2
                with outage(cluster):
                    for error in await asyncio.gather(*plain, return_exceptions=True):
                        assert isinstance(error, OUTAGES)
                    with pytest.raises(zraft.Unavailable):
                        await enter(client.lock("one more timeout"))
                    assert not any(wait.done() for wait in patient)
                client.timeout = PATIENCE_S
                await until_count(owner, "zraft/lock/plain/", 1)  # its waiter has left the line
            await enter(owner.double_barrier("patient", 2))
            await asyncio.gather(*patient)

    asyncio.run(run())


def test_deadlines_hold_in_an_outage_that_the_client_would_tolerate(cluster):
    """The client's timeout is far longer than the whole test may take."""

    async def run():
        async with (
            cluster.async_client(timeout=1000) as client,
            asyncio.timeout(PATIENCE_S),
            all_blocked(client, "early"),
        ):
            early = waits(client, "early", timeout=5)
            await until_waiting(client, early)
            with outage(cluster):
                late = waits(client, "late", timeout=0.1, keep_waiting=True)
                late.append(asyncio.create_task(client.election("late", timeout=0.1).run(None)))
                for error in await asyncio.gather(*early, return_exceptions=True):
                    assert isinstance(error, zraft.LockBusy | zraft.TimedOut)
                for error in await asyncio.gather(*late, return_exceptions=True):
                    assert isinstance(error, OUTAGES)

    asyncio.run(run())


@pytest.mark.thorough
@pytest.mark.parametrize("is_lost", [False, True])
def test_leader_outlasts_an_outage_that_reaches_it_through_its_own_call(cluster, is_lost):
    tokens, reasons = [], []

    def serve(election):
        tokens.append(election.token)
        if len(tokens) == 1:
            cluster.kill("n1")
            client.timeout = 0.2
            assert not is_lost or election.lost.wait(PATIENCE_S)
            client.kv.get("anything")

    def while_waiting(reason):
        reasons.append(reason)
        if len(reasons) == 1:
            assert election.lost.is_set() == is_lost
            assert election.token == 0
            cluster.restart("n1")
            client.timeout = PATIENCE_S

    with cluster.client() as client:
        election = client.election("primary", ttl=2 if is_lost else 3600)
        election.on_wait = while_waiting
        election.run(serve)
    assert tokens[0] < tokens[1]
    assert isinstance(reasons[0], OUTAGES)


def test_error_of_the_work_ends_the_run_if_the_cluster_answers(client):
    errors = [zraft.Unavailable("another cluster")]

    def serve(_):
        raise errors.pop()

    with pytest.raises(zraft.Unavailable, match="another cluster"):
        client.election("failing").run(serve)


def test_release_in_an_outage_is_made_up_for(cluster, client):
    """The lease would last for another hour."""
    lock = client.lock("released", ttl=3600).__enter__()
    with outage(cluster):
        lock.__exit__(None, None, None)
    with client.lock("released", timeout=PATIENCE_S):
        pass


@pytest.mark.thorough
def test_deadline_holds_with_a_ttl_shorter_than_a_write(client):
    client.queue("tiny").put("job")
    before = client.noop().index
    with pytest.raises(zraft.TimedOut):
        client.double_barrier("tiny", 2, ttl=0.0001, timeout=0.3).__enter__()
    with client.lock("tiny"), pytest.raises(zraft.LockBusy):
        client.lock("tiny", ttl=0.0001, timeout=0).__enter__()
    with suppress(zraft.TimedOut, zraft.LockLost):  # a very fast disk may let it claim the job
        client.queue("tiny").consume(visibility=0.0001, timeout=0.3).__enter__()
    assert client.noop().index - before < 100


def test_free_lock_whose_lease_keeps_expiring_times_out_with_its_usual_error(client, monkeypatch):
    """Programs catch LockBusy when `timeout` ends, whatever kept them waiting."""
    monkeypatch.setattr(zraft.KeyLease, "left", 0.0)
    for recipe in (client.lock, client.election, partial(client.semaphore, limit=2)):
        with pytest.raises(zraft.LockBusy, match="expires before the cluster has answered"):
            recipe("free", timeout=0).__enter__()


@pytest.mark.thorough
def test_blocked_loop_is_no_outage(cluster):
    """It is blocked for longer than any request may take."""

    async def run():
        async with (
            cluster.async_client(timeout=PATIENCE_S) as owner,
            cluster.async_client(timeout=2) as client,
        ):
            async with all_blocked(owner, "paused"):
                waiting = waits(client, "paused")
                await until_waiting(client, waiting)
                clock.pause(5000)
            await enter(owner.double_barrier("paused", 2))
            await asyncio.gather(*waiting)

    asyncio.run(run())


@pytest.mark.parametrize("is_repeated", [False, True])
def test_cancelling_at_any_step_leaves_nothing_behind(cluster, is_repeated):
    """Also during the release, and again and again, as the cancel scopes of anyio do."""

    async def run():
        async with cluster.async_client(timeout=PATIENCE_S) as client:
            call, queue = client.call, client.queue("cancelled")
            blocks = {
                "zraft/lock/cancelled/": lambda: client.lock("cancelled", ttl=3600),
                "zraft/queue/cancelled/claim/": lambda: queue.consume(visibility=3600),
            }

            def cancel():
                if task.cancel() and is_repeated:
                    asyncio.get_running_loop().call_soon(cancel)

            async def counted_call(*arguments, **options):
                if asyncio.current_task() is task and next(countdown, None) == 0:
                    asyncio.get_running_loop().call_soon(cancel)
                return await call(*arguments, **options)

            client.call = counted_call
            for prefix, block in blocks.items():
                for step in range(20):
                    task = None
                    await queue.put("job")
                    countdown = iter(range(step, -1, -1))
                    task = asyncio.create_task(enter(block()))
                    await asyncio.wait([task])
                    await until_count(client, prefix, 0)
                    if not task.cancelled():
                        break
                assert step >= 4
                assert task.result() is None

    asyncio.run(run())


def test_client_that_gave_up_does_not_count_at_a_double_barrier(client):
    for _ in range(3):
        with pytest.raises(zraft.TimedOut):
            client.double_barrier("alone", 2, timeout=0).__enter__()


def test_timeout_limits_the_wait_to_leave_a_double_barrier(cluster):
    async def run():
        async with cluster.async_client(timeout=PATIENCE_S) as client:
            slow = asyncio.create_task(client.double_barrier("leave", 2, owner="slow").__aenter__())
            await until_count(client, "zraft/double_barrier/leave/", 1)
            with pytest.raises(zraft.TimedOut, match="present: slow"):
                await enter(client.double_barrier("leave", 2, timeout=0.05))
            await (await slow).__aexit__(None, None, None)

    asyncio.run(run())
