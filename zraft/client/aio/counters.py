"""`client.counter`: a number that all clients share."""

from __future__ import annotations

from zraft.client.aio.requests import AsyncBaseClient
from zraft.client.holding.wait_queue import recipe_prefix


class AsyncCounter:
    """A shared signed 64-bit counter that starts at 0. Increments are atomic and never conflict.

    Each `add` that returns was counted exactly once. No lease is involved, so pauses and clocks do
    not matter. A client that is cut off gets OutcomeUnknown; `client.resolve` tells what happened.
    """

    def __init__(self, client: AsyncBaseClient, name: str) -> None:
        self.key = recipe_prefix("counter", name) + b"value"
        self._client = client

    async def add(self, by: int = 1, *, timeout: float | None = None) -> int:
        """Add a number, which may be negative; return the sum."""
        return (await self._client.once().kv.incr(self.key, by, timeout=timeout)).value

    async def get(self, *, timeout: float | None = None) -> int:
        """Return the number, with every `add` that returned before this call."""
        return int(await self._client.kv.get(self.key, timeout=timeout) or 0)
