"""Erases what the databases of `zraft.sqlite` have left of deleted rows, in the store's items.

Only values change, so every key keeps its revisions. A database that is damaged, or of an unknown
format, stays as it is, for a rescue. docs/internals/protocol.md specifies the keys. This module
reads them itself, because a backup must not need the extra `sqlite`.

Records may follow a backup, and then lay the cluster's blocks over the scrubbed ones. That is sound
because a commit puts each block that SQLite has written, also if its bytes are the same. The two
exceptions are the reasons for `Purpose.CHAIN`:

- A large commit may be under way. It then uses blocks that it has put before the backup.
- A commit leaves out an unchanged block 0, which can hold several pages.
"""

import re
import struct
import zlib
from collections.abc import Callable, Iterable, Iterator
from enum import Enum, auto
from heapq import merge
from itertools import dropwhile, groupby, takewhile
from operator import itemgetter

from zraft.cluster.backup.unused_bytes import Damaged, UnusedBytes, zeroed
from zraft.machine.kv.snapshot import Row

_ROOT, _AFTER_ROOT = b"sqlite/", b"sqlite0"
_KEY = re.compile(rb"(sqlite/[^/]+/)(?:(b|bn)/([0-9a-f]{8})|(h|t))")
_HEAD = struct.Struct(">BB24xQ")  # format, state, size
_FORMAT, _STAGING, _OVERLAY = 1, 1, 2
_BLOCK_BYTES = 4096
_ZEROS = zlib.compress(bytes(_BLOCK_BYTES))

type _Item = tuple[bytes, bytes, int, Row]
"""A database's prefix, the kind of a key, the number of its block, and the row."""


class Purpose(Enum):
    """What becomes of a backup. That decides how much is erased."""

    FINAL = auto()
    """It is kept as it is: everything."""
    CHAIN = auto()
    """Records may follow it: everything that they cannot need."""
    TEMPORARY = auto()
    """The command that writes it deletes it again: nothing."""


class Scrubber:
    """What to erase in one state of a store."""

    def __init__(self, rows: Callable[[], Iterable[Row]], purpose: Purpose) -> None:
        """Read the rows, which are in order."""
        self._databases: dict[bytes, _Database] = {}
        self.warnings: list[str] = []
        """One for each database that stays as it is."""
        if purpose is Purpose.TEMPORARY:
            return
        for prefix, items in groupby(_items(rows()), itemgetter(0)):
            try:
                self._databases[prefix] = _Database(prefix, items, rows, purpose is Purpose.FINAL)
            except Damaged as error:
                name = prefix[len(_ROOT) : -1].decode(errors="replace")
                self.warnings.append(
                    f'the database "{name}" is damaged, so the backup keeps deleted rows: {error}'
                )

    def scrubbed(self, row: Row) -> Row:
        """Return a row as a backup has it: the same object if it has nothing to erase."""
        if self._databases and (item := _item(row)) and item[0] in self._databases:
            value = self._databases[item[0]].scrubbed(*item[1:])
            if value != row[1]:
                return row[0], value, *row[2:]
        return row


class _Database:
    def __init__(
        self,
        prefix: bytes,
        items: Iterator[_Item],
        rows: Callable[[], Iterable[Row]],
        is_final: bool,
    ) -> None:
        self._staged: set[int] = set()
        others: dict[bytes, Row] = {}
        newest = 0

        def blocks() -> Iterator[tuple[int, bytes]]:
            nonlocal newest
            for _, kind, number, row in items:
                if kind in {b"h", b"t"}:
                    others[kind] = row
                    continue
                newest = max(newest, row[3])
                if kind == b"b":
                    yield number, row[1]
                else:
                    self._staged.add(number)

        # The head comes after the blocks. Nearly always, it says that those in `b/` are the file.
        self._unused = UnusedBytes(_file(rest := blocks()))
        for _ in rest:
            pass
        head = others.get(b"h")
        if head is None or len(head[1]) != _HEAD.size or head[3] < newest:
            raise Damaged("the head does not fit the blocks")
        version, self._state, self._size = _HEAD.unpack(head[1])
        if version != _FORMAT or self._state > _OVERLAY:
            raise Damaged("its head has an unknown format, perhaps of a newer zraft")
        if self._state == _OVERLAY:
            old = (one for one in _blocks(rows(), prefix, b"b") if one[0] not in self._staged)
            self._unused = UnusedBytes(_file(merge(old, _blocks(rows(), prefix, b"bn"))))
        if self._size:  # otherwise the first commit is under way
            self._unused.settle(self._size, spared_bytes=0 if is_final else _BLOCK_BYTES)
        self._last_revision = head[3]  # of the blocks to scrub
        if self._state == _STAGING and not is_final:  # the stamp is from the last commit
            self._last_revision = others[b"t"][3] if b"t" in others else 0

    def scrubbed(self, kind: bytes, number: int, row: Row) -> bytes:
        if kind in {b"h", b"t"} or row[3] > self._last_revision:
            return row[1]
        start = number * _BLOCK_BYTES
        counts = b"bn" if self._state == _OVERLAY and number in self._staged else b"b"
        if kind != counts or start >= self._size:
            return _ZEROS
        spans = [*self._unused.within(start, start + _BLOCK_BYTES)]
        if spans == [(0, _BLOCK_BYTES)]:
            return _ZEROS
        if spans and (new := zeroed(old := zlib.decompress(row[1]), spans)) != old:
            return zlib.compress(new, 1)
        return row[1]


def _item(row: Row) -> _Item | None:
    if key := _KEY.fullmatch(row[0]):
        return key[1], key[2] or key[4], int(key[3] or b"0", 16), row
    return None


def _items(rows: Iterable[Row]) -> Iterator[_Item]:
    later = dropwhile(lambda row: row[0] < _ROOT, rows)
    return filter(None, map(_item, takewhile(lambda row: row[0] < _AFTER_ROOT, later)))


def _blocks(rows: Iterable[Row], prefix: bytes, kind: bytes) -> Iterator[tuple[int, bytes]]:
    return ((item[2], item[3][1]) for item in _items(rows) if item[:2] == (prefix, kind))


def _file(blocks: Iterable[tuple[int, bytes]]) -> Iterator[bytes]:
    """Yield the blocks, up to one that is missing or damaged."""
    for expected, (number, value) in enumerate(blocks):
        try:
            block = zlib.decompress(value)
        except zlib.error:
            return
        if number != expected or len(block) != _BLOCK_BYTES:
            return
        yield block
