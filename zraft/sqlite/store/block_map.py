"""The *map* of a database in one process: the hash of each block's item, or 0 if that is unknown.

A slot counts only with exactly that hash. A revision would not do, because a cluster whose disks
were put back gives the same revisions to other bytes.

Connections read different snapshots at the same time, with one map. So the commits that it learns
of are numbered, and it notes the *version* in which each entry last changed. An entry is right for
the snapshots from that version on. Only a `Lookup` works without the cache's mutex.
"""

import os
from array import array
from collections.abc import Mapping, Sequence

from zraft.sqlite.store.layout import Head, Hint
from zraft.sqlite.store.slots import Saved, Slots

SAVE_AFTER_COMMITS = 128  # far fewer than the store keeps hints
SAVE_AFTER_SHARE = 256  # of the blocks. To save the map costs less than to fetch so many
SAVE_AFTER_BLOCKS = 32
SWEEP_AFTER_TRANSACTIONS = 2048  # so that each pays for a quarter of a slot
SWEEP_AFTER_GAP = 32  # transactions, while the file is likely to have old blocks


class BlockMap:
    """It may be ahead of the snapshots that use it."""

    def __init__(self, slots: Slots, hashes: array[int], origin: Saved) -> None:
        self.slots, self.hashes = slots, hashes
        self.versions = array("I", [0]) * len(hashes)
        self.known = origin.known
        """How many hashes are not 0."""
        self.listed: set[int] = set()
        """The parts of the file whose hashes a reader has asked for."""
        self.unswept = 0
        """After a gap, how many blocks the sweep has yet to check."""
        self.header = -1, b""
        """A version, and its block 0. Each transaction reads that, and many read nothing else."""
        self._origin, self._refused = origin, Saved()
        self._compared_at = origin.commit or -SAVE_AFTER_COMMITS
        self._learnt = 0  # hashes, since then
        self._transactions = 0
        self._turn = int.from_bytes(os.urandom(4))  # each process begins elsewhere

    def is_in_doubt(self, number: int) -> bool:
        """Return whether the host has a block, of which we know neither the hash nor a change."""
        return not (self.hashes[number] or self.versions[number]) and self.slots.is_filled(number)

    def note(self, hashes: Mapping[int, int], version: int) -> dict[int, int]:
        """Take the hashes of a snapshot's blocks. Return those that have not changed since."""
        taken = {}
        for number, item_hash in hashes.items():
            if number < len(self.hashes) and self.versions[number] <= version:
                taken[number] = item_hash
                if (old := self.hashes[number]) != item_hash:
                    self.versions[number] = version  # a free page may change without a commit
                    self.hashes[number] = item_hash
                    self.known += not old
                    self._learnt += 1
        return taken

    def follow(self, hints: Sequence[Hint], head: Head, version: int) -> None:
        """Forget and erase the blocks that the last commits up to a head have changed."""
        for entries in self.versions, self.hashes:
            entries.frombytes(bytes(entries.itemsize * max(0, head.block_count - len(entries))))
        commits = enumerate(hints, head.commit - len(hints) + 1)
        changed = {number: commit for commit, hint in commits for number in hint.blocks}
        for number, commit in changed.items():
            if number < len(self.hashes):
                self.versions[number] = version
                self.known -= bool(self.hashes[number])
                self.hashes[number] = 0
                self.slots.erase_older(number, commit)

    def sweep_turn(self) -> int:
        """Count a transaction. Return 0, or now and then the next number of a sweep."""
        self._transactions += 1
        if self._transactions % (SWEEP_AFTER_GAP if self.unswept > 0 else SWEEP_AFTER_TRANSACTIONS):
            return 0
        self._turn += 1
        return self._turn

    # The processes of a host pass the best map around, in the file.

    def is_comparison_due(self, head: Head) -> bool:
        """Return whether enough has happened since we last compared this map with the saved one."""
        return head.commit >= self._compared_at + SAVE_AFTER_COMMITS or self._learnt > self._margin

    def is_poorer_than(self, saved: Saved) -> bool:
        """Return whether a saved map is worth taking."""
        is_new = saved not in {self._origin, self._refused}
        return is_new and saved.known > self.known + min(self.known, self._margin)

    def refuse(self, saved: Saved) -> None:
        """Take note that no hints lead from a saved map to the head, so ours should replace it."""
        self._refused, self._compared_at = saved, -SAVE_AFTER_COMMITS

    def save_if_better(self, head: Head) -> None:
        """Replace the saved map if ours, which is that of `head`, is much newer or has news."""
        saved = self.slots.saved()
        if self.is_poorer_than(saved):
            return  # the next transaction takes it
        is_old = saved == self._refused or head.commit >= saved.commit + SAVE_AFTER_COMMITS
        if is_old or (self._learnt > self._margin and head.commit >= saved.commit):
            self._origin = self.slots.save(head, self.known, self.hashes)
        self._compared_at, self._learnt = head.commit, 0

    @property
    def _margin(self) -> int:
        return max(SAVE_AFTER_BLOCKS, len(self.hashes) // SAVE_AFTER_SHARE)
