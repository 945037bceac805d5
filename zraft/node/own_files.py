"""A node's file operations, which keep to the directory that it has locked, also after a rename."""

from pathlib import Path

from zraft.faults.files import FilesLayer
from zraft.storage.files import PRIVATE_DIRECTORY, PRIVATE_FILE, Files
from zraft.system.directories import OpenDirectory


class OwnFiles(FilesLayer):
    """The files of one directory, wherever it is. Another one at its path is never touched."""

    def __init__(self, below: Files, directory: OpenDirectory) -> None:
        super().__init__(below)
        self._locate = directory.locate

    def open(self, path: Path, flags: int, mode: int = PRIVATE_FILE) -> int:
        return self.below.open(self._locate(path), flags, mode)

    def read(self, path: Path) -> bytes:
        return self.below.read(self._locate(path))

    def rename(self, source: Path, target: Path) -> None:
        self.below.rename(self._locate(source), self._locate(target))

    def unlink(self, path: Path) -> None:
        self.below.unlink(self._locate(path))

    def mkdir(self, path: Path, mode: int = PRIVATE_DIRECTORY) -> None:
        self.below.mkdir(self._locate(path), mode)

    def rmdir(self, path: Path) -> None:
        self.below.rmdir(self._locate(path))

    def listdir(self, path: Path) -> list[str]:
        return self.below.listdir(self._locate(path))
