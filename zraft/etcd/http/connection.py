"""What HTTP/1.1 and HTTP/2 have in common: a connection, and the exchanges on it."""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, Protocol

from zraft import clock
from zraft.etcd.rpc.limits import STALLED_MS, Limits, MemoryBudget, RateCounter
from zraft.transport.pacing import transfer_ms

CONGESTED_BYTES = 256 << 10  # of an exchange's response that the client has not read
FLUSH_BYTES = 256 << 10  # handed to the socket at a time, so that it can pause us
QUIET_S = 0.5  # a draining connection waits this long for requests that are on their way

Headers = Sequence[tuple[bytes, bytes]]


class Cancellable(Protocol):
    """What serves a request: a task, or a call that needs none."""

    def cancel(self) -> object:
        """Give up the request."""
        ...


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
        self.task: Cancellable | None = None
        self.unread = bytearray()
        """The part of the request's body that has arrived and was not read yet."""
        self.is_complete = False
        """Whether the whole request has arrived."""
        self.may_wait = False
        """Whether its response may take indefinitely. See `tie_to_client`."""
        self._is_interrupted = False
        self._readable: asyncio.Future[None] | None = None
        self._writable: asyncio.Event | None = None

    def feed(self, chunk: bytes, *, is_last: bool = False) -> None:
        """Take a part of the request's body."""
        self.unread += chunk
        self.is_complete = is_last
        self._wake_reader()

    def interrupt(self) -> None:
        """Let `read` wait no longer, as if its time were over."""
        self._is_interrupted = True
        self._wake_reader()

    def _wake_reader(self) -> None:
        if self._readable is not None and not self._readable.done():
            self._readable.set_result(None)

    async def read(self, deadline_ms: int | None = None) -> bytes:
        """Return the next part of the request's body, empty at its end; TimeoutError if late."""
        while not self.unread:
            if self.is_complete:
                return b""
            if self._is_interrupted:
                raise TimeoutError
            self._readable = self.connection.loop.create_future()
            wait_s = None if deadline_ms is None else (deadline_ms - clock.now_ms()) / 1000
            async with asyncio.timeout(wait_s):
                await self._readable
        chunk = bytes(self.unread)
        self.unread.clear()
        self._on_read(len(chunk))
        return chunk

    def drop_unread(self) -> None:
        """Free what has arrived of a request that will not be read."""
        if not self.connection.is_closed:
            self._on_read(len(self.unread))
            self.unread.clear()
            self.connection.count_backlog()

    def tie_to_client(self) -> None:
        """Abort the exchange once its client stops sending, for it may have gone.

        Other exchanges are still answered then, because tools like `nc` close their side early.
        """
        self.may_wait = True
        if self.connection.has_eof:
            self.abort()

    def abort(self) -> None:
        """End the exchange without a whole response, and cancel its task."""
        self.connection.abort()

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

    has_trailers: bool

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
        self.queued_bytes = 0
        """Of responses, in front of the socket's buffer."""
        self.unread_bytes = 0
        """Of requests. They pile up while the application waits for the client to read."""
        self.backlog_bytes = 0
        self.drained_ms = 0
        self.stalled_ms = float("-inf")
        """When it last held up other lists by not reading its own."""
        self.failed_logins = RateCounter()
        self.credential_key: str | int | None = None
        """Names the last valid credential that the client has shown."""
        self.is_owners: bool | None = None
        """Whether the client runs as the cluster's owner or as root; None until that matters."""
        tls = transport.get_extra_info("ssl_object")
        self.is_encrypted = tls is not None
        self.certificate: bytes | None = tls and tls.getpeercert(binary_form=True)
        """The client's, as DER, if TLS has verified one."""
        self.common_name = _common_name(tls.getpeercert()) if self.certificate else ""
        self.is_closed = False
        self.is_draining = False
        """Whether it is to close once its requests are answered."""
        self.has_eof = False
        """Whether the client has closed its sending side."""
        self.awaited_since_ms: int | None = None
        """Since when the client owes the rest of a head."""
        self._application = application
        self._timer: asyncio.TimerHandle | None = None
        budget.consumers.add(self)

    def serve(self, exchange: Exchange) -> None:
        """Run the application for a request."""
        exchange.task = self.loop.create_task(self._run(exchange))

    async def _run(self, exchange: Exchange) -> None:
        try:
            await self._application(exchange)
        except Exception:
            exchange.abort()  # or the client would wait forever
            raise
        finally:
            exchange.task = None  # a cancelled task's traceback would keep the request's memory
            exchange.headers, exchange.path = {}, b""  # and so would a response that is not read

    def start_timer(self) -> None:
        """Abort the connection unless the client does its part in time."""
        if self._timer is None:
            self.awaited_since_ms = clock.now_ms()
            self._timer = self.loop.call_later(self.limits.handshake_ms / 1000, self.abort)

    def stop_timer(self) -> None:
        """Note that the client has done its part."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = self.awaited_since_ms = None

    def charge_to(self, budget: MemoryBudget) -> None:
        """Count the backlog against another budget from now on."""
        if budget is not self.budget and not self.is_closed:
            self.budget.consumers.remove(self)
            self.budget.used_bytes -= self.backlog_bytes
            self.budget = budget
            budget.consumers.add(self)
            budget.used_bytes += self.backlog_bytes

    def count_backlog(self) -> None:
        """Charge the budget for what waits for the client to read."""
        if self.is_closed:
            return
        backlog_bytes = (
            self.queued_bytes + self.unread_bytes + self.transport.get_write_buffer_size()
        )
        if backlog_bytes == self.backlog_bytes:
            return
        if backlog_bytes < self.backlog_bytes or not self.backlog_bytes:
            self.drained_ms = clock.now_ms()
        self.budget.used_bytes += backlog_bytes - self.backlog_bytes
        self.backlog_bytes = backlog_bytes

    def start_draining(self) -> None:
        """Tell the client to go elsewhere, and close once all that it has sent is answered."""
        self.is_draining = True
        self.loop.call_later(QUIET_S, self._on_quiet)

    @property
    def is_finished(self) -> bool:
        """Whether it is closed with nothing left to send. TLS may still wait for the client."""
        return self.is_closed and not self.transport.get_write_buffer_size()

    @abstractmethod
    def _on_quiet(self) -> None:
        """Stop waiting for further requests."""

    def close(self) -> None:
        """Close the connection once the socket's buffer is sent, or the client stops reading it."""
        self.transport.close()
        self.on_closed()
        self._linger()

    def _linger(self) -> None:
        left_bytes = self.transport.get_write_buffer_size()
        wait_s = self.limits.handshake_ms / 1000
        self._timer = self.loop.call_later(wait_s, self._abort_unless_read, left_bytes)

    def _abort_unless_read(self, left_bytes: int) -> None:
        read_bytes = left_bytes - self.transport.get_write_buffer_size()
        if transfer_ms(read_bytes) >= self.limits.handshake_ms:
            self._linger()
        else:
            self.abort()

    def abort(self) -> None:
        """Close the connection, and drop what was not sent."""
        self.transport.abort()
        self.on_closed()

    def evict(self) -> None:
        """Drop the backlog that the client holds up. One that has only just begun may pass."""
        is_full = self.is_paused or self.transport.get_write_buffer_size()
        if is_full or clock.now_ms() - self.drained_ms >= STALLED_MS:
            self.abort()

    def on_eof(self) -> None:
        """Handle the end of what the client sends."""
        self.close()

    def on_closed(self) -> None:
        """Cancel all exchanges: their client is gone."""
        self.is_closed = True
        self.stop_timer()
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


def _common_name(certificate: dict[str, Any]) -> str:
    """Return a certificate's common name. Several count as none: a CA may have checked only one."""
    subject = certificate.get("subject", ())
    names = [value for part in subject for field, value in part if field == "commonName"]
    return names[0] if len(names) == 1 else ""
