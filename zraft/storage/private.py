"""Private directories, for a cluster's data and sockets.

Another user who could write there could pretend to be a node.
"""

import contextlib
import os
import stat
from collections.abc import Iterator
from pathlib import Path

from zraft.advice import quoted
from zraft.errors import ConfigError, StorageError
from zraft.storage.files import OS_FILES, PRIVATE_DIRECTORY, sync_directory


@contextlib.contextmanager
def disk_errors(path: Path) -> Iterator[None]:
    """Convert an OSError into a StorageError that names the path."""
    try:
        yield
    except OSError as error:
        where = error.filename if isinstance(error.filename, str) else path
        raise StorageError(
            f"{where} cannot be used",
            why=error.strerror or str(error),
            try_="check disk, owner and permissions, or choose another directory: --dir DIR",
        ) from error


def make_private(path: Path, *, way_out: str = "choose another directory") -> None:
    """Create a directory that only this user can access, or check that an existing one is so.

    Raises:
        ConfigError: it is a link, not a directory, another user's, or open to others (exit 78).
        StorageError: an I/O error (exit 74).
    """
    with disk_errors(path):
        path.parent.mkdir(mode=PRIVATE_DIRECTORY, parents=True, exist_ok=True)
        with contextlib.suppress(FileExistsError):
            path.mkdir(mode=PRIVATE_DIRECTORY)
        seen = path.lstat()
    if stat.S_ISLNK(seen.st_mode) or not stat.S_ISDIR(seen.st_mode):
        raise not_private(path, "it is not a directory", f"move {path} away")
    if seen.st_uid != os.getuid():
        raise not_private(path, f"it belongs to user {seen.st_uid}", way_out)
    if seen.st_mode & 0o077:
        mode = stat.S_IMODE(seen.st_mode)
        raise not_private(path, f"its mode {mode:04o} lets others in", f"chmod 700 {quoted(path)}")


def sync_names(*paths: Path) -> None:
    """Sync every directory that leads to these paths, including those that an earlier call made.

    Otherwise a power cut can take a new directory or link, however often the files in it synced.
    """
    for parent in sorted({parent for path in paths for parent in path.absolute().parents}):
        with contextlib.suppress(OSError):  # not ours to open, or on a file system without syncs
            sync_directory(OS_FILES, parent)


def not_private(path: Path, why: str, try_: str) -> ConfigError:
    """Return the error for a directory that others could change."""
    return ConfigError(f"{path} cannot hold a cluster's files", why=why, try_=try_)


def make_socket_dir(path: Path) -> None:
    """Make the directory of a cluster's sockets, and zraft's run directory that contains it."""
    make_private(path.parent, way_out="set XDG_RUNTIME_DIR to a directory of yours")
    make_private(path)
