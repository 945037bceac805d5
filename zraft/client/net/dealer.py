"""A client's connection through libzmq: for tcp, event loops, and systems other than Linux.

IMMEDIATE is off, unlike on the sockets between nodes: with it, libzmq drops what has arrived but
was not read yet when a connection ends (measured), and acknowledged writes would look unknown. What
it guards against cannot happen here, since nothing is sent before the handshake and nothing is kept
after a loss.
"""

import struct
from itertools import count

import zmq

from zraft.protocol.entries import MAX_FRAME_BYTES
from zraft.system.interrupts import raise_if_interrupt
from zraft.topology.keys import KeyPair
from zraft.transport.poller import has_message
from zraft.transport.tcp import connect

_NOBLOCK = int(zmq.NOBLOCK)
_FAILURES = (
    zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL
    | zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL
    | zmq.EVENT_HANDSHAKE_FAILED_AUTH
)
_WATCHED = (
    zmq.EVENT_HANDSHAKE_SUCCEEDED | zmq.EVENT_DISCONNECTED | zmq.EVENT_CONNECT_RETRIED | _FAILURES
)
_OPTIONS = {
    zmq.LINGER: 0,
    zmq.IMMEDIATE: 0,
    zmq.RCVHWM: 0,
    zmq.SNDHWM: 1000,
    zmq.RECONNECT_IVL: 50,
    zmq.RECONNECT_IVL_MAX: 500,
    zmq.HANDSHAKE_IVL: 2000,
    zmq.MAXMSGSIZE: MAX_FRAME_BYTES,
}
_monitor_numbers = count()


class DealerContext:
    """A context that knows each socket before it is open.

    pyzmq's own learns of it afterwards. After an interrupt in between, its end would wait forever.
    """

    def __init__(self) -> None:
        self._context: zmq.Context[zmq.Socket[bytes]] = zmq.Context(io_threads=1)
        self.unowned: set[zmq.Socket[bytes]] = set()
        """The sockets that no connection has taken over."""

    def open(self, kind: int) -> zmq.Socket[bytes]:
        """Return a new socket."""
        socket: zmq.Socket[bytes] = zmq.Socket.__new__(zmq.Socket)
        self.unowned.add(socket)
        zmq.Socket.__init__(socket, self._context, kind)
        return socket

    def close_unowned(self) -> None:
        """Close what a failed or interrupted connection has left."""
        for socket in self.unowned:
            socket.close(0)
        self.unowned.clear()

    def close(self) -> None:
        """End libzmq's threads. Close all connections first."""
        self.close_unowned()
        self._context.term()


class DealerConnection:
    """A DEALER to a node, and the monitor that sees its connection come and go.

    The two descriptors become readable when something changes on their sockets. Any call on a
    socket may consume that signal, so look at the socket after each.
    """

    is_busy = False  # libzmq moves whole frames, so a nested call may use the socket too

    __slots__ = (
        "_context",
        "_keys",
        "endpoint",
        "key",
        "monitor",
        "monitor_descriptor",
        "socket",
        "socket_descriptor",
        "tcp_descriptor",
    )
    backlog = ()  # libzmq's thread sends what waits

    def __init__(
        self,
        context: DealerContext,
        key: int,
        endpoint: str,
        routing_id: bytes,
        keys: KeyPair | None,
    ) -> None:
        self.key = key
        self.endpoint = endpoint
        self.tcp_descriptor: int | None = None  # libzmq's, once it has connected
        self._keys = keys
        self.socket = context.open(zmq.DEALER)
        for option, value in _OPTIONS.items():
            self.socket.setsockopt(option, value)
        if routing_id:
            self.socket.setsockopt(zmq.ROUTING_ID, routing_id)
        self.monitor = context.open(zmq.PAIR)
        self.monitor.setsockopt(zmq.LINGER, 0)
        self.monitor.setsockopt(zmq.RCVHWM, 0)
        self.socket_descriptor = int(self.socket.getsockopt(zmq.FD))
        self.monitor_descriptor = int(self.monitor.getsockopt(zmq.FD))
        self._context = context

    def connect(self) -> None:
        """Start the handshake. From now on, the sockets must end by `close`."""
        self._context.unowned -= {self.socket, self.monitor}
        address = f"inproc://client-monitor-{next(_monitor_numbers)}"
        self.socket.monitor(address, _WATCHED | (0 if self._keys is None else zmq.EVENT_CONNECTED))
        self.monitor.connect(address)
        connect(self.socket, self.endpoint, self._keys)

    def send(self, frame: bytes) -> bool:
        """Queue a frame; False if too many wait."""
        try:
            self.socket.send(frame, _NOBLOCK)
        except zmq.Again as error:
            raise_if_interrupt(error)
            return False
        return True

    def has_frames(self) -> bool:
        """Return whether a frame waits to be read."""
        return has_message(self.socket)

    def receive(self, most: int) -> list[bytes]:
        """Return up to `most` frames."""
        frames: list[bytes] = []
        while len(frames) < most and has_message(self.socket):
            frames.append(self.socket.recv(_NOBLOCK))
        return frames

    def next_event(self) -> int | None:
        """Return the monitor's next event: a finished handshake, or an end. None if it has none."""
        while has_message(self.monitor):
            event, value = struct.unpack_from("=HI", self.monitor.recv_multipart()[0])
            if event == zmq.EVENT_CONNECTED:
                self.tcp_descriptor = value
            elif event != zmq.EVENT_MONITOR_STOPPED:
                return int(event)
        return None

    def close(self) -> None:
        """Close both sockets; what was not sent yet is dropped.

        The monitor is turned off first: an event for a monitor that is gone would block ZeroMQ's
        I/O thread forever, and every connection with it.
        """
        if not self.socket.closed:
            self.socket.disable_monitor()
        self.monitor.close(0)
        self.socket.close(0)
