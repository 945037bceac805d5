"""`client.barrier` and `client.double_barrier`: clients wait for a signal, or for each other."""

from __future__ import annotations

from zraft import clock
from zraft.client.aio.places import AsyncInLine
from zraft.client.aio.prefixes import deadline_ms, wait_for_change
from zraft.client.aio.requests import AsyncRequests
from zraft.client.lines import Place, line_prefix, this_process
from zraft.errors import ControlError, LockLost, TimedOut


class AsyncBarrier:
    """A gate: between `hold` and `release`, everybody who calls `wait` waits.

    It belongs to nobody, and has no token. It stays closed when the client that closed it is
    killed, paused or cut off, whatever any clock says, and any client can release it.
    """

    def __init__(self, client: AsyncRequests, name: str) -> None:
        self.name = name
        self._key = line_prefix("barrier", name) + b"held"
        self._client = client

    async def hold(self, *, timeout: float | None = None) -> None:
        """Close the barrier, unless it is closed."""
        await self._client.once().kv.put(self._key, this_process(), timeout=timeout)

    async def release(self, *, timeout: float | None = None) -> None:
        """Open the barrier. Everybody who waits goes on, even if it is closed again at once."""
        await self._client.once().kv.delete(self._key, timeout=timeout)

    async def wait(self, *, timeout: float | None = None) -> None:
        """Return when the barrier is open; TimedOut after `timeout` seconds, unless it is None."""
        kv, until_ms = self._client.kv, deadline_ms(timeout)
        found = await kv.entry(self._key)
        closed_at = found.item.create_revision if found.item else 0
        while found.item and found.item.create_revision == closed_at:
            if clock.now_ms() >= until_ms:
                raise TimedOut(
                    f'the barrier "{self.name}" is still closed',
                    why=f"{found.item.value.decode(errors='replace')} closed it",
                    try_=f'wait longer, or client.barrier("{self.name}").release()',
                )
            await wait_for_change(kv, self._key, after=found.revision, until_ms=until_ms)
            found = await kv.entry(self._key)


class AsyncDoubleBarrier(AsyncInLine):
    """A block that `size` clients enter together, and leave together. You can use it repeatedly.

        async with client.double_barrier("phase", 5):
            await compute()

    `timeout` limits each of the two waits. A client that raises an exception leaves at once. One
    that is killed, paused or cut off counts as having left after `ttl`, so the others never wait
    for it in vain; if it comes back, the end of its block raises LockLost. Its late writes are
    refused only by a transaction that checks its token, as with `AsyncLock`. A clock that jumps
    changes nothing.
    """

    kind = "double_barrier"

    def __init__(
        self,
        client: AsyncRequests,
        name: str,
        size: int,
        *,
        ttl: float,
        timeout: float | None,
        owner: str | None,
    ) -> None:
        if size < 1:
            raise ControlError(f"a barrier needs at least 1 client, not {size}")
        super().__init__(client, name, ttl=ttl, timeout=timeout, owner=owner)
        self.size = size
        # The newest token that may enter. Counting the line would not do: a fast client may have
        # left it again before a slow one looks.
        self._gate = self._prefix + b"admitted"
        self._admitted = 0

    async def _blocked_by(self, line: list[Place], position: int) -> bytes | None:
        kv = self._client.idempotent().kv
        while True:
            gate = await kv.get(self._gate)
            self._admitted = int(gate or 0)
            if line[position].token <= self._admitted:
                return None
            waiting = [place.token for place in line if place.token > self._admitted]
            if len(waiting) < self.size:
                return self._prefix
            await kv.cas(self._gate, expect=gate, set=str(waiting[self.size - 1]))

    async def _finish(self) -> None:
        if not self.left:
            raise LockLost(
                f'the others may have left the barrier "{self.name}" without you',
                why=f"your place was not renewed for {self.ttl:g} s",
                try_="a longer ttl survives longer pauses",
            )
        await self._leave()
        async for line in self._lines(self._timeout):
            if all(place.token > self._admitted for place in line):
                return
