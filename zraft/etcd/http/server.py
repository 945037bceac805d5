"""The listener: accepts connections, and tells HTTP/2 from HTTP/1.1 by their first bytes."""

import asyncio
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
from itertools import chain
from typing import cast

from zraft import clock
from zraft.etcd.http.connection import QUIET_S, Application, Connection
from zraft.etcd.http.http1 import Http1Connection
from zraft.etcd.http.http2 import Http2Connection
from zraft.etcd.http.shortcut import Shortcut, ShortcutConnection
from zraft.etcd.rpc.limits import STALLED_MS, Limits, MemoryBudget

KEEPALIVE_IDLE_S = 60
ACCEPT_RETRY_S = 0.1
DRAIN_POLL_S = 0.01
HTTP2_START = b"PRI "

Tls = Callable[[socket.socket], ssl.SSLContext]
"""Returns the settings for a connection that was just accepted."""


class HttpServer:
    """Serves one application over both versions of HTTP, on one port.

    It accepts connections itself, because asyncio's server hides those that are in a TLS handshake.
    """

    def __init__(
        self,
        application: Application,
        limits: Limits,
        budget: MemoryBudget,
        is_trusted: Callable[[Connection | None], bool],
        shortcut: Shortcut | None = None,
    ) -> None:
        """At the limit of connections, a silent one makes room, or else the oldest untrusted one.

        `is_trusted` gets None for a client that has not begun to speak HTTP.
        """
        self.application = application
        self.shortcut = shortcut
        self.limits = limits
        self.budget = budget
        self.clients: dict[_Client, None] = {}  # the oldest first
        self._is_trusted = is_trusted
        self._accepting: asyncio.Task[None] | None = None
        self.is_draining = False
        self._may_accept = asyncio.Event()

    def start(self, listener: socket.socket, tls: Tls | None = None) -> None:
        """Begin to accept connections on a socket that listens."""
        # Connections inherit these. Keepalives free the slots of clients whose machine is gone.
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        if idle := getattr(socket, "TCP_KEEPIDLE", 0) or getattr(socket, "TCP_KEEPALIVE", 0):
            listener.setsockopt(socket.IPPROTO_TCP, idle, KEEPALIVE_IDLE_S)
        listener.setblocking(False)
        listener.listen(self.limits.connections)
        self._accepting = asyncio.create_task(self._accept(listener, tls))

    def close(self) -> None:
        """Stop accepting, and close every connection."""
        if self._accepting is not None:
            self._accepting.cancel()
        for client in [*self.clients]:
            client.abort()

    def start_draining(self) -> None:
        """Close the port, and tell every client to go elsewhere. Their requests are answered."""
        self.is_draining = True
        self._may_accept.set()
        for client in [*self.clients]:
            client.start_draining()

    async def wait_drained(self) -> None:
        """Wait until the port and all connections are closed."""
        assert self._accepting is not None, "it has started"
        await self._accepting
        while not all(one.connection and one.connection.is_finished for one in self.clients):  # noqa: ASYNC110
            await asyncio.sleep(DRAIN_POLL_S)

    def serves_a_client(self) -> bool:
        """Return whether a client is connected that has begun to speak HTTP."""
        return any(client.connection for client in self.clients)

    def connection_for(self, transport: asyncio.Transport, first: bytes) -> Connection:
        """Return a connection that speaks the version of HTTP with which a client has begun."""
        parts = transport, self.application, self.limits, self.budget
        if not first.startswith(HTTP2_START):
            return Http1Connection(*parts)
        if self.shortcut is None:
            return Http2Connection(*parts)
        return ShortcutConnection(*parts, self.shortcut)

    async def _accept(self, listener: socket.socket, tls: Tls | None) -> None:
        while True:
            try:
                accepted, _ = listener.accept()
            except BlockingIOError:
                if self.is_draining:  # only now, because closing resets the connections that wait
                    listener.close()
                    return
                await self._until_readable(listener)
                continue
            except OSError:  # no descriptor is free, or the client has given up
                await asyncio.sleep(ACCEPT_RETRY_S)
                continue
            if self._make_room():
                self.clients[_Client(self, accepted, tls)] = None
            else:
                accepted.close()
            if not self.is_draining:
                await asyncio.sleep(0)

    async def _until_readable(self, listener: socket.socket) -> None:
        loop, descriptor = asyncio.get_running_loop(), listener.fileno()
        self._may_accept.clear()
        loop.add_reader(descriptor, self._may_accept.set)
        try:
            await self._may_accept.wait()
        finally:
            loop.remove_reader(descriptor)

    def _make_room(self) -> bool:
        """Return whether another connection fits, after closing another if needed."""
        if len(self.clients) < self.limits.connections:
            return True
        since_ms = clock.now_ms() - STALLED_MS
        silent = (one for one in self.clients if one.is_silent_since(since_ms))
        strangers = (one for one in self.clients if not self._is_trusted(one.connection))
        if (evicted := next(chain(silent, strangers), None)) is not None:
            evicted.abort()
        return evicted is not None


class _Client(asyncio.Protocol):
    """Waits for the first bytes of a connection, then passes everything on to its `Connection`."""

    def __init__(self, server: HttpServer, accepted: socket.socket, tls: Tls | None) -> None:
        self.connection: Connection | None = None
        self._server = server
        self._socket = accepted
        self._transport: asyncio.Transport | None = None  # during the handshake
        self._first = b""
        self._accepted_ms = clock.now_ms()
        loop, wait_s = asyncio.get_running_loop(), server.limits.handshake_ms / 1000
        self._timer = loop.call_later(wait_s, self.abort)
        self._handshake = loop.create_task(self._shake_hands(tls, wait_s))
        if server.is_draining:
            self.start_draining()

    def start_draining(self) -> None:
        """Close the connection once its requests are answered, or if it stays silent."""
        if self.connection is None:
            self._timer.cancel()
            self._timer = asyncio.get_running_loop().call_later(QUIET_S, self.abort)
        elif not self.connection.is_closed:
            self.connection.start_draining()

    async def _shake_hands(self, tls: Tls | None, wait_s: float) -> None:
        context, timeout_s = (None, None) if tls is None else (tls(self._socket), wait_s)
        try:
            await asyncio.get_running_loop().connect_accepted_socket(
                lambda: self, self._socket, ssl=context, ssl_handshake_timeout=timeout_s
            )
        except OSError as error:
            # Its frames hold it, and 256 KiB of asyncio. An idle gateway rarely collects cycles.
            error.__traceback__ = None
            self._leave()

    def is_silent_since(self, time_ms: int) -> bool:
        """Return whether it has no request open, and has owed a handshake or a head since then."""
        if self.connection is None:
            return self._accepted_ms <= time_ms
        since_ms = self.connection.awaited_since_ms
        return since_ms is not None and since_ms <= time_ms and not self.connection.exchanges()

    def abort(self) -> None:
        """Close the connection, and give up its place at once."""
        self._leave()
        if self._transport is not None:
            self._transport.abort()
        else:
            with suppress(OSError):  # it is closed already
                self._socket.shutdown(socket.SHUT_RDWR)  # the handshake fails, and closes it

    def _leave(self) -> None:
        self._timer.cancel()
        self._server.clients.pop(self, None)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        if self.connection is None:
            data = self._first = self._first + data
            if len(data) < len(HTTP2_START):
                return
            self._first = b""
            self._timer.cancel()
            assert self._transport is not None
            self.connection = self._server.connection_for(self._transport, data)
            if self._server.is_draining:
                self.start_draining()
        if not self.connection.is_closed:
            self.connection.on_data(data)

    def eof_received(self) -> bool:
        """Return whether the socket stays open for responses. asyncio's TLS cannot do that."""
        if self.connection is None or self.connection.is_closed or self.connection.is_encrypted:
            return False
        self.connection.on_eof()
        return True

    def pause_writing(self) -> None:
        if self.connection is not None and not self.connection.is_closed:
            self.connection.on_paused()

    def resume_writing(self) -> None:
        if self.connection is not None and not self.connection.is_closed:
            self.connection.on_resumed()

    def connection_lost(self, exc: Exception | None) -> None:
        self._leave()
        if self.connection is not None:
            self.connection.on_closed()
