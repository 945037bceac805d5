"""What HTTP/1.1 and HTTP/2 have in common: a connection, and the exchanges on it."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Coroutine, Sequence
from typing import Any

from zraft import clock
from zraft.etcd.limits import Limits, MemoryBudget

CONGESTED_BYTES = 256 << 10  # of an exchange's response that the client has not read

Headers = Sequence[tuple[bytes, bytes]]


class Exchange(ABC):
    """One HTTP request and its response. Writing never blocks; writers call `drain`."""

    def __init__(
        self, connection: Connection, method: bytes, path: bytes, headers: dict[bytes, bytes]
    ) -> None:
        """`headers` have lower-case names."""
        self.connection = connection
        self.method = method
        self.path = path
        self.headers = headers
        self.task: asyncio.Task[None] | None = None
        self.chunks: deque[bytes] = deque()
        """The part of the request's body that has arrived and was not read yet."""
        self.is_complete = False
        """Whether the whole request has arrived."""
        self._readable: asyncio.Future[None] | None = None
        self._writable: asyncio.Event | None = None

    def feed(self, chunk: bytes, *, is_last: bool = False) -> None:
        """Take a part of the request's body."""
        if chunk:
            self.chunks.append(chunk)
        self.is_complete = is_last
        if self._readable is not None and not self._readable.done():
            self._readable.set_result(None)

    async def read(self) -> bytes:
        """Return the next part of the request's body; empty at its end."""
        while not self.chunks:
            if self.is_complete:
                return b""
            self._readable = self.connection.loop.create_future()
            await self._readable
        chunk = self.chunks.popleft()
        self._on_read(len(chunk))
        return chunk

    @property
    def is_congested(self) -> bool:
        """Whether the client has to read before more should be written."""
        return self.connection.is_paused

    async def drain(self) -> None:
        """Wait until the exchange is not congested."""
        while self.is_congested:
            self._writable = self._writable or asyncio.Event()
            await self._writable.wait()

    def wake_writers(self) -> None:
        """Let `drain` check again."""
        if self._writable is not None:
            self._writable.set()
            self._writable = None

    @abstractmethod
    def _on_read(self, size_bytes: int) -> None:
        """Let the client send that much more."""

    @abstractmethod
    def start(self, status: int, headers: Headers) -> None:
        """Send the head of a response whose body follows in parts."""

    @abstractmethod
    def write(self, data: bytes) -> None:
        """Queue a part of the body."""

    @abstractmethod
    def end(self, trailers: Headers = ()) -> None:
        """End the response after all that is queued. Only HTTP/2 sends trailers."""

    @abstractmethod
    def respond(self, status: int, headers: Headers, body: bytes = b"") -> None:
        """Send a whole response."""


Application = Callable[[Exchange], Coroutine[Any, Any, None]]


class Connection(ABC):
    """A client's connection, once its version of HTTP is known."""

    def __init__(
        self,
        transport: asyncio.Transport,
        application: Application,
        limits: Limits,
        budget: MemoryBudget,
    ) -> None:
        self.transport = transport
        self.loop = asyncio.get_running_loop()
        self.limits = limits
        self.budget = budget
        self.is_paused = False
        """Whether the socket takes no more."""
        self.backlog_bytes = 0
        self.drained_ms = 0
        self._application = application
        budget.consumers.add(self)

    def serve(self, exchange: Exchange) -> None:
        """Run the application for a request."""
        exchange.task = self.loop.create_task(self._application(exchange))

    def count_backlog(self, queued_bytes: int = 0) -> None:
        """Charge the budget for the socket's buffer, and for what is queued in front of it."""
        backlog_bytes = queued_bytes + self.transport.get_write_buffer_size()
        if self.transport.is_closing():
            backlog_bytes = 0
        if backlog_bytes == self.backlog_bytes:
            return
        if backlog_bytes < self.backlog_bytes or not self.backlog_bytes:
            self.drained_ms = clock.now_ms()
        self.budget.used_bytes += backlog_bytes - self.backlog_bytes
        self.backlog_bytes = backlog_bytes

    def abort(self) -> None:
        """Close the connection, and drop what was not sent."""
        self.transport.abort()
        self.on_closed()

    def on_closed(self) -> None:
        """Cancel all exchanges: their client is gone."""
        self.budget.consumers.discard(self)
        self.budget.used_bytes -= self.backlog_bytes
        self.backlog_bytes = 0
        for exchange in self.exchanges():
            if exchange.task is not None:
                exchange.task.cancel()

    def on_paused(self) -> None:
        """Stop reading from a client that does not read."""
        self.is_paused = True
        self.transport.pause_reading()

    def on_resumed(self) -> None:
        """Continue with a client that reads again."""
        self.is_paused = False
        self.transport.resume_reading()
        for exchange in self.exchanges():
            exchange.wake_writers()

    @abstractmethod
    def exchanges(self) -> list[Exchange]:
        """Return the exchanges that have not ended."""

    @abstractmethod
    def on_data(self, data: bytes) -> None:
        """Take bytes from the client."""
