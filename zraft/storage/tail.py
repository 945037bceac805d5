"""Following a log while its node appends to it, for live viewers.

Each batch is read once, because a synced byte never changes. Reading stops at damage, without
reporting it.
"""

import os
from collections import deque
from collections.abc import Iterator
from pathlib import Path

from zraft.core.model import Entries
from zraft.storage.batch import Batch, BatchType, make_seed, read_batches, read_header
from zraft.storage.files import OS_FILES, Files, read_exactly
from zraft.storage.segment import (
    parse_segment_name,
    read_segment_header,
    segment_name,
    unpack_records,
)

READ_BYTES = 256 << 10


class LogTail:
    """An incremental reader that starts with the last two segments of a log."""

    def __init__(self, directory: Path, files: Files = OS_FILES) -> None:
        self._directory = directory
        self._files = files
        self._number = 0  # of the current segment; 0 before the first read
        self._offset = 0  # where its next batch goes
        self._seed = 0

    def read_new(self, most: int) -> list[Entries]:
        """Return the entries of the last `most` batches since the last call, in their order.

        Raises:
            OSError: the segment is gone, as its entries are in a snapshot, or cannot be read. The
                next call starts over.
            CorruptLogError, ForeignDataError: its header is damaged, or a newer version's.
            ValueError, TypeError: this version did not write what a batch contains.
        """
        batches: deque[Batch] = deque(maxlen=most)
        try:
            self._number = self._number or self._last_but_one()
            while self._read_segment(batches):
                self._number, self._offset = self._number + 1, 0
        except OSError:
            self._number, self._offset = 0, 0
            raise
        records = (record for batch in batches for record in unpack_records(batch.body))
        return [record.entries for record in records if record.entries is not None]

    def _last_but_one(self) -> int:
        names = self._files.listdir(self._directory)
        newest = max((parse_segment_name(name) or 0 for name in names), default=0)
        return newest - 1 if segment_name(newest - 1) in names else newest

    def _read_segment(self, batches: deque[Batch]) -> bool:
        """Add its new batches; return whether there is a next segment."""
        path = self._directory / segment_name(self._number)
        fd = self._files.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            if not self._offset:
                data = read_exactly(self._files, fd, READ_BYTES, 0)
                first, header = read_segment_header(path, data)
                identity = header.identity
                self._seed = make_seed(identity.cluster_id, identity.member_id, header.number)
                self._offset = first.end_offset
            for batch in self._new_batches(fd):
                if batch.header.type is BatchType.SEAL:
                    return True
                batches.append(batch)
            return False
        finally:
            self._files.close(fd)

    def _new_batches(self, fd: int) -> Iterator[Batch]:
        count = READ_BYTES
        while True:
            data = read_exactly(self._files, fd, count, self._offset)
            end = 0
            for batch in read_batches(data, 0, self._seed):
                yield batch
                end = batch.end_offset
            self._offset += end
            if not end:
                header = read_header(data, 0, self._seed)
                if header is None or header.size_bytes <= count:
                    return
                count = header.size_bytes
