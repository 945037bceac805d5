"""Queues large range requests, to limit the memory and the processor time that they take.

A list is a response whose size depends on the store. Lists grow within a share of the budget, which
leaves the rest to other calls. One list at a time may leave the budget, and grow without limit.
That one never waits for memory, so lists cannot wait for each other in a circle.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING

from zraft.config import KIB, MIB

if TYPE_CHECKING:
    from zraft.etcd.rpc.limits import MemoryBudget

TINY_BYTES = 64 * KIB  # such a list is like any other call
SHORT_BYTES = 4 * MIB  # a quarter of the lists' share is kept for these
POLL_S = 0.1  # other calls and connections free memory without notice
TURNS_PER_STEP = 4  # of the loop: a small call needs several, and must not meet a step in each


class ListQueue:
    """Admits lists to a budget. Each list is named by its owner, which is its call."""

    def __init__(self, budget: MemoryBudget) -> None:
        self.waiting = 0
        """The number of lists that wait for memory."""
        self._budget = budget
        self._held_bytes: dict[object, int] = {}
        self._total_bytes = 0
        self._exceeding: object | None = None
        self._line = asyncio.Lock()  # it wakes its waiters in order
        self._released = asyncio.Event()
        self._steps = asyncio.Lock()

    def try_grow(self, owner: object, size_bytes: int) -> bool:
        """Reserve more memory until `release`, if that needs no waiting."""
        return self._grow(owner, size_bytes, may_exceed=not self.waiting)

    async def grow(self, owner: object, size_bytes: int) -> None:
        """Reserve more memory until `release`, after the lists that wait already."""
        self.waiting += 1
        try:
            async with self._line:
                while not self._grow(owner, size_bytes, may_exceed=True):
                    self._released.clear()
                    with suppress(TimeoutError):
                        async with asyncio.timeout(POLL_S):
                            await self._released.wait()
        finally:
            self.waiting -= 1

    def release(self, owner: object) -> None:
        """Return all that a list has reserved, if anything."""
        if owner in self._held_bytes:
            size_bytes = self._held_bytes.pop(owner)
            self._total_bytes -= size_bytes
            self._budget.used_bytes -= size_bytes
        elif owner is self._exceeding:
            self._exceeding = None
        else:
            return
        if self.waiting:
            self._released.set()

    async def step(self) -> None:
        """Wait before a few milliseconds of work. All lists together take one step at a time."""
        async with self._steps:
            for _ in range(TURNS_PER_STEP):
                await asyncio.sleep(0)

    def _grow(self, owner: object, size_bytes: int, *, may_exceed: bool) -> bool:
        if owner is self._exceeding:
            return True
        budget, held_bytes = self._budget, self._held_bytes.get(owner, 0) + size_bytes
        eighths = 8 if held_bytes <= TINY_BYTES else 4 if held_bytes <= SHORT_BYTES else 3
        is_in_share = self._total_bytes + size_bytes <= budget.limit_bytes * eighths // 8
        if is_in_share and budget.has_room(size_bytes):
            self._held_bytes[owner] = held_bytes
            self._total_bytes += size_bytes
            budget.used_bytes += size_bytes
            return True
        if may_exceed and self._exceeding is None and not self._is_clogged():
            self.release(owner)
            self._exceeding = owner
            return True
        return False

    def _is_clogged(self) -> bool:
        """Return whether the budget is short because of responses that were not read.

        Each list leaves its end among those. Without this check, they would pile up.
        """
        budget, part_bytes = self._budget, self._budget.limit_bytes // 8
        if budget.has_room(part_bytes):
            return False
        return sum(consumer.backlog_bytes for consumer in budget.consumers) > part_bytes
