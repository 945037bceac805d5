"""A client of etcd's API for load processes. It repeats nothing, and raises zraft's errors.

What matters to a history is whether a failed write may have been applied. It certainly was not if
no connection could be made, or if the gateway refused it, as with `no leader`. After `request timed
out`, a lost connection or any answer that is not known here, the outcome is unknown.
"""

import asyncio
import base64
from collections.abc import AsyncGenerator, Mapping
from contextlib import closing
from urllib.parse import urlsplit

import msgspec

from zraft.errors import InvalidCommand, OutcomeUnknown, RequestError, Unavailable
from zraft.testing.live.loads.etcd_connections import (
    GRPC_METHODS,
    LOST,
    Connection,
    GrpcConnection,
    Json,
    JsonConnection,
)

TIMEOUT_FACTOR = 1.5  # of the timeout that the gateway is told, so that its own verdict can arrive

_NOT_AVAILABLE = {"etcdserver: no leader", "etcdserver: not capable"}
_RESOURCE_EXHAUSTED = 8
_REFUSALS = {3, 5, 9, 11}  # gRPC's InvalidArgument, NotFound, FailedPrecondition and OutOfRange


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


class EtcdClient:
    """One call at a time. It stays with one gateway, and moves to the next after a failure."""

    def __init__(self, urls: Mapping[str, str], number: int, timeout_ms: int) -> None:
        """`urls` has each node's gateway. `number` chooses the first; if odd, also gRPC."""
        self._urls = urls
        self._names = [*urls]
        self._position = number
        self._speaks_grpc = number % 2 == 1
        self._timeout_ms = timeout_ms
        self._idle: dict[tuple[str, type[Connection]], Connection] = {}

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
        kind = GrpcConnection if self._speaks_grpc and path in GRPC_METHODS else JsonConnection
        connection = await self._reuse(node, kind)
        try:
            async with asyncio.timeout(TIMEOUT_FACTOR * self._timeout_ms / 1000):
                document = await connection.call(path, request, self._timeout_ms)
        except LOST as error:
            connection.close()
            raise self._leave(node, _lost(error)) from None
        return self._unwrap(node, document)

    async def stream(self, path: str, requests: list[Json], node: str) -> AsyncGenerator[Json]:
        """Yield the responses of a stream; RequestError when it ends, or is silent for too long."""
        with closing(await self._connect(node, JsonConnection)) as connection:
            connection.post(path, requests)
            rest = b""
            while True:
                try:
                    async with asyncio.timeout(self._timeout_ms / 1000):
                        part = await connection.read()
                except LOST as error:
                    raise self._leave(node, _lost(error)) from None
                if not part:
                    raise self._leave(node, OutcomeUnknown("the stream ended"))
                *lines, rest = (rest + part).split(b"\n")
                for line in lines:
                    yield self._unwrap(node, msgspec.json.decode(line))

    def close(self) -> None:
        """Close its connections."""
        for connection in self._idle.values():
            connection.close()

    async def _reuse(self, node: str, kind: type[Connection]) -> Connection:
        if (connection := self._idle.get((node, kind))) is not None:
            if connection.is_usable:
                return connection
            connection.close()
        connection = self._idle[node, kind] = await self._connect(node, kind)
        return connection

    async def _connect[Kind: Connection](self, node: str, kind: type[Kind]) -> Kind:
        url = urlsplit(self._urls[node])
        try:
            async with asyncio.timeout(self._timeout_ms / 1000):
                return kind(url.netloc, *await asyncio.open_connection(url.hostname, url.port))
        except OSError:
            raise self._leave(node, Unavailable("no connection")) from None

    def _unwrap(self, node: str, document: Json) -> Json:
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
