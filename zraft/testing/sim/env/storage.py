"""The production WAL on a simulated disk, with a shadow copy of the durable state.

The invariants read the shadow, which is independent of the WAL's own bookkeeping: it adds a batch
only when `sync` has returned, and after a crash it is compared with the recovered log. Recovery
must return exactly what was synced, with or without the whole batch that was being written.

The shadow is never compacted, and entries that a snapshot replaced are filled in from the committed
log. So a list position always corresponds to a log index.
"""

from collections.abc import Callable
from pathlib import Path

from zraft.core.model import (
    Configuration,
    Entries,
    EntryId,
    HardState,
    MemberId,
    Recovered,
    SnapshotMeta,
)
from zraft.errors import CorruptLogError
from zraft.events.spec import EventReporter
from zraft.storage.base import Identity, LoadWindow, StorageStats
from zraft.storage.mark import EndMarkFile
from zraft.storage.recovery import recover
from zraft.storage.snapshots.store import SnapshotStore
from zraft.storage.wal import Wal
from zraft.testing.sim.env.disk import SimulatedDisk
from zraft.testing.sim.trace import Violation

CLUSTER_ID = 0x5A52414654  # any number: all frames and files of a world carry it


type Change = tuple[HardState | None, Entries | None] | SnapshotMeta | EntryId
"""One part of a batch: a save, an installed snapshot, or a compaction point."""


def _nothing_committed(index: int) -> list[int]:
    raise AssertionError(f"no committed log is available up to {index}")


class Shadow:
    """The state that is durable on one member's disk, and the pending batch that may be.

    `committed_terms(index)` returns the terms of the committed entries up to `index`.
    """

    __slots__ = ("committed_terms", "compacted", "hard_state", "payloads", "pending", "terms")

    def __init__(self, committed_terms: Callable[[int], list[int]] = _nothing_committed) -> None:
        self.committed_terms = committed_terms
        self.hard_state = HardState()
        self.compacted = EntryId(0, 0)
        self.terms: list[int] = []  # from index 1, including compacted entries
        self.payloads: list[bytes] = []
        self.pending: list[Change] = []

    def commit(self) -> int | None:
        """Add the batch that was synced; return the first index that it replaced, or None."""
        replaced: list[int] = []
        for change in self.pending:
            if isinstance(change, SnapshotMeta):
                replaced += self._install(change)
            elif isinstance(change, EntryId):
                self.compacted = change
            else:
                replaced += self._save(*change)
        self.pending.clear()
        return min(replaced, default=None)

    def _save(self, hard_state: HardState | None, entries: Entries | None) -> list[int]:
        if hard_state is not None:
            self.hard_state = hard_state
        if entries is None:
            return []
        kept = entries.first_index - 1
        replaced = [kept + 1] if kept < len(self.terms) else []
        self.terms[kept:] = entries.terms
        self.payloads[kept:] = entries.payloads
        return replaced

    def _install(self, meta: SnapshotMeta) -> list[int]:
        if meta.index <= self.compacted.index:
            return []
        self.compacted = meta.last_id
        if meta.index <= len(self.terms) and self.terms[meta.index - 1] == meta.term:
            return []
        replaced = [meta.index + 1] if meta.index < len(self.terms) else []
        self.terms = self.committed_terms(meta.index)
        self.payloads = [b""] * meta.index  # in no log: never compared
        return replaced

    def check_recovered(self, recovered: Recovered) -> bool:
        """Compare with what a crash left; return whether the current batch survived.

        Raises:
            Violation: it is neither what was synced, nor that and the whole batch.
        """
        had_pending = bool(self.pending)
        if self._equals(recovered):
            self.pending.clear()
            return False
        self.commit()
        if had_pending and self._equals(recovered):
            return True
        first, last = recovered.entries.first_index, recovered.entries.last_index
        raise Violation(
            f"recovery gave {recovered.hard_state} and entries {first} to {last}; synced were "
            f"{self.hard_state} and entries {self.compacted.index + 1} to {len(self.terms)}"
        )

    def _equals(self, recovered: Recovered) -> bool:
        return (
            recovered.hard_state == self.hard_state
            and recovered.compacted == self.compacted
            and recovered.entries.terms == self.terms[self.compacted.index :]
            and recovered.entries.payloads == self.payloads[self.compacted.index :]
        )


class SimStorage:
    """A member's log during one run of its process; satisfies `Storage`."""

    def __init__(
        self,
        member_id: MemberId,
        disk: SimulatedDisk,
        shadow: Shadow,
        segment_bytes: int,
        report: EventReporter,
        *,
        window: LoadWindow | None = None,
        mark: EndMarkFile | None = None,
    ) -> None:
        self.before_read: Callable[[], None] | None = None  # may fail it, or end the process
        self.shadow = shadow
        self.replaced: int | None = None  # by the last sync: the first index that was overwritten
        self.survived: bool | None = None  # the last batch, if one was being written at a crash
        self.wal = Wal(
            log_directory(member_id),
            Identity(CLUSTER_ID, member_id),
            segment_bytes=segment_bytes,
            files=disk,
            report=report,
            window=window,
            mark=mark,
        )
        # Called for every iteration of every node, so it avoids another frame on the stack.
        self.prepare = self.wal.prepare
        self.free_piece = self.wal.free_piece
        self.allow_format_2 = self.wal.allow_format_2

    def load(self) -> Recovered:
        """Read the log, and compare it with the shadow; see `Storage.load`."""
        recovered = self.wal.load()
        had_pending = bool(self.shadow.pending)
        survived = self.shadow.check_recovered(self._with_all_payloads(recovered))
        self.survived = survived if had_pending else None
        return recovered

    def _with_all_payloads(self, recovered: Recovered) -> Recovered:
        """Read the released payloads back, so that each start checks where the log finds them."""
        entries, count = recovered.entries, len(recovered.released.sizes)
        payloads: list[bytes] = []
        while len(payloads) < count:
            wanted = entries.first_index + len(payloads), entries.first_index + count - 1
            payloads += self._read(*wanted).payloads
        whole = entries._replace(payloads=payloads + entries.payloads[count:])
        return recovered._replace(entries=whole)

    def read_entries(self, first_index: int, last_index: int) -> Entries:
        """Read entries back, and compare them with the shadow; see `EntryReader`."""
        if self.before_read is not None:
            self.before_read()
        entries = self._read(first_index, last_index)
        synced = slice(first_index - 1, entries.last_index)
        if entries != (first_index, self.shadow.terms[synced], self.shadow.payloads[synced]):
            raise Violation(f"the entries read back from {first_index} on are not the synced ones")
        return entries

    def _read(self, first_index: int, last_index: int) -> Entries:
        try:
            return self.wal.read_entries(first_index, last_index)
        except CorruptLogError as error:  # a server would hide it behind a snapshot
            raise Violation(f"entry {first_index} cannot be read back: {error.why}") from error

    def save(self, hard_state: HardState | None, entries: Entries | None) -> None:
        """Add to the batch; see `Storage.save`."""
        self.wal.save(hard_state, entries)
        self.shadow.pending.append((hard_state, entries))

    def install(self, meta: SnapshotMeta) -> None:
        """Start after a snapshot; see `Storage.install`."""
        self.wal.install(meta)
        self.shadow.pending.append(meta)

    def compact(self, first_index_to_keep: int) -> None:
        """Discard old entries; see `Storage.compact`."""
        index = first_index_to_keep - 1
        if index > self.shadow.compacted.index:
            self.shadow.pending.append(EntryId(index, self.shadow.terms[index - 1]))
        self.wal.compact(first_index_to_keep)
        self.shadow.commit()

    def sync(self) -> None:
        """Make the batch durable; see `Storage.sync`."""
        self.wal.sync()
        self.replaced = self.shadow.commit()

    def stats(self) -> StorageStats:
        """Return the log's counters."""
        return self.wal.stats()

    def close(self) -> None:
        """Close the log; drop what was not synced."""
        self.wal.close()


def shadow_of(
    member_id: MemberId, disk: SimulatedDisk, committed_terms: Callable[[int], list[int]]
) -> Shadow:
    """Recover a disk that has no shadow, and return one. Raises what a start on it would."""
    identity = Identity(CLUSTER_ID, member_id)
    wal = Wal(log_directory(member_id), identity, files=disk)
    recovered = recover(wal, SnapshotStore(snapshot_directory(member_id), identity, files=disk))
    disk.kill()
    shadow, compacted_index = Shadow(committed_terms), recovered.compacted.index
    shadow.hard_state, shadow.compacted = recovered.hard_state, recovered.compacted
    shadow.terms = committed_terms(compacted_index) + list(recovered.entries.terms)
    shadow.payloads = [b""] * compacted_index + list(recovered.entries.payloads)
    return shadow


def member_directory(member_id: MemberId) -> Path:
    """Return where a member's files are on its own disk."""
    return Path(f"/n{member_id}")


def snapshot_directory(member_id: MemberId) -> Path:
    """Return where a member's snapshots are on its own disk."""
    return Path(f"/n{member_id}/snap")


def log_directory(member_id: MemberId) -> Path:
    """Return where a member's log is on its own disk."""
    return Path(f"/n{member_id}/wal")


def make_empty_disk(member_id: MemberId) -> SimulatedDisk:
    """Return a disk with a member's empty directory, everything durable."""
    disk = SimulatedDisk()
    disk.mkdir(member_directory(member_id))
    disk.sync_everything()
    return disk


def make_disk(member_id: MemberId, configuration: Configuration) -> SimulatedDisk:
    """Return a disk with an empty log, everything durable."""
    disk = make_empty_disk(member_id)
    directory = log_directory(member_id)
    Wal.create(directory, Identity(CLUSTER_ID, member_id), configuration, files=disk)
    disk.sync_everything()
    return disk
