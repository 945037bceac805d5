"""Estimates how long this node's next sync may take, from the recent ones.

A *stall* is a run of slow syncs, which a few fast ones in a row end. Once it has ended, it counts
only as far as an earlier stall has shown that it recurs. So one stall is forgotten at once, and a
disk that stalls again and again stays slow in between.
"""

from collections import deque
from typing import NamedTuple

MEMORY_MS = 20_000
"""For how long a measurement counts."""
FAST_SYNCS = 3
"""So many in a row end a stall."""


class SlowSync(NamedTuple):
    """A sync that has taken too long for the election timeouts of the settings."""

    ended_ms: int
    elapsed_ms: int
    recurring_ms: int  # its length, or that of the longest sync in an earlier stall if that is less


class SyncTimes:
    """The syncs of this node's log."""

    def __init__(self) -> None:
        self._fast_ms: deque[int] = deque(maxlen=FAST_SYNCS)  # since the last slow one
        self._stall: list[SlowSync] = []
        self._earlier: list[SlowSync] = []  # of the stalls that have ended

    def add_slow(self, elapsed_ms: int, ended_ms: int) -> None:
        """Record a slow sync."""
        self._expire(ended_ms)
        earlier_ms = max((sync.elapsed_ms for sync in self._earlier), default=0)
        self._stall.append(SlowSync(ended_ms, elapsed_ms, min(elapsed_ms, earlier_ms)))
        self._fast_ms.clear()

    def add_fast(self, elapsed_ms: int) -> None:
        """Record a fast sync."""
        self._fast_ms.append(elapsed_ms)
        if len(self._fast_ms) == FAST_SYNCS:
            self._earlier += self._stall
            self._stall.clear()

    def expected_ms(self, now_ms: int) -> int:
        """Return the longest sync that still counts."""
        self._expire(now_ms)
        present_ms = (sync.elapsed_ms for sync in self._stall)
        recurring_ms = (sync.recurring_ms for sync in self._earlier)
        return max([*present_ms, *recurring_ms, *self._fast_ms], default=0)

    def _expire(self, now_ms: int) -> None:
        self._stall = [sync for sync in self._stall if now_ms - sync.ended_ms < MEMORY_MS]
        self._earlier = [sync for sync in self._earlier if now_ms - sync.ended_ms < MEMORY_MS]
