"""Applies committed entries in time slices, and answers the requests that wait for them.

The replica takes the entries run by run (`Replica.start`). A run never passes the entry after which
a snapshot is due, and none starts while an outrun snapshot has to advance first.
With a user's code, entries may have to wait until earlier ones are settled (`Settler.admit`).
A long call of a database takes inner turns (`zraft.node.server.long_calls`).
While a crash point is armed, each entry is a run of its own.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable
from itertools import accumulate
from typing import TYPE_CHECKING

from zraft.core.model import Entries
from zraft.core.raft import Raft
from zraft.faults import crashpoints
from zraft.machine.replica import ApplyBatch, Replica
from zraft.node.server.long_calls import LongCalls
from zraft.node.server.outcomes import Outcomes
from zraft.node.server.snapshots import Snapshotter
from zraft.protocol.entries import Entry, decode_each

if TYPE_CHECKING:
    from zraft.node.server.settling.settler import Settler

MAX_RUN_ENTRIES = 256  # decoded at once
MAX_RUN_BYTES = 256 << 10  # the same, plus one entry


class Applier:
    """Holds the committed entries that the core has handed out, until they are applied."""

    def __init__(
        self,
        raft: Raft,
        replica: Replica,
        outcomes: Outcomes,
        snapshots: Snapshotter,
        clock_ns: Callable[[], int],
        settler: Settler | None = None,
    ) -> None:
        self._settler = settler
        self._raft = raft
        self._replica = replica
        self._outcomes = outcomes
        self._snapshots = snapshots
        self._clock_ns = clock_ns
        self.is_stopping = False
        """Whether no request needs more entries, and the node wants to take its last snapshot."""
        self.batch: ApplyBatch | None = None
        """What is left to apply, if anything."""
        self._decoded: list[Entry] = []  # the next entries of `batch`, kept from slice to slice
        self.is_paused = False
        """Whether `batch` waits until the entries before it are settled."""
        self.long_calls: LongCalls | None = None
        """Set if entries may take inner turns."""

    def take(self, committed: Entries) -> None:
        """Accept the next entries. The core hands them out once the last ones are applied."""
        assert self.batch is None
        self.batch = ApplyBatch(committed)

    def drop(self) -> None:
        """Forget the entries that are left, because a snapshot covers them."""
        self.batch = None
        self._decoded.clear()
        self.is_paused = False

    def apply_until(self, slice_ends_ns: int) -> None:
        """Apply entries until the time slice is used up; reply to their requests."""
        batch, replica, clock_ns = self.batch, self._replica, self._clock_ns
        assert batch is not None, "ask `batch` first"
        if self._snapshots.owed_bytes > 0:
            return
        (first_index, _, payloads), position = batch.entries, batch.position
        entries: list[Entry] = []
        is_mid_entry, settler = replica.is_mid_entry, self._settler
        if settler is not None:
            # While digests are checked, each further slice would leave the state unsettled again.
            self.is_paused = self.is_stopping and settler.is_checking and settler.is_settled()
            if self.is_paused:
                return
            settler.begin_slice()
        while True:
            if is_mid_entry:
                outcome, is_mid_entry = replica.resume(), False
            else:
                entries = entries or self._decode_next(payloads, position)
                if settler is not None and settler.is_checking:
                    del entries[settler.admit(entries) :]
                    if not entries:
                        self.is_paused = True
                        break
                index = first_index + position
                if self.long_calls is None:
                    outcome = replica.start(index, entries, clock_ns, slice_ends_ns)
                else:
                    outcome = self.long_calls.call(
                        replica.start, index, entries, clock_ns, slice_ends_ns, is_entry=True
                    )
            while outcome is None and clock_ns() < slice_ends_ns:
                outcome = replica.resume()
            if outcome is None:
                break  # a large delete: the next turn continues it
            end = position + len(outcome.results)
            self._outcomes.on_run(outcome)
            if crashpoints.armed:
                crashpoints.reach("apply.entry-applied")
            self._snapshots.on_entries(sum(map(len, payloads[position:end])))
            del self._decoded[: end - position]
            if end == len(payloads):
                self.batch = None
                break
            del entries[: end - position]
            batch.position = position = end
            if clock_ns() >= slice_ends_ns or self._snapshots.owed_bytes > 0:
                break
        applied_index = replica.applied.index
        self._raft.on_applied(applied_index)
        self._outcomes.on_applied(applied_index)
        if settler is not None:
            settler.end_slice(self._raft.state.now_ms)
            self.is_paused = self.is_paused and not settler.is_settled()
        crashpoints.reach("apply.slice-done")

    def answer_run_so_far(self) -> None:
        """During an inner turn, reply to the commands before the long one in its run."""
        batch = self.batch
        if batch is not None:
            outcome = self._replica.run_so_far(batch.entries.first_index + batch.position)
            if outcome is not None:
                self._outcomes.on_run(outcome)

    def _decode_next(self, payloads: list[bytes], position: int) -> list[Entry]:
        """Return the next entries, up to the first one after which something else is due."""
        if crashpoints.armed:
            crashpoints.reach("apply.before-entry")
        following = payloads[position : position + (1 if crashpoints.armed else MAX_RUN_ENTRIES)]
        if len(following) > 1:
            most_bytes = self._snapshots.bytes_until_due(MAX_RUN_BYTES)
            del following[bisect_left([*accumulate(map(len, following))], most_bytes) + 1 :]
        self._decoded += decode_each(following[len(self._decoded) :])
        return self._decoded[: len(following)]
