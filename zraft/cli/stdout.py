"""Guards standard output: against other users, and against the prints of a user's modules."""

import atexit
import os
import stat
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, redirect_stdout, suppress
from typing import IO, Any

from zraft.cli.output import Output

STDOUT_PATHS = frozenset({"/dev/stdout", "/dev/fd/1", "/proc/self/fd/1"})


def make_file_private(file: IO[Any]) -> None:
    """Let only its owner read a file that gets stored data or a secret, if it is a regular one."""
    with suppress(OSError):  # it has no descriptor, or is another user's
        if stat.S_ISREG(mode := os.fstat(file.fileno()).st_mode):
            os.fchmod(file.fileno(), mode & stat.S_IRWXU)


@contextmanager
def reserved_stdout(out: Output) -> Iterator[None]:
    """Send to stderr whatever is not written through `out`."""
    with ExitStack() as stack:
        if out.stdout is sys.__stdout__ and sys.__stderr__ is not None:
            stack.enter_context(_own_descriptor(out))
        with redirect_stdout(sys.stderr):
            yield


@contextmanager
def _own_descriptor(out: Output) -> Iterator[None]:
    """Do that for descriptor 1, to which C libraries and child processes write."""
    usual = out.stdout
    usual.flush()
    by_line = usual.line_buffering or getattr(usual, "write_through", False)
    out.stdout = os.fdopen(os.dup(1), "w", 1 if by_line else -1, usual.encoding, usual.errors)
    os.dup2(2, 1)
    try:
        yield
    finally:
        with suppress(OSError):
            usual.flush()
        os.dup2(out.stdout.fileno(), 1)
        with suppress(OSError):  # the reader has gone
            out.stdout.close()
        out.stdout = usual
        atexit.register(_divert_at_exit)  # the last one runs first, before those of the modules


def _divert_at_exit() -> None:
    with suppress(OSError, ValueError):
        sys.stdout.flush()
        os.dup2(2, 1)
