"""Answers reads from the applied state.

A linearizable or lease read comes here once its index is confirmed and applied
(`zraft.node.server.reads.read_index`), and `answer_due` replies. A stale read comes here at once.
A query of the user's code may first have to wait for a time slice, or move to the worker.

Only a read whose client confirms the leader itself is answered elsewhere
(`zraft.node.server.reads.client_confirmed`).
"""

from zraft.core.raft import Raft
from zraft.machine.apply import LONG_ANSWER
from zraft.machine.replica import Replica
from zraft.machine.rights.refusals import DENIED
from zraft.node.server.hooks import RequestHooks
from zraft.node.server.ports import Limits
from zraft.node.server.reads.client_confirmed import ClientConfirmedReads
from zraft.node.server.reads.read_index import ReadQueue
from zraft.node.server.reads.watch_answers import WatchAnswers
from zraft.node.server.requests.admission import MAX_DELAY_MS, Admission
from zraft.node.server.requests.outcomes import Outcomes
from zraft.node.server.requests.tickets import Deadlines, Ticket
from zraft.node.server.requests.users import UserChecks
from zraft.node.server.turns.queues import Queues
from zraft.protocol.client import Code, Consistency, Flag

_WAIT = int(Flag.WAIT)  # plain numbers: every operation on a flag creates an object
_USERS = int(Flag.USERS)  # below this flag, a request has nothing to do with users
_TURN = int(Flag.TURN)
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
        users: UserChecks,
        admission: Admission,
        deadlines: Deadlines,
        outcomes: Outcomes,
        reading: ReadQueue,
        client_confirmed: ClientConfirmedReads,
        watches: WatchAnswers,
        turns: Queues,
        hooks: RequestHooks | None,
    ) -> None:
        self._raft = raft
        self._replica = replica
        self._limits = limits
        self._users = users
        self._admission = admission
        self._deadlines = deadlines
        self._outcomes = outcomes
        self._reading = reading
        self._client_confirmed = client_confirmed
        self._watches = watches
        self._turns = turns
        self._hooks = hooks

    def answer_stale(self, ticket: Ticket, now_ms: int) -> bool:
        """Answer a stale read, or let it wait here; return False if it needs a read index."""
        request, hooks = ticket.request, self._hooks
        if not self._reading.is_recent(request, now_ms):
            return False
        if hooks is not None and hooks.gate.needs_read_index(request):
            return False
        if request.flags >= _USERS and self._users.is_outdated(request):
            return False
        self._raft.on_client(now_ms)
        is_full = self._admission.waiting >= self._limits.max_waiting_requests
        if is_full and self._replica.is_mid_call:  # the room beyond that is for renewals
            why = f"{self._admission.waiting} requests wait for a long entry"
            self._outcomes.answer(ticket, Code.BUSY, why.encode(), delay_ms=MAX_DELAY_MS)
            return True
        if self._replica.is_mid_entry:
            self._admission.enter(ticket)
            self._deadlines.add(ticket)
            self._reading.defer(ticket)
            return True
        queue = None if hooks is None else hooks.query_queue
        if queue is not None and queue.must_wait(request) and self._users.may_query(request):
            self._admission.enter(ticket)
            self._deadlines.add(ticket)
            queue.add(ticket)
            return True
        return self._query(ticket, now_ms, is_final=is_full)

    def answer_due(self, now_ms: int) -> None:
        """Answer the confirmed reads whose index is applied."""
        queue = None if self._hooks is None else self._hooks.query_queue
        applied_index = self._replica.applied.index
        self._reading.update_staleness(applied_index)
        if self._client_confirmed.deferred:
            self._client_confirmed.resume(self._outcomes.trace)
        if self._reading.has_due:
            for ticket in (*self._reading.release(), *self._reading.due(applied_index)):
                if ticket.request.flags & _TURN and ticket.request.consistency != _STALE:
                    self._turns.received.append(ticket)
                    continue
                if queue is not None and queue.must_wait(ticket.request):
                    queue.add(ticket)
                    continue
                self._outcomes.finish(ticket)
                if ticket.request.flags & _WAIT and ticket.request.consistency != _STALE:
                    self._watches.add(ticket)
                else:
                    self._query(ticket, now_ms)
        if queue is not None and queue.ends_ns is not None:
            queue.end_slice()

    def answer(self, ticket: Ticket, now_ms: int) -> None:
        """Answer a query that has waited for a time slice. The replica must be readable."""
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
        if code and answer == LONG_ANSWER and self._hooks:
            self._hooks.long_reads.add(ticket)
            return True
        age_ms = self._reading.age_ms(ticket, now_ms)
        index = self._replica.applied.index
        self._outcomes.answer(ticket, code, answer, index=index, staleness_ms=age_ms)
        return True
