"""Round-trip times and clock offsets of peers.

Every few seconds a node requests each peer's time. Like NTP, it uses the fastest of the last eight
samples, because the others include queueing delay. The results show operators why a cluster is slow
or its log lines are out of order, and set how long followers wait for each other after the leader
dies. No safety property depends on them.

The newest sample of each peer also serves the cluster's time (`zraft.node.cluster_time`).
"""

from collections import deque
from typing import NamedTuple

from zraft.core.model import MemberId

ASK_EVERY_MS = 5000
MAX_SAMPLES = 8
STEP_US = 500_000  # an offset that changes by more, beyond its error, means that a clock was set


class LatencySample(NamedTuple):
    """A peer's round-trip time, and how far its wall clock is ahead of this host's.

    The error of the offset is at most half the round-trip time.
    """

    round_trip_us: int
    ahead_us: int


class ClockReading(NamedTuple):
    """A peer's wall clock. It showed that between the two times, which are this node's own."""

    wall_us: int
    asked_us: int
    answered_us: int


class PeerLatencies:
    """The recent samples of each peer. This class reads no clock and sends nothing."""

    def __init__(self, now_ms: int) -> None:
        self._samples: dict[MemberId, deque[LatencySample]] = {}
        self._ask_ms = now_ms + ASK_EVERY_MS
        self.readings: dict[MemberId, ClockReading] = {}
        """The last answer of each peer."""

    def next_deadline_ms(self) -> int:
        """Return when to ask. A question sent at a heartbeat would wait with the responses."""
        return self._ask_ms

    def is_time_to_ask(self, now_ms: int) -> bool:
        """Return whether to ask all peers now."""
        if now_ms < self._ask_ms:
            return False
        self._ask_ms = now_ms + ASK_EVERY_MS
        return True

    def on_answer(
        self, peer: MemberId, *, asked_us: int, now_us: int, wall_us: int, peer_us: int
    ) -> None:
        """Record a sample: `peer_us` is the peer's wall clock, `wall_us` this host's now."""
        round_trip_us = now_us - asked_us
        if round_trip_us >= 0:  # else it answers a request from before this host rebooted
            ahead_us = peer_us + round_trip_us // 2 - wall_us
            self.readings[peer] = ClockReading(peer_us, asked_us, now_us)
            samples = self._samples.setdefault(peer, deque(maxlen=MAX_SAMPLES))
            best = self.to(peer)
            if (
                best
                and abs(ahead_us - best.ahead_us) > STEP_US + best.round_trip_us + round_trip_us
            ):
                samples.clear()
            samples.append(LatencySample(round_trip_us, ahead_us))

    def to(self, peer: MemberId) -> LatencySample | None:
        """Return the distance to a peer; None if it has not answered yet."""
        return min(self._samples.get(peer, ()), default=None)

    def farthest_ms(self, *, but: MemberId) -> int:
        """Return the longest round trip to any peer `but` one, 0 if none is known."""
        known = [self.to(peer) for peer in self._samples if peer != but]
        return max((found.round_trip_us // 1000 for found in known if found), default=0)

    def forget(self, peer: MemberId) -> None:
        """Drop the samples of a peer that was removed or replaced."""
        self._samples.pop(peer, None)
        self.readings.pop(peer, None)
