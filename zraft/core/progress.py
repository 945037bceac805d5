"""The leader's replication state for one peer (thesis §10.2.1; modelled on etcd's Progress).

    PROBE      the match point is unknown: send one append, then wait for its response
       │  an append is accepted            ▲  an append is refused, or the peer is down
       ▼                                   │
    REPLICATE  optimistic: `next_index` advances with every send, many appends are in flight

    SNAPSHOT   the peer needs entries that are compacted, so it gets a snapshot. Back to PROBE when
               it acknowledges an index that the log still has, or when the transfer fails. In the
               meantime heartbeats use index 0, where all logs match.

The window is limited in messages *and* in bytes. `match_index` never decreases: a late or reordered
answer cannot undo what is durable (raftos#25).
"""

from collections import deque
from dataclasses import dataclass, field
from enum import Enum

from zraft.core.model import Fetch, MemberId, Settings


class ProgressState(Enum):
    """How the leader replicates to a peer."""

    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


class Inflights:
    """Appends in flight: last index and bytes of each, oldest first."""

    __slots__ = ("_appends", "bytes")

    def __init__(self) -> None:
        self._appends: deque[tuple[int, int]] = deque()
        self.bytes = 0

    def __len__(self) -> int:
        return len(self._appends)

    def is_full(self, settings: Settings) -> bool:
        """Return whether the window has no room for another append."""
        return (
            len(self._appends) >= settings.max_inflight_messages
            or self.bytes >= settings.max_inflight_bytes
        )

    def add(self, last_index: int, size_bytes: int) -> None:
        """Count an append that was sent."""
        self._appends.append((last_index, size_bytes))
        self.bytes += size_bytes

    def free_to(self, index: int) -> None:
        """Drop every append that an acknowledgement of `index` covers."""
        appends = self._appends
        while appends and appends[0][0] <= index:
            self.bytes -= appends.popleft()[1]
        assert self.bytes >= 0

    def clear(self) -> None:
        """Drop all appends; they count as lost."""
        self._appends.clear()
        self.bytes = 0


@dataclass(slots=True)
class CatchUp:
    """How far a learner lags, in rounds of replication (thesis §4.2.1).

    A round ends when the learner has everything that was in the log when the round began.
    """

    round_end: int
    started_ms: int
    steady_since_ms: int  # it has answered without a gap since then; FAR_MS if never
    rounds: int = 0  # rounds that ended
    is_caught_up: bool = False  # the last round took less than an election timeout


@dataclass(slots=True)
class Progress:
    """A leader's view of one peer. Invariant: `match_index < next_index`."""

    peer: MemberId
    next_index: int
    last_contact_ms: int
    match_index: int = 0
    state: ProgressState = ProgressState.PROBE
    probe_sent: bool = False
    sent_commit: int = 0
    sent_round: int = 0
    acked_round: int = 0
    lease_until_ms: int = 0  # its promise supports a lease until then (`zraft.core.leases`)
    snapshot_index: int = 0  # of the snapshot that the peer receives, 0 in the other states
    probe_round: int = 0  # responses to earlier rounds say nothing about the match point
    inflights: Inflights = field(default_factory=Inflights)
    catch_up: CatchUp | None = None  # for a learner
    is_deferred: bool = False  # it gets nothing for now (`zraft.core.thrift`)
    clients_until_ms: int = 0  # until then it counts as having clients, and gets everything at once
    flow_ms: int | None = None  # when it last reported that a large message is arriving
    fetch: Fetch | None = None  # of entries for it, not answered yet (`zraft.core.window`)

    @property
    def alive_ms(self) -> int:
        """When the peer last answered, or reported that a large message is arriving."""
        if self.flow_ms is None:
            return self.last_contact_ms
        return max(self.last_contact_ms, self.flow_ms)

    def on_contact(self, now_ms: int, gap_ms: int) -> None:
        """Record a response. Steady contact begins with the first, or after a longer gap."""
        if (catch_up := self.catch_up) is not None:
            had_gap = now_ms - self.last_contact_ms > gap_ms
            catch_up.steady_since_ms = now_ms if had_gap else min(catch_up.steady_since_ms, now_ms)
        self.last_contact_ms = now_ms

    def become_probe(self, next_index: int) -> None:
        """Search for the match point, backwards from `next_index`."""
        assert next_index > self.match_index, (next_index, self.match_index)
        self.state = ProgressState.PROBE
        self.snapshot_index = 0
        self.next_index = next_index
        self.probe_sent = False
        self.inflights.clear()

    def become_replicate(self) -> None:
        """Send optimistically from the first entry that is not acknowledged."""
        self.state = ProgressState.REPLICATE
        self.next_index = self.match_index + 1
        self.probe_sent = False
        self.inflights.clear()

    def become_snapshot(self) -> None:
        """Wait for a snapshot: send no entries, and count what was in flight as lost."""
        self.state = ProgressState.SNAPSHOT
        self.next_index = self.match_index + 1
        self.probe_sent = False
        self.inflights.clear()

    def on_accepted(self, match_index: int) -> bool:
        """Record an acknowledgement; return whether `match_index` increased."""
        self.inflights.free_to(match_index)
        if match_index <= self.match_index:
            return False
        self.match_index = match_index
        if self.next_index <= match_index:
            self.next_index = match_index + 1
        return True
