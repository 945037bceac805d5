"""Runs the check of a snapshot in a fork, where it can neither disturb nor stop the node.

The fork has none of the node's open files, and cannot write to a file. It ends as soon as the
user's code asks Python for anything else that reaches outside, such as a lock, a port or a
deletion. That guards against accidents, and not against code that wants to get out.
"""

import gc
import io
import os
import resource
import select
import signal
import sys
import warnings
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NoReturn

from msgspec import msgpack

from zraft.machine.base import Steps
from zraft.machine.snapshot_checks import Finding, Verdict

MAX_CHECK_S = 10
POLL_MS = 1
MAX_WHY_BYTES = 500  # so that a verdict is one atomic write to the pipe

_PIPE = 3  # the fork's descriptor for its verdict
_WRITING = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC
_OUTSIDE = ("os.", "shutil.", "tempfile.", "fcntl.", "socket.", "subprocess.", "sqlite3.connect")
_HARMLESS = frozenset(
    {"os.listdir", "os.scandir", "os.walk", "os.putenv", "os.unsetenv"}
    | {"socket.gethostname", "sqlite3.connect/handle"}
)


def run_isolated(check: Callable[[], Verdict]) -> Steps[Verdict]:
    """Return the verdict of a check, or why there is none. Each step waits for a moment."""
    try:
        return (yield from _run_in_fork(check))
    except OSError as error:
        return Verdict(Finding.UNCHECKED, f"the check has no process: {error}")


def _run_in_fork(check: Callable[[], Verdict]) -> Steps[Verdict]:
    reading, writing = os.pipe()
    with open(reading, "rb", buffering=0) as pipe:
        # The fork lacks the other threads. If it waits for one of them, its alarm ends it.
        with open(writing, "wb"), warnings.catch_warnings(action="ignore"):
            if not (pid := os.fork()):
                _serve(check, writing)
        try:
            poll = select.poll()
            poll.register(pipe, select.POLLIN)
            while not poll.poll(POLL_MS):
                yield
            answer = pipe.read(select.PIPE_BUF)
        finally:
            with suppress(ProcessLookupError, ChildProcessError):  # SIGCHLD may be ignored
                os.kill(pid, signal.SIGKILL)
                os.waitpid(pid, 0)
    if not answer:
        return Verdict(Finding.UNCHECKED, f"the check crashed, or took over {MAX_CHECK_S} s")
    return msgpack.decode(answer, type=Verdict)


def _serve(check: Callable[[], Verdict], pipe: int) -> NoReturn:
    try:
        gc.freeze()  # the finalizers of the node's garbage are the node's to run
        signal.set_wakeup_fd(-1)
        signal.signal(signal.SIGALRM, signal.SIG_DFL)
        signal.alarm(MAX_CHECK_S)
        os.dup2(pipe, _PIPE)
        os.closerange(_PIPE + 1, os.sysconf("SC_OPEN_MAX"))
        resource.setrlimit(resource.RLIMIT_FSIZE, (0, 0))  # also binds libraries in C
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        sys.stdout = sys.stderr = io.StringIO()
        sys.dont_write_bytecode = True
        sys.addaudithook(_end_if_outside)
        _end_with(check())
    finally:
        os._exit(1)


def _end_if_outside(event: str, arguments: tuple[Any, ...]) -> None:
    if event == "open":
        is_outside = arguments[2] & _WRITING
    elif event == "sqlite3.connect":
        is_outside = arguments[0] != ":memory:"
    else:
        is_outside = event.startswith(_OUTSIDE) and event not in _HARMLESS
    if is_outside:
        why = f"a second machine would use files, sockets or processes ({event})"
        _end_with(Verdict(Finding.UNCHECKED, why))


def _end_with(verdict: Verdict) -> NoReturn:
    why = verdict.why.encode(errors="replace")[:MAX_WHY_BYTES].decode(errors="ignore")
    os.write(_PIPE, msgpack.encode((verdict.finding, why)))
    os._exit(0)
