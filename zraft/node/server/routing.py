"""Request routing: admits each request, passes it to the part that serves it, and times it out.

    write      goes to the leader's log (`zraft.node.server.dispatch`)
    read       on this node, once its read index is applied (`zraft.node.server.read_answers`)
               or at once, if its client asks witnesses (`zraft.node.server.witnessed`)
    watch      on this node, once something changes (`zraft.node.server.watch_answers`)
               A watched query is a read first

Each step handles a run of writes as one (`zraft.node.server.tickets`), and gives each of them the
reply that it would get alone. `zraft.node.server.outcomes` ends the requests, and replies.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from operator import attrgetter

from zraft.core.raft import Raft
from zraft.core.state import FAR_MS
from zraft.events.spec import EventReporter
from zraft.machine.replica import Replica
from zraft.node.server.admission import Admission
from zraft.node.server.audit import Audit
from zraft.node.server.dispatch import Dispatcher
from zraft.node.server.follow_ups import FollowUps
from zraft.node.server.forwards import Forwards
from zraft.node.server.holds import Holder
from zraft.node.server.lessor import RenewalBatcher
from zraft.node.server.levels import LevelUpgrader
from zraft.node.server.long_reads import LongReads
from zraft.node.server.outcomes import Outcomes
from zraft.node.server.ports import ForwardPort, Limits, QueryWaiter, ReplyPort
from zraft.node.server.proposals import Proposals
from zraft.node.server.query_queue import QueryQueue
from zraft.node.server.read_answers import ReadAnswers
from zraft.node.server.reads import ReadQueue
from zraft.node.server.tickets import BODY, DONE, SEQUENCE, WATCHING, Deadlines, Ticket, tickets_of
from zraft.node.server.tracing import RequestTrace
from zraft.node.server.users import UserChecks, is_watched_query
from zraft.node.server.watch_answers import WatchAnswers
from zraft.node.server.watched_queries import Usage, WatchedQueries
from zraft.node.server.watches import WatchRegistry
from zraft.node.server.witnessed import WitnessedReads
from zraft.protocol.client import Code, Consistency, Flag, Request

MIN_READ_MS = 2000
"""How long a watched query may wait for its read index, however short its wait for a change."""

_WAIT = int(Flag.WAIT)  # plain numbers: every operation on a flag creates an object
_USERS = int(Flag.USERS)  # the highest flag: below it, a request has nothing to do with users
_WRITE, _STALE = int(Consistency.WRITE), int(Consistency.STALE)
_SESSION_OF = attrgetter("session")


class RequestRouter:
    """Owns the tickets of all pending requests: admits them, routes them, and times them out."""

    def __init__(
        self,
        *,
        raft: Raft,
        replica: Replica,
        levels: LevelUpgrader,
        holds: Holder,
        renewals: RenewalBatcher,
        replies: ReplyPort,
        forwards: ForwardPort,
        report: EventReporter,
        limits: Limits,
        clock_ns: Callable[[], int],
        usage: Usage | None = None,
    ) -> None:
        self.reading = ReadQueue(raft)
        self.query_queue = QueryQueue(replica, clock_ns, limits)
        self.witnessed = WitnessedReads(
            raft.state, replica, replies, self.query_queue, limits.max_request_bytes
        )
        self.watching = WatchRegistry(replica.machine, limits.park_ms)
        self.queries = WatchedQueries(replica, usage)
        self._trace: RequestTrace | None = None
        self._raft = raft
        self._me = raft.state.me
        self._replica = replica
        self._users = UserChecks(raft, replica)
        self.user_changes = self._users.unapplied
        self._levels = levels
        self._renewals = renewals
        self._admission = Admission(limits, has_store=not replica.runs_users_code)
        self._deadlines = Deadlines()
        self._proposals = Proposals(self._deadlines)
        self._forwarded = Forwards(forwards, self._deadlines)
        self._parked: dict[Ticket, None] = {}  # in order of arrival
        self.outcomes = Outcomes(
            raft.state,
            replies,
            report,
            admission=self._admission,
            audit=Audit(raft.state, replica, report),
            deadlines=self._deadlines,
            proposals=self._proposals,
            forwarded=self._forwarded,
            parked=self._parked,
            watching=self.watching,
            queries=self.queries,
        )
        self._dispatcher = Dispatcher(
            raft=raft,
            replica=replica,
            limits=limits,
            levels=levels,
            holds=holds,
            renewals=renewals,
            users=self._users,
            replies=replies,
            report=report,
            admission=self._admission,
            deadlines=self._deadlines,
            outcomes=self.outcomes,
            reading=self.reading,
            forwarded=self._forwarded,
            parked=self._parked,
        )
        self._watches = WatchAnswers(
            raft=raft,
            replica=replica,
            limits=limits,
            users=self._users,
            deadlines=self._deadlines,
            outcomes=self.outcomes,
            reading=self.reading,
            watching=self.watching,
            queries=self.queries,
        )
        self._reads = ReadAnswers(
            raft=raft,
            replica=replica,
            limits=limits,
            levels=levels,
            users=self._users,
            admission=self._admission,
            deadlines=self._deadlines,
            outcomes=self.outcomes,
            reading=self.reading,
            query_queue=self.query_queue,
            witnessed=self.witnessed,
            watches=self._watches,
        )
        self.follow_ups = FollowUps(
            raft.state, replica, self._deadlines, self.outcomes, self._reads.queries_of
        )
        # `Server` calls most of these in each turn, so no method stands in between.
        self.on_forward_replies = self._dispatcher.on_forward_replies
        self.on_forward_lost = self._dispatcher.on_forward_lost
        self.on_ready = self._dispatcher.on_ready
        self.propose_batch = self._dispatcher.propose_batch
        self.retry = self._dispatcher.retry
        self.answer_reads = self._reads.answer_due
        self.run_queries = self._reads.run_queries
        self.answer_watches = self._watches.answer

    def send_long_queries_to(self, enqueue: Callable[[bytes, QueryWaiter], None]) -> None:
        """On a node with a worker, name the queue for the queries that the node has interrupted."""
        self._reads.long_reads = LongReads(self._replica, self.reading, self.outcomes, enqueue)
        self.queries.run_in_worker = enqueue

    # State

    @property
    def trace(self) -> RequestTrace | None:
        """The hook that traces requests and their replies, if any."""
        return self._trace

    @trace.setter
    def trace(self, hook: RequestTrace | None) -> None:
        self._trace = self.outcomes.trace = hook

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
        """Return when `on_timer` or `retry` has something to do."""
        deadline_ms = min(
            self._deadlines.next_ms,
            self._dispatcher.retry_ms,
            self.witnessed.due_ms,
            self.watching.next_deadline_ms(),
        )
        return min(deadline_ms, self._dispatcher.park_ends_ms()) if self._parked else deadline_ms

    # Input

    def on_frames(
        self, frames: Iterable[tuple[bytes, list[Request]]], *, now_ms: int, is_new: bool = True
    ) -> None:
        """Handle the requests of client frames, in order. Their writes are routed together.

        Reads that `witnessed` has given up are not new, and are not offered to it again.
        """
        admitted: list[Ticket] = []
        sessions: set[int] = set()  # of the admitted writes
        leads = self._raft.leader_id == self._me
        uncommitted_bytes = self._proposals.uncommitted_bytes if leads else 0
        for client, received in frames:
            requests = received
            if is_new and requests and requests[0].consistency:
                requests = self.witnessed.take(client, requests, now_ms, self._trace)
                if not requests:
                    continue
            if sessions and not sessions.isdisjoint(map(_SESSION_OF, requests)):
                self._take(admitted, now_ms)  # a repeated write has to find its first copy
                admitted, sessions = [], set()
            frame_bytes = 0
            for run in tickets_of(client, requests, now_ms):
                is_whole = len(run.requests) == 1 or self._is_uniform(run)
                for ticket in (run,) if is_whole else run.singles():
                    if not self._admit(ticket, uncommitted_bytes, now_ms):
                        continue
                    admitted.append(ticket)
                    if ticket.request.session:
                        sessions.add(ticket.request.session)
                    if leads and ticket.request.consistency == _WRITE:
                        frame_bytes += sum(map(len, map(BODY, ticket.requests)))
            uncommitted_bytes += frame_bytes
        if self.query_queue.ends_ns is not None:
            self.query_queue.end_slice()
        if admitted:
            self._take(admitted, now_ms)
        if self.follow_ups.received:  # only now, or routing would revive the reads that they end
            self.follow_ups.answer(now_ms)

    def _is_uniform(self, run: Ticket) -> bool:
        """Return whether all writes of a run go the way of the first one.

        Not if a limit falls between them, or one may be a duplicate, a renewal or above the level.
        """
        if not (self._levels.is_up_to_date and self._admission.is_uniform(run)):
            return False
        session = run.request.session
        if not session:
            return not self._renewals.may_hold(run)
        is_applied = self._replica.sessions.has_any(session, map(SEQUENCE, run.requests))
        return not (is_applied or self._proposals.may_join(run))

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
        if request.session and self._dispatcher.answer_if_applied(ticket):
            return False
        if request.consistency == _STALE and self._reads.answer_stale(ticket, now_ms):
            return False
        if request.flags & _WAIT:
            may_wait = request.consistency == Consistency.LINEARIZABLE
            must_wait = is_watched_query(request) or (
                request.flags >= _USERS and self._users.is_outdated(request)
            )
            if not must_wait and self._watches.add(ticket, is_final=not may_wait):
                return False
            ticket.deadline_ms = max(ticket.deadline_ms, now_ms + MIN_READ_MS)
        self._admission.enter(ticket)
        self._deadlines.add(ticket)
        return True

    def _take(self, tickets: list[Ticket], now_ms: int) -> None:
        self._dispatcher.route(tickets, now_ms)
        if self._trace is not None:
            self._trace.taken(tickets)

    def on_timer(self, now_ms: int) -> None:
        """Answer the requests whose deadline has passed."""
        if self.witnessed.due_ms <= now_ms:
            self.on_frames(self.witnessed.give_up(), now_ms=now_ms, is_new=False)
        for ticket in self._deadlines.expired(now_ms):
            if ticket.state is WATCHING:
                (self.queries if ticket in self.queries.pending else self.watching).expire(ticket)
            else:
                self.outcomes.expire(ticket, "the deadline passed")
        if self.watching and self.watching.take_confirmation(now_ms):
            self.reading.confirm(now_ms)
        self.follow_ups.on_timer(now_ms)
        self._dispatcher.on_timer(now_ms)

    # Shutdown

    def refuse_new(self) -> None:
        """Refuse new requests; those in the log may still be decided."""
        self._admission.stopping = self.witnessed.stopping = True
        watches = *self.watching.waiting(), *self.queries.pending
        for ticket in [*self._parked, *watches, *(self._reads.long_reads or ())]:
            self.outcomes.refuse(ticket, Code.NOT_LEADER, "the node is stopping")
        self._dispatcher.retry_ms = FAR_MS

    def refuse_all(self) -> None:
        """Refuse stale reads too, because this node's state is damaged."""
        self._admission.takes_stale_reads = False
        self.refuse_new()

    def end(self) -> None:
        """End every pending request, because the node has stopped."""
        undecided = [*self._proposals, *self._forwarded]
        reads = *self.reading.waiting(), *self.query_queue
        waiting = *reads, *self._parked, *self._renewals.waiting()
        for ticket in [*undecided, *waiting, *self.watching.waiting(), *self.queries.pending]:
            if ticket.state is not DONE:
                self.outcomes.expire(ticket, "the node stopped")
