"""The cluster's time: the time of day that the clocks of a majority of the voters have reached.

A query gets two bounds (ADR 47). The lower one comes only from what clocks have shown, so
no minority can raise it, whatever this node's own clocks do. For the upper one, each reading counts
with its age, and a voter without a recent reading may have any time.

Each query also asks the peers for new readings, which serve the next one. So a cluster without
delayed jobs does nothing for this, and the log has no part in it.
"""

from zraft import clock
from zraft.core.quorum import reached_by_quorum
from zraft.core.raft import Raft
from zraft.transport.peers import PeerSockets

RECENT_US = 1_000_000  # an older reading counts as none: its age depends on this node's clock
ASK_EVERY_MS = 4  # at most
_ANY_TIME_US = 1 << 62


class ClusterTime:
    """What one node knows of the cluster's time."""

    def __init__(self, raft: Raft, peers: PeerSockets) -> None:
        self._me = raft.state.me
        self._raft = raft
        self._peers = peers
        self._asks_ms = 0

    def bounds_ms(self) -> tuple[int, int]:
        """Return the bounds, both 0 if they are unknown, and request new readings."""
        now_us, configuration = clock.now_ns() // 1000, self._raft.configuration
        lowest = dict.fromkeys(configuration.electorate, 0)
        highest = dict.fromkeys(configuration.electorate, _ANY_TIME_US)
        for peer, reading in self._peers.distances.readings.items():
            if now_us - reading.answered_us <= RECENT_US:
                lowest[peer] = reading.wall_us
                highest[peer] = reading.wall_us + now_us - reading.asked_us
        lowest[self._me] = highest[self._me] = max(0, clock.wall_time_ns() // 1000)
        if (now_ms := now_us // 1000) >= self._asks_ms:
            self._asks_ms = now_ms + ASK_EVERY_MS
            self._peers.ask_for_clocks(now_ms)
        if not (earliest_us := reached_by_quorum(lowest, configuration)):
            return 0, 0
        latest_us = reached_by_quorum(highest, configuration)
        return earliest_us // 1000, -(-latest_us // 1000)
