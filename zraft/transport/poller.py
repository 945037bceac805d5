"""A poller that queries only the ZeroMQ sockets that may have a message.

`zmq.Poller` queries every socket up to three times per wait, with two system calls each. Most
sockets of a node are idle, so that was two thirds of the system calls of a write. This poller waits
for the descriptors of the sockets instead.

Such a descriptor is edge-triggered. It signals that *something changed*, and any call on its socket
may consume the signal. So the absence of a signal is meaningful only if the last call found no
message. These sockets are queried even without a signal:

- new ones, and those that the last `poll` returned: their reader may have left messages behind;
- those that their owner reports with `used`, after sending on them or reading outside a poll;
- all of them, periodically, so that a forgotten `used` delays a message and does not strand it.

The busy sockets have readers that query before every message anyway. These are registered with
`register_drained`, and the poller passes their signals on without a query of its own.

**A registered socket belongs to the poller, and only `close` ends it.** There is no way to
unregister one, so no iteration can leave a closed socket in the poll set. The poller takes objects
and never numbers, because the next socket may get the number of a closed one.
"""

import select
from collections.abc import Callable, Mapping
from operator import attrgetter, methodcaller
from typing import Any, Protocol, cast

import zmq
import zmq.backend

from zraft import clock


class Pollable(Protocol):
    """A ZeroMQ socket, or anything else with a descriptor, such as a plain socket."""

    def fileno(self) -> int: ...

    def close(self) -> None: ...


type Polled = Mapping[Any, int]
"""The result of a poll: pollable → events."""

_EVENTS = int(zmq.EVENTS)  # plain numbers: every operation on a flag creates an object
_POLLIN, _RCVMORE, _NOBLOCK = int(zmq.POLLIN), int(zmq.RCVMORE), int(zmq.NOBLOCK)
_is_closed, _fileno = attrgetter("closed"), methodcaller("fileno")

send_part = zmq.backend.Socket.send
"""`zmq.Socket.send` without its Python wrapper, which only adds options of draft sockets."""


def has_message(socket: zmq.Socket[bytes]) -> bool:
    """Return whether a message waits. That is cheaper than a `recv` that raises."""
    return socket.get(_EVENTS) & _POLLIN != 0  # type: ignore[operator]  # this option is an int


def receive_routed(router: zmq.Socket[bytes]) -> list[bytes]:
    """Return the parts of the message that waits in a ROUTER: the sender's id, and at least one."""
    parts = [router.recv(_NOBLOCK), router.recv(_NOBLOCK)]
    while router.get(_RCVMORE):
        parts.append(router.recv(_NOBLOCK))
    return parts


class PlainPoller(zmq.Poller):
    """`zmq.Poller` with the `close` of `Poller`, for the processes whose speed does not matter."""

    def close(self, pollable: Pollable) -> None:
        """Stop polling a socket, and close it."""
        self.unregister(pollable)
        pollable.close()


class Poller:
    """A cheaper `zmq.Poller` for mostly idle sockets. For ZeroMQ sockets it reports only input."""

    def __init__(self, sweep_ms: int) -> None:
        """`poll` queries every socket if it has not done so for `sweep_ms`."""
        self.ready: dict[Pollable, int] = {}
        """What the last wait has returned, without what was closed since."""
        self._sweep_ms = sweep_ms
        self._next_sweep_ms = 0
        self._poll = select.poll()
        self._wait: Callable[[float], list[tuple[int, int]]] = self._poll.poll
        self._reported: dict[int, Pollable] = {}  # whose signals are passed on as they are
        self._by_descriptor: dict[int, Pollable] = {}
        self._zmq_sockets: dict[zmq.Socket[bytes], int] = {}  # with their descriptors
        self._others: dict[Pollable, int] = {}
        self._to_ask: dict[zmq.Socket[bytes], None] = {}

    def __len__(self) -> int:
        return len(self._by_descriptor)

    def register(self, pollable: Pollable, events: int) -> None:
        """Take over a socket, or change its `events`. A plain one may wait for `zmq.POLLOUT`."""
        descriptor = pollable.fileno()
        if isinstance(pollable, zmq.Socket):
            assert events == zmq.POLLIN, "sending never waits"
            self._zmq_sockets[pollable] = descriptor
            self.used(pollable)
        else:
            self._others[pollable] = descriptor
            self._reported[descriptor] = pollable
        self._by_descriptor[descriptor] = pollable
        self._poll.register(descriptor, select.POLLIN if events == zmq.POLLIN else select.POLLOUT)

    def register_drained(self, socket: zmq.Socket[bytes]) -> None:
        """Wait for input on a socket that may be reported although it has none.

        Whenever it is reported, its owner must read until `has_message` is false, or call `used`.
        """
        self.register(socket, zmq.POLLIN)
        self._reported[self._zmq_sockets[socket]] = socket

    def close(self, pollable: Pollable) -> None:
        """Stop polling a socket, and close it. This is idempotent.

        It also leaves `ready`, so a loop over that result must run over a copy.
        """
        if isinstance(pollable, zmq.Socket):
            descriptor = self._zmq_sockets.pop(pollable, None)
            self._to_ask.pop(pollable, None)
        else:
            descriptor = self._others.pop(pollable, None)
        if descriptor is not None:
            del self._by_descriptor[descriptor]
            self._reported.pop(descriptor, None)
            self._poll.unregister(descriptor)
        self.ready.pop(pollable, None)
        pollable.close()

    def used(self, socket: zmq.Socket[bytes]) -> None:
        """Record a call on a registered socket, which may have consumed its signal."""
        self._to_ask[socket] = None

    def set_clock_rate(self, rate: float) -> None:
        """Take timeouts as times on a clock that runs at `rate`, under a clock fault."""
        wait = self._poll.poll
        self._wait = wait if rate == 1 else lambda timeout_ms: wait(timeout_ms / rate)

    def poll(self, timeout_ms: int) -> dict[Pollable, int]:
        """Wait until something is ready, and return all that is.

        This may return nothing before the time is up: descriptors also signal new connections.
        """
        now_ms = clock.now_ms()
        if now_ms >= self._next_sweep_ms:
            self._next_sweep_ms = now_ms + self._sweep_ms
            self._to_ask = dict.fromkeys(self._zmq_sockets)
        return self.wait(timeout_ms)

    def wait_without(self, socket: zmq.Socket[bytes], timeout_ms: int) -> None:
        """Wait until anything but this socket is ready. The next wait returns what that was."""
        descriptor = self._zmq_sockets[socket]
        self._poll.modify(descriptor, 0)
        self.wait(timeout_ms)
        self._poll.modify(descriptor, select.POLLIN)

    def wait(self, timeout_ms: int) -> dict[Pollable, int]:
        """Do what `poll` does, without the periodic query of all sockets."""
        # Otherwise this bug would show only if the socket happened to be queried.
        if any(map(_is_closed, self._zmq_sockets)) or -1 in map(_fileno, self._others):
            raise RuntimeError("a registered socket was closed, but not by its poller")
        ready: dict[Pollable, int] = {}
        if self._to_ask:
            to_ask, self._to_ask = self._to_ask, {}
            for socket in to_ask:
                if has_message(socket):
                    ready[socket] = _POLLIN
                    self._to_ask[socket] = None
                    timeout_ms = 0
        for descriptor, events in self._wait(timeout_ms):
            if descriptor in self._reported:
                ready[self._reported[descriptor]] = events
                continue
            socket = cast("zmq.Socket[bytes]", self._by_descriptor[descriptor])
            if has_message(socket):
                ready[socket] = _POLLIN
                self._to_ask[socket] = None
        self.ready = ready
        return ready
