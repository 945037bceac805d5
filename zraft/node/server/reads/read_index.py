"""Read requests on one node: linearizable, lease and stale reads.

    linearizable   any node with a leader: it requests a read index (ReadIndex, thesis §6.4), and
                   replies once it has applied it; one request serves all reads of an iteration.
                   A client can spare the leader that (`zraft.node.server.reads.client_confirmed`)
    lease          a leader with a lease replies immediately, by its own clock (thesis §6.4.1); a
                   leader without one uses ReadIndex; a follower forwards the request
    stale          any node, immediately, from its applied state

A partitioned node cannot know what has been written since it lost contact, and a leader's message
may have been delayed or may come from a deposed leader. So staleness has two measures, which must
not be confused:

    proven      the time since this node *requested* a read index that was then confirmed and
                applied. Only this satisfies `max_staleness_ms`: if it is small enough, the node
                replies immediately; otherwise it requests a read index, and fails without one.
    estimated   also counts from when the node *received* a commit index that it has applied, from
                a leader that had committed an entry of its term. Only for display and status.
"""

from collections.abc import Iterator
from dataclasses import dataclass

from zraft.core.quorum import reached_by_quorum
from zraft.core.raft import Raft
from zraft.core.ready import Ready
from zraft.core.state import Leadership
from zraft.node.server.reads.client_confirmed import stable_configuration
from zraft.node.server.requests.tickets import Ticket, TicketState
from zraft.protocol.client import FLAG_BITS, STALENESS_UNKNOWN_MS, Consistency, Flag, Request

MIN_PRUNED = 64  # confirmed batches that wait, before those without a reader are dropped

_LINEARIZABLE = int(Consistency.LINEARIZABLE)  # plain numbers: enum members are slower
_WRITE, _LEASE, _STALE = int(Consistency.WRITE), int(Consistency.LEASE), int(Consistency.STALE)
_TURN, _CONFIRMED_TURN = int(Flag.TURN), int(Flag.TURN | Flag.CLIENT_CONFIRMED)


@dataclass(slots=True)
class ReadBatch:
    """Reads that share one read index request, and when the first of them arrived."""

    asked_ms: int
    tickets: list[Ticket]
    index: int = 0  # once it is confirmed


type LeaderCommit = tuple[int, int, int]
"""A commit index, with the time and term in which a leader sent it."""


class ReadQueue:
    """Pending reads, grouped by read index request. `RequestRouter` owns their tickets."""

    def __init__(self, raft: Raft) -> None:
        self._raft = raft
        self._unconfirmed: dict[int, ReadBatch] = {}
        self._confirmed: list[ReadBatch] = []
        self._prune_at = MIN_PRUNED
        self._deferred: list[Ticket] = []
        self._proven_ms: int | None = None
        self._heard_ms: int | None = None
        self._leader_commit: LeaderCommit | None = None  # waiting to be applied

    def take(self, tickets: list[Ticket], now_ms: int) -> list[Ticket]:
        """Start the reads that this node serves and return the other tickets. Needs a leader.

        `now_ms` must be read after the requests arrived, because the lease is checked against it.
        """
        others: list[Ticket] = []
        reads: list[Ticket] = []
        leads = self._raft.leader_id == self._raft.state.me
        for ticket in tickets:
            consistency = ticket.request.consistency
            is_about_turn = ticket.request.flags & _TURN
            if consistency == _WRITE or (not leads and (consistency == _LEASE or is_about_turn)):
                others.append(ticket)
            elif is_about_turn and self._is_confirmed_by_client(ticket):
                self.defer(ticket)
            else:
                reads.append(ticket)
                ticket.state = TicketState.READING
        if reads:
            self._begin(reads, now_ms)
        return others

    def _is_confirmed_by_client(self, ticket: Ticket) -> bool:
        """If so, give a request about a turn its read index. Its answer may come much later."""
        stable, request = stable_configuration(self._raft.state), ticket.request
        is_asked = request.flags & FLAG_BITS == _CONFIRMED_TURN
        is_confirmed = is_asked and stable is not None and request.sequence == stable.index
        ticket.index = self._raft.commit_index if is_confirmed else 0
        return is_confirmed

    def _begin(self, tickets: list[Ticket], now_ms: int) -> None:
        """Serve reads under the lease where possible; request one read index for the rest."""
        by_lease = [t for t in tickets if t.request.consistency != _LINEARIZABLE]
        lease_index = self._raft.lease_read(now_ms=now_ms) if by_lease else None
        if lease_index is not None:
            self._confirmed.append(ReadBatch(now_ms, by_lease, lease_index))
            tickets = [t for t in tickets if t.request.consistency == _LINEARIZABLE]
        if tickets:
            read_id = self._raft.read(now_ms=now_ms)
            assert read_id is not None, "without a leader requests are parked"
            self._unconfirmed.setdefault(read_id, ReadBatch(now_ms, [])).tickets.extend(tickets)

    def defer(self, ticket: Ticket) -> None:
        """Delay a read that needs no read index until the entry that is applied is complete."""
        ticket.state = TicketState.READING
        self._deferred.append(ticket)

    def release(self) -> list[Ticket]:
        """Return the deferred reads that still wait."""
        deferred, self._deferred = self._deferred, []
        return [ticket for ticket in deferred if ticket.state is TicketState.READING]

    def confirm(self, now_ms: int) -> None:
        """Request a read index without a waiting read, only to advance `proven_ms`."""
        read_id = self._raft.read(now_ms=now_ms)
        if read_id is not None:
            self._unconfirmed.setdefault(read_id, ReadBatch(now_ms, []))

    def on_ready(self, ready: Ready) -> None:
        """Record the read indices that were confirmed."""
        for state in ready.reads:
            asked = self._unconfirmed.pop(state.read_id, None)
            if asked is not None:
                asked.index = state.index
                self._confirmed.append(asked)

    def aborted(self, ready: Ready) -> list[Ticket]:
        """Return the reads whose read index request was aborted; they can be retried."""
        again: list[Ticket] = []
        for read_id in ready.aborted_reads:
            asked = self._unconfirmed.pop(read_id, None)
            if asked is not None:
                again += [t for t in asked.tickets if t.state is TicketState.READING]
        return again

    @property
    def has_due(self) -> bool:
        """Whether `release` or `due` may return reads."""
        return bool(self._confirmed or self._deferred)

    def due(self, applied_index: int) -> list[Ticket]:
        """Return the confirmed reads whose index is applied, and record what that proves."""
        if not self._confirmed:
            return []
        due = [asked for asked in self._confirmed if asked.index <= applied_index]
        if not due:
            if len(self._confirmed) >= self._prune_at:
                self.prune()
            return []
        self._confirmed = [asked for asked in self._confirmed if asked.index > applied_index]
        newest_ms = max(asked.asked_ms for asked in due)
        self._proven_ms = max(newest_ms, self._proven_ms or 0)
        return [t for asked in due for t in asked.tickets if t.state is TicketState.READING]

    def prune(self) -> None:
        """Drop the reads that have timed out. A follower may lag, and an entry may last hours."""
        self._deferred = [t for t in self._deferred if t.state is TicketState.READING]
        for asked in self._confirmed:
            asked.tickets = [t for t in asked.tickets if t.state is TicketState.READING]
        self._confirmed = [asked for asked in self._confirmed if asked.tickets]
        self._prune_at = max(MIN_PRUNED, 2 * len(self._confirmed))

    def waiting(self) -> Iterator[Ticket]:
        """Yield every read that waits here."""
        for asked in (*self._unconfirmed.values(), *self._confirmed):
            yield from asked.tickets
        yield from self._deferred

    # Staleness

    @property
    def proven_ms(self) -> int:
        """When this node requested the newest read index that it has applied; -1 if never."""
        return -1 if self._proven_ms is None else self._proven_ms

    def is_recent(self, request: Request, now_ms: int) -> bool:
        """Return whether a stale read can be served now: it has no limit, or is within it."""
        bound_ms = request.max_staleness_ms
        proven_ms = self._proven_ms
        return not bound_ms or (proven_ms is not None and now_ms - proven_ms <= bound_ms)

    def age_ms(self, ticket: Ticket, now_ms: int) -> int:
        """Return the age to report for a read that is answered now; 0 unless it is a stale read.

        With a limit, this is the age of the state when the request arrived, so it is 0 ms for a
        read that needed a read index.
        """
        request = ticket.request
        if request.consistency != _STALE:
            return 0
        if request.max_staleness_ms:
            return _since(self._proven_ms, ticket.taken_ms)
        return self.staleness_ms(now_ms)

    def staleness_ms(self, now_ms: int) -> int:
        """Return the estimated staleness, or STALENESS_UNKNOWN_MS if it was never current."""
        st, leadership = self._raft.state, self._raft.state.leadership
        if leadership is not None and st.applied_index >= leadership.noop_index:
            self._heard_ms = max(self._quorum_heard_ms(leadership, now_ms), self._heard_ms or 0)
        return min(_since(self._proven_ms, now_ms), _since(self._heard_ms, now_ms))

    def _quorum_heard_ms(self, leadership: Leadership, now_ms: int) -> int:
        heard = {peer: progress.last_contact_ms for peer, progress in leadership.progress.items()}
        heard[self._raft.state.me] = now_ms
        return reached_by_quorum(heard, self._raft.state.configuration)

    def update_staleness(self, applied_index: int) -> None:
        """Update the estimate if the leader's commit index is applied. Call once per iteration."""
        st, told = self._raft.state, self._leader_commit
        if told is None:
            if st.told_ms <= (self._heard_ms or 0):
                return
            told = self._leader_commit = (st.told_commit, st.told_ms, st.term)
        commit_index, heard_ms, term = told
        if applied_index < commit_index:
            return
        self._leader_commit = None
        if st.log.term(commit_index) == term:
            self._heard_ms = max(heard_ms, self._heard_ms or 0)


def _since(then_ms: int | None, now_ms: int) -> int:
    return STALENESS_UNKNOWN_MS if then_ms is None else max(0, now_ms - then_ms)
