"""Decides when a snapshot begins, and which job has the next time slice.

Every snapshot starts in `Snapshotter.begin`, which freezes the replica at its applied index. These
may ask for one:

    the log      has outgrown the last snapshot                       `on_entries`
    an operator  `zraft snapshot take`, or a backup                   `request`
    a follower   needs one, and the newest file cannot be sent        `_begin_transfers`
    the disk     cannot read an entry that a follower needs           `compact_through`
    the node     finds its snapshot or a segment deleted or damaged   `replace_lost`

With the user's code, so may a deploy, a start with another build, and a clean stop
(`zraft.node.server.user_code.forced_compaction` and `zraft.node.server.user_code.snapshots`).

    IDLE ──▶ DUE ──▶ WRITING ──▶ COMPACTING ──▶ IDLE, or DUE if the log is too large again
    any state ──▶ RESTORING ──▶ IDLE             if a leader's snapshot has arrived
                  RESTORING ──▶ COMPACTING       if that snapshot was a repair

A batch of applied entries ends with the one that makes a snapshot due, so nodes with equal
histories take their snapshots at equal indices. A snapshot is *outrun* if the next one is due
before it is done. Its slices then follow each other without a pause, and entries are applied only
as fast as it advances.

If writing a snapshot fails, or the machine raises while it creates one, only that snapshot fails.
Nothing was promised and the log still has everything, so the node tries again after applying as
much again.
"""

from collections.abc import Iterator
from enum import Enum, auto
from pathlib import Path

from zraft.core.messages import Message
from zraft.core.model import SnapshotMeta
from zraft.core.ready import Ready
from zraft.core.state import FAR_MS
from zraft.errors import MachineError, StorageError
from zraft.events.histogram import DurationHistogram
from zraft.faults import crashpoints
from zraft.machine.replica import Replica
from zraft.machine.sections import Section
from zraft.node.server.environment import Environment
from zraft.node.server.snapshots.compacting import Compactor
from zraft.node.server.snapshots.pacing import EVERY_MS, REST, Pacer
from zraft.node.server.snapshots.restoring import Restorer
from zraft.node.server.snapshots.transfers import SnapshotReceiver, SnapshotSender
from zraft.node.server.snapshots.writing import PendingSnapshot, Stage

OUTRUN_FACTOR = 2
"""How many bytes of an outrun snapshot are written for each byte of entries that is applied.

So the log grows by at most half the snapshot's size until that is done. Writers are slowed in
proportion; to apply nothing until then would make them time out.
"""

RETAKE_MS = 5_000
"""The interval between attempts to replace a deleted or damaged snapshot that a follower needs."""


class State(Enum):
    """The job that has the next time slice. If there are several, the first one here has it."""

    RESTORING = auto()
    COMPACTING = auto()
    """The log on disk still has entries that the core has given up."""
    WRITING = auto()
    DUE = auto()
    """A snapshot was requested, or became due, at a moment when it could not begin."""
    IDLE = auto()
    """At most, old files are left to free."""


class Snapshotter:
    """Runs a node's work on snapshots in time slices. Each full iteration calls `work`."""

    def __init__(self, env: Environment, replica: Replica, sending: SnapshotSender) -> None:
        """Restore the snapshot that the core starts with; this raises what a `Restorer` does."""
        raft = self._raft = env.raft
        self._replica = replica
        self._store = env.store
        self._report = env.report
        self._clock_ns = env.clock_ns
        self._limits = env.limits.snapshots
        self._taking: PendingSnapshot | None = None
        self._is_requested = False  # by an operator, and could not begin yet
        self._is_lost = False  # the next start could not use the newest one
        self._lost_index = 0  # nor could it read the log through this entry
        self._log_bytes = 0  # applied since the last snapshot was started or restored
        self._due_ms = FAR_MS
        self._retake_ms = 0
        self._slices = DurationHistogram("snapshot.slices")
        self._compactor = Compactor(env)
        self.pacer = Pacer(raft.state)
        self.restorer = Restorer(env, replica, self._on_restored)
        self.sending = sending
        self.receiving = SnapshotReceiver(
            raft.state.me, env.store, env.report, lambda answer: env.peers.send([answer])
        )
        self.wants_messages = False
        """Whether to call `on_message`."""
        self.wants_entry = False
        """Whether to propose an empty entry, so that the next snapshot can have a later index."""
        self.owed_bytes = 0
        """If positive, `work` has to write this much before more entries may be applied."""
        self.taken = 0
        self.longest_slice_us = 0
        self.failure = ""
        """Why the last attempt failed; empty if it succeeded."""
        self.restorer.restore_at_start()
        self.limit_bytes = self._next_limit()
        """How many bytes of applied entries make a snapshot due."""

    # State

    @property
    def state(self) -> State:
        """What `work` does next."""
        if self.restorer.is_active:
            return State.RESTORING
        if self._compactor.first_index:
            return State.COMPACTING
        if self._taking is not None:
            return State.WRITING
        return State.DUE if self.is_taking or self._log_bytes >= self.limit_bytes else State.IDLE

    @property
    def is_taking(self) -> bool:
        """Whether a snapshot is being written, or a requested one is about to begin."""
        return self._taking is not None or self._is_requested

    @property
    def is_compacting(self) -> bool:
        """Whether the log on disk still has entries that the core has given up."""
        return self._compactor.first_index > 0

    def covers(self, index: int) -> bool:
        """Return whether the newest snapshot has the state after this entry, or a later one."""
        saved = self._raft.snapshot
        return index <= (0 if saved is None else saved.index)

    def _is_saved(self, index: int) -> bool:
        return self.covers(index) and not self._is_lost

    def sendable_bytes_written(self) -> int | None:
        """Return the size so far of a snapshot that can be sent; None if none is being written."""
        return None if self._taking is None else self._taking.writer.size_bytes

    def counters(self) -> dict[str, int]:
        """Return the counters for `status`."""
        return {
            "snapshot.taken": self.taken,
            "snapshot.longest_slice_us": self.longest_slice_us,
            "snapshot.slices": self._slices.count,
            **self._slices.counters(),
            "snapshot.writing_bytes": self.sendable_bytes_written() or 0,
            "snapshot.chunks_sent": self.sending.sent_chunks,
            "snapshot.chunks_received": self.receiving.received_chunks,
        }

    def next_deadline_ms(self) -> int:
        """Return when `work` has something to do."""
        sending_ms = self.sending.next_deadline_ms()
        return self._due_ms if self._due_ms < sending_ms else sending_ms

    def _next_limit(self) -> int:
        newest = self._store.newest
        size_bytes = 0 if newest is None else newest.size_bytes
        return max(self._min_log_bytes(), size_bytes * self._limits.size_percent // 100)

    # Who asks for a snapshot

    def bytes_until_due(self, most: int) -> int:
        """Return after how many more bytes of entries a snapshot begins, or `most` if later."""
        if self._taking is not None or self._compactor.first_index:
            return most
        return min(most, self.limit_bytes - self._log_bytes)

    def on_entries(self, size_bytes: int) -> None:
        """Handle applied entries: start a snapshot here if the log has grown enough."""
        self._log_bytes += size_bytes
        if self._log_bytes < self.limit_bytes:
            return
        taking = self._taking
        if taking is None and not self.is_compacting:
            self.begin()
            return
        self.owed_bytes += OUTRUN_FACTOR * size_bytes
        if taking is not None and not taking.was_outrun:
            taking.was_outrun = True
            self._report("snapshot.outrun", index=taking.meta.index)

    def request(self) -> int:
        """Take a snapshot of all that is applied; return the index that it will cover at least.

        If an older one is being written, another follows it. The operator may be about to stop
        the node, whose memory has the last copy of the entries in between.
        """
        index, applied_index = self.begin(), self._replica.applied.index
        self._is_requested = index < applied_index if self._taking else self._replica.is_mid_entry
        return max(index, applied_index)

    def replace_lost(self, index: int) -> None:
        """Take a snapshot soon, because the next start lacks one, or the log through `index`."""
        self._is_lost, self._lost_index = True, index
        if not (self.is_taking or self.restorer.is_active):
            self._is_requested, self._due_ms = True, 0

    def begin_forced(self) -> bool:
        """Begin a snapshot so that no command is replayed; False if the log must be kept."""
        self.begin()
        return True

    def compact_through(self, index: int, now_ms: int) -> None:
        """Drop the log through an applied entry, after a new snapshot if necessary."""
        first_index = self._raft.on_unreadable(index, now_ms=now_ms)
        if first_index <= index:
            self.begin()
        else:
            self._compactor.begin(first_index)
            self._due_ms = 0

    def _begin_transfers(self, now_ms: int) -> None:
        """Start the transfers that are still wanted.

        If the file is deleted or damaged, take another first. A node that stopped for lack of that
        file could not start again.
        """
        sending, newest = self.sending, self._store.newest
        repairs, wants_snapshot = sending.repairs, self._raft.wants_snapshot
        peers = [peer for peer in sending.waiting if peer in repairs or wants_snapshot(peer)]
        sending.waiting = []
        least_index = max((repairs.get(peer, 0) for peer in peers), default=0)
        if peers and not self._may_send(now_ms):
            sending.waiting = [*dict.fromkeys(peers)]
        elif newest is not None and newest.index >= least_index and self._can_send(newest):
            for peer in peers:
                sending.begin(peer, now_ms)
            if least_index:
                self._retake_ms = 0  # the next repair needs a newer one
        elif peers:
            sending.waiting = [*dict.fromkeys(peers)]
            if now_ms >= self._retake_ms and self._replica.applied.index >= least_index:
                self._retake_ms = now_ms + RETAKE_MS
                self._retake()

    def begin(self) -> int:
        """Freeze the current state, to be written; return the index that it covers.

        A snapshot that is being written continues. If one already covers everything, no second one
        is taken, unless its file is deleted or known to be damaged.
        """
        ctx, raft = self._replica.applied, self._raft
        if self._taking is not None:
            return self._taking.meta.index
        if self._replica.is_mid_entry:
            self._log_bytes = max(self._log_bytes, self.limit_bytes)  # due right after the entry
            return ctx.index + 1
        self._is_requested = False
        if ctx.index == 0:
            return 0  # the format has no snapshot of nothing
        saved = raft.snapshot
        if saved is not None and self._is_saved(ctx.index) and not self._lacks(ctx.index):
            self._log_bytes = 0  # or one that was requested during a restore would stay due
            return saved.index
        configuration = raft.state.configurations.at(ctx.index)
        digest = self._replica.digest()
        meta = SnapshotMeta(ctx.index, ctx.term, configuration, ctx.log_time_ms, digest)
        started_ns = self._clock_ns()
        try:
            sections = self._freeze()
            writer = self._store.begin(meta)
        except (StorageError, MachineError) as error:
            self._fail(meta.index, error)
            return meta.index
        self._taking = PendingSnapshot(meta, sections, writer, started_ns)
        self._log_bytes = 0
        self._due_ms = 0
        self.wants_messages = True
        self._report("snapshot.begun", index=meta.index, snapshot_term=meta.term)
        crashpoints.reach("snapshot.begun")
        return meta.index

    # Input from the peers

    def on_message(self, message: Message, now_ms: int) -> None:
        """Let the pacer see a peer's message, while a snapshot is being written."""
        self.wants_messages = self._taking is not None
        self.pacer.on_message(message, now_ms)

    def on_ready(self, ready: Ready, now_ms: int) -> None:
        """Store received chunks and start the requested transfers. Call this after `advance`."""
        if ready.send_snapshots:
            self.sending.waiting += ready.send_snapshots
            self._begin_transfers(now_ms)
        # The last chunk would replace the state under a running call. Their sender repeats them.
        if ready.chunks and not self._replica.is_mid_call:
            meta = self.receiving.take(ready.chunks, self._raft.term)
            if meta is not None:
                crashpoints.reach("install.file-durable")
                self._raft.on_snapshot_received(meta, now_ms=now_ms)

    def restore(self, meta: SnapshotMeta) -> None:
        """Start to restore a received snapshot; drop one that is being written or restored."""
        crashpoints.reach("install.persisted")
        if self._taking is not None:
            self._abandon(self._taking)
        self._is_requested = self._is_lost = False  # the received one covers more
        self._log_bytes = self._due_ms = self.owed_bytes = 0
        self._compactor.cancel()
        self.restorer.begin(meta)

    def _on_restored(self) -> None:
        self.limit_bytes = self._next_limit()
        st = self._raft.state
        if self._raft.first_index <= st.applied_index:  # a repair has left the log as it was
            self.compact_through(st.applied_index, st.now_ms)

    # Time slices

    def work(self, now_ms: int) -> None:
        """Do one slice of work: write, finish, compact the log, or free old files; send chunks.

        Raises:
            StorageError: compacting the log failed (exit 74).
        """
        is_time = now_ms >= self._due_ms or self.owed_bytes > 0
        if is_time and self._can_step():
            self._due_ms = now_ms + EVERY_MS
            self._step(now_ms)
        if self.sending.waiting:
            self._begin_transfers(now_ms)
        self.sending.work(now_ms)

    def save_at_stop(self, now_ms: int) -> Iterator[int]:
        """Take the snapshot that `replace_lost` has asked for; see `save_through`."""
        return self.save_through(0, now_ms)

    def save_through(self, index: int, now_ms: int) -> Iterator[int]:
        """Make sure that a snapshot `covers` an applied entry, because this node is stopping.

        This has no pauses, so the node must serve nothing any more. Each step yields the bytes
        written so far. If the snapshot fails, the log still has everything.

        Raises:
            StorageError: compacting the log failed (exit 74).
        """
        if self._is_saved(index) or self.restorer.is_active:
            return
        if self._taking is not None and self._taking.stage in (Stage.WRITING, Stage.WRITTEN):
            self._abandon(self._taking)
        yield from self._finish(now_ms)
        if not self._is_saved(index):
            self.begin()
            yield from self._finish(now_ms)

    def _finish(self, now_ms: int) -> Iterator[int]:
        size_bytes = 0
        while self._taking is not None or self.is_compacting:
            if self._taking is not None:
                size_bytes = self._taking.writer.size_bytes
            yield size_bytes
            self._step(now_ms)
        while self._free_piece():
            yield size_bytes

    def _step(self, now_ms: int) -> None:
        match self.state:
            case State.RESTORING:
                # The next snapshot may arrive before this restore ends, whose file must stay whole.
                if self.restorer.may_free_snapshots:
                    self._free_piece()
            case State.COMPACTING:
                self._compactor.compact_disk()
                self.owed_bytes = 0
            case State.WRITING:
                assert self._taking is not None
                if not self._free_piece():
                    self._slice(self._taking, now_ms)
            case State.DUE:
                self.begin()
            case State.IDLE:
                if not self._free_piece():
                    self._due_ms = FAR_MS

    def _slice(self, taking: PendingSnapshot, now_ms: int) -> None:
        """Advance the snapshot that is being written, and plan the next slice."""
        started_ns, size_bytes = self._clock_ns(), taking.writer.size_bytes
        try:
            match taking.stage:
                case Stage.WRITING if taking.writer.is_full:
                    taking.writer.sync()
                case Stage.WRITING:
                    self._write(taking, started_ns + self._limits.slice_ms * 1_000_000)
                case Stage.WRITTEN:
                    taking.seal()
                case Stage.SEALED:
                    self._publish(taking)
                case Stage.PUBLISHED:
                    self._report_saved(taking.meta, now_ms)
        except (StorageError, MachineError) as error:
            self._abandon(taking)
            self._fail(taking.meta.index, error)
            return
        elapsed_ns = self._clock_ns() - started_ns
        if taking.was_outrun:
            self.owed_bytes -= taking.writer.size_bytes - size_bytes
        taking.first_slice_ms = min(taking.first_slice_ms, now_ms)
        if self.pacer.is_quiet(now_ms, listening_since_ms=taking.first_slice_ms):
            self._due_ms = now_ms
        elif self._is_urgent():
            self._due_ms = self.pacer.prompt_slice_ms(now_ms, elapsed_ns)
        else:
            self._due_ms = max(self._due_ms, now_ms + REST * elapsed_ns // 1_000_000)
        taking.slices += 1
        taking.longest_ns = max(taking.longest_ns, elapsed_ns)
        self.longest_slice_us = max(self.longest_slice_us, elapsed_ns // 1000)
        self._slices.add(elapsed_ns / 1e6)

    def _publish(self, taking: PendingSnapshot) -> None:
        taking.publish()
        self.limit_bytes = self._next_limit()
        self._report(
            "snapshot.taken",
            index=taking.meta.index,
            bytes=taking.meta.size_bytes,
            elapsed_ms=(self._clock_ns() - taking.started_ns) // 1_000_000,
            slices=taking.slices + 1,
            longest_us=taking.longest_ns // 1000,
        )

    def _report_saved(self, meta: SnapshotMeta, now_ms: int) -> None:
        """Report a durable snapshot to the core, which decides what is left of the log."""
        self._taking = None
        if 0 < self._lost_index <= meta.index:
            self._raft.on_unreadable(self._lost_index, now_ms=now_ms)
        self._compactor.begin(self._raft.on_snapshot_saved(meta, now_ms=now_ms))
        self.taken += 1
        self._is_lost = False
        if self.sending.repairs:
            self._retake_ms = 0  # this one may be too old for them
        self.failure = ""

    def _abandon(self, taking: PendingSnapshot) -> None:
        taking.writer.abort()
        self._compactor.free_later(self._replica.frozen_pieces())
        self._taking = None

    def _fail(self, index: int, error: StorageError | MachineError) -> None:
        self._log_bytes = self.owed_bytes = 0
        self.failure = f"{error.what}: {error.why}" if error.why else error.what
        self._report("snapshot.failed", index=index, reason=self.failure)

    # What a `Checkpointer` decides differently, because its machines keep their state on disk

    def lost_state_files(self) -> Path | None:
        """Return a deleted directory that the newest snapshot cannot do without."""
        return None

    def _min_log_bytes(self) -> int:
        return self._limits.min_log_bytes

    def _lacks(self, index: int) -> bool:
        return self._store.lacks(index)

    def _may_send(self, now_ms: int) -> bool:
        return True

    def _can_send(self, newest: SnapshotMeta) -> bool:
        return not self._store.lacks(newest.index)

    def _is_urgent(self) -> bool:
        return False

    def _can_step(self) -> bool:
        return True

    def _retake(self) -> None:
        self.begin()

    def _freeze(self) -> Iterator[Section]:
        return self._replica.snapshot()

    def _write(self, taking: PendingSnapshot, ends_ns: int) -> None:
        taking.write_until(ends_ns, self._clock_ns)

    def _free_piece(self) -> bool:
        return self._compactor.free_piece()
