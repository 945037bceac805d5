"""Scratch directories, in which commands keep temporary copies of a cluster's data.

Each has one owner: the process that holds the lock on a file in it. So what a killed command has
left can be told from what a running one uses, and the next command removes it.
"""

import contextlib
import os
import re
import shutil
import stat
import tempfile
import weakref
from collections.abc import Callable
from pathlib import Path

from zraft.storage.files import PRIVATE_DIRECTORY, PRIVATE_FILE, DiskStep
from zraft.system.directories import is_same_file

PREFIX = ".zraft-scratch-"
IMPORT_PREFIX = ".import-"
LOCK_NAME = "zraft-scratch.lock"  # a file, because NFS does not share the lock of a directory


class Scratch:
    """An empty, private directory, until `close` or the end of a `with` block."""

    def __init__(self, path: Path, on_wait: Callable[[], None] = lambda: None) -> None:
        """Take this path, once its present owner is done. Raises StorageError."""
        self.path = path
        remove_abandoned(path.parent)
        with DiskStep("create a directory in", path.parent):
            try:
                self._fd = _lock(path, waits=False)
            except BlockingIOError:
                on_wait()
                self._fd = _lock(path, waits=True)
            _empty(path)
        # Once, and at the latest at exit: a daemon thread never leaves its `with` block.
        self._remove = weakref.finalize(Scratch, _remove, path, self._fd)

    @classmethod
    def within(cls, parent: Path | None = None) -> Scratch:
        """Make one with a new name, by default in $TMPDIR. Raises StorageError."""
        with DiskStep("create a directory in", Path("$TMPDIR")):
            parent = parent or Path(tempfile.gettempdir())
        return cls(parent / f"{PREFIX}{os.urandom(8).hex()}")

    def __enter__(self) -> Path:
        return self.path

    def __exit__(self, *_error: object) -> None:
        self.close()

    def close(self) -> None:
        """Delete the directory."""
        self._remove()


def remove_abandoned(parent: Path, cluster: str = "") -> None:
    """Remove this user's scratch directories in `parent` that have no owner.

    Those of 0.10.0 have no lock file, so only the name of their `cluster` tells them from a user's.
    """
    ours = rf"{re.escape(PREFIX)}[0-9a-f]{{16}}"
    if cluster:
        ours += rf"|{re.escape(IMPORT_PREFIX + cluster)}(-[0-9a-f]{{16}})?"
    with contextlib.suppress(OSError):
        for name in os.listdir(parent):
            is_import = name.startswith(IMPORT_PREFIX) and os.path.lexists(
                parent / name / LOCK_NAME
            )
            if is_import or re.fullmatch(ours, name):
                with contextlib.suppress(OSError):  # it is in use, or another user's
                    _remove(parent / name, _lock(parent / name, waits=False))


def remove_abandoned_near(link: Path, directory: Path) -> None:
    """Do that in STATE, beside a cluster's directory, and in $TMPDIR."""
    for parent in {link.parent, directory.parent}:
        remove_abandoned(parent, link.name)
    with contextlib.suppress(OSError):
        remove_abandoned(Path(tempfile.gettempdir()))


def _lock(path: Path, *, waits: bool) -> int:
    """Create the directory if necessary, and return the descriptor of its lock. Raises OSError."""
    import fcntl  # not at the top: the simulator also runs on Windows

    while True:  # its last owner may remove it at any step
        is_new = False
        with contextlib.suppress(FileExistsError):
            path.mkdir(mode=PRIVATE_DIRECTORY)
            is_new = True
        with contextlib.suppress(FileNotFoundError), contextlib.ExitStack() as on_failure:
            found = path.lstat()
            if not (is_new or (stat.S_ISDIR(found.st_mode) and found.st_uid == os.geteuid())):
                raise PermissionError(f"{path.name} is there, and is not a directory of yours")
            fd = os.open(path / LOCK_NAME, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, PRIVATE_FILE)
            on_failure.callback(os.close, fd)
            try:
                fcntl.flock(fd, fcntl.LOCK_EX | (0 if waits else fcntl.LOCK_NB))
            except OSError as error:  # on a file system without locks, its creator owns it
                if isinstance(error, BlockingIOError) or not is_new:
                    raise
            if is_same_file(fd, path / LOCK_NAME):
                on_failure.pop_all()
                return fd


def _empty(path: Path) -> None:
    for child in path.iterdir():
        if child.is_dir() and not child.is_symlink():
            shutil.rmtree(child)
        elif child.name != LOCK_NAME:
            child.unlink()


def _remove(path: Path, fd: int) -> None:
    with contextlib.suppress(OSError):
        if is_same_file(fd, path / LOCK_NAME):
            _empty(path)
            (path / LOCK_NAME).unlink()
    os.close(fd)
    with contextlib.suppress(OSError):  # it may have its next owner already
        path.rmdir()
