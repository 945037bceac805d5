"""The contract of a state machine that keeps its state in files."""

from abc import ABC, abstractmethod
from collections.abc import Iterable
from pathlib import Path


class DurableMachine(ABC):
    """The base of a `StateMachine` whose state stays on disk. For SQLite, use `Database`.

    A start opens its files, and calls `apply` only for the entries that they lack. `snapshot` is
    called only for a follower or a backup, and `restore` only after `open` of an empty directory.
    `digest` is also called before `open`, and must then return that of the initial state.

    If a file cannot be read or written, raise `StorageError`, or an `OSError` with an `errno`, from
    any method. That stops this node, and is never the result of a command.
    """

    _zraft_durable = True  # lets a replica recognize one without importing this package

    @abstractmethod
    def open(self, directory: Path) -> int:
        """Take the state from this directory; return the index of its last commit, or 0.

        An empty directory holds the initial state. After `close`, another one may be opened.
        """

    @abstractmethod
    def close(self) -> None:
        """Close the files, and drop what is not committed."""

    @abstractmethod
    def commit(self, index: int, note: bytes) -> None:
        """Store all changes so far, `index` and `note`, in one atomic step. It need not sync.

        A crash may lose the last commits, but never a part of one. No change may become part of
        the stored state in any other way.
        """

    @abstractmethod
    def notes(self, after: int) -> Iterable[bytes]:
        """Return the notes of the commits whose index is above `after`, in order."""

    @abstractmethod
    def forget(self, through: int) -> None:
        """Drop the notes up to this index. All changes are committed when this is called."""

    @abstractmethod
    def sync(self) -> Iterable[None] | None:
        """Make all commits durable. A generator may do so in steps, between which commands run."""

    def verify(self) -> None:  # noqa: B027  # optional
        """Read all of the state, and raise `StorageError` if it is damaged.

        `zraft doctor` and `zraft backup verify` call this, on a copy.
        """
