"""Which request caused a response: the simulator knows that, although no message says it.

An `Origin` travels beside each message. That of a request is its term and the process that sent it,
and a response inherits the origin of its request. Messages are looked up by identity, because equal
ones may have different origins.
"""

from collections.abc import Iterable
from typing import NamedTuple

from zraft.core.messages import (
    AppendEntries,
    AppendEntriesResponse,
    InstallSnapshot,
    InstallSnapshotResponse,
    Message,
    ReadIndex,
    ReadIndexResponse,
    RequestVote,
    RequestVoteResponse,
)
from zraft.core.model import MemberId

RESPONSE_TO: dict[type[Message], type[Message]] = {
    AppendEntries: AppendEntriesResponse,
    RequestVote: RequestVoteResponse,
    InstallSnapshot: InstallSnapshotResponse,
    ReadIndex: ReadIndexResponse,
}
"""The type of the response, by the type of the request."""


class Origin(NamedTuple):
    """The term in which a request was sent, and the incarnation of its sender."""

    term: int
    incarnation: int


class Origins:
    """The origins of the messages that one process has yet to handle or to send."""

    def __init__(self, incarnation: int) -> None:
        self._incarnation = incarnation
        # Each entry holds its message, so that no other object gets the same id.
        self._unread: dict[int, tuple[Message, Origin]] = {}
        self._unsent: dict[int, tuple[Message, Origin]] = {}
        self._reads: dict[tuple[MemberId, int], Origin] = {}  # by asker and read id

    def on_arrival(self, message: Message, origin: Origin) -> None:
        """Record the origin of a message that waits for the core."""
        self._unread[id(message)] = message, origin

    def of_incoming(self, message: Message) -> Origin | None:
        """Return the origin of the message that the core handles next, if it has one."""
        known = self._unread.pop(id(message), None)
        return None if known is None else known[1]

    def on_handled(self, request: Message, origin: Origin, said: Iterable[Message]) -> None:
        """Pass a request's origin on to its response, which is among `said` or comes later."""
        if type(request) is ReadIndex:
            self._reads[request.src, request.read_id] = origin
            return
        for message in said:
            if type(message) is RESPONSE_TO[type(request)]:
                self._unsent[id(message)] = message, origin

    def of_outgoing(self, message: Message) -> Origin | None:
        """Return the origin of a message that leaves now.

        The reports on a stored snapshot have none. They describe the disk, and go to whichever node
        leads by then.
        """
        if type(message) in RESPONSE_TO:
            return Origin(message.term, self._incarnation)
        if type(message) is ReadIndexResponse:
            return self._reads.get((message.dst, message.read_id))
        known = self._unsent.pop(id(message), None)
        return None if known is None else known[1]
