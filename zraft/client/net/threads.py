"""Threads of the operating system, also in programs that gevent or eventlet have patched.

Those libraries turn `threading` into greenlets, which run only while the others wait. A lease must
be renewed while its holder computes or blocks in C, so background work gets a real thread. That
thread must not touch a greenlet's locks, and a greenlet must not block on a real one.
"""

import _thread
import os
import select
import signal
import sys
from collections.abc import Callable
from contextlib import suppress
from importlib import import_module
from threading import Event, Thread
from typing import Any
from weakref import WeakSet

from zraft.client.net.forks import ForkFlag, fork_flag
from zraft.errors import ControlError
from zraft.system import wakeups

__all__ = [
    "NO_PROCESS",
    "Event",
    "Eventlet",
    "Gevent",
    "Mutex",
    "NoTruthValue",
    "Process",
    "green_library",
    "make_event",
    "original",
    "start_thread",
]

_PATCHED = ("socket", "select", "time")  # any of these, or the threads, means greenlets
_MODULES = {"_thread": _thread, "os": os, "select": select}  # a finalizer at exit cannot import


class Mutex(_thread.RLock):  # type: ignore[misc]
    """A real, reentrant lock that no signal handler's exception leaves held.

    Its block must have no loop that ends in an `if`, and no comprehension with one: an exception
    at such a loop's jump can skip every handler of the function. Use a function or a generator for
    that. `tests/cluster/client/test_mutexes.py` checks the bytecode.
    """

    # Python may run handlers after an `__enter__` in C, and then skip `__exit__`. It runs
    # none after a function in Python, but it does before one, so `__exit__` must stay in C.
    # https://github.com/python/cpython/issues/148874
    def __enter__(self) -> None:  # type: ignore[override]
        try:
            self.acquire()
        except BaseException:
            try:  # noqa: SIM105  # an interrupt could follow any other call, and skip the release
                self.release()
            except RuntimeError:  # it was not acquired
                pass
            raise


class ProcessIdentity:
    """What belongs to one process, and not to its forks."""

    def __init__(self, is_current: ForkFlag) -> None:
        self.is_current = is_current
        """`is_current[0]` is a faster `is Process.current`, for the path of each call."""
        self.lock = Mutex()
        self.pid = os.getpid()
        self.forks: dict[int, ProcessIdentity] = {}


class _Process:
    """The process that runs this code."""

    def __init__(self) -> None:
        self.inherited: list[object] = []
        """What a fork keeps of its parent's clients, so that no finalizer closes their sockets."""
        self.events: WeakSet[Event] = WeakSet()
        self._identity = ProcessIdentity(fork_flag())

    @property
    def current(self) -> ProcessIdentity:
        """Another object after each fork."""
        identity = self._identity
        return identity if identity.is_current[0] else self._succeed(identity)

    @property
    def lock(self) -> Any:
        """Guards rare and short steps of all clients. A fork has a new one, which is not held."""
        return self.current.lock

    def on_fork(self) -> None:
        """Begin as a child, even under an emulator that has not cleared the flag."""
        if os.getpid() != self._identity.pid:  # an earlier hook may have used a client
            self._identity.is_current = NO_PROCESS.is_current
            self._succeed(self._identity)

    def _succeed(self, parent: ProcessIdentity) -> ProcessIdentity:
        # After a fork from C, several threads may get here at once, and they share no lock yet.
        identity = parent.forks.setdefault(os.getpid(), ProcessIdentity(fork_flag()))
        with identity.lock:
            if self._identity is parent:
                self._renew_events()
                self._identity = identity
        return identity

    def _renew_events(self) -> None:
        for event in self.events:  # a thread of the parent may have held its lock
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
        if sys.is_finalizing():
            return False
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

    def make_lock(self) -> Any:
        """Return a lock for the greenlets of this thread."""
        return import_module("gevent.lock").Semaphore()


class Eventlet:
    """The parts of eventlet that a client needs; the methods are those of `Gevent`."""

    def original(self, module: str, name: str) -> Any:
        """Return an attribute of a module as it was before the patching."""
        return getattr(sys.modules["eventlet.patcher"].original(module), name)

    def can_switch(self) -> bool:
        """Return whether the caller may yield."""
        if sys.is_finalizing():
            return False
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

    def make_lock(self) -> Any:
        """Return a lock for the greenlets of this thread."""
        return import_module("eventlet.semaphore").Semaphore()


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


def start_thread(name: str, run: Callable[[], object]) -> Callable[[float], None]:
    """Start a daemon thread with all signals blocked; return a join that takes a timeout.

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

    def join(timeout_s: float) -> None:
        if running.acquire(timeout=timeout_s):
            running.release()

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
    event = _Event() if green_library() is None else _GreenEvent()
    with Process.lock:
        Process.events.add(event)
    return event


class NoTruthValue:
    """For events: `if lock.lost:` would always be true.

    To mean "is set" would not do either: `stop or Event()` would then drop a caller's event.
    """

    def __bool__(self) -> bool:
        raise TypeError("an event is neither true nor false: write `lost.is_set()`, or `is None`")


class _Event(NoTruthValue, Event):
    pass


class _GreenEvent(_Event):
    """An event that wakes each waiter through a descriptor, which a hub can watch."""

    def __init__(self) -> None:
        self._is_set = False
        self._waiters: set[int] = set()
        self._guard = Mutex()  # never held across a switch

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


NO_PROCESS = ProcessIdentity(b"\0")
Process = _Process()
os.register_at_fork(after_in_child=Process.on_fork)
