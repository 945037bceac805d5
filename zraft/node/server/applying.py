"""Applies committed entries in time slices, and answers the requests that wait for them."""

from __future__ import annotations

from collections.abc import Callable

from zraft.core.model import Entries
from zraft.core.raft import Raft
from zraft.faults import crashpoints
from zraft.machine.replica import ApplyBatch, Replica
from zraft.node.server.routing import RequestRouter
from zraft.node.server.snapshots import Snapshotter


class Applier:
    """Holds the committed entries that the core has handed out, until they are applied."""

    def __init__(
        self,
        raft: Raft,
        replica: Replica,
        routing: RequestRouter,
        snapshots: Snapshotter,
        clock_ns: Callable[[], int],
    ) -> None:
        self._raft = raft
        self._replica = replica
        self._routing = routing
        self._snapshots = snapshots
        self._clock_ns = clock_ns
        self.batch: ApplyBatch | None = None
        """What is left to apply, if anything."""

    def take(self, committed: Entries) -> None:
        """Accept the next entries. The core hands them out once the last ones are applied."""
        assert self.batch is None
        self.batch = ApplyBatch(committed)

    def drop(self) -> None:
        """Forget the entries that are left, because a snapshot covers them."""
        self.batch = None

    def apply_until(self, slice_ends_ns: int) -> None:
        """Apply entries until the time slice is used up; reply to their requests."""
        applying = self.batch
        assert applying is not None, "ask `batch` first"
        entries, position = applying.entries, applying.position
        payloads, count = entries.payloads, len(entries.payloads)
        is_mid_entry = self._replica.is_mid_entry
        while position < count:
            index, payload = entries.first_index + position, payloads[position]
            if is_mid_entry:
                outcome, is_mid_entry = self._replica.resume(), False
            else:
                if crashpoints.armed:
                    crashpoints.reach("apply.before-entry")
                outcome = self._replica.start(index, payload)
            while outcome is None and self._clock_ns() < slice_ends_ns:
                outcome = self._replica.resume()
            if outcome is None:
                break  # a large delete: the next turn continues it
            self._routing.on_entry(index, outcome)
            if crashpoints.armed:
                crashpoints.reach("apply.entry-applied")
            self._snapshots.on_entry(len(payload))
            position += 1
            if self._clock_ns() >= slice_ends_ns:  # after each one: a command may take milliseconds
                break
        applying.position = position
        if position == count:
            self.batch = None
        self._raft.on_applied(self._replica.applied.index)
        self._routing.on_applied(self._replica.applied.index)
        crashpoints.reach("apply.slice-done")
