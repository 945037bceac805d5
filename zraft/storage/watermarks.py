"""The file `watermarks`: how far this member knows the other members to have got.

It changes several times a second, so it is overwritten in place and rarely synced. It has two
slots, each a page of its own. Writes go to one of them until the next sync, and then to the other.
So a power cut can tear only the slot in use, and the other one holds what the last sync covered.

    slot    a section of marks · a section of term starts, which 0.6.0 neither reads nor writes
    section crc32 of the rest · format · number of records · serial · records
    mark    member · term · index · term of that entry, 8 bytes each, little-endian
    start   index · term · leader, the same

The member's own watermark is its commit point (`zraft.node.server.members.commit_point`). 0.6.0
keeps it unchanged.

Every watermark that was ever written stays true. So a missing, damaged or older file is no reason
to refuse the directory: the node knows less until the others have told it again.
"""

import os
import struct
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple
from zlib import crc32

from zraft.core.messages import TermStart, Watermark
from zraft.storage.files import OS_FILES, DiskStep, Files, sync_directory, write_all

WATERMARK_FILE = "watermarks"
FORMAT = 1
SLOT_BYTES = 4096

_CRC = struct.Struct("<I")
_HEAD = struct.Struct("<HHQ")
_MARK = struct.Struct("<4Q")
_START = struct.Struct("<3Q")


class _Section(NamedTuple):
    serial: int
    records: list[tuple[int, ...]]
    end: int  # its offset in the file


_NO_SECTION = _Section(-1, [], 0)


class WatermarkFile:
    """Reads and writes the file in a member's directory. Call `load` first."""

    def __init__(self, directory: Path, *, files: Files = OS_FILES) -> None:
        self.path = directory / WATERMARK_FILE
        self.term_starts: list[TermStart] = []
        """Those that `load` has found."""
        self._files = files
        self._serial = 0  # of the slot in use, which is slot `serial % 2`
        self._is_durable = False  # the file's name and the other slot are durable

    def load(self) -> list[Watermark]:
        """Return the marks of the newest intact slot. Changes nothing.

        Raises:
            StorageError: an I/O error.
        """
        with DiskStep("read", self.path):
            try:
                data = self._files.read(self.path)
            except FileNotFoundError:
                return []
        slots = [one for at in (0, SLOT_BYTES) if (one := _decode(data, at, _MARK)) is not None]
        marks = max(slots, default=_NO_SECTION)
        sections = (_decode(data, one.end, _START) for one in slots)
        starts = max(filter(None, sections), default=_NO_SECTION)
        self._serial = marks.serial + 1
        self.term_starts = [TermStart(*fields) for fields in starts.records]
        return [Watermark(*fields) for fields in marks.records]

    def save(
        self, marks: Sequence[Watermark], term_starts: Sequence[TermStart] = (), *, sync: bool
    ) -> None:
        """Write the marks. They survive the process; with `sync`, also a power cut.

        Raises:
            StorageError: an I/O error. What the last sync covered is still there.
        """
        files = self._files
        slot = _encode(self._serial, marks, _MARK) + _encode(self._serial, term_starts, _START)
        assert len(slot) <= SLOT_BYTES, (len(marks), len(term_starts))
        with DiskStep("write", self.path):
            fd = files.open(self.path, os.O_WRONLY | os.O_CREAT)
            try:
                if not self._is_durable:  # the last process may have been killed before a sync
                    files.fdatasync(fd)
                    sync_directory(files, self.path.parent)
                    self._is_durable = True
                write_all(files, fd, slot, self._serial % 2 * SLOT_BYTES)
                if sync:
                    files.fdatasync(fd)
                    self._serial += 1
            finally:
                files.close(fd)


def _encode(serial: int, records: Sequence[tuple[int, ...]], record: struct.Struct) -> bytes:
    body = _HEAD.pack(FORMAT, len(records), serial) + b"".join(record.pack(*one) for one in records)
    return _CRC.pack(crc32(body)) + body


def _decode(data: bytes, at: int, record: struct.Struct) -> _Section | None:
    """Return the section at an offset; None if it is missing, torn, or of another format."""
    start = at + _CRC.size + _HEAD.size
    if len(data) < start:
        return None
    found, count, serial = _HEAD.unpack_from(data, at + _CRC.size)
    end = start + count * record.size
    if found != FORMAT or _CRC.unpack_from(data, at)[0] != crc32(data[at + _CRC.size : end]):
        return None
    return _Section(serial, [*record.iter_unpack(data[start:end])], end)
