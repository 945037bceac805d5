"""Measures how long a member has lacked entries, and taken no bytes of one or of a snapshot.

There are two views, because each misses a case. A follower knows only of committed entries that it
lacks, and nothing commits once a majority is stuck. A leader starts over in each term, and believes
that a follower still has what it once acknowledged.

Only time in contact with the leader counts: silence is reported on its own, and neither a new
leader nor a member that returns should begin with a debt. The state is sampled between iterations,
so replication pays nothing for it. `zraft.cluster.health.stuck` decides how long is too long.
"""

from collections import defaultdict
from dataclasses import dataclass

from zraft.core.model import MemberId
from zraft.core.state import Leadership
from zraft.node.server.server import Server

SAMPLE_MS = 250
MAX_STEP_MS = 2_000
"""A loop wakes at least once a second. A longer gap is a pause of this process, or a clock jump."""


@dataclass(slots=True)
class _Timer:
    """The time for which one member has stayed at one position, although it lacks entries."""

    position: tuple[int, ...] | None = None  # None while it lacks nothing
    elapsed_ms: int = 0
    snapshot_offset: int = 0  # the last one that it acknowledged, in any transfer

    def observe(self, position: tuple[int, ...] | None, step_ms: int) -> None:
        is_same = position is not None and position == self.position
        self.elapsed_ms = self.elapsed_ms + step_ms if is_same else 0
        self.position = position


class StuckTimers:
    """A node's timers: its own while it follows, and one for each peer while it leads."""

    def __init__(self, server: Server, now_ms: int) -> None:
        self._server = server
        self._sampled_ms = now_ms
        self._term = 0
        self._own = _Timer()
        self._peers: dict[MemberId, _Timer] = defaultdict(_Timer)

    @property
    def own_ms(self) -> int:
        """How long this node has been stuck, as of the last sample."""
        return self._own.elapsed_ms

    def peer_ms(self, peer: MemberId) -> int:
        """Return how long a peer of this leader has been stuck, as of the last sample."""
        return self._peers[peer].elapsed_ms

    def maybe_sample(self, now_ms: int) -> None:
        """Sample, unless the last sample is recent."""
        if not 0 <= now_ms - self._sampled_ms < SAMPLE_MS:
            self.sample(now_ms)

    def sample(self, now_ms: int) -> None:
        """Advance the timers to now."""
        step_ms = max(0, min(now_ms - self._sampled_ms, MAX_STEP_MS))
        self._sampled_ms = now_ms
        raft = self._server.raft
        state = raft.state
        if state.term != self._term:
            self._term = state.term
            self._peers.clear()
        if state.leadership is not None:
            self._own.observe(None, 0)
            self._sample_peers(state.leadership, now_ms, step_ms)
            return
        chunks = self._server.snapshots.receiving.received_chunks
        position = (*raft.last_id, state.commit_index, chunks, state.flow_ms)
        self._own.observe(
            position if state.told_commit > state.commit_index else None,
            step_ms if self._is_recent(state.leader_contact_ms, now_ms) else 0,
        )

    def _sample_peers(self, leadership: Leadership, now_ms: int, step_ms: int) -> None:
        last_index = self._server.raft.last_id.index
        for peer, progress in leadership.progress.items():
            timer, transfer = self._peers[peer], self._server.snapshots.sending.find(peer)
            if transfer is not None and transfer.acked:  # starting over is no progress
                timer.snapshot_offset = transfer.acked
            position = (progress.match_index, timer.snapshot_offset, progress.flow_ms or 0)
            timer.observe(
                position if progress.match_index < last_index else None,
                step_ms if self._is_recent(progress.last_contact_ms, now_ms) else 0,
            )

    def _is_recent(self, contact_ms: int | None, now_ms: int) -> bool:
        timeout_ms = self._server.raft.state.election_max_ms
        return contact_ms is not None and now_ms - contact_ms <= timeout_ms
