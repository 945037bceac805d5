"""Answers the core's fetches with entries from the disk (`zraft.core.window`).

One step is one short read. The core has at most one fetch for each follower and one for the state
machine, and they take turns.

If applied entries cannot be read, the node still has their effect. It takes a snapshot and drops
them from its log, so the follower gets that snapshot. Until then the read is repeated now and then,
because the snapshot may fail too. If entries that are not applied cannot be read, the node stops.
"""

from collections.abc import Sequence

from zraft.core.model import Fetch, MemberId
from zraft.core.raft import Raft
from zraft.errors import StorageError
from zraft.events.spec import EventReporter
from zraft.node.server.snapshots.snapshotter import Snapshotter
from zraft.storage.base import EntryReader

RETRY_MS = 5_000


class Fetcher:
    """Keeps the fetches that the core has handed out, until they are answered or outdated."""

    def __init__(
        self, raft: Raft, reader: EntryReader | None, snapshots: Snapshotter, report: EventReporter
    ) -> None:
        assert reader is not None or raft.state.settings.window_bytes is None, "nothing can fetch"
        self._raft = raft
        self._reader = reader
        self._snapshots = snapshots
        self._report = report
        self.waiting: dict[MemberId, tuple[Fetch, int]] = {}
        """The newest fetch for each peer, oldest first, and when it is due."""

    def take(self, fetches: Sequence[Fetch]) -> None:
        """Accept the fetches of a Ready. Each replaces an earlier one for its peer."""
        for fetch in fetches:
            self.waiting[fetch.peer] = fetch, 0

    def step(self, now_ms: int) -> bool:
        """Handle the oldest fetch that is due; return False if there is none.

        Raises:
            StorageError: entries that this node has not applied are damaged or unreadable.
        """
        fetch = next((one for one, due_ms in self.waiting.values() if due_ms <= now_ms), None)
        if fetch is None:
            return False
        del self.waiting[fetch.peer]
        if self._raft.wants_entries(fetch):
            self._answer(fetch, now_ms)
        return True

    def _answer(self, fetch: Fetch, now_ms: int) -> None:
        assert self._reader is not None
        index = fetch.first_index
        try:
            entries = self._reader.read_entries(index, fetch.last_index)
        except StorageError as error:
            if index > self._raft.state.applied_index:
                raise
            reason = f"{error.what}: {error.why}"
            self._report("storage.read_failed", peer=fetch.peer, index=index, reason=reason)
            self.waiting[fetch.peer] = fetch, now_ms + RETRY_MS
            self._snapshots.compact_through(index, now_ms)
        else:
            self._raft.on_fetched(fetch, entries, now_ms=now_ms)
