"""Recipes in a long-running service: task groups, short outages, shutdown, and usual mistakes."""

import asyncio

import pytest

import zraft
from tests.cluster.recipe_fixtures import PATIENCE_S, client, cluster, shared  # noqa: F401

# ruff: noqa: F811
pytestmark = [pytest.mark.cluster, pytest.mark.slow]


@pytest.mark.thorough
@pytest.mark.parametrize("is_write", [False, True])
def test_leader_outlasts_an_outage_that_is_over_when_its_error_arrives(cluster, client, is_write):
    tokens = []

    def serve(election):
        tokens.append(election.token)
        if len(tokens) > 1:
            return "done"
        cluster.pause("n1")
        try:
            return (client.kv.incr if is_write else client.kv.get)("beat", timeout=0.2)
        finally:
            cluster.resume("n1")
            client.noop()

    assert client.election("short outage", ttl=3600).run(serve) == "done"
    assert tokens[0] < tokens[1]


def test_leader_whose_task_group_notices_the_loss_is_a_candidate_again(cluster, client):
    tokens = []

    async def handler(election):
        client.kv.delete(election.key)  # blocking, so that `run` cannot notice it first
        election.lost.set()
        election.check()

    async def serve(election):
        tokens.append(election.token)
        if len(tokens) == 1:
            async with asyncio.TaskGroup() as group:
                group.create_task(handler(election))
        return "done"

    async def run():
        async with cluster.async_client(timeout=PATIENCE_S) as other:
            return await other.election("group").run(serve)

    assert asyncio.run(run()) == "done"
    assert tokens[0] < tokens[1]


@pytest.mark.parametrize("is_lost", [False, True])
def test_group_with_another_error_ends_the_run(client, is_lost):
    errors = [ValueError("a bug") if is_lost else zraft.LockLost("another lock")]

    def serve(election):
        if is_lost:
            election.lost.set()
        raise ExceptionGroup("handlers", [zraft.LockLost("lost"), errors.pop()])

    with pytest.raises(ExceptionGroup) as caught:
        client.election("buggy").run(serve)
    assert len(caught.value.exceptions) == 2


def test_asyncio_client_says_that_its_work_has_to_be_async(cluster):
    async def main():
        async with cluster.async_client() as client:
            with pytest.raises(TypeError, match="write `async def`"):
                await client.election("plain").run(lambda _: None)

    asyncio.run(main())


def test_blocking_client_refuses_work_that_it_could_not_run(client):
    async def serve(_):
        raise AssertionError("nothing can await this")

    with pytest.raises(TypeError, match="AsyncClient"):
        client.election("mixed up").run(serve)
    assert client.election("mixed up").holder() is None


BLOCKS = {
    "lock": lambda client, name: client.lock(name),
    "lease": lambda client, name: client.lease(10),
    "party": lambda client, name: client.party(name),
    "job": lambda client, name: client.queue(name).consume(),
}


@pytest.mark.parametrize("kind", BLOCKS)
def test_shutdown_that_closes_the_client_keeps_its_exit_code(cluster, client, kind):
    """As a handler of SIGTERM does it: `client.close(); sys.exit(3)`."""
    client.queue("exit").put("job")
    closing = cluster.client(timeout=PATIENCE_S)

    def shut_down():
        closing.close()
        raise SystemExit(3)

    with pytest.raises(SystemExit, match="3"), BLOCKS[kind](closing, "exit"):
        shut_down()


@pytest.mark.parametrize("kind", BLOCKS)
def test_task_that_is_cancelled_after_its_client_was_closed_ends_as_cancelled(cluster, kind):
    async def hold(block, entered):
        async with block:
            entered.set()
            await asyncio.sleep(PATIENCE_S)

    async def run():
        async with cluster.async_client(timeout=PATIENCE_S) as client:
            await client.queue("late").put("job")
            entered = asyncio.Event()
            task = asyncio.create_task(hold(BLOCKS[kind](client, "late"), entered))
            await asyncio.wait_for(entered.wait(), PATIENCE_S)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task

    asyncio.run(run())


@pytest.mark.parametrize("priority", [1.5, "5", None])
def test_priority_is_an_integer(client, priority):
    with pytest.raises(TypeError, match="priority"):
        client.queue("ranked").put("job", priority=priority)
    assert client.queue("ranked").size() == 0
