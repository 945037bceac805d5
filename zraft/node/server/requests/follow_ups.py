"""Answers follow-ups: tells a client which of its requests this node holds, and drops reads.

A client sends no copy of a request that is held here (ADR 37). A forwarded request is not
held: this node cannot know whether the leader has it, or whether the reply was lost.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable

from zraft.core.model import NOBODY
from zraft.core.state import RaftState
from zraft.errors import DecodeError
from zraft.machine.replica import Replica
from zraft.node.server.requests.outcomes import Outcomes
from zraft.node.server.requests.tickets import DONE, FORWARDED, WATCHING, Deadlines, Ticket
from zraft.protocol.client import Code, Consistency
from zraft.protocol.entries import pack
from zraft.protocol.follow_ups import HeldRequests, decode_follow_up

GROUPED_PER_MS = 100  # tickets, so that grouping them by client takes little of the time

_NOT_HELD = frozenset({DONE, FORWARDED, WATCHING})


class FollowUps:
    """`queries_of` returns a connection's queries that wait only for this node's time."""

    def __init__(
        self,
        st: RaftState,
        replica: Replica,
        deadlines: Deadlines,
        outcomes: Outcomes,
        queries_of: Callable[[bytes], list[Ticket]],
    ) -> None:
        self.received: list[Ticket] = []
        """The follow-ups for the next call of `answer`."""
        self._st = st
        self._replica = replica
        self._deadlines = deadlines
        self._outcomes = outcomes
        self._queries_of = queries_of
        self._by_client: dict[bytes, list[Ticket]] = {}
        self._regroup_ms = 0

    def answer(self, now_ms: int) -> None:
        """Drop the reads that the follow-ups have abandoned, and reply to those that ask."""
        questions, self.received = self.received, []
        for question in questions:
            self._answer(question, now_ms)

    def _answer(self, question: Ticket, now_ms: int) -> None:
        try:
            follow_up = decode_follow_up(question.request.body)
        except DecodeError as error:
            self._outcomes.answer(question, Code.INVALID, error.what.encode())
            return
        queries = self._queries_of(question.client)
        in_work = set(queries)
        grouped = self._tickets_of(question.client, now_ms)
        others = [ticket for ticket in grouped if ticket not in in_work]
        abandoned = set(follow_up.abandoned)
        for ticket in (*queries, *others):
            request = ticket.request
            is_read = request.consistency != Consistency.WRITE
            if request.request_id in abandoned and is_read and ticket.state not in _NOT_HELD:
                self._outcomes.finish(ticket)
        if follow_up.wants_answer:
            if self._may_be_stuck:
                held = HeldRequests(waiting=_ids(queries + others))
            else:
                held = HeldRequests(_ids(queries), _ids(others))
            self._outcomes.answer(question, Code.OK, pack(held))

    @property
    def _may_be_stuck(self) -> bool:
        """Whether queries may be waiting for a restore, or for other nodes to settle the state."""
        durables = self._replica.durables
        is_restoring = durables is not None and not durables.are_current
        return is_restoring or self._st.leader_id == NOBODY

    def on_gone(self, client: bytes) -> None:
        """Drop the waiting queries of a connection that has closed."""
        for ticket in self._queries_of(client):
            self._outcomes.finish(ticket)

    def on_timer(self, now_ms: int) -> None:
        """Free the grouped tickets once they are outdated."""
        if self._by_client and now_ms >= self._regroup_ms:
            self._by_client = {}

    def _tickets_of(self, client: bytes, now_ms: int) -> list[Ticket]:
        """Group all tickets only now and then, because every client asks while a cluster stalls."""
        if now_ms >= self._regroup_ms:
            self._regroup_ms = now_ms + len(self._deadlines) // GROUPED_PER_MS
            self._by_client = defaultdict(list)
            for ticket in self._deadlines:
                self._by_client[ticket.client].append(ticket)
        return self._by_client.get(client, [])


def _ids(tickets: Iterable[Ticket]) -> list[int]:
    held = (ticket for ticket in tickets if ticket.state not in _NOT_HELD)
    return [request.request_id for ticket in held for request in ticket.requests]
