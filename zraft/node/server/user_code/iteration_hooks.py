"""`UserCode`: what the part for the user's code does at each point of an iteration.

`zraft.node.server.hooks` describes those points. This file only fixes the order of the parts.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING

import msgspec

from zraft.core.messages import DigestReport, LatencyProbe, Message, TableScan
from zraft.machine.build import TAG_VARIABLE
from zraft.machine.replica import Replica
from zraft.node.server.applying import Applier
from zraft.node.server.hooks import IterationHooks
from zraft.node.server.routing import RequestRouter
from zraft.node.server.server import Server
from zraft.node.server.user_code.busy_followers import BusyFollowers
from zraft.node.server.user_code.class_queries import ClassQueries
from zraft.node.server.user_code.class_versions import ClassUpgrader
from zraft.node.server.user_code.code_ahead import CodeAhead
from zraft.node.server.user_code.early_renewals import EarlyRenewals
from zraft.node.server.user_code.holds import Holds
from zraft.node.server.user_code.inner_iterations import InnerIterations
from zraft.node.server.user_code.query_queue import QueryQueue
from zraft.node.server.user_code.snapshots import SettledSnapshotter
from zraft.node.server.user_code.verification.verifier import ResultVerifier
from zraft.protocol.node import NodeStatus

if TYPE_CHECKING:
    from zraft.node.server.user_code.databases.long_queries import LongQueries
    from zraft.node.server.user_code.databases.scans import TableScans

MAX_COPIES_FIRST_MS = 1_000
"""No inner iteration can copy the state, so many long calls would leave a copy no time. After
each, entries wait for a copy for as long as the call has taken, but no longer than this."""


@dataclass(slots=True, kw_only=True)
class UserCode(IterationHooks):
    """The parts that a node has for the user's code. Those for databases may be None."""

    replica: Replica
    routing: RequestRouter
    applier: Applier
    clock_ns: Callable[[], int]
    verifier: ResultVerifier
    snapshots: SettledSnapshotter
    versions: ClassUpgrader
    holds: Holds
    code_ahead: CodeAhead
    query_queue: QueryQueue
    class_queries: ClassQueries
    inner_iterations: InnerIterations
    busy_followers: BusyFollowers
    early_renewals: EarlyRenewals | None
    scans: TableScans | None
    long_queries: LongQueries | None

    _is_stopping: bool = False
    _began: tuple[int, int] = 0, 0  # this iteration's flush, on the loop's clock and on `clock_ns`
    _copies_first_until_ms: int = 0
    _were_queries_behind: bool = False  # before this iteration's reads

    # State

    def settled_index(self) -> int:
        """Return the last index whose result this node may answer from."""
        return self.verifier.settled_index

    def is_settled(self) -> bool:
        """Return whether all applied entries are settled."""
        return self.verifier.is_settled()

    def is_idle(self) -> bool:
        """Return whether this node waits for no peer for long, and no query is long."""
        has_long_query = self.long_queries is not None and self.long_queries.is_busy
        return self.verifier.is_idle and not (has_long_query or self.class_queries.waiting)

    def may_owe_vote(self, now_ms: int) -> bool:
        """Return whether the user's code has run lately."""
        return now_ms < self.verifier.calls_until_ms

    def needs_full_iteration(self) -> bool:
        """Return whether queries wait, or results are late."""
        return self.query_queue.is_behind or not self.is_idle()

    def next_deadline_ms(self) -> int:
        """Return when `upkeep` has something to do."""
        due_ms = min(self.holds.compaction.due_ms, self.verifier.due_ms)
        return due_ms if self.scans is None else min(due_ms, self.scans.due_ms)

    def build_parts(self) -> dict[str, str]:
        """Return the parts of the build that this node runs."""
        return {**self.verifier.build.parts}

    def extend_status(self, status: NodeStatus, now_ms: int) -> NodeStatus:
        """Add the classes, their build, and what they are busy with."""
        replica, versions, verifier = self.replica, self.versions, self.verifier
        loaded = replica.objects.loaded
        databases = [] if replica.durables is None else replica.durables.databases
        failed = [database.failed_migration for database in databases if database.failed_migration]
        is_awaited = bool(self.snapshots.sending.waiting)
        scan = None if self.scans is None else self.scans.preparation(now_ms, is_awaited=is_awaited)
        return msgspec.structs.replace(
            status,
            build=f"{verifier.build.fingerprint:014x}",
            build_tag=verifier.build.parts.get(TAG_VARIABLE, ""),
            awaited_voters=[*map(verifier.name_of, verifier.awaited_voters)],
            dispute=verifier.dispute,
            odd_result=verifier.findings.odd_result,
            code_warnings=verifier.warnings,
            class_version=versions.class_version,
            newest_class_version=versions.newest_version,
            objects={**replica.objects.versions},
            loaded_objects={name: machine.newest_version for name, machine in loaded.items()},
            objects_fingerprint=f"{versions.announced:x}" if loaded else "",
            sqlite_version=databases[0].sqlite_version if databases else "",
            failed_migrations=[*failed, *versions.oversized.values()],
            hold=self.holds.status(now_ms),
            waiting_classes=self.code_ahead.waiting_classes(now_ms),
            snapshot_warning=self.snapshots.warning,
            running_entry=self.inner_iterations.running_entry(),
            preparation=scan or status.preparation,
        )

    # Input

    def on_message(self, message: DigestReport | LatencyProbe | TableScan, now_ms: int) -> None:
        """Pass a peer's message to the part that it concerns."""
        match message:
            case LatencyProbe():
                self.busy_followers.on_message(message, now_ms)
            case DigestReport():
                self.verifier.on_report(message, now_ms)
                self.use_settled_state(now_ms)
            case TableScan():
                if self.scans is not None:
                    self.scans.on_message(message, now_ms)

    def on_snapshot_received(self) -> None:
        """Stop scanning and checking the present state."""
        if self.scans is not None:
            self.scans.cancel()
        self.verifier.on_replaced()

    # The flush of a full iteration

    def before_applying(self, now_ms: int, now_ns: int) -> None:
        """Settle what the peers have confirmed, and do what needs settled state."""
        self._began = now_ms, now_ns
        verifier = self.verifier
        verifier.is_stopping = self._is_stopping and not self.routing.undecided
        verifier.begin_iteration(now_ms)
        self.use_settled_state(now_ms)
        self.applier.is_blocked = now_ms < self._copies_first_until_ms and self._is_copying()
        if self.long_queries is not None:
            self.long_queries.begin_iteration(now_ms)
            self.applier.is_blocked |= self.long_queries.blocks_entries

    def use_settled_state(self, now_ms: int) -> None:
        """Do what has waited for that. The next entries would defer it again."""
        verifier = self.verifier
        if verifier.was_unsettled and verifier.is_settled() and not self.replica.is_mid_call:
            verifier.was_unsettled = False
            self.snapshots.on_settled(now_ms)
            if self.scans is not None:
                self.scans.on_settled(now_ms)

    def send_reports(self, notifications: list[Message]) -> None:
        """Send this node's digests, its claim or its vote."""
        if self.verifier.reports.has_news:
            self.verifier.send_reports(notifications)

    def _is_copying(self) -> bool:
        """Return whether this node writes a copy of its state, for a scan or as a snapshot."""
        is_scanning = self.scans is not None and self.scans.is_copying
        snapshots = self.snapshots
        if snapshots.sending.waiting and (snapshots.is_taking or snapshots.is_compacting):
            return True  # a follower's snapshot begins only after a checkpoint that is under way
        return is_scanning or snapshots.sendable_bytes_written() is not None

    def after_applying(self, now_ms: int) -> None:
        """Answer the renewals among the entries that are left."""
        if self.early_renewals is not None and self.applier.committed is not None:
            self.early_renewals.answer(self.settled_index(), now_ms)
        self._were_queries_behind = self.query_queue.is_behind

    def after_reads(self) -> bool:
        """Give the waiting queries a time slice, unless this iteration's reads have had it."""
        if self._were_queries_behind:
            began_ms, began_ns = self._began
            # Deadlines may have passed during this iteration's sync, or a long entry.
            now_ms = began_ms + (self.clock_ns() - began_ns) // 1_000_000
            for ticket in self.query_queue.next_slice(now_ms):
                self.routing.reads.answer(ticket, now_ms)
        return self.query_queue.is_behind

    def upkeep(self, now_ms: int) -> bool:
        """Report digests, advance a deploy and scan tables; return True if it has proposed."""
        self.verifier.end_iteration(now_ms)
        self.snapshots.sending.on_repairs(self.verifier.repairs.wanted_by_followers())
        has_proposed = self.holds.work(now_ms)
        if self.scans is not None and now_ms >= self.scans.due_ms:
            self.scans.work(now_ms, refuse_clients=self.routing.refuse_all)
            self.verifier.is_damaged = self.scans.is_damaged
        if self.busy_followers.in_entry_until_ms:
            self.busy_followers.limit_writes(now_ms)
        return has_proposed

    def end_iteration(self, now_ms: int) -> bool:
        """Run a long query of a class here, and one of a database if the node has no worker."""
        has_run = not self._is_stopping and self.class_queries.end_iteration(now_ms)
        return (
            self.long_queries is not None and self.long_queries.end_iteration(now_ms)
        ) or has_run

    # Inner iterations

    def begin_inner_iteration(self, server: Server, now_ms: int) -> None:
        """Finish what the interrupted iteration had left for later."""
        self.inner_iterations.begin(server, now_ms)
        calls = self.inner_iterations.calls
        self._copies_first_until_ms = now_ms + min(calls.elapsed_ms, MAX_COPIES_FIRST_MS)

    def flush_inner_iteration(self, server: Server, now_ms: int) -> None:
        """Replicate, but neither apply nor read."""
        self.inner_iterations.flush(server, now_ms)

    def on_call_abandoned(self) -> None:
        """Report the entry that a graceful stop gives up on."""
        self.inner_iterations.on_abandoned()

    # A graceful stop

    def prepare_stop(self) -> None:
        """Let the state become settled once no request needs more entries."""
        self._is_stopping = True

    def finish_stop(self, now_ms: int) -> None:
        """Send the callers of long queries to other nodes, and sync the verified digest."""
        if self.long_queries is not None:
            self.long_queries.stop(now_ms)
        self.verifier.on_stop()

    def wants_last_snapshot(self) -> bool:
        """Return whether the user's code has run since the newest snapshot, and has returned."""
        return self.snapshots.lacks_calls and not self.replica.is_mid_call

    def save_at_stop(self, now_ms: int) -> Iterator[int]:
        """Take the last snapshot, without pauses."""
        return self.snapshots.save_at_stop(now_ms)

    def close(self) -> None:
        """End a running scan, whose child process reads this node's files."""
        if self.scans is not None:
            self.scans.cancel()
