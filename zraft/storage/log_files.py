"""The file operations of the write-ahead log, one system call per method.

The system may crash between any two of them, and tests stop it at each. The first failure raises a
StorageError that says what to do, and every later operation fails too, because a retry could
falsely report success.
"""

import contextlib
import os
from pathlib import Path

from zraft.errors import ForeignDataError, StorageError
from zraft.faults.files import InjectedError
from zraft.storage.base import ASK_DOCTOR
from zraft.storage.files import (
    PRIVATE_FILE,
    DiskStep,
    Files,
    free_end,
    io_error,
    release_cache,
    sync_directory,
    sync_rename,
    write_all,
)
from zraft.storage.segment import parse_segment_name, segment_name

SLICE_BYTES = 256 << 10
NEXT_NAME = "next.tmp"
_ZEROS = bytes(SLICE_BYTES)
_CREATE = os.O_WRONLY | os.O_CREAT | os.O_EXCL


class WalFiles:
    """The log's operations on the files in its directory. All methods raise StorageError."""

    def __init__(self, directory: Path, files: Files) -> None:
        self.directory = directory
        self.next_path = directory / NEXT_NAME
        self._files = files
        self._failure = ""

    def check_alive(self) -> None:
        """Refuse to continue after a failure or after `end`."""
        if self._failure:
            raise StorageError(
                "the log takes no more writes",
                why=f"an earlier step failed ({self._failure}), and a retry could falsely succeed",
                try_="stop this node; start it again when the disk works",
            )

    def end(self, why: str = "it was closed") -> None:
        """Refuse every step from now on."""
        self._failure = self._failure or why

    def _fail(self, action: str, path: Path, error: OSError) -> StorageError:
        found = io_error(action, path, error)
        self._failure = f"cannot {action} {path.name}: {found.why}"
        if not isinstance(error, InjectedError):  # a heal starts the node by itself
            found.advice = (line + ", then start the node again" for line in found.advice)
        return found

    def _step(self, action: str, path: Path) -> DiskStep:
        return DiskStep(action, path, self._fail)

    # ------------------------------------------------------------------------------------- reading

    def list_segments(self) -> list[Path]:
        """Return the segments in order; there is at least one.

        Raises:
            ForeignDataError: there is none.
        """
        with self._step("list", self.directory):
            try:
                names = self._files.listdir(self.directory)
            except FileNotFoundError as error:
                raise self._wiped("does not exist") from error
        numbers = sorted(n for n in map(parse_segment_name, names) if n is not None)
        if not numbers:
            raise self._wiped("holds no segment")
        return [self.directory / segment_name(number) for number in numbers]

    def _wiped(self, what: str) -> ForeignDataError:
        return ForeignDataError(
            f"{self.directory} {what}",
            why="a member without its log has lost its votes, and must not vote again",
            try_=("put its data directory back", ASK_DOCTOR),
        )

    def read(self, path: Path) -> bytes:
        """Return a segment's bytes."""
        with self._step("read", path):
            return self._files.read(path)

    # ------------------------------------------------------------------------------------- writing

    def make_directory(self) -> None:
        """Create the log's directory."""
        with self._step("make", self.directory):
            self._files.mkdir(self.directory)

    def renew_next(self, size_bytes: int) -> int | None:
        """Create the next segment's file anew, filled with zeros, and its directory if necessary.

        Return None if the disk refuses that. The log may go on, because nothing of it was written.
        """
        fd = None
        try:
            with contextlib.suppress(FileExistsError):
                self._files.mkdir(self.directory)
            with contextlib.suppress(FileNotFoundError):
                self._files.unlink(self.next_path)
            fd = self._files.open(self.next_path, _CREATE, PRIVATE_FILE)
            write_all(self._files, fd, bytes(size_bytes), 0)
            self._files.fdatasync(fd)
        except OSError:
            if fd is not None:
                self._files.close(fd)
                self.delete(self.next_path)
            return None
        with self._step("sync", self.directory.parent):
            sync_directory(self._files, self.directory.parent)
        return fd

    def size(self, fd: int, path: Path) -> int:
        """Return how many bytes an open file has."""
        try:
            return self._files.size(fd)
        except OSError as error:
            raise self._fail("measure", path, error) from error

    def open_segment(self, path: Path) -> int:
        """Open a segment for writing."""
        with self._step("open", path):
            return self._files.open(path, os.O_WRONLY)

    def make_next(self) -> int:
        """Create the file that will become the next segment."""
        with self._step("make", self.next_path):
            return self._files.open(self.next_path, _CREATE, PRIVATE_FILE)

    def write(self, fd: int, path: Path, data: bytes | bytearray, offset: int) -> None:
        """Write all of `data`. Does not sync."""
        try:  # every batch comes here, and `try` costs nothing, unlike `with`
            write_all(self._files, fd, data, offset)
        except OSError as error:
            raise self._fail("write", path, error) from error

    def zero(self, fd: int, path: Path, start_offset: int, end_offset: int) -> None:
        """Write zeros and start their writeback. Does not sync."""
        for offset in range(start_offset, end_offset, SLICE_BYTES):
            count = min(SLICE_BYTES, end_offset - offset)
            self.write(fd, path, _ZEROS[:count], offset)
            self._files.start_writing(fd, offset, count)

    def sync_file(self, fd: int, path: Path) -> None:
        """Make what was written durable."""
        try:
            self._files.fdatasync(fd)
        except OSError as error:
            raise self._fail("sync", path, error) from error

    def release(self, fd: int, synced_bytes: int) -> None:
        """Let the synced start of a segment leave the page cache."""
        release_cache(self._files, fd, synced_bytes)

    def rename_next(self, path: Path) -> None:
        """Rename the next segment to its final name, once its first batch is synced."""
        with self._step("rename", path):
            self._files.rename(self.next_path, path)

    def sync_names(self) -> None:
        """Make the names in the directory durable."""
        with self._step("sync", self.directory):
            sync_directory(self._files, self.directory)

    def sync_new_name(self, path: Path) -> None:
        """Make `rename_next` durable; if that fails, undo the rename."""
        with self._step("sync", self.directory):
            sync_rename(self._files, self.next_path, path)

    def delete(self, path: Path) -> None:
        """Delete a file, if it exists."""
        with self._step("delete", path), contextlib.suppress(FileNotFoundError):
            self._files.unlink(path)

    def delete_name(self, path: Path) -> int | None:
        """Unlink a file; return a descriptor that keeps its space.

        Return None if the file is missing, a dangling symlink, or read-only.
        """
        with self._step("open", path):
            try:
                fd = self._files.open(path, os.O_WRONLY)
            except FileNotFoundError, PermissionError:  # its name must go all the same
                fd = None
        try:
            self.delete(path)
        except StorageError:
            if fd is not None:
                self._files.close(fd)
            raise
        return fd

    def free_piece(self, fd: int) -> bool:
        """Free space at the end of a deleted file; return False when nothing is left."""
        with self._step("free", self.directory):
            return free_end(self._files, fd, own_links=0)

    def close_file(self, fd: int) -> None:
        """Close a descriptor."""
        self._files.close(fd)
