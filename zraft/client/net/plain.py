"""A DEALER's side of ZMTP 3.0 on a plain Unix socket, for Linux (ADR 50).

libzmq passes each frame through its I/O thread, and waking that thread costs more than the rest of
a small send. Here the caller's own thread writes and reads. A node sees no difference.

What the kernel does not take waits in a backlog. The *monitor* is an epoll object that is readable
while `next_event` has work: the handshake, room for the backlog, or the end.

A signal handler or a finalizer may call the client between any two lines here. Its bytes would get
between those of the interrupted call. So it finds the connection busy, and opens another.

A handler may also raise. The count of the bytes that were just sent or read is then lost, so the
owner must close the connection after any exception.
"""

import _socket  # gevent, eventlet and test plugins replace the class in `socket`
import select
import struct
from collections import deque

import zmq

from zraft.client.net.threads import original
from zraft.protocol.entries import MAX_FRAME_BYTES
from zraft.system.interrupts import raise_if_interrupt

MAX_BACKLOG = 1000  # frames, like the high-water mark of a ZeroMQ socket
READ_BYTES = 64 << 10  # Python allocates this much for each read
SEND_BUFFER_BYTES = 1 << 20  # the kernel may grant less

_POLLRDHUP: int = getattr(select, "POLLRDHUP", 0)  # other systems only import this module
_LONG, _COMMAND = 2, 4  # flags of a frame
_SHORT_HEAD, _LONG_HEAD = struct.Struct(">BB"), struct.Struct(">BQ")  # flags, size
_GREETING = struct.pack(">B8xBBB20s32x", 0xFF, 0x7F, 3, 0, b"NULL")
_READY = b"\x05READY"


def _property(name: bytes, value: bytes) -> bytes:
    return bytes([len(name)]) + name + len(value).to_bytes(4) + value


class _Socket(_socket.socket):
    __del__ = _socket.socket.close  # without a warning: a client that was not closed gives its own


class PlainConnection:
    """A `Connection` to an `ipc://` endpoint. Its descriptors stay readable until it is served."""

    tcp_descriptor = None

    def __init__(self, key: int, endpoint: str, routing_id: bytes, send_wait_s: float = 0) -> None:
        """Make the socket.

        `send` goes on until the node has taken the frame, or has taken nothing for `send_wait_s`.
        """
        self.key = key
        self.endpoint = endpoint
        self.backlog: deque[memoryview] = deque()
        self.is_busy = False
        """Whether `send`, `receive` or `next_event` is running. A nested call does nothing."""
        self._unread = bytearray()  # the start of a frame, or of the handshake
        self._is_up = self._is_refused = False
        self._routing_id = routing_id
        self._send_wait_s = send_wait_s
        self._socket = _Socket(_socket.AF_UNIX, _socket.SOCK_STREAM)
        self._socket.settimeout(0)
        self._socket.setsockopt(_socket.SOL_SOCKET, _socket.SO_SNDBUF, SEND_BUFFER_BYTES)
        self._monitor = original("select", "epoll")()
        self.socket_descriptor = self._socket.fileno()
        self.monitor_descriptor = self._monitor.fileno()
        self._monitor.register(self.socket_descriptor, select.POLLIN)

    def connect(self) -> None:
        """Start the handshake. A refusal is reported as an event, like any other end."""
        identity = _property(b"Identity", self._routing_id)
        ready = _READY + _property(b"Socket-Type", b"DEALER") + identity
        # All at once, because the program may not call again before the node's handshake times out.
        hello = _GREETING + _SHORT_HEAD.pack(_COMMAND, len(ready)) + ready
        self._is_refused = self._socket.connect_ex(self.endpoint.removeprefix("ipc://")) != 0
        self._write(hello)  # if this fails, the first read does too

    def _write(self, data: bytes | memoryview) -> int | None:
        """Return how many bytes the kernel has taken; None if the connection has ended."""
        try:
            return self._socket.send(data, _socket.MSG_NOSIGNAL)
        except OSError as error:
            raise_if_interrupt(error)
            return 0 if isinstance(error, BlockingIOError) else None

    def _read(self) -> bytes | None:
        """Return the bytes that wait, if any; None if the connection has ended."""
        try:
            return self._socket.recv(READ_BYTES) or None
        except OSError as error:
            raise_if_interrupt(error)
            return b"" if isinstance(error, BlockingIOError) else None

    def send(self, frame: bytes) -> bool:
        """Send a frame, or add it to the backlog; False if none of it will be sent."""
        if self.is_busy:
            return False
        try:
            self.is_busy = True
            return self._send(frame)
        finally:
            self.is_busy = False

    def _send(self, frame: bytes) -> bool:
        size = len(frame)
        data = (_SHORT_HEAD.pack(0, size) if size < 256 else _LONG_HEAD.pack(_LONG, size)) + frame
        if self.backlog:
            if has_room := len(self.backlog) < MAX_BACKLOG:
                self.backlog.append(memoryview(data))
            return has_room
        sent = self._write(data)
        if sent is None:  # the monitor shows the end
            return False
        if sent < len(data):
            self.backlog.append(memoryview(data)[sent:])
            self._monitor.modify(self.socket_descriptor, _POLLRDHUP | select.POLLOUT)
            self._send_backlog(self._send_wait_s)
        return True

    def _send_backlog(self, wait_s: float) -> bool:
        """Send for as long as there is room within `wait_s`; False if the connection has ended."""
        backlog = self.backlog
        while ready := self._monitor.poll(wait_s, 1):
            if ready[0][1] != select.POLLOUT:
                return False
            sent = self._write(backlog[0])
            if sent is None:
                return False
            if not sent:
                break
            if sent < len(backlog[0]):
                backlog[0] = backlog[0][sent:]
                continue
            backlog.popleft()
            if not backlog:
                self._monitor.modify(self.socket_descriptor, _POLLRDHUP)
                break
        return True

    def has_frames(self) -> bool:
        """Return False: no frame can wait without a signal of `socket_descriptor`."""
        return False

    def receive(self, most: int) -> list[bytes]:
        """Return the frames that up to `most` reads complete."""
        if self.is_busy:
            return []
        try:
            self.is_busy = True
            return self._receive(most)
        finally:
            self.is_busy = False

    def _receive(self, most: int) -> list[bytes]:
        frames: list[bytes] = []
        while most and self._is_up:
            data = self._read()
            if not data:  # nothing waits, or the monitor shows the end
                break
            self._unread += data
            self._take_frames(frames)
            most = most - 1 if len(data) == READ_BYTES else 0
        return frames

    def _take_frames(self, frames: list[bytes]) -> None:
        unread = self._unread
        while unread:
            head = _LONG_HEAD if unread[0] & _LONG else _SHORT_HEAD
            if len(unread) < head.size:
                return
            _, size = head.unpack_from(unread)
            end = head.size + size
            if len(unread) < end:
                if size > MAX_FRAME_BYTES:
                    self._socket.shutdown(_socket.SHUT_RDWR)
                return
            frames.append(memoryview(unread)[head.size : end].tobytes())  # one copy, not two
            del unread[:end]

    def next_event(self) -> int | None:
        """Go on with the handshake or the backlog; return what a ZeroMQ monitor would report."""
        if self.is_busy:
            return None
        try:
            self.is_busy = True
            if not self._is_up:
                return self._shake_hands()
            return None if self._send_backlog(0) else zmq.EVENT_DISCONNECTED
        finally:
            self.is_busy = False

    def _shake_hands(self) -> int | None:
        if self._is_refused:
            return zmq.EVENT_CONNECT_RETRIED
        data = self._read()
        if data is None:
            return zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL
        self._unread += data
        greeting, command = self._unread[: len(_GREETING)], self._unread[len(_GREETING) :]
        if len(command) < _SHORT_HEAD.size or len(command) < _SHORT_HEAD.size + command[1]:
            return None
        is_ready = command[0] == _COMMAND and command.startswith(_READY, _SHORT_HEAD.size)
        if greeting[0] != _GREETING[0] or not is_ready:
            return zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL
        self._unread = command[_SHORT_HEAD.size + command[1] :]
        self._is_up = True
        self._monitor.modify(self.socket_descriptor, _POLLRDHUP)
        return zmq.EVENT_HANDSHAKE_SUCCEEDED

    def close(self) -> None:
        """Close the connection; the backlog is dropped."""
        if self.is_busy:  # the interrupted call needs the descriptors, which end with this object
            try:
                self._socket.shutdown(_socket.SHUT_RDWR)
            except OSError as error:
                raise_if_interrupt(error)
        else:
            self._monitor.close()
            self._socket.close()
