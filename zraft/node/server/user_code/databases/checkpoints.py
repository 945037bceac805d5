"""Snapshots on a node with durable machines (ADR 38).

    checkpoint   takes the place of the periodic snapshot. For each durable machine, it has only the
                 index and the digest that its files have durably reached. It is never sent.
                 The order: commit, sync, the checkpoint's file, compact the log, trim the journal
    full         also has the machines' files. It is taken for a follower or an operator

A full snapshot doubles the disk space and slows a start, so a checkpoint replaces it once its
readers have had their time. It also fails, or is replaced early, rather than take the room that
the log and the files need (`zraft.system.disk_space`). A checkpoint is what frees the log, so it
may. A backup is most wanted when the disk is nearly full, so it may borrow from that room while
little is written.

A follower gets a full snapshot only after a scan of the tables (`scans`). Until then the cluster
may have no majority, and the disk has room for one copy. So no step may need a commit or more room:

    the follower leaves         the scan and the snapshot go on, unless another node leads
    the transfer breaks off     the same snapshot is sent again, without another scan
    the scan finds no room      a checkpoint replaces the full snapshot, even at the same index
    it finds a malformed file   a full snapshot that has trusted its free list is taken again
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING

from zraft.core.model import NOBODY, SnapshotMeta
from zraft.core.state import FAR_MS
from zraft.errors import MachineError, StorageError
from zraft.machine.replica import Replica
from zraft.machine.sections import Section
from zraft.node.server.environment import Environment
from zraft.node.server.snapshots.pacing import EVERY_MS
from zraft.node.server.snapshots.snapshotter import State
from zraft.node.server.snapshots.transfers import SnapshotSender
from zraft.node.server.snapshots.writing import PendingSnapshot
from zraft.node.server.user_code.snapshots import SettledSnapshotter
from zraft.node.server.user_code.verification.verifier import ResultVerifier
from zraft.system.disk_space import reserve_bytes, used_bytes

if TYPE_CHECKING:
    from zraft.machine.database.machine import DatabaseMachine
    from zraft.node.server.user_code.databases.scans import TableScans

COMMIT_MS = 50
"""The longest life of a group. No reply waits for a commit, which costs a full iteration."""

FREQUENCY = 8
"""How many checkpoints are taken in `min_log_bytes`. They are cheap, and keep a start short."""

KEEP_MS = 30_000
KEEP_BYTES_PER_MS = 10_000
"""A full snapshot stays for `KEEP_MS`, and for as long as it takes to read it at this rate."""

DROP_BELOW_BYTES = -(8 << 20)
"""With less to spare, a full snapshot is not kept. One that has only just fitted gets a margin."""

BACKUP_SHARE = 0.75
WRITE_FACTOR = 8
"""A backup may borrow this share of the reserve, less so many times what is written meanwhile."""


class Checkpointer(SettledSnapshotter):
    """A `Snapshotter` that also commits. Each method may raise StateFilesError (exit 74 or 65)."""

    def __init__(
        self,
        env: Environment,
        replica: Replica,
        sending: SnapshotSender,
        verifier: ResultVerifier,
        *,
        scans: TableScans | None,
        spare_bytes: Callable[[], int],
    ) -> None:
        """Restore as a `Snapshotter` does, and check that the files fit the log."""
        assert replica.durables is not None, "other replicas take plain snapshots"
        self._durables = replica.durables
        self._scans = scans
        self._spare_bytes = spare_bytes
        self._spares_room = False  # the snapshot that is being written leaves that reserve
        self._frozen_bytes = 0  # of the log that it would compact
        self._frozen_tables_bytes = 0  # on the disk, when the last full one began
        self._checkpoint: SnapshotMeta | None = None  # by identity: a full one may have its index
        self._scanned: SnapshotMeta | None = None  # the last one that a scan has let pass
        self._is_preparing = False  # a follower has asked, and there is no such snapshot yet
        self._takes_checkpoint = False  # of the snapshot that is being written
        self._wants_full = False  # of the next one
        self._is_awaited = False  # an operator waits for a full one
        self._all_full_ms = 0  # until then, a backup may be looking for a full one
        self._keep_ms = 0  # until then, only the log's growth replaces a full one
        self._frozen_at: dict[str, int] = {}  # each machine's index in the one being written
        self._saved_at: dict[str, int] = {}  # and in the last one that is durable
        self._frozen_malformed: set[DatabaseMachine] = set()  # when the one being written began
        self._saved_malformed: set[DatabaseMachine] = set()  # and the last one that is durable
        self._now_ms = 0
        self._commit_ms = FAR_MS
        self._durables.check_within(env.raft.last_id.index)
        super().__init__(env, replica, sending, verifier)
        if replica.is_from_checkpoint:
            self._checkpoint = self._store.newest
            self.limit_bytes = self._next_limit()
        # The replay must not wait for a quorum: that may need a follower which needs a full
        # snapshot, and none can be taken before the replay has ended.
        for runner in self._durables:
            if runner.is_replaying:
                runner.check_term(self._raft.state.log.term(runner.stored_index))
                self._raft.on_applied_before(runner.stored_index)

    # State

    @property
    def _full(self) -> SnapshotMeta | None:
        """The newest snapshot, unless it is a checkpoint."""
        return None if self._store.newest is self._checkpoint else self._store.newest

    def lost_state_files(self) -> Path | None:
        """Return a machine's deleted directory, unless a full snapshot has its files."""
        return self._durables.lost_directory() if self._full is None else None

    def sendable_bytes_written(self) -> int | None:
        """Return the size so far of a full snapshot; None if none is being written."""
        return None if self._takes_checkpoint else super().sendable_bytes_written()

    def counters(self) -> dict[str, int]:
        """Return the counters for `status`."""
        return super().counters() | {"snapshot.lacks_files": int(self._full is None)}

    def next_deadline_ms(self) -> int:
        """Return when `work` has something to do."""
        if not self._is_settled():
            return self.sending.next_deadline_ms()
        return min(self._commit_ms, super().next_deadline_ms())

    def _can_step(self) -> bool:
        return self._is_settled()  # a step may commit the open groups

    def _is_urgent(self) -> bool:
        return self._spares_room  # a full one, for a follower or an operator

    def _min_log_bytes(self) -> int:
        return max(1, super()._min_log_bytes() // (1 if self._full else FREQUENCY))

    # Input

    def bytes_until_due(self, most: int) -> int:
        """Return after how many more bytes of entries a snapshot begins, or `most` if later."""
        return super().bytes_until_due(most) if self._durables.are_current else most

    def on_entries(self, size_bytes: int) -> None:
        """Commit full groups. Their journal counts like entries: a result may dwarf its command."""
        if self._is_settled():
            super().on_entries(size_bytes + self._durables.commit_full_groups())
            if self._commit_ms == FAR_MS and self._durables.has_open_groups:
                # A quick iteration skips `work`.
                self._commit_ms = self._raft.state.now_ms + COMMIT_MS
        else:
            super().on_entries(size_bytes)
            self.owed_bytes = 0  # no snapshot can advance before more entries are applied

    def on_settled(self, now_ms: int) -> None:
        """Do the work that has waited for the state to be settled."""
        self.on_entries(0)
        super().on_settled(now_ms)
        self.work(now_ms)

    def restore(self, meta: SnapshotMeta) -> None:
        """Start to restore a received snapshot. Entries that are not settled must not be stored."""
        super().restore(meta)
        if not self._is_settled():
            for runner in self._durables:
                runner.drop_group()

    def work(self, now_ms: int) -> None:
        """Commit groups that have waited, and do one slice of a snapshot's work."""
        self._now_ms, applied_index = now_ms, self._replica.applied.index
        self.wants_entry = False
        self._durables.check_progress(applied_index)
        if now_ms >= self._commit_ms and self._is_settled():
            self._durables.commit()
        is_open = self._durables.has_open_groups
        self._commit_ms = min(self._commit_ms, now_ms + COMMIT_MS) if is_open else FAR_MS
        if now_ms >= self._due_ms and not self._is_settled():
            self._free_disk_space()
        super().work(now_ms)
        if self._is_preparing and not self.sending.waiting:
            self._prepare_for_return(now_ms)
        if (full := self._full) is not None and not self.is_taking:
            self._maybe_replace(full, now_ms)

    def _free_disk_space(self) -> None:
        """Take a step that commits nothing. Between two repairs, the state may never be settled."""
        if self.state is State.COMPACTING:
            self._compactor.compact_disk()
        elif self.restorer.may_free_snapshots:
            self._compactor.free_piece()

    def _prepare_for_return(self, now_ms: int) -> None:
        """Go on for a follower that has left. It may never stay for a whole scan and snapshot."""
        assert self._scans is not None
        if self._raft.state.leader_id not in (NOBODY, self._raft.state.me):
            self._is_preparing = False
        elif not self._may_send(now_ms):
            self._is_preparing = self._scans.is_under_way(now_ms)
        elif self._is_preparing and not self.is_taking:
            self._request_full()

    def _is_in_the_way(self) -> bool:
        """Return whether a full snapshot that has no reader takes the room for a scan."""
        if self._scans is None or self._full is None or not self._scans.lacks_room(self._now_ms):
            return False
        is_sent = self.sending.next_deadline_ms() < FAR_MS
        return not (is_sent or self._is_awaited or self._now_ms < self._all_full_ms)

    def _malformed(self) -> set[DatabaseMachine]:
        return {database for database in self._durables.databases if not database.clears_copies}

    def _may_lack_rows(self) -> bool:
        """Return whether the full snapshot has cleared a file that later proved malformed."""
        return self._full is not None and not self._malformed() <= self._saved_malformed

    def _keep(self, full: SnapshotMeta, now_ms: int) -> None:
        self._keep_ms = now_ms + KEEP_MS + full.size_bytes // KEEP_BYTES_PER_MS

    def _maybe_replace(self, full: SnapshotMeta, now_ms: int) -> None:
        if self._is_awaited or self.sending.next_deadline_ms() < FAR_MS:
            self._keep(full, now_ms)
        if self._is_awaited:
            self._is_awaited, self._all_full_ms = False, self._keep_ms
        spare_bytes = self._spare_bytes()
        if spare_bytes < DROP_BELOW_BYTES and spare_bytes + self._borrowed_bytes() < 0:
            self._keep_ms = self._all_full_ms = 0
        has_failed = bool(self.failure) and self._takes_checkpoint
        is_in_the_way = self._is_in_the_way()
        is_time = now_ms >= self._keep_ms or is_in_the_way
        is_time &= not (has_failed or self.is_compacting)
        if not (is_time and self._has_files()) or self._durables.lost_directory() is not None:
            return
        if is_in_the_way or full.index < self._replica.applied.index:
            self.begin()
        elif full.index == self._raft.last_id.index:
            # At the same index, the rename would free the whole file in one long step. So if it
            # can wait, an idle leader appends an empty entry, which also serves its followers.
            self.wants_entry = self._raft.takes_proposals

    def _has_files(self) -> bool:
        """Return False as long as no entry has reached a durable machine."""
        return any(runner.last_index for runner in self._durables)

    # Taking

    def request(self) -> int:
        """Take a full snapshot of all that is applied; return its least index."""
        self._is_awaited = True
        self._request_full()
        return self._replica.applied.index

    def save_at_stop(self, now_ms: int) -> Iterator[int]:
        """Take a last checkpoint. A full snapshot would find no reader any more."""
        self._wants_full = False
        self._all_full_ms = 0
        return super().save_at_stop(now_ms)

    def _request_full(self) -> None:
        self._wants_full = self._is_requested = True
        self._due_ms = 0

    def _may_send(self, now_ms: int) -> bool:
        if self._scans is None:
            return True
        full = self._full
        if full is not None and not self._can_send(full):
            full = None
        if full is None or full is not self._scanned:
            self._is_preparing = True
            if not self._scans.may_send(now_ms):
                return False
            self._scanned = full
        self._is_preparing = full is None
        return not self._scans.is_damaged

    def _can_send(self, newest: SnapshotMeta) -> bool:
        return newest is self._full and not self._may_lack_rows() and super()._can_send(newest)

    def _retake(self) -> None:
        if self._taking is None or self._takes_checkpoint:
            self._request_full()

    def _lacks(self, index: int) -> bool:
        is_wrong_kind = self._wants_full if self._full is None else self._is_in_the_way()
        return is_wrong_kind or self._may_lack_rows() or super()._lacks(index)

    def begin(self) -> int:
        """Freeze the current state, unless the files are at another index."""
        if not self._durables.are_current or (self._taking is None and self._defers()):
            return self._replica.applied.index
        index = super().begin()
        self._wants_full &= self._is_requested
        return index

    def _defers(self) -> bool:
        """Also wait for a long query. The next one does not start before `on_settled`."""
        if not super()._defers() and self._durables.is_pinned:
            self._is_deferred = True
            self._due_ms = min(self._due_ms, self._now_ms + EVERY_MS)
        return self._is_deferred

    def _freeze(self) -> Iterator[Section]:
        is_full = self._wants_full or self._now_ms < self._all_full_ms
        is_lost = self._durables.lost_directory() is not None  # no start would find the files
        self._takes_checkpoint = self._has_files() and not (is_full or is_lost)
        self._spares_room = self._has_files() and is_full and not is_lost
        self._frozen_bytes, self._log_bytes = self._log_bytes, 0
        if self._spares_room:
            self._frozen_tables_bytes = self._tables_bytes()
            self._need_room(self._frozen_tables_bytes)
        self._frozen_at = {runner.name: runner.last_index for runner in self._durables}
        self._frozen_malformed = self._malformed()
        return self._replica.checkpoint() if self._takes_checkpoint else self._replica.snapshot()

    def _write(self, taking: PendingSnapshot, ends_ns: int) -> None:
        if self._spares_room:
            self._need_room(0)
        super()._write(taking, ends_ns)

    def _tables_bytes(self) -> int:
        return sum(used_bytes(runner.directory) for runner in self._durables)

    def _borrowed_bytes(self) -> int:
        """Return how much of the reserve a full snapshot may take."""
        if not (self._is_awaited or self._now_ms < self._all_full_ms):
            return 0
        reserve = min(reserve_bytes(runner.directory) for runner in self._durables)
        # A short command may write many rows, so the log alone does not tell.
        written_bytes = max(self._log_bytes, self._tables_bytes() - self._frozen_tables_bytes)
        return max(0, int(reserve * BACKUP_SHARE) - WRITE_FACTOR * written_bytes)

    def _need_room(self, size_bytes: int) -> None:
        lacking_bytes = size_bytes - self._spare_bytes()
        if lacking_bytes > 0:
            lacking_bytes -= self._borrowed_bytes()
        if lacking_bytes > 0:
            raise StorageError(
                "the disk has no room for a full snapshot",
                why=f"it needs at least {(lacking_bytes >> 20) + 1} MiB more free space",
                try_="free some space on this disk",
            )

    def _publish(self, taking: PendingSnapshot) -> None:
        before = self._store.newest
        try:
            super()._publish(taking)
        finally:  # it may fail after the file has become the newest
            if self._takes_checkpoint and self._store.newest is not before:
                self._checkpoint = self._store.newest
        self.limit_bytes = self._next_limit()

    def _report_saved(self, meta: SnapshotMeta, now_ms: int) -> None:
        super()._report_saved(meta, now_ms)
        self._saved_at, self._saved_malformed = self._frozen_at, self._frozen_malformed
        if not self._takes_checkpoint:
            self._retake_ms = 0  # that pause is for attempts that fail
            self._keep(meta, now_ms)

    def _free_piece(self) -> bool:
        if super()._free_piece():
            return True
        return self._durables.are_current and any(
            runner.forget_piece(self._saved_at.get(runner.name, 0)) for runner in self._durables
        )

    def _fail(self, index: int, error: StorageError | MachineError) -> None:
        for runner in self._durables:
            runner.check_failure()
        # A follower asks again every few seconds, which must not put off the checkpoints.
        is_for_follower = self._spares_room and not self._is_awaited
        log_bytes = self._frozen_bytes + self._log_bytes if is_for_follower else 0
        self._is_awaited, self._all_full_ms = False, 0  # a checkpoint may still find room
        self._is_preparing = False
        super()._fail(index, error)
        self._log_bytes = log_bytes
