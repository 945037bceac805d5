"""Compacts the log through an entry, so that no member receives the commands up to there again.

A member that runs them with newer code could compute other results. Afterwards, new and lagging
members get a snapshot instead. A hold asks for this, and so does a start with another build.

A snapshot can be far larger than the few entries that a follower lacks. So unless the state is
small, the members that answer first get a moment to catch up.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from zraft.core.model import NOBODY, MemberId
from zraft.core.raft import Raft
from zraft.core.state import FAR_MS
from zraft.machine.replica import Replica
from zraft.node.server.snapshots.snapshotter import RETAKE_MS, Snapshotter

if TYPE_CHECKING:
    from zraft.node.server.user_code.verification.verifier import ResultVerifier

POLL_MS = 10
SMALL_BYTES = 16 << 20  # of a snapshot that is cheap to send
MAX_WAIT_MS = 5_000  # for a member that answers, but does not catch up


def answering_peers(raft: Raft, now_ms: int) -> list[MemberId]:
    """Return the peers that a leader has heard within an election timeout, or not yet missed."""
    leadership, silence_ms = raft.state.leadership, raft.state.election_max_ms
    assert leadership is not None, "only a leader hears from all members"
    peers = leadership.progress.items()
    return [peer for peer, progress in peers if now_ms - progress.last_contact_ms < silence_ms]


class ForcedCompaction:
    """Takes a snapshot if necessary, waits for the members, and compacts the log."""

    def __init__(self, raft: Raft, replica: Replica, snapshots: Snapshotter) -> None:
        self._raft = raft
        self._replica = replica
        self._snapshots = snapshots
        self._index = 0
        self._retake_ms = 0
        self._waits_since_ms = FAR_MS
        self.due_ms = FAR_MS
        """When to call `work`."""

    def after_start(self, verifier: ResultVerifier) -> None:
        """Drop the commands that an earlier build has run, if this process has another one."""
        if verifier.has_new_build and verifier.last_call_index:
            self.compact_through(verifier.last_call_index)

    def compact_through(self, index: int) -> None:
        """Begin to compact the log through a committed entry."""
        self._index = max(self._index, index)
        self._retake_ms = 0
        self._waits_since_ms = FAR_MS
        self.due_ms = 0

    def has_dropped(self, index: int) -> bool:
        """Return whether the log begins after an entry, on disk too."""
        return self._raft.first_index > index and not self._snapshots.is_compacting

    def work(self, now_ms: int) -> None:
        """Take the next step."""
        self.due_ms = now_ms + POLL_MS
        saved = self._raft.snapshot
        if self._raft.first_index > self._index:
            self.due_ms = FAR_MS
        elif self._raft.state.applied_index < self._index:
            return  # a replay, or the restore of a repair's snapshot, is still on its way
        elif saved is None or saved.index < self._index:
            self._take_snapshot(now_ms)
        elif self._is_small(saved.size_bytes) or self._have_members_caught_up(now_ms):
            self._snapshots.compact_through(self._index, now_ms)

    def _take_snapshot(self, now_ms: int) -> None:
        snapshots = self._snapshots
        if snapshots.is_taking or (snapshots.failure and now_ms < self._retake_ms):
            return
        self._retake_ms = now_ms + RETAKE_MS
        if not snapshots.begin_forced():
            self.due_ms = FAR_MS

    def _is_small(self, snapshot_bytes: int) -> bool:
        # A checkpoint does not show how large the files are.
        return self._replica.durables is None and snapshot_bytes <= SMALL_BYTES

    def _have_members_caught_up(self, now_ms: int) -> bool:
        state = self._raft.state
        if state.leader_id == NOBODY:
            self._waits_since_ms = FAR_MS
            return False
        self._waits_since_ms = min(self._waits_since_ms, now_ms)
        waited_ms = now_ms - self._waits_since_ms
        if state.leadership is None:
            # A follower cannot see the others, but by now the leader has had time to feed them.
            return waited_ms >= state.election_max_ms
        progress = state.leadership.progress
        peers = answering_peers(self._raft, now_ms)
        is_behind = any(progress[peer].match_index < self._index for peer in peers)
        return not is_behind or waited_ms >= MAX_WAIT_MS
