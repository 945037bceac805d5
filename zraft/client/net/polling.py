"""The blocking client's poller: waits for its descriptors, or until another caller wakes it.

Any caller of a client may receive the reply that another one waits for: a thread, a greenlet or a
signal handler. It then calls `wake`. The driver's mutex guards all methods except `wait`.

Of several greenlets, the first lets the hub watch the epoll descriptor, and the others wait for the
first: eventlet allows only one reader of a descriptor.
"""

import errno
import select
import sys
import weakref
from collections.abc import Callable, Collection

from zraft.client.net.threads import Event, Eventlet, Gevent, Process, green_library, original
from zraft.system import wakeups
from zraft.system.interrupts import raise_if_interrupt

MAX_EVENTS = 32  # of one wait; the others stay readable
MAX_WAIT_MS = 3_600_000  # epoll takes no more than 24 days


class Poller:
    """An epoll object that can be woken, and that lets other greenlets run if `may_switch()`."""

    def __init__(self, may_switch: Callable[[], bool] = lambda: True) -> None:
        self._may_switch = may_switch
        ends = wakeups.open_wakeup()
        self._wakeup, self._waker = ends[0], ends[-1]
        self._closers = [weakref.finalize(self, original("os", "close"), end) for end in ends]
        for close in self._closers:
            close.atexit = False  # the program's own handlers may come later
        if sys.platform == "linux":
            self._epoll: select.epoll = original("select", "epoll")()
        else:
            self._epoll = PollSet(self._waker)
        self.register(self._wakeup)
        self._process = Process.current
        self._is_woken = False
        self._first_returned: Event | None = None  # while a greenlet watches the descriptor

    def register(self, descriptor: int) -> None:
        """Watch a descriptor for reading."""
        self._epoll.register(descriptor, select.POLLIN)

    def unregister(self, descriptor: int) -> None:
        """Stop watching a descriptor, if it is watched."""
        try:
            self._epoll.unregister(descriptor)
        except FileNotFoundError as error:
            raise_if_interrupt(error)

    def wait(self, timeout_ms: int) -> Collection[int]:
        """Return the readable descriptors, after waiting up to `timeout_ms` for one or a `wake`."""
        if timeout_ms <= 0:
            return dict(self._epoll.poll(0, MAX_EVENTS))
        timeout_s = min(timeout_ms, MAX_WAIT_MS) / 1000
        green = green_library()
        if green is not None and green.can_switch() and self._may_switch():
            if (returned := self._first_returned) is not None:
                returned.wait(timeout_s)
                return []
            self._watch_as_first(green, timeout_s)
            timeout_s = 0
        ready = dict(self._epoll.poll(timeout_s, MAX_EVENTS))
        if self._wakeup in ready and self._process.is_current[0]:  # a fork shares the counter
            try:
                wakeups.drain(self._wakeup)
            except BlockingIOError as error:
                raise_if_interrupt(error)
            finally:
                self._is_woken = False
        return ready

    def _watch_as_first(self, green: Gevent | Eventlet, timeout_s: float) -> None:
        returned = self._first_returned = green.make_event()
        try:
            if sys.platform == "linux":
                green.wait_readable(self._epoll.fileno(), timeout_s)
            else:
                self._epoll.wait_in_hub(green, timeout_s)
        finally:
            self._first_returned = None
            returned.set()

    def wake(self) -> None:
        """End the waits in progress, or else the next one."""
        if not self._is_woken and not self._epoll.closed:
            self._is_woken = True
            wakeups.post(self._waker, 1)

    def close(self) -> None:
        """Close the descriptors. No wait may be in progress."""
        self._epoll.close()
        for close in self._closers:
            close()


class PollSet:
    """What `Poller` needs of an epoll object, made from poll(2), for systems other than Linux.

    A wait in progress does not see a change of the set, so each change ends it through `waker`.
    """

    def __init__(self, waker: int) -> None:
        self.closed = False
        self._waker = waker
        self._events: dict[int, int] = {}
        self._make_poll = original("select", "poll")

    def register(self, descriptor: int, events: int) -> None:
        """Watch a descriptor."""
        self._events[descriptor] = events
        self._on_change()

    def unregister(self, descriptor: int) -> None:
        """Stop watching a descriptor, if it is watched."""
        self._events.pop(descriptor, None)
        self._on_change()

    def _on_change(self) -> None:
        if not self.closed:
            wakeups.post(self._waker, 1)

    def poll(self, timeout_s: float, max_events: int) -> list[tuple[int, int]]:
        """Wait, and return the descriptors that are ready, with their events."""
        poll = self._make_poll()  # a new one, because a signal handler may wait within a wait
        for descriptor, events in self._events.copy().items():
            poll.register(descriptor, events)
        ready: list[tuple[int, int]] = poll.poll(1000 * timeout_s)
        return ready[:max_events]

    def wait_in_hub(self, green: Gevent | Eventlet, timeout_s: float) -> None:
        """Let other greenlets run until a descriptor is readable or the time is up."""
        try:
            green.wait_any_readable([*self._events], timeout_s)
        except OSError as error:
            if error.errno != errno.EBADF:  # another thread has just removed and closed one
                raise

    def close(self) -> None:
        """Stop using `waker`."""
        self.closed = True
