"""SIGTERM and Ctrl-C during `queue.work`: the first stops a worker, and the second interrupts it.

A handler that the program has installed runs too. One event loop may run several workers, so the
first of them installs the handlers, and the last one removes them.
"""

import asyncio
import logging
import os
import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from types import FrameType
from typing import Any

from zraft import clock
from zraft.system.signals import STOP_SIGNALS

ECHO_MS = 100  # a wrapper such as timeout(1) signals both its child and the whole group

_logger = logging.getLogger("zraft")
_listeners: list[Listener] = []
_earlier_handlers: dict[int, Any] = {}
_blocked_for_fork: ContextVar[frozenset[int]] = ContextVar("blocked_for_fork", default=frozenset())
"""Each thread has a signal mask of its own, and several may fork at once."""


class Listener:
    """What the signals do to one worker."""

    def __init__(
        self, stop: Callable[[], object], interrupt: Callable[[BaseException], object]
    ) -> None:
        self.interrupt = interrupt
        self.first_signal: signal.Signals | None = None
        self._stop = stop
        self._stopped_ms: int | None = None

    def on_signal(self, number: int) -> None:
        if self._stopped_ms is None:
            self._stopped_ms = clock.now_ms()
            self.first_signal = signal.Signals(number)
            self._stop()
            with suppress(RuntimeError):  # the signal has interrupted a write to the same stream
                _logger.warning("stopping after the running jobs; a second signal releases them")
        elif clock.now_ms() - self._stopped_ms >= ECHO_MS:
            _restore()  # so that a third signal ends a process that is stuck
            is_ctrl_c = number == signal.SIGINT
            self.interrupt(KeyboardInterrupt() if is_ctrl_c else SystemExit(128 + number))


@contextmanager
def stop_signals(
    stop: Callable[[], object], interrupt: Callable[[BaseException], object]
) -> Iterator[Listener]:
    """Handle both signals in a block. `interrupt` gets the exception that is to end the program."""
    listener = Listener(stop, interrupt)
    with suppress(ValueError):  # this is not the main thread
        for number in STOP_SIGNALS:
            if (earlier := signal.signal(number, _on_signal)) is not _on_signal:
                _earlier_handlers[number] = earlier
        _listeners.append(listener)
    try:
        yield listener
    finally:
        if listener in _listeners:
            _listeners.remove(listener)
            if not _listeners:
                _restore()


def heed_sigterm_as_pid_1() -> None:
    """Let SIGTERM end a container's first process while no worker runs, as it ends any other.

    Linux drops a signal for PID 1 unless it has a handler.
    """
    if os.getpid() == 1 and signal.getsignal(signal.SIGTERM) is signal.SIG_DFL:
        signal.signal(signal.SIGTERM, _terminate)


def _terminate(number: int, _frame: FrameType | None) -> None:
    if signal.getsignal(number) is not _on_signal:  # a program's handler may call the one before it
        os._exit(128 + number)


def _on_signal(number: int, frame: FrameType | None) -> None:
    for listener in _listeners:
        listener.on_signal(number)
    if _is_programs_own(earlier := _earlier_handlers[number]):
        try:
            earlier(number, frame)
        except (SystemExit, KeyboardInterrupt) as error:  # it must not count as a job's failure
            for listener in _listeners:
                listener.interrupt(error)
            raise


def _is_programs_own(handler: Any) -> bool:
    """Return False for a default handler, also that of `asyncio.run`: it would interrupt a job."""
    owner = getattr(getattr(handler, "func", None), "__self__", None)
    is_default = handler in (signal.default_int_handler, _terminate)
    return callable(handler) and not (is_default or isinstance(owner, asyncio.Runner))


def _restore() -> None:
    for number, earlier in _earlier_handlers.items():
        if signal.getsignal(number) is _on_signal:
            signal.signal(number, earlier or signal.SIG_DFL)


def _block_for_fork() -> None:
    """Keep a signal for the child pending until the child has its own handlers.

    A pool may terminate a child that has only just been forked. The signal would meet our handler
    there, or Python would drop it, and the pool would wait for that child for ever.
    """
    if _listeners or signal.getsignal(signal.SIGTERM) is _terminate:
        _blocked_for_fork.set(STOP_SIGNALS - signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS))


def _unblock_after_fork() -> None:
    if blocked := _blocked_for_fork.get():
        _blocked_for_fork.set(frozenset())
        signal.pthread_sigmask(signal.SIG_UNBLOCK, blocked)


def _leave_parent() -> None:
    """Let SIGTERM end a job's child processes, as a `multiprocessing.Pool` expects."""
    _listeners.clear()
    _restore()
    if signal.getsignal(signal.SIGTERM) is _terminate:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
    _unblock_after_fork()


os.register_at_fork(
    before=_block_for_fork, after_in_parent=_unblock_after_fork, after_in_child=_leave_parent
)
