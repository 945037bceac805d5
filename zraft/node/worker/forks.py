"""Gives each of the worker's jobs a process that has run nothing else, and ends it afterwards."""

import fcntl
import os
import select
import signal
import socket
import stat
import sys
import traceback
import warnings
from collections.abc import Callable
from contextlib import closing, suppress
from typing import NoReturn

from msgspec.msgpack import decode

from zraft import clock
from zraft.node.worker.channel import Channel, Outcome
from zraft.system import IS_LINUX
from zraft.system.processes import read_stat
from zraft.system.signals import end_with_parent

POLL_MS = 250  # for the end of a process whose own children keep its socket open
LINGER_MS = 50  # for the threads of a run, which may still be writing its log


def can_fork() -> bool:
    """Return whether a fork of this process would lack no thread."""
    if not IS_LINUX:
        return False  # nothing tells, and the libraries of macOS do not survive a fork
    if _has_threads():  # some libraries end theirs before a fork, as NumPy's OpenBLAS does
        with warnings.catch_warnings(action="ignore"):
            pid = os.fork()
        if not pid:
            os._exit(0)
        os.waitpid(pid, 0)
    return not _has_threads()


def _has_threads() -> bool:
    try:
        return len(os.listdir("/proc/self/task")) > 1
    except OSError:
        return True


class Forks:
    """Runs functions in forks, one after the other, and tells the node how each has ended."""

    def __init__(self, node: Channel) -> None:
        self._node = node
        self._offsets = _read_offsets()
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # an import may have taken the exit codes

    def run(self, function: Callable[[], Outcome]) -> None:
        """Any message from the node ends the fork at once."""
        for descriptor, offset in self._offsets.items():  # forks share them with this process
            with suppress(OSError):
                os.lseek(descriptor, offset, os.SEEK_SET)
        ours, theirs = socket.socketpair()
        parent = os.getpid()
        _flush_streams()
        with theirs:
            if not (pid := os.fork()):
                self._node.socket.close()
                ours.close()
                _serve(function, Channel(theirs, is_blocking=True), parent)
        with suppress(OSError):  # whichever of the two processes runs first
            os.setpgid(pid, pid)
        with closing(ours):
            has_answered = self._pass_on(Channel(ours, is_blocking=False), pid)
        with suppress(OSError):  # also what the query has started, such as a pool of processes
            os.killpg(pid, signal.SIGKILL)
        os.kill(pid, signal.SIGKILL)
        exit_code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        if not has_answered:
            self._node.send(Outcome(None, pid=pid, exit_code=exit_code))

    def _pass_on(self, fork: Channel, pid: int) -> bool:
        """Send the fork's outcome to the node; False if it ends without one, or is cancelled."""
        with suppress(EOFError):
            while not self._node.has_received:
                ready = _wait_for(self._node, fork)
                # Ask before reading, or an answer just before the fork's end would be lost.
                has_ended = not (ready or _is_running(pid))
                if message := fork.receive():
                    self._node.send(decode(message, type=Outcome))
                    _wait_for(fork)  # it may linger
                    return True
                if self._node in ready or has_ended:
                    break
        return False


def _wait_for(*channels: Channel) -> list[Channel]:
    """Return those that can be read, or none after `POLL_MS`."""
    poll = select.poll()
    for channel in channels:
        poll.register(channel.socket, select.POLLIN)
    ready = dict(poll.poll(POLL_MS))
    return [channel for channel in channels if channel.socket.fileno() in ready]


def _serve(function: Callable[[], Outcome], channel: Channel, parent: int) -> NoReturn:
    """Neither the threads of the user's code nor its exit handlers outlive this."""
    try:
        os.setpgid(0, 0)
        if end_with_parent(parent):
            outcome = function()
            _flush_streams()
            channel.send(outcome)
            if len(sys._current_frames()) > 1:
                clock.pause(LINGER_MS)
            channel.socket.shutdown(socket.SHUT_WR)
    finally:
        if sys.exception() is not None:
            traceback.print_exc()
        os._exit(sys.exception() is not None)


def _is_running(pid: int) -> bool:
    found = read_stat(pid)
    return found is not None and not found.ended


def _flush_streams() -> None:
    with suppress(OSError, ValueError, AttributeError):  # the user's code may have replaced them
        sys.stdout.flush()
        sys.stderr.flush()


def _read_offsets() -> dict[int, int]:
    """Return the position in each file that is open only for reading, as after an import."""
    offsets = {}
    for descriptor in map(int, os.listdir("/dev/fd")):
        with suppress(OSError):  # that of the listing has been closed
            is_read = fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_ACCMODE == os.O_RDONLY
            if is_read and stat.S_ISREG(os.fstat(descriptor).st_mode):
                offsets[descriptor] = os.lseek(descriptor, 0, os.SEEK_CUR)
    return offsets
