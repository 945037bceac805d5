"""The interface through which `client.kv` sends its requests."""

from collections.abc import AsyncIterator
from typing import Protocol

from zraft.client.values.results import CallResult
from zraft.protocol.client import Consistency


class AsyncCaller(Protocol):
    """A sender of requests: a client, or one of its sessions."""

    @property
    def timeout(self) -> float:
        """The default timeout of a request, in seconds."""

    async def call(
        self,
        body: bytes,
        consistency: Consistency,
        *,
        timeout: float | None = None,
        at: str | None = None,
        max_staleness_ms: int = 0,
        wait_ms: int = 0,
    ) -> CallResult:
        """Send a request and return the state machine's answer."""

    def subscribe(
        self,
        body: bytes,
        *,
        wait_ms: int,
        timeout: float | None = None,
        at: str | None = None,
        progress: bool = True,
    ) -> AsyncIterator[CallResult]:
        """Send a watch request, and yield its answers until the last one."""

    async def sleep(self, seconds: float) -> None:
        """Wait, and let other tasks run meanwhile."""
