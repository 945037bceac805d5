"""Group commit: on a slow disk, a leader answers one batch of writes before it syncs the next.

A sync blocks the loop, and the followers' acknowledgements arrive just after it. If the next sync
began at once, the clients of the last batch would wait for that one too. So new writes wait until
that batch is answered, but only about as long as its sync took, and then share one sync.

They wait as whole frames, in order, before the server has seen them. To everything else in the
node they have only arrived later, so this cannot affect safety (ADR 20).
"""

from operator import attrgetter

from zraft.core.model import Entries
from zraft.core.state import RaftState
from zraft.node.server.ports import RequestBatch

MAX_BYTES = 16 << 10  # of a batch that is awaited; larger ones gain more from overlapping
FULL_GROUP = 5  # so many requests lose more by waiting than the last batch gains
ROUNDING_MS = 2  # the start of a sync and its length are both rounded down

_CONSISTENCY_OF = attrgetter("consistency")  # 0 for a write


class GroupCommit:
    """Decides when the clients' frames reach the server. `Iteration` passes them through `take`."""

    def __init__(self, st: RaftState) -> None:
        self.is_slow = False
        """Whether the last sync of entries took a millisecond. If not, nothing begins to wait."""
        self.waiting: list[RequestBatch] = []
        self._st = st
        self._index = 0  # the last one of that sync
        self._until_ms = 0  # for how long its commit is awaited
        self._has_yielded = False  # the frames have let an iteration's replies go first

    def on_synced(self, entries: Entries, sync_ms: int) -> None:
        """Record that this iteration has stored entries."""
        st = self._st
        self.is_slow = sync_ms > 0
        self._index, self._until_ms = entries.last_index, 0
        if self.is_slow and sum(map(len, entries.payloads)) <= MAX_BYTES:
            wait_ms = min(sync_ms + ROUNDING_MS, st.settings.heartbeat_ms // 2)
            self._until_ms = st.now_ms + sync_ms + wait_ms

    @property
    def due_ms(self) -> int:
        """When waiting frames need an iteration, even if nothing arrives."""
        st = self._st
        is_awaited = st.leadership is not None and st.applied_index < self._index
        is_full = sum(len(frame.requests) for frame in self.waiting) >= FULL_GROUP
        return self._until_ms if is_awaited and not is_full else 0

    def take(
        self, frames: list[RequestBatch], now_ms: int, *, may_wait: bool
    ) -> list[RequestBatch]:
        """Add an iteration's frames, after its messages; return those to handle now."""
        st = self._st
        if not self.waiting and (st.leadership is None or not any(map(_has_write, frames))):
            return frames
        self.waiting += frames
        has_reads = st.leadership is not None and bool(st.leadership.pending_reads)
        may_reply = has_reads or st.applied_index < st.commit_index
        # Only once, or a backlog of entries to apply would keep all writes out.
        yields = may_reply and not self._has_yielded
        self._has_yielded |= yields
        if may_wait and (yields or now_ms < self.due_ms):
            return []
        frames, self.waiting, self._has_yielded = self.waiting, [], False
        return frames


def _has_write(frame: RequestBatch) -> bool:
    return not all(map(_CONSISTENCY_OF, frame.requests))
