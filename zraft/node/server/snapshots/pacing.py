"""Decides how long to pause between two slices of a snapshot: only while clients are active."""

from zraft.core.messages import AppendEntries, Message, ReadIndex
from zraft.core.state import RaftState

EVERY_MS = 5
"""The interval between the starts of two slices, which leaves time for other work."""

REST = 4
"""The pause is also at least this many times the length of the slice.

A slice that had to wait for the CPU or the disk shows that other work needs them (as with 1,000,000
keys on two cores).
"""

QUIET_MS = 100
"""After this long without a client's request, here or through a peer, slices need no pause."""


class Pacer:
    """Follows whether a client may be waiting for this node."""

    def __init__(self, st: RaftState) -> None:
        self.request_ms = 0
        """When a client's request last reached this node, directly or through a peer."""
        self._st = st
        self._round = 0  # the leader's last round of heartbeats
        self._round_ms = 0  # when it arrived

    def on_message(self, message: Message, now_ms: int) -> None:
        """Count a peer's message as a request if a client of that node may be waiting for it."""
        if type(message) is ReadIndex:
            self.request_ms = now_ms
        elif type(message) is AppendEntries:
            if message.entries.terms:
                self.request_ms = now_ms
            if message.round != self._round:
                # With leases, each heartbeat starts a round too. One that a read starts between
                # two heartbeats is at most half their interval away from one of them.
                settings = self._st.settings
                if not settings.lease or 2 * (now_ms - self._round_ms) <= settings.heartbeat_ms:
                    self.request_ms = now_ms
                self._round, self._round_ms = message.round, now_ms

    def prompt_slice_ms(self, began_ms: int, elapsed_ns: int) -> int:
        """Return when to continue a snapshot that a follower or an operator waits for.

        Only a request that has just arrived causes a pause, so clients get up to half of the time.
        """
        is_busy = began_ms - self.request_ms <= 1
        return began_ms + is_busy * round(2 * elapsed_ns / 1_000_000)

    def is_quiet(self, now_ms: int, *, listening_since_ms: int) -> bool:
        """Return whether the next slice may follow at once."""
        return now_ms - max(self.request_ms, listening_since_ms) >= QUIET_MS
