"""Files of other hosts, through their supervisors: logs, and what a backup is made of."""

from __future__ import annotations

from zraft.cluster.supervisors.remote import Host
from zraft.errors import Unavailable
from zraft.protocol.node import ControlFailure
from zraft.protocol.supervisor import FilesReply, ReadFiles, SupervisorReply
from zraft.transport.control import ControlSockets, Question, error_of


class HostFiles:
    """The files of one host: one question at a time, and nobody has to wait for the answer."""

    def __init__(self, sockets: ControlSockets, host: Host) -> None:
        """Ask nothing yet."""
        self.name = host.name
        self.nodes = host.nodes
        self._sockets = sockets
        self._host = host
        self._question: Question[SupervisorReply] | None = None

    def ask(self, request: ReadFiles, timeout_ms: int) -> FilesReply:
        """Ask and wait; Unavailable if there is no answer in time."""
        self.begin(request)
        reply = self.take(timeout_ms)
        if reply is None:
            raise Unavailable(
                f"the supervisor of {self.name} does not answer",
                why="the host is down or cut off, or no supervisor runs on it",
                try_="zraft cluster status",
            )
        return reply

    def begin(self, request: ReadFiles) -> None:
        """Ask, and forget the question before, if it was not answered."""
        self._question = self._sockets.ask_supervisors({self._host.supervisor: request})

    def take(self, wait_ms: int) -> FilesReply | None:
        """Return the answer once it is there; None: not within this time.

        Raises:
            ZraftError: the host refuses: this key may not read there.
        """
        assert self._question is not None, "nothing was asked"
        answers = self._question.finish(wait_ms) if wait_ms else self._question.look()
        answer = answers.get(self._host.supervisor)
        if isinstance(answer, ControlFailure):
            raise error_of(answer)
        return answer if isinstance(answer, FilesReply) else None
