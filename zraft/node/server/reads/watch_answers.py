"""Starts watches and watched queries, and answers them.

Both kinds have a table of their own (`zraft.node.server.reads.watches` and
`zraft.node.server.reads.watched_queries`). They share what is here: rights, limits and replies.
"""

from collections.abc import Callable

from zraft.core.model import NOBODY
from zraft.core.raft import Raft
from zraft.errors import DecodeError
from zraft.machine.base import CommandError
from zraft.machine.replica import Replica
from zraft.node.server.ports import Limits
from zraft.node.server.reads.read_index import ReadQueue
from zraft.node.server.reads.watched_queries import WatchedQueries
from zraft.node.server.reads.watches import WatchRegistry
from zraft.node.server.requests.admission import MAX_DELAY_MS
from zraft.node.server.requests.outcomes import Outcomes
from zraft.node.server.requests.tickets import WATCHING, Deadlines, Ticket
from zraft.node.server.requests.users import UserChecks, is_watched_query
from zraft.protocol.client import Code


class WatchAnswers:
    """Serves the requests that wait for a change. `RequestRouter` times them out."""

    def __init__(
        self,
        *,
        raft: Raft,
        replica: Replica,
        limits: Limits,
        users: UserChecks,
        deadlines: Deadlines,
        outcomes: Outcomes,
        reading: ReadQueue,
        watching: WatchRegistry,
        queries: WatchedQueries,
    ) -> None:
        self._raft = raft
        self._replica = replica
        self._limits = limits
        self._users = users
        self._deadlines = deadlines
        self._outcomes = outcomes
        self._reading = reading
        self._watching = watching
        self._queries = queries

    def add(self, ticket: Ticket, *, is_final: bool = True) -> bool:
        """Register or refuse a watch or a watched query; return whether that was done.

        Unless `is_final`, return False instead of denying it: this node may lag behind a grant.
        """
        if refusal := self._users.admit_watch(ticket):
            if not is_final:
                return False
            self._outcomes.answer(ticket, *refusal, index=self._replica.applied.index)
            return True
        ticket.deadline_ms = min(ticket.deadline_ms, ticket.taken_ms + ticket.request.deadline_ms)
        (self._watch_query if is_watched_query(ticket.request) else self._watch_keys)(ticket)
        return True

    def _watch_keys(self, ticket: Ticket) -> None:
        """Register a watch. Watches have a limit of their own, apart from other requests."""
        if not self._watching.has_room(ticket, self._limits.max_waiting_requests):
            why = f"{len(self._watching)} watches are pending"
            self._outcomes.answer(ticket, Code.BUSY, why.encode(), delay_ms=MAX_DELAY_MS)
            return
        try:
            self._watching.add(ticket)
        except CommandError as error:
            self._outcomes.answer(ticket, Code.INVALID, str(error).encode())
            return
        self._start_watching(ticket)

    def _watch_query(self, ticket: Ticket) -> None:
        """Register a watched query whose read index is applied. These have a limit of their own."""
        if not self._queries.has_room(ticket, self._limits.max_waiting_requests):
            why = f"{len(self._queries.pending)} watched queries are pending"
            self._outcomes.answer(ticket, Code.BUSY, why.encode(), delay_ms=MAX_DELAY_MS)
            return
        try:
            self._queries.add(ticket)
        except DecodeError as error:
            self._outcomes.answer(ticket, Code.INVALID, error.what.encode())
            return
        self._start_watching(ticket)

    def _start_watching(self, ticket: Ticket) -> None:
        ticket.state = WATCHING
        self._outcomes.watches += 1
        self._deadlines.add(ticket)

    def answer(self, now_ms: int, clock_ns: Callable[[], int]) -> bool:
        """Reply to the watches whose keys or results have changed; return if there are more."""
        watching, queries, index = self._watching, self._queries, self._replica.applied.index
        if self._users.has_news:
            for ticket, refusal in self._users.revoked([*watching.waiting(), *queries.pending]):
                self._outcomes.finish(ticket)
                self._outcomes.answer(ticket, *refusal, index=index)
            watching.note_rights(self._users.rights_digest)
        answers, has_more = [], False
        if watching:
            answers = watching.answers(now_ms, self._reading.proven_ms, clock_ns)
            has_more = watching.has_more
        if queries.pending:
            self._raft.on_client(now_ms)  # unlike watches of keys, these send no further ReadIndex
            answers += queries.answers(clock_ns, has_leader=self._raft.leader_id != NOBODY)
            has_more |= queries.has_more
        for ticket, code, body, is_last in answers:
            if is_last:
                self._outcomes.finish(ticket)
            self._outcomes.answer(ticket, code, body, index=index)
        return has_more
