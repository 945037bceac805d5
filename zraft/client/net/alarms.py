"""Timers of an event loop that keep real time, also while a test freezes the loop's clock.

freezegun and mocks replace `time.monotonic`, by which asyncio runs its timers. The cluster's time
goes on, so leases must be renewed and calls must time out. A thread does the waiting then.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing, suppress
from typing import Any

from zraft import clock
from zraft.client.net.threads import original, start_thread


class Alarm:
    """Has a loop call a function after some seconds. Use it only in that loop."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, seconds: float, callback: Callable[[], object]
    ) -> None:
        self._loop = loop
        self._due_ms = clock.now_ms() + 1000 * seconds
        self._callback: Callable[[], object] | None = callback
        self._needed: Any = None  # the lock that a thread waits for
        self._timer = loop.call_later(seconds, self._on_timer)
        if clock.is_mocked():
            self.move_to_thread()

    def move_to_thread(self) -> None:
        """Stop relying on the loop's clock."""
        if self._needed is None and self._callback is not None:
            self._timer.cancel()
            self._needed = original("_thread", "allocate_lock")()
            self._needed.acquire()
            start_thread("zraft-alarm", self._wait)

    def close(self) -> None:
        """Cancel the call, unless it was made."""
        self._timer.cancel()
        if self._needed is not None and self._callback is not None:
            self._needed.release()
        self._callback = None

    def _on_timer(self) -> None:
        if clock.is_mocked():  # since this alarm was set: the loop's clock may have jumped
            self.move_to_thread()
        else:
            self._ring()

    def _wait(self) -> None:
        if not self._needed.acquire(timeout=max(0, self._due_ms - clock.now_ms()) / 1000):
            with suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(self._ring)

    def _ring(self) -> None:
        callback = self._callback
        self.close()
        if callback is not None:
            callback()


async def sleep(seconds: float) -> None:
    """Do what `asyncio.sleep` does, in real time."""
    is_over = asyncio.Event()
    with closing(Alarm(asyncio.get_running_loop(), seconds, is_over.set)):
        await is_over.wait()


@asynccontextmanager
async def timeout(seconds: float) -> AsyncIterator[None]:
    """Do what `asyncio.timeout` does, in real time."""
    loop = asyncio.get_running_loop()
    async with asyncio.timeout(None) as limit:
        with closing(Alarm(loop, seconds, lambda: limit.reschedule(loop.time()))):
            yield
