"""Finds a snapshot's blocks in the cache.

A scan runs this for each page, and can afford only a few dozen bytecodes beside a local file. So
the slots are read into buffers that are used again, and whose parts have their views already.
"""

from collections.abc import Buffer

from isal.isal_zlib import crc32

from zraft.sqlite.store.block_map import BlockMap
from zraft.sqlite.store.layout import BLOCK_BYTES
from zraft.sqlite.store.slots import HASH, INTACT, SLOT_BYTES

RUN_SLOTS = 16  # more would push SQLite's own data out of the processor's cache
SCAN_STEPS = 4  # fewer are the schema and one path down a B-tree
MAX_STEP = 8  # blocks from one read to the next, in a scan


class Lookup:
    """One thread's view of a map, as it is in one version."""

    def __init__(self, block_map: BlockMap, version: int) -> None:
        self._hashes, self._versions = block_map.hashes, block_map.versions
        self._slots, self._version = block_map.slots, version
        self._run: list[memoryview] = []
        self._single = self._run
        self._parts: list[tuple[memoryview, memoryview, memoryview]] = []
        """Of each slot in the buffer: all of it, its item's hash, and its block."""
        self._first = self._end = self._steps = 0

    def get(self, number: int) -> Buffer | None:
        """Return a block, if the host has it. The next call may overwrite it."""
        # In this order, because a change puts the version first.
        if not (item_hash := self._hashes[number]) or self._versions[number] > self._version:
            return None
        if not self._first <= number < self._end:
            if self._slots.memory and (kept := self._slots.from_memory(number, item_hash)):
                return kept
            self._read(number)
        slot, slot_hash, block = self._parts[number - self._first]
        if slot_hash[0] == item_hash and crc32(slot) == INTACT:
            return block
        self._end = self._first
        return None if number == self._first else self.get(number)  # it may be filled by now

    def _read(self, number: int) -> None:
        # A system call costs as much as several slots, so a scan reads ahead.
        if 0 <= number - self._end < MAX_STEP:
            self._steps += self._steps < 2 * SCAN_STEPS
        elif self._steps:  # one jump, such as to an inner page, does not end a scan
            self._steps -= 1
        count = RUN_SLOTS if self._steps > SCAN_STEPS else 1
        if len(self._parts) < count:
            self._make_room(count)
        self._slots.read_into(self._run if count > 1 else self._single, number)
        self._first, self._end = number, number + count

    def _make_room(self, count: int) -> None:
        buffer = memoryview(bytearray(count * SLOT_BYTES))
        slots = [buffer[at : at + SLOT_BYTES] for at in range(0, len(buffer), SLOT_BYTES)]
        parts = [(one, one[HASH].cast("Q"), one[:BLOCK_BYTES]) for one in slots]
        self._run, self._single, self._parts = [buffer], slots[:1], parts
