"""How requests end: they leave the table in which they wait, and their clients get a reply."""

from collections.abc import Container
from typing import Protocol

from zraft.core.records import new_record
from zraft.core.state import RaftState
from zraft.node.server.ports import ReplyPort
from zraft.node.server.requests.admission import Admission
from zraft.node.server.requests.audit import RefusalAudit
from zraft.node.server.requests.tickets import (
    DONE,
    FORWARDED,
    ID,
    PARKED,
    PROPOSED,
    WATCHING,
    Deadlines,
    Ticket,
)
from zraft.node.server.requests.tracing import RequestTrace
from zraft.protocol.client import Code, Consistency, Reply, ok_replies

_REFUSALS = frozenset({Code.INVALID, Code.UNSUPPORTED})


class Table(Protocol):
    """Where tickets of one state wait (`zraft.node.server.pending`)."""

    def remove(self, ticket: Ticket) -> None:
        """Remove a ticket that no longer waits."""
        ...


class QueryTable(Table, Protocol):
    """Watched queries. They have the same state as watches of keys."""

    @property
    def pending(self) -> Container[Ticket]:
        """All of its tickets."""
        ...


class Outcomes:
    """Ends tickets and replies."""

    def __init__(
        self,
        state: RaftState,
        replies: ReplyPort,
        *,
        trace: RequestTrace | None,
        admission: Admission,
        audit: RefusalAudit,
        deadlines: Deadlines,
        proposals: Table,
        forwarded: Table,
        parked: dict[Ticket, None],
        watching: Table,
        queries: QueryTable,
    ) -> None:
        self.trace = trace
        self.failed_writes = 0
        self.watches = 0
        """How many tickets are watching, keys or queries. `WatchAnswers` counts them in."""
        self._state = state
        self._replies = replies
        self._admission = admission
        self._audit = audit
        self._deadlines = deadlines
        self._proposals = proposals
        self._forwarded = forwarded
        self._parked = parked
        self._watching = watching
        self._queries = queries

    def finish(self, ticket: Ticket) -> None:
        """Mark a ticket as done and unregister it. Reads stay listed, and are skipped later."""
        assert ticket.state is not DONE
        if ticket.state is WATCHING:
            self.watches -= 1
            (self._queries if ticket in self._queries.pending else self._watching).remove(ticket)
        else:
            self._admission.leave(ticket)
        if ticket.state is PROPOSED:
            self._proposals.remove(ticket)
        elif ticket.state is FORWARDED:
            self._forwarded.remove(ticket)
        elif ticket.state is PARKED:
            self._parked.pop(ticket, None)
        ticket.state = DONE
        self._deadlines.remove(ticket)

    def refuse(self, ticket: Ticket, code: Code, why: str) -> None:
        """End a ticket, and give each of its requests this error."""
        self.finish(ticket)
        if ticket.request.consistency == Consistency.WRITE and code is not Code.NOT_LEADER:
            self.failed_writes += len(ticket.requests)  # with NOT_LEADER, it is tried elsewhere
        for single in ticket.singles():
            self.answer(single, code, why.encode())

    def expire(self, ticket: Ticket, why: str) -> None:
        """Fail a request that will get no result: UNKNOWN if it may be applied, or UNAVAILABLE."""
        is_write = ticket.request.consistency == Consistency.WRITE
        handed_on = ticket.state in (PROPOSED, FORWARDED)
        if ticket.state is PARKED:
            why = f"{why}: no leader was reached"
        self.refuse(ticket, Code.UNKNOWN if is_write and handed_on else Code.UNAVAILABLE, why)

    def probe(self, client: bytes) -> None:
        """Send a reply to no request. Sending fails if the connection has closed."""
        st = self._state
        self._replies.reply(client, Reply(0, Code.OK, st.me, st.term, 0, st.leader_id, b"", 0, 0))

    def answer_ok(self, ticket: Ticket, results: list[bytes]) -> None:
        """Reply to writes that were each applied at their own index."""
        indices = range(ticket.index, ticket.index + len(results))
        if self.trace is not None:
            self.trace.all_ok(ticket, indices)
        st, ids = self._state, map(ID, ticket.requests)
        replies = ok_replies(
            ids, indices, results, member_id=st.me, term=st.term, leader=st.leader_id
        )
        self._replies.reply_all(ticket.client, replies)

    def answer(
        self,
        ticket: Ticket,
        code: Code,
        body: bytes,
        *,
        index: int = 0,
        delay_ms: int = 0,
        staleness_ms: int = 0,
    ) -> None:
        """Reply to a single request. This does not end its ticket."""
        if self.trace is not None:
            self.trace.answered(ticket, code, index)
        st, request_id = self._state, ticket.request.request_id
        fields = request_id, code, st.me, st.term, index, st.leader_id, body, delay_ms, staleness_ms
        if code in _REFUSALS and (note := self._audit.on_refusal(ticket, body)):
            self._replies.reply(ticket.client, Reply(*fields).with_note(note))
            return
        self._replies.reply(ticket.client, new_record(Reply, fields))
