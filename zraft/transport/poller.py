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
"""

from __future__ import annotations

import select
from collections.abc import Iterable, Mapping
from typing import Any, TypeAlias

import zmq

from zraft import clock

Pollable: TypeAlias = "zmq.Socket[bytes] | int"
Polled: TypeAlias = Mapping[Any, int]
"""The result of a poll: socket or descriptor → events."""

_EVENTS = int(zmq.EVENTS)  # plain numbers: every operation on a flag creates an object
_POLLIN = int(zmq.POLLIN)


def has_message(socket: zmq.Socket[bytes]) -> bool:
    """Return whether a message waits. That is cheaper than a `recv` that raises."""
    return bool(int(socket.get(_EVENTS)) & _POLLIN)


class Poller:
    """A cheaper `zmq.Poller` for mostly idle sockets. For ZeroMQ sockets it reports only input."""

    def __init__(self, sweep_ms: int) -> None:
        """`poll` queries every socket if it has not done so for `sweep_ms`."""
        self._sweep_ms = sweep_ms
        self._next_sweep_ms = 0
        self._poll = select.poll()
        self._by_descriptor: dict[int, Pollable] = {}
        self._to_ask: dict[zmq.Socket[bytes], None] = {}

    def __len__(self) -> int:
        return len(self._by_descriptor)

    def register(self, pollable: Pollable, events: int) -> None:
        """Wait for `zmq.POLLIN`; or, with a plain descriptor, for `zmq.POLLOUT`."""
        if isinstance(pollable, int):
            descriptor = pollable
        else:
            assert events == zmq.POLLIN, "sending never waits"
            descriptor = int(pollable.get(zmq.FD))
            self.used(pollable)
        self._by_descriptor[descriptor] = pollable
        self._poll.register(descriptor, select.POLLIN if events == zmq.POLLIN else select.POLLOUT)

    def unregister(self, pollable: Pollable) -> None:
        """Stop polling a socket. It may already be closed, and its descriptor reused."""
        if not isinstance(pollable, int):
            self._to_ask.pop(pollable, None)
        for descriptor, owner in [*self._by_descriptor.items()]:
            if owner == pollable:
                del self._by_descriptor[descriptor]
                self._poll.unregister(descriptor)

    def used(self, socket: zmq.Socket[bytes]) -> None:
        """Record a call on a registered socket, which may have consumed its signal."""
        self._to_ask[socket] = None

    def drained(self, socket: zmq.Socket[bytes]) -> None:
        """Record that the last call on a socket found no message, which saves one query."""
        self._to_ask.pop(socket, None)

    def poll(self, timeout_ms: int) -> dict[Pollable, int]:
        """Wait until something is ready, and return all that is.

        This may return nothing before the time is up: descriptors also signal new connections.
        """
        to_ask: Iterable[zmq.Socket[bytes]] = self._to_ask
        now_ms = clock.now_ms()
        if now_ms >= self._next_sweep_ms:
            self._next_sweep_ms = now_ms + self._sweep_ms
            to_ask = [one for one in self._by_descriptor.values() if not isinstance(one, int)]
        self._to_ask = {}
        ready: dict[Pollable, int] = {}
        for socket in to_ask:
            self._ask(socket, ready)
        for descriptor, events in self._poll.poll(0 if ready else timeout_ms):
            pollable = self._by_descriptor[descriptor]
            if isinstance(pollable, int):
                ready[pollable] = events
            else:
                self._ask(pollable, ready)
        return ready

    def _ask(self, socket: zmq.Socket[bytes], ready: dict[Pollable, int]) -> None:
        if has_message(socket):
            ready[socket] = _POLLIN
            self._to_ask[socket] = None
