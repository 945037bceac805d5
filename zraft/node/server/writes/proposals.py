"""Pending proposals: writes that this node appended as the leader and that are undecided.

The requests of a ticket have consecutive entries, and it is found by the index of the first one.
More than one ticket can wait for the same entry: if a client repeats a write while the first copy
is still in progress, the second joins it instead of going into the log again. The request ids of
such writes, and the count of unapplied bytes, are valid for one term. They are counted by proposal,
not by entry, so none of them can leak into the next term.
"""

from collections import deque
from collections.abc import Iterable, Iterator
from itertools import chain, repeat
from operator import attrgetter
from typing import NamedTuple

from zraft.core.model import Command, EntryType, commands_from_columns
from zraft.core.records import new_record
from zraft.machine.session_ops import SessionLimits, SessionOp, decode_op, encode_open
from zraft.node.server.requests.tickets import BODY, PROPOSED, SEQUENCE, Deadlines, Ticket
from zraft.protocol.client import Flag, Request

ENTRY_OVERHEAD_BYTES = 40  # roughly what an entry has in the log besides its body

_BARRIER = int(Flag.BARRIER)  # plain numbers: every operation on a flag creates an object
_SESSION = int(Flag.SESSION)
_NOT_A_COMMAND = _BARRIER | _SESSION | int(Flag.USERS)
_COMMAND = EntryType.COMMAND
_ACK_BELOW = attrgetter("ack_below")


class SessionWrites(NamedTuple):
    """The request ids of a batch in a session, as it was proposed, and its ticket."""

    session: int
    sequences: list[int]
    first_index: int
    ticket: Ticket


class ProposalBatch(NamedTuple):
    """One proposal: its entries, the size of their bodies, their request ids, and its start."""

    first_index: int
    last_index: int
    taken_ms: int
    size_bytes: int
    session_writes: list[SessionWrites]


class Proposals:
    """The tickets of undecided writes, by log index."""

    def __init__(self, deadlines: Deadlines) -> None:
        self._deadlines = deadlines
        self._tickets: dict[int, Ticket] = {}  # the first ticket that waits for each entry
        self._by_write_id: dict[int, dict[int, SessionWrites]] = {}  # by session and sequence
        self._batches: deque[ProposalBatch] = deque()
        self._term = 0
        self.uncommitted_bytes = 0
        self._kept_bytes = 0  # the part of those that is applied; see `keep_applied_bytes`
        self._most_kept_bytes = 0

    def __len__(self) -> int:
        """Return the number of entries for which a ticket waits."""
        indices: set[int] = set()
        for ticket in self:
            indices.update(range(ticket.index, ticket.index + len(ticket.requests)))
        return len(indices)

    def __iter__(self) -> Iterator[Ticket]:
        """Yield all tickets; each may be removed meanwhile."""
        return iter([*chain.from_iterable(map(chain_of, self._tickets.values()))])

    def waited_ms(self, now_ms: int) -> int:
        """Return how long the oldest write of this leadership has been waiting."""
        return now_ms - self._batches[0].taken_ms if self._batches else 0

    def begin(self, term: int) -> None:
        """Record the term in which proposals are made from now on."""
        if term != self._term:
            self._term = term
            self.end()
            self.split()  # new entries may take the indices of a part of a batch

    def end(self) -> None:
        """Release the request ids and bytes of a leadership that ended. Its tickets still wait.

        Its entries may be lost, and the log may never reach their indices again.
        """
        self._by_write_id.clear()
        self._batches.clear()
        self.uncommitted_bytes = 0
        self._kept_bytes = 0

    def split(self) -> None:
        """Give each request a ticket of its own."""
        tickets, self._tickets = [*self], {}
        for ticket in tickets:
            for single in self._deadlines.split(ticket):
                self._link(single)

    def _link(self, ticket: Ticket) -> None:
        """Let a ticket wait for its entry, with any others that do."""
        first = self._tickets.setdefault(ticket.index, ticket)
        if first is ticket:
            ticket.following = None
        else:
            ticket.following, first.following = first.following, ticket

    def may_join(self, ticket: Ticket) -> bool:
        """Return False if no request of a batch in a session repeats one that is in the log."""
        known = self._by_write_id.get(ticket.request.session)
        return known is not None and not known.keys().isdisjoint(map(SEQUENCE, ticket.requests))

    def join(self, ticket: Ticket) -> bool:
        """Let a repeated write wait with its first copy, if that is in the log of this term."""
        request = ticket.request
        found = self._by_write_id.get(request.session, {}).get(request.sequence)
        if found is None or request.flags & _SESSION or found.ticket.request.user != request.user:
            return False
        index, first = found.first_index + found.sequences.index(request.sequence), found.ticket
        if index not in self._tickets and (first.state is not PROPOSED or first.index > index):
            return False  # that entry has no pending request any more
        ticket.state, ticket.index, ticket.term = PROPOSED, index, self._term
        self._link(ticket)
        return True

    def add(self, first_index: int, tickets: list[Ticket], size_bytes: int) -> list[Ticket]:
        """Store the tickets of entries from `first_index` on; return the ones they replace."""
        replaced: list[Ticket] = []
        session_writes: list[SessionWrites] = []
        index = first_index
        for ticket in tickets:
            end = index + len(ticket.requests)
            if not self._tickets.keys().isdisjoint(range(index, end)):
                replaced += self.take(index, end)
            ticket.state, ticket.index, ticket.term = PROPOSED, index, self._term
            self._tickets[index] = ticket
            if ticket.request.session and not ticket.request.flags & _SESSION:
                session, sequences = ticket.request.session, [*map(SEQUENCE, ticket.requests)]
                proposed = new_record(SessionWrites, (session, sequences, index, ticket))
                self._by_write_id.setdefault(session, {}).update(zip(sequences, repeat(proposed)))
                session_writes.append(proposed)
            index = end
        self.uncommitted_bytes += size_bytes
        batch = first_index, index - 1, tickets[0].taken_ms, size_bytes, session_writes
        self._batches.append(new_record(ProposalBatch, batch))
        return replaced

    def add_shared(self, index: int, tickets: list[Ticket]) -> list[Ticket]:
        """Store single tickets that all wait for one entry; return the ones that they replace."""
        replaced = self.add(index, tickets[:1], len(tickets[0].request.body))
        for ticket in reversed(tickets[1:]):
            ticket.state, ticket.index, ticket.term = PROPOSED, index, self._term
            self._link(ticket)
        for ticket in tickets:
            ticket.is_merged = len(tickets) > 1
        return replaced

    def waiting_for(self, index: int) -> list[Ticket]:
        """Return the tickets whose first entry has this index."""
        return [*chain_of(self._tickets.get(index))]

    def take(self, first_index: int, end: int) -> list[Ticket]:
        """Remove and return the tickets of the entries from `first_index` to before `end`.

        Of a batch that goes on past them, the rest keeps waiting.
        """
        taken: list[Ticket] = []
        for index in filter(self._tickets.__contains__, range(first_index, end)):
            for ticket in chain_of(self._tickets.pop(index)):
                if index + len(ticket.requests) <= end:
                    taken.append(ticket)
                else:
                    taken.append(ticket.split_off(end - index))
                    self._link(ticket)
        return taken

    def keep_applied_bytes(self, most_bytes: int) -> None:
        """Let up to this much of the entries that are applied from now on still count.

        The limit leaves renewals their reserve. 0 releases all that was kept.
        """
        self._most_kept_bytes = most_bytes
        if self._kept_bytes > most_bytes:
            self._keep(most_bytes)

    def _keep(self, size_bytes: int) -> None:
        self.uncommitted_bytes += size_bytes - self._kept_bytes
        self._kept_bytes = size_bytes

    def on_applied(self, applied_index: int) -> None:
        """Release the request ids and bytes of applied entries."""
        batches = self._batches
        while batches and batches[0].last_index <= applied_index:
            batch = batches.popleft()
            self.uncommitted_bytes -= batch.size_bytes
            if self._most_kept_bytes:
                # A follower counts whole entries, which may be several times their bodies.
                count = batch.last_index - batch.first_index + 1
                size_bytes = batch.size_bytes + count * ENTRY_OVERHEAD_BYTES
                self._keep(min(self._kept_bytes + size_bytes, self._most_kept_bytes))
            for session, sequences, _, _ in batch.session_writes:
                known = self._by_write_id.get(session, {})
                for sequence in sequences:
                    known.pop(sequence, None)
                if not known:
                    self._by_write_id.pop(session, None)

    def remove(self, ticket: Ticket) -> None:
        """Remove a ticket that no longer waits, unless it was taken."""
        first = self._tickets.get(ticket.index)
        if first is ticket:
            if ticket.following is None:
                del self._tickets[ticket.index]
            else:
                self._tickets[ticket.index] = ticket.following
            return
        while first is not None:
            if first.following is ticket:
                first.following = ticket.following
                return
            first = first.following


def commands_of(ticket: Ticket, terms: SessionLimits) -> Iterable[Command]:
    """Return the writes of a batch as the log stores them."""
    first, requests = ticket.request, ticket.requests
    if len(requests) == 1:
        commands: Iterable[Command] = (command_of(first, terms),)
    else:
        sequences = map(SEQUENCE, requests) if first.session else repeat(0)  # else ids for a trace
        acks_below = map(_ACK_BELOW, requests)
        commands = commands_from_columns(map(BODY, requests), first.session, sequences, acks_below)
    if first.max_staleness_ms and first.session:  # `given_up`, without a call
        return [command.after_giving_up(first.given_up) for command in commands]
    return commands


def command_of(request: Request, terms: SessionLimits) -> Command:
    """Return a write as the log stores it. Opening a session records the leader's `terms`."""
    flags, body, session = request.flags, request.body, request.session
    sequence = request.sequence if session else 0  # else an id for the trace
    if not flags & _NOT_A_COMMAND:
        return new_record(Command, (body, _COMMAND, session, sequence, request.ack_below))
    if flags & _BARRIER:
        return Command(body, EntryType.BARRIER)
    if not flags & _SESSION:
        return Command(body, EntryType.USERS, session, sequence, request.ack_below)
    op, numbers = decode_op(body)
    if op is SessionOp.OPEN:
        predecessor = numbers[0] if numbers else 0
        return Command(encode_open(terms), EntryType.SESSION, predecessor)
    return Command(body, EntryType.SESSION, session, request.sequence)


def chain_of(ticket: Ticket | None) -> Iterator[Ticket]:
    """Yield a ticket and those linked to it; each may be removed while iterating."""
    while ticket is not None:
        following = ticket.following
        yield ticket
        ticket = following
