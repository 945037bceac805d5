"""Pins a database's main file for the node's worker, which runs a long query on it.

Commits go to SQLite's WAL, and only a checkpoint changes the main file. So the main file keeps the
state of the last checkpoint for as long as the next one is deferred. Any checkpoint ends the pin,
and so does closing the database. What was read from the file is valid only if the pin is still
active afterwards.
"""

from collections.abc import Callable
from pathlib import Path

import msgspec

from zraft.faults.sqlite_files import PAGE_BYTES, frames_of
from zraft.machine.base import Ctx
from zraft.machine.levels import ClassVersion
from zraft.system.disk_space import spare_bytes
from zraft.system.files import fdatasync

MAX_CHANGED_BYTES = 32 << 20
"""Of distinct pages, on a leader. The next checkpoint writes them all between two heartbeats."""

MAX_WAL_BYTES = 256 << 20
SYNC_BYTES = 4 << 20

type RunQuery = Callable[[Ctx, bytes], bytes]
type Attempt = Callable[[RunQuery, Ctx, bytes], bytes]
"""Runs a query in the node, or gives up with `CommandError(LONG_QUERY)`."""


class Job(msgspec.Struct, frozen=True, array_like=True):
    """A query, with all that its answer depends on."""

    name: str  # of the class beside the store, or of the machine's directory
    path: bytes
    stored_index: int  # of the last commit in that file
    level: int
    version: ClassVersion
    is_held: bool
    position: tuple[int, int, int]  # of its `Ctx`
    stamp_ms: int
    call: bytes


class Answer(msgspec.Struct, frozen=True, array_like=True):
    """The outcome of a job."""

    code: int
    result: bytes
    explanation: bytes = b""  # see `zraft.machine.explanations`
    errors: tuple[str, ...] = ()  # for the node's log


class FilePin:
    """Whether one open database is pinned, and how much has been written to it meanwhile."""

    def __init__(self, directory: Path, wal_fd: int) -> None:
        self.is_active = False
        self._directory = directory
        self._wal_fd = wal_fd
        self._synced_bytes = 0
        self._frames = 0
        self._changed_pages: set[int] = set()

    @property
    def _changed_bytes(self) -> int:
        return len(self._changed_pages) * PAGE_BYTES

    def is_full(self, *, is_on_leader: bool) -> bool:
        """Return whether no further entries should be applied until the pin has ended."""
        costs_election = is_on_leader and self._changed_bytes >= MAX_CHANGED_BYTES
        return costs_election or self._synced_bytes >= MAX_WAL_BYTES

    def begin(self) -> None:
        """Defer checkpoints from now on. The WAL must be empty."""
        self.is_active = True
        self._synced_bytes = 0
        self._frames = 0

    def end(self) -> None:
        """Allow checkpoints again."""
        self.is_active = False
        self._changed_pages.clear()

    def can_continue(self, wal_bytes: int) -> bool:
        """After a commit, return whether the disk has room for a later checkpoint; OSError."""
        if wal_bytes < self._synced_bytes + SYNC_BYTES:
            return True
        fdatasync(self._wal_fd)  # or the checkpoint would have to sync all of it at once
        self._synced_bytes = wal_bytes
        for frame in frames_of(self._wal_fd, self._frames):
            self._changed_pages.add(frame.page)
            self._frames += 1
        return self._changed_bytes < spare_bytes(self._directory)  # all of those pages may be new
