"""Decides which commands and queries of the user's code cannot be served yet.

    before its class is in force   a request is parked, or goes to the leader, which knows more
    during a hold                  a command is refused with BUSY, and its client repeats it
    before a deploy's migration    a query of that database goes to the leader, which answers it
                                   with the old code, or refuses it with BUSY
    ahead of a migration           the same two, without a hold, for one class (`code_ahead`)
    while files are replayed       a stale read waits for a read index

Each method that takes the `Dispatcher` returns the requests that go on, and disposes of the others.
"""

from itertools import chain

from zraft.core.model import Command
from zraft.core.raft import Raft
from zraft.errors import DecodeError
from zraft.machine.base import CommandError
from zraft.machine.holds import HELD
from zraft.machine.levels import WITH_CLOCK
from zraft.machine.objects.addressed import SQL_HEAD, class_in
from zraft.machine.replica import Replica
from zraft.node.server.pending import Pending
from zraft.node.server.requests.tickets import Ticket
from zraft.node.server.user_code.class_versions import ClassUpgrader
from zraft.node.server.user_code.code_ahead import CodeAhead
from zraft.node.server.user_code.holds import RETRY_MS, Holds
from zraft.node.server.user_code.stamps import stamped
from zraft.node.server.user_code.verification.verifier import ResultVerifier
from zraft.node.server.writes.dispatch import Dispatcher
from zraft.protocol.client import Code, Consistency, Flag, Request
from zraft.protocol.watched_queries import decode_watched_query

START_MS = 3_000
"""How long calls wait for a migration without a hold, so that the other members can start too."""


class RequestGate:
    """`Dispatcher` and `ReadAnswers` pass their requests through this."""

    def __init__(
        self,
        raft: Raft,
        replica: Replica,
        versions: ClassUpgrader,
        holds: Holds,
        pending: Pending,
        verifier: ResultVerifier,
        code_ahead: CodeAhead,
    ) -> None:
        self.versions = versions
        self._raft = raft
        self._replica = replica
        self._holds = holds
        self._pending = pending
        self._verifier = verifier
        self._code_ahead = code_ahead
        self._start_ends_ms = raft.state.now_ms + START_MS

    # Before a migration

    @property
    def awaits_migration(self) -> bool:
        """Whether this node has a database whose queries must wait for its migration."""
        if self.versions.is_up_to_date:
            return False
        return self._is_about_to_migrate() or bool(self._code_ahead.needed_versions())

    def _is_about_to_migrate(self) -> bool:
        verifier, versions = self._verifier, self.versions
        if versions.is_up_to_date:
            return False
        if not any(map(versions.has_due_migration, self._replica.classes)):
            return False
        if self._replica.hold is not None:
            return True
        if verifier.builds_may_differ:  # a rolling restart, which pauses no call
            return verifier.is_starting and self._raft.state.leadership is None
        return self._raft.state.now_ms < self._start_ends_ms

    def _needs_migration(self, request: Request) -> bool:
        name = _queried_class(request) if self.awaits_migration else None
        if name is None:
            return False
        if self.versions.has_due_migration(name) and self._is_about_to_migrate():
            return True
        runs_method = SQL_HEAD not in request.body  # `zraft sql` fits any tables
        return runs_method and self._code_ahead.is_ahead(name)

    def _paused_classes(self, now_ms: int) -> set[str]:
        """On a leader, return the classes whose commands must wait for their migration."""
        paused = self._code_ahead.paused_classes(now_ms)
        if self._is_about_to_migrate():
            paused.update(filter(self.versions.has_due_migration, self._replica.classes))
        return paused

    # Before a class is in force

    def needs_read_index(self, read: Request) -> bool:
        """Return whether the present state cannot answer a stale read."""
        is_behind = not self.versions.is_up_to_date
        if is_behind and (self._is_early_query(read) or self._needs_migration(read)):
            return True
        # A read index is past all that the files have.
        return self._replica.durables is not None and self._replica.awaits_files(read.body)

    def without_early(
        self, tickets: list[Ticket], dispatcher: Dispatcher, now_ms: int
    ) -> list[Ticket]:
        """Park or forward the requests that come before their class is in force.

        Only the leader knows whether a class is about to enter the log.
        """
        if self.versions.awaits_first_version():
            dispatcher.park(tickets, now_ms)
            return []
        raft, rest = self._raft, []
        leads = raft.leader_id == raft.state.me
        for ticket in tickets:
            is_early = self._is_early_query(ticket.request)
            if self._needs_migration(ticket.request):
                if leads:
                    self._answer_held(ticket, dispatcher)
                else:
                    dispatcher.forward(raft.leader_id, [ticket], now_ms)
            elif not is_early or (leads and not self.versions.may_rise(now_ms)):
                rest.append(ticket)
            elif leads or self._replica.applied.term < raft.term:  # it may be in the log already
                dispatcher.park([ticket], now_ms)
            else:
                dispatcher.forward(raft.leader_id, [ticket], now_ms)
        return rest

    def _is_early_query(self, request: Request) -> bool:
        """Return whether a request reads or watches a class that is loaded, but not in force."""
        objects = self._replica.objects
        name = _queried_class(request) if objects.loaded else None
        return name in objects.loaded and name not in objects.versions

    # On the way into a leader's log

    def without_held(
        self, writes: list[Ticket], dispatcher: Dispatcher, now_ms: int
    ) -> list[Ticket]:
        """Refuse the commands for the user's code during a hold; park them if there may be one."""
        holds = self._holds
        pauses_all, paused = holds.may_be_holding, self._paused_classes(now_ms)
        if not (holds.can_hold and (pauses_all or paused)):
            return writes
        knows_hold = self._replica.applied.term == self._raft.term
        rest = []
        for ticket in chain.from_iterable(map(self._pending.deadlines.split, writes)):
            write = ticket.request
            if not (holds.concerns(write) and (pauses_all or class_in(write.body) in paused)):
                rest.append(ticket)
            elif not knows_hold:
                dispatcher.park([ticket], now_ms)
            elif not self._pending.proposals.join(ticket):
                self._answer_held(ticket, dispatcher)
        return rest

    def _answer_held(self, ticket: Ticket, dispatcher: Dispatcher) -> None:
        """Refuse a held call, unless its first copy was applied while this one was parked."""
        outcomes = self._pending.outcomes
        outcomes.finish(ticket)
        if not dispatcher.answer_if_applied(ticket):
            why = self._why_held(ticket.request)
            outcomes.answer(ticket, Code.BUSY, why.encode(), delay_ms=RETRY_MS)

    def _why_held(self, call: Request) -> str:
        """Clients know this refusal by its beginning."""
        if self._holds.may_be_holding:
            return HELD
        is_write = call.consistency == Consistency.WRITE
        name = (class_in(call.body) if is_write else _queried_class(call)) or ""
        return f"{HELD}: {self._code_ahead.describe_wait(name)}"

    def stamped(self, commands: list[Command]) -> list[Command]:
        """Add this leader's wall clock to the commands for the user's code, from level 8 on."""
        replica = self._replica
        has_clock = replica.level.number >= WITH_CLOCK or self.versions.logged_level >= WITH_CLOCK
        return stamped(commands, replica) if has_clock else commands


def _queried_class(request: Request) -> str | None:
    """Return the class beside the store that a request reads, "" for the machine, or None."""
    query = request.body
    if request.consistency == Consistency.WRITE or request.flags & Flag.USERS:
        return None
    try:
        if request.flags & Flag.QUERY:
            query = decode_watched_query(query).query
    except CommandError, DecodeError:
        return None
    return class_in(query)
