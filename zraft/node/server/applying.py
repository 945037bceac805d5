"""Applies committed entries in time slices, and answers the requests that wait for them.

The replica takes the entries batch by batch (`Replica.start`). A batch never passes the entry after
which a snapshot is due, and none starts while an outrun snapshot has to advance first.
With the user's code, entries may have to wait until earlier ones are settled (`ApplyGate`).
While a crash point is armed, each entry is a batch of its own.
"""

from bisect import bisect_left
from collections.abc import Callable
from itertools import accumulate

from zraft.core.model import Entries
from zraft.core.raft import Raft
from zraft.events.spec import EventReporter
from zraft.faults import crashpoints
from zraft.machine.apply import describe_error
from zraft.machine.base import Ctx
from zraft.machine.replica import BatchOutcome, CommittedEntries, Replica
from zraft.node.server.hooks import ApplyGate
from zraft.node.server.snapshots.snapshotter import Snapshotter
from zraft.node.server.writes.results import WriteResults
from zraft.protocol.entries import Entry, decode_each

MAX_RUN_ENTRIES = 256  # decoded at once
MAX_RUN_BYTES = 256 << 10  # the same, plus one entry


def report_apply_error(
    report: EventReporter, replica: Replica, ctx: Ctx, error: BaseException
) -> None:
    """Report an exception that is a bug in the state machine."""
    is_query = ctx.index == replica.applied.index  # a command is not applied until it has ended
    report("apply.failed", index=ctx.index, error=describe_error(error), query=is_query)


class Applier:
    """Keeps the committed entries that the core has handed out, until they are applied."""

    def __init__(
        self,
        raft: Raft,
        replica: Replica,
        results: WriteResults,
        snapshots: Snapshotter,
        clock_ns: Callable[[], int],
        gate: ApplyGate | None = None,
        call: Callable[..., BatchOutcome | None] | None = None,
    ) -> None:
        """`call` runs its first argument with inner iterations, if entries may take long."""
        self._gate = gate
        self._call = call
        self._raft = raft
        self._replica = replica
        self._results = results
        self._snapshots = snapshots
        self._clock_ns = clock_ns
        self.committed: CommittedEntries | None = None
        """What is left to apply, if anything."""
        self._decoded: list[Entry] = []  # the next entries of `committed`, kept from slice to slice
        self.is_blocked = False
        """Whether entries have to wait for now, for a long query or a copy of the state."""

    @property
    def must_wait(self) -> bool:
        """Whether the next iteration could not apply `committed` either."""
        return self.is_blocked or (self._gate is not None and self._gate.is_paused)

    @property
    def awaits_votes(self) -> bool:
        """Whether a peer's report is all that `committed` waits for. A quick iteration will do."""
        return self.must_wait and not self.is_blocked

    def take(self, committed: Entries) -> None:
        """Accept the next entries. The core hands them out once the last ones are applied."""
        assert self.committed is None
        self.committed = CommittedEntries(committed)

    def drop(self) -> None:
        """Forget the entries that are left, because a snapshot covers them."""
        self.committed = None
        self._decoded.clear()

    def apply_until(self, slice_ends_ns: int) -> None:
        """Apply entries until the time slice is used up; reply to their requests."""
        committed, replica, clock_ns = self.committed, self._replica, self._clock_ns
        assert committed is not None, "ask `committed` first"
        gate = self._gate
        if self.is_blocked or self._snapshots.owed_bytes > 0:
            return
        if gate is not None and not gate.begin_slice():
            return
        (first_index, _, payloads), position = committed.entries, committed.position
        entries: list[Entry] = []
        is_mid_entry = replica.is_mid_entry
        while True:
            if is_mid_entry:
                outcome, is_mid_entry = replica.resume(), False
            else:
                entries = entries or self._decode_next(payloads, position)
                if gate is not None:
                    del entries[gate.admit(entries) :]
                    if not entries:
                        break
                index = first_index + position
                if self._call is None:
                    outcome = replica.start(index, entries, clock_ns, slice_ends_ns)
                else:
                    outcome = self._call(
                        replica.start, index, entries, clock_ns, slice_ends_ns, is_entry=True
                    )
            while outcome is None and clock_ns() < slice_ends_ns:
                outcome = replica.resume()
            if outcome is None:
                break  # a large delete: the next iteration continues it
            end = position + len(outcome.results)
            self._results.on_batch(outcome)
            if crashpoints.armed:
                crashpoints.reach("apply.entry-applied")
            self._snapshots.on_entries(sum(map(len, payloads[position:end])))
            del self._decoded[: end - position]
            if end == len(payloads):
                self.committed = None
                break
            del entries[: end - position]
            committed.position = position = end
            if clock_ns() >= slice_ends_ns or self._snapshots.owed_bytes > 0:
                break
        applied_index = replica.applied.index
        self._raft.on_applied(applied_index)
        self._results.on_applied(applied_index)
        if gate is not None:
            gate.end_slice(self._raft.state.now_ms)
        crashpoints.reach("apply.slice-done")

    def answer_batch_so_far(self) -> None:
        """During an inner iteration, reply to the commands before the long one in its batch."""
        committed = self.committed
        if committed is not None:
            outcome = self._replica.batch_so_far(committed.entries.first_index + committed.position)
            if outcome is not None:
                self._results.on_batch(outcome)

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
