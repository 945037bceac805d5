"""An index that finds the overdue job with the highest priority.

Due jobs are stored in the order of their times, but go by priority and age. If more are due than a
search reads, a client reads all their keys once. For each block of them it remembers the best
priority and age, as a database's zone map does. A search then reads only a block that promises a
better job than it has found.

A block whose jobs are gone is corrected when it is read. One that gains a job, by a put with a
time in the past or by a failed attempt, is corrected when the whole index is built again.

Threads share the index without a lock, so `_blocks` is replaced as a whole.
"""

from typing import NamedTuple

from zraft import clock
from zraft.client.recipes.job_keys import DELAYED, TIMED, standing_of

BLOCK_JOBS = 32
MIN_LIFETIME_MS = 1_000
LIFETIME_FACTOR = 30  # times as long as building took, so that stays a small share of the time


class Block(NamedTuple):
    """A range of slots, the `standing_of` its best job (None: it has none), and its size."""

    start: bytes
    end: bytes
    best: tuple[bytes, bytes] | None
    jobs: int


class DueIndex:
    """The blocks of a queue's due jobs, in the order of their slots."""

    def __init__(self) -> None:
        self._blocks: tuple[Block, ...] = ()
        self._expires_ms = 0

    def unread_from(self, now_ms: int) -> bytes:
        """Return the first slot to read for `extend`."""
        blocks = self._blocks
        return blocks[-1].end if blocks and now_ms < self._expires_ms else TIMED

    def extend(
        self, start: bytes, end: bytes, slots: list[tuple[bytes, int]], began_ms: int
    ) -> None:
        """Add a range's slots and the revisions that created them, as read since `began_ms`."""
        blocks = [block for block in self._blocks if block.end <= start]
        if not blocks or blocks[-1].end != start:
            blocks.append(Block(start, end, None, 0))
        for slot, created in slots:
            if blocks[-1].jobs >= BLOCK_JOBS:
                blocks[-1] = blocks[-1]._replace(end=slot)
                blocks.append(Block(slot, end, None, 0))
            first, _, best, jobs = blocks[-1]
            standing = standing_of(slot, created)
            blocks[-1] = Block(first, end, min(best or standing, standing), jobs + 1)
        self._blocks = (*blocks[:-1], blocks[-1]._replace(end=end))
        if start == TIMED:
            now_ms = clock.now_ms()
            self._expires_ms = now_ms + max(MIN_LIFETIME_MS, LIFETIME_FACTOR * (now_ms - began_ms))

    def better_than(self, slot: bytes | None, end: bytes, *, by_age: bool) -> Block | None:
        """Return the first of the most urgent blocks before `end` with a better job than this."""
        bar = (b"\xff", b"") if slot is None else standing_of(slot)
        if not by_age or (slot or b"") >= DELAYED:
            bar = bar[0], b""  # among due jobs, the time counts and not the age
        better = (
            (block.best[0], block)
            for block in self._blocks
            if block.best is not None and block.best < bar and block.end <= end
        )
        return min(better, default=(b"", None))[1]

    def correct(self, block: Block, visible: list[tuple[bytes, bytes]]) -> None:
        """Record the standings of the jobs that a worker could take from a block."""
        corrected = block._replace(best=min(visible, default=None))
        self._blocks = tuple(corrected if one == block else one for one in self._blocks)
