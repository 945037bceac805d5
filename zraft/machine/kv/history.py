"""The store's history: an undo log that records, for each change, the item that it replaced.

To read a key at an earlier revision, start with its current item and follow the replaced items back
until one is old enough (`RevisionView`). docs/adr/0012 gives the reasons for this design.

The log is divided into *blocks*; the last one is open. A finished block has an index of the item
that each of its keys had before the block, so that a reader skips all changes of a hot key in one
step. Automatic compaction drops whole blocks.

Every node must compact at the same entry, so the end of a block depends only on the log: a block
ends after a sixteenth of a retention limit (`Bounds`), or after 4,096 changes.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import deque
from itertools import accumulate
from typing import Final, NamedTuple

Item = tuple[bytes, int, int, int, int, int]
"""The record of a key: value, create_revision, mod_revision, version, lease, hash.

Version 0 is a tombstone: the key was deleted at mod_revision.
"""

Change = tuple[bytes, Item | None]
"""A key and the item that the change replaced; None if there was none, or it is compacted."""

MOD: Final = 2  # positions in an item
VERSION: Final = 3
CHANGE_BYTES = 250  # roughly what a change costs beside its key and value
MAX_CHANGES = 4096
PART = 16  # a block holds at most 1 / PART of each retention limit

_ODD = 0xC2B2AE3D27D4EB4F  # spreads small numbers over 64 bits


class Bounds(NamedTuple):
    """The history's retention limits, and the store's quota.

    The oldest revisions are compacted when any of the first three is exceeded. At `max_bytes`, the
    store refuses writes that add to it.
    """

    revisions: int = 1_000_000
    age_ms: int = 3_600_000
    history_bytes: int = 64 << 20
    max_bytes: int = 2 << 30


class Block:
    """A block of consecutive changes, and their revisions."""

    __slots__ = ("before", "began_ms", "changes", "hashes", "revisions", "size_bytes")

    def __init__(self, began_ms: int) -> None:
        """`began_ms`: log time."""
        self.began_ms = began_ms
        self.changes: list[Change] = []
        self.revisions: list[int] = []
        self.size_bytes = 0
        self.hashes = 0  # the sum of the hashes of the replaced items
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
        """Return the item that each key had before its first change after `revision` in here."""
        begin = bisect_right(self.revisions, revision)
        if begin == 0 and self.before is not None:
            return self.before
        return dict(reversed(self.changes[begin:] if begin else self.changes))


class History:
    """The retained changes of the store, oldest first."""

    def __init__(self, revision: int, bounds: Bounds, log_time_ms: int) -> None:
        """Start an empty history at a revision."""
        self.compacted = revision
        """The oldest revision that can be read."""
        self.blocks: list[Block] = []
        self.dropped: deque[list[Change]] = deque()
        """Compacted changes whose tombstones `Keyspace.clean` still has to remove."""
        self._firsts: list[int] = []  # of each block, its first revision
        self.finished_bytes = 0
        """The size of all blocks but the open one, by a formula."""
        self._finished_hashes = 0
        self.bounds = bounds
        self.begin(revision + 1, log_time_ms)

    @property
    def bounds(self) -> Bounds:
        """The retention limits and the quota."""
        return self._bounds

    @bounds.setter
    def bounds(self, bounds: Bounds) -> None:
        self._bounds, self.max_bytes = bounds, bounds.max_bytes  # every command reads these
        self._block_revisions = bounds.revisions // PART
        self._block_bytes = bounds.history_bytes // PART
        self._block_ms = bounds.age_ms // PART

    @property
    def size_bytes(self) -> int:
        """The size of all changes, by a formula."""
        return self.finished_bytes + self.open.size_bytes

    @property
    def digest(self) -> int:
        """The hash of the retained history."""
        return self._finished_hashes + self.open.hashes + self.compacted * _ODD

    # Blocks

    def begin(self, first: int, log_time_ms: int) -> Block:
        """Begin a block with the changes from revision `first` on."""
        block = Block(log_time_ms)
        self.blocks.append(block)
        self._firsts.append(first)
        self.open = block
        return block

    def finish(self) -> None:
        """Finish the open block. The caller must begin another one."""
        block = self.open
        block.before = block.undo(0)
        self.finished_bytes += block.size_bytes
        self._finished_hashes += block.hashes

    def position_of(self, revision: int) -> int:
        """Return the position of the block that holds the changes of a revision."""
        return max(0, bisect_right(self._firsts, revision) - 1)

    def first(self, position: int) -> int:
        """Return the first revision of a block."""
        return self._firsts[position]

    def rotate(self, revision: int, log_time_ms: int) -> None:
        """Before a command: begin a new block if the open one is full, and apply the retention."""
        block = self.open
        if (
            len(block.changes) < MAX_CHANGES
            and revision - self._firsts[-1] < self._block_revisions
            and block.size_bytes < self._block_bytes
            and log_time_ms - block.began_ms < self._block_ms
        ):
            return
        if not block.changes:
            block.began_ms = log_time_ms
            return
        self.finish()
        self.begin(revision + 1, log_time_ms)
        self._drop(self._count_old(revision, log_time_ms))

    # Compaction

    def _count_old(self, revision: int, log_time_ms: int) -> int:
        """Return how many blocks exceed the retention. The newest finished one always stays."""
        bounds, left_bytes = self.bounds, self.finished_bytes
        for position in range(len(self.blocks) - 2):
            if (
                revision - self._firsts[position + 1] < bounds.revisions
                and log_time_ms - self.blocks[position + 1].began_ms < bounds.age_ms
                and left_bytes <= bounds.history_bytes
            ):
                return position
            left_bytes -= self.blocks[position].size_bytes
        return max(0, len(self.blocks) - 2)

    def _drop(self, count: int) -> None:
        """Drop the oldest blocks, which are finished."""
        if count:
            for block in self.blocks[:count]:
                self.dropped.append(block.changes)
                self.finished_bytes -= block.size_bytes
                self._finished_hashes -= block.hashes
            del self.blocks[:count], self._firsts[:count]
            self.compacted = self._firsts[0]

    def compact(self, revision: int) -> None:
        """Discard the history before `revision`. Of that revision's changes, only the keys stay."""
        self._drop(self.position_of(revision))
        self._cut(revision, keeps_replaced=False)
        self.compacted = revision

    def holds_compacted_values(self) -> bool:
        """Return whether the values that revision `compacted` replaced are still in memory.

        Automatic compaction leaves them there, although no range query can read them.
        """
        oldest = self.blocks[0]
        count = bisect_right(oldest.revisions, self.compacted)
        return any(old is not None for _, old in oldest.changes[:count])

    def trim(self, most_bytes: int) -> None:
        """Compact the oldest revisions, or all, until the history has at most `most_bytes`."""
        while len(self.blocks) > 1 and self.size_bytes - self.blocks[0].size_bytes > most_bytes:
            self._drop(1)
        oldest, excess_bytes = self.blocks[0], self.size_bytes - most_bytes
        if excess_bytes <= 0:
            return
        sums = [*accumulate(_change_bytes(*change) for change in oldest.changes)]
        revision = oldest.revisions[bisect_left(sums, excess_bytes)]
        if revision == oldest.revisions[-1] and oldest is not self.open:
            self._drop(1)
        else:
            self._cut(revision + 1, keeps_replaced=True)
        self.compacted = revision

    def _cut(self, first: int, *, keeps_replaced: bool) -> None:
        """Cut the oldest block to start at `first`, with or without the items that it replaced."""
        old = self.blocks[0]
        begin = bisect_left(old.revisions, first)
        rest = Block(old.began_ms)
        for (key, item), changed in zip(old.changes[begin:], old.revisions[begin:], strict=True):
            rest.add(key, item if keeps_replaced or changed > first else None, changed)
        if old.before is not None:
            rest.before = rest.undo(0)
            self.finished_bytes += rest.size_bytes - old.size_bytes
            self._finished_hashes += rest.hashes - old.hashes
        self.dropped.append(old.changes[: bisect_right(old.revisions, first)])
        self.blocks[0], self._firsts[0] = rest, first
        self.open = self.blocks[-1]


def _change_bytes(key: bytes, old: Item | None) -> int:
    """Return what `Block.add` counts for a change."""
    return len(key) + (0 if old is None else len(old[0])) + CHANGE_BYTES


class RevisionView:
    """Reads keys at a retained revision. Do not change the store while you use it."""

    def __init__(self, history: History, revision: int) -> None:
        self._history = history
        self._revision = revision
        self._undos: dict[int, dict[bytes, Item | None]] = {}
        self.steps = 0
        """The number of undo steps so far, which measures the cost of reading hot keys."""

    def item(self, key: bytes, now: Item | None) -> Item | None:
        """Return a key's item at the revision, or None; `now` is its current item or tombstone."""
        item = now
        while item is not None and item[MOD] > self._revision:
            position = self._history.position_of(item[MOD])
            undo = self._undos.get(position)
            if undo is None:
                undo = self._undos[position] = self._history.blocks[position].undo(self._revision)
            item = undo[key]
            self.steps += 1
        return item if item is not None and item[VERSION] else None
