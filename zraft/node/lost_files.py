"""Noticing that a file which the next start needs is deleted or damaged, and repairing that.

A node has its whole state. So a new snapshot can replace the last one, and also the segments of the
log. If the open segment is lost, the log first goes on in a new one.
"""

from collections.abc import Callable, Iterator
from pathlib import Path

from zraft import clock
from zraft.core.model import SnapshotMeta
from zraft.events.spec import EventReporter
from zraft.node.server.server import Server
from zraft.storage.directory import BOOT_FILE, MEMBER_FILE
from zraft.storage.files import is_gone
from zraft.storage.mark import MARK_FILE
from zraft.storage.snapshots.store import SnapshotStore
from zraft.storage.wal import Wal
from zraft.system.directories import OpenDirectory

CHECK_MS = 2_000
RETRY_MS = 30_000  # each attempt may fill a disk that is nearly full
VERIFY_SLICE_MS = 5
VERIFIED_MS = 60_000  # a restart asks at its start, and again before each stop


class LostFiles:
    """Watches the files of one node."""

    def __init__(
        self,
        home: OpenDirectory,
        storage: Wal,
        store: SnapshotStore,
        server: Server,
        report: EventReporter,
    ) -> None:
        self._home = home
        self._storage = storage
        self._store = store
        self._raft = server.raft
        self._replica = server.replica
        self._snapshots = server.snapshots
        self._report = report
        self._reported: tuple[Path | None, int] | None = None  # with the count of snapshots then
        self._check_ms = 0
        self._retry_ms = 0
        self._verification: Iterator[None] | None = None
        self._verified: SnapshotMeta | None = None  # by identity: its replacement may be equal
        self._verified_ms = 0
        self._modified = store.newest, store.modified_ns()

    def find(self) -> tuple[Path | None, bool]:
        """Return a file that is deleted or known to be damaged, if any, and whether it is damaged.

        That includes tables that a snapshot has saved: long queries fail until the next start.
        """
        path, is_damaged = self._find_needed()
        if path is None and self._replica.durables is not None:
            return self._replica.durables.lost_directory(), False
        return path, is_damaged

    def _find_needed(self) -> tuple[Path | None, bool]:
        """The snapshot comes last: a node may start without it, so it must hide no other loss."""
        if path := self._storage.damaged_segment():
            return path, True
        if path := self._storage.lost_segment(self._is_gone) or self._lost_record():
            return path, False
        if path := self._store.damaged_snapshot():
            return path, True
        # Before the first snapshot, a start rebuilds a machine's files from the log.
        return (None if self._store.newest is None else self._lost_state()), False

    def description(self) -> str:
        """Return which file the next start needs and lacks, and why; empty if there is none."""
        path, is_damaged = self._find_needed()
        can_replay = self._raft.first_index == 1 and self._replica.durables is None
        if path is None or (can_replay and path.suffix == ".snap"):
            return ""
        return f"{path} is damaged" if is_damaged else f"{path} was deleted"

    def _lost_record(self) -> Path | None:
        names = (MEMBER_FILE, BOOT_FILE, MARK_FILE)
        gone = [name for name in names if self._is_gone(self._home.path / name)]
        can_start = gone in ([], [BOOT_FILE, MARK_FILE])  # these two only vouch for each other
        return None if can_start else self._home.path / gone[0]

    def _lost_state(self) -> Path | None:
        return self._store.lost_snapshot(self._is_gone) or self._snapshots.lost_state_files()

    def _is_gone(self, path: Path) -> bool:
        """Look where the next start would: a move of the whole cluster loses nothing."""
        home, cluster = self._home, self._home.path.parent
        if not home.is_in_place():
            beside = home.locate(cluster)
            if is_gone(beside / "cluster.toml") or is_gone(beside / home.path.name):
                return True
        return is_gone(home.locate(path))

    def verify(self) -> None:
        """Begin to read the whole snapshot, in slices, unless it was read a moment ago."""
        is_recent = self.is_verifying() or clock.now_ms() - self._verified_ms < VERIFIED_MS
        if not (is_recent and self._verified is self._store.newest):
            self._verified, self._verification = self._store.newest, self._store.verify_newest()
            self._verify_slice(self._verification)

    def _verify_if_modified(self) -> None:
        """Read the snapshot again if someone has written to it. This node never does."""
        meta, modified_ns = self._modified
        self._modified = self._store.newest, self._store.modified_ns()
        if meta is self._store.newest and modified_ns != self._modified[1]:
            self._verified = None
            self.verify()

    def is_verifying(self) -> bool:
        """Return whether the read that `verify` has begun is still going on."""
        return self._verification is not None

    def _verify_slice(self, steps: Iterator[None]) -> None:
        until_ms = clock.now_ms() + VERIFY_SLICE_MS
        for _ in steps:
            if clock.now_ms() >= until_ms:
                return
        self._verification, self._verified_ms = None, clock.now_ms()

    def next_deadline_ms(self) -> int | None:
        """Return when `on_iteration` has work that should not wait."""
        return 0 if self.is_verifying() else None

    def on_iteration(self) -> None:
        """Go on verifying, and call `repair` now and then."""
        if self._verification is not None:
            self._verify_slice(self._verification)
        if clock.now_ms() >= self._check_ms:
            self._check_ms = clock.now_ms() + CHECK_MS
            self.repair()

    def repair(self) -> None:
        """Begin a snapshot if that makes a loss good, unless an attempt has just failed."""
        self._verify_if_modified()
        self._store.check_size()
        self._check_log()
        may_begin = not self._snapshots.failure or clock.now_ms() >= self._retry_ms
        if may_begin and self._replace_lost():
            self._retry_ms = clock.now_ms() + RETRY_MS

    def end_pause(self) -> None:
        """Let `repair` try again at once, because an operator is about to stop this node."""
        self._retry_ms = 0

    def repair_at_stop(self, on_step: Callable[[], None]) -> bool:
        """Read the whole snapshot, as the next start will. Return whether it needs a new one."""
        for _ in self._store.verify_newest():
            on_step()
        self._check_log()
        return self._replace_lost()

    def _check_log(self) -> None:
        self._storage.check_segments(self._home.locate)
        if self._has_directory():
            self._storage.leave_lost_segment(self._is_gone)

    def is_snapshot_lost(self) -> bool:
        """Return whether the newest snapshot is of no use, and a new one would be."""
        is_deleted = self._lost_state() is not None and self._has_directory()
        return is_deleted or self._store.damaged_snapshot() is not None

    def _has_directory(self) -> bool:
        """If the whole directory is being deleted, a new file would only get in the way."""
        return not self._is_gone(self._home.path / MEMBER_FILE)

    def _replace_lost(self) -> bool:
        """Ask for a snapshot if that makes a loss good; return whether it does."""
        index = self._storage.lost_through(self._is_gone)
        can_compact = 0 < index <= self._replica.applied.index and self._has_directory()
        if can_compact:
            path = self._storage.damaged_segment() or self._storage.lost_segment(self._is_gone)
        elif self.is_snapshot_lost():
            path = self._store.damaged_snapshot() or self._lost_state()
        else:
            return False
        if self._reported != (path, self._snapshots.taken):
            self._reported = path, self._snapshots.taken
            self._report("storage.repairing", path=str(path))
        self._snapshots.replace_lost(index)
        return True
