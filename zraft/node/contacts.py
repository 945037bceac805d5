"""Logs when a member falls silent or the quorum is lost, and when that ends.

A host that loses its power closes no connection, so only the lack of frames tells of it.
"""

from collections.abc import Callable
from dataclasses import dataclass

from zraft.core.model import NOBODY, MemberId
from zraft.core.state import RaftState
from zraft.events.spec import EventReporter
from zraft.transport.distances import ASK_EVERY_MS

LOOK_EVERY_MS = 250
MAX_STEP_MS = 1500
"""Of a longer time between two looks, the rest is this node's own stall."""
BRIEF_MS = 5_000
"""How long a leader waits for a response, and any node for a new leader."""
PATIENT_MS = 2 * ASK_EVERY_MS + 2_000
"""Followers only ask for each other's clocks, and the others may start later than this node."""


@dataclass(slots=True)
class _Absence:
    """The time since a peer was heard, or a leader known."""

    since_ms: int
    since_start: bool  # it may have begun earlier
    seq: int = 0  # of the peer's last frame
    waited: float = 0.0  # it is reported at 1

    def becomes_news(self, share: float) -> bool:
        before, self.waited = self.waited, self.waited + share
        return before < 1 <= self.waited

    def fields(self, now_ms: int) -> dict[str, object]:
        return {
            "elapsed_s": round((now_ms - self.since_ms) / 1000),
            "since_start": self.since_start,
        }


class Contacts:
    """Samples the peers and the leader. `heard` returns a number that a peer's frames change."""

    def __init__(
        self, state: RaftState, heard: Callable[[MemberId], int], report: EventReporter, now_ms: int
    ) -> None:
        self._state = state
        self._heard = heard
        self._report = report
        self._looked_ms = now_ms
        self._leader = _Absence(now_ms, since_start=True)
        self._led_ms: int | None = None  # since when a leader is known
        members = state.configurations.newest.everybody
        self._peers = {member: _Absence(now_ms, since_start=True) for member in members}

    def on_iteration(self, now_ms: int) -> None:
        """Report what has begun or ended."""
        step_ms = min(now_ms - self._looked_ms, MAX_STEP_MS)
        if step_ms < LOOK_EVERY_MS:
            return
        self._looked_ms = now_ms
        me, members = self._state.me, self._state.configurations.newest.everybody
        if me in members:  # the others owe nothing to a node that joins or was removed
            self._peers = {one: self._look_at(one, now_ms, step_ms) for one in members if one != me}
            self._look_for_leader(now_ms, step_ms)

    def _look_at(self, peer: MemberId, now_ms: int, step_ms: int) -> _Absence:
        absence, seq = self._peers.get(peer), self._heard(peer)
        if absence is None or seq != absence.seq:
            if absence is not None and absence.waited >= 1:
                self._report("peer.back", peer=peer, **absence.fields(now_ms))
            return _Absence(now_ms, since_start=False, seq=seq)
        is_expected = self._state.leadership is not None and seq != 0
        if absence.becomes_news(step_ms / self._patience_ms(is_brief=is_expected)):
            self._report("peer.silent", peer=peer, **absence.fields(now_ms))
        return absence

    def _look_for_leader(self, now_ms: int, step_ms: int) -> None:
        absence, leader = self._leader, self._state.leader_id
        if leader == NOBODY:
            self._led_ms = None
            if absence.becomes_news(step_ms / self._patience_ms(is_brief=not absence.since_start)):
                self._report("quorum.lost", **absence.fields(now_ms))
            return
        if self._led_ms is None:
            self._led_ms = now_ms
        if absence.waited >= 1:
            # A leader that wakes up without a quorum sends heartbeats until it steps down.
            if now_ms - self._led_ms < 3 * self._state.settings.election_max_ms:
                return
            self._report("quorum.regained", leader=leader, **absence.fields(self._led_ms))
        self._leader = _Absence(now_ms, since_start=False)

    def _patience_ms(self, *, is_brief: bool) -> int:
        return max(BRIEF_MS if is_brief else PATIENT_MS, 2 * self._state.settings.election_max_ms)
