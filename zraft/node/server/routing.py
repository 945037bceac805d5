"""Request routing: admits each request, passes it to the part that serves it, and times it out.

    write      goes to the leader's log                             `writes/dispatch`
    read       on this node, once its read index is applied         `reads/answers`
               or at once, if its client confirms the leader        `reads/client_confirmed`
    watch      on this node, once something changes                 `reads/watch_answers`
               A watched query is a read first
    turn       on the leader, once it is the writer's; a read too   `turns/queues`

Each step handles a batch of writes as one (`requests/tickets`), and gives each of them the reply
that it would get alone. `requests/outcomes` ends the requests, and replies.
"""

from collections.abc import Iterable
from operator import attrgetter

from zraft.core.state import FAR_MS
from zraft.machine.replica import Replica
from zraft.node.server.environment import Environment
from zraft.node.server.hooks import RequestHooks
from zraft.node.server.members.levels import LevelUpgrader
from zraft.node.server.pending import Pending
from zraft.node.server.reads.answers import ReadAnswers
from zraft.node.server.reads.client_confirmed import ClientConfirmedReads
from zraft.node.server.reads.watch_answers import WatchAnswers
from zraft.node.server.reads.watched_queries import NO_NEWS
from zraft.node.server.requests.follow_ups import FollowUps
from zraft.node.server.requests.tickets import (
    BODY,
    DONE,
    FORWARDED,
    SEQUENCE,
    WATCHING,
    Ticket,
    tickets_of,
)
from zraft.node.server.requests.users import UserChecks, is_watched_query
from zraft.node.server.turns.queues import Queues
from zraft.node.server.writes.dispatch import Dispatcher
from zraft.protocol.client import Code, Consistency, Flag, Request

MIN_READ_MS = 2000
"""How long a watched query may wait for its read index, however short its wait for a change."""

_WAIT = int(Flag.WAIT)  # plain numbers: every operation on a flag creates an object
_USERS = int(Flag.USERS)  # below this flag, a request has nothing to do with users
_WRITE, _STALE = int(Consistency.WRITE), int(Consistency.STALE)
_SESSION_OF = attrgetter("session")


class RequestRouter:
    """Owns the tickets of all pending requests: admits them, routes them, and times them out."""

    def __init__(
        self,
        env: Environment,
        replica: Replica,
        levels: LevelUpgrader,
        pending: Pending,
        hooks: RequestHooks | None = None,
    ) -> None:
        raft = self._raft = env.raft
        self._me = raft.state.me
        self._trace = env.trace
        self._replica = replica
        self._levels = levels
        self._hooks = hooks
        self._users = UserChecks(raft, replica, env.user_changes)
        self._admission = pending.admission
        self._deadlines = pending.deadlines
        self._parked = pending.parked
        self._renewals = pending.renewals
        self._proposals = pending.proposals
        self._forwarded = pending.forwarded
        self.pending = pending
        self.outcomes = pending.outcomes
        self.reading = pending.reading
        self.watching = pending.watching
        self.queries = pending.queries
        self.user_changes = self._users.unapplied
        self.dispatcher = Dispatcher(
            env,
            replica,
            levels,
            self._users,
            admission=pending.admission,
            deadlines=pending.deadlines,
            outcomes=pending.outcomes,
            parked=pending.parked,
            renewals=pending.renewals,
            proposals=pending.proposals,
            forwarded=pending.forwarded,
            reading=pending.reading,
            gate=None if hooks is None else hooks.gate,
        )
        self.client_confirmed = ClientConfirmedReads(env, replica, hooks)
        self.watches = WatchAnswers(
            raft=raft,
            replica=replica,
            limits=env.limits,
            users=self._users,
            deadlines=pending.deadlines,
            outcomes=pending.outcomes,
            reading=pending.reading,
            watching=pending.watching,
            queries=pending.queries,
        )
        self.turns = Queues(raft, replica, pending.outcomes)
        self.reads = ReadAnswers(
            raft=raft,
            replica=replica,
            limits=env.limits,
            users=self._users,
            admission=pending.admission,
            deadlines=pending.deadlines,
            outcomes=pending.outcomes,
            reading=pending.reading,
            client_confirmed=self.client_confirmed,
            watches=self.watches,
            turns=self.turns,
            hooks=hooks,
        )
        self.follow_ups = FollowUps(
            raft.state, replica, pending.deadlines, pending.outcomes, self._queries_of
        )

    # State

    @property
    def waiting(self) -> int:
        """The number of admitted requests that have no reply yet."""
        return self._admission.waiting

    @property
    def parked(self) -> int:
        """Requests that wait for a leader."""
        return len(self._parked)

    @property
    def undecided(self) -> int:
        """Requests that were given to the log or to a leader and have no outcome yet."""
        return len(self._proposals) + len(self._forwarded)

    def counters(self) -> dict[str, int]:
        """Return the counters for `status`."""
        return {
            "proposals.pending": len(self._proposals),
            "proposals.failed": self.outcomes.failed_writes,
        }

    def next_deadline_ms(self) -> int:
        """Return when `on_timer` or the dispatcher has something to do."""
        deadline_ms = min(
            self._deadlines.next_ms,
            self.dispatcher.retry_ms,
            self.client_confirmed.due_ms,
            self.turns.due_ms,
            self.watching.next_deadline_ms(),
            self._renewals.next_deadline_ms(),
        )
        return min(deadline_ms, self.dispatcher.park_ends_ms()) if self._parked else deadline_ms

    def _queries_of(self, client: bytes) -> list[Ticket]:
        """Return a connection's queries that wait only for this node's time."""
        if self._hooks is None:
            return []
        _, queue, long_reads = self._hooks
        return queue.of_client(client) + long_reads.of_client(client)

    # Input

    def on_frames(
        self, frames: Iterable[tuple[bytes, list[Request]]], *, now_ms: int, is_new: bool = True
    ) -> None:
        """Handle the requests of client frames, in order. Their writes are routed together.

        Reads that `client_confirmed` has given up are not new, and are not offered to it again.
        """
        admitted: list[Ticket] = []
        sessions: set[int] = set()  # of the admitted writes
        leads = self._raft.leader_id == self._me
        uncommitted_bytes = self._proposals.uncommitted_bytes if leads else 0
        for client, received in frames:
            requests = received
            if is_new and requests and requests[0].consistency:
                requests = self.client_confirmed.take(client, requests, now_ms, self._trace)
                if not requests:
                    continue
            if sessions and not sessions.isdisjoint(map(_SESSION_OF, requests)):
                self._take(admitted, now_ms)  # a repeated write has to find its first copy
                admitted, sessions = [], set()
            frame_bytes = 0
            for batch in tickets_of(client, requests, now_ms):
                is_whole = len(batch.requests) == 1 or self._is_uniform(batch)
                for ticket in (batch,) if is_whole else batch.singles():
                    if not self._admit(ticket, uncommitted_bytes, now_ms):
                        continue
                    admitted.append(ticket)
                    if ticket.request.session:
                        sessions.add(ticket.request.session)
                    if leads and ticket.request.consistency == _WRITE:
                        frame_bytes += sum(map(len, map(BODY, ticket.requests)))
            uncommitted_bytes += frame_bytes
        if self._hooks is not None and self._hooks.query_queue.ends_ns is not None:
            self._hooks.query_queue.end_slice()
        if admitted:
            self._take(admitted, now_ms)
        if self.follow_ups.received:  # only now, or routing would revive the reads that they end
            self.follow_ups.answer(now_ms)

    def _is_uniform(self, batch: Ticket) -> bool:
        """Return whether all writes of a batch go the way of the first one.

        Not if a limit falls between them, or one may be a duplicate, a renewal or above the level.
        """
        if not (self._levels.is_up_to_date and self._admission.is_uniform(batch)):
            return False
        session = batch.request.session
        if not session:
            return not self._renewals.may_defer(batch)
        is_applied = self._replica.sessions.has_any(session, map(SEQUENCE, batch.requests))
        return not (is_applied or self._proposals.may_join(batch))

    def _admit(self, ticket: Ticket, uncommitted_bytes: int, now_ms: int) -> bool:
        """Return True if a ticket is to be routed; else it has its reply, or waits here."""
        request = ticket.request
        waited_ms = self._proposals.waited_ms(now_ms)
        refusal = self._admission.refusal(
            request, uncommitted_bytes=uncommitted_bytes, waited_ms=waited_ms
        )
        if refusal and request.consistency == _WRITE and self._renewals.is_renewal(request):
            refusal = self._admission.refusal(
                request, uncommitted_bytes=uncommitted_bytes, waited_ms=waited_ms, is_renewal=True
            )
        if refusal is not None:
            if request.consistency == Consistency.QUESTION and request.body:
                self.follow_ups.received.append(ticket)  # here, it costs other requests nothing
                return False
            for single in ticket.singles():
                self.outcomes.answer(
                    single, refusal.code, refusal.why.encode(), delay_ms=refusal.delay_ms
                )
            return False
        if request.session and self.dispatcher.answer_if_applied(ticket):
            return False
        if request.consistency == _STALE and self.reads.answer_stale(ticket, now_ms):
            return False
        if request.flags & _WAIT:
            may_wait = request.consistency == Consistency.LINEARIZABLE
            must_wait = is_watched_query(request) or (
                request.flags >= _USERS and self._users.is_outdated(request)
            )
            if not must_wait and self.watches.add(ticket, is_final=not may_wait):
                return False
            ticket.deadline_ms = max(ticket.deadline_ms, now_ms + MIN_READ_MS)
        self._admission.enter(ticket)
        self._deadlines.add(ticket)
        return True

    def _take(self, tickets: list[Ticket], now_ms: int) -> None:
        self.dispatcher.route(tickets, now_ms)
        if self._trace is not None:
            self._trace.taken(tickets)

    def on_timer(self, now_ms: int) -> None:
        """Answer the requests whose deadline has passed."""
        if self.client_confirmed.due_ms <= now_ms:
            self.on_frames(self.client_confirmed.give_up(), now_ms=now_ms, is_new=False)
        for ticket in self._deadlines.expired(now_ms):
            if ticket.state is WATCHING:
                (self.queries if ticket in self.queries.pending else self.watching).expire(ticket)
            elif ticket.state is FORWARDED and is_watched_query(ticket.request):
                # The leader waits as long for a change, so its own "no news" comes too late.
                self.outcomes.finish(ticket)
                self.outcomes.answer(ticket, Code.OK, NO_NEWS)
            else:
                self.outcomes.expire(ticket, "the deadline passed")
        if self.watching and self.watching.take_confirmation(now_ms):
            self.reading.confirm(now_ms)
        self.follow_ups.on_timer(now_ms)
        self.dispatcher.on_timer(now_ms)

    def serve_turns(self, now_ms: int) -> None:
        """Pass turns on, after entries were applied and reads have become due."""
        if for_others := self.turns.step(now_ms):
            self.dispatcher.park(for_others, now_ms)

    # Shutdown

    def refuse_new(self) -> None:
        """Refuse new requests; those in the log may still be decided."""
        self._admission.stopping = self.client_confirmed.stopping = True
        watches = *self.watching.waiting(), *self.queries.pending
        long_reads = () if self._hooks is None else self._hooks.long_reads
        for ticket in [*self._parked, *watches, *long_reads]:
            self.outcomes.refuse(ticket, Code.NOT_LEADER, "the node is stopping")
        self.dispatcher.retry_ms = FAR_MS

    def refuse_all(self) -> None:
        """Refuse stale reads too, because this node's state is damaged."""
        self._admission.takes_stale_reads = False
        self.refuse_new()

    def end(self) -> None:
        """End every pending request, because the node has stopped."""
        undecided = [*self._proposals, *self._forwarded]
        reads = *self.reading.waiting(), *(() if self._hooks is None else self._hooks.query_queue)
        waiting = *reads, *self._parked, *self._renewals.waiting()
        for ticket in [*undecided, *waiting, *self.watching.waiting(), *self.queries.pending]:
            if ticket.state is not DONE:
                self.outcomes.expire(ticket, "the node stopped")
