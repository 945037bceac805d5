"""An HTTP/2 server (RFC 9113): many exchanges at a time, each with its own flow-control windows.

gRPC clients silently repeat a call that got REFUSED_STREAM, or that a GOAWAY leaves out. Neither
may happen to a call that has begun, or a write could be applied twice. So REFUSED_STREAM only
answers the head of a call, and every GOAWAY covers the highest stream that it has seen.

A connection drains in two steps (§6.8). The first GOAWAY covers all streams, also those still on
their way. It waits briefly for a moment without open streams, because clients built on `h2` drop
the responses that follow it. The second ends a connection that the client has not closed by itself.

An error that concerns one stream ends only that stream, because a proxy may carry the calls of many
programs. It counts like a reset by the client, so that it offers no way around the limit on those.
"""

import asyncio
from collections import deque

from zraft.etcd.http import fields, frames
from zraft.etcd.http.connection import (
    CONGESTED_BYTES,
    FLUSH_BYTES,
    Application,
    Connection,
    Exchange,
    Headers,
)
from zraft.etcd.http.frames import ErrorCode, Http2Error, Setting, StreamError, frame, header_frames
from zraft.etcd.rpc.limits import Allowance, Limits, MemoryBudget

DEFAULT_WINDOW_BYTES = 65_535
STREAM_WINDOW_BYTES = 256 << 10
CONNECTION_WINDOW_BYTES = 4 << 20
ANNOUNCE_S = 0.1  # at most, from the start of a drain to its first GOAWAY
HEAD_TOO_LARGE = (b"grpc-status", b"8"), (b"grpc-message", b"the headers are too large")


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
        self._reader = frames.FrameReader(limits.header_bytes)
        self._decoder = fields.FieldDecoder(limits.header_bytes)
        self._last_fields: list[fields.Field] | None = None
        self._last_headers: dict[bytes, bytes] = {}  # shared by requests with the same block
        self._streams: dict[int, Http2Stream] = {}
        self._last_stream_id = 0
        # A client may cancel all of its calls at once.
        self._resets = Allowance(limits.resets_per_s, burst=limits.streams + limits.resets_per_s)
        self._window = _ReceiveWindow(0, CONNECTION_WINDOW_BYTES)
        self._send_window_bytes = DEFAULT_WINDOW_BYTES
        self._initial_send_window_bytes = DEFAULT_WINDOW_BYTES  # of each stream
        self._sending: dict[Http2Stream, None] = {}  # those with something queued, in turn
        self._first_block_prefix = fields.NO_TABLE
        self._flush_handle: asyncio.Handle | None = None
        self._is_announced = False  # that it drains
        self._is_quiet = False  # it drains, and expects no more streams
        settings = {
            Setting.MAX_CONCURRENT_STREAMS: limits.streams,
            Setting.MAX_HEADER_LIST_SIZE: limits.header_bytes,
            Setting.INITIAL_WINDOW_SIZE: STREAM_WINDOW_BYTES,
        }
        payload = b"".join(frames.SETTING.pack(*setting) for setting in settings.items())
        self._output: list[bytes | memoryview] = [
            frame(frames.SETTINGS, 0, 0, payload),
            _window_update(0, CONNECTION_WINDOW_BYTES - DEFAULT_WINDOW_BYTES),
        ]
        self.start_timer()  # for the rest of the preface

    def exchanges(self) -> list[Exchange]:
        """Return the open streams."""
        return [*self._streams.values()]

    def _count_open(self) -> int:
        return len(self._streams)

    def on_resumed(self) -> None:
        """Continue with a client that reads again."""
        super().on_resumed()
        self._flush_soon()
        self._time_reading()

    def on_paused(self) -> None:
        """Stop reading from a client that does not read. It cannot finish a frame meanwhile."""
        super().on_paused()
        self.stop_timer()

    def evict(self) -> None:
        """Reset the streams whose windows the client keeps closed, if it reads the socket."""
        stalled = [one for one in self._sending if one.queue and self._window_bytes(one) <= 0]
        if self.is_paused or self.transport.get_write_buffer_size() or not stalled:
            super().evict()
            return
        for stream in stalled:
            stream.abort()
        self.count_backlog()

    def reset(self, stream_id: int, code: ErrorCode) -> None:
        """End one stream at once, and drop what it has not sent."""
        self._output.append(frame(frames.RST_STREAM, 0, stream_id, code.to_bytes(4)))
        if (stream := self._streams.get(stream_id)) is not None:
            self._cancel(stream)
        self._flush_soon()

    def _cancel(self, stream: Http2Stream) -> None:
        self._forget(stream)
        if stream.task is not None:
            stream.task.cancel()

    def on_closed(self) -> None:
        """Cancel all streams, and free their memory without waiting for the garbage collector."""
        super().on_closed()
        for stream in [*self._streams.values()]:
            self._forget(stream)

    def start_draining(self) -> None:
        """Tell the client to go elsewhere, and close once all that it has sent is answered."""
        self.loop.call_later(ANNOUNCE_S, self._announce)
        super().start_draining()

    def _announce(self) -> None:
        if not self._is_announced:
            self._is_announced = True
            self._output.append(_goaway(frames.MAX_31_BITS, ErrorCode.NO_ERROR))
            self._flush_soon()

    def _on_quiet(self) -> None:
        self._is_quiet = True
        self._flush_soon()

    def _go_away(self, code: ErrorCode, text: str = "") -> None:
        self.transport.write(b"".join(self._output) + _goaway(self._last_stream_id, code, text))
        self.close()

    def _forget(self, stream: Http2Stream) -> None:
        del self._streams[stream.stream_id]
        self._sending.pop(stream, None)
        self.queued_bytes -= stream.queued_bytes
        stream.queue.clear()
        stream.queued_bytes, stream.is_closed = 0, True
        if stream.unread:
            self.acknowledge(stream, len(stream.unread))
            stream.unread.clear()

    # Receiving

    def on_data(self, data: bytes) -> None:
        """Take bytes from the client."""
        initial_bytes, kind = self._initial_send_window_bytes, None
        try:
            for kind, flags, stream_id, payload in self._reader.read(data):
                try:
                    if kind == frames.HEADERS:
                        self._on_headers(flags, stream_id, payload)
                    elif kind == frames.DATA:
                        self._on_body(flags, stream_id, payload)
                    elif (handle := _HANDLERS.get(kind)) is not None:
                        handle(self, flags, stream_id, payload)
                except StreamError as error:
                    self._on_stream_error(stream_id, error)
            if self._initial_send_window_bytes > initial_bytes:  # once, however many SETTINGS came
                for stream in self._streams.values():
                    _check_window(self._initial_send_window_bytes + stream.credit_bytes)
        except Http2Error as error:
            self._go_away(error.code, str(error))
        else:
            if self._output or self._streams or self.backlog_bytes or self.is_draining:
                self._flush_soon()
            if kind is not None and kind != frames.CONTINUATION:  # each frame has its own time
                self.stop_timer()
            self._time_reading()

    def _time_reading(self) -> None:
        """Limit how long the client may take for the rest of a frame or a header block."""
        if self._reader.is_waiting and not self.is_paused:
            self.start_timer()
        else:
            self.stop_timer()

    def _on_stream_error(self, stream_id: int, error: StreamError) -> None:
        if (stream := self._streams.get(stream_id)) is not None:
            self._count_reset(stream)
        self.reset(stream_id, error.code)

    def _count_reset(self, stream: Http2Stream) -> None:
        """Stop a flood of calls that are begun and dropped. An answered one is no part of that."""
        if not stream.is_answered and not self._resets.take():
            raise Http2Error("too many streams were reset", ErrorCode.ENHANCE_YOUR_CALM)

    def _find(self, stream_id: int) -> Http2Stream | None:
        """Return a stream, or None if it is closed: its frames may have been on their way."""
        stream = self._streams.get(stream_id)
        if stream is None and (stream_id > self._last_stream_id or stream_id % 2 == 0):
            raise Http2Error(f"stream {stream_id} was never opened")
        return stream

    def _open(self, stream_id: int) -> bool:
        """Note a header block of a stream; return whether it is the head of a new one."""
        if stream_id <= self._last_stream_id or stream_id % 2 == 0:
            self._find(stream_id)
            return False
        self._last_stream_id = stream_id
        return True

    def _add(self, flags: int, stream_id: int, headers: dict[bytes, bytes]) -> Http2Stream:
        if self._count_open() >= self.limits.streams:
            raise StreamError("too many streams are open", ErrorCode.REFUSED_STREAM)
        stream = Http2Stream(self, stream_id, headers)
        if flags & frames.END_STREAM:
            stream.receive(b"", is_last=True)
        self._streams[stream_id] = stream
        return stream

    def _on_headers(self, flags: int, stream_id: int, block: bytes) -> None:
        is_head = self._open(stream_id)
        try:
            found = self._decoder.decode(block)
        except fields.FieldsTooLargeError:
            self._refuse_large(flags, stream_id, is_head=is_head)
            return
        if is_head and found is self._last_fields:
            self._on_request(flags, stream_id, self._last_headers)
        elif is_head:
            headers = fields.request_headers(found)
            if len(block) <= fields.CACHED_BYTES:  # no budget counts what is kept
                self._last_fields, self._last_headers = found, headers
            self._on_request(flags, stream_id, headers)
        elif (stream := self._streams.get(stream_id)) is not None:
            fields.check_trailers(found)
            if not flags & frames.END_STREAM:
                raise StreamError("trailers must end their stream")
            stream.receive(b"", is_last=True)
        elif found and found[0][0].startswith(b":"):
            raise Http2Error("a new stream needs a higher id")

    def _on_request(self, flags: int, stream_id: int, headers: dict[bytes, bytes]) -> None:
        self.serve(self._add(flags, stream_id, headers))

    def _on_part_of_large_block(self, flags: int, stream_id: int, part: bytes) -> None:
        self._decoder.skim(part, is_last=bool(flags & frames.END_HEADERS))
        if flags & frames.END_HEADERS:
            self._refuse_large(flags, stream_id, is_head=self._open(stream_id))

    def _refuse_large(self, flags: int, stream_id: int, *, is_head: bool) -> None:
        if not is_head:
            raise fields.FieldsTooLargeError
        self._add(flags, stream_id, {b":method": b"POST"}).respond(431, HEAD_TOO_LARGE)

    def _on_body(self, flags: int, stream_id: int, payload: bytes) -> None:
        stream, size_bytes = self._find(stream_id), len(payload)
        data = frames.unpadded(payload) if flags & frames.PADDED else payload
        self._window.take(size_bytes)
        self.unread_bytes += size_bytes
        if stream is None:
            self.acknowledge(None, size_bytes)
            return
        try:
            stream.window.take(size_bytes)
            stream.receive(data, bool(flags & frames.END_STREAM))
        except StreamError:
            self.acknowledge(None, size_bytes)
            raise
        if size_bytes > len(data):
            self.acknowledge(stream, size_bytes - len(data))

    def _on_reset(self, flags: int, stream_id: int, payload: bytes) -> None:
        if (stream := self._find(stream_id)) is not None:
            self._cancel(stream)
            self._count_reset(stream)

    def _on_settings(self, flags: int, stream_id: int, payload: bytes) -> None:
        if flags & frames.ACK:
            return
        for setting, value in frames.SETTING.iter_unpack(payload):
            if setting == Setting.INITIAL_WINDOW_SIZE:
                self._initial_send_window_bytes = _check_window(value)
            elif (setting == Setting.ENABLE_PUSH and value > 1) or (
                setting == Setting.MAX_FRAME_SIZE and not 1 << 14 <= value < 1 << 24
            ):
                raise Http2Error(f"setting {setting} cannot be {value}")
        self._output.append(frame(frames.SETTINGS, frames.ACK, 0))

    def _on_ping(self, flags: int, stream_id: int, payload: bytes) -> None:
        if not flags & frames.ACK:  # answers cannot pile up: we read only while the client does
            self._output.append(frame(frames.PING, frames.ACK, 0, payload))

    def _on_goaway(self, flags: int, stream_id: int, payload: bytes) -> None:
        if int.from_bytes(payload[4:8]) != ErrorCode.NO_ERROR:  # else it waits for its answers
            raise Http2Error("the client reported an error", ErrorCode.NO_ERROR)

    def _on_window_update(self, flags: int, stream_id: int, payload: bytes) -> None:
        stream = self._find(stream_id) if stream_id else None
        if not (size_bytes := int.from_bytes(payload) & frames.MAX_31_BITS):
            raise _error_of(stream_id)("a window cannot grow by 0")
        if not stream_id:
            self._send_window_bytes = _check_window(self._send_window_bytes + size_bytes)
        elif stream is not None:
            stream.credit_bytes += size_bytes
            _check_window(self._initial_send_window_bytes + stream.credit_bytes, stream_id)

    def acknowledge(self, stream: Http2Stream | None, size_bytes: int) -> None:
        """Let the client send as much again as was read or dropped."""
        self.unread_bytes -= size_bytes
        update = self._window.give_back(size_bytes)
        if stream is not None and not (stream.is_complete or stream.is_closed):
            update += stream.window.give_back(size_bytes)
        if update:
            self._output.append(update)
            self._flush_soon()

    # Sending

    def enqueue(self, stream: Http2Stream) -> None:
        """Send what a stream has queued, in this turn of the loop if its window allows."""
        self._sending[stream] = None
        if self._flush_handle is None:
            self._flush_soon()

    def _flush_soon(self) -> None:
        """Write to the socket after the tasks that are ready now have run."""
        if self._flush_handle is None:
            self._flush_handle = self.loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._flush_handle = None
        if self.transport.is_closing():
            return
        room_bytes = 0 if self.is_paused else FLUSH_BYTES
        for stream in [*self._sending]:
            if room_bytes <= 0:
                break
            del self._sending[stream]
            room_bytes -= self._send(stream, room_bytes)
        if self._sending and room_bytes <= 0 and not self.is_paused:
            self._flush_soon()
        if self._output:
            data, self._output = b"".join(self._output), []
            self.transport.write(data)
        self.count_backlog()
        if self._is_quiet and not self._count_open():
            self._go_away(ErrorCode.NO_ERROR)

    def _send(self, stream: Http2Stream, room_bytes: int) -> int:
        """Frame as much of a stream's response as fits; return about how many bytes that was."""
        output, stream_id, sent_bytes = self._output, stream.stream_id, 0
        if stream.head is not None:
            block, stream.head = self._first_block_prefix + stream.head, None
            self._first_block_prefix, sent_bytes = b"", len(block)
            if stream.trailers == b"" and not stream.queue:  # gRPC requires one frame for this
                output.append(header_frames(stream_id, block, frames.END_STREAM))
                self._finish(stream)
                return sent_bytes
            output.append(header_frames(stream_id, block, 0))
        sent_bytes += self._send_body(stream, room_bytes)
        if stream.queue:
            self._sending[stream] = None  # behind the others
        elif stream.trailers:
            output.append(header_frames(stream_id, stream.trailers, frames.END_STREAM))
            self._finish(stream)
        elif stream.trailers is not None:
            output.append(frame(frames.DATA, frames.END_STREAM, stream_id))
            self._finish(stream)
        return sent_bytes

    def _window_bytes(self, stream: Http2Stream) -> int:
        return min(self._initial_send_window_bytes + stream.credit_bytes, self._send_window_bytes)

    def _send_body(self, stream: Http2Stream, room_bytes: int) -> int:
        room_bytes = min(room_bytes, self._window_bytes(stream))
        queue, sent_bytes = stream.queue, 0
        while queue and sent_bytes < room_bytes:
            data, most = queue.popleft(), min(room_bytes - sent_bytes, frames.MAX_PAYLOAD_BYTES)
            if len(data) > most:
                whole = memoryview(data)
                queue.appendleft(whole[most:])
                data = whole[:most]
            header = frames.HEADER.pack(len(data) << 8 | frames.DATA, 0, stream.stream_id)
            self._output += header, data  # joined in one copy, later
            sent_bytes += len(data)
        self._send_window_bytes -= sent_bytes
        stream.credit_bytes -= sent_bytes
        self.queued_bytes -= sent_bytes
        stream.queued_bytes -= sent_bytes
        if stream.queued_bytes < CONGESTED_BYTES:
            stream.wake_writers()
        return sent_bytes

    def _finish(self, stream: Http2Stream) -> None:
        if not stream.is_complete:
            self._output.append(_after_early_answer(stream))
        self._forget(stream)
        if self.is_draining and not self._count_open():
            self._announce()


# Of the rarer frames. PRIORITY and unknown types are ignored.
_HANDLERS = {
    frames.CONTINUATION: Http2Connection._on_part_of_large_block,
    frames.RST_STREAM: Http2Connection._on_reset,
    frames.SETTINGS: Http2Connection._on_settings,
    frames.PING: Http2Connection._on_ping,
    frames.GOAWAY: Http2Connection._on_goaway,
    frames.WINDOW_UPDATE: Http2Connection._on_window_update,
}


def _error_of(stream_id: int) -> type[Http2Error]:
    return StreamError if stream_id else Http2Error


def _check_window(size_bytes: int, stream_id: int = 0) -> int:
    if size_bytes > frames.MAX_31_BITS:
        raise _error_of(stream_id)("a window is too large", ErrorCode.FLOW_CONTROL_ERROR)
    return size_bytes


def _goaway(last_stream_id: int, code: ErrorCode, text: str = "") -> bytes:
    return frame(frames.GOAWAY, 0, 0, last_stream_id.to_bytes(4) + code.to_bytes(4) + text.encode())


def _window_update(stream_id: int, size_bytes: int) -> bytes:
    return frame(frames.WINDOW_UPDATE, 0, stream_id, size_bytes.to_bytes(4))


def _after_early_answer(stream: Http2Stream) -> bytes:
    """Return the frame that tells a client to stop sending (§8.1), or lets it finish an upload.

    curl 7.88 drops the answer if its upload is reset. So we drop the upload, as in HTTP/1.1.
    """
    if stream.length is not None:
        return _window_update(stream.stream_id, frames.MAX_31_BITS - STREAM_WINDOW_BYTES)
    return frame(frames.RST_STREAM, 0, stream.stream_id, ErrorCode.NO_ERROR.to_bytes(4))


class _ReceiveWindow:
    """How much the client may send on a stream, or with the id 0 on all streams together."""

    __slots__ = ("_free_bytes", "_read_bytes", "_stream_id")

    def __init__(self, stream_id: int, size_bytes: int) -> None:
        self._stream_id = stream_id
        self._free_bytes = size_bytes
        self._read_bytes = 0  # of which the client has not heard

    def take(self, size_bytes: int) -> None:
        self._free_bytes -= size_bytes
        if self._free_bytes < 0:
            raise _error_of(self._stream_id)(
                "more data came than the window allows", ErrorCode.FLOW_CONTROL_ERROR
            )

    def give_back(self, size_bytes: int) -> bytes:
        """Return a WINDOW_UPDATE if that at least doubles the window, or else nothing."""
        self._read_bytes += size_bytes
        if not self._read_bytes or self._read_bytes < self._free_bytes:
            return b""
        size_bytes, self._read_bytes = self._read_bytes, 0
        self._free_bytes += size_bytes
        return _window_update(self._stream_id, size_bytes)


class Http2Stream(Exchange):
    """One exchange of a connection, with its windows and its queue."""

    connection: Http2Connection

    def __init__(
        self, connection: Http2Connection, stream_id: int, headers: dict[bytes, bytes]
    ) -> None:
        headers.setdefault(b"host", headers.get(b":authority", b""))
        super().__init__(connection, headers[b":method"], headers.get(b":path", b""), headers)
        self.stream_id = stream_id
        self.length = headers.get(b"content-length")
        self.is_answered = self.is_closed = False
        self.window = _ReceiveWindow(stream_id, STREAM_WINDOW_BYTES)
        self.credit_bytes = 0  # the window for sending, minus the client's initial one
        self.head: bytes | None = None  # until it is sent
        self.queue: deque[bytes | memoryview] = deque()
        self.queued_bytes = 0
        self.trailers: bytes | None = None  # until the response has ended
        self._received_bytes = 0

    def receive(self, data: bytes, is_last: bool) -> None:
        """Take a part of the request's body; StreamError if there should be none, or more."""
        if self.is_complete:
            raise StreamError(f"stream {self.stream_id} has ended", ErrorCode.STREAM_CLOSED)
        self._received_bytes += len(data)
        length = self.length if is_last else None
        if length is not None and length.lstrip(b"0") != (b"%d" % self._received_bytes).lstrip(
            b"0"
        ):
            raise StreamError("a body does not have its content-length")
        self.feed(data, is_last=is_last)

    @property
    def is_congested(self) -> bool:
        return self.queued_bytes >= CONGESTED_BYTES or self.connection.is_paused

    def _on_read(self, size_bytes: int) -> None:
        self.connection.acknowledge(self, size_bytes)

    def abort(self) -> None:
        if not self.is_closed:  # gRPC's INTERNAL: unlike a refusal, it leaves the outcome open
            self.connection.reset(self.stream_id, ErrorCode.INTERNAL_ERROR)

    def start(self, status: int, headers: Headers) -> None:
        if not self.is_closed:
            self.is_answered = True
            self.head = fields.encode(tuple(headers), status)
            self.connection.enqueue(self)

    def write(self, data: bytes) -> None:
        if data and not self.is_closed:
            self.queue.append(data)
            self.queued_bytes += len(data)
            self.connection.queued_bytes += len(data)
            self.connection.enqueue(self)

    def end(self, trailers: Headers = ()) -> None:
        if not self.is_closed:
            self.trailers = fields.encode(tuple(trailers))
            self.connection.enqueue(self)

    def respond(self, status: int, headers: Headers, body: bytes = b"") -> None:
        if body:  # without it, curl 7.88 waits for ever after an early answer
            headers = (*headers, (b"content-length", b"%d" % len(body)))
        self.start(status, headers)
        self.write(b"" if self.method == b"HEAD" else body)
        self.end()
