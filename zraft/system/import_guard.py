"""Keeps the import of a user's module from taking over one of zraft's own processes.

An application's modules treat the process as theirs: they parse its arguments, and set variables,
handle signals and start threads. In the user's own program, as with `zraft.start`, that is right.
"""

import atexit
import os
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

EXIT_HANDLERS_S = 5
# Not those of timers: a profiler's timer would end a process that had lost its handler.
_OWN_SIGNALS = ("SIGCHLD", "SIGPIPE", "SIGTERM", "SIGINT", "SIGHUP")


class ImportGuard:
    """What the user's imports have done to this process."""

    def __init__(self) -> None:
        self.is_command = False
        self.has_imported = False
        self.earlier_values: dict[str, str | None] = {}
        """The environment variables that they have set, and what each was before."""

    @contextmanager
    def importing(self) -> Iterator[None]:
        """Guard the import in this block, if the process is one of zraft's own."""
        program = getattr(sys.modules["__main__"], "__package__", None) or ""
        if not (self.is_command or program.startswith("zraft.")):
            yield
            return
        self.has_imported = True
        before = {**os.environ}
        with _keeping_signals(), _without_arguments():
            yield
        for name, _ in os.environ.items() - before.items():
            self.earlier_values.setdefault(name, before.get(name))

    def exit_despite_threads(self, exit_code: int) -> None:
        """End the process now if Python would wait for a thread of an import; else return."""
        if not self.has_imported:
            return
        import threading

        if all(one.daemon or one is threading.main_thread() for one in threading.enumerate()):
            return
        if sys.platform != "win32":  # an exit handler may wait for such a thread too
            signal.signal(signal.SIGALRM, lambda *_: os._exit(exit_code))
            signal.alarm(EXIT_HANDLERS_S)
        for shut_down_pools in reversed(threading._threading_atexits):  # type: ignore[attr-defined]
            shut_down_pools()
        atexit._run_exitfuncs()  # ours delete temporary files
        with suppress(OSError, ValueError):
            sys.stdout.flush()
        os._exit(exit_code)


guard = ImportGuard()


@contextmanager
def _keeping_signals() -> Iterator[None]:
    get_handler, set_handler = signal.getsignal, signal.signal  # gevent replaces both
    handlers = {one: get_handler(one) for one in signal.Signals if one.name in _OWN_SIGNALS}
    try:
        yield
    finally:
        for number, handler in handlers.items():
            if handler is not None and get_handler(number) != handler:
                set_handler(number, handler)


@contextmanager
def _without_arguments() -> Iterator[None]:
    """Let `parse_args()` return its defaults. `sys.argv` stays, for the modules that read it."""
    from argparse import ArgumentParser

    def parse_given(parser: ArgumentParser, args: Any = None, namespace: Any = None) -> Any:
        return parse(parser, args or [], namespace)

    parse = ArgumentParser.parse_args
    ArgumentParser.parse_args = parse_given  # type: ignore[method-assign, assignment]
    try:
        yield
    finally:
        ArgumentParser.parse_args = parse  # type: ignore[method-assign]
