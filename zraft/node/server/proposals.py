"""Pending proposals: writes that this node appended as the leader and that are undecided.

Tickets are found by the index of their entry. More than one can wait for the same entry: if a
client repeats a write while the first copy is still in progress, the second joins it instead of
going into the log again. The request ids of such writes, and the count of unapplied bytes, are
valid for one term. They are counted by proposal, not by entry, so none of them can leak into the
next term.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from itertools import pairwise
from typing import NamedTuple

from zraft.core.model import Command, EntryType
from zraft.machine.session_ops import SessionLimits, SessionOp, decode_op, encode_open
from zraft.node.server.tickets import PROPOSED, Ticket
from zraft.protocol.client import Flag, Request

SessionSequence = tuple[int, int]
"""A write's request id: its session and sequence number."""

_BARRIER = int(Flag.BARRIER)  # plain numbers: every operation on a flag creates an object
_SESSION = int(Flag.SESSION)
_COMMAND = EntryType.COMMAND
_new = tuple.__new__  # skips a NamedTuple's constructor, which is written in Python


class ProposalBatch(NamedTuple):
    """One proposal: entries up to `last_index`, their size and request ids, and its start time."""

    last_index: int
    taken_ms: int
    size_bytes: int
    request_ids: list[SessionSequence]


class Proposals:
    """The tickets of undecided writes, by log index."""

    def __init__(self) -> None:
        self._tickets: dict[int, Ticket] = {}  # the first ticket that waits for each entry
        self._names: dict[SessionSequence, int] = {}
        self._runs: deque[ProposalBatch] = deque()
        self._term = 0
        self.uncommitted_bytes = 0

    def __len__(self) -> int:
        return len(self._tickets)

    def __iter__(self) -> Iterator[Ticket]:
        """Yield all tickets."""
        for ticket in [*self._tickets.values()]:
            yield from chain_of(ticket)

    def waited_ms(self, now_ms: int) -> int:
        """Return how long the oldest write of this leadership has been waiting."""
        return now_ms - self._runs[0].taken_ms if self._runs else 0

    def begin(self, term: int) -> None:
        """Record the term in which proposals are made from now on."""
        if term != self._term:
            self._term = term
            self._names.clear()
            self._runs.clear()
            self.uncommitted_bytes = 0

    def join(self, ticket: Ticket) -> bool:
        """Let a repeated write wait with its first copy, if that is in the log of this term."""
        request = ticket.request
        if not request.session or request.flags & _SESSION:
            return False
        index = self._names.get((request.session, request.sequence))
        first = None if index is None else self._tickets.get(index)
        if index is None or first is None:
            return False
        ticket.place, ticket.key, ticket.term = PROPOSED, index, self._term
        ticket.following, first.following = first.following, ticket
        return True

    def add(self, first_index: int, tickets: list[Ticket]) -> list[Ticket]:
        """Store the tickets of entries from `first_index` on; return the ones they replace."""
        replaced: list[Ticket] = []
        request_ids: list[SessionSequence] = []
        size_bytes = 0
        for index, ticket in enumerate(tickets, first_index):
            older = self._tickets.pop(index, None)
            if older is not None:
                replaced += chain_of(older)
            request = ticket.request
            ticket.place, ticket.key, ticket.term = PROPOSED, index, self._term
            self._tickets[index] = ticket
            size_bytes += len(request.body)
            if request.session and not request.flags & _SESSION:
                request_id = request.session, request.sequence
                self._names[request_id] = index
                request_ids.append(request_id)
        self.uncommitted_bytes += size_bytes
        self._runs.append(
            ProposalBatch(
                first_index + len(tickets) - 1, tickets[0].taken_ms, size_bytes, request_ids
            )
        )
        return replaced

    def add_shared(self, index: int, tickets: list[Ticket]) -> list[Ticket]:
        """Store tickets that all wait for one entry; return the ones that they replace."""
        for ticket, following in pairwise(tickets):
            ticket.following = following
        for ticket in tickets[1:]:
            ticket.place, ticket.key, ticket.term = PROPOSED, index, self._term
        return self.add(index, tickets[:1])

    def take(self, index: int) -> Ticket | None:
        """Remove the tickets that wait for an entry that is now applied; return the first one.

        The others are linked to it.
        """
        return self._tickets.pop(index, None)

    def on_applied(self, applied_index: int) -> None:
        """Release the request ids and bytes of applied entries."""
        runs = self._runs
        while runs and runs[0].last_index <= applied_index:
            run = runs.popleft()
            self.uncommitted_bytes -= run.size_bytes
            for request_id in run.request_ids:
                self._names.pop(request_id, None)

    def remove(self, ticket: Ticket) -> None:
        """Remove a ticket that no longer waits."""
        first = self._tickets.get(ticket.key)
        if first is ticket:
            if ticket.following is None:
                del self._tickets[ticket.key]
            else:
                self._tickets[ticket.key] = ticket.following
            return
        while first is not None:
            if first.following is ticket:
                first.following = ticket.following
                return
            first = first.following


def command_of(request: Request, terms: SessionLimits) -> Command:
    """Return a write as the log stores it. Opening a session records the leader's `terms`."""
    flags, body = request.flags, request.body
    if not flags & (_BARRIER | _SESSION):
        sequence = request.sequence if request.session else 0  # else an id for the trace
        return _new(Command, (body, _COMMAND, request.session, sequence, request.ack_below))
    if flags & _BARRIER:
        return Command(body, EntryType.BARRIER)
    if decode_op(body)[0] is SessionOp.OPEN:
        return Command(encode_open(terms), EntryType.SESSION)
    return Command(body, EntryType.SESSION, request.session, request.sequence)


def chain_of(ticket: Ticket | None) -> Iterator[Ticket]:
    """Yield a ticket and those linked to it; each may be removed while iterating."""
    while ticket is not None:
        following = ticket.following
        yield ticket
        ticket = following
