"""Pins, which keep a range readable at one revision while a client reads it in pages.

A page that leaves more to read pins its range and revision. Automatic compaction ignores pins, and
only hands them the blocks that it drops. With its next page, a pin takes from them the items that
it needs (`Difference`). So pins belong to one node, and no replicated byte depends on them.

A pin ends when it is no longer read, when a client compacts past it, or when pins hold too much.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from zraft.machine.kv.difference import Difference
    from zraft.machine.kv.history import Block

MAX_PINS = 1_000
IDLE_MS = 60_000  # of log time between two pages
IDLE_BYTES = 64 << 20  # of history that may be dropped between two pages
SWEEP_MS = 1_000
FREED_AT_ONCE = 64  # parts of ended pins


class Pin:
    """The keys from `start` to `end` (empty: to the last one), at a revision."""

    __slots__ = ("blocks", "difference", "end", "idle_bytes", "read_ms", "revision", "start")

    def __init__(self, revision: int, start: bytes, end: bytes) -> None:
        self.revision = revision
        self.start = start
        self.end = end
        self.blocks: deque[Block] = deque()
        """Dropped blocks with changes that `difference` has not seen."""
        self.difference: Difference | None = None  # until a page needs it
        self.idle_bytes = 0
        self.read_ms: int | None = None
        """Set by the sweep after a page, because log time stands still between commands."""

    @property
    def next_revision(self) -> int:
        """The first revision whose changes the pin still needs."""
        return self.revision + 1 if self.difference is None else self.difference.next_revision

    @property
    def kept_bytes(self) -> int:
        """The size of the replaced items and the created keys that it holds."""
        return 0 if self.difference is None else self.difference.size_bytes

    @property
    def backlog_bytes(self) -> int:
        """The size of `blocks`."""
        return sum(block.size_bytes for block in self.blocks)

    def covers(self, start: bytes, end: bytes) -> bool:
        """Return whether a range lies within the pin's."""
        return self.start <= start and (not self.end or b"" < end <= self.end)


class Pins:
    """The pins of one history."""

    def __init__(self) -> None:
        self._pins: dict[Pin, None] = {}  # the one that was read longest ago first
        self._by_revision: dict[int, list[Pin]] = {}
        self._garbage: list[object] = []
        self.sweep_ms: float = float("inf")
        """The log time from which `sweep` has work."""

    def __len__(self) -> int:
        return len(self._pins)

    def find(self, revision: int, start: bytes, end: bytes) -> Pin | None:
        """Return a pin that covers a range, and prolong all that do."""
        found = [pin for pin in self._by_revision.get(revision, ()) if pin.covers(start, end)]
        for pin in found:
            pin.idle_bytes, pin.read_ms = 0, None
            self._pins[pin] = self._pins.pop(pin)
        return found[0] if found else None

    def keep(self, revision: int, start: bytes, end: bytes) -> Pin:
        """Pin a range at a revision that is retained, unless it is pinned already."""
        if (pin := self.find(revision, start, end)) is not None:
            return pin
        if len(self._pins) >= MAX_PINS:  # most reads with a limit never ask for a second page
            unused = (one for one in self._pins if one.difference is None)
            self._end(next(unused, None) or next(iter(self._pins)))
        if not self._pins:
            self.sweep_ms = 0
        pin = Pin(revision, start, end)
        self._pins[pin] = None
        self._by_revision.setdefault(revision, []).append(pin)
        return pin

    def on_dropped(self, blocks: list[Block], first: int, max_bytes: int) -> None:
        """Take blocks whose changes before revision `first` leave the history, and `shrink`."""
        dropped_bytes = sum(block.size_bytes for block in blocks)
        behind = [pin for pin in self._pins if pin.next_revision < first]
        for pin in behind:
            if pin.idle_bytes > IDLE_BYTES:
                self._end(pin)
            else:
                pin.blocks += blocks
                pin.idle_bytes += dropped_bytes
        self.shrink(max_bytes)

    def shrink(self, max_bytes: int) -> None:
        """End pins until all together hold at most `IDLE_BYTES` more than `max_bytes`."""
        excess_bytes = sum(pin.kept_bytes for pin in self._pins) - max_bytes - IDLE_BYTES
        for pin in sorted(self._pins, key=lambda pin: (len(pin.blocks), pin.kept_bytes))[::-1]:
            if excess_bytes + pin.backlog_bytes <= 0:  # the others share a part of its blocks
                break
            excess_bytes -= pin.kept_bytes
            self._end(pin)

    def end_before(self, revision: int) -> None:
        """End the pins of all earlier revisions."""
        for pin in [pin for pin in self._pins if pin.revision < revision]:
            self._end(pin)

    def sweep(self, log_time_ms: int) -> None:
        """End the pins that are no longer read, and free a part of those that have ended."""
        for pin in [*self._pins]:
            if pin.read_ms is None:
                pin.read_ms = log_time_ms
            elif log_time_ms - pin.read_ms >= IDLE_MS:
                self._end(pin)
        self.free_some()
        self.sweep_ms = log_time_ms + SWEEP_MS if self._pins or self._garbage else float("inf")

    def free_some(self) -> None:
        """Free a part of the pins that have ended."""
        del self._garbage[-max(FREED_AT_ONCE, len(self._garbage) // 4) :]

    def _end(self, pin: Pin) -> None:
        del self._pins[pin]
        self._by_revision[pin.revision].remove(pin)
        if not self._by_revision[pin.revision]:
            del self._by_revision[pin.revision]
        if pin.difference is not None:
            self._garbage += pin.difference.pieces()
