"""HTTP/1.1 on `h11`: one exchange at a time, for JSON and the health routes."""

import asyncio
import re
import socket
import sys
from collections import deque
from http import HTTPStatus

import h11

from zraft.etcd.http.connection import FLUSH_BYTES, Application, Connection, Exchange, Headers
from zraft.etcd.rpc.limits import Limits, MemoryBudget

MAX_UNREAD_BYTES = 256 << 10  # of a body, or of pipelined requests

_ABSOLUTE = re.compile(rb"(?i)https?://([^/?]+)(.*)")


class Http1Connection(Connection):
    """A connection that speaks HTTP/1.1 or 1.0."""

    has_trailers = False

    def __init__(
        self,
        transport: asyncio.Transport,
        application: Application,
        limits: Limits,
        budget: MemoryBudget,
    ) -> None:
        super().__init__(transport, application, limits, budget)
        self.parser = h11.Connection(h11.SERVER, max_incomplete_event_size=limits.header_bytes)
        self._queue: deque[memoryview] = deque()
        self._is_ending = False  # the last response is queued
        self._exchange: _Exchange | None = None
        self._socket = transport.get_extra_info("socket")

    def exchanges(self) -> list[Exchange]:
        """Return the current exchange, if any."""
        return [] if self._exchange is None else [self._exchange]

    def on_data(self, data: bytes) -> None:
        """Take bytes from the client."""
        # Clients that send head and body apart would wait 40 ms for a delayed ACK in between.
        if sys.platform == "linux":
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)
        self.parser.receive_data(data)
        self._parse()

    def on_eof(self) -> None:
        """Answer the requests that have arrived whole, and then close."""
        self.has_eof = True
        if self._exchange is not None and self._exchange.may_wait:
            self.close()
        else:
            self._parse()

    def on_resumed(self) -> None:
        """Continue with a client that reads again."""
        super().on_resumed()
        self._flush()
        self._parse()

    def on_closed(self) -> None:
        """Cancel the exchange: its client is gone."""
        super().on_closed()
        self._queue.clear()

    def _on_quiet(self) -> None:
        """Close if idle. 408 tells a client whose request crosses it that it was not read."""
        if self._exchange is None and not (self.is_closed or self._is_ending):
            if self._queue:  # the last response is still on its way
                self._is_ending = True
            else:
                self._refuse(HTTPStatus.REQUEST_TIMEOUT)

    def _parse(self) -> None:
        try:
            while not (self.is_closed or self._is_ending or self.is_paused) and self._next_event():
                pass
        except h11.RemoteProtocolError as error:
            error.__traceback__ = None  # a cycle through it would keep this connection's buffers
            self._refuse(error.error_status_hint)
        self.adjust_reading()

    def _next_event(self) -> bool:
        """Handle one event of the parser; return whether another may follow."""
        event = self.parser.next_event()
        if isinstance(event, h11.Request):
            self.stop_timer()
            # h11 checks only a head that arrives in parts.
            head_bytes = len(event.target) + sum(len(n) + len(v) for n, v in event.headers)
            if head_bytes > self.limits.header_bytes:
                raise h11.RemoteProtocolError("the head is too large", error_status_hint=431)
            if event.method == b"CONNECT":  # any success would make h11 open a tunnel
                raise h11.RemoteProtocolError("this is no proxy", error_status_hint=501)
            path, headers = event.target, dict(event.headers)
            if absolute := _ABSOLUTE.fullmatch(path):  # it replaces `Host` (RFC 9112 §3.2.2)
                headers[b"host"], path = absolute.groups()
            self._exchange = _Exchange(self, event.method, path, headers)
            if self.parser.they_are_waiting_for_100_continue:
                self.send(h11.InformationalResponse(status_code=100, headers=[]))
            self.serve(self._exchange)
        elif isinstance(event, h11.Data):
            if self._exchange is not None:  # else it was answered early, and the rest is dropped
                self.unread_bytes += len(event.data)
                self._exchange.feed(bytes(event.data))
        elif isinstance(event, h11.EndOfMessage):
            if self._exchange is None:
                self.stop_timer()
                self._next_cycle()
            else:
                self._exchange.feed(b"", is_last=True)
        else:
            self._on_starved()
            return False
        return True

    def _on_starved(self) -> None:
        """Handle that the parser needs more bytes, or the end of the response."""
        is_in_body = self.parser.their_state is h11.SEND_BODY
        if self._exchange is not None:
            if self.has_eof and is_in_body:
                self.close()
        elif self.has_eof:
            self._is_ending = True
            self._flush()
        elif is_in_body or self.parser.trailing_data[0]:
            self.start_timer()

    def adjust_reading(self) -> None:
        """Read from the socket only while little waits to be handled."""
        if self.is_closed:
            return
        is_pipelining = self._exchange is not None and self._exchange.is_complete
        unread_bytes = len(self.parser.trailing_data[0]) if is_pipelining else self.unread_bytes
        if self.is_paused or self._is_ending or self.has_eof or unread_bytes > MAX_UNREAD_BYTES:
            self.transport.pause_reading()
        else:
            self.transport.resume_reading()

    def _refuse(self, status: int) -> None:
        """Answer a malformed request if no response has begun, and close."""
        if self.parser.our_state in {h11.IDLE, h11.SEND_RESPONSE}:
            headers = [(b"content-length", b"0"), (b"connection", b"close")]
            self.send(_response(status, headers), h11.EndOfMessage())
        self.close()

    def send(self, *events: h11.Event) -> None:
        """Write parts of a response to the socket."""
        if not self.is_closed:
            data = b"".join(self.parser.send(event) or b"" for event in events)
            self._queue.append(memoryview(data))
            self.queued_bytes += len(data)
            self._flush()

    def _flush(self) -> None:
        """Write in slices, because TLS does not report what it has passed on to the socket."""
        queue = self._queue
        while queue and not self.is_paused and not self.transport.is_closing():
            data = queue.popleft()
            if len(data) > FLUSH_BYTES:
                queue.appendleft(data[FLUSH_BYTES:])
            part = bytes(data[:FLUSH_BYTES])
            self.queued_bytes -= len(part)
            self.transport.write(part)
        self.count_backlog()
        if self._is_ending and not queue and not self.is_closed:
            self.close()

    def on_response_ended(self) -> None:
        """Prepare for the next request."""
        self._exchange, self.unread_bytes = None, 0
        self.count_backlog()
        if self.parser.their_state is not h11.SEND_BODY:
            self._next_cycle()
        self._parse()

    def _next_cycle(self) -> None:
        is_reusable = self.parser.our_state is h11.DONE and self.parser.their_state is h11.DONE
        if is_reusable:
            if self.is_draining:  # the response began too early to announce the end
                self.start_draining()
            self.parser.start_next_cycle()
        else:
            self._is_ending = True
            self._flush()


class _Exchange(Exchange):
    connection: Http1Connection

    def _on_read(self, size_bytes: int) -> None:
        self.connection.unread_bytes -= size_bytes
        self.connection.adjust_reading()

    def start(self, status: int, headers: Headers) -> None:
        self.connection.send(self._head(status, headers))

    def write(self, data: bytes) -> None:
        self.connection.send(h11.Data(data))

    def end(self, trailers: Headers = ()) -> None:
        self.connection.send(h11.EndOfMessage())
        self.connection.on_response_ended()

    def respond(self, status: int, headers: Headers, body: bytes = b"") -> None:
        head = self._head(status, [*headers, (b"content-length", b"%d" % len(body))])
        data = h11.Data(b"" if self.method == b"HEAD" else body)
        self.connection.send(head, data, h11.EndOfMessage())
        self.connection.on_response_ended()

    def _head(self, status: int, headers: Headers) -> h11.Response:
        is_last = self.connection.is_draining
        return _response(status, [*headers, (b"connection", b"close")] if is_last else headers)


def _response(status: int, headers: Headers) -> h11.Response:
    return h11.Response(status_code=status, reason=HTTPStatus(status).phrase, headers=[*headers])
