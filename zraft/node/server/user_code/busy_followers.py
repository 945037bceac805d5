"""Slows a leader's writers while the followers that it needs are in a long entry.

Such a follower applies nothing, so its backlog fills (`zraft.node.server.backlog`), and it stops
acknowledging. That wait may outlast a lease: renewals are entries too, and cannot pass the others.
So the leader refuses other writes before those followers are full. While no quorum is past a long
entry, it counts its own entries as not applied.
"""

from zraft.core.messages import LatencyProbe
from zraft.core.model import MemberId
from zraft.core.quorum import holds_quorum
from zraft.core.state import RaftState
from zraft.node.server.members.timeouts import LONG_ENTRY_TIMEOUTS_MS
from zraft.node.server.writes.proposals import Proposals

MIN_ENTRY_MS = 1_000
"""A shorter entry costs no lease, and a series of them must not add up to a refusal of writes."""
ENTRY_MEMORY_MS = max(LONG_ENTRY_TIMEOUTS_MS)
"""For how long a peer's report of an entry counts. It sends none while SQLite sorts."""


class BusyFollowers:
    """Follows which peers are in a long entry."""

    def __init__(self, st: RaftState, proposals: Proposals, max_uncommitted_bytes: int) -> None:
        self._st = st
        self._proposals = proposals
        self._max_bytes = max_uncommitted_bytes
        self.in_entry_until_ms: dict[MemberId, int] = {}
        """By peer. While this is empty, `limit_writes` has nothing to do."""

    def on_message(self, message: LatencyProbe, now_ms: int) -> None:
        """Record whether a peer is in a long entry. A low age means that the last one has ended."""
        if message.entry_ms >= MIN_ENTRY_MS:
            self.in_entry_until_ms[message.src] = now_ms + ENTRY_MEMORY_MS
        elif message.entry_ms:
            self.in_entry_until_ms[message.src] = now_ms

    def limit_writes(self, now_ms: int) -> None:
        """Let applied entries still count against the leader's limit, or no longer."""
        is_ahead = self._is_quorum_in_entry(now_ms)
        self._proposals.keep_applied_bytes(self._max_bytes if is_ahead else 0)

    def _is_quorum_in_entry(self, now_ms: int) -> bool:
        """Return whether this node leads, and needs a follower that is in a long entry."""
        st = self._st
        peers = self.in_entry_until_ms.items()
        self.in_entry_until_ms = busy = {peer: end_ms for peer, end_ms in peers if now_ms < end_ms}
        if not busy or st.leadership is None:
            return False
        since_ms = now_ms - st.settings.election_max_ms  # not the timeout that has grown for it
        progresses = st.leadership.progress.items()
        heard = {peer for peer, progress in progresses if progress.last_contact_ms > since_ms}
        return not holds_quorum({st.me, *heard} - busy.keys(), st.configuration)
