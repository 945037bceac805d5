"""Answers reads from the applied state.

A read comes here once its index is confirmed and applied (`zraft.node.server.reads`), or at once if
it is stale. A query of the user's code may first wait for a slice
(`zraft.node.server.query_queue`), or move to the worker (`zraft.node.server.long_reads`).
"""

from __future__ import annotations

from zraft.core.raft import Raft
from zraft.machine.apply import LONG_ANSWER
from zraft.machine.replica import Replica
from zraft.machine.rights.refusals import DENIED
from zraft.node.server.admission import MAX_DELAY_MS, Admission
from zraft.node.server.levels import LevelUpgrader
from zraft.node.server.long_reads import LongReads
from zraft.node.server.outcomes import Outcomes
from zraft.node.server.ports import Limits
from zraft.node.server.query_queue import FULL_DELAY_MS, QueryQueue
from zraft.node.server.reads import ReadQueue
from zraft.node.server.tickets import Deadlines, Ticket, TicketState
from zraft.node.server.users import UserChecks
from zraft.node.server.watch_answers import WatchAnswers
from zraft.node.server.witnessed import WitnessedReads
from zraft.protocol.client import QUERIES_WAIT, Code, Consistency, Flag

_WAIT = int(Flag.WAIT)  # plain numbers: every operation on a flag creates an object
_USERS = int(Flag.USERS)  # the highest flag: below it, a request has nothing to do with users
_STALE = int(Consistency.STALE)
_DENIED = DENIED.encode()


class ReadAnswers:
    """Runs the reads that may be answered. `RequestRouter` admits them and times them out."""

    def __init__(
        self,
        *,
        raft: Raft,
        replica: Replica,
        limits: Limits,
        levels: LevelUpgrader,
        users: UserChecks,
        admission: Admission,
        deadlines: Deadlines,
        outcomes: Outcomes,
        reading: ReadQueue,
        query_queue: QueryQueue,
        witnessed: WitnessedReads,
        watches: WatchAnswers,
    ) -> None:
        self.long_reads: LongReads | None = None
        """Set on a node with a worker."""
        self._has_users_code = replica.has_users_code
        self._raft = raft
        self._replica = replica
        self._limits = limits
        self._levels = levels
        self._users = users
        self._admission = admission
        self._deadlines = deadlines
        self._outcomes = outcomes
        self._reading = reading
        self._query_queue = query_queue
        self._witnessed = witnessed
        self._watches = watches

    def answer_stale(self, ticket: Ticket, now_ms: int) -> bool:
        """Answer a stale read, or let it wait here; return False if it needs a read index."""
        request = ticket.request
        if not self._reading.is_recent(request, now_ms):
            return False
        if not self._levels.is_up_to_date and self._levels.is_early_query(request):
            return False
        if request.flags >= _USERS and self._users.is_outdated(request):
            return False
        if self._replica.durables is not None and self._replica.awaits_files(request.body):
            return False  # a read index is past all that the files have
        self._raft.on_client(now_ms)
        is_full = self._admission.waiting >= self._limits.max_waiting_requests
        if is_full and self._replica.is_mid_call:  # the room beyond that is for renewals
            why = f"{self._admission.waiting} requests wait for a long entry"
            self._outcomes.answer(ticket, Code.BUSY, why.encode(), delay_ms=MAX_DELAY_MS)
            return True
        if self._replica.is_mid_entry:
            self._admission.enter(ticket)
            self._deadlines.add(ticket)
            self._reading.hold(ticket)
            return True
        must_wait = self._has_users_code and self._query_queue.must_wait(request)
        if must_wait and self._users.may_query(request):
            self._admission.enter(ticket)
            self._deadlines.add(ticket)
            self._queue_query(ticket)
            return True
        return self._query(ticket, now_ms, is_final=is_full)

    def answer_due(self, now_ms: int) -> None:
        """Answer the confirmed reads whose index is applied, or queue them for `run_queries`."""
        applied_index = self._replica.applied.index
        self._reading.update_staleness(applied_index)
        if self._witnessed.put_off:
            self._witnessed.resume(self._outcomes.trace)
        if self._reading.has_due:
            for ticket in (*self._reading.release(), *self._reading.due(applied_index)):
                if self._has_users_code and self._query_queue.must_wait(ticket.request):
                    self._queue_query(ticket)
                    continue
                self._outcomes.finish(ticket)
                if ticket.request.flags & _WAIT and ticket.request.consistency != _STALE:
                    self._watches.add(ticket)
                else:
                    self._query(ticket, now_ms)
        if self._query_queue.ends_ns is not None:
            self._query_queue.end_slice()

    def _queue_query(self, ticket: Ticket) -> None:
        """Let an admitted query wait for a slice, or refuse it if too many do."""
        ticket.state = TicketState.READING
        if self._query_queue.is_full:
            self._outcomes.finish(ticket)
            self._outcomes.answer(ticket, Code.BUSY, QUERIES_WAIT, delay_ms=FULL_DELAY_MS)
        else:
            self._query_queue.add(ticket)

    def queries_of(self, client: bytes) -> list[Ticket]:
        """Return a connection's queries that wait only for this node's time."""
        long_reads = [] if self.long_reads is None else self.long_reads.of_client(client)
        return self._query_queue.of_client(client) + long_reads

    def run_queries(self, now_ms: int) -> None:
        """Answer waiting queries for one time slice. The replica must be readable."""
        for ticket in self._query_queue.next_slice(now_ms):
            self._outcomes.finish(ticket)
            self._query(ticket, now_ms)

    def _query(self, ticket: Ticket, now_ms: int, *, is_final: bool = True) -> bool:
        """Query the state machine and reply. For a stale read, include the age of the state.

        Unless `is_final`, return False instead of denying it: this node may lag behind a grant, so
        the request has to wait for a read index.
        """
        if ticket.request.flags < _USERS:
            code, answer = self._replica.query(ticket.request.body)
        else:
            code, answer = self._users.query(ticket.request)
            if code and not is_final and answer.startswith(_DENIED):
                return False
        if code and answer == LONG_ANSWER and self.long_reads is not None:
            ticket.state = TicketState.READING
            self._admission.enter(ticket)
            self._deadlines.add(ticket)
            self.long_reads.add(ticket)
            return True
        age_ms = self._reading.age_ms(ticket, now_ms)
        index = self._replica.applied.index
        self._outcomes.answer(ticket, code, answer, index=index, staleness_ms=age_ms)
        return True
