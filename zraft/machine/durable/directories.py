"""Where durable machines keep their files. A node's are in `zraft.storage.state_directories`."""

import shutil
import tempfile
import weakref
from collections.abc import Iterator
from pathlib import Path
from typing import Protocol, runtime_checkable

from zraft.errors import StorageError


class Directories(Protocol):
    """One directory for each machine, by its name. The methods raise OSError."""

    @property
    def owner(self) -> tuple[int, int]:
        """The ids of the cluster and of the member."""
        ...

    def prepare(self, name: str) -> Path:
        """Return a machine's directory, which is empty if it is new."""
        ...

    def locate(self, directory: Path) -> Path:
        """Return where a machine's directory is now, if its member's was moved. It never raises."""
        ...

    def is_empty(self, name: str) -> bool:
        """Return whether a machine's directory is certainly gone or empty. This never raises."""
        ...

    def discard(self, name: str) -> Iterator[None]:
        """Delete a machine's directory, and any staged one, in short steps."""
        ...

    def stage(self, name: str) -> Path:
        """Create an empty directory, which no start will use before `publish`."""
        ...

    def publish(self, name: str) -> None:
        """Make the staged directory the machine's."""
        ...


@runtime_checkable
class DetectsCopies(Protocol):
    """What the directories of a real node add for databases; see `zraft.node.open_tables`."""

    def is_copy(self, directory: Path) -> bool:
        """Return whether the files may be from different moments."""
        ...

    def on_opened(self, directory: Path) -> None:
        """Record that the files are one state."""

    def on_closing(self, directory: Path) -> None:
        """Record that they will not change any more. This never raises."""

    def can_rebuild(self) -> bool:
        """Return whether the node can do without the files."""
        ...

    def on_rebuilding(self, directory: Path, why: str) -> None:
        """Report that it will."""


class TemporaryDirectories:
    """`Directories` for a replica outside a node. They are deleted with this object."""

    def __init__(self, owner: tuple[int, int] = (0, 0), parent: Path | None = None) -> None:
        self.owner = owner
        try:
            self.root = Path(tempfile.mkdtemp(prefix="zraft-state-", dir=parent))
        except OSError as error:
            what = f"cannot create a directory in {parent or '$TMPDIR'}"
            raise StorageError(what, why=error.strerror or "", try_="check the path") from error
        weakref.finalize(self, shutil.rmtree, self.root, ignore_errors=True)

    def prepare(self, name: str) -> Path:
        """Return a machine's directory."""
        (self.root / name).mkdir(exist_ok=True)
        return self.root / name

    def discard(self, name: str) -> Iterator[None]:
        """Delete a machine's directory."""
        shutil.rmtree(self.prepare(name))
        yield

    stage = prepare

    def locate(self, directory: Path) -> Path:
        """Return the same path."""
        return directory

    def is_empty(self, name: str) -> bool:
        """Return whether a machine's directory is gone or empty."""
        return not any((self.root / name).glob("*"))

    def publish(self, name: str) -> None:
        """Do nothing: no start follows a crash here."""
