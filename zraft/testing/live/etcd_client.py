"""A client of etcd's JSON API for load processes. It repeats nothing, and raises zraft's errors.

What matters to a history is whether a failed write may have been applied. It certainly was not if
no connection could be made, or if the gateway refused it, as with `no leader`. After `request timed
out`, a lost connection or any answer that is not known here, the outcome is unknown.
"""

from __future__ import annotations

import asyncio
import base64
from collections.abc import AsyncGenerator, Mapping
from contextlib import closing
from typing import Any
from urllib.parse import urlsplit

import h11
import msgspec

from zraft.errors import InvalidCommand, OutcomeUnknown, RequestError, Unavailable

Json = dict[str, Any]

READ_BYTES = 1 << 16
TIMEOUT_FACTOR = (
    1.5  # times the timeout that the gateway is told, so that its own verdict can arrive
)

_NOT_AVAILABLE = {"etcdserver: no leader", "etcdserver: not capable"}
_RESOURCE_EXHAUSTED = 8
_REFUSALS = {3, 5, 9, 11}  # gRPC's InvalidArgument, NotFound, FailedPrecondition and OutOfRange
_LOST = (OSError, h11.RemoteProtocolError)  # TimeoutError is an OSError


def to_base64(text: str) -> str:
    """Return a key or value as the API takes it."""
    return base64.b64encode(text.encode()).decode()


def from_base64(data: str) -> str:
    """Return a key or value of a response."""
    return base64.b64decode(data).decode()


def error_of(failure: Json) -> RequestError:
    """Return the error for a failed call, or for the failure that ends a stream."""
    code, message = failure.get("code", failure.get("grpc_code")), failure["message"]
    if message in _NOT_AVAILABLE or code == _RESOURCE_EXHAUSTED:
        return Unavailable(message)
    return InvalidCommand(message) if code in _REFUSALS else OutcomeUnknown(message)


class _Connection:
    """One HTTP/1.1 connection."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer
        self._http = h11.Connection(h11.CLIENT)

    @property
    def is_usable(self) -> bool:
        is_open = not self._reader.at_eof() and not self._writer.is_closing()
        return is_open and self._http.our_state is h11.IDLE

    def post(self, path: str, headers: list[tuple[str, str]], body: bytes) -> None:
        headers = [*headers, ("content-length", str(len(body)))]
        request = h11.Request(method="POST", target=f"/v3/{path}", headers=headers)
        events = (request, h11.Data(body), h11.EndOfMessage())
        self._writer.write(b"".join(self._http.send(event) or b"" for event in events))

    async def read(self) -> bytes:
        """Return the next part of the response's body; nothing at its end."""
        while not isinstance(event := self._http.next_event(), h11.EndOfMessage):
            if event is h11.NEED_DATA:
                self._http.receive_data(await self._reader.read(READ_BYTES))
            elif isinstance(event, h11.Data) and event.data:
                return bytes(event.data)
        if self._http.our_state is self._http.their_state is h11.DONE:
            self._http.start_next_cycle()
        return b""

    def close(self) -> None:
        self._writer.close()


class EtcdClient:
    """One call at a time. It stays with one gateway, and moves to the next after a failure."""

    def __init__(self, urls: Mapping[str, str], first: int, timeout_ms: int) -> None:
        """`urls` has each node's gateway; `first` chooses among them."""
        self._urls = urls
        self._names = [*urls]
        self._position = first
        self._timeout_ms = timeout_ms
        self._idle: dict[str, _Connection] = {}

    @property
    def node(self) -> str:
        """The node whose gateway it uses, unless a call names another."""
        return self._names[self._position % len(self._names)]

    async def call(self, path: str, request: Json, node: str | None = None) -> Json:
        """Return the response to a request, or the first one of a stream.

        Raises:
            RequestError: it failed; `maybe_applied` tells how.
        """
        node = node or self.node
        connection = await self._connect(node)
        self._idle[node] = connection  # `_connect` drops it if this call breaks it
        headers = [self._host(node), ("grpc-timeout", f"{self._timeout_ms}m")]
        connection.post(path, headers, msgspec.json.encode(request))
        body = b""
        try:
            async with asyncio.timeout(TIMEOUT_FACTOR * self._timeout_ms / 1000):
                while part := await connection.read():
                    body += part
        except _LOST as error:
            connection.close()
            raise self._leave(node, _lost(error)) from None
        return self._unwrap(node, body)

    async def stream(self, path: str, requests: list[Json], node: str) -> AsyncGenerator[Json]:
        """Yield the responses of a stream; RequestError when it ends, or is silent for too long."""
        with closing(await self._connect(node)) as connection:
            connection.post(path, [self._host(node)], b"".join(map(msgspec.json.encode, requests)))
            rest = b""
            while True:
                try:
                    async with asyncio.timeout(self._timeout_ms / 1000):
                        part = await connection.read()
                except _LOST as error:
                    raise self._leave(node, _lost(error)) from None
                if not part:
                    raise self._leave(node, OutcomeUnknown("the stream ended"))
                *lines, rest = (rest + part).split(b"\n")
                for line in lines:
                    yield self._unwrap(node, line)

    def close(self) -> None:
        """Close its connections."""
        for connection in self._idle.values():
            connection.close()

    def _host(self, node: str) -> tuple[str, str]:
        return "host", urlsplit(self._urls[node]).netloc

    async def _connect(self, node: str) -> _Connection:
        if (connection := self._idle.pop(node, None)) is not None:
            if connection.is_usable:
                return connection
            connection.close()
        url = urlsplit(self._urls[node])
        try:
            async with asyncio.timeout(self._timeout_ms / 1000):
                return _Connection(*await asyncio.open_connection(url.hostname, url.port))
        except OSError:
            raise self._leave(node, Unavailable("no connection")) from None

    def _unwrap(self, node: str, body: bytes) -> Json:
        document: Json = msgspec.json.decode(body)
        if "header" in document or "result" in document:
            response: Json = document.get("result", document)
            return response
        in_stream = isinstance(document["error"], dict)
        raise self._leave(node, error_of(document["error"] if in_stream else document))

    def _leave(self, node: str, error: RequestError) -> RequestError:
        """Move on from a gateway that could not serve; return the error."""
        if node == self.node and not isinstance(error, InvalidCommand):
            self._position += 1
        return error


def _lost(error: Exception) -> OutcomeUnknown:
    return OutcomeUnknown("no answer" if isinstance(error, TimeoutError) else "connection lost")
