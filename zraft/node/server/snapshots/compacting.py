"""Drops what a snapshot has made obsolete, in steps that are short enough for one iteration each.

The core decides which entries stay. Then, in this order:

    1  the log on disk is compacted. No further snapshot is written before that
    2  the log in memory is trimmed
    3  the frozen state of an abandoned snapshot is freed
    4  older snapshots are deleted, and then the log's old segments
"""

from zraft.errors import StorageError
from zraft.faults import crashpoints
from zraft.node.server.environment import Environment


class Compactor:
    """Takes those steps when `Snapshotter` has a time slice for them."""

    def __init__(self, env: Environment) -> None:
        self.first_index = 0
        """The first entry that the disk must keep, while step 1 is due; otherwise 0."""
        self._env = env
        self._report = env.report
        self._trims = False
        self._abandoned: list[object] = []

    def begin(self, first_index: int) -> None:
        """Drop the entries before this one, which the core has given up."""
        self.first_index = first_index
        self._trims = True

    def cancel(self) -> None:
        """Leave out step 1, because a received snapshot replaces more of the log."""
        self.first_index = 0

    def free_later(self, pieces: list[object]) -> None:
        """Take the containers of a snapshot that was not finished."""
        self._abandoned += pieces

    def compact_disk(self) -> None:
        """Take step 1; StorageError (exit 74)."""
        self._env.storage.compact(self.first_index)
        self.first_index = 0
        crashpoints.reach("snapshot.log-cut")

    def free_piece(self) -> bool:
        """Take a part of the steps 2 to 4; return whether any was left."""
        env = self._env
        if self._trims:
            self._trims = env.raft.trim_log()
        elif self._abandoned:
            ends_ns = env.clock_ns() + env.limits.snapshots.slice_ms * 1_000_000
            self._abandoned.pop()
            while self._abandoned and env.clock_ns() < ends_ns:
                self._abandoned.pop()
        elif env.store.has_replaced:
            try:
                env.store.clean_up()
            except StorageError as error:  # harmless
                self._report("snapshot.not_freed", reason=error.why or error.what)
        else:
            return env.storage.free_piece()
        return True
