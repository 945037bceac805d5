"""Erases what a file has left of deleted rows: its free pages, and the gaps in the others.

`VACUUM` would need the application's collations and functions, and can change rowids.
https://www.sqlite.org/fileformat.html describes the pages.
"""

import struct
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import BinaryIO

import apsw

from zraft.sqlite.admin.local_files import OF_THE_PAGES, open_unchanging, quick_check

_FILE_HEADER_BYTES = 100
_PAGE_HEADER = struct.Struct(">BHHHB")  # kind, first free block, cells, their start, loose bytes
_HAS_ROWIDS, _IS_LEAF = 1, 8  # bits of the kind


def scrub(path: Path) -> str | None:
    """Zero the unused bytes. A damaged file stays as it is, for a rescue: return what is wrong."""
    try:
        with closing(open_unchanging(path)) as db, path.open("r+b") as file:
            for finding in quick_check(db):
                if finding.startswith(OF_THE_PAGES):
                    return finding.splitlines()[1]
            pages = _Pages(file, db.pragma("page_size"))
            # With `temp`, because a table of the program may have that name.
            used = db.execute("SELECT pageno, pagetype, unused FROM temp.dbstat('main')")
            for number, kind, unused in used:
                if kind == "overflow":
                    pages.keep(number, [(0, pages.usable - unused)])
                elif kind != "corrupted":
                    pages.keep_cells(number)
            pages.clear_free_pages()
    except (apsw.CorruptError, apsw.NotADBError) as error:
        return str(error)
    return None


class _Pages:
    def __init__(self, file: BinaryIO, size: int) -> None:
        self._file, self._size = file, size
        reserved, self._first_trunk = struct.unpack_from(">20xB11xI", file.read(36))
        self.usable: int = size - reserved

    def _read(self, number: int) -> bytes:
        self._file.seek((number - 1) * self._size)
        return self._file.read(self.usable)

    def keep(self, number: int, spans: list[tuple[int, int]]) -> None:
        """Zero a page, except from the start to the end of each span."""
        old, new = self._read(number), bytearray(self.usable)
        for start, end in spans:
            new[start:end] = old[start:end]
        if new != old:
            self._file.seek((number - 1) * self._size)
            self._file.write(new)

    def clear_free_pages(self) -> None:
        """Zero the free pages, except for the lists of them, which are in the trunk pages."""
        trunk = self._first_trunk
        while trunk:
            page = self._read(trunk)
            following, count = struct.unpack_from(">II", page)
            for leaf in struct.unpack_from(f">{count}I", page, 8):
                self.keep(leaf, [])
            self.keep(trunk, [(0, 8 + 4 * count)])
            trunk = following

    def keep_cells(self, number: int) -> None:
        """Zero the gaps in a page of a B-tree."""
        self.keep(number, list(self._used_spans(number)))

    def _used_spans(self, number: int) -> Iterator[tuple[int, int]]:
        page, header = self._read(number), _FILE_HEADER_BYTES if number == 1 else 0
        kind, free, count, start, loose = _PAGE_HEADER.unpack_from(page, header)
        pointers, start = header + (8 if kind & _IS_LEAF else 12), start or 65536
        yield 0, pointers + 2 * count
        while free:
            following, length = struct.unpack_from(">HH", page, free)
            yield free if loose else start, free + 4  # a free block's own header stays
            start, free = free + length, following
        if loose:  # gaps of up to three bytes are in no list, so only the cells' sizes tell them
            for cell in struct.unpack_from(f">{count}H", page, pointers):
                yield cell, max(cell + 4, self._end_of_cell(page, cell, kind))
        else:
            yield start, self.usable

    def _end_of_cell(self, page: bytes, cell: int, kind: int) -> int:
        payload, at = _varint(page, cell if kind & _IS_LEAF else cell + 4)
        most = (self.usable - 12) * 64 // 255 - 23
        if kind & _HAS_ROWIDS:
            if not kind & _IS_LEAF:
                return at  # that number was a rowid, and there is no payload
            most, at = self.usable - 35, _varint(page, at)[1]
        if payload <= most:
            return at + payload
        least = (self.usable - 12) * 32 // 255 - 23
        local = least + (payload - least) % (self.usable - 4)
        return at + (local if local <= most else least) + 4  # and the first overflow page


def _varint(page: bytes, start: int) -> tuple[int, int]:
    """Return a number of variable length, and where it ends."""
    value = 0
    for at in range(start, start + 8):
        value = value << 7 | page[at] & 0x7F
        if page[at] < 0x80:
            return value, at + 1
    return value << 8 | page[start + 8], start + 9
