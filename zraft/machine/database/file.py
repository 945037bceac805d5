"""The database as a file: when SQLite's log is moved into it, and copies of it.

SQLite appends changed pages to a second file, its WAL. Only its checkpoint changes the main file,
so that file is a consistent state in between. To defer checkpoints during a long copy would end in
one that blocks the node for seconds. So they go on, and each first saves the pages that it will
overwrite and that the copy has not reached: copy-on-write, as for a state in memory. Only a
long query defers checkpoints, within limits (`file_pins`).

https://sqlite.org/fileformat2.html#the_write_ahead_log has the format of the WAL.
"""

import os
import sys
import tempfile
import weakref
from collections.abc import Iterable, Iterator
from contextlib import ExitStack
from pathlib import Path

from zraft.faults.sqlite_files import FILE_NAME, PAGE_BYTES, frames_of, wal_of
from zraft.machine.base import Steps
from zraft.machine.database.connection import RowFactory
from zraft.machine.database.file_pins import FilePin
from zraft.machine.database.free_pages import FreePages
from zraft.machine.database.stamps import adopt_indexes
from zraft.machine.database.tables import Tables
from zraft.system.directories import is_same_file
from zraft.system.files import fdatasync, fsync

WAL_BYTES = 4 << 20  # between two checkpoints: each takes about 15 ms, and three syncs
CHUNK_BYTES = 64 * PAGE_BYTES
SYNC_CHUNKS = 8


class DatabaseFile:
    """An open database on disk. Methods raise OSError or StateFilesError."""

    def __init__(self, directory: Path, row_factory: RowFactory) -> None:
        """Open or create the file, and make what a killed process left in it durable."""
        self._path = path = directory / FILE_NAME
        self._copies: weakref.WeakSet[FrozenCopy] = weakref.WeakSet()
        with ExitStack() as opened:
            # To close any descriptor of a file ends this process's locks on it, also SQLite's.
            self._fd = os.open(path, os.O_RDONLY | os.O_CREAT, 0o600)
            opened.callback(os.close, self._fd)
            self.tables = Tables(path, row_factory)
            opened.callback(self.tables.close)
            with self.tables.as_failures():
                adopt_indexes(self.tables.sqlite, directory.name.partition(".")[0])
            self._wal_fd = os.open(wal_of(path), os.O_RDONLY)
            opened.callback(os.close, self._wal_fd)
            self.pin = FilePin(directory, self._wal_fd)
            opened.callback(self.pin.end)
            self.checkpoint()
            _sync_directory(directory)
            self.close = weakref.finalize(self, opened.pop_all().close)

    def maybe_checkpoint(self) -> None:
        """Keep the WAL short. No group may be open."""
        wal_bytes = os.fstat(self._wal_fd).st_size
        if wal_bytes < WAL_BYTES or (self.pin.is_active and self.pin.can_continue(wal_bytes)):
            return
        self.checkpoint()

    def checkpoint(self) -> None:
        """Move all commits into the main file, and sync it. No group may be open."""
        self.pin.end()
        for copy in self._copies:
            copy.save({frame.page for frame in frames_of(self._wal_fd)})
        with self.tables.as_failures():
            is_busy, _, _ = self.tables.sqlite.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()
        assert not is_busy, "there is no other connection"

    def is_in(self, directory: Path) -> bool:
        """Return whether the main file in this directory is the one that is open."""
        return is_same_file(self._fd, directory / FILE_NAME)

    def pin_file(self, directory: Path | None = None) -> Path:
        """Return the main file, which has the present state while `pin` is active.

        `directory` is where it is now, if it may have been moved.
        """
        self.checkpoint()
        self.pin.begin()
        return self._path if directory is None else directory / FILE_NAME

    def freeze(self, *, clears_free_pages: bool = True) -> Iterator[bytes]:
        """Return the present state as the chunks of a file. No group may be open."""
        self.checkpoint()
        copy = FrozenCopy(self._fd, self._path.parent)
        self._copies.add(copy)
        return copy.chunks(clears_free_pages=clears_free_pages)


class FrozenCopy:
    """Reads a file as it was when this object was created."""

    def __init__(self, fd: int, directory: Path) -> None:
        self._fd = fd
        self._size_bytes = os.fstat(fd).st_size
        self._offset = 0
        self._is_saved = bytearray(self._size_bytes // PAGE_BYTES)  # by page, from 0
        # If the directory was deleted, this copy may be the state's only way out.
        place = directory if directory.exists() else None
        self._saved = tempfile.TemporaryFile(dir=place)  # noqa: SIM115  # sparse
        weakref.finalize(self, self._saved.close)

    def save(self, pages: Iterable[int]) -> None:
        """Keep the old content of pages that are about to change."""
        for page in pages:
            offset = page * PAGE_BYTES
            if self._offset <= offset < self._size_bytes and not self._is_saved[page]:
                self._saved.seek(self._mirrored(offset))
                self._saved.write(os.pread(self._fd, PAGE_BYTES, offset))
                self._is_saved[page] = True

    def _mirrored(self, offset: int) -> int:
        """The saved pages are in reverse order, so that each chunk can cut off its own."""
        return self._size_bytes - PAGE_BYTES - offset

    def chunks(self, *, clears_free_pages: bool) -> Iterator[bytes]:
        """Yield the content. The first chunks may be empty."""
        free = FreePages(len(self._is_saved))
        if clears_free_pages:
            for _ in free.load(lambda page: bytes(self._read(page * PAGE_BYTES, PAGE_BYTES))):
                yield b""
        while (start := self._offset) < self._size_bytes:
            self._offset = end = min(start + CHUNK_BYTES, self._size_bytes)
            chunk = self._read(start, end - start)
            if any(self._is_saved[start // PAGE_BYTES : end // PAGE_BYTES]):
                self._saved.truncate(self._size_bytes - end)
            if clears_free_pages:
                free.clear(chunk, start)
                free.clear_gaps(chunk)
            yield bytes(chunk)

    def _read(self, start: int, size_bytes: int) -> bytearray:
        chunk = bytearray(os.pread(self._fd, size_bytes, start))
        if len(chunk) < size_bytes:
            raise OSError(f"{FILE_NAME} ends at byte {start + len(chunk)}")
        for at in range(start, start + size_bytes, PAGE_BYTES):
            if self._is_saved[at // PAGE_BYTES]:
                self._saved.seek(self._mirrored(at))
                chunk[at - start : at - start + PAGE_BYTES] = self._saved.read(PAGE_BYTES)
        return chunk


def write_file(
    directory: Path, chunks: Iterable[bytes], *, stays_cached: bool = False
) -> Steps[None]:
    """Replace a closed database by a copy. It syncs as it goes, so that no step takes long."""
    wal_of(directory / FILE_NAME).unlink(missing_ok=True)
    with (directory / FILE_NAME).open("wb") as file:
        for count, chunk in enumerate(chunks, 1):
            file.write(chunk)
            if count % SYNC_CHUNKS == 0:
                fdatasync(file.fileno())
                # To reuse pages of the cache is cheaper than new ones.
                if sys.platform == "linux" and not stays_cached:
                    os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            yield
        file.flush()
        fdatasync(file.fileno())


def _sync_directory(directory: Path) -> None:
    fd = os.open(directory, os.O_RDONLY)
    try:
        fsync(fd)
    finally:
        os.close(fd)
