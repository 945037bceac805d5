"""Only the holder holds: `check`, `left`, `lost` and `token` before, while and after waiting."""

import asyncio
import os
from contextlib import suppress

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
from zraft import clock
from zraft.errors import ControlError

# ruff: noqa: F811
pytestmark = [pytest.mark.cluster, pytest.mark.slow]

LONG_TTL = 3600  # no renewal is due during a test, so none can be what tells the holder

EXCLUSIVE = {
    "lock": lambda client, name, **more: client.lock(name, ttl=LONG_TTL, **more),
    "election": lambda client, name, **more: client.election(name, ttl=LONG_TTL, **more),
    "semaphore": lambda client, name, **more: client.semaphore(name, 1, ttl=LONG_TTL, **more),
    "rwlock": lambda client, name, **more: client.rwlock(name, ttl=LONG_TTL).write(**more),
}
PLACES = {
    **EXCLUSIVE,
    "reader": lambda client, name: client.rwlock(name, ttl=LONG_TTL).read(),
    "party": lambda client, name: client.party(name, ttl=LONG_TTL),
    "double_barrier": lambda client, name: client.double_barrier(name, 1, ttl=LONG_TTL),
}
REMOVALS = {
    "deleted": lambda kv, item: kv.delete(item.key),
    "revoked": lambda kv, item: kv.revoke(item.lease),
    "detached": lambda kv, item: kv.put(item.key, "without its lease"),
}


def assert_not_held(place):
    with pytest.raises(zraft.LockLost):
        place.check()
    assert place.left == 0


def passes_the_fence(client, place):
    with client.kv.txn() as t:
        t.check(t.created(place.key) == place.token)
    return t.result.succeeded


@pytest.mark.parametrize("kind", EXCLUSIVE)
def test_waiter_holds_nothing_before_its_turn_and_after_its_block(client, kind):
    first = EXCLUSIVE[kind](client, "turns").__enter__()
    second = EXCLUSIVE[kind](client, "turns")
    lost, seen = second.lost, []

    def while_waiting(reason):
        assert_not_held(second)
        seen.append((reason.owner, second.token, passes_the_fence(client, second)))
        first.__exit__(None, None, None)

    assert_not_held(second)
    second.on_wait = while_waiting
    with second:
        second.check()
        assert second.left > 0
        assert second.token > first.token
        assert passes_the_fence(client, second)
    assert seen == [(first.owner, 0, False)]
    assert_not_held(second)
    assert not passes_the_fence(client, second)
    assert second.lost is lost
    assert not lost.is_set()


def test_client_that_gave_up_does_not_pass_the_fence(client):
    """Its token is 0, and so is the revision of its missing key."""
    with client.lock("fence"):
        late = client.lock("fence", timeout=0)
        with pytest.raises(zraft.LockBusy):
            late.__enter__()
    assert late.token == 0
    assert not passes_the_fence(client, late)
    with pytest.raises(ControlError, match="not held"):
        late.check()


@pytest.mark.parametrize("removal", REMOVALS)
@pytest.mark.parametrize("kind", PLACES)
def test_holder_learns_that_its_key_was_taken_away(client, kind, removal):
    place = PLACES[kind](client, removal)
    with suppress(zraft.LockLost), place:
        lost = place.lost
        REMOVALS[removal](client.kv, client.kv.entry(place.key).item)
        lost.wait(PATIENCE_S)
        with pytest.raises(zraft.LockLost, match="another client removed it"):
            place.check()
        assert place.left == 0
    assert place.lost.is_set()
    with place:
        place.check()
        assert lost.is_set(), "the workers of the earlier turn must not continue"
        assert not place.lost.is_set()


@pytest.mark.parametrize("removal", ["deleted", "revoked"])
def test_worker_learns_that_its_claim_was_taken_away(client, removal):
    queue = client.queue(removal)
    queue.put("x")
    block = queue.consume(visibility=LONG_TTL)
    job = block.__enter__()
    (claim,) = client.kv.scan(f"zraft/queue/{removal}/claim/")
    REMOVALS[removal](client.kv, claim)
    assert job.lost.wait(PATIENCE_S)
    assert_not_held(job)
    with pytest.raises(zraft.LockLost):
        block.__exit__(None, None, None)
    with queue.consume() as job:
        job.check()
    assert_not_held(job)
    assert not job.lost.is_set(), "its own acknowledgement is no loss"


def test_holder_of_a_lease_learns_that_it_was_revoked_and_can_take_another(client):
    lease = client.lease(LONG_TTL)
    assert_not_held(lease)
    with lease:
        lease.check()
        client.kv.revoke(lease.id)
        assert lease.lost.wait(PATIENCE_S)
        assert_not_held(lease)
    with lease:
        lease.check()
    assert_not_held(lease)
    assert not lease.lost.is_set()


def test_holder_may_rewrite_its_key_and_outlives_a_compaction(cluster, client):
    async def run():
        async with cluster.async_client(timeout=PATIENCE_S) as other:
            lock = await other.lock("rewritten", ttl=LONG_TTL).__aenter__()
            # Blocking calls: the holder's watch begins only after them.
            client.kv.put(lock.key, "new owner", lease=lock.lease.id)
            client.kv.compact(client.kv.put("rewritten", "").revision)
            await other.kv.put(lock.key, "newer owner", lease=lock.lease.id)
            assert (await lock.holder()).owner == "newer owner"
            lock.check()
            await other.kv.delete(lock.key)
            await asyncio.wait_for(lock.lost.wait(), PATIENCE_S)

    asyncio.run(run())


@pytest.mark.thorough
def test_lost_is_true_as_soon_as_a_blocked_loop_runs_again(cluster):
    async def run():
        async with cluster.async_client(timeout=PATIENCE_S) as client:
            lock = await client.lock("blocked", ttl=1).__aenter__()
            clock.pause(1000 * lock.left + 1)
            assert lock.lost.is_set()

    asyncio.run(run())


def test_fork_holds_nothing(client):
    with client.lock("forked") as lock, client.lease(10) as lease:
        if not (child := os.fork()):
            os._exit(42 if lock.left == lease.left == 0 and lock.lost.is_set() else 1)
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 42
        lock.check()


@pytest.mark.thorough
def test_waiter_whose_lease_is_revoked_gets_in_line_again_and_has_lost_nothing(cluster):
    async def run():
        async with cluster.async_client(timeout=PATIENCE_S) as client:
            waiter = client.lock("again", ttl=1.5)
            async with client.lock("again"):
                waiting = asyncio.create_task(waiter.__aenter__())
                await until_count(client, "zraft/lock/again/", 2)
                await client.kv.revoke((await client.kv.entry(waiter.key)).item.lease)
                await until_count(client, "zraft/lock/again/", 2)
                assert_not_held(waiter)
                assert not waiter.lost.is_set()
            await waiting
            await waiter.__aexit__(None, None, None)

    asyncio.run(run())


def test_leader_is_cancelled_and_elected_again_when_its_key_is_deleted(cluster):
    tokens = []

    async def run():
        async with cluster.async_client(timeout=PATIENCE_S) as client:

            async def serve(election):
                tokens.append(election.token)
                if len(tokens) == 1:
                    await client.kv.delete(election.key)
                    await asyncio.sleep(PATIENCE_S)
                    return "not cancelled"
                return "done"

            return await client.election("deposed", ttl=LONG_TTL).run(serve)

    assert asyncio.run(run()) == "done"
    assert tokens[0] < tokens[1]


def test_run_ends_with_the_loss_of_another_lock(client):
    runs = []

    def serve(_):
        runs.append(1)
        assert len(runs) == 1
        with client.lock("inner") as inner:
            client.kv.delete(inner.key)
            inner.lost.wait(PATIENCE_S)

    with pytest.raises(zraft.LockLost, match='the lock "inner"'):
        client.election("outer").run(serve)
    assert client.election("outer").holder() is None


def test_run_continues_if_its_work_finds_out_first_that_it_no_longer_leads(client):
    tokens = []

    def serve(election):
        tokens.append(election.token)
        if len(tokens) == 1:
            election.lease.unguard()  # as if the watch were slow
            client.kv.delete(election.key)
        if not passes_the_fence(client, election):
            raise zraft.LockLost("the store says so")

    client.election("fenced", ttl=LONG_TTL).run(serve)
    assert tokens[0] < tokens[1]


def test_names_and_owners_may_be_any_bytes_and_are_printable_in_errors(client):
    latin_1 = os.fsdecode(b"caf\xe9")
    with client.lock(latin_1, owner=f"\x1b]0;{latin_1}\a") as lock, client.lock("café", timeout=0):
        assert lock.key.startswith(b"zraft/lock/caf\xe9/")
        with pytest.raises(zraft.LockBusy) as busy:
            client.lock(latin_1, timeout=0).__enter__()
    assert busy.value.what.isprintable()
    assert busy.value.owner.startswith("\x1b]0;caf")
    with pytest.raises(ControlError, match="not valid text"):
        client.lock("\ud800")
