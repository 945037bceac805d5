"""Snapshot transfers: sending to followers that need compacted entries, and receiving.

    leader                                   follower
       │── InstallSnapshot, offset 0 ───────────▶│   the first chunk alone, as a probe
       │◀── InstallSnapshotResponse, next 2 MiB ─│   this much is here, from an earlier transfer
       │── chunks from 2 MiB on, a window ──────▶│   bulk lane; responses on the peers' lane
       │◀── next_offset … ───────────────────────│
       │◀── installed ───────────────────────────│   the core's response; from here on, entries

`SnapshotSender` has one transfer per follower, reads the file as it goes, and keeps at most one
window in flight. It retransmits from the follower's offset as soon as the responses show a loss, or
after a timeout. An unresponsive follower gets a new connection. If it still does not respond, the
transfer ends; the core then probes the follower and requests a new transfer if necessary.
Chunks are only as large as the link carries without much delay, so that responses keep coming and
heartbeats do not queue behind them. `SnapshotReceiver` writes chunks in order and responds with its
offset. Only the core decides that a snapshot is needed, and that it is installed.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from zlib import crc32

from zraft.core.messages import InstallSnapshot, InstallSnapshotResponse
from zraft.core.model import MemberId, SnapshotMeta
from zraft.core.raft import Raft
from zraft.core.state import FAR_MS
from zraft.errors import CorruptLogError, DecodeError, StorageError, VersionError
from zraft.events.spec import EventReporter
from zraft.faults import crashpoints
from zraft.node.server.ports import SnapshotLimits
from zraft.storage.snapshots.reader import SnapshotReader
from zraft.storage.snapshots.store import SnapshotStore
from zraft.transport.base import Bulk
from zraft.transport.pacing import PieceSize

CHUNKS_PER_ITERATION = 4
BLOCKED_MS = 10
"""The retry delay for a full lane, which does not signal when it has room again."""
REPEATED = 2
"""How many responses with the same position show that a chunk was lost or overtaken. A single one
may be the response to a chunk that arrived twice. Waiting for the retry time would delay each loss.
"""
MAX_TIMEOUTS = 5
"""A transfer fails after this many response timeouts without progress."""
MAX_QUEUE_MS = 400
"""How long a window may take on the link. Other connections share it, and end after a second."""


@dataclass(slots=True)
class SnapshotTransfer:
    """One snapshot that is being sent to one follower."""

    peer: MemberId
    meta: SnapshotMeta
    reader: SnapshotReader
    started_ms: int
    progress_ms: int  # when the follower's offset last increased
    retry_ms: int  # when to retransmit what is not acknowledged
    chunk: PieceSize
    timed: tuple[int, int] | None = None  # the end of one chunk in flight, and when it was sent
    acked: int = 0  # the follower has everything before this
    sent: int = 0  # everything before this was sent
    met: bool = False  # whether the follower has reported its offset
    silent: int = 0  # consecutive retries without a response
    repeated: int = 0  # responses that repeated `acked` and show a loss
    echoes: int = 0  # expected responses to retransmitted chunks; they do not indicate a loss
    recover: int = 0  # everything that was sent twice is before this

    def go_back(self, offset: int) -> None:
        """Send again from `offset` on; if chunks are still in flight, these are copies.

        The responses to copies repeat the same position. If they counted as losses, they would
        cause more copies, and so on until the end (compare TCP's recovery point, RFC 6582).
        """
        self.echoes += -(-max(0, self.sent - self.acked) // self.chunk.bytes)
        self.timed = None
        self.recover = max(self.recover, self.sent)
        self.sent = offset


class SnapshotSender:
    """The leader's snapshot transfers, with a window each and a shared rate limit."""

    def __init__(
        self,
        raft: Raft,
        store: SnapshotStore,
        bulk: Bulk,
        report: EventReporter,
        limits: SnapshotLimits,
    ) -> None:
        self._raft = raft
        self._store = store
        self._bulk = bulk
        self._report = report
        self._limits = limits
        self._unreadable: SnapshotMeta | None = None  # since the last complete transfer
        self._transfers: dict[MemberId, SnapshotTransfer] = {}
        self._blocked_ms = FAR_MS
        self._allowed_bytes = 0.0
        self._refilled_ms = 0
        self.sent_chunks = 0
        self.waiting: list[MemberId] = []
        """The followers whose transfer cannot begin yet, as for lack of a snapshot."""
        self.repairs: Mapping[MemberId, int] = {}
        """The followers that cannot reproduce a result, and the index that each one needs."""

    def on_repairs(self, repairs: Mapping[MemberId, int]) -> None:
        """Note which followers ask for a snapshot now."""
        self.repairs = repairs
        for peer in repairs:
            if peer not in self.waiting and peer not in self._transfers:
                self.waiting.append(peer)

    def is_wanted(self, peer: MemberId, index: int) -> bool:
        """Return whether a follower can use a snapshot that ends at this index."""
        if self._raft.state.leadership is None:
            return False  # a chunk claims that its sender leads, and `repairs` may be outdated
        return 0 < self.repairs.get(peer, 0) <= index or self._raft.wants_snapshot(peer)

    def find(self, peer: MemberId) -> SnapshotTransfer | None:
        """Return the transfer to a peer, for `status`."""
        return self._transfers.get(peer)

    def next_deadline_ms(self) -> int:
        """Return when `work` has something to do again."""
        if not self._transfers:
            return FAR_MS
        return min(self._blocked_ms, *(t.retry_ms for t in self._transfers.values()), FAR_MS)

    @property
    def _timeout_ms(self) -> int:
        """Return the response timeout: a round trip plus one chunk's time for each transfer.

        At a low rate limit, a large chunk takes longer than any round trip. Without that allowance
        no transfer would ever complete.
        """
        limits = self._limits
        iteration_ms = 1 + limits.chunk_bytes * 1000 // limits.max_bytes_per_s
        return self._raft.state.election_max_ms + max(1, len(self._transfers)) * iteration_ms

    def begin(self, peer: MemberId, now_ms: int) -> None:
        """Start sending the newest snapshot to a peer, which may resume an earlier transfer.

        Raises:
            StorageError: a second snapshot in a row cannot be read.
        """
        older = self._transfers.pop(peer, None)
        if older is not None:
            older.reader.close()
        meta = self._store.newest
        assert meta is not None, "nothing is compacted without a snapshot"
        try:
            reader = self._store.reader(meta)
        except StorageError as error:
            self._on_read_error(meta, error, offset=0)
            self._bulk.shut(peer)
            self._raft.on_snapshot_failed(peer, now_ms=now_ms)
            return
        retry_ms = now_ms + self._timeout_ms
        queue_ms = min(MAX_QUEUE_MS, self._raft.state.settings.election_max_ms // 3)
        size = PieceSize(self._limits.chunk_bytes, queue_ms)
        self._transfers[peer] = SnapshotTransfer(peer, meta, reader, now_ms, now_ms, retry_ms, size)
        self._raft.on_snapshot_sending(peer, meta.index, now_ms=now_ms)
        self._bulk.open(peer)
        self._report("snapshot.send_begun", peer=peer, index=meta.index, bytes=meta.size_bytes)

    def on_answer(self, answer: InstallSnapshotResponse, now_ms: int) -> None:
        """Record a follower's offset. An old response is harmless: one chunk is sent twice."""
        transfer = self._transfers.get(answer.src)
        if transfer is None or answer.installed:
            return
        meta, offset = transfer.meta, answer.next_offset
        named = (answer.last_included_index, answer.last_included_term)
        if named != meta.last_id or answer.term != self._raft.term or offset > meta.size_bytes:
            return
        if not transfer.met:
            transfer.met, transfer.sent = True, offset
            if offset >= self._limits.chunk_bytes * 2:
                self._report("snapshot.send_resumed", peer=answer.src, index=meta.index, at=offset)
        if offset > transfer.acked:
            transfer.progress_ms = now_ms
            transfer.sent = max(transfer.sent, offset)
            transfer.repeated = 0
            if offset > transfer.recover:  # lanes keep the order: no copies come later
                transfer.echoes = 0
            if transfer.timed is not None and offset >= transfer.timed[0]:
                transfer.chunk.on_round_trip(now_ms - transfer.timed[1])
                transfer.timed = None
        elif offset < transfer.acked:  # the follower lost its partial file
            transfer.go_back(offset)
            transfer.repeated = 0
        elif transfer.echoes:
            transfer.echoes -= 1
        else:
            transfer.repeated += 1
            if transfer.repeated == REPEATED:  # once per position
                transfer.go_back(offset)
        transfer.acked = offset
        transfer.silent = 0
        transfer.retry_ms = now_ms + self._timeout_ms

    def work(self, now_ms: int) -> None:
        """Send the chunks that the limits allow; end transfers that are obsolete or failed.

        Raises:
            StorageError: a second snapshot in a row cannot be read.
        """
        if not self._transfers:
            return
        self._blocked_ms = FAR_MS
        self._refill(now_ms)
        for transfer in [*self._transfers.values()]:
            if not self.is_wanted(transfer.peer, transfer.meta.index):
                self._end(transfer, now_ms)
            elif now_ms - transfer.progress_ms >= MAX_TIMEOUTS * self._timeout_ms:
                self._fail(transfer, now_ms)
            else:
                if now_ms >= transfer.retry_ms:
                    self._go_back(transfer, now_ms)
                try:
                    self._send(transfer, now_ms)
                except StorageError as error:
                    self._on_read_error(transfer.meta, error, offset=transfer.sent)
                    self._fail(transfer, now_ms)

    def _on_read_error(self, meta: SnapshotMeta, error: StorageError, *, offset: int) -> None:
        """Let the next attempt take a new snapshot. This node could not start with that file."""
        if isinstance(error, CorruptLogError):
            self._store.on_damage(meta, error)
        elif self._unreadable is None or self._unreadable is meta:
            self._unreadable = meta
            self._store.on_unreadable(meta, error, offset)
        else:
            raise error  # a new file has not helped, but another leader may

    def _refill(self, now_ms: int) -> None:
        """Add the bytes that the elapsed time allows, up to two chunks or 50 ms' worth."""
        limits, elapsed_ms = self._limits, max(0, now_ms - self._refilled_ms)
        self._refilled_ms = now_ms
        earned = self._allowed_bytes + limits.max_bytes_per_s * elapsed_ms / 1000
        saved_up = max(2.0 * limits.chunk_bytes, limits.max_bytes_per_s / 20)
        self._allowed_bytes = min(earned, saved_up)

    def _go_back(self, transfer: SnapshotTransfer, now_ms: int) -> None:
        """Retransmit after a timeout; from the second timeout on, over a new connection."""
        transfer.silent += 1
        transfer.retry_ms = now_ms + self._timeout_ms
        whole = transfer.acked == transfer.meta.size_bytes  # arrived, but not installed yet
        transfer.go_back(0 if whole else transfer.acked)
        transfer.chunk.on_timeout()
        transfer.acked, transfer.met = transfer.sent, False
        if transfer.silent > 1:
            self._bulk.renew(transfer.peer)

    def _send(self, transfer: SnapshotTransfer, now_ms: int) -> None:
        limits, meta, chunk_bytes = self._limits, transfer.meta, transfer.chunk.bytes
        for _ in range(CHUNKS_PER_ITERATION):
            window = limits.window_chunks if transfer.met else 1
            in_flight = transfer.sent - transfer.acked
            if transfer.sent >= meta.size_bytes or in_flight >= window * chunk_bytes:
                return
            if self._allowed_bytes < chunk_bytes:
                missing = chunk_bytes - self._allowed_bytes
                wait_ms = 1 + int(missing * 1000 / limits.max_bytes_per_s)
                self._blocked_ms = min(self._blocked_ms, now_ms + wait_ms)
                return
            if not self._send_chunk(transfer, now_ms):
                self._blocked_ms = min(self._blocked_ms, now_ms + BLOCKED_MS)
                return

    def _send_chunk(self, transfer: SnapshotTransfer, now_ms: int) -> bool:
        meta, raft, offset = transfer.meta, self._raft, transfer.sent
        data = transfer.reader.read_at(offset, transfer.chunk.bytes)
        chunk = InstallSnapshot(
            src=raft.state.me,
            dst=transfer.peer,
            term=raft.term,
            last_included_index=meta.index,
            last_included_term=meta.term,
            size_bytes=meta.size_bytes,
            crc=meta.crc,
            offset=offset,
            chunk_crc=crc32(data),
            data=data,
        )
        if not self._bulk.send(chunk):
            return False
        transfer.sent = offset + len(data)
        if transfer.timed is None and offset >= transfer.recover:  # a copy's answer is ambiguous
            transfer.timed = transfer.sent, now_ms
        self._transfers[transfer.peer] = self._transfers.pop(transfer.peer)  # round robin
        self._allowed_bytes -= len(data)
        self.sent_chunks += 1
        return True

    def _fail(self, transfer: SnapshotTransfer, now_ms: int) -> None:
        self._end(transfer, now_ms)
        self._raft.on_snapshot_failed(transfer.peer, now_ms=now_ms)

    def _end(self, transfer: SnapshotTransfer, now_ms: int) -> None:
        peer, index = transfer.peer, transfer.meta.index
        del self._transfers[peer]
        transfer.reader.close()
        self._bulk.shut(peer)
        elapsed_ms = now_ms - transfer.started_ms
        if self._has(peer, index):
            self._unreadable = None
            self._report("snapshot.sent", peer=peer, index=index, elapsed_ms=elapsed_ms)
        else:
            at = transfer.acked
            self._report("snapshot.send_ended", peer=peer, index=index, at=at)

    def _has(self, peer: MemberId, index: int) -> bool:
        leadership = self._raft.state.leadership
        progress = None if leadership is None else leadership.progress.get(peer)
        return progress is not None and progress.match_index >= index

    def close(self) -> None:
        """Close the open files."""
        for transfer in self._transfers.values():
            transfer.reader.close()
        self._transfers.clear()


class SnapshotReceiver:
    """Stores the chunks of the snapshot that the leader is sending to this node."""

    def __init__(
        self,
        me: MemberId,
        store: SnapshotStore,
        report: EventReporter,
        answer: Callable[[InstallSnapshotResponse], None],
    ) -> None:
        self._me = me
        self._store = store
        self._report = report
        self._answer = answer
        self.received_chunks = 0

    def take(self, chunks: Sequence[InstallSnapshot], term: int) -> SnapshotMeta | None:
        """Store chunks and respond with the offset; return the snapshot if it is now complete.

        A chunk that does not fit, is damaged, or finds no room on the disk is reported, and ends
        only the transfer.
        """
        for chunk in chunks:
            if crc32(chunk.data) != chunk.chunk_crc:
                self._refuse(chunk, "a chunk's checksum is wrong")
                continue
            try:
                meta = self._store_chunk(chunk, term)
            except (DecodeError, VersionError, StorageError) as error:
                self._store.drop_incoming()
                self._refuse(chunk, error.why or str(error))
                continue
            if meta is not None:
                return meta
        return None

    def _store_chunk(self, chunk: InstallSnapshot, term: int) -> SnapshotMeta | None:
        index, last_term = chunk.last_included
        incoming = self._store.receive(index, last_term, chunk.size_bytes, chunk.crc)
        if incoming.write(chunk.offset, chunk.data):
            self.received_chunks += 1
            crashpoints.reach("install.chunk-stored")
        if incoming.next_offset == chunk.size_bytes:
            return incoming.finish()
        self._answer(
            InstallSnapshotResponse(
                src=self._me,
                dst=chunk.src,
                term=term,
                last_included_index=index,
                last_included_term=last_term,
                next_offset=incoming.next_offset,
                installed=False,
            )
        )
        return None

    def _refuse(self, chunk: InstallSnapshot, reason: str) -> None:
        index = chunk.last_included_index
        self._report("snapshot.refused", peer=chunk.src, index=index, reason=reason)
