"""Files that the processes of one user share, and that end with the last of them.

Each process that has a file open holds a shared `flock` on it. One that gets an exclusive lock has
found an unused file, and deletes it. Every process looks for those before it opens a file,
and after it has given one up.
"""

import atexit
import fcntl
import os
import weakref
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from io import FileIO
from pathlib import Path

from zraft import clock
from zraft.client.net.threads import Process, ProcessIdentity, original
from zraft.system.filesystem import PRIVATE_DIRECTORY, PRIVATE_FILE
from zraft.system.interrupts import raise_if_read_interrupted

MAX_FILES = 64  # a program with a database for each customer must not run out of descriptors
ATTEMPTS = 20  # a millisecond apart, while another process deletes the file
SUFFIX = ".cache"

_open_files: weakref.WeakValueDictionary[int, SharedFile] = weakref.WeakValueDictionary()
_has_exited = False


class SharedFile:
    """An open file. Its descriptor stays valid for as long as this object lives."""

    def __init__(self, path: Path) -> None:
        self.fd = _open_private(path, os.O_RDWR | os.O_CREAT)
        self.status = os.fstat(self.fd)
        self.process = Process.current
        self.leave = partial(_leave, self.fd, self.status, path.parent, self.process)
        weakref.finalize(self, self.leave).atexit = False


def open_shared(name: str) -> SharedFile | None:
    """Return the file with this name, which is empty unless another process has it open."""
    with ignoring_disk_errors():
        own = sum(file.process.is_current[0] for file in _all_open())
        if _has_exited or own >= MAX_FILES:
            return None
        atexit.unregister(_leave_all)
        atexit.register(_leave_all)  # here, because `multiprocessing` forgets those of the parent
        (folder := directory()).mkdir(PRIVATE_DIRECTORY, parents=True, exist_ok=True)
        for _ in range(ATTEMPTS):
            _remove_unused(folder)
            file = SharedFile(folder / f"{name}{SUFFIX}")
            if file.status.st_uid != os.geteuid() or file.status.st_mode & 0o077:
                return None  # others could read our rows, or give us theirs
            if _lock(file.fd, fcntl.LOCK_SH):
                _open_files[id(file)] = file
                return file
            clock.pause(1)
    return None


def empty_files(prefix: str, *, but: str = "") -> None:
    """Erase the files whose names start with a prefix, even if other processes have them open."""
    for path in _files(directory()):
        if path.name.startswith(prefix) and path.name != f"{but}{SUFFIX}":
            with ignoring_disk_errors(), FileIO(path, "r+", opener=_open_private) as file:
                file.truncate(0)


def directory() -> Path:
    """Return the place of the files. Without a home, it is one that cannot be made."""
    root = os.environ.get("XDG_CACHE_HOME", "")
    if not Path(root).is_absolute():  # the XDG specification says to ignore it
        root = os.path.expanduser("~/.cache")  # noqa: PTH111  # unlike `Path`, it never raises
    return Path(root if Path(root).is_absolute() else os.devnull, "zraft", "sqlite")


@contextmanager
def ignoring_disk_errors() -> Iterator[None]:
    """End a block at an `OSError`, unless a signal handler has raised that."""
    try:
        yield
    except OSError as error:
        raise_if_read_interrupted(error)


def _open_private(path: str | Path, flags: int) -> int:
    return os.open(path, flags | os.O_NOFOLLOW, PRIVATE_FILE)


def _files(folder: Path) -> list[Path]:
    paths: list[Path] = []
    with ignoring_disk_errors():  # no `glob`, whose import costs a new process 2 ms
        paths += folder.iterdir()
    return [path for path in paths if path.suffix == SUFFIX]


def _lock(fd: int, kind: int) -> bool:
    """Return whether we have got the lock, and the file still has its name."""
    try:
        fcntl.flock(fd, kind | fcntl.LOCK_NB)  # never wait: the holder may be paused
    except BlockingIOError:
        return False
    return os.fstat(fd).st_nlink > 0


def _remove_unused(folder: Path) -> None:
    for path in _files(folder):
        with ignoring_disk_errors(), FileIO(path, "r+", opener=_open_private) as file:
            if _lock(file.fileno(), fcntl.LOCK_EX):
                path.unlink()


def _leave(
    fd: int, status: os.stat_result, folder: Path, opener: ProcessIdentity, *, closes: bool = True
) -> None:
    is_ours = opener.is_current[0]  # a fork shares its parent's lock, but never uses that file
    with ignoring_disk_errors():
        if os.path.samestat(os.fstat(fd), status):  # a daemon closes all that it has inherited
            try:
                if is_ours:
                    fcntl.flock(fd, fcntl.LOCK_UN)
            finally:
                if closes or not is_ours:
                    original("os", "close")(fd)
    _remove_unused(folder)


def _all_open() -> list[SharedFile]:
    return [file for reference in _open_files.valuerefs() if (file := reference())]


def _leave_all() -> None:
    """Give up all files. They stay open, because daemon threads and exit handlers may use them."""
    global _has_exited  # noqa: PLW0603
    _has_exited = True
    for file in _all_open():
        file.leave(closes=False)
