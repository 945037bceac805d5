"""The supervisor's lock. A supervisor acts only on the directory in which it holds that lock.

It is *displaced* while the cluster's path leads elsewhere or nowhere, because the directory was
deleted, moved or replaced. Then it starts nothing and writes nothing, and only stops its nodes.
"""

import contextlib
import os
from pathlib import Path

from zraft.advice import suggest
from zraft.cluster.connect.supervisors.record import supervisor_dir
from zraft.errors import EXIT_LOCKED, StorageError, SupervisorError
from zraft.storage.files import PRIVATE_FILE
from zraft.storage.private import disk_errors
from zraft.system.directories import OpenDirectory, is_same_file
from zraft.system.locks import LOCK_FILE, lock_holder, take_flock

MAX_CONTENT_BYTES = 1 << 16


def take_lock(path: Path) -> int | None:
    """Take the supervisor's lock; return its descriptor, None when another process holds it.

    Raises:
        FileNotFoundError: the file was deleted concurrently, so its lock protects nothing.
        StorageError: a disk operation failed.
    """
    try:
        fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, PRIVATE_FILE)
    except FileNotFoundError:
        raise
    except OSError as error:
        raise StorageError(f"{path} cannot be opened", why=error.strerror or "") from error
    try:
        take_flock(fd, path)
        if not os.path.samestat(os.fstat(fd), path.stat()):
            raise FileNotFoundError(path)
    except BlockingIOError:
        os.close(fd)
        return None
    except FileNotFoundError:
        os.close(fd)
        raise
    except OSError as error:
        os.close(fd)
        raise StorageError(f"{path} cannot be locked", why=error.strerror or "") from error
    return fd


class HeldLock:
    """A lock from `take_lock`, and the directory `home` that it is in."""

    def __init__(self, directory: Path, fd: int) -> None:
        """`directory` is the cluster's. Raises StorageError."""
        self._directory = directory
        self._path = supervisor_dir(directory) / LOCK_FILE
        self._fd = fd
        with disk_errors(directory):
            self.home = OpenDirectory(self._path.parent)

    def confirm(self) -> bool:
        """Return whether it is at its path. If only its file was deleted, make another one."""
        if self.home.is_in_place() and not os.path.lexists(self._path):
            with contextlib.suppress(OSError, StorageError):
                self._take_again()
        try:
            return os.path.samestat(os.fstat(self._fd), self._path.stat())
        except OSError as error:  # a disk that refuses has not moved anything
            return not isinstance(error, FileNotFoundError | NotADirectoryError)

    def _take_again(self) -> None:
        if (self._directory / "cluster.toml").exists() and (
            fd := take_lock(self._path)
        ) is not None:
            content = os.pread(self._fd, MAX_CONTENT_BYTES, 0)
            os.close(self._fd)
            self._fd = fd
            os.write(fd, content)

    def has_name(self) -> bool:
        """Return whether its file exists anywhere."""
        return os.fstat(self._fd).st_nlink > 0

    def has_successor(self) -> bool:
        """Return whether another supervisor has taken over this cluster, with a new lock."""
        is_same_cluster = is_same_file(self.home.locate(self._directory), self._directory)
        return is_same_cluster and lock_holder(self._path) not in {None, os.getpid()}

    def refusal(self) -> SupervisorError:
        """Return the error for a request that a displaced supervisor cannot carry out."""
        return SupervisorError(
            f"{self._directory} was deleted, moved or replaced while its cluster ran",
            why=f"its supervisor (pid {os.getpid()}) starts nothing and writes nothing there",
            try_=("move it back", "or " + suggest("cluster down --here", on="that host")),
            exit_code=EXIT_LOCKED,
        )

    def close(self) -> None:
        """Release the lock."""
        self.home.close()
        os.close(self._fd)
