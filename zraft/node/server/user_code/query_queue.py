"""Queries of the user's code run in time slices, so that heartbeats and writes pass between them.

A query that may be answered runs at once, while the current slice lasts and no other query waits.
Otherwise it waits here. Each full iteration then runs one slice of the queue, after the heartbeats
and the writes of that iteration. The store's own reads never come here.

Waiting is safe for every consistency: the applied state only advances, and a query takes its
result, its index and its user's rights from the state at the moment when it runs.

Connections take turns, so one client's burst does not starve the others. Under overload, the oldest
query is always about to expire, and its answer would come too late. So a query with less time left
than recent ones took is *late*, and runs only when no other one waits.
"""

from collections import OrderedDict, deque
from collections.abc import Callable, Iterator
from itertools import chain

from zraft.machine.kv.commands import CALL_HEAD
from zraft.machine.replica import Replica
from zraft.node.server.ports import Limits
from zraft.node.server.requests.outcomes import Outcomes
from zraft.node.server.requests.tickets import DONE, Ticket, TicketState
from zraft.protocol.client import QUERIES_WAIT, Code, Flag, Request

APPLY_SLICES = 2  # in one slice of queries, so that a burst of short ones fits
FULL_DELAY_MS = 100  # that a client is asked to wait if the queue is full

_NO_QUERY = int(Flag.USERS | Flag.WAIT)  # watched queries have slices of their own


class QueryQueue:
    """The queries that wait for a slice. `RequestRouter` owns their tickets."""

    def __init__(
        self, replica: Replica, outcomes: Outcomes, clock_ns: Callable[[], int], limits: Limits
    ) -> None:
        self.is_behind = False
        """Whether queries wait, or the last slice was used up. Only `next_slice` ends that."""
        self.head = b"" if replica.runs_users_code else CALL_HEAD
        """How the body of each query of the user's code begins."""
        self.ends_ns: int | None = None
        """Until when queries run at once. If this is set, call `end_slice` after the reads."""
        self._outcomes = outcomes
        self._clock_ns = clock_ns
        self._slice_ns = APPLY_SLICES * limits.apply_slice_ms * 1_000_000
        self._max_size = (limits.max_waiting_requests + 1) // 2  # the rest is left to writes
        self._by_client: OrderedDict[bytes, deque[Ticket]] = OrderedDict()  # the next one first
        self._late: deque[Ticket] = deque()
        self._size = 0  # includes tickets that have ended since they were added
        self._cost_ns = 0  # of the slowest recent query

    def __iter__(self) -> Iterator[Ticket]:
        tickets = chain(*self._by_client.values(), self._late)
        return (ticket for ticket in tickets if ticket.state is not DONE)

    def of_client(self, client: bytes) -> list[Ticket]:
        """Return the waiting queries of one connection."""
        late = (ticket for ticket in self._late if ticket.client == client)
        tickets = chain(self._by_client.get(client, ()), late)
        return [ticket for ticket in tickets if ticket.state is not DONE]

    # Queries that run at once

    def must_wait(self, read: Request) -> bool:
        """Return whether a read is for the user's code, and the current slice has no room.

        The first such read begins a slice, so that the store's reads and writes pay for none.
        """
        ends_ns = self.ends_ns
        if ends_ns is not None and self._clock_ns() < ends_ns:
            return False
        if read.flags & _NO_QUERY or not read.body.startswith(self.head):
            return False
        if self.is_behind or ends_ns is not None:
            return True
        self.ends_ns = self._clock_ns() + self._slice_ns
        return False

    def end_slice(self) -> None:
        """If this slice was used up, let no query run before the heartbeats have had their turn."""
        if self._clock_ns() > (self.ends_ns or 0):
            self.is_behind = True
        self.ends_ns = None

    # Queries that wait

    def add(self, ticket: Ticket) -> None:
        """Let an admitted read wait for a slice, or refuse it if too many do."""
        ticket.state = TicketState.READING
        if self._size >= self._max_size:
            self._outcomes.finish(ticket)
            self._outcomes.answer(ticket, Code.BUSY, QUERIES_WAIT, delay_ms=FULL_DELAY_MS)
            return
        self.is_behind = True
        self._size += 1
        self._by_client.setdefault(ticket.client, deque()).append(ticket)

    def next_slice(self, now_ms: int) -> Iterator[Ticket]:
        """Yield queries for one slice, and at least one. The caller runs each before the next.

        A query whose deadline has passed is left out, and its timer ends it.
        """
        began_ns = last_ns = self._clock_ns()
        while ticket := self._take(now_ms + (last_ns - began_ns) // 1_000_000):
            yield ticket
            ended_ns = self._clock_ns()
            self._cost_ns = max(ended_ns - last_ns, self._cost_ns * 7 // 8)
            last_ns = ended_ns
            if ended_ns - began_ns >= self._slice_ns:
                return
        self.is_behind = False

    def _take(self, now_ms: int) -> Ticket | None:
        """Remove and return the next query whose caller still waits."""
        late = self._late
        while late and not _is_awaited(late[0], now_ms):
            late.popleft()
            self._size -= 1
        while self._by_client:
            client, tickets = self._by_client.popitem(last=False)
            ticket = self._take_timely(tickets, now_ms)
            if tickets:
                self._by_client[client] = tickets
            if ticket is not None:
                return ticket
        while late:
            self._size -= 1
            if _is_awaited(ticket := late.popleft(), now_ms):
                return ticket
        return None

    def _take_timely(self, tickets: deque[Ticket], now_ms: int) -> Ticket | None:
        """Return a connection's first query that can still be answered in time."""
        answered_ms = now_ms + self._cost_ns // 1_000_000
        while tickets:
            ticket = tickets.popleft()
            if _is_awaited(ticket, now_ms) and ticket.deadline_ms < answered_ms:
                self._late.append(ticket)
                continue
            self._size -= 1
            if _is_awaited(ticket, now_ms):
                return ticket
        return None


def _is_awaited(ticket: Ticket, now_ms: int) -> bool:
    return ticket.state is not DONE and now_ms <= ticket.deadline_ms
