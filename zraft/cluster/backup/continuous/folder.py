"""A destination in the file system, such as a mounted share."""

import os
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from zraft.errors import StorageError
from zraft.storage.files import OS_FILES, PRIVATE_DIRECTORY, DiskStep, sync_directory
from zraft.storage.scratch import Scratch
from zraft.system.filesystem import replacing

PIECE_BYTES = 1 << 20

type Content = bytes | Callable[[], Iterable[bytes]]
"""A small file, or a call that yields a large one in pieces, anew for each attempt."""


class Folder:
    """A `Destination`. It never creates the folder: that may be on a share that is not mounted."""

    def __init__(self, root: Path) -> None:
        self.name = str(root)
        self._root = root
        self._is_mount = os.path.ismount(root)

    def put(self, path: str, content: Content) -> None:
        """See `Destination`, and rule 15. The next put removes what a killed one has left."""
        self._require_root()
        target = self._root / path
        pieces = [content] if isinstance(content, bytes) else content()
        with Scratch.within(self._root) as scratch, DiskStep("write", target):
            write_file(scratch / target.name, pieces)
            target.parent.mkdir(PRIVATE_DIRECTORY, exist_ok=True)
            (scratch / target.name).rename(target)
            sync_directory(OS_FILES, target.parent)
            sync_directory(OS_FILES, self._root)

    def get(self, path: str) -> Iterator[bytes]:
        """See `Destination`."""
        return read_file(self._root / path)

    def chain_names(self) -> list[str]:
        """See `Destination`."""
        self._require_root()
        with DiskStep("list", self._root):
            return [name for name in os.listdir(self._root) if name[0].isdigit()]

    def paths(self, chain: str = "") -> list[str]:
        """See `Destination`. A chain that cannot be read is an error: it may be the newest."""
        found = []
        for one in [chain] if chain else self.chain_names():
            directory = self._root / one
            with DiskStep("list", directory), suppress(FileNotFoundError, NotADirectoryError):
                found += [f"{one}/{name}" for name in os.listdir(directory)]
        return found

    def exists(self, path: str) -> bool:
        """See `Destination`."""
        self._require_root()
        with DiskStep("read", self._root / path):
            return (self._root / path).exists()

    def delete(self, paths: Sequence[str]) -> None:
        """See `Destination`."""
        for path in paths:
            with DiskStep("delete", self._root / path):
                (self._root / path).unlink(missing_ok=True)
        with suppress(OSError):  # it has other files
            (self._root / paths[0]).parent.rmdir()

    def _require_root(self) -> None:
        with DiskStep("read", self._root):
            is_there = self._root.is_dir()
        if not is_there:
            raise StorageError(
                f"there is no folder {self.name}",
                why="zraft does not create it, because it may be on a share that is not mounted",
                try_="check the path, mount the share, or create the folder",
            )
        if self._is_mount and not os.path.ismount(self._root):
            raise StorageError(f"{self.name} was unmounted", try_="mount it again")


def read_file(path: Path) -> Iterator[bytes]:
    """Yield a file's content in pieces. Raises StorageError."""
    with DiskStep("read", path), path.open("rb") as file:
        while piece := file.read(PIECE_BYTES):
            yield piece


def write_file(path: Path, pieces: Iterable[bytes]) -> None:
    """Create a private file, and sync its content. Raises OSError."""
    with replacing(path, sync="content") as write:
        for piece in pieces:
            write(piece)
