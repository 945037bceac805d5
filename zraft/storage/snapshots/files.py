"""File operations for snapshots: on their directory, and on a file that is being written.

A failed operation raises a StorageError and aborts only the file that was being written. Unlike the
log, such a file holds nothing that was acknowledged.
"""

import contextlib
import os
from collections.abc import Callable, Iterator
from pathlib import Path

from zraft.storage.files import (
    PRIVATE_FILE,
    SUFFIX_TEMPORARY,
    DiskStep,
    Files,
    free_end_by_name,
    release_cache,
    sync_directory,
    sync_rename,
    write_all,
)
from zraft.storage.snapshots.format import parse_snapshot_name

SYNC_BYTES = 1 << 20  # written between two syncs


@contextlib.contextmanager
def kept_whole(path: Path) -> Iterator[None]:
    """Ask a node not to free this snapshot in pieces, so that it stays readable while open."""
    with contextlib.ExitStack() as stack:
        with contextlib.suppress(OSError):  # the reader notices if it is cut short
            _lock(stack.enter_context(path.open("rb")).fileno(), shared=True)
        yield


def _must_stay_whole(path: Path) -> bool:
    try:
        if path.is_symlink():  # its target is not ours to delete
            return True
        with path.open("r+b") as file:
            _lock(file.fileno(), shared=False)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False


def _lock(fd: int, *, shared: bool) -> None:
    import fcntl  # not at the top: the simulator also runs on Windows

    fcntl.flock(fd, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)


class SnapshotDirectory:
    """Operations on the directory `snap/`. All methods raise StorageError."""

    def __init__(self, directory: Path, files: Files) -> None:
        self.directory = directory
        self.files = files

    def names(self) -> list[str]:
        """Return the names in the directory; create it, durably, if it does not exist."""
        with DiskStep("list", self.directory):
            try:
                return self.files.listdir(self.directory)
            except FileNotFoundError:
                self.files.mkdir(self.directory)
                sync_directory(self.files, self.directory.parent)
                return []

    def snapshots(self) -> list[Path]:
        """Return the files with a snapshot's name, oldest first."""
        names = self.names()
        found = sorted((key, name) for name in names if (key := parse_snapshot_name(name)))
        return [self.directory / name for _, name in found]

    def delete_temporary(self) -> None:
        """Delete the unfinished files that a crash left."""
        for name in self.names():
            if name.endswith(SUFFIX_TEMPORARY):
                self.delete(self.directory / name)

    def delete_all_but(self, kept: Path) -> None:
        """Delete every other snapshot."""
        others = [path for path in self.snapshots() if path != kept]
        for path in others:
            self.delete(path)
        if others:
            self.sync()

    def set_aside(self, path: Path) -> Path:
        """Give a file a temporary name, to free it in pieces; a start deletes it. Does not sync."""
        aside = path.with_name(path.name + SUFFIX_TEMPORARY)
        with DiskStep("rename", path):
            self.files.rename(path, aside)
        return aside

    def free_piece(self, path: Path, locate: Callable[[Path], Path] = Path) -> bool:
        """Free space at the end of a file that was set aside; return whether there is more."""
        with DiskStep("free", path):
            if not _must_stay_whole(locate(path)) and free_end_by_name(self.files, path):
                return True
        self.delete(path)
        return False

    def delete(self, path: Path) -> None:
        """Delete a file, if it exists. Does not sync."""
        with DiskStep("delete", path), contextlib.suppress(FileNotFoundError):
            self.files.unlink(path)

    def rename(self, source: Path, target: Path) -> None:
        """Rename a file durably; if the sync fails, a rename to a new name is undone."""
        with DiskStep("rename", source):
            replaces = target.name in self.files.listdir(self.directory)
            self.files.rename(source, target)
        if replaces:  # by the same state: whichever of the two is durable will do
            self.sync()
            return
        with DiskStep("sync", self.directory):
            sync_rename(self.files, source, target)

    def sync(self) -> None:
        """Make the names durable."""
        with DiskStep("sync", self.directory):
            sync_directory(self.files, self.directory)


class GrowingFile:
    """An append-only temporary file that is synced in small pieces.

    It syncs itself before it takes more than one piece. To choose the time yourself, check
    `is_full`. So no call waits for more than one piece, and the last sync is short.
    """

    def __init__(
        self,
        directory: SnapshotDirectory,
        name: str,
        *,
        stays_cached: bool = True,
        piece_bytes: int | None = None,
    ) -> None:
        """Without `stays_cached`, each full piece leaves the page cache once it is synced."""
        self.path = directory.directory / name
        self._stays_cached = stays_cached
        self._piece_bytes = piece_bytes or SYNC_BYTES
        self.size_bytes = 0
        self._directory = directory
        self._files = directory.files
        self._synced_bytes = 0
        self._sync_failure: OSError | None = None
        with DiskStep("make", self.path):
            flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC
            self._fd: int | None = self._files.open(self.path, flags, PRIVATE_FILE)

    @property
    def is_open(self) -> bool:
        """Whether it is writable: neither published nor dropped."""
        return self._fd is not None

    @property
    def is_full(self) -> bool:
        """Whether a piece is full, so that you should sync before you write more."""
        return self.size_bytes - self._synced_bytes >= self._piece_bytes

    def append(self, data: bytes) -> None:
        """Write at the end."""
        assert self._fd is not None, "it was published or dropped"
        if self.is_full:
            self._sync(self._fd)
        with DiskStep("write", self.path):
            write_all(self._files, self._fd, data, self.size_bytes)
        self._files.start_writing(self._fd, self.size_bytes, len(data))
        self.size_bytes += len(data)

    def sync(self) -> None:
        """Make what was written so far durable."""
        assert self._fd is not None, "it was published or dropped"
        if self._synced_bytes < self.size_bytes:
            self._sync(self._fd)

    def publish(self, path: Path) -> None:
        """Sync the file, give it its final name, and close it."""
        self.sync()
        self._directory.rename(self.path, path)
        self._close()

    def drop(self) -> None:
        """Close and delete the file, unless it was published. This is idempotent."""
        if self._fd is not None:
            self._close()
            self._directory.delete(self.path)

    def _sync(self, fd: int) -> None:
        with DiskStep("sync", self.path):
            if self._sync_failure is not None:  # another attempt could falsely succeed
                raise self._sync_failure
            try:
                self._files.fdatasync(fd)
            except OSError as error:
                self._sync_failure = error
                raise
        if self.is_full and not self._stays_cached:
            release_cache(self._files, fd, self.size_bytes)
        self._synced_bytes = self.size_bytes

    def _close(self) -> None:
        if self._fd is not None:
            self._files.close(self._fd)
            self._fd = None
