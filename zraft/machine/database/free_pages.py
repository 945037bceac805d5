"""Keeps deleted rows out of the copies of a database: those in free pages, and in pages' gaps.

SQLite lists its free pages in a chain of *trunk* pages. A trunk has the number of the next one, a
count, and so many numbers of other free pages: https://sqlite.org/fileformat2.html#the_freelist.
`secure_delete = ON` would clear them in the file itself, but DROP TABLE would then write as much as
the table had, and the pages that are free already would stay as they are.
"""

import struct
from collections.abc import Callable, Iterator

from zraft.faults.sqlite_files import PAGE_BYTES
from zraft.machine.base import Steps

_IN_HEADER = struct.Struct(">32xII")  # the first trunk, and how many pages are free
_TRUNK_HEAD = struct.Struct(">II")
_BTREE_HEAD = struct.Struct(">B2xHH")  # the kind of page, how many cells, and where they begin
_HEAD_BYTES = {2: 12, 5: 12, 10: 8, 13: 8}  # by kind
MAX_PAGES = 2 << 24
"""An overflow page begins with the number of a page. From here on, that may look like a kind."""


class FreePages:
    """The free pages of one state of a file."""

    def __init__(self, page_count: int, page_bytes: int = PAGE_BYTES) -> None:
        self._page_bytes = page_bytes
        self._is_free = bytearray(page_count)  # by page, from 0
        self._used_bytes: dict[int, int] = {}  # of each trunk

    def load(self, read_page: Callable[[int], bytes]) -> Steps[bool]:
        """Read the list, and return whether it is sound. Otherwise no page counts as free.

        A damaged list may name pages with rows.
        """
        is_free = bytearray(len(self._is_free))
        trunk, total = _IN_HEADER.unpack_from(read_page(0))
        while 1 < trunk <= len(is_free) and not is_free[trunk - 1]:
            content = read_page(trunk - 1)
            following, count = _TRUNK_HEAD.unpack_from(content)
            if count > (self._page_bytes - _TRUNK_HEAD.size) // 4:
                return False
            for number in (trunk, *struct.unpack_from(f">{count}I", content, _TRUNK_HEAD.size)):
                if not 1 < number <= len(is_free):
                    return False
                is_free[number - 1] = True
            self._used_bytes[trunk - 1] = _TRUNK_HEAD.size + 4 * count
            trunk = following
            yield
        if trunk or is_free.count(True) != total:
            return False
        self._is_free = is_free
        return True

    def used_bytes(self, first: int = 0, end: int | None = None) -> Iterator[tuple[int, int]]:
        """Yield each free page, and how many of its first bytes the list itself needs."""
        page = first - 1
        while (page := self._is_free.find(True, page + 1, end)) >= 0:
            yield page, self._used_bytes.get(page, 0)

    def clear(self, chunk: bytearray, offset: int) -> None:
        """Overwrite what is free in the whole pages from this offset of the file on."""
        first = offset // PAGE_BYTES
        for page, used_bytes in self.used_bytes(first, first + len(chunk) // PAGE_BYTES):
            start = (page - first) * PAGE_BYTES
            chunk[start + used_bytes : start + PAGE_BYTES] = bytes(PAGE_BYTES - used_bytes)

    def clear_gaps(self, chunk: bytearray) -> None:
        """Overwrite the gap before the cells of each b-tree page.

        When SQLite moves rows to another page, it leaves their copies there, even with
        `secure_delete`: https://sqlite.org/fileformat2.html#b_tree_pages.
        """
        if len(self._is_free) >= MAX_PAGES:
            return
        for page in range(0, len(chunk), PAGE_BYTES):
            kind, count, end = _BTREE_HEAD.unpack_from(chunk, page)
            head_bytes = _HEAD_BYTES.get(kind, PAGE_BYTES)
            start = head_bytes + 2 * count
            if not start < end <= PAGE_BYTES:
                continue
            cells = struct.unpack_from(f">{count}H", chunk, page + head_bytes)
            if min(cells, default=end) >= end:  # or the page is damaged
                chunk[page + start : page + end] = bytes(end - start)
