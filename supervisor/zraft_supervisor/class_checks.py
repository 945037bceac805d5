"""Checks of the installed classes: a child process loads them, and the loop goes on meanwhile."""

import os
import sys
from collections.abc import Iterable
from pathlib import Path

import zmq

from zraft import clock
from zraft.cluster.code.checks import ClassCheck
from zraft.errors import LockedError, StorageError
from zraft.events.spec import EventReporter
from zraft.protocol.node import ControlFailure
from zraft.protocol.supervisor import CheckClasses, ClassesReply, SupervisorReply
from zraft.system import processes
from zraft.system.processes import open_pidfd

AGAIN_MS = 30_000  # the operator may install what is missing at any time


class PendingCheck:
    """A check that waits for its child. Close it if you drop it before its reply."""

    def __init__(self, poller: zmq.Poller, directory: Path, request: CheckClasses) -> None:
        """Start the child in the environment that the next node would get."""
        self.deadline_ms = clock.now_ms() + request.timeout_ms
        self._poller = poller
        self._check = ClassCheck(directory, request, os.environ)
        self._pidfd = open_pidfd(self._check.process.pid)
        poller.register(self._pidfd, zmq.POLLIN)

    def poll(self) -> SupervisorReply | None:
        """Return the reply once the child has ended, or the time is up."""
        if self._check.process.poll() is None and clock.now_ms() < self.deadline_ms:
            return None
        reply = self._check.result()
        self.close()
        return reply

    def close(self) -> None:
        """End the child."""
        self._poller.unregister(self._pidfd)
        os.close(self._pidfd)
        self._check.close()


class NextStart:
    """Checks whether the nodes that a service has adopted could start again, until they could.

    A service can be pointed to a Python environment that lacks the user's classes. Its nodes keep
    running in the old one, so without this check only their next start would show the mistake.
    """

    def __init__(self, directory: Path, poller: zmq.Poller, report: EventReporter) -> None:
        """`directory` is the cluster's."""
        self.warning = ""
        """What would go wrong at a node's next start; empty if nothing is known."""
        self.deadline_ms: int | None = None
        self._directory = directory
        self._poller = poller
        self._report = report
        self._check: PendingCheck | None = None

    def on_adopted(self, pids: Iterable[int]) -> None:
        """Begin to check, if one of these nodes runs in another environment."""
        if any(processes.read_command(pid)[:1] != [sys.executable] for pid in pids):
            self.deadline_ms = clock.now_ms()

    def run(self) -> None:
        """Start the check that is due, or take the result. Call it every turn."""
        if self._check is not None:
            if (reply := self._check.poll()) is not None:
                self._check = None
                self._conclude(_warning_of(reply))
        elif self.deadline_ms is not None and self.deadline_ms <= clock.now_ms():
            try:
                self._check = PendingCheck(self._poller, self._directory, CheckClasses())
                self.deadline_ms = self._check.deadline_ms
            except StorageError:  # a full disk, too many processes
                self.deadline_ms = clock.now_ms() + AGAIN_MS

    def _conclude(self, warning: str) -> None:
        if warning and warning != self.warning:
            self._report("supervisor.classes_missing", text=warning)
        self.warning = warning
        self.deadline_ms = clock.now_ms() + AGAIN_MS if warning else None

    def close(self) -> None:
        """End the child, if there is one."""
        if self._check is not None:
            self._check.close()


def _warning_of(reply: SupervisorReply) -> str:
    match reply:
        case ControlFailure() if reply.code != LockedError.code:  # a running node has that lock
            return f"will not start again: in {sys.prefix}, {reply.message}"
        case ClassesReply() if reply.borrowed:
            module, directory = min(reply.borrowed.items())
            return f"would start with the {module} of {directory}, because {sys.prefix} lacks it"
        case _:
            return ""
