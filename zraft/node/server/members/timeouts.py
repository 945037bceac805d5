"""Lets the election timeouts grow while no majority is fast, and around a long entry.

Both causes grow the core's timeouts here, and the greater one counts (ADR 40 and ADR 41).

A vote takes the candidate's sync, the voter's sync and a round trip. So a member's *delay* is twice
its sync time plus the round trip to it, and the member is fast if that fits into the shortest
election timeout of the settings. The slowest member of the fastest quorum sets the *quorum's
delay*. One slow member among fast ones therefore changes nothing, even if it is the leader.

Each node decides for itself, from the `LatencyProbe` messages of its peers. A healthy cluster sends
none. A node begins to ask after a slow sync, its own or a peer's, or after an election timeout in
which it has found no leader. Silence proves nothing about speed: a node that reaches no majority
keeps the short timeouts, and so recovers quickly from a partition.

During a long entry, SQLite sorts, commits and checkpoints without offering an inner iteration. So a
node has grown timeouts while an entry has outlasted the shortest election timeout, and for a while
after it. Members may be at different entries, so a leader and its followers tell each other of
theirs. This growth only keeps a leader: a node that has lost its leader elects with the short
timeouts.
"""

from collections import defaultdict, deque
from dataclasses import dataclass, field
from typing import NamedTuple

from zraft.core.membership import is_member
from zraft.core.messages import LatencyProbe
from zraft.core.model import NOBODY, Command, EntryType, MemberId
from zraft.core.quorum import reached_by_quorum
from zraft.core.raft import Raft
from zraft.core.state import FAR_MS
from zraft.events.spec import EventReporter
from zraft.node.server.members.sync_times import MEMORY_MS, SyncTimes
from zraft.transport.base import Peers

ASK_MS = 250
REMEASURE_MS = 12_000
"""An idle leader writes empty entries while slow disks are the cause. It begins after `ASK_MS`, in
case that was a single stall, and doubles the interval up to this."""
SHRINK_AFTER_MS = 3_000
"""For how long things must be better before the timeouts shrink, or the questions end."""
MAX_GROWN_MS = 10_000
MARGIN = 2
"""A grown timeout covers this many delays, because a node may sync several files in a row."""
LONG_ENTRY_TIMEOUTS_MS = 2_500, 3_000
"""The shortest and the longest election timeout around a long entry."""
AFTER_ENTRY_MS = 10_000
"""For how long they last after it. Its commit and SQLite's checkpoint are still to come."""


class Delay(NamedTuple):
    """How slow a member is, as seen from this node."""

    sync_ms: int = 0
    round_trip_ms: int = 0

    @property
    def total_ms(self) -> int:
        """How long a vote takes among such members."""
        return 2 * self.sync_ms + self.round_trip_ms


@dataclass(slots=True)
class _Peer:
    """What this node has measured of one peer, and been told by it."""

    sync_ms: int = 0
    told_ms: int = 0
    round_trips_ms: deque[int] = field(default_factory=lambda: deque((0, 0), maxlen=2))
    measured_ms: int = 0
    unanswered_since_ms: int = FAR_MS

    def delay(self, now_ms: int) -> Delay:
        """Return its delay. One late answer may follow a pause, so it takes two in a row."""
        return Delay(
            self.sync_ms if now_ms - self.told_ms < MEMORY_MS else 0,
            min(self.round_trips_ms) if now_ms - self.measured_ms < MEMORY_MS else 0,
        )


class AdaptiveTimeouts:
    """Measures the delays of the members, and sets the core's election timeouts."""

    def __init__(self, raft: Raft, peers: Peers, report: EventReporter) -> None:
        st = raft.state
        self.cause: Delay | None = None
        """The delay for which the timeouts have grown; None if they have not."""
        self.due_ms = FAR_MS
        """When to ask the peers next."""
        self.slow_syncs = 0
        """How many syncs have taken a heartbeat or longer."""
        self.led_ms = st.now_ms
        """When this node last knew a leader. Quick iterations set it too."""
        self._raft = raft
        self._st = st
        self._peers = peers
        self._report = report
        self._fast_ms = st.settings.election_min_ms
        self._known: dict[MemberId, _Peer] = defaultdict(_Peer)
        self._syncs = SyncTimes()
        self._remeasure_ms = ASK_MS  # the present interval
        self._synced_ms = st.now_ms
        self._stalled_ms = st.now_ms  # an answer to an earlier question may have waited here
        self._ask_until_ms = 0
        self._grown_ms = 0
        self._needed_ms = 0  # when that long a timeout was last needed
        self._long_entry_ends_ms = 0  # when the growth for a long entry ends; 0 without one
        self._is_grown_for_entry = False
        self._tell_entry_ms = 0  # when to tell the peers of this node's long entry again

    # Measuring

    def on_sync(self, elapsed_ms: int) -> None:
        """Record a sync of the log that has just ended."""
        if elapsed_ms >= self._st.settings.heartbeat_ms:
            self.slow_syncs += 1
        is_slow = 2 * elapsed_ms > self._fast_ms
        if not is_slow and self.due_ms == FAR_MS:
            return
        self._synced_ms = self._st.now_ms + elapsed_ms
        if not is_slow:
            self._syncs.add_fast(elapsed_ms)
            return
        self._syncs.add_slow(elapsed_ms, self._synced_ms)
        if self._st.settings.pre_vote:
            self.due_ms = 0  # the peers must hear of it before they run for election

    def on_stall(self, late_ms: int, now_ms: int) -> None:
        """Record that this process did not run, which must not count against its peers."""
        if 2 * late_ms > self._fast_ms:
            self._stalled_ms = now_ms
            for peer in self._known.values():
                peer.unanswered_since_ms += late_ms

    def on_long_entry(self, elapsed_ms: int, now_ms: int) -> None:
        """Record that the running entry has outlasted the shortest election timeout."""
        st = self._st
        self._long_entry_ends_ms = now_ms + AFTER_ENTRY_MS
        self._follow_long_entry(now_ms)
        if now_ms >= self._tell_entry_ms and is_member(st.configuration, st.me):
            self._tell_entry_ms = now_ms + ASK_MS
            for member in st.peers:
                self._tell(member, now_ms, entry_ms=elapsed_ms)

    def on_message(self, message: LatencyProbe, now_ms: int) -> None:
        """Record what a peer says of itself, and answer its question."""
        if message.asked_ms:
            self._tell(message.src, now_ms, echo_ms=message.asked_ms)
        if not is_member(self._st.configuration, message.src) or not self._st.settings.pre_vote:
            return
        if message.entry_ms and self._st.leader_id in (message.src, self._st.me):
            self._long_entry_ends_ms = now_ms + AFTER_ENTRY_MS
            self._follow_long_entry(now_ms)
        peer = self._known[message.src]
        peer.sync_ms = message.sync_ms
        peer.told_ms = now_ms
        peer.unanswered_since_ms = FAR_MS
        # Questions that overlap in time may all have waited for the same pause.
        if message.echo_ms and max(peer.measured_ms, self._stalled_ms) <= message.echo_ms <= now_ms:
            peer.round_trips_ms.append(now_ms - message.echo_ms)
            peer.measured_ms = now_ms
        if 2 * message.sync_ms > self._fast_ms:
            self._keep_asking(now_ms)
        if self.due_ms != FAR_MS:
            self._decide(now_ms)  # now, because the peer's next message may be a pre-vote

    def on_timer(self, now_ms: int) -> None:
        """Ask and decide if that is due. Call in each full iteration, before the core's timers."""
        st = self._st
        if self._long_entry_ends_ms:
            self._follow_long_entry(now_ms)
        if st.leader_id != NOBODY:
            self.led_ms = now_ms
        elif now_ms - self.led_ms > st.settings.election_max_ms and st.settings.pre_vote:
            self._keep_asking(now_ms)
        if now_ms < self.due_ms:
            return
        self._decide(now_ms)
        if self.cause is not None or 2 * self._syncs.expected_ms(now_ms) > self._fast_ms:
            self._keep_asking(now_ms)
        if now_ms < self._ask_until_ms:
            self._ask(now_ms)
            self._maybe_remeasure(now_ms)
        else:
            self.due_ms = FAR_MS
            self._known.clear()

    def _keep_asking(self, now_ms: int) -> None:
        self._ask_until_ms = now_ms + SHRINK_AFTER_MS
        if self.due_ms == FAR_MS:
            self.due_ms = now_ms

    def _ask(self, now_ms: int) -> None:
        st = self._st
        self.due_ms = now_ms + ASK_MS
        if not is_member(st.configuration, st.me):
            return
        for member in st.peers:
            peer = self._known[member]
            peer.unanswered_since_ms = min(peer.unanswered_since_ms, now_ms)
            self._tell(member, now_ms, asked_ms=now_ms)

    def _tell(
        self, peer: MemberId, now_ms: int, *, asked_ms: int = 0, echo_ms: int = 0, entry_ms: int = 0
    ) -> None:
        st = self._st
        sync_ms = self._syncs.expected_ms(now_ms)
        self._peers.send(
            [LatencyProbe(st.me, peer, st.durable.term, asked_ms, echo_ms, sync_ms, entry_ms)]
        )

    def _maybe_remeasure(self, now_ms: int) -> None:
        """Make all members sync, because only a write shows whether a disk is still slow."""
        cause = self.cause
        if cause is None or cause.round_trip_ms > self._fast_ms >= 2 * cause.sync_ms:
            return
        if now_ms - self._synced_ms >= self._remeasure_ms and self._raft.takes_proposals:
            self._synced_ms = now_ms
            self._remeasure_ms = min(2 * self._remeasure_ms, REMEASURE_MS)
            self._raft.propose([Command(b"", EntryType.BARRIER)], now_ms=now_ms)

    # Deciding

    def _decide(self, now_ms: int) -> None:
        """Grow at once, and shrink once a shorter timeout has been enough for a while."""
        delay = self._quorum_delay(now_ms)
        grown_ms = 0 if delay is None else grown_timeout_for(delay, self._fast_ms)
        if grown_ms < self._grown_ms and now_ms - self._needed_ms < SHRINK_AFTER_MS:
            return
        self._needed_ms = now_ms
        self.cause = delay if grown_ms else None
        if grown_ms == self._grown_ms:
            return
        if grown_ms > self._grown_ms:
            self._remeasure_ms = ASK_MS
        self._grown_ms = grown_ms
        self._set_timeouts(now_ms)
        timeouts = {"min_ms": self._st.election_min_ms, "max_ms": self._st.election_max_ms}
        if self.cause is None:
            self._report("timeouts.restored", **timeouts)
        else:
            self._report("timeouts.adapted", **timeouts, **self.cause._asdict())

    def _follow_long_entry(self, now_ms: int) -> None:
        st = self._st
        if now_ms >= self._long_entry_ends_ms:
            self._long_entry_ends_ms = 0
        has_leader = st.leader_id != NOBODY and st.hint is None
        is_grown = has_leader and self._long_entry_ends_ms > 0
        if is_grown != self._is_grown_for_entry:
            self._is_grown_for_entry = is_grown
            self._set_timeouts(now_ms)

    def _set_timeouts(self, now_ms: int) -> None:
        min_ms, max_ms = LONG_ENTRY_TIMEOUTS_MS
        if self._is_grown_for_entry and self._grown_ms < min_ms:
            grown_max_ms = self._st.settings.election_max_ms * self._grown_ms // self._fast_ms
            self._raft.stretch_election_timeout(
                min_ms, now_ms=now_ms, longest_ms=max(max_ms, grown_max_ms)
            )
        else:
            self._raft.stretch_election_timeout(self._grown_ms, now_ms=now_ms)

    def _quorum_delay(self, now_ms: int) -> Delay | None:
        """Return the longest delay in the fastest quorum; None if no quorum answers."""
        st = self._st
        if not st.peers:
            return None
        delays = {st.me: Delay(self._syncs.expected_ms(now_ms))}
        for member in st.voting_peers:
            peer = self._known[member]
            delay = peer.delay(now_ms)
            silence_ms = now_ms - peer.unanswered_since_ms
            if silence_ms <= st.settings.election_max_ms + MARGIN * delay.total_ms:
                delays[member] = delay
        # A quorum reaches a speed, so the delays are negated. A silent member is the slowest.
        speeds = dict.fromkeys(st.configuration.electorate, -FAR_MS)
        speeds.update((member, -delay.total_ms) for member, delay in delays.items())
        total_ms = -reached_by_quorum(speeds, st.configuration)
        return next((delay for delay in delays.values() if delay.total_ms == total_ms), None)


def grown_timeout_for(delay: Delay, election_min_ms: int) -> int:
    """Return the shortest election timeout for a quorum's delay; 0 if the settings will do.

    The timeout doubles, so that it does not change with every measurement.
    """
    grown_ms = election_min_ms
    if delay.total_ms > election_min_ms:
        while grown_ms < MARGIN * delay.total_ms and 2 * grown_ms <= MAX_GROWN_MS:
            grown_ms *= 2
    return 0 if grown_ms == election_min_ms else grown_ms
