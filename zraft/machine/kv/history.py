"""The store's history: an undo log that records, for each change, the item that it replaced.

To read a key at an earlier revision, start with its current item and follow the replaced items back
until one is old enough (`RevisionView`). ADR 12 gives the reasons for this design.

The log is divided into *blocks*; the last one is open. A finished block has an index of the item
that each of its keys had before the block, so that a reader skips all changes of a hot key in one
step. Automatic compaction drops whole blocks.

Every node must compact at the same entry, so the end of a block depends only on the log: a block
ends after a sixteenth of a retention limit (`Bounds`), or after 4,096 changes.

A revision is never split. From level 5 on, one with more changes than that gets a *bulk block* of
its own. Its changes consist of a few sorted runs, one for each deleted range, so readers bisect
them, and no query or command has to visit the whole block in one step.

From level 6 on, revisions that a client has skipped are a *gap*: a finished block without changes.
They do not count against the retention, or a long gap would compact everything before it. The gap
after a restore counts as compacted: an earlier restore of the same backup may have used it.
"""

from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Iterator
from itertools import accumulate, pairwise
from operator import itemgetter
from typing import Final, NamedTuple

from zraft.machine.base import CommandError, Steps, run_steps
from zraft.machine.kv import refusals
from zraft.machine.kv.items import Item, Stored, to_item
from zraft.machine.kv.pins import Pins
from zraft.machine.levels import LEAP
from zraft.machine.table import Table

Change = tuple[bytes, Stored | None]
"""A key and the item that the change replaced; None if there was none, or it is compacted."""

Columns = tuple[list[bytes], list[Stored | None]]
"""The keys of some changes, and the items that they replaced."""

MOD: Final = 2  # positions in an item
VERSION: Final = 3
CHANGE_BYTES = 250  # roughly what a change costs beside its key and value
MAX_CHANGES = 4096
CHANGES_PER_STEP = 2_000  # that one step indexes or copies
BISECTED_RUNS = 8  # of a bulk block; each put of a transaction may begin another run
TXN_OPERATIONS = 128  # of a branch: the default, and the only limit below level 6
JUST_RESTORED = 100_000  # revisions that clients may take before the leader's Advance is applied
PART = 16  # a block holds at most 1 / PART of each retention limit

_ODD = 0xC2B2AE3D27D4EB4F  # spreads small numbers over 64 bits
_REPLACED = itemgetter(1)  # of a change


class Bounds(NamedTuple):
    """The history's retention limits, and the store's quota and limit on transactions.

    The oldest revisions are compacted when any of the first three is exceeded. At `max_bytes`, the
    store refuses writes that add to it.
    """

    revisions: int = 1_000_000
    age_ms: int = 3_600_000
    history_bytes: int = 64 << 20
    max_bytes: int = 2 << 30
    txn_operations: int = TXN_OPERATIONS

    @property
    def recorded(self) -> tuple[int, ...]:
        """The fields for a command or a snapshot: those of level 4, unless the last one is used."""
        return self[:-1] if self.txn_operations == TXN_OPERATIONS else self[:]


class SortedRuns:
    """The index of a bulk block, in which each key changes once."""

    def __init__(self, keys: list[bytes], replaced: list[Stored | None], starts: list[int]) -> None:
        """`starts`: the position of each run of ascending keys."""
        self._keys = keys
        self._replaced = replaced
        self._runs = [*pairwise([*starts, len(keys)])]
        self._longest_first = sorted(self._runs, key=lambda run: run[0] - run[1])
        self._others: Table[Stored | None] = Table()  # the changes of runs that are not bisected

    @classmethod
    def of(cls, keys: list[bytes], replaced: list[Stored | None]) -> Steps[SortedRuns]:
        """Find the runs of a block's changes, and index the keys of all but the longest."""
        starts = [0]
        for begin in range(1, len(keys), CHANGES_PER_STEP):
            positions = range(begin, min(begin + CHANGES_PER_STEP, len(keys)))
            starts += [at for at in positions if keys[at] < keys[at - 1]]
            yield
        runs = cls(keys, replaced, starts)
        others = (at for run in runs._longest_first[BISECTED_RUNS:] for at in range(*run))
        for count, at in enumerate(others, 1):
            runs._others[keys[at]] = replaced[at]
            if count % CHANGES_PER_STEP == 0:
                yield
        return runs

    def get(self, key: bytes) -> Stored | None:
        """Return the item that one of its keys had before the block."""
        for low, high in self._longest_first[:BISECTED_RUNS]:
            at = bisect_left(self._keys, key, low, high)
            if at < high and self._keys[at] == key:
                return self._replaced[at]
        return self._others[key]

    def matching(self, start: bytes, end: bytes | None, begin: int) -> Iterator[int]:
        """Yield the positions of the changes in a key range, from position `begin` on."""
        keys, stop_key = self._keys, start + b"\0" if end is None else end
        for low, high in self._runs:
            first = bisect_left(keys, start, low, high)
            stop = bisect_left(keys, stop_key, low, high) if stop_key else high
            yield from range(max(first, begin), stop)


Undo = dict[bytes, Stored | None] | SortedRuns
"""For each key, the item that it had before some changes. A key that had none may be left out."""


class Block:
    """Consecutive changes, in three parallel lists: a tuple for each would add 56 bytes."""

    __slots__ = ("before", "began_ms", "hashes", "keys", "replaced", "revisions", "size_bytes")

    def __init__(self, began_ms: int) -> None:
        """`began_ms`: log time."""
        self.began_ms = began_ms
        self.keys: list[bytes] = []
        self.replaced: list[Stored | None] = []
        self.revisions: list[int] = []
        self.size_bytes = 0
        self.hashes = 0  # the sum of the hashes of the replaced items
        self.before: Undo | None = None  # once it is finished

    def add(self, change: Change, revision: int) -> None:
        """Add a change."""
        key, old = change
        self.keys.append(key)
        self.replaced.append(old)
        self.revisions.append(revision)
        item = to_item(old)
        if item is None:
            self.size_bytes += len(key) + CHANGE_BYTES
        else:
            self.size_bytes += len(key) + len(item[0]) + CHANGE_BYTES
            self.hashes += item[5]

    @property
    def is_bulk(self) -> bool:
        """Whether it holds one revision, with more changes than an ordinary block."""
        return len(self.keys) > MAX_CHANGES and self.revisions[0] == self.revisions[-1]

    def index(self) -> Steps[None]:
        """Build `before`. No change may be added afterwards."""
        if self.is_bulk:
            self.before = yield from SortedRuns.of(self.keys, self.replaced)
        else:
            self.before = dict(filter(_REPLACED, self.undo_from(0).items()))

    def undo(self, revision: int) -> Undo:
        """Return the item that each key had before its first change after `revision` in here."""
        begin = bisect_right(self.revisions, revision)
        if begin == 0 and self.before is not None:
            return self.before
        return self.undo_from(begin)

    def undo_from(self, begin: int) -> dict[bytes, Stored | None]:
        """Return each key that changes from a position on, with the item that it had before."""
        return dict(zip(reversed(self.keys[begin:]), reversed(self.replaced), strict=False))

    def parts(self, count: int) -> Iterator[Columns]:
        """Yield copies of the first changes, in parts that are each quick to free."""
        for begin in range(0, count, MAX_CHANGES):
            span = slice(begin, min(begin + MAX_CHANGES, count))
            yield self.keys[span], self.replaced[span]


class History:
    """The retained changes of the store, oldest first."""

    def __init__(self, revision: int, bounds: Bounds, log_time_ms: int) -> None:
        """Start an empty history at a revision."""
        self.compacted = revision
        """The oldest revision that can be read."""
        self.blocks: list[Block] = []
        self.dropped: deque[Columns] = deque()
        """Compacted changes whose tombstones `Keyspace.clean` still has to remove."""
        self.pins = Pins()
        """This node's paged reads, which outlast automatic compaction. They are not replicated."""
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

    def finish(self) -> Steps[None]:
        """Finish the open block. The caller must begin another one."""
        block = self.open
        yield from block.index()
        self.finished_bytes += block.size_bytes
        self._finished_hashes += block.hashes

    def position_of(self, revision: int) -> int:
        """Return the position of the block that holds the changes of a revision."""
        return max(0, bisect_right(self._firsts, revision) - 1)

    def first(self, position: int) -> int:
        """Return the first revision of a block."""
        return self._firsts[position]

    def check_issued(self, revision: int, margin: int = 0) -> None:
        """Raise CommandError if a restore has skipped a revision, and `margin` more after it."""
        position = self.position_of(revision)
        if self._is_gap_of_restore(position):
            last = self._firsts[position + 1] - 1
            if self._firsts[position] <= revision < last - margin:
                raise CommandError(refusals.compacted(last))

    def _is_gap_of_restore(self, position: int) -> bool:
        block, before = self.blocks[position], self._firsts[position] - 1
        if block.keys or block is self.open or before % LEAP >= JUST_RESTORED:
            return False
        return 0 < before // LEAP == self._firsts[0] // LEAP  # a raise keeps the earlier history

    def rotate(self, revision: int, log_time_ms: int) -> None:
        """Before a command: begin a new block if the open one is full, and apply the retention."""
        block = self.open
        if (
            len(block.keys) < MAX_CHANGES
            and revision - self._firsts[-1] < self._block_revisions
            and block.size_bytes < self._block_bytes
            and log_time_ms - block.began_ms < self._block_ms
        ):
            return
        self._start_empty_block(revision, log_time_ms)

    @property
    def room_bytes(self) -> int:
        """How much the open block can grow before it is full."""
        return self._block_bytes - self.open.size_bytes

    def room(self, revision: int, log_time_ms: int) -> int:
        """Return how many puts up to this time need no `rotate`, unless they use `room_bytes`."""
        if log_time_ms - self.open.began_ms >= self._block_ms or self.room_bytes <= 0:
            return 0
        by_revisions = self._firsts[-1] + self._block_revisions - revision
        return max(0, min(MAX_CHANGES - len(self.open.keys), by_revisions))

    def _start_empty_block(self, revision: int, log_time_ms: int) -> None:
        if not self.open.keys:
            self.open.began_ms = log_time_ms
            return
        run_steps(self.finish())
        self.begin(revision + 1, log_time_ms)
        self._drop(self._count_old(revision, log_time_ms))

    def record[T](self, work: Steps[T], changes: int, revision: int, log_time_ms: int) -> Steps[T]:
        """Run the work that follows `revision`; if it makes many `changes`, in a bulk block.

        The retention applies only when the next block is full. Until then, watchers can read the
        revision even if it exceeds the retention on its own.
        """
        if changes <= MAX_CHANGES:
            return (yield from work)
        self._start_empty_block(revision, log_time_ms)
        result = yield from work
        yield from self.finish()
        self.begin(revision + 2, log_time_ms)
        return result

    def skip(self, revision: int, through: int, log_time_ms: int) -> None:
        """Record that the revisions after `revision`, up to `through`, have no changes."""
        self._start_empty_block(revision, log_time_ms)
        last = len(self.blocks) - 2
        if last >= 0 and not self.blocks[last].keys and not self._is_gap_of_restore(last):
            self._firsts[-1] = through + 1  # the last gap grows
        else:
            run_steps(self.finish())
            self.begin(through + 1, log_time_ms)

    # Compaction

    def _count_old(self, revision: int, log_time_ms: int) -> int:
        """Return how many blocks exceed the retention. The newest finished one always stays."""
        bounds, left_bytes = self.bounds, self.finished_bytes
        gaps = [
            0 if block.keys else end - first
            for block, (first, end) in zip(self.blocks[:-1], pairwise(self._firsts), strict=True)
        ]
        skipped = sum(gaps)
        for position in range(len(self.blocks) - 2):
            skipped -= gaps[position]
            if (
                revision - self._firsts[position + 1] - skipped < bounds.revisions
                and log_time_ms - self.blocks[position + 1].began_ms < bounds.age_ms
                and left_bytes <= bounds.history_bytes
            ):
                return position
            left_bytes -= self.blocks[position].size_bytes
        return max(0, len(self.blocks) - 2)

    def _drop(self, count: int) -> None:
        """Drop the oldest blocks, which are finished."""
        if count:
            self.pins.on_dropped(self.blocks[:count], self._firsts[count], self.max_bytes)
            for block in self.blocks[:count]:
                self.dropped += block.parts(len(block.keys))
                self.finished_bytes -= block.size_bytes
                self._finished_hashes -= block.hashes
            del self.blocks[:count], self._firsts[:count]
            self.compacted = self._firsts[0]

    def compact(self, revision: int) -> Steps[None]:
        """Discard the history before `revision`. Of that revision's changes, only the keys stay."""
        self._drop(self.position_of(revision))
        yield from self._cut(revision, keeps_replaced=False)
        self.compacted = revision

    def holds_compacted_values(self) -> bool:
        """Return whether the values that revision `compacted` replaced are still in memory.

        Automatic compaction leaves them there, although no range query can read them.
        """
        oldest = self.blocks[0]
        count = bisect_right(oldest.revisions, self.compacted)
        return any(old is not None for old in oldest.replaced[:count])

    def trim(self, most_bytes: int) -> None:
        """Compact the oldest revisions, or all, until the history has at most `most_bytes`."""
        while len(self.blocks) > 1 and self.size_bytes - self.blocks[0].size_bytes > most_bytes:
            self._drop(1)
        oldest, excess_bytes = self.blocks[0], self.size_bytes - most_bytes
        if excess_bytes <= 0:
            return
        revision = oldest.revisions[0]
        if not oldest.is_bulk:
            sums = [*accumulate(map(change_bytes, oldest.keys, oldest.replaced))]
            revision = oldest.revisions[bisect_left(sums, excess_bytes)]
        if revision == oldest.revisions[-1] and oldest is not self.open:
            self._drop(1)
        else:
            run_steps(self._cut(revision + 1, keeps_replaced=True))
        self.compacted = revision

    def _cut(self, first: int, *, keeps_replaced: bool) -> Steps[None]:
        """Cut the oldest block to start at `first`, with or without the items that it replaced."""
        old = self.blocks[0]
        rest = Block(old.began_ms)
        for at in range(bisect_left(old.revisions, first), len(old.keys)):
            key, item, changed = old.keys[at], old.replaced[at], old.revisions[at]
            rest.add((key, item if keeps_replaced or changed > first else None), changed)
            if at % CHANGES_PER_STEP == 0 and old.is_bulk:
                yield
        if old.before is not None:
            yield from rest.index()
            self.finished_bytes += rest.size_bytes - old.size_bytes
            self._finished_hashes += rest.hashes - old.hashes
        self.dropped += old.parts(bisect_right(old.revisions, first))
        self.pins.on_dropped([old], first, self.max_bytes)
        self.blocks[0], self._firsts[0] = rest, first
        self.open = self.blocks[-1]


def change_bytes(key: bytes, old: Stored | None) -> int:
    """Return what `Block.add` counts for a change."""
    item = to_item(old)
    return len(key) + (0 if item is None else len(item[0])) + CHANGE_BYTES


class RevisionView:
    """Reads keys at a retained revision. Do not change the store while you use it."""

    def __init__(self, history: History, revision: int) -> None:
        self._history = history
        self._revision = revision
        self._undos: dict[int, Undo] = {}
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
            item = to_item(undo.get(key))
            self.steps += 1
        return item if item is not None and item[VERSION] else None
