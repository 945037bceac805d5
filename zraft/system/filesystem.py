"""The file system interface, and the one way to replace a file atomically.

`OsFiles` makes the real calls; during a sync, its methods *are* the functions of `os`. A simulated
disk (`zraft.testing.sim.env.disk`) has the same methods, loses what was not synced, and can stop at
any step.

Nothing here retries. A second sync may report success for pages that the kernel dropped after the
first one failed. So every OSError goes up to the caller, which stops.

Windows lacks some of these calls, so a module that the lessons need imports this in its functions.
"""

import contextlib
import os
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Literal, Protocol

from zraft.system import files as system_files

PRIVATE_FILE = 0o600
PRIVATE_DIRECTORY = 0o700
SUFFIX_TEMPORARY = ".tmp"


class Files(Protocol):
    """What the log, snapshots and member directory need from a file system. All raise OSError."""

    def open(self, path: Path, flags: int, mode: int = PRIVATE_FILE) -> int:
        """Open like `os.open`; programs that this process starts do not inherit the descriptor."""
        ...

    def close(self, fd: int) -> None:
        """Close a descriptor; this makes nothing durable."""
        ...

    def read(self, path: Path) -> bytes:
        """Return the whole content of a file."""
        ...

    def pread(self, fd: int, count: int, offset: int) -> bytes:
        """Return at most `count` bytes from `offset`. Fewer are not an error; none is the end."""
        ...

    def size(self, fd: int) -> int:
        """Return how many bytes a file has."""
        ...

    def link_count(self, fd: int) -> int:
        """Return how many hard links a file has; 0 once its last name is deleted."""
        ...

    def pwrite(self, fd: int, data: bytes | memoryview, offset: int) -> int:
        """Write at `offset`; return how many bytes were written, possibly fewer than given."""
        ...

    def start_writing(self, fd: int, offset: int, count: int) -> None:
        """Ask the disk to start writing these bytes, so that a later sync has less to do.

        Those that are on the disk already may leave the page cache (`release_cache`).
        This is only a hint: it barely blocks, may do nothing, and never raises.
        """
        ...

    def truncate(self, fd: int, size_bytes: int) -> None:
        """Cut a file to its first bytes."""
        ...

    def fdatasync(self, fd: int) -> None:
        """Make the bytes of a file durable, and its size if that is needed to read them."""
        ...

    def fsync(self, fd: int) -> None:
        """Make a file, or the names in a directory, durable."""
        ...

    def rename(self, source: Path, target: Path) -> None:
        """Rename `source` to `target` atomically, replacing an existing file."""
        ...

    def unlink(self, path: Path) -> None:
        """Delete the name of a file."""
        ...

    def mkdir(self, path: Path, mode: int = PRIVATE_DIRECTORY) -> None:
        """Create a directory."""
        ...

    def rmdir(self, path: Path) -> None:
        """Delete an empty directory."""
        ...

    def listdir(self, path: Path) -> list[str]:
        """Return the names in a directory, in any order."""
        ...


def _open(path: Path, flags: int, mode: int = PRIVATE_FILE) -> int:
    return system_files.open_file(path, flags, mode)


def _read(path: Path) -> bytes:
    return path.read_bytes()


def _size(fd: int) -> int:
    # Not fstat. Since Linux 6.13, a file whose times were read gets new ones at its next write,
    # and that write and its sync take a third longer. No reader or writer here uses the offset.
    return os.lseek(fd, 0, os.SEEK_END)


def _link_count(fd: int) -> int:
    return os.fstat(fd).st_nlink


def _start_writing(fd: int, offset: int, count: int) -> None:
    # On POSIX_FADV_DONTNEED, Linux starts to write dirty pages and drops only clean ones. A file
    # system may ignore the advice; only the later sync decides about durability.
    if sys.platform == "linux" and hasattr(os, "posix_fadvise"):
        with contextlib.suppress(OSError):
            os.posix_fadvise(fd, offset, count, os.POSIX_FADV_DONTNEED)


def _mkdir(path: Path, mode: int = PRIVATE_DIRECTORY) -> None:
    path.mkdir(mode)


class OsFiles:
    """The real file system."""

    open = staticmethod(_open)
    close = staticmethod(os.close)
    read = staticmethod(_read)
    pread = staticmethod(os.pread)
    size = staticmethod(_size)
    link_count = staticmethod(_link_count)
    pwrite = staticmethod(os.pwrite)
    start_writing = staticmethod(_start_writing)
    truncate = staticmethod(os.ftruncate)
    fdatasync = staticmethod(system_files.fdatasync)
    fsync = staticmethod(system_files.fsync)
    rename = staticmethod(os.rename)
    unlink = staticmethod(os.unlink)
    mkdir = staticmethod(_mkdir)
    rmdir = staticmethod(os.rmdir)
    listdir = staticmethod(os.listdir)


OS_FILES: Files = OsFiles()


def write_all(files: Files, fd: int, data: bytes | bytearray, offset: int) -> None:
    """Write all of `data` at `offset`, continuing after short writes. Does not sync.

    Raises:
        OSError: an I/O error; part of `data` may be in the file.
    """
    rest = memoryview(data)
    written = files.pwrite(fd, rest, offset)
    while written < len(data):
        count = files.pwrite(fd, rest[written:], offset + written)
        if count <= 0:
            raise OSError(f"a write of {len(data) - written} bytes took none")
        written += count


def sync_directory(files: Files, directory: Path) -> None:
    """Make the names in `directory` durable, so that new or renamed files survive a crash."""
    fd = files.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        files.fsync(fd)
    finally:
        files.close(fd)


@contextlib.contextmanager
def replacing(
    path: Path,
    *,
    sync: Literal["all", "content", "nothing"] = "all",
    temporary: str = "",
    mode: int = PRIVATE_FILE,
    files: Files = OS_FILES,
) -> Iterator[Callable[[bytes], None]]:
    """Yield a function that writes a new file, which replaces `path` if the block ends normally.

    Readers see the old or the new content, never a mix. `sync` decides what a power cut after the
    block may leave: with "all", the new content; with "content", the old or the new; with
    "nothing", also an empty or a partial file.

    `temporary` names the new file until then; the default is NAME.tmp. If several processes write
    `path`, each needs its own name: a `*` stands for random digits. Such a file is deleted after a
    failure. One with a fixed name stays, because the next attempt overwrites it.
    """
    is_random = "*" in temporary
    if is_random:
        temporary = temporary.replace("*", os.urandom(8).hex())
    new = path.with_name(temporary or path.name + SUFFIX_TEMPORARY)
    flags = os.O_WRONLY | os.O_CREAT | (os.O_EXCL if is_random else os.O_TRUNC)
    offset = 0

    def write(data: bytes) -> None:
        nonlocal offset
        write_all(files, fd, data, offset)
        offset += len(data)

    with contextlib.ExitStack() as unless_renamed:
        if is_random:
            unless_renamed.callback(_discard, files, new)
        fd = files.open(new, flags, mode)
        try:
            yield write
            if sync != "nothing":
                files.fsync(fd)
        finally:
            files.close(fd)
        files.rename(new, path)
        unless_renamed.pop_all()
    if sync == "all":
        sync_directory(files, path.parent)


def _discard(files: Files, path: Path) -> None:
    with contextlib.suppress(OSError):  # the error that led here says more
        files.unlink(path)
