"""Finds the bytes of an SQLite file that SQLite never reads. They can have deleted rows.

Those are the free pages, the gaps in the pages of B-trees, the ends of overflow chains, and what
follows the last page: https://www.sqlite.org/fileformat.html. The file is read once, in order, as a
backup has no other way. So a page's use is unknown when it passes, and each is noted as whatever it
could be. The list of free pages then tells which notes count.
"""

import struct
from array import array
from bisect import bisect_left
from collections.abc import Iterable, Iterator
from itertools import batched, chain, pairwise

from zraft.machine.base import run_steps
from zraft.machine.database.free_pages import MAX_PAGES, FreePages

_MAGIC = b"SQLite format 3\0"
_FILE_HEADER = struct.Struct(">16xH2xB7xI20xI44x")  # page size, reserved, pages, `auto_vacuum`
_PAGE_HEADER = struct.Struct(">BHHHB")  # kind, first free block, cells, their start, loose bytes
_KINDS = {2, 5, 10, 13}
_HAS_ROWIDS, _IS_LEAF = 1, 8  # bits of the kind
_LOCKED_OFFSET = 1 << 30

type Span = tuple[int, int]


class Damaged(Exception):
    """The file contradicts itself, so that it is unknown which bytes are in use."""


class UnusedBytes:
    """Those of one file. It takes some tens of bytes of memory for each page."""

    def __init__(self, pieces: Iterable[bytes]) -> None:
        """Read a file. What follows its end does no harm. Then call `settle`."""
        self._header, self._page_bytes = b"", 0
        self._spans: list[bytes] = []  # by page from 0, as an array: those that may not be zero
        self._following = array("I")  # by page: the next one, if it is a trunk or an overflow page
        self._trunks: dict[int, bytes] = {}
        self._links = array("I")  # a page, one that it points to, and the bytes that overflow there
        self._malformed: list[int] = []
        rest = b""
        for piece in pieces:
            rest += piece
            if not (self._page_bytes or self._read_header(rest)):
                return
            whole = len(rest) - len(rest) % self._page_bytes
            for start in range(0, whole, self._page_bytes):
                self._note(rest[start : start + self._usable])
            rest = rest[whole:]

    def _read_header(self, piece: bytes) -> bool:
        if len(piece) < _FILE_HEADER.size or not piece.startswith(_MAGIC):
            return False
        size, reserved, self._page_count, self._has_maps = _FILE_HEADER.unpack_from(piece)
        size = 65536 if size == 1 else size
        if size < 512 or size.bit_count() != 1:
            return False
        self._header, self._page_bytes = piece[: _FILE_HEADER.size], size
        self._usable: int = size - reserved
        self._least_local: int = (self._usable - 12) * 32 // 255 - 23
        return True

    def settle(self, size_bytes: int, *, spared_bytes: int = 0) -> None:
        """Decide what is unused in a file of that size. Raises Damaged.

        Within its first `spared_bytes`, only that is unused which a page itself shows to be.
        """
        if not self._page_bytes:
            raise Damaged("it has no header")
        count = self._page_count or size_bytes // self._page_bytes
        if not 0 < count <= min(size_bytes // self._page_bytes, len(self._spans), MAX_PAGES - 1):
            raise Damaged("pages are missing")
        del self._spans[count:]
        free = FreePages(count, self._page_bytes)
        if not run_steps(free.load(self._as_trunk)):
            raise Damaged("its list of free pages is wrong")
        is_free, is_linked = bytearray(count), bytearray(count)

        def end_at(page: int, used_bytes: int) -> None:
            if page * self._page_bytes >= spared_bytes:
                self._spans[page] = array("I", (used_bytes, self._usable)).tobytes()

        for page, used_bytes in free.used_bytes():
            is_free[page] = True
            end_at(page, used_bytes)
        if any(page < count and not is_free[page] for page in self._malformed):
            raise Damaged("a page is malformed")
        for owner, number, overflow_bytes in batched(self._links, 3, strict=True):
            while owner < count and not is_free[owner]:
                if not 1 < number <= count or is_free[number - 1] or is_linked[number - 1]:
                    raise Damaged(f"the page {number} has two uses, or does not exist")
                is_linked[number - 1] = True
                if overflow_bytes <= self._usable - 4:
                    if overflow_bytes:
                        end_at(number - 1, 4 + overflow_bytes)
                    break
                number = self._following[number - 1]
                overflow_bytes -= self._usable - 4
        self._trunks, self._links, self._following = {}, array("I"), array("I")

    def within(self, start: int, end: int) -> Iterator[Span]:
        """Yield the unused parts of some bytes of the file, counted from `start`."""
        size, count = self._page_bytes, len(self._spans)
        for page in range(start // size, min(-(-end // size), count)):
            shift = page * size - start
            for first, last in batched(memoryview(self._spans[page]).cast("I"), 2, strict=True):
                first, last = max(first + shift, 0), min(last + shift, end - start)
                if first < last:
                    yield first, last
        if end > count * size:
            yield max(count * size - start, 0), end - start

    def _as_trunk(self, page: int) -> bytes:
        if not page:
            return self._header
        return self._trunks.get(page) or self._following[page].to_bytes(4) + bytes(4)

    def _note(self, content: bytes) -> None:
        page, gaps = len(self._spans), []
        following, leaves = struct.unpack_from(">II", content)
        header = 0 if page else _FILE_HEADER.size
        if content[header] in _KINDS and not self._is_pointer_map(page + 1):
            try:
                gaps = self._gaps_in(content, page, header)
            except Damaged, struct.error, IndexError, OverflowError:
                self._malformed.append(page)  # which a free page may be
        elif following <= MAX_PAGES and 0 < leaves <= self._usable // 4 - 2:
            self._trunks[page] = content[: 8 + 4 * leaves]
        self._following.append(following)
        dirty = [(start, end) for start, end in gaps if content.count(0, start, end) < end - start]
        self._spans.append(array("I", chain.from_iterable(dirty)).tobytes())

    def _is_pointer_map(self, number: int) -> bool:
        if not self._has_maps or number == 1:
            return False
        first = number - (number - 2) % (self._usable // 5 + 1)
        return number == first + (first == _LOCKED_OFFSET // self._page_bytes + 1)

    def _gaps_in(self, content: bytes, page: int, header: int) -> list[Span]:
        """Return the gaps in a page of a B-tree, and note its links."""
        kind, free, count, start, loose = _PAGE_HEADER.unpack_from(content, header)
        pointers, start = header + (8 if kind & _IS_LEAF else 12), start or 65536
        cells = sorted(struct.unpack_from(f">{count}H", content, pointers))
        if not kind & _IS_LEAF:
            for at in (header + 8, *cells):
                self._links.extend((page, int.from_bytes(content[at : at + 4]), 0))
        blocks = [(pointers + 2 * count, start)]
        while free:
            if free < blocks[-1][1]:
                raise Damaged
            following, length = struct.unpack_from(">HH", content, free)
            blocks.append((free, free + max(length, 4)))
            free = following
        if not blocks[0][0] <= start <= blocks[-1][1] <= self._usable or any(
            bisect_left(cells, first) != bisect_left(cells, last) for first, last in blocks
        ):
            raise Damaged
        gaps = [blocks[0], *((first + 4, last) for first, last in blocks[1:])]  # each has a header
        if not loose:  # to read every cell is slow, and only a long one can overflow
            least = self._least_local
            cells = [cell for cell, end in pairwise([*cells, self._usable]) if end - cell > least]
        used = [(cell, max(cell + 4, self._end_of(content, page, cell, kind))) for cell in cells]
        if loose:  # gaps of up to three bytes are in no list, so only the cells' sizes tell them
            used = sorted([*used, *blocks, (self._usable, self._usable)])
            between = [(a[1], b[0]) for a, b in pairwise(used) if a[1] != b[0]]
            if sum(abs(end - start) for start, end in between) != loose:
                raise Damaged
            gaps += between
        return gaps

    def _end_of(self, content: bytes, page: int, cell: int, kind: int) -> int:
        """Return where a cell ends, and note its overflow."""
        payload, at = _varint(content, cell if kind & _IS_LEAF else cell + 4)
        most = (self._usable - 12) * 64 // 255 - 23
        if kind & _HAS_ROWIDS:
            if not kind & _IS_LEAF:
                return at  # that number was a rowid, and there is no payload
            most, at = self._usable - 35, _varint(content, at)[1]
        if payload <= most:
            return at + payload
        local = self._least_local + (payload - self._least_local) % (self._usable - 4)
        local = local if local <= most else self._least_local
        first = struct.unpack_from(">I", content, at + local)[0]
        self._links += array("I", (page, first, payload - local))
        return at + local + 4


def zeroed(content: bytes, spans: Iterable[Span]) -> bytes:
    """Return some bytes with zeros in these parts."""
    new = bytearray(content)
    for start, end in spans:
        new[start:end] = bytes(end - start)
    return new.take_bytes()


def _varint(content: bytes, start: int) -> tuple[int, int]:
    """Return a number of variable length, and where it ends."""
    if (value := content[start]) < 0x80:
        return value, start + 1
    value = 0
    for at in range(start, start + 8):
        value = value << 7 | content[at] & 0x7F
        if content[at] < 0x80:
            return value, at + 1
    return value << 8 | content[start + 8], start + 9
