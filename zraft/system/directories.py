"""Telling a file or a directory from another one that has taken its path.

A path is no identity: users delete, move and replace directories under running processes. So each
process keeps its directory open. That also shows other processes what has become of the directory
(`zraft.topology.holders`).
"""

import os
from pathlib import Path

from zraft.system.interrupts import raise_if_read_interrupted


def is_same_file(one: Path | int, other: Path) -> bool:
    """Return whether both exist, with the same device and inode. `one` may be a descriptor."""
    try:
        return os.path.samestat(os.stat(one), os.stat(other))
    except OSError as error:
        raise_if_read_interrupted(error)
        return False


class OpenDirectory:
    """The directory that was at `path` when this object was made."""

    def __init__(self, path: Path) -> None:
        """Open it. Raises OSError."""
        self.path = path
        self._fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY)

    def is_in_place(self) -> bool:
        """Return whether its path still leads to it."""
        return is_same_file(self._fd, self.path)

    def locate(self, path: Path) -> Path:
        """Return where a file in or beside this directory is now.

        The result follows a move. It leads nowhere after a deletion, or without /proc.
        """
        if self.is_in_place():
            return path
        return Path(f"/proc/self/fd/{self._fd}", os.path.relpath(path, self.path))

    def present_name(self, path: Path) -> Path:
        """Like `locate`, but the result also serves other processes, until the next move."""
        found = self.locate(path)
        return path if found == path else Path(os.path.realpath(found))

    def close(self) -> None:
        """Close the descriptor."""
        os.close(self._fd)
