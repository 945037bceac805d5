"""Handling of `CheckClasses`: a child process loads the classes, and the loop goes on meanwhile."""

from __future__ import annotations

import os
from pathlib import Path

import zmq

from zraft import clock
from zraft.cluster.code.checks import ClassCheck
from zraft.protocol.supervisor import CheckClasses, SupervisorReply
from zraft.system.processes import open_pidfd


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
