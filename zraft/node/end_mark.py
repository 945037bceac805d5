"""Keeps a node's end mark (`zraft.storage.mark`) up to date, off the path of writes.

The mark is written between iterations, which makes it survive the process, and synced every few
seconds, which makes it survive the machine. A start and a clean stop make it exact.
"""

from collections.abc import Callable

from zraft import clock
from zraft.errors import StorageError
from zraft.events.spec import EventReporter
from zraft.storage.mark import EndMarkFile
from zraft.storage.snapshots.store import SnapshotStore
from zraft.storage.wal import Wal

SYNC_EVERY_MS = 5_000
PAUSE_FACTOR = 10
"""A sync blocks the node, so after a slow one the next waits this many times as long."""
MAX_PAUSE_MS = 60_000


class EndMarker:
    """Decides when the mark is written. `vouch(batch)` records a durable mark in `boot.json`.

    A failure does not stop the node: the mark stays true, and only lags. The next write to the log
    shows whether the disk is broken.
    """

    def __init__(
        self,
        mark: EndMarkFile,
        storage: Wal,
        store: SnapshotStore,
        *,
        vouch: Callable[[int], None],
        report: EventReporter,
        now_ms: Callable[[], int] | None = None,
    ) -> None:
        """The log must be loaded. `now_ms` replaces the host's clock. Raises StorageError."""
        self._now_ms = now_ms or clock.host_now_ms
        self._mark = mark
        self._storage = storage
        self._store = store
        self._vouch = vouch
        self._report = report
        self._sync_ms = self._now_ms() + SYNC_EVERY_MS
        self._has_failed = False
        self._write_and_sync()  # recovery may have added a batch

    def on_iteration(self) -> None:
        """Write the mark if the log has grown, and sync it if that is due."""
        now_ms = self._now_ms()
        is_due = now_ms >= self._sync_ms
        if is_due:
            self._sync_ms, self._has_failed = now_ms + SYNC_EVERY_MS, False
        if self._has_failed:
            return
        self._note_snapshot()
        try:
            self._mark.write(self._storage.end)
            if is_due:
                self._mark.sync()
                pause_ms = min(PAUSE_FACTOR * (self._now_ms() - now_ms), MAX_PAUSE_MS)
                self._sync_ms = max(self._sync_ms, now_ms + pause_ms)
        except StorageError as error:
            self._fail(error)

    def allow_format_2(self) -> None:
        """Record that this member can no longer go back to 0.6.0."""
        self._mark.allow_format_2()

    def finish(self) -> None:
        """Make the mark exact and durable, after the last write to the log."""
        try:
            self._write_and_sync()
        except StorageError as error:
            self._fail(error)

    def _write_and_sync(self) -> None:
        self._note_snapshot()
        end = self._storage.end
        self._mark.write(end)
        self._mark.sync()
        self._vouch(end.batch)

    def _note_snapshot(self) -> None:
        if self._store.newest is not None:
            self._mark.snapshot = self._store.newest.last_id

    def _fail(self, error: StorageError) -> None:
        self._has_failed = True
        self._report("storage.mark_failed", error=error.what, why=error.why)
