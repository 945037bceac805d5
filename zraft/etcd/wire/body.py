"""The bodies of gRPC and JSON: reads a request within the limits, and sends a long response."""

import asyncio
from collections.abc import Iterable
from contextlib import suppress

from zraft import clock
from zraft.etcd.http.connection import Exchange
from zraft.etcd.rpc.call import Call
from zraft.etcd.rpc.errors import TIMED_OUT, Code, NoMemoryError, RpcError
from zraft.etcd.rpc.limits import STALLED_MS
from zraft.etcd.rpc.list_queue import ListQueue
from zraft.etcd.rpc.messages import Message
from zraft.transport.pacing import transfer_ms

INCOMPLETE = Code.DEADLINE_EXCEEDED, "zraft: the request did not arrive in time"
POLL_S = 0.25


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


class BodyStream:
    """The messages of one call. gRPC and JSON each add their encoding, and so make a `Stream`."""

    def __init__(
        self, exchange: Exchange, body: BodyReader, request_type: Message, max_bytes: int
    ) -> None:
        self._exchange = exchange
        self._body = body
        self._request_type = request_type
        self._max_bytes = max_bytes
        self._has_started = False

    @property
    def is_congested(self) -> bool:
        """Whether the client has to read before more responses should be made."""
        return self._exchange.is_congested

    async def drain(self) -> None:
        """Wait until the stream is not congested."""
        await self._exchange.drain()


async def send_parts(exchange: Exchange, lists: ListQueue, parts: Iterable[bytes]) -> None:
    """Write a body, and make each part in a step of its own; RpcError if the client is too slow."""
    for part in parts:
        if part:  # HTTP/1.1 takes an empty chunk for the end
            exchange.write(part)
            await _drain(exchange, lists)
            await lists.step()


async def _drain(exchange: Exchange, lists: ListQueue) -> None:
    """Wait for the client to read. It may take any time, unless other lists wait for memory."""
    began_ms = clock.now_ms()
    while exchange.is_congested:
        try:
            async with asyncio.timeout(POLL_S):
                await exchange.drain()
        except TimeoutError:
            if lists.waiting:
                _make_way(exchange, began_ms)


def _make_way(exchange: Exchange, began_ms: int) -> None:
    """End an exchange that has been congested for too long. That cancels its task, or raises."""
    connection = exchange.connection
    connection.count_backlog()
    now_ms, timeout_ms = clock.now_ms(), connection.limits.handshake_ms
    if now_ms - max(began_ms, connection.drained_ms) >= STALLED_MS:
        if began_ms - connection.stalled_ms < timeout_ms:
            connection.abort()  # or each of its lists would take its turn, and stall in it
        else:
            connection.stalled_ms = now_ms
            connection.evict()
    elif now_ms - began_ms >= timeout_ms:  # only this call is behind
        raise RpcError(*TIMED_OUT)  # no refusal: it may have been a write
