"""Checks the file of an import, and reads its blocks."""

import os
import sqlite3
import stat
import struct
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import apsw

from zraft.advice import Text, quoted, suggest
from zraft.cluster.backup.reporter import Reporter
from zraft.cluster.backup.sources import is_sqlite
from zraft.cluster.backup.sqlite.source import committed_file
from zraft.errors import ForeignDataError, StorageError
from zraft.inputs.files import packing_of
from zraft.sqlite import placeholder
from zraft.sqlite.admin.failures import file_error
from zraft.sqlite.admin.local_files import OF_THE_PAGES, open_unchanging, quick_check
from zraft.sqlite.store.layout import BLOCK_BYTES, as_stored, count_blocks, is_in_wal_mode
from zraft.storage.files import DiskStep

# https://www.sqlite.org/fileformat.html#the_database_header
_HEADER = struct.Struct(">16xH6xII60xI")  # page size, change counter, pages, "version valid for"
_PAGE_SIZES = {1: 65536} | {2**power: 2**power for power in range(9, 16)}


def check_kind(path: Path) -> None:
    """Refuse what is no SQLite database, and say what it may be instead."""
    try_: Text
    with DiskStep("read", path, file_error):
        found = path.stat()
        if not stat.S_ISREG(found.st_mode):
            why = "it is a directory" if path.is_dir() else "it is a pipe or a device"
            raise StorageError(f"{path} is not a file", why=why, try_="give the database's file")
        path.open("rb").close()
    if is_sqlite(path):
        return
    if not found.st_size:
        why, try_ = "it is empty", "check the path; a new database needs no import"
    elif packing := packing_of(path):
        why, try_ = packing[0], f"{packing[1]} {quoted(path)} > app.db    unpacks it"
    elif path.name.endswith(("-wal", "-shm", "-journal")):
        why = "it only belongs to one, and is read with it"
        try_ = f"give {quoted(str(path).rpartition('-')[0])}"
    elif name := placeholder.name_in(path):
        why = f'it is the placeholder of a redirect, and the data are in the database "{name}"'
        try_ = suggest("sqlite export", name, "FILE", note="makes a real file")
    else:
        why = "it does not begin as one does; it may be a dump of SQL, or encrypted"
        try_ = f"sqlite3 app.db < {quoted(path)}    makes a database from a dump"
    raise ForeignDataError(f"{path} is not an SQLite database", why=why, try_=try_)


class Source:
    """All that is committed in a file, which must not change while this is in use."""

    def __init__(self, path: Path, scratch: Path) -> None:
        self._path = path
        try:
            self._file = committed_file(path, scratch)
        except sqlite3.OperationalError as error:
            what = f"cannot recover a copy of {path} in {scratch}"
            raise StorageError(what, why=str(error), try_="make room in $TMPDIR") from error
        except sqlite3.Error as error:
            raise self._refusal("damaged", str(error)) from error
        self._pages, self.size = self._measure()
        with DiskStep("read", path), path.open("rb") as file:  # a recovered copy has lost it
            self.is_in_wal_mode = is_in_wal_mode(file.read(_HEADER.size))

    def _measure(self) -> tuple[int, int]:
        """Return the database's pages and bytes. The file may have room to grow after them."""
        with DiskStep("read", self._path), self._file.open("rb") as file:
            header, length = file.read(_HEADER.size), os.fstat(file.fileno()).st_size
        if len(header) < _HEADER.size:
            raise self._refusal("truncated", f"it has only {length} bytes")
        page_field, counter, pages, valid_for = _HEADER.unpack(header)
        if (page_bytes := _PAGE_SIZES.get(page_field)) is None:
            raise self._refusal("damaged", f"its header has the page size {page_field}")
        if not pages or counter != valid_for:  # SQLite before 3.7 did not update the number
            pages = -(-length // page_bytes)
        size = pages * page_bytes
        if length < size:
            raise self._refusal("truncated", f"it has {length:,} of its {size:,} bytes")
        return pages, size

    def check(self, report: Reporter) -> None:
        """Refuse damaged pages. Rows that break a rule work as before, and only get a warning."""
        try:
            with closing(open_unchanging(self._file)) as db:
                findings = quick_check(db)
        except apsw.Error as error:
            raise self._refusal("damaged", str(error)) from error
        for finding in dict.fromkeys(findings):
            if finding.startswith(OF_THE_PAGES):
                raise self._refusal_of_pages(finding.splitlines()[1:])
            report.warning(f"the check of {self._path} says: {finding}")

    def blocks(self) -> Iterator[bytes]:
        """Yield the blocks as the store keeps them."""
        with DiskStep("read", self._path), self._file.open("rb") as file:
            for number in range(count_blocks(self.size)):
                wanted = min(BLOCK_BYTES, self.size - number * BLOCK_BYTES)
                block = file.read(wanted).ljust(BLOCK_BYTES, b"\0")
                if not number:  # with equal counters, SQLite believes the number of pages
                    block = as_stored(block[:28] + self._pages.to_bytes(4) + block[32:])
                yield block

    def _refusal_of_pages(self, faults: list[str]) -> ForeignDataError:
        why = "; ".join(faults[:3])
        if not all(fault.endswith("never used") for fault in faults):
            return self._refusal("damaged", why)
        return ForeignDataError(
            f"{self._path} has pages that belong to no table; nothing was imported",
            why=why,
            try_=f"sqlite3 {quoted(self._path)} \"VACUUM INTO 'new.db'\"    leaves them out",
        )

    def _refusal(self, state: str, why: str) -> ForeignDataError:
        return ForeignDataError(
            f"{self._path} is {state}; nothing was imported",
            why=why,
            try_=(
                "copy it again from its origin, with any -wal or -journal beside it",
                f"sqlite3 {quoted(self._path)} .recover | sqlite3 new.db    saves what is left",
            ),
        )
