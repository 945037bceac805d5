"""Threads of the operating system, also in programs that gevent or eventlet have patched.

Those libraries turn `threading` into greenlets, which run only while the others wait. A lease must
be renewed while its holder computes or blocks in C, so background work gets a real thread. That
thread must not touch a greenlet's locks, and a greenlet must not block on a real one.
"""

from __future__ import annotations

import _thread
import os
import select
import signal
import sys
from collections.abc import Callable
from contextlib import suppress
from importlib import import_module
from threading import Event, Thread
from typing import Any, ClassVar
from weakref import WeakSet

from zraft.errors import ControlError
from zraft.system import wakeups

__all__ = [
    "Event",
    "Eventlet",
    "Gevent",
    "Process",
    "green_library",
    "make_event",
    "original",
    "start_thread",
]

_PATCHED = ("socket", "select", "time")  # any of these, or the threads, means greenlets
_MODULES = {"_thread": _thread, "os": os, "select": select}  # a finalizer at exit cannot import


class Process:
    """Identifies the current process: after a fork, `current` is another object.

    Clients compare it on every call, which `os.getpid` is too slow for.
    """

    current = object()
    lock: ClassVar[Any]
    """Guards rare and short steps of all clients. A fork has a new one, so it is never held."""
    inherited: ClassVar[list[object]] = []
    """What a fork keeps of its parent's clients, so that no finalizer closes their descriptors."""


_events: WeakSet[Event] = WeakSet()


def _on_fork() -> None:
    Process.current, Process.lock = object(), original("_thread", "RLock")()
    for event in _events:  # another thread may have held its lock
        was_set = event.is_set()
        type(event).__init__(event)
        if was_set:
            event.set()


class _Elapsed(Exception):
    """Ends our own wait. A timeout of the program is another exception, and passes through."""


class Gevent:
    """The parts of gevent that a client needs."""

    def original(self, module: str, name: str) -> Any:
        """Return an attribute of a module as it was before the patching."""
        return sys.modules["gevent.monkey"].get_original(module, name)

    def can_switch(self) -> bool:
        """Return whether the caller may yield. The hub, which runs signal handlers, may not."""
        gevent = import_module("gevent")
        return gevent.getcurrent() is not gevent.get_hub()

    def wait_readable(self, descriptor: int, timeout_s: float | None) -> None:
        """Let other greenlets run until a descriptor is readable or the time is up."""
        with suppress(_Elapsed):
            import_module("gevent.socket").wait_read(descriptor, timeout_s, _Elapsed())

    def wait_any_readable(self, descriptors: list[int], timeout_s: float) -> None:
        """Like `wait_readable`, for several descriptors."""
        poll = import_module("gevent.select").poll()  # its `select` ends at descriptor 1023
        for descriptor in descriptors:
            poll.register(descriptor, select.POLLIN)
        poll.poll(1000 * timeout_s)

    def make_event(self) -> Event:
        """Return an event for the greenlets of this thread."""
        event: Event = import_module("gevent.event").Event()
        return event


class Eventlet:
    """The parts of eventlet that a client needs; the methods are those of `Gevent`."""

    def original(self, module: str, name: str) -> Any:
        """Return an attribute of a module as it was before the patching."""
        return getattr(sys.modules["eventlet.patcher"].original(module), name)

    def can_switch(self) -> bool:
        """Return whether the caller may yield."""
        hub = import_module("eventlet.hubs").get_hub()
        return import_module("greenlet").getcurrent() is not hub.greenlet

    def wait_readable(self, descriptor: int, timeout_s: float | None) -> None:
        """Let other greenlets run until a descriptor is readable or the time is up."""
        with suppress(_Elapsed):
            trampoline = import_module("eventlet.hubs").trampoline
            trampoline(descriptor, read=True, timeout=timeout_s, timeout_exc=_Elapsed)

    def wait_any_readable(self, descriptors: list[int], timeout_s: float) -> None:
        """Like `wait_readable`, for several descriptors."""
        import_module("eventlet.green.select").select(descriptors, [], [], timeout_s)

    def make_event(self) -> Event:
        """Return an event for the greenlets of this thread."""
        event: Event = import_module("eventlet.green.threading").Event()
        return event


def green_library() -> Gevent | Eventlet | None:
    """Return the library that has patched this program, if any. This imports neither."""
    monkey = sys.modules.get("gevent.monkey")
    if monkey is not None and any(map(monkey.is_module_patched, (*_PATCHED, "threading"))):
        return Gevent()
    patcher = sys.modules.get("eventlet.patcher")
    if patcher is not None and any(map(patcher.is_monkey_patched, (*_PATCHED, "thread"))):
        return Eventlet()
    return None


def original(module: str, name: str) -> Any:
    """Return an attribute of a standard module that no library has replaced."""
    green = green_library()
    return getattr(_MODULES[module], name) if green is None else green.original(module, name)


def start_thread(name: str, run: Callable[[], None]) -> Callable[[], None]:
    """Start a daemon thread with all signals blocked; return a function that joins it.

    Raises:
        ControlError: no thread can be started.
    """
    running = original("_thread", "allocate_lock")()
    running.acquire()

    def run_and_release() -> None:
        try:
            run()
        finally:
            running.release()

    def join() -> None:
        with running:
            pass

    before = signal.pthread_sigmask(signal.SIG_BLOCK, ())
    try:
        signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())  # the thread inherits it
        if green_library() is not None:
            original("_thread", "start_new_thread")(run_and_release, ())
            return join
        thread = Thread(target=run, name=name, daemon=True)
        thread.start()
    except RuntimeError as error:
        raise ControlError(
            "the client cannot start its background thread",
            why=str(error),
            try_="raise the limit on threads (ulimit -u); at exit, use the client earlier",
        ) from error
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)
    return thread.join


def make_event() -> Event:
    """Return an event that any thread may set, and that threads and greenlets may wait for."""
    event = Event() if green_library() is None else _GreenEvent()
    _events.add(event)
    return event


class _GreenEvent(Event):
    """An event that wakes each waiter through a descriptor, which a hub can watch."""

    def __init__(self) -> None:
        self._is_set = False
        self._waiters: set[int] = set()
        self._guard = original("_thread", "RLock")()  # never held across a switch

    def is_set(self) -> bool:
        return self._is_set

    def set(self) -> None:
        with self._guard:
            self._is_set = True
            for descriptor in self._waiters:
                wakeups.post(descriptor, 1)

    def clear(self) -> None:
        self._is_set = False

    def wait(self, timeout: float | None = None) -> bool:
        if self._is_set or (timeout is not None and timeout <= 0):
            return self._is_set
        green = green_library()
        assert green is not None
        ends = wakeups.open_wakeup()
        try:
            with self._guard:
                self._waiters.add(ends[-1])
            if not self.is_set():
                green.wait_readable(ends[0], timeout)
        finally:
            with self._guard:
                self._waiters.discard(ends[-1])
            for end in ends:
                green.original("os", "close")(end)
        return self._is_set

    def __repr__(self) -> str:
        return f"<zraft event: {'set' if self._is_set else 'unset'}>"


Process.lock = original("_thread", "RLock")()
os.register_at_fork(after_in_child=_on_fork)
