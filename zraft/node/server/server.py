"""`Server`: one node without its sockets, files and clock, which are injected.

It connects the core, the storage, the transport, the state machine and the clients' requests. The
same object runs in a node's poll loop and in the simulator. `flush` persists, sends, applies and
replies, and `send_commits` follows it; everything else only records what to do. A quick turn calls
`flush_quickly` instead, which is the same without the upkeep (`zraft.node.server.turn`).
`zraft.node.server.routing` decides where a request is served.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import nullcontext
from typing import TYPE_CHECKING, NoReturn

from zraft.core.messages import (
    AppendEntriesResponse,
    DigestReport,
    InstallSnapshotResponse,
    Message,
    Pace,
    StateDigest,
    TableScan,
)
from zraft.core.model import NOBODY, Command, EntryType, MemberId, Reason, SnapshotMeta
from zraft.core.notices import Notice
from zraft.core.raft import Raft
from zraft.core.ready import Ready
from zraft.core.state import FAR_MS
from zraft.core.transfer import TransferRefusal
from zraft.events.spec import EventReporter
from zraft.faults import crashpoints
from zraft.machine.apply import describe_error
from zraft.machine.base import Ctx, StateMachine
from zraft.machine.failures import SuspectRefusal, is_suspect
from zraft.machine.kv.store import KV
from zraft.machine.replica import Replica
from zraft.node.server.admission import RENEWAL_FACTOR
from zraft.node.server.applying import Applier
from zraft.node.server.backlog import Backlog
from zraft.node.server.cuts import LogCutter
from zraft.node.server.digests import DigestChecker, compare_states
from zraft.node.server.early_renewals import EarlyRenewals
from zraft.node.server.fetching import Fetcher
from zraft.node.server.holds import Holder
from zraft.node.server.lessor import Lessor, RenewalBatcher
from zraft.node.server.levels import LevelUpgrader
from zraft.node.server.long_calls import CallAbandoned, LongCalls, describe_running
from zraft.node.server.pace import PaceMeter
from zraft.node.server.persist import persist
from zraft.node.server.ports import ForwardPort, Limits, ReplyPort, RequestBatch, WorkerPort
from zraft.node.server.rollbacks import RollbackGuard
from zraft.node.server.routing import RequestRouter
from zraft.node.server.snapshots import Snapshotter
from zraft.node.server.steady import SteadyState
from zraft.node.server.watched_queries import Usage
from zraft.protocol.client import Reply, Request
from zraft.protocol.entries import decode_entry
from zraft.protocol.node import RunningEntry
from zraft.storage.base import EntryReader, Storage
from zraft.storage.snapshots.store import SnapshotStore
from zraft.transport.base import Bulk, PeerDown, Peers

if TYPE_CHECKING:
    from zraft.machine.durable.directories import Directories
    from zraft.node.server.long_queries import LongQueries
    from zraft.node.server.scans import TableScans
    from zraft.node.server.settling.settler import Settler, UsersCode

ELECTION_SLICES = 10
"""How much shorter time slices are during an election: each of its messages may wait for one."""


def _snapshotter_for(replica: Replica) -> type[Snapshotter]:
    if replica.durables is None:
        return Snapshotter
    from zraft.node.server.checkpoints import Checkpointer  # other nodes start faster without it

    return Checkpointer


class Server:
    """One node's Raft core, storage, state machine and request handling, without any I/O loop.

    The caller passes the time as `now_ms`.
    """

    def __init__(
        self,
        *,
        raft: Raft,
        storage: Storage,
        store: SnapshotStore,
        peers: Peers,
        bulk: Bulk,
        machine: StateMachine,
        replies: ReplyPort,
        forwards: ForwardPort,
        report: EventReporter,
        on_notice: Callable[[Notice], None],
        clock_ns: Callable[[], int],
        wall_time_ns: Callable[[], int],
        limits: Limits,
        guard: RollbackGuard | None = None,
        usage: Usage | None = None,
        objects: Sequence[type] = (),
        reader: EntryReader | None = None,
        directories: Directories | None = None,
        users_code: UsersCode | None = None,
    ) -> None:
        """Connect the parts.

        `clock_ns` only measures durations, such as syncs and time slices. `wall_time_ns` gives
        users' code its dates, and the store its first revision after a restore. Without a `guard`,
        this node trusts every disk, as releases before 0.6.0 do. Without `usage`, all time on
        `clock_ns` counts as processor time. `objects` live beside the store. A core with a window
        needs a `reader`, and durable machines need `directories`. Without `users_code`, each entry
        is settled as soon as it is applied.
        """
        self.raft = raft
        self.storage = storage
        self.peers = peers
        self.guard = guard
        self.replica = Replica(machine, self._report_apply_error, objects, directories)
        self.replica.wall_time_ns = wall_time_ns
        self._report = report
        self._on_notice = on_notice
        self._clock_ns = clock_ns
        self._limits = limits
        self._slice_ns = limits.apply_slice_ms * 1_000_000
        self._steady = SteadyState(raft.state)
        self._campaign_waits = False
        self._is_stopping = False
        self._commit_notifications: list[Message] = []
        self.inner = LongCalls(raft, self.replica, clock_ns)
        self._inner_turn_ms = 0  # when the last one ran
        self._open_ready: Ready | None = None  # whose last steps follow the running entry
        self._reported_long = 0, 0  # the last long entry, and its age in that report
        unheld_replies = replies
        self.settler: Settler | None = None
        if users_code is not None:
            self.settler = users_code.make_settler(raft, self.replica, peers, replies, report)
            replies = self.settler.replies
        self.digests = DigestChecker(
            raft.state.me, self.replica.history, report, interval=limits.digest_interval
        )
        self.pace = PaceMeter(raft, peers, report)
        self.levels = LevelUpgrader(raft, self.replica, report)
        self.lessor = Lessor(raft, self.replica, limits.store_bounds, wall_time_ns)
        self._renewals = RenewalBatcher(self.replica)
        with nullcontext() if self.settler is None else self.settler.naming_changes():
            self.snapshots = _snapshotter_for(self.replica)(
                raft=raft,
                replica=self.replica,
                storage=storage,
                store=store,
                peers=peers,
                bulk=bulk,
                report=report,
                clock_ns=clock_ns,
                limits=limits.snapshots,
            )
        self._cutter = LogCutter(raft, self.replica, self.snapshots)
        self.holds = Holder(raft, self.replica, self.levels, self._cutter, report, self._build_of)
        self.routing = RequestRouter(
            raft=raft,
            replica=self.replica,
            levels=self.levels,
            holds=self.holds,
            renewals=self._renewals,
            replies=replies,
            forwards=forwards,
            report=report,
            limits=limits,
            clock_ns=clock_ns,
            usage=usage,
        )
        self._applier = Applier(
            raft, self.replica, self.routing.outcomes, self.snapshots, clock_ns, self.settler
        )
        self.early_renewals: EarlyRenewals | None = None
        if objects and isinstance(machine, KV):
            self.early_renewals = EarlyRenewals(
                raft.state, self.replica, machine, self.routing.outcomes, unheld_replies
            )
        self._long_queries: LongQueries | None = None
        self._awaits_query = False  # committed entries wait until a long query has ended
        self._backlog = Backlog(raft, report)
        self._fetcher = Fetcher(raft, reader, self.snapshots, report)
        if self.settler is not None:
            self._start_settling(self.settler)
        self.scans = self._make_scans()

    def _make_scans(self) -> TableScans | None:
        if self.replica.durables is None or not self.replica.durables.databases:
            return None
        from zraft.node.server.scans import TableScans  # other nodes start faster without it

        scans = TableScans(
            self.raft,
            self.replica,
            self.peers,
            self._report,
            clock_ns=self._clock_ns,
            is_settled=self.snapshots.is_settled,
            refuse_clients=self.routing.refuse_all,
        )
        self.snapshots.may_send = scans.may_send
        self.digests.may_win_tie = scans.may_win_tie
        return scans

    def _start_settling(self, settler: Settler) -> None:
        self.snapshots.is_settled = settler.is_settled
        self.snapshots.on_restored = settler.on_restored
        self.digests.on_diverged = settler.on_diverged
        settler.awaiting_snapshot = self.snapshots.waiting_followers
        settler.start()
        if settler.has_new_build and settler.last_call_index:
            self._cutter.cut_through(settler.last_call_index)

    def allow_inner_turns(self, run_turn: Callable[[], None]) -> None:
        """Let long calls of the user's code run this function, which must call `Turn.run`."""
        self.inner.run_turn = run_turn
        self._applier.long_calls = self.inner

    def use_worker(self, worker: WorkerPort) -> None:
        """Run the long queries of this node's databases in a worker."""
        from zraft.node.server.long_queries import LongQueries  # it imports SQLite

        self._long_queries = LongQueries(
            self.raft.state,
            self.replica,
            worker,
            self._report,
            calls=self.inner,
            is_settled=self.snapshots.is_settled,
            between_runs=self.snapshots.on_settled,
        )
        self.routing.send_long_queries_to(self._long_queries.add)

    def _build_of(self, member: MemberId) -> int | None:
        return 0 if self.settler is None else self.settler.build_of(member)

    # State

    @property
    def applied_index(self) -> int:
        """The last index that the state machine has applied."""
        return self.replica.applied.index

    @property
    def settled_index(self) -> int:
        """The last index whose result this node may answer from (`zraft.node.server.settling`)."""
        return self.replica.applied.index if self.settler is None else self.settler.settled_index

    @property
    def drained(self) -> bool:
        """Whether every write is decided, so that stopping leaves no outcome unknown."""
        return not self.routing.undecided and self.snapshots.is_settled()

    @property
    def handing_over(self) -> bool:
        """Whether a leadership transfer is in progress, or requests wait for the next leader."""
        return self.raft.transfer_to != NOBODY or bool(self.routing.parked)

    def running_entry(self) -> RunningEntry | None:
        """During an inner turn of an entry, return that entry."""
        batch = self._applier.batch
        if batch is None or not (self.replica.is_mid_call and self.inner.is_entry):
            return None
        index = self.applied_index + 1
        entry = decode_entry(batch.entries.payloads[index - batch.entries.first_index])
        return RunningEntry(index, describe_running(entry, self.replica), self.inner.elapsed_ms)

    def next_deadline_ms(self) -> int:
        """Return when `on_timer` has something to do."""
        requests_ms = self.routing.next_deadline_ms(), self._renewals.next_deadline_ms()
        return min(self._next_log_deadline_ms(), *requests_ms)

    def _next_log_deadline_ms(self) -> int:
        """Return the first of the deadlines that change only with the core, or with upkeep."""
        return min(
            self.raft.next_deadline_ms(),
            self.snapshots.next_deadline_ms(),
            self._cutter.due_ms,
            self.pace.due_ms,
            self.digests.next_deadline_ms(),
            self.lessor.next_deadline_ms(),
            FAR_MS if self.settler is None else self.settler.next_deadline_ms(),
            FAR_MS if self.scans is None else self.scans.due_ms,
            FAR_MS if self.guard is None else self.guard.next_deadline_ms(),
        )

    def note_if_steady(self) -> bool:
        """Return whether upkeep can wait; if so, `flush_quickly` works until that changes."""
        is_idle = self.settler is None or self.settler.is_idle
        is_calm = is_idle and self.levels.is_up_to_date and not self.handing_over
        return self._steady.begin(is_calm=is_calm)

    def full_turn_due_ms(self, now_ms: int) -> int:
        """After `flush_quickly`, return when a full turn is due. No reply should wait for this."""
        steady = self._steady
        if steady.has_ended:
            return now_ms
        if steady.log_deadline_ms is None:
            steady.log_deadline_ms = self._next_log_deadline_ms()
        requests_ms = self.routing.next_deadline_ms()
        return min(steady.log_deadline_ms, requests_ms, self._renewals.next_deadline_ms())

    # Input

    def on_message(self, message: Message, *, now_ms: int) -> None:
        """Handle a checked message from a peer.

        Raises:
            DivergedError: this node's state differs from that of the others.
            OutdatedDataError: this node has lost data.
            ContradictedError: a leader lacks entries that are committed here.
        """
        if type(message) is Pace:  # it promises nothing, and a node that starts needs it most
            self._steady.has_ended = True
            self.pace.on_message(message, now_ms)
            self._backlog.on_pace(message, now_ms)
            if self.guard is not None:
                self.guard.expect_answer(message.src)
            return
        if self.guard is not None and not self.guard.admits(message, now_ms):
            self._steady.log_deadline_ms = None
            for held in self.guard.release():
                self.on_message(held, now_ms=now_ms)
            return
        if type(message) is StateDigest:
            self._steady.has_ended = True
            self.digests.on_message(message, term=self.raft.term)
            return
        self.raft.step(message, now_ms=now_ms)
        if type(message) is AppendEntriesResponse:
            if not self.levels.is_up_to_date:
                self.levels.on_answer(message)
        elif type(message) is InstallSnapshotResponse:
            self._steady.has_ended = True
            self.snapshots.sending.on_answer(message, now_ms)
        elif type(message) is DigestReport:
            self._steady.has_ended = True
            if self.settler is not None:
                self.settler.on_report(message, now_ms)
        elif type(message) is TableScan:
            self._steady.has_ended = True
            if self.scans is not None:
                self.scans.on_message(message, now_ms)
        elif self.snapshots.wants_messages:
            self.snapshots.on_message(message, now_ms)

    def on_requests(self, client: bytes, requests: list[Request], *, now_ms: int) -> None:
        """Handle the requests of one client frame, in order."""
        self.on_frames([RequestBatch(client, requests)], now_ms=now_ms)

    def on_frames(self, frames: list[RequestBatch], *, now_ms: int) -> None:
        """Handle the client frames of one turn, in order; their writes share one proposal."""
        self.snapshots.request_ms = now_ms
        self.routing.on_frames(frames, now_ms=now_ms)

    def on_forward_replies(self, leader: MemberId, replies: list[Reply], *, now_ms: int) -> None:
        """Handle a leader's answers to forwarded requests."""
        self.routing.on_forward_replies(leader, replies, now_ms=now_ms)

    def on_forward_lost(self, leader: MemberId, *, now_ms: int) -> None:
        """Handle a lost connection to a leader."""
        self.routing.on_forward_lost(leader, now_ms=now_ms)

    def on_peer_down(self, down: PeerDown, *, now_ms: int) -> None:
        """Handle the report that a peer's process is gone."""
        self.raft.on_peer_down(
            down.peer, down.incarnation, now_ms=now_ms, round_trip_ms=down.round_trip_ms
        )

    def on_stall(self, late_ms: int, *, now_ms: int, grace: bool = True) -> None:
        """Handle a stall: this process did not run for a while."""
        self.pace.on_stall(late_ms, now_ms)
        self.raft.on_stall(late_ms, now_ms=now_ms, grace=grace)

    def on_timer(self, *, now_ms: int, inbox_empty: bool) -> None:
        """Run the timers that are due; see `Raft.on_timer`."""
        self.pace.on_timer(now_ms)
        if self.guard is not None:
            self.guard.on_timer(now_ms)  # first: a leader that steps down forgets its followers
            for held in self.guard.release():
                self.on_message(held, now_ms=now_ms)
            if self.guard.is_starting:
                self.raft.postpone_election(now_ms=now_ms)
            elif self._campaign_waits:
                self._campaign_waits = False
                self.raft.campaign(now_ms=now_ms)
        self.raft.on_timer(now_ms=now_ms, inbox_empty=inbox_empty)
        self.routing.on_timer(now_ms)

    # Requests from operators

    def campaign(self, *, now_ms: int) -> bool:
        """Run for election as soon as the guard allows it; False if `Raft.campaign` refuses."""
        if self.guard is not None and self.guard.is_starting:
            self._campaign_waits = self.raft.can_campaign(now_ms=now_ms)
            return self._campaign_waits
        return self.raft.campaign(now_ms=now_ms)

    def step_down(self, *, now_ms: int) -> bool:
        """Step down now; return False if this node does not lead."""
        return self.raft.step_down(now_ms=now_ms)

    def transfer(self, target: MemberId = NOBODY, *, now_ms: int) -> TransferRefusal | None:
        """Start a leadership transfer (see `Raft.transfer`); writes wait here until it ends."""
        return self.raft.transfer(target, now_ms=now_ms)

    def prepare_stop(self) -> None:
        """Refuse new requests; those in the log may still be decided (see `drained`)."""
        self._is_stopping = True
        self.routing.refuse_new()

    def finish_stop(self, *, now_ms: int) -> None:
        """Step down and answer every waiting client. Call only `flush` after this."""
        if self.guard is not None:
            self.guard.on_stop(now_ms)
        self.raft.step_down(now_ms=now_ms, reason=Reason.STOP)
        self.flush(now_ms=now_ms)
        self.routing.end()
        if self._long_queries is not None:
            self._long_queries.stop(now_ms)
        if self.settler is not None:
            self.settler.on_stop()

    # Output

    def flush(self, *, now_ms: int) -> bool:
        """Process every `Ready` and do the upkeep; return True if work is left for another turn.

        `send_commits` must follow. In an inner turn, this neither applies nor reads.

        Raises:
            StorageError: a write failed, or a read of entries to apply. The node must stop.
            DivergedError: this node's state differs from that of the others.
            ChangedResultError: its code computes other results than those that stand.
        """
        slice_ns = self._slice_ns // ELECTION_SLICES if self.raft.awaits_leader else self._slice_ns
        if self.replica.is_mid_call:
            return self._flush_inside(now_ms, slice_ns)
        slice_ends_ns = self._clock_ns() + slice_ns
        self._steady.has_ended = True
        if self.snapshots.is_restoring:
            self.snapshots.restore_until(slice_ends_ns)
        settler = self.settler
        if settler is not None:
            self._applier.is_stopping = self._is_stopping and not self.routing.undecided
            was_settled = settler.is_settled()
            settler.begin_turn(now_ms)
            if not was_settled and settler.is_settled():
                self.snapshots.on_settled(now_ms)  # the next entries would put that off again
        if self._long_queries is not None:
            self._long_queries.begin_turn(now_ms)
            self._awaits_query = self._long_queries.holds_entries
        self.routing.retry(now_ms)
        if not self.levels.is_up_to_date:
            self.levels.maybe_raise(now_ms=now_ms)
        self.lessor.on_flush(now_ms)
        if self.snapshots.wants_entry:
            self.raft.propose([Command(b"", EntryType.BARRIER)], now_ms=now_ms)
        self.routing.propose_batch(now_ms)
        self._process(now_ms, slice_ends_ns, applies=True)
        self.raft.release_applied()
        is_fetching = bool(self._fetcher.waiting) and self._fetch(now_ms, slice_ns)
        began_ms = now_ms
        now_ms = max(now_ms, self._inner_turn_ms)
        if self._applier.batch is not None:
            self._answer_renewals_early(now_ms)
        is_readable = self.replica.is_readable
        has_queries = is_readable and self._answer_reads(now_ms, began_ms, slice_ends_ns - slice_ns)
        compare_states(
            self.digests, self.raft, self.peers, settled_index=self.settled_index, now_ms=now_ms
        )
        if settler is not None:
            settler.end_turn(now_ms)
        has_proposed = self.holds.on_flush(now_ms)
        if now_ms >= self._cutter.due_ms:
            self._cutter.work(now_ms)
        if self.scans is not None and now_ms >= self.scans.due_ms:
            self.scans.work(now_ms)
        self.snapshots.work(now_ms)
        self._limit_backlog(now_ms)
        is_watched = is_readable and self.routing.outcomes.watches > 0
        more = is_watched and self.routing.answer_watches(now_ms, self._clock_ns)
        more |= has_proposed or has_queries
        if self._long_queries is not None:
            more |= self._long_queries.end_turn(now_ms)
        is_paused = self._applier.is_paused or self._awaits_query
        can_apply = self._applier.batch is not None and not is_paused
        return more or is_fetching or can_apply or self.snapshots.is_restoring

    def _limit_backlog(self, now_ms: int) -> None:
        most_bytes = self._limits.max_uncommitted_bytes
        if self.replica.is_mid_call:
            most_bytes *= RENEWAL_FACTOR  # the leader counts only bodies, and admits more renewals
        # A start replays up to `limit_bytes`, which should not keep writers waiting.
        self._backlog.limit(self.snapshots.limit_bytes + most_bytes, now_ms)
        is_ahead = self._backlog.is_quorum_in_entry(now_ms)
        kept_bytes = self._limits.max_uncommitted_bytes if is_ahead else 0
        self.routing.outcomes.proposals.keep_applied_bytes(kept_bytes)

    def _answer_renewals_early(self, now_ms: int) -> None:
        if self.early_renewals is not None:
            self.early_renewals.answer(self.settled_index, now_ms)

    def _answer_reads(self, now_ms: int, began_ms: int, began_ns: int) -> bool:
        """Answer reads, with one slice for the user's code; return whether queries are behind."""
        routing = self.routing
        was_behind = routing.query_queue.is_behind  # otherwise `answer_reads` has the slice
        routing.answer_reads(now_ms)
        if was_behind:  # deadlines may have passed during this turn's sync, or a long entry
            routing.run_queries(began_ms + (self._clock_ns() - began_ns) // 1_000_000)
        return routing.query_queue.is_behind

    def flush_quickly(self, *, now_ms: int) -> None:
        """Do only the part of `flush` that others wait for; see also `full_turn_due_ms`.

        A follower without pending requests leaves its committed entries to `flush`, which applies
        them together. This raises what `flush` raises, and `send_commits` must follow.
        """
        routing = self.routing
        outcomes = routing.outcomes
        if self.raft.has_work or self._applier.batch is not None:
            if self._steady.is_outdated():
                self.flush(now_ms=now_ms)
                return
            leads = self.raft.state.leadership is not None
            applies = leads or outcomes.watches > 0 or routing.waiting > 0
            self._process(now_ms, self._clock_ns() + self._slice_ns, applies=applies)
            if self._inner_turn_ms > now_ms:
                return  # a full turn follows at once, with the present time
            if self.settler is not None and not self.settler.is_idle:
                self._steady.has_ended = True
            if applies and self._applier.batch is not None:
                self._steady.has_ended = True
                return
            self._steady.log_deadline_ms = None
        if routing.reading.has_due or routing.witnessed.put_off:
            routing.answer_reads(now_ms)
        if routing.query_queue.is_behind:
            self._steady.has_ended = True
        if outcomes.watches and routing.answer_watches(now_ms, self._clock_ns):
            self._steady.has_ended = True

    def _fetch(self, now_ms: int, slice_ns: int) -> bool:
        """Read, send and apply entries for one time slice; return True if more may be due."""
        ends_ns = self._clock_ns() + slice_ns
        # With a batch left, applying has had its slice.
        applies = self._applier.batch is None and not self.replica.is_mid_call
        while self._fetcher.step(now_ms):
            self._process(now_ms, ends_ns, applies=applies)
            if self._clock_ns() >= ends_ns:
                return True
        return False

    def _process(self, now_ms: int, slice_ends_ns: int, *, applies: bool) -> None:
        """Take the steps of each `Ready` (`zraft.core.ready`), and apply for one time slice."""
        raft, applier = self.raft, self._applier
        while True:
            ready = raft.ready()
            if ready is not None:
                # A slow sync would use up every slice, and a busy node would then apply too little.
                slice_ends_ns += self._carry_out(ready) * 1_000_000
                if ready.restore is not None:
                    self._restore(ready.restore, slice_ends_ns)
                if ready.committed is not None:
                    applier.take(ready.committed)
            if applies and applier.batch is not None and not self._awaits_query:
                self._open_ready = ready
                applier.apply_until(slice_ends_ns)
                ready, self._open_ready = self._open_ready, None  # an inner turn has finished it
                applies = applier.batch is None  # otherwise the slice is used up
                if self._inner_turn_ms > now_ms:
                    now_ms = self._inner_turn_ms
                    applies = False
            if ready is not None:
                self._finish_ready(ready, now_ms)
            if not raft.has_work:
                return

    def _finish_ready(self, ready: Ready, now_ms: int) -> None:
        if ready.chunks and self.replica.is_mid_call:
            ready.chunks = []  # the last one would replace the state; their sender repeats them
        if ready.chunks or ready.send_snapshots:
            self._steady.has_ended = True
            self.snapshots.on_ready(ready, now_ms)
        if ready.fetches:
            self._steady.has_ended = True
            self._fetcher.take(ready.fetches)
        if ready.reads or ready.aborted_reads or self._steady.has_ended:
            self.routing.on_ready(ready, now_ms)
        self._commit_notifications += ready.news

    def _carry_out(self, ready: Ready) -> int:
        """Send, persist, send the responses, report, and tell the core; return the sync's ms."""
        sync_ms = 0
        if crashpoints.armed:
            crashpoints.reach("flush.before-send")
        if ready.messages:
            self.peers.send(ready.messages)
            if crashpoints.armed:
                crashpoints.reach("flush.sent")
        if ready.must_persist:
            sync_ms = persist(ready, self.storage, self._clock_ns, self._limits, self._report)
            self.pace.on_sync(sync_ms)
        if ready.messages_after_persist:
            if crashpoints.armed:
                crashpoints.reach("flush.before-answers")
            self.peers.send(ready.messages_after_persist)
            if crashpoints.armed:
                crashpoints.reach("flush.answers-sent")
        for notice in ready.notices:
            self._on_notice(notice)
        self.raft.advance(ready)
        if crashpoints.armed:
            crashpoints.reach("flush.advanced")
        return sync_ms

    def _restore(self, snapshot: SnapshotMeta, slice_ends_ns: int) -> None:
        self._applier.drop()
        if self.scans is not None:
            self.scans.cancel()
        if self.settler is not None:
            self.settler.on_replaced()
        self.snapshots.restore(snapshot)
        self.snapshots.restore_until(slice_ends_ns)
        self.routing.outcomes.on_restored(snapshot.index)

    def send_commits(self) -> None:
        """Send the commit notifications. Call this after the replies of `flush` have been sent.

        Clients wait for their replies, but no client waits for these, and each one takes time to
        send and wakes a process that may compete for this CPU core.
        """
        if self._commit_notifications:
            messages, self._commit_notifications = self._commit_notifications, []
            self.peers.send(messages)

    # Inner turns (`zraft.node.server.long_calls`)

    def begin_inner_turn(self, *, now_ms: int) -> None:
        """Do what the interrupted turn had left for after its entries, before any new input."""
        self._steady.has_ended = True
        ready, self._open_ready = self._open_ready, None
        if ready is not None:
            self._finish_ready(ready, now_ms)
        self._applier.answer_run_so_far()
        if self.settler is not None:
            self.settler.end_slice(now_ms)  # the replies to earlier entries leave in this turn
        elapsed_ms = self.inner.elapsed_ms
        if self.inner.is_entry and elapsed_ms > self.raft.state.settings.election_min_ms:
            self.pace.on_long_entry(elapsed_ms, now_ms)
            index, reported_ms = self._reported_long
            if index != self.applied_index + 1 or elapsed_ms >= 2 * reported_ms:
                self._reported_long = self.applied_index + 1, elapsed_ms
                entry = self.running_entry()
                assert entry is not None
                self._report(
                    "apply.long", index=entry.index, what=entry.what, elapsed_ms=elapsed_ms
                )

    def _flush_inside(self, now_ms: int, slice_ns: int) -> bool:
        self._inner_turn_ms = now_ms
        if self.settler is not None:
            self.settler.begin_turn(now_ms)
        self.routing.reading.prune()
        self.routing.retry(now_ms)
        self.routing.propose_batch(now_ms)
        self._process(now_ms, 0, applies=False)
        if self._fetcher.waiting:
            self._fetch(now_ms, slice_ns)
        self._answer_renewals_early(now_ms)
        if self.settler is not None:
            self.settler.end_turn(now_ms)
        self.snapshots.sending.work(now_ms)
        self._limit_backlog(now_ms)
        return False

    def abandon_call(self) -> NoReturn:
        """End the inner turn in which a stop is complete, and with it the running call."""
        if (entry := self.running_entry()) is not None:
            self._report(
                "apply.abandoned", index=entry.index, what=entry.what, elapsed_ms=entry.elapsed_ms
            )
        raise CallAbandoned

    def _report_apply_error(self, ctx: Ctx, error: BaseException) -> None:
        if not isinstance(error, SuspectRefusal):
            self._report("apply.failed", index=ctx.index, error=describe_error(error))
        if self.settler is not None and is_suspect(error):
            self.settler.on_suspect(ctx.index)
