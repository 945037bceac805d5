"""Forwarded requests: those that this node has passed on to a leader, which has not replied yet.

Each request gets a serial number as its id, which the leader's reply echoes. A leader usually
answers the requests of a batch in order, and their replies are then passed on together.

A leader that is heard in Raft, but answers no forwarded request, may be behind a connection that a
load balancer has forgotten. So that connection is replaced. Its replies still count if they come.
"""

from collections.abc import Iterator
from itertools import count, repeat
from operator import attrgetter, eq

from zraft.core.model import NOBODY, MemberId
from zraft.node.server.ports import ForwardPort
from zraft.node.server.requests.tickets import FORWARDED, ID, Deadlines, Ticket
from zraft.node.server.requests.users import is_watched_query
from zraft.protocol.client import Code, Reply, Request, forwarded_requests, with_request_ids

SILENCE_MS = 2000
"""How long a leader may leave all requests unanswered. This doubles until it answers one."""
MAX_SILENCE_MS = 16_000

_ID_AND_CODE = attrgetter("request_id", "code")


class Forwards:
    """The tickets of forwarded requests, by the id of each request."""

    def __init__(self, port: ForwardPort, deadlines: Deadlines) -> None:
        self._port = port
        self._deadlines = deadlines
        self._tickets: dict[int, Ticket] = {}
        self._next_id = 1
        self.awaited: MemberId = NOBODY
        """The leader that has not answered since it was last sent a request."""
        self._awaited_since_ms = 0
        self._silence_ms = SILENCE_MS

    def __len__(self) -> int:
        return len(self._tickets)

    def __iter__(self) -> Iterator[Ticket]:
        """Yield all tickets; each may be removed meanwhile."""
        return iter(dict.fromkeys(self._tickets.values()))

    def send(self, leader: MemberId, tickets: list[Ticket], now_ms: int) -> bool:
        """Forward requests in one frame; False means that nothing was sent."""
        requests: list[Request] = []
        for ticket in tickets:
            left_ms = max(0, ticket.deadline_ms - now_ms)
            requests += forwarded_requests(ticket.requests, self._next_id + len(requests), left_ms)
        if not self._port.forward(leader, requests):
            return False
        # The leader answers an idle watched query only at its deadline.
        due_ms = tickets[0].deadline_ms if is_watched_query(requests[0]) else now_ms
        if leader != self.awaited or due_ms < self._awaited_since_ms:
            self.awaited = leader
            self._awaited_since_ms = due_ms
        for ticket in tickets:
            ticket.state, ticket.forward_id, ticket.leader = FORWARDED, self._next_id, leader
            self._next_id += len(ticket.requests)
            self._tickets.update(zip(range(ticket.forward_id, self._next_id), repeat(ticket)))
        return True

    def on_heard(self, leader: MemberId) -> None:
        """Record that the connection to a leader has carried a reply, or has ended."""
        if leader == self.awaited:
            self.awaited = NOBODY
            self._silence_ms = SILENCE_MS

    def check_silence(self, leader: MemberId, now_ms: int, timeout_ms: int) -> None:
        """Replace the connection to the present leader if it has been silent for too long."""
        silence_ms = now_ms - self._awaited_since_ms
        if leader != self.awaited or silence_ms < max(self._silence_ms, timeout_ms):
            return
        deadlines = (ticket.deadline_ms for ticket in self if ticket.leader == leader)
        self._port.reconnect(leader, max(deadlines, default=now_ms))
        self.awaited = NOBODY
        self._silence_ms = min(2 * self._silence_ms, MAX_SILENCE_MS)

    def match(self, replies: list[Reply]) -> Iterator[tuple[Ticket, list[Reply]]]:
        """Yield each ticket that is answered, with its replies; several replies are all OK."""
        position = 0
        while position < len(replies):
            ticket = self._tickets.get(replies[position].request_id)
            if ticket is None:  # its deadline has passed
                position += 1
                continue
            answered = replies[position : position + len(ticket.requests)]
            if len(ticket.requests) > 1:
                in_order = _count_ok_in_order(answered, ticket.forward_id)
                if not in_order:
                    singles = self._deadlines.split(ticket)
                    self._tickets.update(enumerate(singles, ticket.forward_id))
                    continue
                if in_order < len(ticket.requests):
                    ticket, answered = ticket.split_off(in_order), answered[:in_order]
            yield ticket, answered
            position += len(answered)

    def remove(self, ticket: Ticket) -> None:
        """Remove a ticket that no longer waits for the leader."""
        for key in range(ticket.forward_id, ticket.forward_id + len(ticket.requests)):
            del self._tickets[key]


def _count_ok_in_order(replies: list[Reply], first_id: int) -> int:
    """Return how many of the first replies are OK, and have the ids from `first_id` on."""
    expected = zip(count(first_id), repeat(Code.OK))
    matches = [*map(eq, map(_ID_AND_CODE, replies), expected), False]
    return matches.index(False)


def with_own_ids(ticket: Ticket, replies: list[Reply]) -> list[Reply]:
    """Return a leader's replies with the ids that the client gave its requests."""
    return with_request_ids(replies, map(ID, ticket.requests))
