"""In-memory queues that replace the sockets of a simulated process.

The world appends incoming frames, and the production iteration takes a limited number at a time.
The queues are lost when the process ends.
"""

from collections.abc import Callable, Sequence

from zraft.core.messages import InstallSnapshot, Message
from zraft.core.model import MemberId
from zraft.node.server.ports import ForwardBatch, RequestBatch
from zraft.protocol.client import Reply, Request
from zraft.transport.base import PeerDown

Send = Callable[[Sequence[Message]], None]


class SimPeers:
    """The peer port of a simulated process; satisfies `Peers`."""

    def __init__(
        self,
        send: Send,
        incarnation_of: Callable[[MemberId], int],
        before_receive: Callable[[], None],
        reach: Callable[[str], None],
    ) -> None:
        """`send` passes messages to the network; `incarnation_of` asks its header filter.

        `before_receive` may let time pass, and `reach` counts a mark.
        """
        self._before_receive = before_receive
        self._reach = reach
        self.send = send
        self.incarnation = incarnation_of
        self.inbox: list[Message] = []
        self.dead: list[PeerDown] = []

    @property
    def inbox_empty(self) -> bool:
        """Whether all messages were read."""
        return not self.inbox

    def receive(self, limit: int) -> list[Message]:
        """Take out the next messages."""
        self._before_receive()
        taken = self.inbox
        if len(taken) > limit:
            self.inbox = taken[limit:]
            return taken[:limit]
        self.inbox = []
        return taken

    def downs(self) -> list[PeerDown]:
        """Take out the pending peer-down hints."""
        if not self.dead:
            return self.dead
        taken, self.dead = self.dead, []
        for down in taken:
            if down.incarnation < self.incarnation(down.peer):
                self._reach("hint_outdated")
        return taken

    def on_timer(self, now_ms: int) -> None:
        """Do nothing: there are no connections to maintain."""


class SimBulk:
    """The snapshot port; satisfies `Bulk`, over the same unreliable links as other messages.

    A lane that is not open takes nothing; renewing one loses nothing.
    """

    def __init__(self, send: Send) -> None:
        """`send` passes messages to the network."""
        self._send = send
        self._open: set[MemberId] = set()
        self.inbox: list[InstallSnapshot] = []

    def open(self, peer: MemberId) -> None:
        """Allow chunks to a peer."""
        self._open.add(peer)

    def send(self, chunk: InstallSnapshot) -> bool:
        """Send a chunk; return False without a lane."""
        if chunk.dst not in self._open:
            return False
        self._send([chunk])
        return True

    def renew(self, peer: MemberId) -> None:
        """Do nothing: a new connection is no better here, because the links stay the same."""
        assert peer in self._open

    def shut(self, peer: MemberId) -> None:
        """Allow no more chunks."""
        self._open.discard(peer)

    def receive(self, limit: int) -> list[InstallSnapshot]:
        """Take out the next chunks."""
        if not self.inbox:
            return self.inbox
        taken, self.inbox = self.inbox[:limit], self.inbox[limit:]
        return taken

    def on_timer(self, now_ms: int) -> None:
        """Do nothing: there are no connections to maintain."""


class SimClients:
    """The client port of a simulated process; satisfies `ClientPort`."""

    def __init__(
        self,
        forward: Callable[[MemberId, list[Request]], bool],
        answer: Callable[[bytes, list[Reply]], None],
    ) -> None:
        """`forward` sends requests to a leader; `answer` sends one frame of replies."""
        self._forward = forward
        self._dead: dict[MemberId, Callable[[], None]] = {}
        self._answer = answer
        self.requests: list[RequestBatch] = []
        self.forwarded: list[ForwardBatch] = []
        self._replies: dict[bytes, list[Reply]] = {}

    def silence(self, leader: MemberId, on_replaced: Callable[[], None]) -> None:
        """Let the connection to a leader carry nothing any more, not even its end."""
        self._dead[leader] = on_replaced

    def forward(self, leader: MemberId, requests: list[Request]) -> bool:
        """Send requests to a leader; a dead connection takes them too."""
        return leader in self._dead or self._forward(leader, requests)

    def reconnect(self, leader: MemberId, keep_until_ms: int) -> None:
        """Replace a dead connection. A sound one delivers its replies anyway."""
        del keep_until_ms
        if leader in self._dead:
            self._dead.pop(leader)()

    def receive(self) -> list[RequestBatch]:
        """Take out the frames of clients."""
        if not self.requests:
            return self.requests
        taken, self.requests = self.requests, []
        return taken

    def receive_forwarded(self) -> list[ForwardBatch]:
        """Take out the results of forwarded requests."""
        if not self.forwarded:
            return self.forwarded
        taken, self.forwarded = self.forwarded, []
        return [batch for batch in taken if batch.leader not in self._dead]

    def reply(self, client: bytes, reply: Reply) -> None:
        """Add a reply to this iteration's frame for a client."""
        self._replies.setdefault(client, []).append(reply)

    def reply_all(self, client: bytes, replies: list[Reply]) -> None:
        """Add replies to this iteration's frame for a client."""
        self._replies.setdefault(client, []).extend(replies)

    def flush_replies(self) -> None:
        """Send the replies, one frame per client."""
        if self._replies:
            replies, self._replies = self._replies, {}
            for client, frame in replies.items():
                self._answer(client, frame)
