"""HTTP/2 for requests that need no stream object: they arrive whole, and are answered whole.

The head of such a request is held until its body follows in the same read from the socket. Then a
`Shortcut` may take it, and the connection keeps only its id. As soon as anything else concerns the
request, such as a reset or a closed window, it gets its stream object after all. So all rules of
the protocol stay in `http2`.
"""

import asyncio
from collections.abc import Container
from typing import NamedTuple, Protocol

from zraft.etcd.http import fields
from zraft.etcd.http.connection import Application, Cancellable, Exchange, Headers
from zraft.etcd.http.frames import (
    DATA,
    END_HEADERS,
    END_STREAM,
    HEADER,
    HEADERS,
    MAX_PAYLOAD_BYTES,
)
from zraft.etcd.http.http2 import Http2Connection, Http2Stream
from zraft.etcd.rpc.limits import Limits, MemoryBudget

_pack = HEADER.pack


class Envelope(NamedTuple):
    """The header blocks before and after a body. Each must fit into one frame."""

    head: bytes
    trailers: bytes

    @classmethod
    def of(cls, headers: Headers, trailers: Headers) -> Envelope:
        """Return the blocks of a response with status 200."""
        return cls(fields.encode(tuple(headers), 200), fields.encode(tuple(trailers)))


class Shortcut(Protocol):
    """Serves some requests in place of the application."""

    @property
    def paths(self) -> Container[bytes | None]:
        """Of the requests that are worth an offer."""
        ...

    def offer(
        self,
        connection: ShortcutConnection,
        stream_id: int,
        headers: dict[bytes, bytes],
        body: bytes,
    ) -> Cancellable | None:
        """Begin to serve a request, or return None. It must not be answered in this call."""
        ...

    def end_offers(self) -> None:
        """Note that the connection has handled all that it has read."""
        ...


class ShortcutConnection(Http2Connection):
    """A connection that offers whole requests to a shortcut, and the others to the application."""

    def __init__(
        self,
        transport: asyncio.Transport,
        application: Application,
        limits: Limits,
        budget: MemoryBudget,
        shortcut: Shortcut,
    ) -> None:
        super().__init__(transport, application, limits, budget)
        self._shortcut = shortcut
        # An open request is in one of these two, or has a stream.
        self._held: dict[int, dict[bytes, bytes]] = {}
        self._taken: dict[int, Cancellable] = {}
        self._unoffered: list[Http2Stream] = []  # like those held, only until the read is handled

    def _count_open(self) -> int:
        return len(self._streams) + len(self._held) + len(self._taken)

    def exchanges(self) -> list[Exchange]:
        """Return the open requests, as streams."""
        for stream_id in [*self._held, *self._taken]:
            self._find(stream_id)
        return super().exchanges()

    def _find(self, stream_id: int) -> Http2Stream | None:
        if (headers := self._held.pop(stream_id, None)) is not None:
            self._unoffered.append(self._add(0, stream_id, headers))
        elif (call := self._taken.pop(stream_id, None)) is not None:
            self._add(END_STREAM, stream_id, {b":method": b"POST"}).task = call
        return super()._find(stream_id)

    # Receiving

    def on_data(self, data: bytes) -> None:
        """Take bytes from the client."""
        super().on_data(data)
        if self._held or self._unoffered:
            for stream_id in [*self._held]:
                self._find(stream_id)
            streams, self._unoffered = self._unoffered, []
            for stream in streams:
                if not stream.is_closed:
                    self._offer_stream(stream)
        self._shortcut.end_offers()

    def _on_request(self, flags: int, stream_id: int, headers: dict[bytes, bytes]) -> None:
        if (
            not flags & END_STREAM
            and headers.get(b":path") in self._shortcut.paths
            and self._count_open() < self.limits.streams
        ):
            self._held[stream_id] = headers
        else:
            super()._on_request(flags, stream_id, headers)

    def _on_body(self, flags: int, stream_id: int, payload: bytes) -> None:
        headers, size_bytes = self._held.get(stream_id), len(payload)
        if headers is not None and flags == END_STREAM:
            length = headers.get(b"content-length")
            del self._held[stream_id]
            if (length is None or length == b"%d" % size_bytes) and (
                call := self._shortcut.offer(self, stream_id, headers, payload)
            ):
                self._taken[stream_id] = call
                self._window.take(size_bytes)
                if update := self._window.give_back(size_bytes):
                    self._output.append(update)
                return
            super()._on_request(0, stream_id, headers)
        super()._on_body(flags, stream_id, payload)

    def _offer_stream(self, stream: Http2Stream) -> None:
        """Serve a request whose body did not come as one plain frame."""
        if stream.is_complete:
            body = bytes(stream.unread)
            if call := self._shortcut.offer(self, stream.stream_id, stream.headers, body):
                stream.task, stream.headers = call, {}
                stream.unread.clear()
                self.acknowledge(stream, len(body))
                return
        self.serve(stream)

    # Answering a request that the shortcut has taken, and that was not cancelled

    def answer(self, stream_id: int, envelope: Envelope, body: bytes) -> None:
        """Send a whole response."""
        size_bytes, (head, trailers) = len(body), envelope
        if (
            size_bytes <= MAX_PAYLOAD_BYTES
            and size_bytes <= self._send_window_bytes
            and size_bytes <= self._initial_send_window_bytes
            and not (self.is_paused or self.is_draining or self._first_block_prefix)
            and stream_id in self._taken
        ):
            del self._taken[stream_id]
            self._send_window_bytes -= size_bytes
            self._output += (
                _pack(len(head) << 8 | HEADERS, END_HEADERS, stream_id),
                head,
                _pack(size_bytes << 8 | DATA, 0, stream_id),
                body,
                _pack(len(trailers) << 8 | HEADERS, END_HEADERS | END_STREAM, stream_id),
                trailers,
            )
            if self._flush_handle is None:
                if self._taken or self._sending:
                    self._flush_soon()
                else:  # no other response could share the write
                    self._flush()
        else:
            stream = self.hand_back(stream_id)
            stream.is_answered, stream.head, stream.trailers = True, head, trailers
            stream.write(body)

    def hand_back(self, stream_id: int) -> Http2Stream:
        """Return the stream of a request, to send any response on it."""
        stream = self._find(stream_id)
        assert stream is not None, "or the request would have been cancelled"
        stream.task = None
        return stream
