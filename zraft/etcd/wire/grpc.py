"""gRPC over an HTTP/2 exchange: length-prefixed messages, and the status in the trailers."""

import re
import zlib
from collections.abc import Mapping
from urllib.parse import quote

from google.protobuf.message import DecodeError

from zraft.etcd.http.connection import Exchange
from zraft.etcd.http.shortcut import Envelope
from zraft.etcd.rpc.errors import Code, RpcError
from zraft.etcd.rpc.list_queue import ListQueue
from zraft.etcd.rpc.long_response import LongResponse, encoded_bytes, encoded_parts
from zraft.etcd.rpc.messages import Message
from zraft.etcd.wire.body import BodyStream, send_parts

CONTENT_TYPE = b"application/grpc"
PREFIX_BYTES = 5  # a flag for compression, and the length
MAX_GZIP_MEMBERS = 128  # of one message; each costs a copy of the rest

_HEAD = ((b"content-type", CONTENT_TYPE),)
_OK = ((b"grpc-status", b"0"),)
SUCCESS = Envelope.of(_HEAD, _OK)
_ENCODINGS = ((b"grpc-accept-encoding", b"gzip,identity"),)
_TIMEOUT = re.compile(rb"(\d{1,8})([HMSmun])")
_UNITS_NS = {b"H": 3600 * 10**9, b"M": 60 * 10**9, b"S": 10**9, b"m": 10**6, b"u": 1000, b"n": 1}
_PRINTABLE = bytes(range(0x20, 0x7F)).replace(b"%", b"")


def timeout_ms_of(headers: Mapping[bytes, bytes]) -> int | None:
    """Return how long the client waits, if it says so."""
    found = _TIMEOUT.fullmatch(headers.get(b"grpc-timeout", b""))
    return None if found is None else int(found[1]) * _UNITS_NS[found[2]] // 10**6


def metadata_of(headers: Mapping[bytes, bytes], name: bytes) -> bytes | None:
    """Return a value of a call's metadata. JSON clients send it as `Grpc-Metadata-NAME`."""
    return headers.get(name) or headers.get(b"grpc-metadata-" + name)


class GrpcStream(BodyStream):
    """The messages of one gRPC call. Implements `Stream`."""

    async def receive(self) -> Message | None:
        """Return the next request, or None after the last one; RpcError if it is malformed."""
        buffer = self._body.buffer
        if not await self._fill(PREFIX_BYTES):
            return None
        size_bytes = int.from_bytes(buffer[1:PREFIX_BYTES])
        self._check_size(size_bytes)
        await self._fill(PREFIX_BYTES + size_bytes)
        is_compressed = buffer[0]
        data = self._body.take(PREFIX_BYTES + size_bytes)[PREFIX_BYTES:]
        try:
            return self._request_type.FromString(self._inflate(data) if is_compressed else data)
        except (DecodeError, zlib.error) as error:
            raise RpcError(Code.INTERNAL, f"grpc: error unmarshalling request: {error}") from None

    async def _fill(self, size_bytes: int) -> bool:
        """Read until the buffer has that size; return False if the stream ended cleanly before."""
        while len(self._body.buffer) < size_bytes:
            if not await self._body.read_more():
                if self._body.buffer:
                    raise RpcError(Code.INTERNAL, "grpc: the stream ended within a message")
                return False
        return True

    def _check_size(self, size_bytes: int) -> None:
        if size_bytes > self._max_bytes:
            text = f"grpc: received message larger than max ({size_bytes} vs. {self._max_bytes})"
            raise RpcError(Code.RESOURCE_EXHAUSTED, text)

    def _inflate(self, data: bytes) -> bytes:
        if self._exchange.headers.get(b"grpc-encoding") != b"gzip":
            raise RpcError(Code.UNIMPLEMENTED, "grpc: the only supported compression is gzip")
        message, rest = bytearray(), data
        for _ in range(MAX_GZIP_MEMBERS):  # their contents are joined (RFC 1952 §2.2)
            inflater = zlib.decompressobj(wbits=16 + zlib.MAX_WBITS)
            message += inflater.decompress(rest, self._max_bytes + 1 - len(message))
            self._check_size(len(message))
            if not inflater.eof:
                raise zlib.error("the compressed message is incomplete")
            if not (rest := inflater.unused_data):
                self._body.count_inflated(max(0, len(message) - len(data)))
                return bytes(message)
        raise zlib.error(f"the compressed message has more than {MAX_GZIP_MEMBERS} members")

    def send(self, response: Message) -> None:
        """Queue a response."""
        if not self._has_started:
            self._has_started = True
            self._exchange.start(200, _HEAD)
        data = response.SerializeToString()
        self._exchange.write(len(data).to_bytes(PREFIX_BYTES) + data)

    async def send_long(self, response: LongResponse, lists: ListQueue) -> None:
        """Send a unary call's response as the client reads it."""
        self._has_started = True
        self._exchange.start(200, _HEAD)
        self._exchange.write(encoded_bytes(response).to_bytes(PREFIX_BYTES))
        await send_parts(self._exchange, lists, encoded_parts(response))

    def close(self, error: RpcError | None) -> None:
        """End the call with a status."""
        if self._has_started:
            self._exchange.end(_trailers(error))
        else:
            respond_with_status(self._exchange, error)


def respond_with_status(exchange: Exchange, error: RpcError | None) -> None:
    """Answer a call with only a status."""
    exchange.respond(200, (*_HEAD, *_trailers(error)))


def _trailers(error: RpcError | None) -> tuple[tuple[bytes, bytes], ...]:
    if error is None:
        return _OK
    message = quote(error.message, safe=_PRINTABLE).encode()
    status = (b"grpc-status", b"%d" % error.code), (b"grpc-message", message)
    return status + _ENCODINGS if error.code is Code.UNIMPLEMENTED else status
