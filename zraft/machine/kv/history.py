"""The past of the store's keys: for each change, what the key was before.

To find out what a key was at a revision, start with what it is now, and go back from each item to
the one that it replaced, until one is not newer (`Moment`). docs/adr/0012 says why it is done so.

The changes are in *chapters*. A finished chapter also knows, for each of its keys, what that was
before the chapter, so that a reader skips all that happened to a busy key in it. Forgetting drops
whole chapters. The last chapter is the open one.

Every node must forget the same at the same entry. So chapters end by rules that depend only on the
log: after a sixteenth of a bound (`Bounds`), and never later than after 4,096 changes.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import deque
from itertools import accumulate
from typing import Final, NamedTuple

Item = tuple[bytes, int, int, int, int, int]
"""What the store keeps for a key: value, create_revision, mod_revision, version, lease, hash.

Version 0 stands for a key that was deleted, at mod_revision.
"""

Change = tuple[bytes, Item | None]
"""A key, and what it was before; None if it was nothing that can still be read."""

MOD: Final = 2  # places in an item
VERSION: Final = 3
CHANGE_BYTES = 250  # roughly what a change costs beside its key and value
MAX_CHANGES = 4096
PART = 16  # a chapter holds at most one part in so many of each bound

_ODD = 0xC2B2AE3D27D4EB4F  # spreads small numbers over 64 bits


class Bounds(NamedTuple):
    """How much the store keeps: of its past, beyond which it forgets the oldest revisions, and all.

    Beyond `max_bytes` it refuses what adds to it.
    """

    revisions: int = 1_000_000
    age_ms: int = 3_600_000
    history_bytes: int = 64 << 20
    max_bytes: int = 2 << 30


class Chapter:
    """Changes that follow each other, and their revisions."""

    __slots__ = ("before", "began_ms", "changes", "hashes", "revisions", "size_bytes")

    def __init__(self, began_ms: int) -> None:
        """`began_ms`: log time."""
        self.began_ms = began_ms
        self.changes: list[Change] = []
        self.revisions: list[int] = []
        self.size_bytes = 0
        self.hashes = 0  # the sum of those of all items
        self.before: dict[bytes, Item | None] | None = None  # once it is finished

    def add(self, key: bytes, old: Item | None, revision: int) -> None:
        """Add a change."""
        self.changes.append((key, old))
        self.revisions.append(revision)
        if old is None:
            self.size_bytes += len(key) + CHANGE_BYTES
        else:
            self.size_bytes += len(key) + len(old[0]) + CHANGE_BYTES
            self.hashes += old[5]

    def undo(self, revision: int) -> dict[bytes, Item | None]:
        """Return what the keys that changed after `revision` were before that."""
        begin = bisect_right(self.revisions, revision)
        if begin == 0 and self.before is not None:
            return self.before
        return dict(reversed(self.changes[begin:] if begin else self.changes))


class History:
    """See the module."""

    def __init__(self, revision: int, bounds: Bounds, log_time_ms: int) -> None:
        """Start at a revision, before which nothing is known."""
        self.compacted = revision
        """The oldest revision that can be read."""
        self.chapters: list[Chapter] = []
        self.dropped: deque[list[Change]] = deque()
        """What was forgotten, for whoever cleans up after it."""
        self._firsts: list[int] = []  # of each chapter, its first revision
        self.finished_bytes = 0
        """What the changes of all chapters but the open one cost, by a formula."""
        self._finished_hashes = 0
        self.bounds = bounds
        self.begin(revision + 1, log_time_ms)

    @property
    def bounds(self) -> Bounds:
        """How much to keep."""
        return self._bounds

    @bounds.setter
    def bounds(self, bounds: Bounds) -> None:
        self._bounds, self.max_bytes = bounds, bounds.max_bytes  # every command asks for these
        self._chapter_revisions = bounds.revisions // PART
        self._chapter_bytes = bounds.history_bytes // PART
        self._chapter_ms = bounds.age_ms // PART

    @property
    def size_bytes(self) -> int:
        """What all changes cost, by a formula."""
        return self.finished_bytes + self.open.size_bytes

    @property
    def digest(self) -> int:
        """A hash of all that can be read."""
        return self._finished_hashes + self.open.hashes + self.compacted * _ODD

    # Chapters

    def begin(self, first: int, log_time_ms: int) -> Chapter:
        """Begin a chapter with the changes from revision `first` on."""
        chapter = Chapter(log_time_ms)
        self.chapters.append(chapter)
        self._firsts.append(first)
        self.open = chapter
        return chapter

    def finish(self) -> None:
        """End the open chapter. Another one has to follow."""
        chapter = self.open
        chapter.before = chapter.undo(0)
        self.finished_bytes += chapter.size_bytes
        self._finished_hashes += chapter.hashes

    def place(self, revision: int) -> int:
        """Return the number of the chapter that has the changes of a revision."""
        return max(0, bisect_right(self._firsts, revision) - 1)

    def first(self, place: int) -> int:
        """Return the first revision of a chapter."""
        return self._firsts[place]

    def turn(self, revision: int, log_time_ms: int) -> None:
        """Before a command: begin a chapter if the open one is full, and forget the oldest ones."""
        chapter = self.open
        if (
            len(chapter.changes) < MAX_CHANGES
            and revision - self._firsts[-1] < self._chapter_revisions
            and chapter.size_bytes < self._chapter_bytes
            and log_time_ms - chapter.began_ms < self._chapter_ms
        ):
            return
        if not chapter.changes:
            chapter.began_ms = log_time_ms
            return
        self.finish()
        self.begin(revision + 1, log_time_ms)
        self._forget(self._count_old(revision, log_time_ms))

    # Forgetting

    def _count_old(self, revision: int, log_time_ms: int) -> int:
        """Return how many chapters are beyond the bounds. The newest finished one always stays."""
        bounds, left_bytes = self.bounds, self.finished_bytes
        for place in range(len(self.chapters) - 2):
            if (
                revision - self._firsts[place + 1] < bounds.revisions
                and log_time_ms - self.chapters[place + 1].began_ms < bounds.age_ms
                and left_bytes <= bounds.history_bytes
            ):
                return place
            left_bytes -= self.chapters[place].size_bytes
        return max(0, len(self.chapters) - 2)

    def _forget(self, count: int) -> None:
        """Drop the oldest chapters, which are finished."""
        if count:
            for chapter in self.chapters[:count]:
                self.dropped.append(chapter.changes)
                self.finished_bytes -= chapter.size_bytes
                self._finished_hashes -= chapter.hashes
            del self.chapters[:count], self._firsts[:count]
            self.compacted = self._firsts[0]

    def compact(self, revision: int) -> None:
        """Forget what was before `revision`. Of its own changes, only the keys are left."""
        self._forget(self.place(revision))
        self._cut(revision, keeps_replaced=False)
        self.compacted = revision

    def holds_compacted_values(self) -> bool:
        """Return whether the values that revision `compacted` replaced are still in memory.

        They are after the store forgot a chapter by itself, although no query can read them.
        """
        oldest = self.chapters[0]
        count = bisect_right(oldest.revisions, self.compacted)
        return any(old is not None for _, old in oldest.changes[:count])

    def trim(self, most_bytes: int) -> None:
        """Forget the oldest revisions until the rest costs at most so much; all, if need be."""
        while len(self.chapters) > 1 and self.size_bytes - self.chapters[0].size_bytes > most_bytes:
            self._forget(1)
        oldest, excess_bytes = self.chapters[0], self.size_bytes - most_bytes
        if excess_bytes <= 0:
            return
        sums = [*accumulate(_change_bytes(*change) for change in oldest.changes)]
        revision = oldest.revisions[bisect_left(sums, excess_bytes)]
        if revision == oldest.revisions[-1] and oldest is not self.open:
            self._forget(1)
        else:
            self._cut(revision + 1, keeps_replaced=True)
        self.compacted = revision

    def _cut(self, first: int, *, keeps_replaced: bool) -> None:
        """Let the oldest chapter begin at a revision, with or without the values it replaced."""
        old = self.chapters[0]
        begin = bisect_left(old.revisions, first)
        rest = Chapter(old.began_ms)
        for (key, item), changed in zip(old.changes[begin:], old.revisions[begin:], strict=True):
            rest.add(key, item if keeps_replaced or changed > first else None, changed)
        if old.before is not None:
            rest.before = rest.undo(0)
            self.finished_bytes += rest.size_bytes - old.size_bytes
            self._finished_hashes += rest.hashes - old.hashes
        self.dropped.append(old.changes[: bisect_right(old.revisions, first)])
        self.chapters[0], self._firsts[0] = rest, first
        self.open = self.chapters[-1]


def _change_bytes(key: bytes, old: Item | None) -> int:
    """Return what `Chapter.add` counts for a change."""
    return len(key) + (0 if old is None else len(old[0])) + CHANGE_BYTES


class Moment:
    """The keys as they were at a revision that can be read. Do not change the store meanwhile."""

    def __init__(self, history: History, revision: int) -> None:
        self._history = history
        self._revision = revision
        self._undos: dict[int, dict[bytes, Item | None]] = {}
        self.steps = 0
        """How often `item` had to go back: what questions about busy keys cost."""

    def item(self, key: bytes, now: Item | None) -> Item | None:
        """Return what a key was, or None if it did not exist; `now` is what it is."""
        item = now
        while item is not None and item[MOD] > self._revision:
            place = self._history.place(item[MOD])
            undo = self._undos.get(place)
            if undo is None:
                undo = self._undos[place] = self._history.chapters[place].undo(self._revision)
            item = undo[key]
            self.steps += 1
        return item if item is not None and item[VERSION] else None
