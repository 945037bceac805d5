"""Signal delivery through a pipe, which the event loop polls like a socket.

A handler only records the signal; the loop acts on it, at a fixed point of its turn. The wake-up
descriptor makes the poll return. Without it, a signal interrupts the poll, and pyzmq then waits in
whole seconds because it truncates its clock. That would delay every timer of a process that gets
many signals.

A process inherits blocked and ignored signals through exec. If it was started with SIGTERM blocked,
it could never be stopped gracefully. So a node calls `reset_inherited` first.
"""

import contextlib
import os
import signal
from collections.abc import Iterator
from types import FrameType
lazy import ctypes

from zraft.system import IS_LINUX
lazy from zraft.system.portable import terminate_after

STOP_SIGNALS = frozenset({signal.SIGTERM, signal.SIGINT})
POWER_SIGNAL: signal.Signals = getattr(signal, "SIGPWR", signal.SIGPROF)
"""Cuts a node's power. Both end a process that has no handler, and nothing else sends them."""
REOPEN_SIGNAL = signal.SIGHUP
NOTED_SIGNALS = (
    signal.SIGTERM,
    signal.SIGINT,
    signal.SIGHUP,
    signal.SIGUSR1,  # has no meaning here, and must not end the process
    signal.SIGUSR2,
)
_READ_BYTES = 4096
_POLL_PARENT_S = 1.0
_PR_SET_PDEATHSIG = 1


def reset_inherited() -> None:
    """Unblock every signal, and restore the default action of those that end a process.

    Until there is a `Signals` object, a node has nothing to lose: SIGTERM and SIGINT just end it.
    """
    signal.pthread_sigmask(signal.SIG_SETMASK, [])
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, signal.SIG_DFL)


def end_with_parent(parent: int) -> bool:
    """Ask for SIGTERM when the parent ends; return False if it has already ended.

    The kernel does not report a parent that died before this call, so check afterwards.
    """
    if IS_LINUX:
        ctypes.CDLL(None, use_errno=True).prctl(_PR_SET_PDEATHSIG, int(signal.SIGTERM), 0, 0, 0)
    elif os.getppid() == parent:
        terminate_after(parent)
    return os.getppid() == parent


class ParentWatch:
    """`end_with_parent` without a thread, for a process whose loop calls `poll` regularly."""

    def __init__(self, parent: int) -> None:
        self._parent = parent
        self._is_polled = not IS_LINUX

    def start(self) -> bool:
        """Return False if the parent has already ended."""
        return os.getppid() == self._parent if self._is_polled else end_with_parent(self._parent)

    def poll(self) -> None:
        """Raise SIGTERM once if the parent has ended, unless the kernel does that."""
        if self._is_polled and os.getppid() != self._parent:
            self._is_polled = False
            signal.raise_signal(signal.SIGTERM)

    @contextlib.contextmanager
    def polled_by_timer(self) -> Iterator[None]:
        """Keep watching during a step before the loop that may hang. This uses SIGALRM."""
        if not self._is_polled:
            yield
            return
        before = signal.signal(signal.SIGALRM, lambda *_: self.poll())
        signal.setitimer(signal.ITIMER_REAL, _POLL_PARENT_S, _POLL_PARENT_S)
        try:
            yield
        finally:
            signal.setitimer(signal.ITIMER_REAL, 0)
            signal.signal(signal.SIGALRM, before)


class Signals:
    """The pending signals of an event loop. One per process, in the main thread only."""

    def __init__(self) -> None:
        """Install the handlers and the pipe; `fd` is readable after a signal."""
        self.fd, self._write_fd = os.pipe()
        os.set_blocking(self.fd, False)
        os.set_blocking(self._write_fd, False)
        self._noted: set[int] = set()
        self._wakeup_before = signal.set_wakeup_fd(self._write_fd, warn_on_full_buffer=False)
        self._handlers_before = {
            number: signal.signal(number, self._note) for number in NOTED_SIGNALS
        }

    def fileno(self) -> int:
        """Return `fd`, for a poller."""
        return self.fd

    @property
    def pending(self) -> set[int]:
        """The signals that arrived and were not taken yet."""
        return {*self._noted}

    def take(self) -> set[int]:
        """Return the numbers of the signals that arrived since the last call.

        This empties the pipe first. So a signal that arrives in between may wake the loop once more
        for nothing, but no signal is left without a byte. A full pipe loses bytes, not signals.
        """
        taken: set[int] = set()
        with contextlib.suppress(BlockingIOError):  # empty
            while data := os.read(self.fd, _READ_BYTES):
                taken.update(data)
        noted, self._noted = self._noted, set()
        return taken | noted

    def close(self) -> None:
        """Restore the handlers and the wake-up descriptor, and close the pipe."""
        for number, handler in self._handlers_before.items():
            signal.signal(number, handler)
        signal.set_wakeup_fd(self._wakeup_before)
        os.close(self.fd)
        os.close(self._write_fd)

    def _note(self, number: int, _frame: FrameType | None) -> None:
        self._noted.add(number)
