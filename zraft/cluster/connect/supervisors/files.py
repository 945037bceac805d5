"""Reading other hosts' logs and snapshots through their supervisors."""

from __future__ import annotations

from zraft.advice import suggest
from zraft.cluster.connect.supervisors.remote import Host
from zraft.errors import Unavailable
from zraft.protocol.node import ControlFailure
from zraft.protocol.supervisor import FilesReply, ReadFiles, SupervisorReply
from zraft.transport.control import ControlSockets, PendingRequests, error_of


class HostFiles:
    """A reader of one remote host's files, with at most one request in flight."""

    def __init__(self, sockets: ControlSockets, host: Host) -> None:
        self.name = host.name
        self.nodes = host.nodes
        self._sockets = sockets
        self._host = host
        self._pending: PendingRequests[SupervisorReply] | None = None

    def ask(self, request: ReadFiles, timeout_ms: int) -> FilesReply:
        """Send a request and wait for the reply. Raises Unavailable on timeout."""
        self.begin(request)
        reply = self.take(timeout_ms)
        if reply is None:
            raise Unavailable(
                f"the supervisor of {self.name} does not answer",
                why="the host is down or cut off, or no supervisor runs on it",
                try_=suggest("cluster status"),
            )
        return reply

    def begin(self, request: ReadFiles) -> None:
        """Send a request without waiting, abandoning any unanswered one."""
        self._pending = self._sockets.ask_supervisors({self._host.supervisor: request})

    def take(self, wait_ms: int) -> FilesReply | None:
        """Return the reply, or None if it does not arrive within `wait_ms`.

        Raises:
            ZraftError: the host refused, because this key may not read its files.
        """
        assert self._pending is not None, "nothing was asked"
        answers = self._pending.finish(wait_ms) if wait_ms else self._pending.look()
        answer = answers.get(self._host.supervisor)
        if isinstance(answer, ControlFailure):
            raise error_of(answer)
        return answer if isinstance(answer, FilesReply) else None
