"""The end mark: a small file beside the log that says how far the log has certainly got.

A log cannot show that it has lost its end, because what is left is a valid, older log. So the mark
names a batch that was synced, and a start refuses a log without that batch. The term and the vote
are in batches too.

The mark is only a lower bound. It is written *after* the sync that it describes, and a synced batch
never changes. So it stays true however late it reaches the disk, and no write has to wait for it.

The file has two slots, and the newer valid one counts. Updates overwrite one slot in place until it
is synced, and then the other. So a crash leaves a valid slot, unless it tears a page that they
share. They do in format 1, the only one that 0.6.0 reads. In format 2 each has its own.

`boot.json` and the mark vouch for each other: see `storage.directory`.
"""

import os
import zlib
from pathlib import Path
from typing import NamedTuple

import msgspec

from zraft.advice import suggest
from zraft.core.model import EntryId
from zraft.errors import CorruptLogError, ForeignDataError
from zraft.storage.base import ASK_DOCTOR, Identity
from zraft.storage.files import OS_FILES, DiskStep, Files, replace_file, write_all
from zraft.storage.sectors import SECTOR_BYTES
from zraft.storage.segment import Segment, segment_name

FORMAT = 2
MARK_FILE = "mark"
_SLOTS = 2
_SLOT_BYTES = {1: SECTOR_BYTES, 2: 4096}  # by format


class LogEnd(NamedTuple):
    """The last synced batch of a log, and the state after it."""

    segment: int
    offset: int  # where the batch ends
    batch: int
    crc: int  # of its header, which covers all batches before it
    last_index: int
    term: int
    batch_format: int = 1  # the newest that may be written: a start knows no level yet


class EndMark(msgspec.Struct, frozen=True, kw_only=True):
    """The content of one slot."""

    format: int = 1
    member_id: str
    incarnation: int
    end: LogEnd
    snapshot: EntryId  # the newest one, to name it if it is missing; (0, 0): none


class _Format(msgspec.Struct, frozen=True):
    format: int


def lost_data(what: str, directory: Path, path: Path, why: str, offset: int = 0) -> CorruptLogError:
    """Return the error for a file in a member's directory that is missing, shortened or older."""
    rescue = suggest("doctor", directory.parent, new_cluster="NAME", accept_loss=True, cluster="")
    try_ = (
        "if the directory was copied, copy all of it again while the node is stopped",
        ASK_DOCTOR,
        "if no majority is left: " + rescue,
    )
    return CorruptLogError(what, path=str(path), offset=offset, why=why, try_=try_)


def check_segment(end: LogEnd, segment: Segment, *, is_last: bool) -> None:
    """Refuse a segment that shows that the log does not reach `end`.

    If the log starts after that segment, it went further and was compacted.

    Raises:
        CorruptLogError: the log has lost its end.
    """
    path, number = segment.path, segment.header.number
    directory = path.parent.parent
    had = f"this member had synced its log up to index {end.last_index} in term {end.term}"
    if is_last and number < end.segment:
        missing = path.with_name(segment_name(number + 1))
        why = f"{had}, in {segment_name(end.segment)}"
        raise lost_data("a missing segment", directory, missing, why)
    if number != end.segment:
        return
    if segment.end_offset < end.offset:
        why = f"{had}, which took {end.offset} bytes of this file"
        raise lost_data("a shortened or older segment", directory, path, why, segment.end_offset)
    batches = (segment.first, *segment.batches)
    if not any(one.end_offset == end.offset and one.header.crc == end.crc for one in batches):
        why = f"{had}, with other content"
        raise lost_data("a segment of another history", directory, path, why)


def read_end_mark(directory: Path, *, files: Files = OS_FILES) -> EndMark | None:
    """Return the mark in a member's directory, or None if there is none. Changes nothing.

    Raises:
        CorruptLogError: it is damaged or shortened.
        ForeignDataError: a newer version wrote it.
        StorageError: an I/O error.
    """
    path = directory / MARK_FILE
    with DiskStep("read", path):
        try:
            data = files.read(path)
        except FileNotFoundError:
            return None
    sectors = [data[at : at + SECTOR_BYTES] for at in range(0, len(data), SECTOR_BYTES)]
    marks = [mark for sector in sectors if (mark := _decode(path, sector)) is not None]
    if not marks or len(data) != _SLOTS * _SLOT_BYTES.get(marks[0].format, 0):
        why = "without it, nothing shows that the log is complete"
        raise lost_data("a damaged or shortened mark", directory, path, why)
    return max(marks, key=lambda mark: (mark.end.batch, mark.snapshot, mark.end.batch_format))


def check_owner(mark: EndMark, directory: Path, identity: Identity) -> None:
    """Raise CorruptLogError if the mark is another member's."""
    if mark.member_id != f"{identity.member_id:016x}":
        why = f"it belongs to member {mark.member_id}, and this is {identity.member_id:016x}"
        raise lost_data("the mark of another member", directory, directory / MARK_FILE, why)


def _encode(mark: EndMark) -> bytes:
    text = msgspec.json.encode(mark)
    return (b"%08x %b" % (zlib.crc32(text), text)).ljust(_SLOT_BYTES[mark.format] - 1) + b"\n"


def _decode(path: Path, slot: bytes) -> EndMark | None:
    crc, _, text = slot.rstrip().partition(b" ")
    if crc != b"%08x" % zlib.crc32(text):
        return None
    try:
        found = msgspec.json.decode(text, type=_Format).format  # first: other fields may differ
        if found <= FORMAT:
            return msgspec.json.decode(text, type=EndMark)
    except msgspec.DecodeError:
        return None
    raise ForeignDataError(
        f"{path} has format {found}",
        why=f"this version of zraft reads formats up to {FORMAT}",
        try_="start it with the version of zraft that wrote it",
    )


class EndMarkFile:
    """The mark of a running member. Its single owner must hold the member's lock.

    All methods raise StorageError. You may go on after a failed `write` or `sync`: the mark holds
    nothing that was acknowledged, and the next `write` repeats the whole slot.
    """

    def __init__(
        self, directory: Path, identity: Identity, incarnation: int, *, files: Files = OS_FILES
    ) -> None:
        self.snapshot = EntryId(0, 0)
        """The newest snapshot: according to `load`, and then to the owner."""
        self._path = directory / MARK_FILE
        self._identity = identity
        self._incarnation = incarnation
        self._files = files
        self._fd: int | None = None
        self._format = 1
        self._slot = 0  # the other one is durable
        self._written: tuple[LogEnd, EntryId] | None = None
        self._is_synced = True

    def load(self) -> LogEnd | None:
        """Return how far the log must reach, if there is a mark. Raises like `read_end_mark`."""
        mark = read_end_mark(self._path.parent, files=self._files)
        if mark is None:
            return None
        check_owner(mark, self._path.parent, self._identity)
        self.snapshot, self._format = mark.snapshot, mark.format
        return mark.end

    def replace(self, end: LogEnd) -> None:
        """Durably make the file anew. What an earlier process left may not be on the disk."""
        self.close()
        with DiskStep("write", self._path):
            replace_file(self._files, self._path, self._encode(end) * _SLOTS)
            self._fd = self._files.open(self._path, os.O_WRONLY)
        self._written, self._is_synced = (end, self.snapshot), True

    def allow_format_2(self) -> None:
        """Give each slot its own page from the next `write` on, also after a restart."""
        if self._format < 2:
            self.close()  # so `write` makes the file anew, until that succeeds
            self._format, self._written = 2, None

    def write(self, end: LogEnd) -> None:
        """Record that the log is durable up to `end`, unless that is recorded. Does not sync."""
        if self._fd is None:
            self.replace(end)
        if self._written == (end, self.snapshot):
            return
        assert self._fd is not None
        slot = self._encode(end)
        self._written, self._is_synced = None, False
        with DiskStep("write", self._path):
            write_all(self._files, self._fd, slot, self._slot * len(slot))
        self._written = end, self.snapshot

    def sync(self) -> None:
        """Make the last `write`, which must have succeeded, durable."""
        assert self._fd is not None, "replace first"
        assert self._written is not None, "write first"
        if self._is_synced:
            return
        written, self._written = self._written, None  # a failed sync drops the page
        with DiskStep("sync", self._path):
            self._files.fdatasync(self._fd)
        self._written, self._is_synced = written, True
        self._slot = (self._slot + 1) % _SLOTS

    def close(self) -> None:
        """Close the file; this makes nothing durable."""
        if self._fd is not None:
            self._files.close(self._fd)
            self._fd = None

    def _encode(self, end: LogEnd) -> bytes:
        member_id = f"{self._identity.member_id:016x}"
        return _encode(
            EndMark(
                format=self._format,
                member_id=member_id,
                incarnation=self._incarnation,
                end=end,
                snapshot=self.snapshot,
            )
        )
