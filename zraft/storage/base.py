"""The interface of a node's durable storage, and its guarantees.

`save` only buffers. `sync` makes everything buffered since the last `sync` durable, with one
write and one fdatasync, or raises StorageError. After a failed `sync` the object is unusable and
the node stops. It never retries, because a second fsync may report success for pages that the
kernel has dropped.

Everything in one `sync` is one batch: after a crash, either the whole batch is there or none of it.
So a crash cannot separate the term, the vote and the entries of one iteration of the loop.

`load` is called once, before the first `save`. It returns exactly what was synced, plus at most one
batch that was written but not known to be synced.
"""

from typing import NamedTuple, Protocol

from zraft.advice import suggest
from zraft.core.model import (
    Configuration,
    Entries,
    EntryCodec,
    HardState,
    MemberId,
    Recovered,
    SnapshotMeta,
)

ASK_DOCTOR = suggest("doctor", note="says whether the other nodes can replace this member")
"""The advice for lost data. A replacement needs a quorum, of which a node's files know nothing."""


class Identity(NamedTuple):
    """The owner of stored data. Checked at every open; a mismatch is a ForeignDataError."""

    cluster_id: int  # 64 random bits, made by `cluster up`
    member_id: MemberId


class StorageStats(NamedTuple):
    """Counters for `status` and the bench."""

    syncs: int
    last_sync_us: int
    max_sync_us: int
    total_sync_us: int
    slow_syncs: dict[str, int]  # how many took longer than each limit
    bytes_written: int
    segments: int
    repaired_bytes: int  # dropped from a torn tail at the last `load`


class LoadWindow(NamedTuple):
    """Asks `load` to keep only the newest payloads in memory; see `Recovered.released`."""

    size_bytes: int
    codec: EntryCodec  # finds the configurations in the other payloads


def no_report(event: str, /, **fields: object) -> None:
    """Ignore the event."""


class Storage(Protocol):
    """The durable term, vote and log of one member, for one owner in one thread."""

    def load(self) -> Recovered:
        """Read everything, repair a torn end, and return what is durable.

        Raises:
            CorruptLogError: the log is damaged; names file and offset (exit 65).
            ForeignDataError: the data belongs to another cluster or member (exit 65).
            StorageError: an I/O error (exit 74).
        """
        ...

    def save(self, hard_state: HardState | None, entries: Entries | None) -> None:
        """Add to the current batch. `entries` replaces all entries from its `first_index` on."""
        ...

    def install(self, meta: SnapshotMeta) -> None:
        """Start the log after a snapshot whose file is durable, as part of the current batch.

        If the log has the snapshot's last entry, with the same index and term, the entries after it
        stay. Otherwise the whole log is dropped, because everything committed is in the snapshot
        (Raft §7, rules 6 and 7 of InstallSnapshot). A snapshot that is not newer than the start of
        the log changes nothing.
        """
        ...

    def compact(self, first_index_to_keep: int) -> None:
        """Discard entries before `first_index_to_keep`, which a durable snapshot must cover.

        This is durable when it returns. Call it only when everything saved is synced. `prepare`
        frees the space later.

        Raises:
            StorageError: an I/O error (exit 74); the object is unusable afterwards.
        """
        ...

    def sync(self) -> None:
        """Make the current batch durable. Does nothing if nothing was saved.

        Raises:
            StorageError: an I/O error (exit 74); the object is unusable afterwards.
        """
        ...

    def prepare(self, budget_bytes: int) -> bool:
        """Do one small piece of work ahead of time; return whether there is more to do.

        This deletes one segment that is no longer needed, fills at most `budget_bytes` of the next
        one with zeros, or syncs zeros written some calls ago. Call it once per iteration when the
        loop has nothing urgent to do. Filling a whole segment at once would cause an election: 16
        MiB take longer than a heartbeat.
        """
        ...

    def free_piece(self) -> bool:
        """Free a piece of the space that compacted entries take; return whether there was any.

        `prepare` does this too, but a node that is always busy never calls that.
        """
        ...

    def stats(self) -> StorageStats:
        """Return the counters."""
        ...

    def close(self) -> None:
        """Close the files. A batch that is not synced is lost, as in a crash."""
        ...


class EntryReader(Protocol):
    """Reads durable entries back. Only a core with `Settings.window_bytes` needs this."""

    def read_entries(self, first_index: int, last_index: int) -> Entries:
        """Return synced entries that are not compacted: the first one, and as many as are near it.

        Raises:
            CorruptLogError: they are damaged.
            StorageError: an I/O error. After either error, the storage is still usable.
        """
        ...


__all__ = [
    "Configuration",
    "Entries",
    "HardState",
    "Identity",
    "Recovered",
    "Storage",
    "StorageStats",
    "no_report",
]
