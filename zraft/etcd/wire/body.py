"""Reading a request's body within the limits, for gRPC and JSON alike."""

from contextlib import suppress

from zraft import clock
from zraft.etcd.http.connection import Exchange
from zraft.etcd.rpc.call import Call
from zraft.etcd.rpc.errors import Code, NoMemoryError, RpcError
from zraft.transport.pacing import transfer_ms

INCOMPLETE = Code.DEADLINE_EXCEEDED, "zraft: the request did not arrive in time"


class BodyReader:
    """Buffers a body. Its bytes count against the budget, and a message must arrive in time.

    So a client cannot hold memory that it has only announced, or hold any without sending more.
    Each byte earns the time that it takes on a slow link, so a trickle does not help. While it
    waits for the rest of a message, a budget that is short may evict it.
    """

    def __init__(self, exchange: Exchange, call: Call, *, is_streaming: bool) -> None:
        """`is_streaming`: whether the client may be silent between messages."""
        self.buffer = bytearray()
        self._exchange = exchange
        self._call = call
        self._is_streaming = is_streaming
        self._deadline_ms: int | None = None
        self._is_evicted = False

    async def read_more(self) -> bool:
        """Append to the buffer; return False at the end of the body."""
        timeout_ms = self._exchange.connection.limits.handshake_ms
        if self._deadline_ms is None and (self.buffer or not self._is_streaming):
            self._deadline_ms = clock.now_ms() + timeout_ms
        if self._deadline_ms is None or self._exchange.unread or self._exchange.is_complete:
            chunk = await self._exchange.read()
        else:
            chunk = await self._wait_for_rest()
        if self._deadline_ms is not None:
            earned_ms = self._deadline_ms + transfer_ms(len(chunk))
            self._deadline_ms = min(earned_ms, clock.now_ms() + timeout_ms)
        self._call.reserve(len(chunk))
        self.buffer += chunk
        return bool(chunk)

    async def _wait_for_rest(self) -> bytes:
        senders, chunk = self._call.budget.senders, None
        senders[self] = clock.now_ms()
        try:
            with suppress(TimeoutError):
                chunk = await self._exchange.read(self._deadline_ms)
        finally:
            senders.pop(self, None)
        if self._is_evicted:
            raise NoMemoryError
        if chunk is None:
            raise RpcError(*INCOMPLETE)
        return chunk

    def evict(self) -> None:
        """Give up the message that is awaited. Implements `WaitingCall`."""
        self._is_evicted = True
        self._call.release(len(self.buffer) if self._is_streaming else None)
        self.buffer.clear()
        self._exchange.interrupt()

    def count_inflated(self, size_bytes: int) -> None:
        """Count what decompression has added to a single request, until its call ends."""
        if not self._is_streaming:
            self._call.reserve(size_bytes)

    def take(self, size_bytes: int) -> bytes:
        """Remove and return the beginning of the buffer: a message, or what stands between two."""
        data = bytes(self.buffer[:size_bytes])
        del self.buffer[:size_bytes]
        if self._is_streaming:  # a single request counts until its call ends
            self._call.release(size_bytes)
            self._deadline_ms = None
        return data
