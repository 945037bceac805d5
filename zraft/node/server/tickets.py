"""Tickets, the records of a node's pending requests, and their deadlines.

A ticket is in exactly one state: parked (no leader is available), forwarded (the leader will
reply), proposed (in the log, undecided), reading (waiting for a read index), watching (waiting for
a change) or done. The state shows whether the request may have been applied, so it determines the
reply when the deadline passes.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from enum import Enum

from zraft.core.model import NOBODY, MemberId
from zraft.core.state import FAR_MS
from zraft.protocol.client import Flag, Request
from zraft.protocol.request_ids import format_request_id, format_write_id

BUCKET_MS = 16
"""The width of the buckets in which deadlines are checked: a timeout may be this late."""

_FORWARDED = int(Flag.FORWARDED)  # plain numbers: every operation on a flag creates an object
_SESSION = int(Flag.SESSION)


class TicketState(Enum):
    """What a ticket is waiting for."""

    PARKED = "parked"
    FORWARDED = "forwarded"
    PROPOSED = "proposed"
    READING = "reading"
    WATCHING = "watching"
    DONE = "done"


PROPOSED, WATCHING, DONE = TicketState.PROPOSED, TicketState.WATCHING, TicketState.DONE
"""For code that runs for every write: finding a member through its class is slow."""


@dataclass(slots=True, eq=False)
class Ticket:
    """One pending request. The meaning of `key`, `term` and `leader` depends on its state."""

    client: bytes
    request: Request
    deadline_ms: int
    place: TicketState = TicketState.PARKED
    key: int = 0  # in the table for its state: its entry's index, or a serial number
    term: int = 0  # of its entry, if proposed
    leader: MemberId = NOBODY  # the node that has it, if forwarded
    parked_ms: int = 0  # when it was first parked
    taken_ms: int = 0
    following: Ticket | None = None  # the next ticket that waits for the same entry

    @property
    def was_forwarded(self) -> bool:
        """Whether another node forwarded it to this one, which happens only once."""
        return bool(self.request.flags & _FORWARDED)

    @property
    def shown_id(self) -> str:
        """The request's id as its client shows it, here and at the leader."""
        request = self.request
        if request.session and not request.flags & _SESSION:
            return format_write_id((request.session, request.sequence))
        forwarded = self.was_forwarded and not request.session
        return format_request_id(request.sequence if forwarded else request.request_id)

    def passed_on(self, request_id: int, now_ms: int) -> Request:
        """Return the request as it is forwarded to the leader, whose reply echoes `request_id`.

        The field `sequence` of a request without a session is free: it keeps the client's own id.
        """
        request = self.request
        return request._replace(
            request_id=request_id,
            sequence=request.sequence if request.session else request.request_id,
            flags=request.flags | _FORWARDED,
            deadline_ms=max(0, self.deadline_ms - now_ms),
        )


class Deadlines:
    """Tickets by deadline, in buckets, so that expired ones are found without a search.

    An answered ticket is removed immediately. If it stayed until its deadline, which may be minutes
    away, memory would grow with the rate of requests.
    """

    __slots__ = ("_buckets", "next_ms")

    def __init__(self) -> None:
        self._buckets: dict[int, dict[Ticket, None]] = {}
        self.next_ms = FAR_MS
        """When to call `expired` next."""

    def __len__(self) -> int:
        return sum(map(len, self._buckets.values()))

    def add(self, ticket: Ticket) -> None:
        """Track a ticket's deadline."""
        bucket = ticket.deadline_ms // BUCKET_MS + 1
        if bucket not in self._buckets:
            self._buckets[bucket] = {}
            self.next_ms = min(self.next_ms, bucket * BUCKET_MS)
        self._buckets[bucket][ticket] = None

    def remove(self, ticket: Ticket) -> None:
        """Stop tracking a ticket's deadline, if it was tracked."""
        bucket = ticket.deadline_ms // BUCKET_MS + 1
        tickets = self._buckets.get(bucket)
        if tickets is not None:
            tickets.pop(ticket, None)
            if not tickets:
                del self._buckets[bucket]

    def expired(self, now_ms: int) -> Iterable[Ticket]:
        """Return the tickets that still wait and whose deadline has passed."""
        return self._take_expired(now_ms) if self.next_ms <= now_ms else ()  # as in most turns

    def _take_expired(self, now_ms: int) -> Iterator[Ticket]:
        while self.next_ms <= now_ms:
            due = self._buckets.pop(self.next_ms // BUCKET_MS, {})
            self.next_ms = min(self._buckets) * BUCKET_MS if self._buckets else FAR_MS
            for ticket in due:
                if ticket.place is not TicketState.DONE:
                    yield ticket
