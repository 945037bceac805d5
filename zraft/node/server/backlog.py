"""Bounds what a follower has committed and not applied.

A follower acknowledges an entry once it is on disk. If it applies more slowly than the others, its
log would grow forever, in memory and on disk, because only applied entries are compacted. So while
its backlog is too large, it acknowledges no further entries. It still answers, so it counts for
CheckQuorum and confirms reads. The leader's window fills, and the leader sends no more: it goes on
with the other followers, or its writers wait for this one.

Only committed entries count. They can be applied without any help, so the wait always ends.

During a long entry a follower applies nothing, so that wait may outlast a lease. Renewals are
entries too, and cannot pass the others. So the leader refuses other writes before the followers
that it needs are full: while no quorum is past a long entry, it counts its own entries as not
applied (`is_quorum_in_entry`).
"""

from __future__ import annotations

from zraft.core.messages import Pace
from zraft.core.model import MemberId
from zraft.core.quorum import holds_quorum
from zraft.core.raft import Raft
from zraft.events.spec import EventReporter
from zraft.node.server.pace import LONG_ENTRY_TIMEOUTS_MS

COUNT_ENTRIES = 65_536  # per call, about a millisecond: a start may find millions to replay
REPORT_EVERY_MS = 60_000
MIN_ENTRY_MS = 1_000
"""A shorter entry costs no lease, and a series of them must not add up to a refusal of writes."""
ENTRY_MEMORY_MS = max(LONG_ENTRY_TIMEOUTS_MS)
"""For how long a peer's report of an entry holds. It sends none while SQLite sorts."""


class Backlog:
    """Counts the bytes of the committed entries that are not applied."""

    def __init__(self, raft: Raft, report: EventReporter) -> None:
        self._raft = raft
        self._report = report
        self._applied = 0  # `_size_bytes` covers the entries after this one
        self._counted = 0  # and up to this one
        self._size_bytes = 0
        self._report_ms = 0
        self._in_entry_until_ms: dict[MemberId, int] = {}

    def limit(self, most_bytes: int, now_ms: int) -> None:
        """Withhold acknowledgements while the backlog exceeds `most_bytes`. Call it each turn."""
        self._count()
        is_full = self._size_bytes > most_bytes and self._raft.state.leadership is None
        self._raft.withhold_acks(is_full)
        if is_full and now_ms >= self._report_ms:
            self._report_ms = now_ms + REPORT_EVERY_MS
            self._report("apply.outrun", bytes=self._size_bytes)

    def on_pace(self, message: Pace, now_ms: int) -> None:
        """Record whether a peer is in a long entry. A low age means that the last one has ended."""
        if message.entry_ms >= MIN_ENTRY_MS:
            self._in_entry_until_ms[message.src] = now_ms + ENTRY_MEMORY_MS
        elif message.entry_ms:
            self._in_entry_until_ms.pop(message.src, None)

    def is_quorum_in_entry(self, now_ms: int) -> bool:
        """Return whether this node leads, and needs a follower that is in a long entry."""
        st = self._raft.state
        if not self._in_entry_until_ms:
            return False
        peers = self._in_entry_until_ms.items()
        self._in_entry_until_ms = busy = {peer: end_ms for peer, end_ms in peers if now_ms < end_ms}
        if not busy or st.leadership is None:
            return False
        since_ms = now_ms - st.settings.election_max_ms  # without the patience for this entry
        progresses = st.leadership.progress.items()
        heard = {peer for peer, progress in progresses if progress.last_contact_ms > since_ms}
        return not holds_quorum({st.me, *heard} - busy.keys(), st.configuration)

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
