"""HTTP/1.1 on `h11`: one exchange at a time, for JSON and the health routes."""

from __future__ import annotations

import asyncio
import socket
from http import HTTPStatus

import h11

from zraft.etcd.http.connection import Application, Connection, Exchange, Headers
from zraft.etcd.limits import Limits, MemoryBudget

MAX_UNREAD_BYTES = 256 << 10  # of a body, or of pipelined requests


class Http1Connection(Connection):
    """A connection that speaks HTTP/1.1 or 1.0."""

    def __init__(
        self,
        transport: asyncio.Transport,
        application: Application,
        limits: Limits,
        budget: MemoryBudget,
    ) -> None:
        super().__init__(transport, application, limits, budget)
        self.parser = h11.Connection(h11.SERVER, max_incomplete_event_size=limits.header_bytes)
        self.unread_bytes = 0
        self._exchange: _Exchange | None = None
        self._head_timer: asyncio.TimerHandle | None = None
        self._socket = transport.get_extra_info("socket")

    def exchanges(self) -> list[Exchange]:
        """Return the current exchange, if any."""
        return [] if self._exchange is None else [self._exchange]

    def on_data(self, data: bytes) -> None:
        """Take bytes from the client."""
        # Clients that send head and body apart would wait 40 ms for a delayed ACK in between.
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)
        self.parser.receive_data(data)
        self._parse()

    def on_resumed(self) -> None:
        """Continue with a client that reads again."""
        super().on_resumed()
        self.count_backlog()
        self._parse()

    def on_closed(self) -> None:
        """Cancel the exchange: its client is gone."""
        super().on_closed()
        self._stop_head_timer()

    def _parse(self) -> None:
        try:
            while not self.transport.is_closing() and not self.is_paused and self._next_event():
                pass
        except h11.RemoteProtocolError as error:
            self._refuse(error.error_status_hint)
        self.adjust_reading()

    def _next_event(self) -> bool:
        """Handle one event of the parser; return whether another may follow."""
        event = self.parser.next_event()
        if isinstance(event, h11.Request):
            self._stop_head_timer()
            self._exchange = _Exchange(self, event.method, event.target, dict(event.headers))
            if self.parser.they_are_waiting_for_100_continue:
                self.send(h11.InformationalResponse(status_code=100, headers=[]))
            self.serve(self._exchange)
        elif isinstance(event, h11.Data):
            if self._exchange is not None:  # else it was answered early, and the rest is dropped
                self.unread_bytes += len(event.data)
                self._exchange.feed(bytes(event.data))
        elif isinstance(event, h11.EndOfMessage):
            if self._exchange is None:
                self._next_cycle()
            else:
                self._exchange.feed(b"", is_last=True)
        else:
            if self._exchange is None and not self._head_timer and self.parser.trailing_data[0]:
                self._head_timer = self.loop.call_later(self.limits.handshake_ms / 1000, self.abort)
            return False
        return True

    def _stop_head_timer(self) -> None:
        if self._head_timer is not None:
            self._head_timer.cancel()
            self._head_timer = None

    def adjust_reading(self) -> None:
        """Read from the socket only while little waits to be handled."""
        is_pipelining = self._exchange is not None and self._exchange.is_complete
        unread_bytes = len(self.parser.trailing_data[0]) if is_pipelining else self.unread_bytes
        if self.is_paused or unread_bytes > MAX_UNREAD_BYTES:
            self.transport.pause_reading()
        else:
            self.transport.resume_reading()

    def _refuse(self, status: int) -> None:
        """Answer a malformed request if no response has begun, and close."""
        if self.parser.our_state in {h11.IDLE, h11.SEND_RESPONSE}:
            headers = [(b"content-length", b"0"), (b"connection", b"close")]
            self.send(_response(status, headers), h11.EndOfMessage())
        self.transport.close()
        self.on_closed()

    def send(self, *events: h11.Event) -> None:
        """Write parts of a response to the socket."""
        if not self.transport.is_closing():
            self.transport.write(b"".join(self.parser.send(event) or b"" for event in events))
            self.count_backlog()

    def on_response_ended(self) -> None:
        """Prepare for the next request."""
        self._exchange, self.unread_bytes = None, 0
        if self.parser.their_state is not h11.SEND_BODY:
            self._next_cycle()
        self._parse()

    def _next_cycle(self) -> None:
        if self.parser.our_state is h11.DONE and self.parser.their_state is h11.DONE:
            self.parser.start_next_cycle()
        else:
            self.transport.close()


class _Exchange(Exchange):
    connection: Http1Connection

    def _on_read(self, size_bytes: int) -> None:
        self.connection.unread_bytes -= size_bytes
        self.connection.adjust_reading()

    def start(self, status: int, headers: Headers) -> None:
        self.connection.send(_response(status, headers))

    def write(self, data: bytes) -> None:
        self.connection.send(h11.Data(data))

    def end(self, trailers: Headers = ()) -> None:
        self.connection.send(h11.EndOfMessage())
        self.connection.on_response_ended()

    def respond(self, status: int, headers: Headers, body: bytes = b"") -> None:
        head = _response(status, [*headers, (b"content-length", b"%d" % len(body))])
        data = h11.Data(b"" if self.method == b"HEAD" else body)
        self.connection.send(head, data, h11.EndOfMessage())
        self.connection.on_response_ended()


def _response(status: int, headers: Headers) -> h11.Response:
    return h11.Response(status_code=status, reason=HTTPStatus(status).phrase, headers=[*headers])
