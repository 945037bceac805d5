"""Exceptions from signal handlers: recognizing them, deferring them, and raising SystemExit."""

import contextlib
import signal
import sys
from collections.abc import Iterator
from types import FrameType
from typing import NoReturn

if sys.platform == "win32":  # all that needs a POSIX system imports this module first
    raise ImportError("on Windows, this part of zraft works only in WSL")

TERMINATING_SIGNALS = (signal.SIGTERM, signal.SIGHUP)
_OWN_PACKAGES = ("zraft", "zmq")


def is_interrupt(error: BaseException) -> bool:
    """Return whether the program has raised an exception into zraft's code, which just caught it.

    Python runs a signal handler after a system call has succeeded, still inside its `try`. The
    class tells nothing, because a handler may raise TimeoutError or any other OSError. But the
    handler's frame is in the traceback. Only Ctrl-C and an exception that another thread has sent
    come without a frame, and those have no arguments.
    """
    entry = error.__traceback__
    while entry is not None:
        frame = entry.tb_frame
        # pyzmq's compiled frames have no module, but a function's name begins with it.
        package = frame.f_globals.get("__name__", frame.f_code.co_name).partition(".")[0]
        if package not in _OWN_PACKAGES and package not in sys.stdlib_module_names:
            return True
        entry = entry.tb_next
    return not error.args


def raise_if_interrupt(error: BaseException) -> None:
    """Call this first in an `except` that expects a failed system call; see `is_interrupt`."""
    if is_interrupt(error):
        raise error


def raise_if_read_interrupted(error: BaseException) -> None:
    """Do the same for a file. Tracers and mocks wrap `open`, so its errors may have any frames."""
    if getattr(error, "filename", None) is None:
        raise_if_interrupt(error)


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
