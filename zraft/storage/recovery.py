"""Startup recovery: combining a member's newest snapshot with its log.

A snapshot covers part of the log, and the two are written by different syncs, so a crash may fall
between them. These combinations can occur:

- The log has the snapshot's last entry, or starts right after it. This is the usual case.
- The snapshot is ahead of the log, or the log has another term at the snapshot's last index. The
  node crashed after it received a snapshot and before it started its log after it. It drops the log
  and starts it after the snapshot. This is safe: a snapshot holds only committed entries, so
  whatever part of this log is committed is in it (Raft §7).
- The newest snapshot is damaged. An older one will do, or none, if the log still reaches back to
  it.
- The log starts after the snapshot's end, or after index 1 without a snapshot. Acknowledged entries
  are missing, so the member must not start.
"""

from collections.abc import Sequence
from pathlib import Path

from zraft.core.model import Entries, EntryId, Recovered, SnapshotMeta
from zraft.errors import CorruptLogError
from zraft.storage.base import ASK_DOCTOR, Storage
from zraft.storage.mark import EndMarkFile, lost_data
from zraft.storage.snapshots.format import snapshot_name
from zraft.storage.snapshots.store import SnapshotStore

_REMEDIES = ("keep a copy of the directory for a diagnosis", ASK_DOCTOR)


def recover(storage: Storage, store: SnapshotStore, mark: EndMarkFile | None = None) -> Recovered:
    """Read snapshots and log, once, and return the durable state that results.

    `mark` is the one that `storage` was given; it names a snapshot that is missing.

    Raises:
        CorruptLogError: entries are missing, or something is damaged (exit 65).
        ForeignDataError: the data belongs to another cluster or member (exit 65).
        StorageError: an I/O error (exit 74).
    """
    meta = store.load()
    log = storage.load()
    marked = EntryId(0, 0) if mark is None else mark.snapshot
    check_fit(store.directory, meta, store.damaged, marked, log.compacted, log.hard_state.term)
    if meta is None:
        return log
    if not _holds(log, meta):
        storage.install(meta)
        storage.sync()
        empty = Entries(meta.index + 1, [], [])
        log = Recovered(log.hard_state, log.configuration, empty, meta.last_id)
    return log._replace(configuration=meta.configuration, snapshot=meta)


def check_fit(
    directory: Path,
    meta: SnapshotMeta | None,
    damaged: Sequence[CorruptLogError],
    marked: EntryId,
    compacted: EntryId,
    term: int,
) -> None:
    """Raise CorruptLogError unless a log can be combined with the snapshots in `directory`.

    Args:
        meta: the newest whole snapshot.
        damaged: what is wrong with newer ones, newest first.
        marked: the last snapshot that the mark knows of.
        compacted: the entry after which the log starts.
        term: the term of the log's hard state.
    """
    start, end = compacted.index, 0 if meta is None else meta.index
    if start > end:
        raise damaged[0] if damaged else _missing_snapshot(directory, start, end, marked)
    if meta is None:
        return
    if start == end and compacted != meta.last_id:
        why = f"the log starts after {compacted}, the snapshot ends at {meta.last_id}"
        raise _refuse("log and snapshot contradict each other", directory, why)
    if meta.term > term:
        why = f"the snapshot is of term {meta.term}, the log only of term {term}"
        raise _refuse("the log is older than the snapshot", directory, why)


def _missing_snapshot(directory: Path, start: int, end: int, marked: EntryId) -> CorruptLogError:
    """Return the error for a log that starts after `start`, while the snapshots end at `end`."""
    path = directory / snapshot_name(*marked) if marked.index >= start else directory
    have = f"the snapshot ends at {end}" if end else "there is no snapshot"
    why = f"the log starts after {start}; {have}"
    return lost_data("missing entries between snapshot and log", directory.parent, path, why)


def _holds(log: Recovered, meta: SnapshotMeta) -> bool:
    """Return whether the log has the snapshot's last entry, or starts right after it."""
    if log.compacted == meta.last_id:
        return True
    position = meta.index - log.entries.first_index
    return 0 <= position < len(log.entries.terms) and log.entries.terms[position] == meta.term


def _refuse(what: str, directory: Path, why: str) -> CorruptLogError:
    return CorruptLogError(what, path=str(directory), offset=0, why=why, try_=_REMEDIES)
