"""Brings admitted requests to the leader, through changes of leadership.

    propose    this node leads: add it to the log
    forward    another node leads: send it to that node's client socket, once
    park       this node knows no leader, or leadership is being transferred: let it wait

A read stays on this node if it can, and asks only for a read index
(`zraft.node.server.reads.read_index`).
"""

from __future__ import annotations

from itertools import chain
from operator import attrgetter
from typing import TYPE_CHECKING

from zraft.core.model import NOBODY, Command, MemberId
from zraft.core.ready import Ready
from zraft.core.state import FAR_MS
from zraft.machine.levels import WITH_BULK
from zraft.machine.replica import Replica
from zraft.node.server.environment import Environment
from zraft.node.server.members.levels import LevelUpgrader
from zraft.node.server.reads.read_index import ReadQueue
from zraft.node.server.requests.admission import Admission
from zraft.node.server.requests.outcomes import Outcomes
from zraft.node.server.requests.tickets import BODY, PARKED, Deadlines, Ticket
from zraft.node.server.requests.users import BELOW_LEVEL, UserChecks
from zraft.node.server.writes.forwards import Forwards, with_own_ids
from zraft.node.server.writes.proposals import Proposals, commands_of
from zraft.node.server.writes.renewals import RenewalBatcher
from zraft.protocol.client import Code, Consistency, Flag, Reply
from zraft.protocol.wire import MAX_REQUEST_BYTES

if TYPE_CHECKING:
    from zraft.node.server.user_code.gate import RequestGate

ROUTE_RETRY_MS = 5
"""How often to retry parked requests while a leader is known but cannot be reached."""

_BARRIER = int(Flag.BARRIER)  # plain numbers: every operation on a flag creates an object
_SESSION = int(Flag.SESSION)
_USERS = int(Flag.USERS)  # below this flag, a request has nothing to do with users
_CONSISTENCY_OF = attrgetter("request.consistency")
_INDEX_OF = attrgetter("index")


class Dispatcher:
    """Proposes, forwards or parks requests. `RequestRouter` admits them and times them out."""

    def __init__(
        self,
        env: Environment,
        replica: Replica,
        levels: LevelUpgrader,
        users: UserChecks,
        *,
        admission: Admission,
        deadlines: Deadlines,
        outcomes: Outcomes,
        parked: dict[Ticket, None],
        renewals: RenewalBatcher,
        proposals: Proposals,
        forwarded: Forwards,
        reading: ReadQueue,
        gate: RequestGate | None,
    ) -> None:
        self.retry_ms = FAR_MS
        """When to try again to reach a known leader."""
        self._known_leader = NOBODY  # the last one, which stays through an election
        self._me = env.raft.state.me
        self._raft = env.raft
        self._limits = env.limits
        self._replies = env.replies
        self._report = env.report
        self._replica = replica
        self._levels = levels
        self._users = users
        self._gate = gate
        self._admission = admission
        self._deadlines = deadlines
        self._outcomes = outcomes
        self._parked = parked
        self._renewals = renewals
        self._proposals = proposals
        self._forwarded = forwarded
        self._reading = reading

    def route(self, tickets: list[Ticket], now_ms: int) -> None:
        """Read locally, propose, forward or park, depending on which node is the leader."""
        leader = self._raft.leader_id
        if leader == NOBODY:
            self.park(tickets, now_ms)
            return
        if self._gate is not None and not self._levels.is_up_to_date:
            tickets = self._gate.without_early(tickets, self, now_ms)
        if any(map(_CONSISTENCY_OF, tickets)):  # not only writes
            tickets = self._reading.take(tickets, now_ms)
        if not tickets:
            return
        if leader != self._me:
            self.forward(leader, tickets, now_ms)
        elif self._raft.takes_proposals:
            self._propose(tickets, now_ms)
        else:
            self.park(tickets, now_ms)

    # Proposing

    def answer_if_applied(self, ticket: Ticket) -> bool:
        """Reply to a copy of a write that was applied; return whether it is one."""
        request = ticket.request
        if not request.session or request.flags & _SESSION:
            return False
        kept = self._replica.sessions.find(request.session, request.sequence, request.user)
        if kept is None:
            return False
        self._report("request.repeated", index=kept.index, request=ticket.shown_id)
        self._outcomes.answer(ticket, kept.code, kept.result, index=kept.index)
        return True

    def _propose(self, writes: list[Ticket], now_ms: int, *, may_wait: bool = True) -> None:
        """Propose writes; a copy of one that is already in the log waits with it."""
        if not self._levels.is_up_to_date:
            writes = [ticket for ticket in writes if self._check_level(ticket, now_ms)]
        self._proposals.begin(self._raft.term)
        if self._gate is not None:
            writes = self._gate.without_held(writes, self, now_ms)
        new: list[Ticket] = []
        commands: list[Command] = []
        for ticket in writes:
            wait = self._proposals.join if ticket.request.session else self._renewals.defer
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
        if self._gate is not None:
            commands = self._gate.stamped(commands)
        first = self._raft.propose(commands, now_ms=now_ms)
        assert first is not None, "only a leader takes requests"
        for older in self._proposals.add(first.index, new, sum(map(len, map(BODY, commands)))):
            self._outcomes.expire(older, "this node led again before it was decided")

    def propose_renewals(self, now_ms: int) -> None:
        """Propose the batch of lease renewals that is due, if any, as one entry."""
        tickets = self._renewals.take_batch(now_ms)
        if tickets is None:
            return
        if self._raft.leader_id != self._me or not self._raft.takes_proposals:
            self.route(tickets, now_ms)
            return
        if apart := {t: None for t in tickets if not self._users.may_merge(t.request)}:
            self._propose([*apart], now_ms, may_wait=False)
            tickets = [ticket for ticket in tickets if ticket not in apart]
        if tickets:
            self._proposals.begin(self._raft.term)
            first = self._raft.propose([self._renewals.merge(tickets, now_ms)], now_ms=now_ms)
            assert first is not None, "it takes proposals"
            for older in self._proposals.add_shared(first.index, tickets):
                self._outcomes.expire(older, "this node led again before it was decided")

    def _check_level(self, ticket: Ticket, now_ms: int) -> bool:
        """Refuse a command above the level in force, which not every member supports.

        Park it if the level may be about to rise, as it does under a new leader.
        """
        request = ticket.request
        is_early = self._users.is_early(request)
        if request.flags & (_BARRIER | _SESSION | _USERS) and not is_early:
            return True
        why = BELOW_LEVEL if is_early else self._levels.refusal(request.body)
        if why is None and (self._gate is None or not self._gate.versions.awaits_guards(now_ms)):
            return True
        if why is None or self._levels.may_rise(now_ms):
            self.park([ticket], now_ms)
        else:
            self._outcomes.refuse(ticket, Code.UNSUPPORTED, why)
        return False

    # Forwarding

    def forward(self, leader: MemberId, tickets: list[Ticket], now_ms: int) -> None:
        """Forward requests to the leader, but refuse those that were forwarded to this node."""
        self._raft.on_client(now_ms)
        once = []
        for ticket in tickets:
            if ticket.was_forwarded:
                self._outcomes.refuse(ticket, Code.NOT_LEADER, "this node does not lead")
            elif self._replica.level.number < WITH_BULK and _is_large(ticket):
                self.park([ticket], now_ms)  # an older leader would cut the connection
            elif ticket.request.flags >= _USERS and self._users.is_early(ticket.request):
                self.park([ticket], now_ms)  # an older leader would ignore these flags
            else:
                once.append(ticket)
        if once and not self._forwarded.send(leader, once, now_ms):
            self.park(once, now_ms)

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
            self._outcomes.finish(ticket)
            if self._outcomes.trace is not None:
                if code == Code.OK:
                    self._outcomes.trace.all_ok(ticket, map(_INDEX_OF, answers))
                else:
                    self._outcomes.trace.relayed(ticket, code, answers[0].index)
            self._replies.reply_all(ticket.client, with_own_ids(ticket, answers))
        self.park(again, now_ms)

    def on_forward_lost(self, leader: MemberId, *, now_ms: int) -> None:
        """Handle a lost connection to a leader: retry reads; writes may have been applied."""
        self._forwarded.on_heard(leader)
        lost = [ticket for ticket in self._forwarded if ticket.leader == leader]
        again: list[Ticket] = []
        for ticket in lost:
            if ticket.request.consistency == Consistency.WRITE:
                self._outcomes.refuse(ticket, Code.UNKNOWN, "the connection to the leader was lost")
            else:
                self._forwarded.remove(ticket)
                ticket.state = PARKED
                again.append(ticket)
        self.park(again, now_ms)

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

    # Parking

    def park(self, tickets: list[Ticket], now_ms: int) -> None:
        """Keep requests until there is a leader, for as long as two elections may take.

        Then they fail as not applied, because this node may be the one that is partitioned. Each
        request gets a ticket of its own, since a limit or a duplicate may set it apart meanwhile.
        """
        for ticket in chain.from_iterable(map(self._deadlines.split, tickets)):
            if ticket.was_forwarded and self._raft.leader_id != self._me:
                self._outcomes.refuse(ticket, Code.NOT_LEADER, "this node knows no leader")
            elif self._admission.stopping:
                self._outcomes.refuse(ticket, Code.NOT_LEADER, "the node is stopping")
            elif len(self._parked) >= self._limits.max_parked_requests:
                self._outcomes.refuse(
                    ticket, Code.BUSY, f"{len(self._parked)} requests wait for a leader"
                )
            else:
                ticket.state = PARKED
                ticket.parked_ms = min(ticket.parked_ms, now_ms)
                self._parked[ticket] = None
        if self._parked and self.retry_ms == FAR_MS and self._raft.leader_id != NOBODY:
            self.retry_ms = now_ms + ROUTE_RETRY_MS

    def park_ends_ms(self) -> int:
        """Return when the first parked request fails. There must be one."""
        first = next(iter(self._parked))
        return first.parked_ms + self._park_ms()

    def _park_ms(self) -> int:
        """Return how long two elections may take, which grows with the election timeouts."""
        st = self._raft.state
        return self._limits.park_ms * st.election_min_ms // st.settings.election_min_ms

    def retry(self, now_ms: int) -> None:
        """Route the parked requests once there is a leader."""
        if not self._parked and self.retry_ms == FAR_MS:
            return  # as in most iterations
        leader = self._raft.leader_id
        hands_over = leader == self._me and not self._raft.takes_proposals
        if not self._parked or leader == NOBODY or hands_over:
            self.retry_ms = FAR_MS
            return
        if leader != self._me and now_ms < self.retry_ms < FAR_MS:
            return
        self.retry_ms = FAR_MS
        tickets = [*self._parked]
        self._parked.clear()
        self.route(tickets, now_ms)
        if self._outcomes.trace is not None:
            self._outcomes.trace.taken([t for t in tickets if t.state is not PARKED])

    # Timers, and news from the core

    def on_timer(self, now_ms: int) -> None:
        """Replace a silent connection to the leader, and fail what was parked for too long."""
        if self._forwarded.awaited:
            st = self._raft.state
            self._forwarded.check_silence(st.leader_id, now_ms, st.election_min_ms)
        while self._parked and self.park_ends_ms() <= now_ms:
            ticket = next(iter(self._parked))
            self._outcomes.refuse(ticket, Code.UNAVAILABLE, "this node reached no leader")

    def on_ready(self, ready: Ready, now_ms: int) -> None:
        """Handle the reads in a `Ready`, and a change of leader."""
        if ready.aborted_term is not None:
            self._proposals.end()
        self._reading.on_ready(ready)
        if ready.aborted_reads:  # they had no effect, so they can go to the next leader
            self.park(self._reading.aborted(ready), now_ms)
        if self._raft.leader_id not in (NOBODY, self._known_leader):
            self._known_leader = self._raft.leader_id
            self._shorten_forwarded(now_ms)
        self.retry(now_ms)


def _is_large(ticket: Ticket) -> bool:
    return len(ticket.request.body) > MAX_REQUEST_BYTES
