"""What the faults need from the process that they run in."""

from collections.abc import Callable, Coroutine
from typing import Any, Protocol

from zraft import clock
from zraft.protocol.client import Consistency

ASK_MS = 7_000  # for a fault's own request: as long as etcd gives the call that waits for it

Work = Coroutine[Any, Any, None]


class Host(Protocol):
    """A gateway runs the faults' coroutines with asyncio, and a node in its own loop."""

    async def sleep(self, duration_ms: int) -> None:
        """Let other calls run meanwhile."""
        ...

    async def ask(self, body: bytes, consistency: Consistency) -> bytes:
        """Send a request that no fault touches, and return the result; ZraftError if it fails."""
        ...

    def spawn(self, work: Work) -> None:
        """Start work that outlives the call."""
        ...


async def wait_until(host: Host, is_over: Callable[[], bool], most_ms: int, *, poll_ms: int) -> int:
    """Wait for a condition, or for `most_ms`; return how long that took."""
    began_ms = clock.host_now_ms()
    while (waited_ms := clock.host_now_ms() - began_ms) < most_ms and not is_over():
        await host.sleep(min(poll_ms, most_ms - waited_ms))
    return waited_ms
