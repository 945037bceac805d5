"""Snapshot management on one node: triggering, writing, log compaction and restoring.

    taking      the log has outgrown the last snapshot, or an operator asked: freeze the replica at
                its applied index, then write the chunks in slices of a millisecond, between turns
                that apply entries as usual. It rests between slices, unless the node is quiet
    saved       the file is durable: the core decides which entries stay; the log in memory and the
                log on disk are then compacted, and old files freed, in separate steps. The next
                snapshot is not written before that is done
    outrun      the next snapshot is due before this one is done: the slices follow each other
                without a pause, and entries are applied only as fast as the snapshot advances
    restoring   at start-up: in one step. After receiving a leader's snapshot: in slices, while the
                node appends, votes and keeps its old state, which is then freed in slices too
    stopping    a clean stop takes a last one, if the user's code has run since the one before
    transfers   `zraft.node.server.snapshot_transfers`

A run of applied entries ends with the one that makes a snapshot due, so nodes with equal histories
take their snapshots at equal indices. If the log is too large again when a snapshot is done, the
next one starts immediately, without waiting for another write, which may never come. If writing a
snapshot fails, or the machine raises while it creates one, only that snapshot fails. Nothing was
promised and the log still holds everything, so the node tries again after applying as much again.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from zraft.core.messages import AppendEntries, Message, ReadIndex
from zraft.core.model import MemberId, SnapshotMeta
from zraft.core.raft import Raft
from zraft.core.ready import Ready
from zraft.core.state import FAR_MS
from zraft.errors import CorruptLogError, DecodeError, MachineError, StorageError
from zraft.events.histogram import DurationHistogram
from zraft.events.spec import EventReporter
from zraft.faults import crashpoints
from zraft.machine.base import Ctx, Steps, run_steps
from zraft.machine.replica import Replica
from zraft.machine.sections import Section
from zraft.node.server.ports import SnapshotLimits
from zraft.node.server.snapshot_transfers import SnapshotReceiver, SnapshotSender
from zraft.storage.base import Storage
from zraft.storage.snapshots.store import SnapshotStore, SnapshotWriter
from zraft.transport.base import Bulk, Peers

EVERY_MS = 5
"""The interval between the starts of two slices, which leaves time for other work."""

REST = 4
"""The pause is also at least this many times the length of the slice.

A slice that had to wait for the CPU or the disk shows that other work needs them (as with 1,000,000
keys on two cores).
"""

QUIET_MS = 100
"""After this long without a client's request, here or through a peer, slices need no pause."""

PACE = 2
"""How many bytes of an outrun snapshot are written for each byte of entries that is applied.

So the log grows by at most half the snapshot's size until that is done. Writers are slowed in
proportion; to apply nothing until then would make them time out.
"""

RETAKE_MS = 5_000
"""The interval between attempts to replace a deleted or damaged snapshot that a follower needs."""


@dataclass(slots=True)
class PendingSnapshot:
    """A snapshot that is being written."""

    meta: SnapshotMeta
    sections: Iterator[Section]
    writer: SnapshotWriter
    started_ns: int
    written: bool = False  # all chunks are in the file
    sealed: bool = False  # and so is its end; all of it is durable
    published: SnapshotMeta | None = None  # it has its final name; not yet reported to the core
    was_outrun: bool = False
    first_slice_ms: int = FAR_MS
    slices: int = 0
    longest_ns: int = 0


class Snapshotter:
    """Takes and restores a node's snapshots in time slices. `Server` calls `work` every turn."""

    def __init__(
        self,
        *,
        raft: Raft,
        replica: Replica,
        storage: Storage,
        store: SnapshotStore,
        peers: Peers,
        bulk: Bulk,
        report: EventReporter,
        clock_ns: Callable[[], int],
        limits: SnapshotLimits,
    ) -> None:
        """Restore the snapshot that the core starts with, if there is one.

        Raises:
            CorruptLogError: it is damaged (exit 65).
            StorageError: a disk operation failed (exit 74).
            MachineError: the state machine refused it (exit 70).
        """
        self._raft = raft
        self._replica = replica
        self._storage = storage
        self._store = store
        self._report = report
        self._clock_ns = clock_ns
        self._limits = limits
        self._taking: PendingSnapshot | None = None
        self._is_requested = False  # by an operator, and could not begin yet
        self._is_put_off = False  # one was to begin, but the state was not settled
        self._restoring: Steps[None] | None = None
        self._restoring_index = 0
        self._due_ms = FAR_MS
        self._log_bytes = 0  # applied since the last snapshot was started or restored
        self._to_compact = 0  # first index that the disk must keep; 0: nothing to cut
        self._trims = False
        self._to_send: list[MemberId] = []  # followers that wait for their transfer to begin
        self._retake_ms = 0
        self._abandoned: list[object] = []  # pieces of a snapshot that was not finished
        self._round = self._round_ms = 0  # the leader's last round, and when it arrived
        self.is_settled: Callable[[], bool] = lambda: True
        """Whether the state may go into a snapshot: see `zraft.node.server.settling`."""
        self.on_restored: Callable[[], None] = lambda: None
        """Called at the moment when a received snapshot has become the state."""
        self.may_send: Callable[[int], bool] = lambda _now_ms: True
        """Whether the state is known to be sound: see `zraft.node.server.scans`."""
        self.spare_bytes: Callable[[], int] = lambda: sys.maxsize
        """Returns the free space beyond the disk's reserve, which a `Checkpointer` respects."""
        self.request_ms = 0
        """When a client's request last reached this node."""
        self.wants_messages = False
        """Whether to call `on_message`."""
        self.wants_entry = False
        """Whether to propose an empty entry, so that a checkpoint can have a later index."""
        self.owed_bytes = 0
        """If positive, `work` has to write this much before more entries may be applied."""
        self.taken = 0
        self.longest_slice_us = 0
        self._slices = DurationHistogram("snapshot.slices")
        self.failure = ""
        """Why the last attempt failed; empty if it succeeded."""
        self.sending = SnapshotSender(raft, store, bulk, report, limits)
        self._receiving = SnapshotReceiver(
            raft.state.me, store, report, lambda answer: peers.send([answer])
        )
        if raft.snapshot is not None:
            run_steps(self._load(raft.snapshot))
        self.limit_bytes = self._next_limit()
        """How many bytes of applied entries make a snapshot due."""

    # State

    @property
    def is_taking(self) -> bool:
        """Whether a snapshot is being written, or a requested one is about to begin."""
        return self._taking is not None or self._is_requested or self._is_put_off

    @property
    def is_cutting(self) -> bool:
        """Whether the log on disk still has entries that the core has given up."""
        return self._to_compact > 0

    @property
    def lacks_calls(self) -> bool:
        """Whether the user's code has run, or a hold has begun, since the newest snapshot."""
        saved, hold = self._raft.snapshot, self._replica.hold
        index = max(self._replica.last_call_index, 0 if hold is None else hold.index)
        return index > (0 if saved is None else saved.index)

    @property
    def is_restoring(self) -> bool:
        """Whether `restore_until` has work to do."""
        return self._restoring is not None

    @property
    def received_chunks(self) -> int:
        """How many chunks of leaders' snapshots this process has stored."""
        return self._receiving.received_chunks

    def waiting_followers(self) -> list[MemberId]:
        """Return the followers whose transfer cannot begin before a new snapshot is taken."""
        return self._to_send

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
            "snapshot.chunks_sent": self.sending.sent_chunks,
            "snapshot.chunks_received": self._receiving.received_chunks,
        }

    def next_deadline_ms(self) -> int:
        """Return when `work` has something to do."""
        sending_ms = self.sending.next_deadline_ms()
        return self._due_ms if self._due_ms < sending_ms else sending_ms

    def _next_limit(self) -> int:
        newest = self._store.newest
        size_bytes = 0 if newest is None else newest.size_bytes
        return max(self._min_log_bytes(), size_bytes * self._limits.size_percent // 100)

    # What a `Checkpointer` decides differently

    def _min_log_bytes(self) -> int:
        return self._limits.min_log_bytes

    def _lacks(self, index: int) -> bool:
        return self._store.lacks(index)

    def _can_send(self, newest: SnapshotMeta) -> bool:
        return not self._store.lacks(newest.index)

    def _can_step(self) -> bool:
        return True

    def _retake(self) -> None:
        self.begin()

    def _freeze(self) -> Iterator[Section]:
        return self._replica.snapshot()

    # Input

    def bytes_until_due(self, most: int) -> int:
        """Return after how many more bytes of entries a snapshot begins, or `most` if later."""
        if self._taking is not None or self._to_compact:
            return most
        return min(most, self.limit_bytes - self._log_bytes)

    def on_entries(self, size_bytes: int) -> None:
        """Handle applied entries: start a snapshot here if the log has grown enough."""
        self._log_bytes += size_bytes
        if self._log_bytes < self.limit_bytes:
            return
        taking = self._taking
        if taking is None and not self._to_compact:
            self.begin()
            return
        self.owed_bytes += PACE * size_bytes
        if taking is not None and not taking.was_outrun:
            taking.was_outrun = True
            self._report("snapshot.outrun", index=taking.meta.index)

    def on_settled(self, now_ms: int) -> None:
        """Do what has waited for the state to be settled."""
        if self._is_put_off and not self._to_compact:
            self.begin()

    def on_message(self, message: Message, now_ms: int) -> None:
        """Note whether a client of another node may be waiting for this one."""
        self.wants_messages = self._taking is not None
        if type(message) is ReadIndex:
            self.request_ms = now_ms
        elif type(message) is AppendEntries:
            if message.entries.terms:
                self.request_ms = now_ms
            if message.round != self._round:
                # With leases, each heartbeat starts a round too. One that a read starts between
                # two heartbeats is at most half their interval away from one of them.
                settings = self._raft.state.settings
                if not settings.lease or 2 * (now_ms - self._round_ms) <= settings.heartbeat_ms:
                    self.request_ms = now_ms
                self._round, self._round_ms = message.round, now_ms

    def _is_due(self) -> bool:
        """Return whether enough was applied since the last snapshot to need a new one."""
        return self._log_bytes >= self.limit_bytes

    def on_ready(self, ready: Ready, now_ms: int) -> None:
        """Store received chunks and start the requested transfers. Call this after `advance`."""
        if ready.send_snapshots:
            self._to_send += ready.send_snapshots
            self._begin_transfers(now_ms)
        if ready.chunks:
            meta = self._receiving.take(ready.chunks, self._raft.term)
            if meta is not None:
                crashpoints.reach("install.file-durable")
                self._raft.on_snapshot_received(meta, now_ms=now_ms)

    def _begin_transfers(self, now_ms: int) -> None:
        """Start the transfers that are still wanted.

        If the file is deleted or damaged, take another first. A node that stopped for lack of that
        file could not start again.
        """
        peers, self._to_send = [*filter(self._raft.wants_snapshot, self._to_send)], []
        newest = self._store.newest
        if peers and not self.may_send(now_ms):
            self._to_send = [*dict.fromkeys(peers)]
        elif newest is None or self._can_send(newest):
            for peer in peers:
                self.sending.begin(peer, now_ms)
        elif peers:
            self._to_send = [*dict.fromkeys(peers)]
            if now_ms >= self._retake_ms:
                self._retake_ms = now_ms + RETAKE_MS
                self._retake()

    # Taking

    def request(self) -> int:
        """Take a snapshot of all that is applied; return the index that it will cover at least.

        If an older one is being written, another follows it. The operator may be about to stop
        the node, whose memory has the last copy of the entries in between.
        """
        index, applied_index = self.begin(), self._replica.applied.index
        self._is_requested = index < applied_index if self._taking else self._replica.is_mid_entry
        return max(index, applied_index)

    def begin(self) -> int:
        """Freeze the current state, to be written; return the index that it covers.

        A snapshot that is being written continues. If one already covers everything, no second one
        is taken, unless its file is deleted or known to be damaged.
        """
        ctx, raft = self._replica.applied, self._raft
        if self._taking is not None:
            return self._taking.meta.index
        if self._puts_off():
            return ctx.index
        if self._replica.is_mid_entry:
            self._log_bytes = max(self._log_bytes, self.limit_bytes)  # due right after the entry
            return ctx.index + 1
        self._is_requested = False
        if ctx.index == 0:
            return 0  # the format has no snapshot of nothing
        saved = raft.snapshot
        if saved is not None and saved.index >= ctx.index and not self._lacks(ctx.index):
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

    def _puts_off(self) -> bool:
        """Return whether a snapshot has to wait for settled state. If so, it begins then."""
        self._is_put_off = not self.is_settled()
        if self._is_put_off and self._due_ms == FAR_MS:
            self._due_ms = 0
        return self._is_put_off

    def replace_entry(self, index: int, now_ms: int) -> None:
        """Cut the log through an applied entry, after a new snapshot if necessary."""
        first_index = self._raft.on_unreadable(index, now_ms=now_ms)
        if first_index <= index:
            self.begin()
        else:
            self._to_compact, self._trims, self._due_ms = first_index, True, 0

    def save_at_stop(self, now_ms: int) -> Iterator[int]:
        """Take a last snapshot if it `lacks_calls`, so that a start with other code replays none.

        This has no pauses, so the node must serve nothing any more. Each step yields the bytes
        written so far. If the snapshot fails, the log still has everything.

        Raises:
            StorageError: compacting the log failed (exit 74).
        """
        if not (self.lacks_calls and self.is_settled()) or self._restoring is not None:
            return
        if self._taking is not None and not self._taking.sealed:
            self._abandon(self._taking)
        yield from self._finish(now_ms)
        if self.lacks_calls:
            self.begin()
            yield from self._finish(now_ms)

    def _finish(self, now_ms: int) -> Iterator[int]:
        size_bytes = 0
        while self._taking is not None or self._to_compact:
            if self._taking is not None:
                size_bytes = self._taking.writer.size_bytes
            yield size_bytes
            self._step(now_ms)
        while self._free_piece():
            yield size_bytes

    def work(self, now_ms: int) -> None:
        """Do one slice of work: write, finish, cut the log, or free old files; send chunks.

        Raises:
            StorageError: compacting the log failed (exit 74).
        """
        is_time = now_ms >= self._due_ms or self.owed_bytes > 0
        if is_time and self._can_step():
            self._due_ms = now_ms + EVERY_MS
            if self._restoring is None:
                self._step(now_ms)
            elif self._restores_newest():
                self._free_piece()  # the next snapshot may arrive before this restore ends
        if self._to_send:
            self._begin_transfers(now_ms)
        self.sending.work(now_ms)

    def _restores_newest(self) -> bool:
        """Return False if the file that is being restored has been replaced: it must stay whole."""
        newest = self._store.newest
        return newest is not None and newest.index == self._restoring_index

    def _step(self, now_ms: int) -> None:
        if self._to_compact:
            self._storage.compact(self._to_compact)
            self._to_compact = self.owed_bytes = 0
            crashpoints.reach("snapshot.log-cut")
        elif self._taking is None and (self.is_taking or self._is_due()):
            self.begin()  # it was requested, or became due, while the last one was written
        elif self._free_piece():
            return
        elif self._taking is not None:
            self._slice(self._taking, now_ms)
        else:
            self._due_ms = FAR_MS

    def _free_piece(self) -> bool:
        """Free a piece of what the last snapshot made obsolete; return whether there was any."""
        if self._trims:
            self._trims = self._raft.trim_log()
        elif self._abandoned:
            ends_ns = self._clock_ns() + self._limits.slice_ms * 1_000_000
            self._abandoned.pop()
            while self._abandoned and self._clock_ns() < ends_ns:
                self._abandoned.pop()
        elif self._store.has_replaced:
            try:
                self._store.clean_up()
            except StorageError as error:  # harmless
                self._report("snapshot.not_freed", reason=error.why or error.what)
        else:
            return self._storage.free_piece()
        return True

    def _slice(self, taking: PendingSnapshot, now_ms: int) -> None:
        started_ns, size_bytes = self._clock_ns(), taking.writer.size_bytes
        try:
            if taking.published is not None:
                self._report_saved(taking.published, now_ms)
            elif taking.sealed:
                self._publish(taking)
            elif taking.written:
                taking.writer.seal()
                taking.sealed = True
            elif taking.writer.is_full:
                taking.writer.sync()
            else:
                self._write(taking, started_ns + self._limits.slice_ms * 1_000_000)
        except (StorageError, MachineError) as error:
            self._abandon(taking)
            self._fail(taking.meta.index, error)
            return
        elapsed_ns = self._clock_ns() - started_ns
        if taking.was_outrun:
            self.owed_bytes -= taking.writer.size_bytes - size_bytes
        taking.first_slice_ms = min(taking.first_slice_ms, now_ms)  # earlier messages are unknown
        if now_ms - max(self.request_ms, taking.first_slice_ms) >= QUIET_MS:
            self._due_ms = now_ms
        else:
            self._due_ms = max(self._due_ms, now_ms + REST * elapsed_ns // 1_000_000)
        taking.slices += 1
        taking.longest_ns = max(taking.longest_ns, elapsed_ns)
        self.longest_slice_us = max(self.longest_slice_us, elapsed_ns // 1000)
        self._slices.add(elapsed_ns / 1e6)

    def _write(self, taking: PendingSnapshot, ends_ns: int) -> None:
        write = taking.writer.write
        for section, chunk in taking.sections:
            write(section, chunk)
            crashpoints.reach("snapshot.chunk-written")
            if taking.writer.is_full or self._clock_ns() >= ends_ns:
                return  # a sync is a slice of its own
        taking.written = True

    def _publish(self, taking: PendingSnapshot) -> None:
        crashpoints.reach("snapshot.before-finish")
        meta = taking.published = taking.writer.finish()
        crashpoints.reach("snapshot.file-durable")
        self.limit_bytes = self._next_limit()
        self._report(
            "snapshot.taken",
            index=meta.index,
            bytes=meta.size_bytes,
            elapsed_ms=(self._clock_ns() - taking.started_ns) // 1_000_000,
            slices=taking.slices + 1,
            longest_us=taking.longest_ns // 1000,
        )

    def _report_saved(self, meta: SnapshotMeta, now_ms: int) -> None:
        """Report a durable snapshot to the core, which starts to compact the log in memory."""
        self._taking = None
        self._to_compact = self._raft.on_snapshot_saved(meta, now_ms=now_ms)
        self._trims = True
        self.taken += 1
        self.failure = ""

    def _abandon(self, taking: PendingSnapshot) -> None:
        taking.writer.abort()
        self._abandoned += self._replica.frozen_pieces()
        self._taking = None

    def _fail(self, index: int, error: StorageError | MachineError) -> None:
        self._log_bytes = self.owed_bytes = 0
        self.failure = f"{error.what}: {error.why}" if error.why else error.what
        self._report("snapshot.failed", index=index, reason=self.failure)

    # Restoring

    def restore(self, meta: SnapshotMeta) -> None:
        """Start to restore a received snapshot; drop one that is being written or restored."""
        crashpoints.reach("install.persisted")
        if self._taking is not None:
            self._abandon(self._taking)
        self._is_requested = self._is_put_off = False  # the received one covers more
        self._log_bytes = self._to_compact = self._due_ms = self.owed_bytes = 0
        self._restoring, self._restoring_index = self._install(meta), meta.index

    def restore_until(self, ends_ns: int) -> None:
        """Continue the restore until `ends_ns`, and for at least one step.

        Raises:
            CorruptLogError: the snapshot is damaged (exit 65).
            StorageError: a disk operation failed (exit 74).
            MachineError: the state machine refused it (exit 70).
        """
        assert self._restoring is not None, "ask `is_restoring` first"
        for _ in self._restoring:
            if self._clock_ns() >= ends_ns:
                return
        self._restoring = None

    def _install(self, meta: SnapshotMeta) -> Steps[None]:
        old_pieces = yield from self._load(meta)
        self.limit_bytes = self._next_limit()
        self._raft.on_applied(meta.index)
        self.on_restored()
        crashpoints.reach("install.restored")
        while old_pieces:
            yield
            old_pieces.pop()

    def _load(self, meta: SnapshotMeta) -> Steps[list[object]]:
        started_ns = self._clock_ns()
        ctx = Ctx(meta.index, meta.term, meta.log_time_ms)
        try:
            old_pieces = yield from self._replica.restore_in_steps(ctx, self._store.read(meta))
        except DecodeError as error:
            raise self._refuse(str(error.why or error)) from error
        if self._replica.digest() != meta.digest:
            raise self._refuse(f"the state restored at {meta.index} is not the one that was saved")
        elapsed_ms = (self._clock_ns() - started_ns) // 1_000_000
        self._report(
            "snapshot.restored", index=meta.index, bytes=meta.size_bytes, elapsed_ms=elapsed_ms
        )
        return old_pieces

    def _refuse(self, why: str) -> CorruptLogError:
        what, path = "a snapshot cannot be restored", str(self._store.directory)
        return CorruptLogError(what, path=path, offset=0, why=why)
