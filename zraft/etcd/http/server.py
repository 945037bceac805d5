"""The listener: accepts connections, and tells HTTP/2 from HTTP/1.1 by their first bytes."""

from __future__ import annotations

import asyncio
import socket
import ssl
from typing import cast

from zraft.etcd.http.connection import Application, Connection
from zraft.etcd.http.http1 import Http1Connection
from zraft.etcd.http.http2 import Http2Connection
from zraft.etcd.limits import Limits, MemoryBudget

KEEPALIVE_IDLE_S = 60
PREFACE = b"PRI "


class HttpServer:
    """Serves one application over both versions of HTTP, on one port."""

    def __init__(self, application: Application, limits: Limits, budget: MemoryBudget) -> None:
        self.application = application
        self.limits = limits
        self.budget = budget
        self.transports: set[asyncio.Transport] = set()
        self._server: asyncio.Server | None = None

    async def start(self, listener: socket.socket, tls: ssl.SSLContext | None = None) -> None:
        """Begin to accept connections on a socket that listens."""
        loop = asyncio.get_running_loop()
        # Connections inherit these. Keepalives free the slots of clients whose machine is gone.
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, KEEPALIVE_IDLE_S)
        self._server = await loop.create_server(
            lambda: _Protocol(self),
            sock=listener,
            backlog=self.limits.connections,
            ssl=tls,
            ssl_handshake_timeout=None if tls is None else self.limits.handshake_ms / 1000,
        )

    def close(self) -> None:
        """Close the port and every connection."""
        if self._server is not None:
            self._server.close()
        for transport in [*self.transports]:
            transport.abort()


class _Protocol(asyncio.Protocol):
    """Waits for the first bytes of a connection, then passes everything on to its `Connection`."""

    _transport: asyncio.Transport
    _timer: asyncio.TimerHandle

    def __init__(self, server: HttpServer) -> None:
        self._server = server
        self._first = b""
        self._connection: Connection | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        server = self._server
        self._transport = cast("asyncio.Transport", transport)
        wait_s = server.limits.handshake_ms / 1000
        self._timer = asyncio.get_running_loop().call_later(wait_s, self._transport.abort)
        if len(server.transports) >= server.limits.connections:
            self._transport.abort()
        else:
            server.transports.add(self._transport)

    def data_received(self, data: bytes) -> None:
        if self._connection is None:
            data = self._first = self._first + data
            if len(data) < len(PREFACE):
                return
            self._first = b""
            self._timer.cancel()
            server = self._server
            kind = Http2Connection if data.startswith(PREFACE) else Http1Connection
            self._connection = kind(
                self._transport, server.application, server.limits, server.budget
            )
        if not self._connection.is_closed:
            self._connection.on_data(data)

    def pause_writing(self) -> None:
        if self._connection is not None and not self._connection.is_closed:
            self._connection.on_paused()

    def resume_writing(self) -> None:
        if self._connection is not None and not self._connection.is_closed:
            self._connection.on_resumed()

    def connection_lost(self, exc: Exception | None) -> None:
        self._timer.cancel()
        self._server.transports.discard(self._transport)
        if self._connection is not None:
            self._connection.on_closed()
