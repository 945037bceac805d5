"""Reads on one node: which ones it answers itself, when, and how old their state may be.

    linearizable   any node that knows a leader: it asks for the index (ReadIndex, thesis §6.4), and
                   answers once it has applied it; one question serves all reads of a turn
    lease          a leader with a lease answers at once, by its own clock (thesis §6.4.1); a leader
                   without one asks as above; a follower forwards the request
    stale          any node, at once, from what it has applied

How old is "stale"? A node that is cut off cannot know what the others have written since. What a
leader told it may have been in transit for long, or come from a leader that was replaced. So there
are two measures, which must not be confused:

    proven      the time since this node *asked* for an index that was then confirmed, and that it
                has applied. Only this counts for a limit (`max_staleness_ms`): if the proof is
                recent enough, the node answers at once; otherwise it asks, and refuses if no one
                confirms.
    estimated   also counts from when it *heard* a leader name a commit index that it has applied,
                in a term in which that leader has committed an entry. For people and status only.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import TypeAlias

from zraft.core.quorum import reached_by_quorum
from zraft.core.raft import Raft
from zraft.core.ready import Ready
from zraft.core.state import Leadership
from zraft.node.server.tickets import Place, Ticket
from zraft.protocol.client import STALENESS_UNKNOWN_MS, Consistency, Request

_LINEARIZABLE = int(Consistency.LINEARIZABLE)  # plain numbers: enum members are slower
_WRITE, _LEASE, _STALE = int(Consistency.WRITE), int(Consistency.LEASE), int(Consistency.STALE)


@dataclass(slots=True)
class Asked:
    """Reads that share a question, and when the first of them arrived."""

    asked_ms: int
    tickets: list[Ticket]
    index: int = 0  # once it is confirmed


Told: TypeAlias = tuple[int, int, int]
"""A commit index, with the time and term in which a leader named it."""


class Reading:
    """See the module. The server manages the tickets; this object knows what they wait for."""

    def __init__(self, raft: Raft) -> None:
        self._raft = raft
        self._asked: dict[int, Asked] = {}
        self._confirmed: list[Asked] = []
        self._proven_ms: int | None = None
        self._heard_ms: int | None = None
        self._told: Told | None = None  # waiting to be applied

    def take(self, tickets: list[Ticket], now_ms: int) -> list[Ticket]:
        """Start the reads that this node answers; return the other tickets. Needs a known leader.

        `now_ms` was read after the requests arrived, because leases are judged by it.
        """
        others: list[Ticket] = []
        asking: list[Ticket] = []
        leads = self._raft.leader_id == self._raft.state.me
        for ticket in tickets:
            consistency = ticket.request.consistency
            if consistency == _WRITE or (consistency == _LEASE and not leads):
                others.append(ticket)
            else:
                asking.append(ticket)
                ticket.place = Place.READING
        if asking:
            self._begin(asking, now_ms)
        return others

    def _begin(self, tickets: list[Ticket], now_ms: int) -> None:
        """Answer by lease where possible; ask for the index once for all other reads."""
        trusting = [t for t in tickets if t.request.consistency != _LINEARIZABLE]
        lease_index = self._raft.lease_read(now_ms=now_ms) if trusting else None
        if lease_index is not None:
            self._confirmed.append(Asked(now_ms, trusting, lease_index))
            tickets = [t for t in tickets if t.request.consistency == _LINEARIZABLE]
        if tickets:
            read_id = self._raft.read(now_ms=now_ms)
            assert read_id is not None, "without a leader requests are parked"
            self._asked.setdefault(read_id, Asked(now_ms, [])).tickets.extend(tickets)

    def confirm(self, now_ms: int) -> None:
        """Ask for an index although no read waits for it; `proven_ms` tells of the answer."""
        read_id = self._raft.read(now_ms=now_ms)
        if read_id is not None:
            self._asked.setdefault(read_id, Asked(now_ms, []))

    def on_ready(self, ready: Ready) -> None:
        """Take the indices that were confirmed."""
        for state in ready.reads:
            asked = self._asked.pop(state.read_id, None)
            if asked is not None:
                asked.index = state.index
                self._confirmed.append(asked)

    def aborted(self, ready: Ready) -> list[Ticket]:
        """Return the reads whose question failed; they had no effect."""
        again: list[Ticket] = []
        for read_id in ready.aborted_reads:
            asked = self._asked.pop(read_id, None)
            if asked is not None:
                again += [t for t in asked.tickets if t.place is Place.READING]
        return again

    def due(self, applied_index: int) -> list[Ticket]:
        """Return the confirmed reads whose index is applied, and record what that proves."""
        if not self._confirmed:
            return []
        due = [asked for asked in self._confirmed if asked.index <= applied_index]
        if not due:
            return []
        self._confirmed = [asked for asked in self._confirmed if asked.index > applied_index]
        newest_ms = max(asked.asked_ms for asked in due)
        self._proven_ms = max(newest_ms, self._proven_ms or 0)
        return [t for asked in due for t in asked.tickets if t.place is Place.READING]

    def waiting(self) -> Iterator[Ticket]:
        """Yield every read that waits here."""
        for asked in (*self._asked.values(), *self._confirmed):
            yield from asked.tickets

    # Age

    @property
    def proven_ms(self) -> int:
        """When this node last asked for an index that it has applied now; -1: never."""
        return -1 if self._proven_ms is None else self._proven_ms

    def is_recent(self, request: Request, now_ms: int) -> bool:
        """Return whether a stale read can be answered at once: no limit, or proven within it."""
        bound_ms = request.max_staleness_ms
        proven_ms = self._proven_ms
        return not bound_ms or (proven_ms is not None and now_ms - proven_ms <= bound_ms)

    def age_ms(self, ticket: Ticket, now_ms: int) -> int:
        """Return the age to report for a read that is answered now; 0 unless it is a stale read.

        With a limit, this is the age at which the state was when the request arrived, so it is 0 ms
        for a read that had to ask.
        """
        request = ticket.request
        if request.consistency != _STALE:
            return 0
        if request.max_staleness_ms:
            return _since(self._proven_ms, ticket.taken_ms)
        return self.staleness_ms(now_ms)

    def staleness_ms(self, now_ms: int) -> int:
        """Return the estimate, or STALENESS_UNKNOWN_MS if no leader was ever heard."""
        leadership = self._raft.state.leadership
        if leadership is not None and self._raft.can_serve_reads:
            self._heard_ms = max(self._quorum_heard_ms(leadership, now_ms), self._heard_ms or 0)
        return min(_since(self._proven_ms, now_ms), _since(self._heard_ms, now_ms))

    def _quorum_heard_ms(self, leadership: Leadership, now_ms: int) -> int:
        heard = {peer: progress.last_contact_ms for peer, progress in leadership.progress.items()}
        heard[self._raft.state.me] = now_ms
        return reached_by_quorum(heard, self._raft.state.configuration)

    def note_heard(self, applied_index: int) -> None:
        """Check whether the commit index that a leader named is applied by now. Once per turn."""
        st, told = self._raft.state, self._told
        if told is None:
            if st.told_ms <= (self._heard_ms or 0):
                return
            told = self._told = (st.told_commit, st.told_ms, st.term)
        commit_index, heard_ms, term = told
        if applied_index < commit_index:
            return
        self._told = None
        if st.log.term(commit_index) == term:
            self._heard_ms = max(heard_ms, self._heard_ms or 0)


def _since(then_ms: int | None, now_ms: int) -> int:
    return STALENESS_UNKNOWN_MS if then_ms is None else max(0, now_ms - then_ms)
