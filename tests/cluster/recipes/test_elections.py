"""Elections among clients: who leads works, and stops when it does not lead any more."""

import asyncio

import pytest

import zraft
from tests.cluster.bare_nodes import BareNodes
from zraft.client.aio.elections import AsyncElection
from zraft.client.recipes.wait_queue import Participant
from zraft.client.sync.elections import Election
from zraft.errors import LockLost

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

PATIENCE_S = 60


def environ_of(nodes: BareNodes) -> dict[str, str]:
    return {"ZRAFT_HOME": str(nodes.base)}


async def end_lease(client: zraft.AsyncClient, name: str) -> None:
    """Do to a leader what the cluster does when it is silent for too long."""
    (item,) = await client.kv.scan(f"zraft/election/{name}/")
    await client.kv.revoke(item.lease)


def test_work_of_a_leader_is_cancelled_and_begins_again_when_it_leads_again(one: BareNodes) -> None:
    """Observers hear of each leader, and each one has a larger token."""
    seen: list[Participant | None] = []
    told: list[tuple[str, int]] = []

    async def run() -> None:
        async with zraft.AsyncClient("c", environ=environ_of(one), timeout=PATIENCE_S) as client:

            async def observe() -> None:
                async for leader in client.election("x").observe():
                    seen.append(leader)

            async def serve(election: AsyncElection) -> str:
                told.append(("begins", election.token))
                if len(told) > 1:
                    return "done"
                await end_lease(client, "x")
                try:
                    await asyncio.Event().wait()
                finally:
                    told.append(("ends", election.token))
                raise AssertionError("nobody sets this event")

            observing = asyncio.create_task(observe())
            assert await client.election("x", owner="me", ttl=2).run(serve) == "done"
            async with client.election("x", owner="you") as last:
                while not (seen and seen[-1] and seen[-1].owner == "you"):  # noqa: ASYNC110
                    await asyncio.sleep(0.01)
            observing.cancel()
            first, second = told[0][1], told[2][1]
            assert told == [("begins", first), ("ends", first), ("begins", second)]
            assert first < second < last.token

    asyncio.run(run())
    tokens = [leader.token for leader in seen if leader is not None]
    assert tokens == sorted(set(tokens))


def test_blocking_leader_is_told_and_leads_again(one: BareNodes) -> None:
    """Nothing can cancel it, so it looks at `lost`. Its own LockLost counts, too."""
    tokens: list[int] = []

    def serve(election: Election) -> int:
        tokens.append(election.token)
        if len(tokens) == 3:
            return len(tokens)
        (item,) = client.kv.scan("zraft/election/x/")
        client.kv.revoke(item.lease)
        assert election.lost.wait(PATIENCE_S)
        if len(tokens) == 2:
            with pytest.raises(LockLost, match='the election "x" is lost'):
                election.check()
            election.check()
        return 0

    with zraft.Client("c", environ=environ_of(one), timeout=PATIENCE_S) as client:
        assert client.election("x", ttl=2).run(serve) == 3
        assert client.kv.count("zraft/") == 0
    assert tokens == sorted(set(tokens))


def test_error_of_the_work_is_not_hidden_and_resigns(one: BareNodes) -> None:
    async def run() -> None:
        async with zraft.AsyncClient("c", environ=environ_of(one), timeout=PATIENCE_S) as client:

            async def fail(_election: AsyncElection) -> None:
                raise ValueError("a bug")

            with pytest.raises(ValueError, match="a bug"):
                await client.election("x").run(fail)
            assert await client.election("x").holder() is None

    asyncio.run(run())
