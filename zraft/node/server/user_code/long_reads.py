"""Clients' reads that wait for the worker (`zraft.node.server.user_code.databases.long_queries`).

Only a failed send shows that a connection has closed. So a client whose follow-ups stop is probed:
after a Ctrl-C, its query would otherwise keep the only worker until its deadline.
"""

from collections.abc import Iterator
from itertools import chain

from zraft.machine.replica import Replica
from zraft.node.server.pending import Pending
from zraft.node.server.ports import RunInWorker
from zraft.node.server.requests.tickets import DONE, Ticket, TicketState
from zraft.protocol.client import Code, Consistency

BUSY_DELAY_MS = 500
PROBE_MS = 1000  # a client that waits sends follow-ups more often


class LongReads:
    """The tickets of those reads, by connection. `RequestRouter` admits them and times them out."""

    def __init__(self, replica: Replica, pending: Pending, enqueue: RunInWorker) -> None:
        self._replica = replica
        self._admission = pending.admission
        self._deadlines = pending.deadlines
        self._reading = pending.reading
        self._outcomes = pending.outcomes
        self._enqueue = enqueue
        self._by_client: dict[bytes, dict[Ticket, None]] = {}
        # By client; None directly after a follow-up. One that sends none may not expect a probe.
        self._quiet_since_ms: dict[bytes, int | None] = {}

    def __iter__(self) -> Iterator[Ticket]:
        tickets = chain.from_iterable(self._by_client.values())
        return (ticket for ticket in tickets if ticket.state is not DONE)

    def of_client(self, client: bytes) -> list[Ticket]:
        """For a connection's follow-up, return its reads that wait for the worker, or run in it."""
        if client in self._by_client:
            self._quiet_since_ms[client] = None
        return [ticket for ticket in self._by_client.get(client, ()) if ticket.state is not DONE]

    def add(self, ticket: Ticket) -> None:
        """Pass on a read whose index is applied, and whose query was too long for the node."""
        ticket.state = TicketState.READING
        self._admission.enter(ticket)
        self._deadlines.add(ticket)
        self._by_client.setdefault(ticket.client, {})[ticket] = None
        self._enqueue(ticket.request.body, _Read(self, ticket))

    def maybe_probe(self, client: bytes, now_ms: int) -> None:
        """Probe a connection whose follow-ups have stopped."""
        if client not in self._quiet_since_ms:
            return
        since_ms = self._quiet_since_ms[client]
        if since_ms is None:
            self._quiet_since_ms[client] = now_ms
        elif now_ms >= since_ms + PROBE_MS:
            self._quiet_since_ms[client] = now_ms
            self._outcomes.probe(client)

    def age_ms(self, ticket: Ticket, now_ms: int) -> int:
        """Return the age of the present state, as a reply to this read reports it."""
        return self._reading.age_ms(ticket, now_ms)

    def may_go_on(self, ticket: Ticket) -> bool:
        """Return whether the read is pending, and its user is still authorized.

        If not, this forgets or refuses the read, and the caller must not answer it.
        """
        request = ticket.request
        if ticket.state is DONE:
            self._forget(ticket)
            return False
        if request.user and (why := self._replica.guard.query_refusal(request.user, request.body)):
            self.answer(ticket, Code.INVALID, why, self._replica.applied.index, 0)
            return False
        return True

    def answer(self, ticket: Ticket, code: Code, body: bytes, index: int, age_ms: int) -> None:
        """End a read that still waits."""
        self._forget(ticket)
        self._outcomes.finish(ticket)
        delay_ms = BUSY_DELAY_MS if code is Code.BUSY else 0
        self._outcomes.answer(
            ticket, code, body, index=index, delay_ms=delay_ms, staleness_ms=age_ms
        )

    def _forget(self, ticket: Ticket) -> None:
        tickets = self._by_client[ticket.client]
        del tickets[ticket]
        if not tickets:
            del self._by_client[ticket.client]
            self._quiet_since_ms.pop(ticket.client, None)


class _Read:
    """Implements `QueryWaiter`. Its user needs the right when the run begins, and when it ends."""

    def __init__(self, reads: LongReads, ticket: Ticket) -> None:
        self._reads = reads
        self._ticket = ticket
        self._age_ms = 0
        self._began_ms: int | None = None

    def is_waiting(self, now_ms: int) -> bool:
        self._reads.maybe_probe(self._ticket.client, now_ms)
        return self._ticket.state is not DONE and now_ms <= self._ticket.deadline_ms

    def begin(self, now_ms: int) -> bool:
        self._age_ms = self._reads.age_ms(self._ticket, now_ms)
        self._began_ms = now_ms
        return self._reads.may_go_on(self._ticket)

    def end(self, code: Code, body: bytes, index: int, now_ms: int) -> None:
        request, age_ms = self._ticket.request, self._age_ms
        # With a limit, the age is that at the request's arrival. Without one, it is that of now.
        is_estimate = request.consistency == Consistency.STALE and not request.max_staleness_ms
        if is_estimate and self._began_ms is not None:
            age_ms += now_ms - self._began_ms
        if self._reads.may_go_on(self._ticket):
            self._reads.answer(self._ticket, code, body, index, age_ms)
