"""Starts a watch when it is created, and not only at the first step of its iterator.

So a task fetches its start. The later calls of the watch's maker wait for that task, with any
client, as they would with the blocking one. Other tasks go on: the watch may face an outage.
"""

import asyncio
from collections.abc import AsyncIterator
from contextvars import ContextVar
from typing import Any

from zraft import clock
from zraft.advice import suggest
from zraft.client.net import alarms
from zraft.client.values.arguments import rest_of, to_timeout_ms
from zraft.errors import Unavailable

pending_starts: ContextVar[set[asyncio.Task[Any]] | None] = ContextVar("zraft_starts", default=None)


def started[Item](items: AsyncIterator[Item]) -> AsyncIterator[Item]:
    """Fetch the first item now, and return all. Outside an event loop, it has to wait for one."""

    async def fetch() -> list[Item]:
        pending_starts.set(None)
        async for item in items:
            return [item]
        return []

    async def whole() -> AsyncIterator[Item]:
        for item in await first:
            yield item
        async for item in items:
            yield item

    try:
        first = asyncio.get_running_loop().create_task(fetch())
    except RuntimeError:
        return items
    pending_starts.set(starts := pending_starts.get() or set())
    starts.add(first)
    first.add_done_callback(starts.discard)
    first.add_done_callback(lambda _: first.cancelled() or first.exception())  # `whole` raises it
    return whole()


async def wait_for_starts(timeout: float) -> float:
    """Wait until the watches that this task has made have begun; return the rest of the timeout."""
    began_ms, loop = clock.now_ms(), asyncio.get_running_loop()
    if starts := [task for task in [*(pending_starts.get() or ())] if task.get_loop() is loop]:
        try:
            async with alarms.timeout(to_timeout_ms(timeout) / 1000):
                await asyncio.wait(starts)
        except TimeoutError:
            raise Unavailable(
                "a watch that this task has made could not begin in time; nothing was sent",
                why="no node has answered that watch, and it must not miss what this call does",
                try_=suggest("cluster status"),
            ) from None
    return rest_of(timeout, began_ms)
