"""A one-second cache of a blocking call, shared by concurrent callers."""

import asyncio
from collections.abc import Callable

from zraft import clock

ASK_EVERY_MS = 1000


class CachedCall[T]:
    """The cached result of `ask`.

    `ask` blocks, so it runs in a thread, and never concurrently: it may own sockets. Cancelling a
    caller does not cancel the call, because others may wait for the same result.
    """

    def __init__(self, ask: Callable[[], T]) -> None:
        self._ask = ask
        self._answer: asyncio.Task[T] | None = None
        self._asked_ms = 0

    async def get(self) -> T:
        """Return the result, calling `ask` first if the last call was a second or more ago."""
        now_ms = clock.now_ms()
        if self._answer is None or (
            self._answer.done() and now_ms - self._asked_ms >= ASK_EVERY_MS
        ):
            self._asked_ms = now_ms
            self._answer = asyncio.create_task(asyncio.to_thread(self._ask))
        return await asyncio.shield(self._answer)
