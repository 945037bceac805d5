"""What an iteration does in the middle of a long call (`zraft.node.server.user_code.long_calls`).

It votes, replicates, accepts writes and sends snapshots. **It neither applies nor reads, and must
never call SQLite,** because the state is half changed.
"""

from zraft.events.spec import EventReporter
from zraft.machine.replica import Replica
from zraft.node.server.applying import Applier
from zraft.node.server.requests.admission import RENEWAL_FACTOR
from zraft.node.server.server import Server
from zraft.node.server.user_code.busy_followers import BusyFollowers
from zraft.node.server.user_code.early_renewals import EarlyRenewals
from zraft.node.server.user_code.entry_names import describe_entry
from zraft.node.server.user_code.long_calls import LongCalls
from zraft.node.server.user_code.verification.verifier import ResultVerifier
from zraft.protocol.entries import decode_entry
from zraft.protocol.node import RunningEntry


class InnerIterations:
    """Takes the place of `Server.flush` while `Replica.is_mid_call`."""

    def __init__(
        self,
        replica: Replica,
        calls: LongCalls,
        applier: Applier,
        report: EventReporter,
        *,
        verifier: ResultVerifier,
        early_renewals: EarlyRenewals | None,
        busy_followers: BusyFollowers,
    ) -> None:
        self.calls = calls
        self._replica = replica
        self._applier = applier
        self._report = report
        self._verifier = verifier
        self._early_renewals = early_renewals
        self._busy_followers = busy_followers
        self._reported = 0, 0  # the last long entry, and its age in that report

    def running_entry(self) -> RunningEntry | None:
        """During an inner iteration of an entry, return that entry."""
        committed = self._applier.committed
        if committed is None or not (self._replica.is_mid_call and self.calls.is_entry):
            return None
        index = self._replica.applied.index + 1
        entry = decode_entry(committed.entries.payloads[index - committed.entries.first_index])
        return RunningEntry(index, describe_entry(entry, self._replica), self.calls.elapsed_ms)

    def begin(self, server: Server, now_ms: int) -> None:
        """Do what the interrupted iteration left for after its entries, before any new input."""
        server.interrupt_flush(now_ms)
        self._applier.answer_batch_so_far()
        self._verifier.end_slice(now_ms)  # the replies to earlier entries leave in this iteration
        elapsed_ms = self.calls.elapsed_ms
        if elapsed_ms > server.raft.state.settings.election_min_ms:
            # Also for a query: it may be about to count the table that it has just walked.
            server.timeouts.on_long_entry(elapsed_ms, now_ms)
            if self.calls.is_entry:
                self._maybe_report(elapsed_ms)

    def _maybe_report(self, elapsed_ms: int) -> None:
        """Report a long entry each time that its age has doubled."""
        index, reported_ms = self._reported
        if index != self._replica.applied.index + 1 or elapsed_ms >= 2 * reported_ms:
            entry = self.running_entry()
            assert entry is not None
            self._reported = entry.index, elapsed_ms
            self._report("apply.long", index=entry.index, what=entry.what, elapsed_ms=elapsed_ms)

    def flush(self, server: Server, now_ms: int) -> None:
        """Do the steps of `Server.flush` that leave the state machine alone."""
        self._verifier.begin_iteration(now_ms)
        server.routing.reading.prune()
        server.replicate(now_ms)
        if self._early_renewals is not None:
            self._early_renewals.answer(server.settled_index, now_ms)
        self._verifier.end_iteration(now_ms)
        server.snapshots.sending.work(now_ms)
        # The leader counts only bodies, and admits more renewals.
        server.backlog.limit(now_ms, factor=RENEWAL_FACTOR)
        self._busy_followers.limit_writes(now_ms)

    def on_abandoned(self) -> None:
        """Report the entry that a graceful stop gives up on, if the call is one."""
        if (entry := self.running_entry()) is not None:
            self._report(
                "apply.abandoned", index=entry.index, what=entry.what, elapsed_ms=entry.elapsed_ms
            )
