"""Adding records to one chain."""

import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from tempfile import SpooledTemporaryFile
from typing import IO

from zraft.cluster.backup.continuous.chains import QUIET_MS
from zraft.cluster.backup.continuous.changes import (
    ChainEnded,
    ClusterReader,
    OutOfReach,
    Round,
    Tip,
)
from zraft.cluster.backup.continuous.folder import PIECE_BYTES, Content
from zraft.cluster.backup.continuous.records import encode_record
from zraft.cluster.backup.continuous.retention import Retention
from zraft.storage.files import DiskStep

SMALL_BYTES = 4 << 20  # such a record needs no room in $TMPDIR, and only one request


class ChainWriter:
    """A chain whose full backup is stored. One thread at a time uses it."""

    def __init__(self, retention: Retention, tip: Tip, *, full_only: bool) -> None:
        self.tip = self.first = tip
        self._retention = retention
        self._full_only = full_only
        self._upload: tuple[IO[bytes], Tip] | None = None  # it may or may not have arrived

    def close(self) -> None:
        """Discard the record that waits for its upload, if there is one."""
        if self._upload is not None:
            self._upload[0].close()
            self._upload = None

    def extend(self, connected: Callable[[], ClusterReader]) -> None:
        """Store what has changed. Raises ChainEnded; after a ZraftError, the chain can go on."""
        if not self._retention.destination.exists(self.first.file.path):  # rule 4
            raise ChainEnded("its full backup is gone")
        self._store()  # rule 9: after a failure, first the same name and bytes again
        if not self._full_only:
            try:
                self._read(Round(connected(), self.tip, is_listing=False))
            except OutOfReach:
                self._read(Round(connected(), self.tip, is_listing=True))
            self._store()

    def _read(self, step: Round) -> None:
        with ExitStack() as unless_needed:
            spool = unless_needed.enter_context(SpooledTemporaryFile(SMALL_BYTES))
            for piece in encode_record(step.head, step.parts()):
                with DiskStep("write a record to", Path("$TMPDIR")):
                    spool.write(piece)
                    spool.flush()
            if step.has_changes or step.tip.read_ms >= self.tip.read_ms + QUIET_MS:
                self._upload = spool, step.tip
                unless_needed.pop_all()
            else:
                self.tip = self.tip._replace(check=step.tip.check)

    def _store(self) -> None:
        if self._upload is not None:
            spool, tip = self._upload
            self._retention.put(tip.file, _content(spool))
            self.tip = tip
            self.close()


def _content(spool: IO[bytes]) -> Content:
    if spool.seek(0, os.SEEK_END) > SMALL_BYTES:
        return lambda: pieces_of(spool)
    spool.seek(0)
    return spool.read()


def pieces_of(file: IO[bytes]) -> Iterator[bytes]:
    """Yield a file without using its position, as an upload that was given up may still read."""
    offset = 0
    while piece := os.pread(file.fileno(), PIECE_BYTES, offset):
        offset += len(piece)
        yield piece
