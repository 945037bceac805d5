"""Tickets, the records of a node's pending requests, and their deadlines.

A ticket is in exactly one state: parked (no leader is available), forwarded (the leader will
reply), proposed (in the log, undecided), reading (waiting for a read index), watching (waiting for
a change) or done. The state shows whether the request may have been applied, so it determines the
reply when the deadline passes.

A ticket stands for a *batch*: consecutive commands of one frame with the same session, flags and
deadline. They are admitted, proposed or forwarded, and answered together. Every other request is a
batch of one. If the requests of a batch come to differ, its ticket is split in two, or into single
ones.
"""

from collections.abc import Iterable, Iterator, Sequence
from enum import Enum
from itertools import chain, groupby
from operator import attrgetter

from zraft.core.model import NOBODY, MemberId
from zraft.core.state import FAR_MS
from zraft.protocol.client import FLAG_BITS, Consistency, Flag, Request
from zraft.protocol.request_ids import format_request_id, format_write_id

BUCKET_MS = 16
"""The width of the buckets in which deadlines are checked: a timeout may be this late."""
MAX_DEADLINE_MS = 600_000

ID, SEQUENCE, BODY = attrgetter("request_id"), attrgetter("sequence"), attrgetter("body")
"""For `map` over the requests of a batch, which needs no Python code for each of them."""

_SHARED = attrgetter("consistency", "flags", "session", "deadline_ms", "max_staleness_ms")
"""What the requests of a batch have in common. The last field is a write's `given_up`."""
_WRITE = int(Consistency.WRITE)
_FORWARDED = int(Flag.FORWARDED)  # plain numbers: every operation on a flag creates an object
_SESSION = int(Flag.SESSION)
_NOT_IN_BATCHES = FLAG_BITS & ~_FORWARDED


class TicketState(Enum):
    """What a ticket is waiting for."""

    PARKED = "parked"
    FORWARDED = "forwarded"
    PROPOSED = "proposed"
    READING = "reading"
    WATCHING = "watching"
    DONE = "done"


PARKED, FORWARDED, PROPOSED = TicketState.PARKED, TicketState.FORWARDED, TicketState.PROPOSED
WATCHING, DONE = TicketState.WATCHING, TicketState.DONE
"""For code that runs for every write: finding a member through its class is slow."""


class Ticket:
    """A batch of pending requests.

    Each table that finds tickets by a number has its own field here, so that a number from one
    table is never looked up in another.
    """

    __slots__ = (
        "client",
        "deadline_ms",
        "following",
        "forward_id",
        "index",
        "is_merged",
        "leader",
        "parked_ms",
        "parts",
        "request",
        "requests",
        "state",
        "taken_ms",
        "term",
    )

    def __init__(
        self, client: bytes, requests: list[Request], deadline_ms: int, taken_ms: int
    ) -> None:
        self.client = client
        self.requests = requests
        self.request = requests[0]  # it stands for all in what they share
        self.deadline_ms = deadline_ms
        self.taken_ms = taken_ms
        self.state = PARKED
        self.index = 0  # of its first entry, if proposed
        self.term = 0  # of its entries, if proposed
        self.is_merged = False  # it is a renewal whose entry has those of other clients too
        self.forward_id = 0  # of its first request, if forwarded
        self.leader: MemberId = NOBODY  # the node that has it, if forwarded
        self.parked_ms = FAR_MS  # when it first waited for a leader
        self.following: Ticket | None = None  # the next ticket that waits for the same entry
        self.parts: Sequence[Ticket] = ()  # the single tickets that took its place, if it was split

    @property
    def was_forwarded(self) -> bool:
        """Whether another node forwarded it to this one, which happens only once."""
        return bool(self.request.flags & _FORWARDED)

    @property
    def shown_id(self) -> str:
        """The first request's id as its client shows it, here and at the leader."""
        request = self.request
        if request.session and not request.flags & _SESSION:
            return format_write_id((request.session, request.sequence))
        forwarded = self.was_forwarded and not request.session
        return format_request_id(request.sequence if forwarded else request.request_id)

    def singles(self) -> list[Ticket]:
        """Return a ticket in the same state for each request. No table knows the new ones."""
        if len(self.requests) == 1:
            return [self]
        return [self.part([request], offset) for offset, request in enumerate(self.requests)]

    def split_off(self, count: int) -> Ticket:
        """Move the first requests, not all, to a new ticket that no table knows; return it."""
        head = self.part(self.requests[:count], 0)
        del self.requests[:count]
        self.request = self.requests[0]
        self.index = self.index and self.index + count
        self.forward_id = self.forward_id and self.forward_id + count
        return head

    def part(self, requests: list[Request], offset: int) -> Ticket:
        """Return a ticket in the same state for its requests from position `offset` on."""
        part = Ticket(self.client, requests, self.deadline_ms, self.taken_ms)
        part.state, part.term, part.leader = self.state, self.term, self.leader
        part.index = self.index and self.index + offset
        part.forward_id = self.forward_id and self.forward_id + offset
        return part


def tickets_of(client: bytes, requests: list[Request], now_ms: int) -> Iterator[Ticket]:
    """Divide the requests of a frame into batches, in order."""
    for (consistency, flags, _, timeout_ms, _), batch in groupby(requests, _SHARED):
        deadline_ms = now_ms + min(timeout_ms, MAX_DEADLINE_MS)
        if consistency == _WRITE and not flags & _NOT_IN_BATCHES:
            yield Ticket(client, [*batch], deadline_ms, now_ms)
        else:
            for request in batch:
                yield Ticket(client, [request], deadline_ms, now_ms)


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

    def __iter__(self) -> Iterator[Ticket]:
        return chain.from_iterable(self._buckets.values())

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

    def split(self, ticket: Ticket) -> Sequence[Ticket]:
        """Replace a ticket by one for each of its requests, and return those."""
        if len(ticket.requests) == 1:
            return [ticket]
        self.remove(ticket)
        ticket.parts = ticket.singles()
        ticket.state = DONE
        for part in ticket.parts:
            self.add(part)
        return ticket.parts

    def expired(self, now_ms: int) -> Iterable[Ticket]:
        """Return the tickets that still wait and whose deadline has passed."""
        return self._take_expired(now_ms) if self.next_ms <= now_ms else ()  # as in most iterations

    def _take_expired(self, now_ms: int) -> Iterator[Ticket]:
        while self.next_ms <= now_ms:
            due = self._buckets.pop(self.next_ms // BUCKET_MS, {})
            self.next_ms = min(self._buckets) * BUCKET_MS if self._buckets else FAR_MS
            for ticket in due:
                if ticket.state is not TicketState.DONE:
                    yield ticket
