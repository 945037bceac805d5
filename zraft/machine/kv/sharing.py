"""Lets a restored store reuse the objects of the store that it replaces.

A follower keeps its old state until the new one is complete, and most of the two is usually equal.
Keys, items and changes are immutable, so both can hold the same object. Only an equal object is
reused: the old state never affects the content of the new one, and is only read.
"""

from bisect import bisect_left
from collections.abc import Iterator

from zraft.machine.kv.history import Change, History
from zraft.machine.kv.items import Items, Stored
from zraft.machine.kv.key_order import KeyOrder
from zraft.machine.table import PARTS


class OldState:
    """Each method returns what it is given, as the old state's objects if that has equal ones."""

    def __init__(self, items: Items, order: KeyOrder, history: History | None) -> None:
        self._parts = items.parts
        self._order = order
        self._history = history
        self._keys: Iterator[bytes] = iter(())
        self._changes: Iterator[tuple[Change, int]] | None = None

    def item(self, key: bytes, stored: Stored) -> tuple[bytes, Stored]:
        """Return a key and its item. This is fastest for keys in order."""
        old = self._parts[hash(key) % PARTS].get(key)
        if old is None:
            return key, stored
        old_key = next(self._keys, b"")
        if old_key != key:  # any number of keys in between were deleted
            self._keys = self._order.range(key, b"")
            old_key = next(self._keys, b"")
        return old_key if old_key == key else key, old if old == stored else stored

    def change(self, change: Change, revision: int) -> tuple[Change, int]:
        """Return the next change of the history, and its revision."""
        if self._changes is None:
            self._changes = self._changes_from(revision)
        known = next(self._changes, None)
        if known is not None and known == (change, revision):
            return known
        key, replaced = change
        old = self._parts[hash(key) % PARTS].get(key)  # a later change may have replaced just this
        return (key, old if old == replaced else replaced), revision

    def _changes_from(self, revision: int) -> Iterator[tuple[Change, int]]:
        for block in () if self._history is None else self._history.blocks:
            for at in range(bisect_left(block.revisions, revision), len(block.keys)):
                yield (block.keys[at], block.replaced[at]), block.revisions[at]
