"""`client.party`: group membership."""

from collections.abc import AsyncIterator

from zraft.client.aio.prefixes import AsyncWait
from zraft.client.aio.stopping import stoppable
from zraft.client.aio.waiter import AsyncWaitQueueEntry
from zraft.client.recipes.wait_queue import Participant


class AsyncParty(AsyncWaitQueueEntry):
    """A group of clients. A client is a member during its `with` block; any client can list them.

        async with client.party("workers", "10.0.0.1:80") as party:
            print(await party.members())

    A member that is killed, paused or cut off stays on the list for `ttl` seconds, and at most a
    second and an election longer. Then its `lost` is set, and it has to join again. Clock jumps
    have no effect. So the list does not prove that a member works, nor that a former one has
    stopped: only a transaction that checks its token does, as with `AsyncLock`.
    """

    kind = "party"

    async def members(self) -> list[str]:
        """Return the `owner` of each member, in the order in which the members joined.

            await client.party("workers").members()  # []

        Raises:
            Unavailable, Busy: the cluster did not answer in time.
        """
        _, waiters = await self._read_waiters()
        return [waiter.owner for waiter in waiters]

    async def __aiter__(self) -> AsyncIterator[str]:
        for member in await self.members():
            yield member

    @stoppable
    async def observe(self) -> AsyncIterator[list[str]]:
        """Yield the members, now and after each change. Changes in quick succession come as one.

            async for members in client.party("workers").observe():
                print(members)
                break

        Raises:
            Unavailable, Busy: an outage, unless the party has `keep_waiting`.
        """
        async for waiters in self._observe_waiters():
            yield [waiter.owner for waiter in waiters]

    async def _blocked_by(
        self,
        waiters: list[Participant],
        position: int,
        wait: AsyncWait,
    ) -> bytes | None:
        return None

    async def _finish(self) -> None:
        """Do nothing: a member whose lease is lost has already left."""
