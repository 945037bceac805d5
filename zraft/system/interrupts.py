"""Handling of terminating signals: deferred while ZeroMQ starts, and raised as SystemExit."""

from __future__ import annotations

import contextlib
import signal
from collections.abc import Iterator
from types import FrameType
from typing import NoReturn

TERMINATING_SIGNALS = (signal.SIGTERM, signal.SIGHUP)


@contextlib.contextmanager
def interrupt_later() -> Iterator[None]:
    """Delay Ctrl-C, SIGTERM and SIGHUP while sockets are created.

    The first socket of a context starts ZeroMQ's threads, which takes a while. If Ctrl-C interrupts
    this before the context knows the socket, the socket is never closed, and ending the context
    waits forever (4 of 12 attempts).
    """
    before = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT, *TERMINATING_SIGNALS})
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


@contextlib.contextmanager
def exit_on_signals() -> Iterator[None]:
    """Let SIGTERM and SIGHUP raise SystemExit, so that every `finally` runs, as after Ctrl-C.

    Only the first one counts: a closed terminal may send several, and they must not interrupt the
    cleanup. A signal that was ignored (nohup) stays so. Main thread only.
    """

    def end(number: int, _frame: FrameType | None) -> NoReturn:
        for other in TERMINATING_SIGNALS:
            signal.signal(other, signal.SIG_IGN)
        raise SystemExit(128 + number)

    before = {number: signal.getsignal(number) for number in TERMINATING_SIGNALS}
    for number, handler in before.items():
        if handler is not signal.SIG_IGN:
            signal.signal(number, end)
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
