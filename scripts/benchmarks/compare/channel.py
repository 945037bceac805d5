"""A gRPC connection for loads whose requests depend on earlier answers, which h2load cannot send.

The load shares its cores with the servers, and a client on `h2` would take more processor time than
they do. This one does only what these loads need. It decodes no headers, so a call has failed if it
ends without a message. The requests of a call must fit in one frame.
"""

import socket
from collections import Counter, deque
from collections.abc import Callable, Iterable
from functools import partial
from itertools import islice
from urllib.parse import urlsplit

import hpack

from zraft import clock
from zraft.errors import Unavailable
from zraft.etcd.http import frames
from zraft.etcd.http.frames import frame
from zraft.testing.bench.generator import Histogram

TIMEOUT_S = 90
INITIAL_WINDOW_BYTES = 65_535
WINDOW_BYTES = 1 << 30
PREFIX_BYTES = 5  # of a message: a flag, and its length
WATCH = "Watch/Watch"

OnMessage = Callable[[bytes], object]


class Channel:
    """Calls to etcd's API. Nothing is sent or received outside `wait_until`."""

    def __init__(self, url: str) -> None:
        self._url = urlsplit(url)
        self._socket = socket.create_connection((self._url.hostname, self._url.port), TIMEOUT_S)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._encoder = hpack.Encoder()
        self._last_method, self._block = "", b""
        self._reader = frames.FrameReader(frames.MAX_PAYLOAD_BYTES)
        list(self._reader.read(frames.PREFACE))  # it expects one, and servers send none
        self._stream_id = -1
        self._calls: dict[int, tuple[OnMessage, bytearray, bool]] = {}
        self._unsent: deque[tuple[int, bytes]] = deque()  # frames, and how much window they need
        self._window_bytes, self._received_bytes = INITIAL_WINDOW_BYTES, Counter()
        settings = frames.SETTING.pack(frames.Setting.INITIAL_WINDOW_SIZE, WINDOW_BYTES)
        self._socket.sendall(frames.PREFACE + frame(frames.SETTINGS, 0, 0, settings))
        self._grant(0, WINDOW_BYTES)

    def close(self) -> None:
        self._socket.close()

    def begin(self, method: str, requests: Iterable[bytes], on_message: OnMessage) -> None:
        """Start a call of a method such as `KV/Put`. Only a watch takes several requests."""
        self._stream_id += 2
        stream_id, is_unary, block = self._stream_id, method != WATCH, self._headers(method)
        if is_unary:  # As from Go's client, each deadline differs: no server can cache the block.
            block += b"\x00\x0cgrpc-timeout\x09%08du" % (TIMEOUT_S * 10**6 - stream_id % 10**6)
        self._calls[stream_id] = on_message, bytearray(), is_unary
        data = b"".join([len(request).to_bytes(PREFIX_BYTES) + request for request in requests])
        assert len(data) <= frames.MAX_PAYLOAD_BYTES
        head = frame(frames.HEADERS, frames.END_HEADERS, stream_id, block)
        body = frame(frames.DATA, frames.END_STREAM if is_unary else 0, stream_id, data)
        self._unsent.append((len(data), head + body))

    def call(self, method: str, request: bytes) -> bytes:
        """Return the answer to one request."""
        answers: list[bytes] = []
        self.begin(method, [request], answers.append)
        self.wait_until(lambda: answers)
        return answers[0]

    def call_all(
        self, method: str, calls: Iterable[tuple[bytes, OnMessage]], outstanding: int
    ) -> Histogram:
        """Start the next call whenever one ends, and return the latencies of all."""
        latencies, calls, in_flight = Histogram(), iter(calls), 0

        def refill() -> None:
            nonlocal in_flight
            for request, on_message in islice(calls, outstanding - in_flight):
                in_flight += 1
                self.begin(method, [request], partial(finish, on_message, clock.monotonic_ns()))

        def finish(on_message: OnMessage, began_ns: int, message: bytes) -> None:
            nonlocal in_flight
            in_flight -= 1
            latencies.add(clock.monotonic_ns() - began_ns)
            on_message(message)
            refill()

        refill()
        self.wait_until(lambda: not in_flight)
        return latencies

    def wait_until(self, is_done: Callable[[], object]) -> None:
        """Send and receive until a condition holds; raise Unavailable if a call fails."""
        while not is_done():
            self._send()
            if not (data := self._socket.recv(1 << 18)):
                raise Unavailable(f"{self._url.netloc} closed the connection")
            for received in self._reader.read(data):
                self._on_frame(*received)

    def _headers(self, method: str) -> bytes:
        if method == self._last_method:
            return self._block
        fields = {":method": "POST", ":scheme": "http", ":path": f"/etcdserverpb.{method}"}
        fields |= {":authority": self._url.netloc, "content-type": "application/grpc"}
        fields |= {"te": "trailers"}
        first = self._encoder.encode(fields)
        # All fields are in the table now, so a second block changes nothing and can be repeated.
        self._last_method, self._block = method, self._encoder.encode(fields)
        return first

    def _send(self) -> None:
        parts = []
        while self._unsent and self._unsent[0][0] <= self._window_bytes:
            size_bytes, part = self._unsent.popleft()
            self._window_bytes -= size_bytes
            parts.append(part)
        if parts:
            self._socket.sendall(b"".join(parts))

    def _grant(self, stream_id: int, size_bytes: int) -> None:
        self._socket.sendall(frame(frames.WINDOW_UPDATE, 0, stream_id, size_bytes.to_bytes(4)))

    def _on_frame(self, kind: int, flags: int, stream_id: int, payload: bytes) -> None:
        if kind == frames.DATA:
            self._on_data(stream_id, payload)
        elif kind == frames.HEADERS and flags & frames.END_STREAM:
            on_message, data, is_unary = self._calls.pop(stream_id)
            if not (data and is_unary):
                raise Unavailable(f"a call to {self._url.netloc} failed", why=repr(payload))
            on_message(bytes(memoryview(data)[PREFIX_BYTES:]))
        elif kind == frames.WINDOW_UPDATE and not stream_id:
            self._window_bytes += int.from_bytes(payload)
        elif kind in (frames.SETTINGS, frames.PING) and not flags & frames.ACK:
            echo = payload if kind == frames.PING else b""
            self._unsent.appendleft((0, frame(kind, frames.ACK, 0, echo)))
        elif kind == frames.GOAWAY or (kind == frames.RST_STREAM and stream_id in self._calls):
            raise Unavailable(f"{self._url.netloc} broke off a call", why=repr(payload))

    def _on_data(self, stream_id: int, payload: bytes) -> None:
        on_message, data, is_unary = self._calls[stream_id]
        data += payload
        while not is_unary and len(data) >= (
            end := PREFIX_BYTES + int.from_bytes(data[:PREFIX_BYTES])
        ):
            on_message(bytes(data[PREFIX_BYTES:end]))
            del data[:end]
        self._count(0, len(payload))
        if not is_unary:
            self._count(stream_id, len(payload))

    def _count(self, stream_id: int, size_bytes: int) -> None:
        """Renew the window of a stream, or of the connection, when half of it is used."""
        self._received_bytes[stream_id] += size_bytes
        if self._received_bytes[stream_id] > WINDOW_BYTES // 2:
            self._grant(stream_id, self._received_bytes.pop(stream_id))
