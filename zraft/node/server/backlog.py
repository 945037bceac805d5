"""Bounds what a follower has committed and not applied.

A follower acknowledges an entry once it is on disk. If it applies more slowly than the others, its
log would grow forever, in memory and on disk, because only applied entries are compacted. So while
its backlog is too large, it acknowledges no further entries. It still answers, so it counts for
CheckQuorum and confirms reads. The leader's window fills, and the leader sends no more: it goes on
with the other followers, or its writers wait for this one.

Only committed entries count. To apply them, the follower may need its leader's digests, or a
snapshot. A new leader can give those only once it knows what is committed, which takes a commit of
its own term. So nothing is withheld before that commit, and the wait always ends.
"""

from zraft.core.raft import Raft
from zraft.events.spec import EventReporter
from zraft.node.server.snapshots.snapshotter import Snapshotter

COUNT_ENTRIES = 65_536  # per call, about a millisecond: a start may find millions to replay
REPORT_EVERY_MS = 60_000


class Backlog:
    """Counts the bytes of the committed entries that are not applied."""

    def __init__(
        self, raft: Raft, snapshots: Snapshotter, report: EventReporter, max_uncommitted_bytes: int
    ) -> None:
        self._raft = raft
        self._snapshots = snapshots
        self._max_bytes = max_uncommitted_bytes
        self._report = report
        self._applied = 0  # `_size_bytes` covers the entries after this one
        self._counted = 0  # and up to this one
        self._size_bytes = 0
        self._report_ms = 0

    def limit(self, now_ms: int, *, factor: int = 1) -> None:
        """Withhold acknowledgements while the backlog is too large. Call it in each full iteration.

        `factor` times what a leader may have uncommitted is allowed.
        """
        # A start replays up to `limit_bytes`, which should not keep writers waiting.
        most_bytes = self._snapshots.limit_bytes + factor * self._max_bytes
        self._count()
        is_full = self._size_bytes > most_bytes and self._may_withhold()
        self._raft.withhold_acks(is_full)
        if is_full and now_ms >= self._report_ms:
            self._report_ms = now_ms + REPORT_EVERY_MS
            self._report("apply.outrun", bytes=self._size_bytes)

    def _may_withhold(self) -> bool:
        st = self._raft.state
        return st.leadership is None and st.log.term(st.commit_index) == st.term

    def _count(self) -> None:
        st = self._raft.state
        log = st.log
        applied = max(st.applied_index, log.compacted.index)  # a restore may be in progress
        if applied >= self._counted or self._applied < log.compacted.index:
            self._counted, self._size_bytes = applied, 0
        else:
            self._size_bytes -= log.size_bytes(self._applied + 1, applied)
        self._applied = applied
        if self._counted < st.commit_index:
            end = min(st.commit_index, self._counted + COUNT_ENTRIES)
            self._size_bytes += log.size_bytes(self._counted + 1, end)
            self._counted = end
