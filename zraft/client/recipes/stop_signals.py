"""SIGTERM and Ctrl-C during `queue.work`: the first stops a worker, and the second interrupts it.

A handler that the program has installed runs too. One event loop may run several workers, so the
first of them installs the handlers, and the last one removes them.
"""

from __future__ import annotations

import asyncio
import logging
import os
import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from types import FrameType
from typing import Any

from zraft import clock
from zraft.system.signals import STOP_SIGNALS

ECHO_MS = 100  # a wrapper such as timeout(1) signals both its child and the whole group

_logger = logging.getLogger("zraft")
_listeners: list[_Listener] = []
_earlier_handlers: dict[int, Any] = {}


class _Listener:
    def __init__(
        self, stop: Callable[[], object], interrupt: Callable[[BaseException], object]
    ) -> None:
        self.interrupt = interrupt
        self._stop = stop
        self._stopped_ms: int | None = None

    def on_signal(self, number: int) -> None:
        if self._stopped_ms is None:
            self._stopped_ms = clock.now_ms()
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
) -> Iterator[None]:
    """Handle both signals in a block. `interrupt` gets the exception that is to end the program."""
    listener = _Listener(stop, interrupt)
    with suppress(ValueError):  # this is not the main thread
        for number in STOP_SIGNALS:
            if (earlier := signal.signal(number, _on_signal)) is not _on_signal:
                _earlier_handlers[number] = earlier
        _listeners.append(listener)
    try:
        yield
    finally:
        if listener in _listeners:
            _listeners.remove(listener)
            if not _listeners:
                _restore()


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
    """Return False for the handlers of Python and of `asyncio.run`, which would interrupt a job."""
    owner = getattr(getattr(handler, "func", None), "__self__", None)
    is_default = handler is signal.default_int_handler or isinstance(owner, asyncio.Runner)
    return callable(handler) and not is_default


def _restore() -> None:
    for number, earlier in _earlier_handlers.items():
        if signal.getsignal(number) is _on_signal:
            signal.signal(number, earlier or signal.SIG_DFL)


def _leave_parent() -> None:
    """Let SIGTERM end a job's child processes, as a `multiprocessing.Pool` expects."""
    _listeners.clear()
    _restore()


os.register_at_fork(after_in_child=_leave_parent)
