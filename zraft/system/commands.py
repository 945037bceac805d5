"""Tying a user's command to this process, and receiving signals on its behalf.

Linux signals a child when its parent dies, lets a process adopt orphans, and reports who sent a
signal. Elsewhere a shell does the first, nothing does the second, and the sender is inferred.
"""

import ctypes
import os
import signal
import subprocess
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import NamedTuple

from zraft.system import IS_LINUX

SI_KERNEL = 0x80  # in si_code: sent by the terminal or a timer, not by a process
_PR_SET_PDEATHSIG = 1
_PR_SET_CHILD_SUBREAPER = 36
# Looked up now: between fork and exec that could deadlock.
_prctl = ctypes.CDLL(None).prctl if IS_LINUX else None

_FOR_THE_FOREGROUND = frozenset({signal.SIGINT, signal.SIGQUIT, signal.SIGTSTP, signal.SIGWINCH})


class Received(NamedTuple):
    """A signal and its origin."""

    number: int
    is_from_kernel: bool  # from the terminal or a timer
    is_from_self: bool


def receive_signal(numbers: Iterable[int]) -> Received:
    """Wait for one of these signals, which must be blocked."""
    if sys.platform == "linux":
        info = signal.sigwaitinfo(numbers)
        received = Received(info.si_signo, info.si_code == SI_KERNEL, info.si_pid == os.getpid())
    else:
        number = signal.sigwait(numbers)
        is_typed = number in _FOR_THE_FOREGROUND and _is_in_foreground()
        received = Received(number, is_typed or number == signal.SIGALRM, number == signal.SIGPIPE)
    return received


def _is_in_foreground() -> bool:
    with suppress(OSError), open(os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK), "rb") as tty:
        return os.tcgetpgrp(tty.fileno()) == os.getpgrp()
    return False


def expect_children() -> None:
    """Make the kernel keep the exit status of children, and SIGCHLD for `receive_signal`.

    Without a handler, macOS discards SIGCHLD even while it is blocked.
    """
    signal.signal(signal.SIGCHLD, signal.SIG_DFL if IS_LINUX else lambda *_: None)


def adopt_orphans() -> None:
    """On Linux, keep descendants whose parent ends as children of this process."""
    if _prctl is not None:
        _prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)


def request_death_signal(number: int) -> None:
    """On Linux, ask for a signal when the parent dies. For a child between fork and exec."""
    if _prctl is not None:
        _prctl(_PR_SET_PDEATHSIG, int(number), 0, 0, 0)


@contextmanager
def guarding(pid: int, number: int) -> Iterator[None]:
    """Where `request_death_signal` does nothing, signal a child if we die within the block."""
    if IS_LINUX:
        yield
        return
    command, null = ["/bin/sh", "-c", f"read line; kill -{number:d} {pid}"], subprocess.DEVNULL
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=null, stderr=null, start_new_session=True
    ) as guard:
        try:
            yield
        finally:
            guard.kill()
