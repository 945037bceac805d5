"""What the storage layer uses of files: `zraft.system.filesystem`, its errors, and more helpers.

Nothing here retries either: every OSError goes up to the caller, which stops.
"""

import contextlib
import errno
import mmap
import os
from collections.abc import Callable
from pathlib import Path

from zraft.advice import Text, suggest
from zraft.errors import StorageError
from zraft.faults.files import InjectedError
from zraft.system.filesystem import OS_FILES as OS_FILES
from zraft.system.filesystem import PRIVATE_DIRECTORY as PRIVATE_DIRECTORY
from zraft.system.filesystem import PRIVATE_FILE as PRIVATE_FILE
from zraft.system.filesystem import SUFFIX_TEMPORARY as SUFFIX_TEMPORARY
from zraft.system.filesystem import Files as Files
from zraft.system.filesystem import OsFiles as OsFiles
from zraft.system.filesystem import replacing
from zraft.system.filesystem import sync_directory as sync_directory
from zraft.system.filesystem import write_all as write_all

PAGE_BYTES = mmap.PAGESIZE
FREE_BYTES = 4 << 20  # per call: 2 ms. Deleting 125 MB in one call took 40 to 65 ms


WHAT_TO_TRY = {
    errno.ENOENT: "check the path",
    errno.ENOSPC: "free some space on this disk",
    errno.EDQUOT: "raise the quota",
    errno.EACCES: "check who owns the data directory",
    errno.EROFS: "mount the file system writable",
}


def io_error(action: str, path: Path, error: OSError) -> StorageError:
    """Return the StorageError for a failed file operation."""
    try_: Text = WHAT_TO_TRY.get(error.errno or 0, "check the disk")
    if isinstance(error, InjectedError):
        try_ = suggest("fault heal", error.fault_id)
    return StorageError(f"cannot {action} {path}", why=error.strerror or str(error), try_=try_)


class DiskStep:
    """Turns an OSError in its block into a StorageError: `with DiskStep("read", path):`."""

    __slots__ = ("_action", "_path", "_refused")

    def __init__(
        self,
        action: str,
        path: Path,
        refused: Callable[[str, Path, OSError], StorageError] = io_error,
    ) -> None:
        self._action = action
        self._path = path
        self._refused = refused

    def __enter__(self) -> None:
        return

    def __exit__(self, _kind: object, error: object, _traceback: object) -> None:
        if isinstance(error, OSError):
            raise self._refused(self._action, self._path, error) from error


def is_gone(path: Path) -> bool:
    """Return whether the real file system certainly has no such file."""
    try:
        os.stat(path)
    except OSError as error:
        return isinstance(error, FileNotFoundError)
    return False


def read_exactly(files: Files, fd: int, count: int, offset: int) -> bytes:
    """Return `count` bytes from `offset`, continuing after short reads; fewer only at the end.

    Raises:
        OSError: an I/O error.
    """
    data = files.pread(fd, count, offset)
    while 0 < len(data) < count:
        more = files.pread(fd, count - len(data), offset + len(data))
        if not more:
            break
        data += more
    return data


def release_cache(files: Files, fd: int, synced_bytes: int) -> None:
    """Let the system drop the synced start of a file from its page cache.

    The next writes then reuse those pages, which is cheaper than taking fresh ones. A page that is
    partly written stays, or the next write would have to read it from the disk.
    """
    if synced_bytes >= PAGE_BYTES:
        files.start_writing(fd, 0, synced_bytes - synced_bytes % PAGE_BYTES)


def free_end(files: Files, fd: int, *, own_links: int) -> bool:
    """Free the end of a large file that is being deleted; return False if the rest can go at once.

    Deleting gigabytes in one call would cause an election. `own_links` is the number of names that
    the caller has yet to unlink.
    """
    size_bytes = files.size(fd)
    # A truncation would also damage the file under any other name, such as a user's hard link.
    if size_bytes <= FREE_BYTES or files.link_count(fd) > own_links:
        return False
    files.truncate(fd, size_bytes - FREE_BYTES)
    return True


def free_end_by_name(files: Files, path: Path) -> bool:
    """Like `free_end`, for a file that is not unlinked yet. `path` must not be a symlink."""
    try:
        fd = files.open(path, os.O_WRONLY)
    except PermissionError:  # a read-only file can still be unlinked
        return False
    try:
        return free_end(files, fd, own_links=1)
    finally:
        files.close(fd)


def sync_rename(files: Files, source: Path, target: Path) -> None:
    """Make the rename of `source` to the new name `target` durable, or undo it.

    After a failed sync the name would be visible without being durable, and a later start would
    rely on it. Under its temporary name, the file is deleted and rewritten.
    """
    try:
        sync_directory(files, target.parent)
    except OSError:
        with contextlib.suppress(OSError):  # then the file system takes no changes at all
            files.rename(target, source)
        raise


def write_new_file(files: Files, path: Path, data: bytes) -> None:
    """Create a file with `data` and sync it. Its name is durable only after `sync_directory`."""
    fd = files.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, PRIVATE_FILE)
    try:
        write_all(files, fd, data, 0)
        files.fsync(fd)
    finally:
        files.close(fd)


def replace_file(files: Files, path: Path, data: bytes) -> None:
    """Replace the content of `path` durably; a crash leaves either the old or the new content."""
    with replacing(path, files=files) as write:
        write(data)


def remove_tree(files: Files, directory: Path) -> None:
    """Delete a directory and everything in it. Does not sync; you can repeat it."""
    for name in files.listdir(directory):
        child = directory / name
        try:
            files.listdir(child)
        except NotADirectoryError:
            files.unlink(child)
        else:
            remove_tree(files, child)
    files.rmdir(directory)
