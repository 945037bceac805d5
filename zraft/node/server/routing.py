"""Request routing: where each client request is served.

    read       on this node, once its index is confirmed and applied (`zraft.node.server.reads`)
               or at once, if its client asks witnesses (`zraft.node.server.witnessed`)
               A query of the user's code may wait for a slice (`zraft.node.server.query_queue`)
               A long query of a database runs in the worker (`zraft.node.server.long_queries`)
    propose    this node leads: add it to the log
    forward    another node leads: send it to that node's client socket, once
    park       this node knows no leader, or leadership is being transferred: hold it
    watch      on this node, once something changes (`zraft.node.server.watches`)
               A watched query is a read first (`zraft.node.server.watched_queries`)

Each step handles a run of writes as one (`zraft.node.server.tickets`), and gives each of them the
reply that it would get alone. `zraft.node.server.outcomes` ends the requests, and replies.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import chain
from operator import attrgetter

from zraft.core.model import NOBODY, Command, MemberId
from zraft.core.raft import Raft
from zraft.core.ready import Ready
from zraft.core.state import FAR_MS
from zraft.errors import DecodeError
from zraft.events.spec import EventReporter
from zraft.machine.apply import LONG_ANSWER
from zraft.machine.base import CommandError
from zraft.machine.holds import HELD
from zraft.machine.levels import WITH_BULK
from zraft.machine.replica import Replica
from zraft.machine.rights.refusals import DENIED
from zraft.node.server.admission import MAX_DELAY_MS, Admission
from zraft.node.server.audit import Audit
from zraft.node.server.follow_ups import FollowUps
from zraft.node.server.forwards import Forwards, with_own_ids
from zraft.node.server.holds import RETRY_MS, Holder
from zraft.node.server.lessor import RenewalBatcher
from zraft.node.server.levels import LevelUpgrader
from zraft.node.server.long_reads import LongReads
from zraft.node.server.outcomes import Outcomes
from zraft.node.server.ports import ForwardPort, Limits, QueryWaiter, ReplyPort
from zraft.node.server.proposals import Proposals, commands_of
from zraft.node.server.query_queue import FULL_DELAY_MS, QueryQueue
from zraft.node.server.reads import ReadQueue
from zraft.node.server.tickets import (
    BODY,
    DONE,
    PARKED,
    SEQUENCE,
    WATCHING,
    Deadlines,
    Ticket,
    TicketState,
    tickets_of,
)
from zraft.node.server.tracing import RequestTrace
from zraft.node.server.users import BELOW_LEVEL, UserChecks, is_watched_query
from zraft.node.server.watched_queries import Usage, WatchedQueries
from zraft.node.server.watches import WatchRegistry
from zraft.node.server.witnessed import WitnessedReads
from zraft.protocol.client import QUERIES_WAIT, Code, Consistency, Flag, Reply, Request
from zraft.protocol.wire import MAX_REQUEST_BYTES

ROUTE_RETRY_MS = 5
"""How often to retry parked requests while a leader is known but cannot be reached."""
MIN_READ_MS = 2000
"""How long a watched query may wait for its read index, however short its wait for a change."""

_BARRIER = int(Flag.BARRIER)  # plain numbers: every operation on a flag creates an object
_SESSION = int(Flag.SESSION)
_WAIT = int(Flag.WAIT)
_USERS = int(Flag.USERS)  # the highest flag: below it, a request has nothing to do with users
_DENIED = DENIED.encode()
_WRITE, _STALE = int(Consistency.WRITE), int(Consistency.STALE)
_CONSISTENCY_OF = attrgetter("request.consistency")
_SESSION_OF, _INDEX_OF = attrgetter("session"), attrgetter("index")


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
        self._has_users_code = replica.has_users_code
        self.witnessed = WitnessedReads(
            raft.state, replica, replies, self.query_queue, limits.max_request_bytes
        )
        self.watching = WatchRegistry(replica.machine, limits.park_ms)
        self.queries = WatchedQueries(replica, usage)
        self._long_reads: LongReads | None = None
        self._trace: RequestTrace | None = None
        self._raft = raft
        self._me = raft.state.me
        self._replica = replica
        self._users = UserChecks(raft, replica)
        self.user_changes = self._users.unapplied
        self._levels = levels
        self._holds = holds
        self._renewals = renewals
        self._replies = replies
        self._report = report
        self._limits = limits
        self._admission = Admission(limits, has_store=not replica.runs_users_code)
        self._deadlines = Deadlines()
        self._proposals = Proposals(self._deadlines)
        self._forwarded = Forwards(forwards, self._deadlines)
        self._parked: dict[Ticket, None] = {}  # in order of arrival
        self._known_leader = NOBODY  # the last one, which stays through an election
        self._retry_ms = FAR_MS  # when to try again to reach a known leader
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
        self.follow_ups = FollowUps(
            raft.state, replica, self._deadlines, self.outcomes, self._queries_of
        )

    def send_long_queries_to(self, enqueue: Callable[[bytes, QueryWaiter], None]) -> None:
        """On a node with a worker, name the queue for the queries that the node has interrupted."""
        self._long_reads = LongReads(self._replica, self.reading, self.outcomes, enqueue)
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
            self._retry_ms,
            self.witnessed.due_ms,
            self.watching.next_deadline_ms(),
        )
        return min(deadline_ms, self._park_ends_ms()) if self._parked else deadline_ms

    def _park_ends_ms(self) -> int:
        first = next(iter(self._parked))
        return first.parked_ms + self._park_ms()

    def _park_ms(self) -> int:
        """Return how long two elections may take, which grows with the election timeouts."""
        st = self._raft.state
        return self._limits.park_ms * st.election_min_ms // st.settings.election_min_ms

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
        if self._answer_locally(ticket, now_ms):
            return False
        if request.flags & _WAIT:
            may_wait = request.consistency == Consistency.LINEARIZABLE
            must_wait = is_watched_query(request) or (
                request.flags >= _USERS and self._users.is_outdated(request)
            )
            if not must_wait and self._watch(ticket, is_final=not may_wait):
                return False
            ticket.deadline_ms = max(ticket.deadline_ms, now_ms + MIN_READ_MS)
        self._admission.enter(ticket)
        self._deadlines.add(ticket)
        return True

    def _take(self, tickets: list[Ticket], now_ms: int) -> None:
        self._route(tickets, now_ms)
        if self._trace is not None:
            self._trace.taken(tickets)

    def _answer_locally(self, ticket: Ticket, now_ms: int) -> bool:
        """Reply to a duplicate of an applied write, or to a stale read; return whether it was."""
        request = ticket.request
        if request.session and not request.flags & _SESSION:
            kept = self._replica.sessions.find(request.session, request.sequence, request.user)
            if kept is not None:
                self._report("request.repeated", index=kept.index, request=ticket.shown_id)
                self.outcomes.answer(ticket, kept.code, kept.result, index=kept.index)
                return True
        if request.consistency == _STALE and self.reading.is_recent(request, now_ms):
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
                self.outcomes.answer(ticket, Code.BUSY, why.encode(), delay_ms=MAX_DELAY_MS)
                return True
            if self._replica.is_mid_entry:
                self._admission.enter(ticket)
                self._deadlines.add(ticket)
                self.reading.hold(ticket)
                return True
            must_wait = self._has_users_code and self.query_queue.must_wait(request)
            if must_wait and self._users.may_query(request):
                self._admission.enter(ticket)
                self._deadlines.add(ticket)
                self._queue_query(ticket)
                return True
            return self._query(ticket, now_ms, is_final=is_full)
        return False

    def _watch(self, ticket: Ticket, *, is_final: bool = True) -> bool:
        """Register or refuse a watch or a watched query. For `is_final`, see `_query`."""
        if refusal := self._users.admit_watch(ticket):
            if not is_final:
                return False
            self.outcomes.answer(ticket, *refusal, index=self._replica.applied.index)
            return True
        ticket.deadline_ms = min(ticket.deadline_ms, ticket.taken_ms + ticket.request.deadline_ms)
        (self._watch_query if is_watched_query(ticket.request) else self._watch_keys)(ticket)
        return True

    def _watch_keys(self, ticket: Ticket) -> None:
        """Register a watch. Watches have a limit of their own, apart from other requests."""
        if not self.watching.has_room(ticket, self._limits.max_waiting_requests):
            why = f"{len(self.watching)} watches are pending"
            self.outcomes.answer(ticket, Code.BUSY, why.encode(), delay_ms=MAX_DELAY_MS)
            return
        try:
            self.watching.add(ticket)
        except CommandError as error:
            self.outcomes.answer(ticket, Code.INVALID, str(error).encode())
            return
        self._start_watching(ticket)

    def _watch_query(self, ticket: Ticket) -> None:
        """Register a watched query whose read index is applied. These have a limit of their own."""
        if not self.queries.has_room(ticket, self._limits.max_waiting_requests):
            why = f"{len(self.queries.pending)} watched queries are pending"
            self.outcomes.answer(ticket, Code.BUSY, why.encode(), delay_ms=MAX_DELAY_MS)
            return
        try:
            self.queries.add(ticket)
        except DecodeError as error:
            self.outcomes.answer(ticket, Code.INVALID, error.what.encode())
            return
        self._start_watching(ticket)

    def _start_watching(self, ticket: Ticket) -> None:
        ticket.state = WATCHING
        self.outcomes.watches += 1
        self._deadlines.add(ticket)

    def on_forward_replies(self, leader: MemberId, replies: list[Reply], *, now_ms: int) -> None:
        """Pass the leader's replies to the clients of this node; the id identifies the ticket.

        Requests that reached a node that no longer leads go to the next leader, once it is known.
        """
        self._forwarded.on_heard(leader)
        again: list[Ticket] = []
        for ticket, answers in self._forwarded.match(replies):
            code = answers[0].code
            if code == Code.NOT_LEADER and self._raft.leader_id != leader:
                self._forwarded.remove(ticket)
                ticket.state = PARKED
                again.append(ticket)
                continue
            self.outcomes.finish(ticket)
            if self._trace is not None:
                if code == Code.OK:
                    self._trace.all_ok(ticket, map(_INDEX_OF, answers))
                else:
                    self._trace.relayed(ticket, code, answers[0].index)
            self._replies.reply_all(ticket.client, with_own_ids(ticket, answers))
        self._park(again, now_ms)

    def on_forward_lost(self, leader: MemberId, *, now_ms: int) -> None:
        """Handle a lost connection to a leader: retry reads; writes may have been applied."""
        self._forwarded.on_heard(leader)
        lost = [ticket for ticket in self._forwarded if ticket.leader == leader]
        again: list[Ticket] = []
        for ticket in lost:
            if ticket.request.consistency == Consistency.WRITE:
                self.outcomes.refuse(ticket, Code.UNKNOWN, "the connection to the leader was lost")
            else:
                self._forwarded.remove(ticket)
                ticket.state = PARKED
                again.append(ticket)
        self._park(again, now_ms)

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
        if self._forwarded.awaited:
            st = self._raft.state
            self._forwarded.check_silence(st.leader_id, now_ms, st.election_min_ms)
        while self._parked and self._park_ends_ms() <= now_ms:
            ticket = next(iter(self._parked))
            self.outcomes.refuse(ticket, Code.UNAVAILABLE, "this node reached no leader")

    # Routing

    def _route(self, tickets: list[Ticket], now_ms: int) -> None:
        """Read locally, propose, forward or park, depending on which node is the leader."""
        leader = self._raft.leader_id
        if leader == NOBODY:
            self._park(tickets, now_ms)
            return
        if not self._levels.is_up_to_date:
            tickets = self._without_early(tickets, now_ms)
        if any(map(_CONSISTENCY_OF, tickets)):  # not only writes
            tickets = self.reading.take(tickets, now_ms)
        if not tickets:
            return
        if leader != self._me:
            self._forward(leader, tickets, now_ms)
        elif self._raft.takes_proposals:
            self._propose(tickets, now_ms)
        else:
            self._park(tickets, now_ms)

    def _without_early(self, tickets: list[Ticket], now_ms: int) -> list[Ticket]:
        """Park or forward the requests that come before their class is in force; return the rest.

        Only the leader knows whether a class is about to enter the log.
        """
        if self._levels.awaits_first_version():
            self._park(tickets, now_ms)
            return []
        raft, rest = self._raft, []
        leads = raft.leader_id == self._me
        for ticket in tickets:
            is_early = self._levels.is_early_query(ticket.request)
            if not is_early or (leads and not self._levels.may_rise(now_ms)):
                rest.append(ticket)
            elif leads or self._replica.applied.term < raft.term:  # it may be in the log already
                self._park([ticket], now_ms)
            else:
                self._forward(raft.leader_id, [ticket], now_ms)
        return rest

    def _propose(self, writes: list[Ticket], now_ms: int, *, may_wait: bool = True) -> None:
        """Propose writes; a copy of one that is already in the log waits with it."""
        if not self._levels.is_up_to_date:
            writes = [ticket for ticket in writes if self._check_level(ticket, now_ms)]
        self._proposals.begin(self._raft.term)
        if self._holds.can_hold and self._holds.may_be_holding:
            writes = self._without_held(writes, now_ms)
        new: list[Ticket] = []
        commands: list[Command] = []
        for ticket in writes:
            wait = self._proposals.join if ticket.request.session else self._renewals.hold
            if may_wait and wait(ticket):
                continue
            new.append(ticket)
            own = commands_of(ticket, self._limits.session_terms)
            if ticket.request.flags >= _USERS:
                index = self._raft.state.log.last_index + len(commands) + 1
                if user := self._users.user_in_entry(ticket.request, index):
                    own = [command.of_user(user) for command in own]
            commands += own
        if not new:
            return
        if self._holds.can_hold:  # it has a user's code
            commands = self._levels.stamped(commands)
        first = self._raft.propose(commands, now_ms=now_ms)
        assert first is not None, "only a leader takes requests"
        for older in self._proposals.add(first.index, new, sum(map(len, map(BODY, commands)))):
            self.outcomes.expire(older, "this node led again before it was decided")

    def _without_held(self, writes: list[Ticket], now_ms: int) -> list[Ticket]:
        """Park or refuse the commands for the user's code; return the other writes."""
        knows_hold = self._replica.applied.term == self._raft.term
        rest = []
        for ticket in chain.from_iterable(map(self._deadlines.split, writes)):
            if not self._holds.concerns(ticket.request):
                rest.append(ticket)
            elif not knows_hold:
                self._park([ticket], now_ms)
            elif not self._proposals.join(ticket):
                self._answer_held(ticket, now_ms)
        return rest

    def _answer_held(self, ticket: Ticket, now_ms: int) -> None:
        """Refuse a held command, unless its first copy was applied while this one was parked."""
        self.outcomes.finish(ticket)
        if not self._answer_locally(ticket, now_ms):
            self.outcomes.answer(ticket, Code.BUSY, HELD.encode(), delay_ms=RETRY_MS)

    def propose_batch(self, now_ms: int) -> None:
        """Propose the batch of lease renewals that is due, if any, as one entry."""
        tickets = self._renewals.take_batch(now_ms)
        if tickets is None:
            return
        if self._raft.leader_id != self._me or not self._raft.takes_proposals:
            self._route(tickets, now_ms)
            return
        if apart := {one: None for one in tickets if not self._users.may_merge(one.request)}:
            self._propose([*apart], now_ms, may_wait=False)
            tickets = [one for one in tickets if one not in apart]
        if tickets:
            self._proposals.begin(self._raft.term)
            first = self._raft.propose([self._renewals.merge(tickets, now_ms)], now_ms=now_ms)
            assert first is not None, "it takes proposals"
            for older in self._proposals.add_shared(first.index, tickets):
                self.outcomes.expire(older, "this node led again before it was decided")

    def _check_level(self, ticket: Ticket, now_ms: int) -> bool:
        """Refuse a command above the level in force, which not every member supports.

        Park it if the level may be about to rise, as it does under a new leader.
        """
        request = ticket.request
        is_early = self._users.is_early(request)
        if request.flags & (_BARRIER | _SESSION | _USERS) and not is_early:
            return True
        why = BELOW_LEVEL if is_early else self._levels.refusal(request.body)
        if why is None and not self._levels.holds_commands(now_ms):
            return True
        if why is None or self._levels.may_rise(now_ms):
            self._park([ticket], now_ms)
        else:
            self.outcomes.refuse(ticket, Code.UNSUPPORTED, why)
        return False

    def _forward(self, leader: MemberId, tickets: list[Ticket], now_ms: int) -> None:
        """Forward requests to the leader, but refuse those that were forwarded to this node."""
        self._raft.on_client(now_ms)
        once = []
        for ticket in tickets:
            if ticket.was_forwarded:
                self.outcomes.refuse(ticket, Code.NOT_LEADER, "this node does not lead")
            elif self._replica.level.number < WITH_BULK and _is_large(ticket):
                self._park([ticket], now_ms)  # an older leader would cut the connection
            elif ticket.request.flags >= _USERS and self._users.is_early(ticket.request):
                self._park([ticket], now_ms)  # an older leader would ignore these flags
            else:
                once.append(ticket)
        if once and not self._forwarded.send(leader, once, now_ms):
            self._park(once, now_ms)

    def _park(self, tickets: list[Ticket], now_ms: int) -> None:
        """Hold requests until there is a leader, for as long as two elections may take.

        Then they fail as not applied, because this node may be the one that is partitioned. Each
        request gets a ticket of its own, since a limit or a duplicate may set it apart meanwhile.
        """
        for ticket in chain.from_iterable(map(self._deadlines.split, tickets)):
            if ticket.was_forwarded and self._raft.leader_id != self._me:
                self.outcomes.refuse(ticket, Code.NOT_LEADER, "this node knows no leader")
            elif self._admission.stopping:
                self.outcomes.refuse(ticket, Code.NOT_LEADER, "the node is stopping")
            elif len(self._parked) >= self._limits.max_parked_requests:
                self.outcomes.refuse(
                    ticket, Code.BUSY, f"{len(self._parked)} requests wait for a leader"
                )
            else:
                ticket.state = PARKED
                ticket.parked_ms = min(ticket.parked_ms, now_ms)
                self._parked[ticket] = None
        if self._parked and self._retry_ms == FAR_MS and self._raft.leader_id != NOBODY:
            self._retry_ms = now_ms + ROUTE_RETRY_MS

    def retry(self, now_ms: int) -> None:
        """Route the parked requests once there is a leader."""
        if not self._parked and self._retry_ms == FAR_MS:
            return  # as in most turns
        leader = self._raft.leader_id
        hands_over = leader == self._me and not self._raft.takes_proposals
        if not self._parked or leader == NOBODY or hands_over:
            self._retry_ms = FAR_MS
            return
        if leader != self._me and now_ms < self._retry_ms < FAR_MS:
            return
        self._retry_ms = FAR_MS
        tickets = [*self._parked]
        self._parked.clear()
        self._route(tickets, now_ms)
        if self._trace is not None:
            self._trace.taken([t for t in tickets if t.state is not PARKED])

    # Results from the core and the state machine

    def on_ready(self, ready: Ready, now_ms: int) -> None:
        """Handle the reads in a `Ready`, and a change of leader."""
        if ready.aborted_term is not None:
            self._proposals.end()
        self.reading.on_ready(ready)
        if ready.aborted_reads:  # they had no effect, so they can go to the next leader
            self._park(self.reading.aborted(ready), now_ms)
        if self._raft.leader_id not in (NOBODY, self._known_leader):
            self._known_leader = self._raft.leader_id
            self._shorten_forwarded(now_ms)
        self.retry(now_ms)

    def _shorten_forwarded(self, now_ms: int) -> None:
        """Give former leaders only a little longer to answer the requests that can be retried.

        An isolated one never answers, and its connection stays up. Other writes keep their
        deadline, because for their clients a late answer is better than an unknown outcome.
        """
        deadline_ms = now_ms + self._park_ms()
        for ticket in self._forwarded:
            request = ticket.request
            is_write = request.consistency == Consistency.WRITE
            can_retry = not is_write or request.session or self._renewals.is_renewal(request)
            is_stranded = ticket.leader != self._known_leader and ticket.deadline_ms > deadline_ms
            if is_stranded and can_retry:
                self._deadlines.remove(ticket)
                ticket.deadline_ms = deadline_ms
                self._deadlines.add(ticket)

    def answer_reads(self, now_ms: int) -> None:
        """Answer the confirmed reads whose index is applied, or queue them for `run_queries`."""
        applied_index = self._replica.applied.index
        self.reading.update_staleness(applied_index)
        if self.witnessed.put_off:
            self.witnessed.resume(self._trace)
        if self.reading.has_due:
            for ticket in (*self.reading.release(), *self.reading.due(applied_index)):
                if self._has_users_code and self.query_queue.must_wait(ticket.request):
                    self._queue_query(ticket)
                    continue
                self.outcomes.finish(ticket)
                if ticket.request.flags & _WAIT and ticket.request.consistency != _STALE:
                    self._watch(ticket)
                else:
                    self._query(ticket, now_ms)
        if self.query_queue.ends_ns is not None:
            self.query_queue.end_slice()

    def _queue_query(self, ticket: Ticket) -> None:
        """Let an admitted query wait for a slice, or refuse it if too many do."""
        ticket.state = TicketState.READING
        if self.query_queue.is_full:
            self.outcomes.finish(ticket)
            self.outcomes.answer(ticket, Code.BUSY, QUERIES_WAIT, delay_ms=FULL_DELAY_MS)
        else:
            self.query_queue.add(ticket)

    def _queries_of(self, client: bytes) -> list[Ticket]:
        """Return a connection's queries that wait only for this node's time."""
        long_reads = [] if self._long_reads is None else self._long_reads.of_client(client)
        return self.query_queue.of_client(client) + long_reads

    def run_queries(self, now_ms: int) -> None:
        """Answer waiting queries for one time slice. The replica must be readable."""
        for ticket in self.query_queue.next_slice(now_ms):
            self.outcomes.finish(ticket)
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
        if code and answer == LONG_ANSWER and self._long_reads is not None:
            ticket.state = TicketState.READING
            self._admission.enter(ticket)
            self._deadlines.add(ticket)
            self._long_reads.add(ticket)
            return True
        age_ms = self.reading.age_ms(ticket, now_ms)
        index = self._replica.applied.index
        self.outcomes.answer(ticket, code, answer, index=index, staleness_ms=age_ms)
        return True

    def answer_watches(self, now_ms: int, clock_ns: Callable[[], int]) -> bool:
        """Reply to the watches whose keys or results have changed; return if there are more."""
        watching, queries, index = self.watching, self.queries, self._replica.applied.index
        if self._users.has_news:
            for ticket, refusal in self._users.revoked([*watching.waiting(), *queries.pending]):
                self.outcomes.finish(ticket)
                self.outcomes.answer(ticket, *refusal, index=index)
            watching.note_rights(self._users.rights_digest)
        answers, has_more = [], False
        if watching:
            answers = watching.answers(now_ms, self.reading.proven_ms, clock_ns)
            has_more = watching.has_more
        if queries.pending:
            answers += queries.answers(clock_ns, has_leader=self._raft.leader_id != NOBODY)
            has_more |= queries.has_more
        for ticket, code, body, is_last in answers:
            if is_last:
                self.outcomes.finish(ticket)
            self.outcomes.answer(ticket, code, body, index=index)
        return has_more

    # Shutdown

    def refuse_new(self) -> None:
        """Refuse new requests; those in the log may still be decided."""
        self._admission.stopping = self.witnessed.stopping = True
        watches = *self.watching.waiting(), *self.queries.pending
        for ticket in [*self._parked, *watches, *(self._long_reads or ())]:
            self.outcomes.refuse(ticket, Code.NOT_LEADER, "the node is stopping")
        self._retry_ms = FAR_MS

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


def _is_large(ticket: Ticket) -> bool:
    return len(ticket.request.body) > MAX_REQUEST_BYTES
