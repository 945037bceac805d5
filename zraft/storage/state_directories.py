"""The directories in which a member's durable machines keep their files.

    state/<name>/       one machine's own; `name` is that of a class beside the store, or "machine"
    state/<name>.tmp/   a snapshot that is being restored, or old files that are being deleted

Only a rename fills or empties a machine's directory, so a crash never leaves half of a state in it.
"""

from collections.abc import Callable, Iterator
from pathlib import Path

from zraft.storage.base import Identity
from zraft.storage.files import OS_FILES, SUFFIX_TEMPORARY, Files, free_end_by_name, sync_directory

STATE_DIRECTORY = "state"


class StateDirectories:
    """Implements `zraft.machine.durable.directories.Directories`. All methods raise OSError."""

    def __init__(
        self,
        member_directory: Path,
        owner: Identity,
        files: Files = OS_FILES,
        locate: Callable[[Path], Path] = Path,
    ) -> None:
        """This touches nothing: a member without a durable machine has no such directory."""
        self.owner = owner
        self._root = member_directory / STATE_DIRECTORY
        self._files = files
        self._locate = locate

    def locate(self, directory: Path) -> Path:
        """Return where a machine's directory is now. This never raises."""
        return self._locate(directory)

    def prepare(self, name: str) -> Path:
        """Return a machine's directory, whose name is durable."""
        for directory in (self._root, self._root / name):
            if not self._exists(directory):
                self._files.mkdir(directory)
            sync_directory(self._files, directory.parent)  # a kill may have come before the sync
        return self._root / name

    def has_any(self) -> bool:
        """Return whether any machine has had a directory."""
        return self._exists(self._root)

    def is_empty(self, name: str) -> bool:
        """Return whether a machine's directory is certainly gone or empty."""
        try:
            return not self._files.listdir(self._root / name)
        except OSError as error:
            return isinstance(error, FileNotFoundError)

    def discard(self, name: str) -> Iterator[None]:
        """Delete a machine's directory, and any staged one, in short steps."""
        directory, staged = self.prepare(name), self._staged(name)
        if self._exists(staged):
            yield from self._delete(staged)
        self._rename(directory, staged)
        yield from self._delete(staged)

    def stage(self, name: str) -> Path:
        """Create an empty directory, which no start will use before `publish`."""
        self._files.mkdir(self._staged(name))
        return self._staged(name)

    def publish(self, name: str) -> None:
        """Make the staged directory the machine's."""
        self._rename(self._staged(name), self._root / name)

    def _staged(self, name: str) -> Path:
        return self._root / f"{name}{SUFFIX_TEMPORARY}"

    def _exists(self, path: Path) -> bool:
        return path.name in self._files.listdir(path.parent)

    def _rename(self, source: Path, target: Path) -> None:
        sync_directory(self._files, source)
        self._files.rename(source, target)
        sync_directory(self._files, self._root)

    def _delete(self, path: Path) -> Iterator[None]:
        files = self._files
        try:
            names = None if self._locate(path).is_symlink() else files.listdir(path)
        except NotADirectoryError:
            names = None
            while free_end_by_name(files, path):
                yield
        for name in names or ():
            yield from self._delete(path / name)
        (files.unlink if names is None else files.rmdir)(path)
        yield
