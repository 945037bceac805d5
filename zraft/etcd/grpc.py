"""gRPC over an HTTP/2 exchange: length-prefixed messages, and the status in the trailers."""

from __future__ import annotations

import re
import zlib
from urllib.parse import quote

from google.protobuf.message import DecodeError

from zraft.etcd.call import Call
from zraft.etcd.errors import Code, RpcError
from zraft.etcd.http.connection import Exchange
from zraft.etcd.messages import Message

CONTENT_TYPE = b"application/grpc"
PREFIX_BYTES = 5  # a flag for compression, and the length

_HEAD = ((b"content-type", CONTENT_TYPE),)
_OK = ((b"grpc-status", b"0"),)
_TIMEOUT = re.compile(rb"(\d{1,8})([HMSmun])")
_UNITS_NS = {b"H": 3600 * 10**9, b"M": 60 * 10**9, b"S": 10**9, b"m": 10**6, b"u": 1000, b"n": 1}
_PRINTABLE = bytes(range(0x20, 0x7F)).replace(b"%", b"")


def timeout_ms_of(exchange: Exchange) -> int | None:
    """Return how long the client waits, if it says so."""
    found = _TIMEOUT.fullmatch(exchange.headers.get(b"grpc-timeout", b""))
    return None if found is None else int(found[1]) * _UNITS_NS[found[2]] // 10**6


class GrpcStream:
    """The messages of one gRPC call. Implements `Stream`."""

    def __init__(self, exchange: Exchange, call: Call, request_type: Message) -> None:
        self._exchange = exchange
        self._call = call
        self._request_type = request_type
        self._buffer = bytearray()
        self._has_started = False

    @property
    def is_congested(self) -> bool:
        """Whether the client has to read before more responses should be made."""
        return self._exchange.is_congested

    async def drain(self) -> None:
        """Wait until the stream is not congested."""
        await self._exchange.drain()

    async def receive(self) -> Message | None:
        """Return the next request, or None after the last one; RpcError if it is malformed."""
        buffer = self._buffer
        if not await self._fill(PREFIX_BYTES):
            return None
        size_bytes = int.from_bytes(buffer[1:PREFIX_BYTES])
        self._check_size(size_bytes)
        end = PREFIX_BYTES + size_bytes
        if len(buffer) < end:
            self._call.reserve(size_bytes)
            await self._fill(end)
            self._call.release(size_bytes)
        is_compressed, data = buffer[0], bytes(buffer[PREFIX_BYTES:end])
        del buffer[:end]
        try:
            return self._request_type.FromString(self._inflate(data) if is_compressed else data)
        except (DecodeError, zlib.error) as error:
            raise RpcError(Code.INTERNAL, f"grpc: error unmarshalling request: {error}") from None

    async def _fill(self, size_bytes: int) -> bool:
        """Read until the buffer has that size; return False if the stream ended cleanly before."""
        while len(self._buffer) < size_bytes:
            chunk = await self._exchange.read()
            if not chunk:
                if self._buffer:
                    raise RpcError(Code.INTERNAL, "grpc: the stream ended within a message")
                return False
            self._buffer += chunk
        return True

    def _check_size(self, size_bytes: int) -> None:
        limit = self._exchange.connection.limits.message_bytes
        if size_bytes > limit:
            text = f"grpc: received message larger than max ({size_bytes} vs. {limit})"
            raise RpcError(Code.RESOURCE_EXHAUSTED, text)

    def _inflate(self, data: bytes) -> bytes:
        if self._exchange.headers.get(b"grpc-encoding") != b"gzip":
            raise RpcError(Code.UNIMPLEMENTED, "grpc: the only supported compression is gzip")
        inflater = zlib.decompressobj(wbits=16 + zlib.MAX_WBITS)
        data = inflater.decompress(data, self._exchange.connection.limits.message_bytes + 1)
        self._check_size(len(data))
        if not inflater.eof:
            raise zlib.error("the compressed message is incomplete")
        return data

    def send(self, response: Message) -> None:
        """Queue a response."""
        if not self._has_started:
            self._has_started = True
            self._exchange.start(200, _HEAD)
        data = response.SerializeToString()
        self._exchange.write(len(data).to_bytes(PREFIX_BYTES) + data)

    def close(self, error: RpcError | None) -> None:
        """End the call with a status."""
        status = _OK if error is None else _trailers(error)
        if self._has_started:
            self._exchange.end(status)
        else:
            self._exchange.respond(200, (*_HEAD, *status))


def _trailers(error: RpcError) -> tuple[tuple[bytes, bytes], ...]:
    message = quote(error.message, safe=_PRINTABLE).encode()
    return (b"grpc-status", b"%d" % error.code), (b"grpc-message", message)
