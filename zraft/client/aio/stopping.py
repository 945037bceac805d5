"""Stopping a watch from outside its loop. With asyncio, the program cancels the loop's task."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TYPE_CHECKING

from zraft.errors import LockLost

if TYPE_CHECKING:
    from zraft.client.aio.requests import AsyncBaseClient


def stoppable[Function](watch: Function) -> Function:
    """Mark a function whose blocking twin returns a watch that any thread may `close`."""
    return watch


class AsyncStop:
    """The request that a worker stop, which ends its waits for a change."""

    def __init__(self, client: AsyncBaseClient) -> None:
        self.is_requested = False
        self.task: asyncio.Task[None] | None = None
        """The worker's own task, in which no handler runs."""
        self._client = client
        self._event = asyncio.Event()

    @property
    def is_forced(self) -> bool:
        """Whether the running jobs are to be released."""
        return self.task is not None and self.task.cancelling() > 0

    def request(self) -> None:
        """Ask for the stop."""
        self.is_requested = True
        self._event.set()

    async def cut_short(self, wait: Callable[[], Awaitable[None]]) -> None:
        """Call a function that waits for a change, and leave it at the stop."""
        if not self.is_requested:
            with suppress(LockLost):
                await self._client.run_until(self._event, wait)
