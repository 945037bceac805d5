"""HTTP/2 on `h2`: many exchanges at a time, each with its own flow-control window.

gRPC clients silently repeat a call that got REFUSED_STREAM, or that a GOAWAY leaves out. Neither
may happen to a call that has begun, or a write could be applied twice. So this module never sends
REFUSED_STREAM, and every GOAWAY is `h2`'s own, which names the highest stream that it has seen.
"""

from __future__ import annotations

import asyncio
from collections import deque

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.exceptions import ProtocolError, StreamClosedError
from h2.settings import SettingCodes, Settings

from zraft.etcd.http.connection import (
    CONGESTED_BYTES,
    FLUSH_BYTES,
    Application,
    Connection,
    Exchange,
    Headers,
)
from zraft.etcd.limits import Limits, MemoryBudget, RateCounter

PREFACE = b"PRI "
STREAM_WINDOW_BYTES = 256 << 10
CONNECTION_WINDOW_BYTES = 4 << 20

# Requests are not validated, because etcd's Go clients send an invalid `:authority`.
_CONFIGURATION = H2Configuration(
    client_side=False,
    validate_inbound_headers=False,
    normalize_inbound_headers=False,
    validate_outbound_headers=False,
    normalize_outbound_headers=False,
)


class Http2Connection(Connection):
    """A connection that speaks HTTP/2. What one turn of the loop writes leaves together."""

    has_trailers = True

    def __init__(
        self,
        transport: asyncio.Transport,
        application: Application,
        limits: Limits,
        budget: MemoryBudget,
    ) -> None:
        super().__init__(transport, application, limits, budget)
        self.h2 = H2Connection(_CONFIGURATION)
        self._streams: dict[int, _Stream] = {}
        self._sending: dict[_Stream, None] = {}  # those with something queued, in turn
        self._flush_handle: asyncio.Handle | None = None
        self._resets = RateCounter()
        self.h2.local_settings = Settings(
            client=False,
            initial_values={
                SettingCodes.MAX_CONCURRENT_STREAMS: limits.streams,
                SettingCodes.MAX_HEADER_LIST_SIZE: limits.header_bytes,
                SettingCodes.INITIAL_WINDOW_SIZE: STREAM_WINDOW_BYTES,
            },
        )
        self.h2.decoder.max_header_list_size = limits.header_bytes
        self.h2.initiate_connection()
        self.h2.increment_flow_control_window(CONNECTION_WINDOW_BYTES)
        self.start_timer()  # for the rest of the preface

    def exchanges(self) -> list[Exchange]:
        """Return the open streams."""
        return [*self._streams.values()]

    def on_data(self, data: bytes) -> None:
        """Take bytes from the client."""
        try:
            for event in self.h2.receive_data(data):
                if not self.is_closed:
                    self._handle(event)
        except ProtocolError:
            self._close()
        self.flush_soon()

    def on_resumed(self) -> None:
        """Continue with a client that reads again."""
        super().on_resumed()
        self.flush_soon()

    def on_closed(self) -> None:
        """Cancel all streams, and free their memory without waiting for the garbage collector."""
        super().on_closed()
        for stream in [*self._streams.values()]:
            self._forget(stream)

    def _handle(self, event: events.Event) -> None:
        if isinstance(event, events.RequestReceived):
            headers: dict[bytes, bytes] = dict(event.headers)
            self._streams[event.stream_id] = opened = _Stream(self, event.stream_id, headers)
            self.serve(opened)
        elif isinstance(event, events.DataReceived):
            unread_bytes = 0
            if (stream := self._streams.get(event.stream_id)) is not None:
                stream.feed(event.data)
                unread_bytes = len(event.data)
                self.unread_bytes += unread_bytes
            if event.flow_controlled_length > unread_bytes:  # padding, or a stream that has ended
                self.acknowledge(event.flow_controlled_length - unread_bytes, event.stream_id)
        elif isinstance(event, events.StreamEnded):
            if (stream := self._streams.get(event.stream_id)) is not None:
                stream.feed(b"", is_last=True)
        elif isinstance(event, events.StreamReset):
            self._on_reset(event.stream_id)
        elif isinstance(event, events.RemoteSettingsChanged):
            self.stop_timer()
        elif isinstance(event, events.ConnectionTerminated):
            self._close()

    def _on_reset(self, stream_id: int) -> None:
        if (stream := self._streams.get(stream_id)) is not None:
            self._forget(stream)
            if stream.task is not None:
                stream.task.cancel()
        if self._resets.add() > self.limits.resets_per_s:
            self.h2.close_connection(ErrorCodes.ENHANCE_YOUR_CALM)
            self._close()

    def _close(self) -> None:
        if not self.is_closed:
            self.transport.write(self.h2.data_to_send())
            self.close()

    def _forget(self, stream: _Stream) -> None:
        del self._streams[stream.stream_id]
        self._sending.pop(stream, None)
        self.queued_bytes -= stream.queued_bytes
        stream.queue.clear()
        stream.queued_bytes, stream.is_closed = 0, True
        if stream.unread:
            self.unread_bytes -= len(stream.unread)
            self.acknowledge(len(stream.unread), stream.stream_id)
            stream.unread.clear()

    def acknowledge(self, size_bytes: int, stream_id: int) -> None:
        """Widen the client's windows by what was read."""
        if not self.transport.is_closing():
            self.h2.acknowledge_received_data(size_bytes, stream_id)
            self.flush_soon()

    # Sending

    def enqueue(self, stream: _Stream) -> None:
        """Send what a stream has queued, in this turn of the loop if its window allows."""
        self._sending[stream] = None
        self.flush_soon()

    def flush_soon(self) -> None:
        """Write to the socket after the tasks that are ready now have run."""
        if self._flush_handle is None:
            self._flush_handle = self.loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._flush_handle = None
        if self.transport.is_closing():
            return
        room_bytes = 0 if self.is_paused else FLUSH_BYTES
        for stream in list(self._sending):
            if room_bytes <= 0:
                if not self.is_paused:
                    self.flush_soon()
                break
            del self._sending[stream]
            try:
                room_bytes -= self._send(stream, room_bytes)
            except StreamClosedError:
                self._forget(stream)
        if self._sending and room_bytes <= 0 and not self.is_paused:
            self.flush_soon()
        if data := self.h2.data_to_send():
            self.transport.write(data)
        self.count_backlog()

    def _send(self, stream: _Stream, room_bytes: int) -> int:
        """Frame as much of a stream's response as fits; return how many bytes of body that was."""
        h2, stream_id, sent_bytes = self.h2, stream.stream_id, 0
        is_empty = stream.trailers is not None and not stream.queue and not stream.trailers
        if stream.head is not None:
            h2.send_headers(stream_id, stream.head, end_stream=is_empty)
            stream.head = None
            if is_empty:
                self._finish(stream)
                return 0
        while stream.queue and sent_bytes < room_bytes:
            most = min(h2.local_flow_control_window(stream_id), h2.max_outbound_frame_size)
            if most <= 0:
                break
            data = stream.queue.popleft()
            if len(data) > most:
                stream.queue.appendleft(memoryview(data)[most:])
                data = data[:most]
            h2.send_data(stream_id, bytes(data))
            sent_bytes += len(data)
        stream.queued_bytes -= sent_bytes
        self.queued_bytes -= sent_bytes
        if not stream.is_congested:
            stream.wake_writers()
        if stream.queue:
            self._sending[stream] = None  # behind the others
        elif stream.trailers:
            h2.send_headers(stream_id, stream.trailers, end_stream=True)
            self._finish(stream)
        elif stream.trailers is not None:
            h2.end_stream(stream_id)
            self._finish(stream)
        return sent_bytes

    def _finish(self, stream: _Stream) -> None:
        if not stream.is_complete:  # tell the client to stop sending (RFC 9113 §8.1)
            self.h2.reset_stream(stream.stream_id, ErrorCodes.NO_ERROR)
        self._forget(stream)


class _Stream(Exchange):
    connection: Http2Connection

    def __init__(
        self, connection: Http2Connection, stream_id: int, headers: dict[bytes, bytes]
    ) -> None:
        headers.setdefault(b"host", headers.get(b":authority", b""))
        method, path = headers.get(b":method", b""), headers.get(b":path", b"")
        super().__init__(connection, method, path, headers)
        self.stream_id = stream_id
        self.is_closed = False
        self.head: Headers | None = None  # until it is sent
        self.queue: deque[bytes | memoryview] = deque()
        self.queued_bytes = 0
        self.trailers: Headers | None = None  # until the response has ended

    @property
    def is_congested(self) -> bool:
        return self.queued_bytes >= CONGESTED_BYTES or self.connection.is_paused

    def _on_read(self, size_bytes: int) -> None:
        self.connection.unread_bytes -= size_bytes
        self.connection.acknowledge(size_bytes, self.stream_id)

    def start(self, status: int, headers: Headers) -> None:
        if not self.is_closed:
            self.head = [(b":status", b"%d" % status), *headers]
            self.connection.enqueue(self)

    def write(self, data: bytes) -> None:
        if data and not self.is_closed:
            self.queue.append(data)
            self.queued_bytes += len(data)
            self.connection.queued_bytes += len(data)
            self.connection.enqueue(self)

    def end(self, trailers: Headers = ()) -> None:
        if not self.is_closed:
            self.trailers = trailers
            self.connection.enqueue(self)

    def respond(self, status: int, headers: Headers, body: bytes = b"") -> None:
        self.start(status, headers)
        self.write(b"" if self.method == b"HEAD" else body)
        self.end()
