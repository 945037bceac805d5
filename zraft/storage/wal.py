"""The write-ahead log of one member: durable term, vote and entries (the contract: `storage.base`).

It owns a member's directory `wal/`, one open segment, and the next one while it is filled with
zeros. It never retries, never changes a synced byte, never reuses a segment, and never decides
what to write.

One `sync` is one batch, one write and one fdatasync, into space that was filled with zeros before.
The file's size and blocks do not change, so the disk has no metadata to write, which makes this two
to four times faster than appending. `prepare` fills that space in slices and syncs each slice some
iterations later, when the disk has already started on it, so that none of them has to wait for
long. If writes are faster than `prepare`, batches are appended to the end of the file: that is
slower, but as safe. While batches are large, `prepare` fills nothing: writing each byte twice would
cost more than the metadata. They also leave the page cache once they are synced.

A new file is created under a temporary name, synced and renamed; then the directory is synced. So a
segment with its final name is complete up to its first batch. When a segment is full: seal it and
sync; write the next one's header and sync; rename; sync the directory; only then write the batch.
The header holds the hard state that was *synced*, not the one in the current batch, so that a batch
stays all or nothing.

`load` may read bytes that only the page cache has, and it reports them as durable. After kill -9, a
sync would make that true. After a failed sync it would not: Linux marks the pages clean, keeps them
readable, and lets the next sync succeed. So `load` rewrites everything that may not be on the disk,
which is the last batch and the zeros after it, and then syncs the file and the directory.

With a `mark` (`storage.mark`), `load` refuses a log that has lost its end. The mark is synced at
`load`, and in each new segment before its first records. Without one, the log opens as it is.

`read_entries` finds entries again through `storage.spans`. With a `window`, `load` leaves the older
payloads on the disk.

Layout of a batch: `storage.batch`; of a segment: `storage.segment`; how they connect:
`storage.replay`. See also docs/internals/protocol.md, "Disk".
"""

import contextlib
import os
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from zraft.clock import monotonic_ns
from zraft.core.model import (
    Configuration,
    Entries,
    EntryId,
    HardState,
    Recovered,
    Released,
    SnapshotMeta,
)
from zraft.core.records import new_record
from zraft.errors import StorageError
from zraft.events.histogram import SYNC_LIMITS_MS, DurationHistogram
from zraft.events.spec import EventReporter
from zraft.faults import crashpoints
from zraft.storage.base import Identity, LoadWindow, StorageStats, no_report
from zraft.storage.batch import (
    HEADER_BYTES,
    BatchType,
    batch_bytes,
    finish_batch,
    make_seed,
)
from zraft.storage.files import OS_FILES, Files, is_gone
from zraft.storage.log_files import SLICE_BYTES, WalFiles
from zraft.storage.mark import EndMarkFile, LogEnd, check_segment
from zraft.storage.replay import Replay, may_follow, split_at_gap, successor_of
from zraft.storage.sectors import MAGIC_PREFIX, SECTOR_BYTES, escape
from zraft.storage.segment import (
    SEAL_BODY,
    SEAL_BYTES,
    PackedRecord,
    Segment,
    SegmentHeader,
    corrupt,
    encode_segment_header,
    pack_record,
    read_segment,
    segment_name,
    start_batch,
)
from zraft.storage.spans import SPAN_BYTES, SpanIndex, SpanReader

SEGMENT_BYTES = 16 << 20
CALLS_TO_SYNC = 6  # of `prepare` before zeros are synced: a few milliseconds under load
AHEAD_BYTES = 4 << 20  # filled with zeros ahead of writing, in the next segment if necessary
LARGE_BYTES = 128 << 10  # batches of this mean size get no zeros ahead


class _State(NamedTuple):
    """What the log holds, up to the last `sync` or the last `save`."""

    hard_state: HardState
    last_index: int
    compacted: EntryId


class _Open(NamedTuple):
    """The segment that batches go to."""

    path: Path
    fd: int
    number: int
    seed: int
    start_offset: int  # after the segment's own header


class Wal:
    """The write-ahead log in `directory`. Its single owner must hold the member's lock."""

    def __init__(
        self,
        directory: Path,
        identity: Identity,
        *,
        segment_bytes: int = SEGMENT_BYTES,
        files: Files = OS_FILES,
        report: EventReporter = no_report,
        mark: EndMarkFile | None = None,
        on_loading: Callable[[], None] | None = None,
        window: LoadWindow | None = None,
    ) -> None:
        assert segment_bytes >= 4096
        self._steps = WalFiles(directory, files)
        self._report = report
        self._mark = mark
        self._on_loading = on_loading  # called for each batch that `load` checks or replays
        self._window = window
        self._spans = SpanIndex(min(SPAN_BYTES, segment_bytes // 4))
        self._reader = SpanReader(directory, identity, files)
        self._batch_format = 1
        self._identity = identity
        self._segment_bytes = segment_bytes
        self._configuration = Configuration(())
        self._synced = _State(HardState(), 0, EntryId(0, 0))
        self._saved = self._synced
        self._pending: list[PackedRecord] = []
        self._mean_bytes = 0  # of recent batches, a moving average
        self._restarts = False  # the current batch empties the log
        self._term_starts = [EntryId(0, 0)]  # where each run of entries of one term starts
        self._segments: list[tuple[int, int]] = []  # number, first index; the last one is open
        self._strays: list[Path] = []  # `load` deletes none, because the start may yet be refused
        self._sealed_ends: dict[int, int] = {}  # the offset after the seal, by segment
        self._last_checked = 0  # the segment that was open at the last `check_segments`
        self._open: _Open | None = None
        self._tail_offset = 0
        self._filled_bytes = 0  # of the open segment; the tail may have passed it
        self._number = 0  # of the next batch
        self._chain = 0
        self._next_fd: int | None = None
        self._next_filled_bytes = 0
        self._unsynced: tuple[int, Path] | None = None  # zeros whose writeback has started
        self._waited = 0  # calls of `prepare` since
        self._deleted_fd: int | None = None  # of a deleted segment, to be freed in pieces
        self._last_sync_us = self._max_sync_us = self._total_sync_us = 0
        self._sync_lengths = DurationHistogram("storage.syncs", SYNC_LIMITS_MS)
        self._bytes_written = self._repaired_bytes = 0

    @classmethod
    def create(
        cls,
        directory: Path,
        identity: Identity,
        configuration: Configuration,
        *,
        files: Files = OS_FILES,
    ) -> None:
        """Durably create `directory` with an empty first segment; the caller syncs its parent.

        Raises:
            StorageError: an I/O error.
        """
        wal = cls(directory, identity, files=files)
        wal._configuration = configuration
        wal._number = 1
        wal._steps.make_directory()
        wal._start_segment(1)
        wal.close()

    # ------------------------------------------------------------------------------------- reading

    def load(self) -> Recovered:
        """Read, check, repair a torn end and sync; see `Storage.load`."""
        assert self._open is None, "load once"
        start_ns = monotonic_ns()
        log = Replay(self._identity, self._spans)
        strays, paths = split_at_gap(self._steps.list_segments())
        reaches = None if self._mark is None else self._mark.load()
        for path in paths:
            data = self._steps.read(path)
            segment = read_segment(path, data, is_last=path == paths[-1], on_batch=self._on_loading)
            log.on_segment(segment, self._on_loading)
            if segment.sealed:
                self._sealed_ends[segment.header.number] = segment.end_offset
            if self._window is not None:
                log.release(self._window)
            if reaches is not None:
                check_segment(reaches, segment, is_last=path == paths[-1])
        if strays and log.lacks_start:
            missing = successor_of(strays[-1])
            raise corrupt("a missing segment", missing, 0, f"{paths[0].name} exists")
        self._segments, self._strays = log.starts, strays
        recovered = log.finish()
        self._adopt(log, recovered)
        self._steps.delete(self._steps.next_path)  # do not trust it: it never got its final name
        self._batch_format = 1 if reaches is None else reaches.batch_format
        self._reopen(segment, data)
        if self._mark is not None:
            self._mark.replace(self.end)
        self._report(
            "storage.recovered",
            segments=len(paths),
            first_index=recovered.entries.first_index,
            last_index=recovered.entries.last_index,
            elapsed_ms=(monotonic_ns() - start_ns) // 1_000_000,
        )
        return self._with_last_payload(recovered)

    def _with_last_payload(self, recovered: Recovered) -> Recovered:
        """Read the last payload again if a record without entries has truncated the log to it."""
        entries, (sizes, configurations) = recovered.entries, recovered.released
        user_changes = recovered.released.user_changes
        if not sizes or len(sizes) < len(entries.terms):
            return recovered
        last_index = entries.last_index
        entries.payloads[-1:] = self.read_entries(last_index, last_index).payloads
        earlier = [one for one in configurations if one.index < last_index]
        changes = [(index, payload) for index, payload in user_changes if index < last_index]
        return recovered._replace(released=Released(sizes[:-1], earlier, changes))

    def read_entries(self, first_index: int, last_index: int) -> Entries:
        """Read entries from one span; see `EntryReader.read_entries`."""
        assert not self._pending, "sync first"
        _, end_index, compacted = self._synced
        assert compacted.index < first_index <= last_index <= end_index, (first_index, self._synced)
        span, valid_index = self._spans.find(first_index, end_index)
        wanted = range(first_index, last_index + 1)
        return self._reader.read(span, wanted, valid_index, self._tail_offset)

    @property
    def end(self) -> LogEnd:
        """The last batch that is durable."""
        assert self._open is not None, "load first"
        hard_state, last_index, _ = self._synced
        place = self._open.number, self._tail_offset, self._number - 1
        return LogEnd(*place, self._chain, last_index, hard_state.term, self._batch_format)

    def _adopt(self, log: Replay, recovered: Recovered) -> None:
        entries = recovered.entries
        self._configuration = recovered.configuration
        self._synced = _State(recovered.hard_state, entries.last_index, log.compacted)
        self._saved = self._synced
        self._term_starts = [log.compacted]
        self._note_terms(entries)

    def _reopen(self, segment: Segment, data: bytes) -> None:
        """Open the last segment for writing: repaired, synced, and not sealed."""
        identity, number = self._identity, segment.header.number
        seed = make_seed(identity.cluster_id, identity.member_id, number)
        fd = self._steps.open_segment(segment.path)
        self._open = _Open(segment.path, fd, number, seed, segment.first.end_offset)
        self._number, self._chain = segment.next_number, segment.chain
        self._tail_offset, self._filled_bytes = segment.end_offset, segment.size_bytes
        self._repaired_bytes = segment.torn_bytes
        if segment.last_offset:  # the header at 0 was synced before the file got its name
            last_batch = data[segment.last_offset : segment.end_offset]
            self._steps.write(fd, segment.path, last_batch, segment.last_offset)
        self._steps.zero(fd, segment.path, segment.end_offset, segment.size_bytes)
        self._steps.sync_file(fd, segment.path)
        self._steps.sync_names()
        if segment.torn_bytes:
            self._report(
                "storage.tail_repaired",
                path=str(segment.path),
                offset=segment.end_offset,
                bytes_dropped=segment.torn_bytes,
            )
        if segment.sealed:
            self._close_segment()
            self._start_segment(number + 1)

    # ------------------------------------------------------------------------------------- writing

    def allow_format_2(self) -> None:
        """Escape batches from now on, which earlier releases cannot read. The mark remembers it."""
        self._batch_format = 2

    def save(self, hard_state: HardState | None, entries: Entries | None) -> None:
        """Add to the current batch; see `Storage.save`."""
        self._steps.check_alive()
        saved_state, last_index, compacted = self._saved
        if hard_state is not None:
            assert may_follow(saved_state, hard_state), (saved_state, hard_state)
            saved_state = hard_state
        if entries is not None:
            first_index, terms, payloads = entries
            assert len(terms) == len(payloads)
            assert compacted.index < first_index <= last_index + 1, (first_index, self._saved)
            last_term = self._term_starts[-1].term
            if first_index <= last_index or terms.count(last_term) != len(terms):
                self._note_terms(entries)
                last_term = self._term_starts[-1].term
                if first_index <= last_index:
                    self._replace_from(first_index)
            assert last_term <= saved_state.term, "an entry of a later term"
            last_index = first_index + len(terms) - 1
        self._pending.append(pack_record(hard_state, entries))
        self._saved = new_record(_State, (saved_state, last_index, compacted))

    def install(self, meta: SnapshotMeta) -> None:
        """Start after a snapshot, as part of the current batch; see `Storage.install`."""
        self._steps.check_alive()
        saved, last_included = self._saved, meta.last_id
        if meta.index <= saved.compacted.index:
            return
        assert meta.term <= saved.hard_state.term, "a snapshot of a later term"
        if meta.index <= saved.last_index and self._term_at(meta.index) == meta.term:
            self._pending.append(pack_record(None, None, compacted=last_included))
            self._saved = saved._replace(compacted=last_included)
        else:
            self._pending.append(pack_record(None, None, restart=last_included))
            self._saved = saved._replace(compacted=last_included, last_index=meta.index)
            self._restarts = True
            self._replace_from(meta.index + 1)
        self._trim_terms(last_included)

    def _replace_from(self, index: int) -> None:
        self._spans.replace_from(index)
        self._reader.forget()

    def sync(self) -> None:
        """Write the current batch and make it durable; see `Storage.sync`."""
        self._steps.check_alive()
        if not self._pending:
            return
        start_ns = monotonic_ns()
        kind = self._pending_kind() if crashpoints.armed else ""
        if kind:
            crashpoints.reach(f"persist.{kind}.before")
        batch = start_batch(self._pending)
        is_escaped = (
            escape(batch) if self._batch_format == 2 and len(batch) > SECTOR_BYTES else None
        )
        end_offset = self._tail_offset + batch_bytes(len(batch) - HEADER_BYTES)
        is_full = end_offset + SEAL_BYTES > self._segment_bytes
        if is_full and not self._is_segment_empty():  # a huge batch gets a segment of its own
            self._rotate()
        if self._tail_offset >= self._spans.full_offset:
            next_index, segment = self._synced.last_index + 1, self._segments[-1][0]
            self._spans.begin(next_index, segment, self._number, self._tail_offset)
        self._append(BatchType.RECORDS, batch, is_escaped)
        if kind:
            crashpoints.reach(f"persist.{kind}.done")
        self._pending.clear()
        self._synced = self._saved
        if self._restarts:  # with this batch, all older segments are superfluous
            number, first_index = self._segments[-1]
            self._segments[-1] = (number, min(first_index, self._synced.compacted.index + 1))
            self._restarts = False
        elapsed_us = self._last_sync_us = (monotonic_ns() - start_ns) // 1000
        self._total_sync_us += elapsed_us
        self._max_sync_us = max(self._max_sync_us, elapsed_us)
        self._sync_lengths.add(elapsed_us / 1000)

    def _pending_kind(self) -> str:
        return "entries" if any(record[1] for record in self._pending) else "vote"

    def _append(
        self, batch_type: BatchType, batch: bytearray, is_escaped: bool | None = None
    ) -> None:
        """Finish a batch that has its body, write it at the tail and sync it."""
        assert self._open is not None, "load first"
        path, fd, _, seed, _ = self._open
        crc = finish_batch(batch, batch_type, self._number, self._chain, seed, is_escaped)
        if crashpoints.armed:
            crashpoints.reach("wal.batch.before-write")
        self._check_size()
        self._steps.write(fd, path, batch, self._tail_offset)
        if crashpoints.armed:
            crashpoints.reach("wal.batch.written")
        self._steps.sync_file(fd, path)
        if crashpoints.armed:
            crashpoints.reach("wal.batch.synced")
        if self._unsynced is not None and self._unsynced[0] == fd:
            self._unsynced = None
        size_bytes = len(batch)
        self._chain = crc
        self._number += 1
        self._tail_offset += size_bytes
        self._bytes_written += size_bytes
        self._mean_bytes = (3 * self._mean_bytes + size_bytes) // 4
        if self._mean_bytes >= LARGE_BYTES:
            self._steps.release(fd, self._tail_offset)

    def _is_segment_empty(self) -> bool:
        assert self._open is not None, "load first"
        return self._tail_offset == self._open.start_offset

    def _check_size(self) -> None:
        """Notice that the open segment was cut short, before a write leaves only a hole of that."""
        assert self._open is not None, "load first"
        path, fd, number, _, _ = self._open
        if self._steps.size(fd, path) < max(self._tail_offset, self._filled_bytes):
            self._reader.damaged.add(number)

    def _rotate(self) -> None:
        """Seal the open segment, and go to the next one."""
        assert self._open is not None, "load first"
        self._spans.end(self._tail_offset)
        crashpoints.reach("wal.seal.before")
        self._append(BatchType.SEAL, bytearray(HEADER_BYTES) + SEAL_BODY)
        crashpoints.reach("wal.seal.synced")
        self._sealed_ends[self._open.number] = self._tail_offset
        number = self._open.number + 1
        self._close_segment()
        self._start_segment(number)
        self._sync_mark()
        first_index = self._synced.last_index + 1
        self._report("storage.segment_rotated", segment=number, first_index=first_index)

    def _sync_mark(self) -> None:
        if self._mark is None:
            return
        try:
            self._mark.write(self.end)
            self._mark.sync()
        except StorageError as error:
            self._steps.end(f"{error.what}: {error.why}")
            raise

    def _start_segment(self, number: int) -> None:
        """Create the next segment from the zeros prepared for it, and open it."""
        synced, identity = self._synced, self._identity
        header = SegmentHeader(
            identity,
            number,
            synced.last_index + 1,
            synced.hard_state,
            self._configuration,
            synced.compacted,
        )
        data, crc = encode_segment_header(header, number=self._number, chain=self._chain)
        path = self._steps.directory / segment_name(number)
        fd = self._steps.make_next() if self._next_fd is None else self._next_fd
        self._next_fd = self._unsynced = None  # syncing the header syncs the zeros too
        seed = make_seed(identity.cluster_id, identity.member_id, number)
        self._open = _Open(path, fd, number, seed, len(data))
        crashpoints.reach("wal.segment.before-header")
        self._steps.write(fd, self._steps.next_path, data, 0)
        crashpoints.reach("wal.segment.header-written")
        self._steps.sync_file(fd, self._steps.next_path)
        crashpoints.reach("wal.segment.header-synced")
        self._steps.rename_next(path)
        crashpoints.reach("wal.segment.renamed")
        self._steps.sync_new_name(path)
        crashpoints.reach("wal.segment.ready")
        self._segments.append((number, header.first_index))
        self._chain = crc
        self._number += 1
        self._tail_offset = len(data)
        self._filled_bytes = self._next_filled_bytes
        self._next_filled_bytes = 0
        self._bytes_written += len(data)

    def prepare(self, budget_bytes: int) -> bool:
        """Delete one segment, fill one slice with zeros, or sync it; see `Storage.prepare`.

        The sync comes some calls after the zeros, when their writeback is nearly done. It comes
        immediately if the log catches up with the filled space, and not at all if a batch has
        synced that file meanwhile.
        """
        self._steps.check_alive()
        assert self._open is not None, "load first"
        assert budget_bytes > 0
        if self.free_piece():
            return True
        self._filled_bytes = max(self._filled_bytes, self._tail_offset)
        # In whole slices: syncing a few bytes in each iteration would double the cost of a write.
        target = (self._tail_offset + AHEAD_BYTES) // SLICE_BYTES * SLICE_BYTES
        own_missing = max(0, min(target, self._segment_bytes) - self._filled_bytes)
        next_target = min(target - self._segment_bytes, self._segment_bytes)
        next_missing = max(0, next_target - self._next_filled_bytes)
        if self._unsynced is not None:
            self._waited += 1
            if self._waited >= CALLS_TO_SYNC or own_missing + next_missing > AHEAD_BYTES // 2:
                self._sync_zeros(*self._unsynced)
            return True
        if self._mean_bytes >= LARGE_BYTES:
            return False
        if own_missing > 0:
            count = min(budget_bytes, SLICE_BYTES, own_missing)
            self._check_size()
            self._fill(self._open.fd, self._open.path, self._filled_bytes, count)
            self._filled_bytes += count
            return True
        if next_missing > 0:
            count = min(budget_bytes, SLICE_BYTES, next_missing)
            if self._next_fd is None:
                self._next_fd = self._steps.make_next()
                crashpoints.reach("wal.fill.file-made")
            self._fill(self._next_fd, self._steps.next_path, self._next_filled_bytes, count)
            self._next_filled_bytes += count
            return True
        return False

    def _fill(self, fd: int, path: Path, offset: int, count: int) -> None:
        """Write zeros and start their writeback; the sync comes later."""
        self._steps.zero(fd, path, offset, offset + count)
        crashpoints.reach("wal.fill.zeroed")
        self._unsynced, self._waited = (fd, path), 0

    def _sync_zeros(self, fd: int, path: Path) -> None:
        self._unsynced = None
        self._steps.sync_file(fd, path)
        crashpoints.reach("wal.fill.synced")

    # ---------------------------------------------------------------------------------- compaction

    def compact(self, first_index_to_keep: int) -> None:
        """Discard entries that a durable snapshot covers; see `Storage.compact`."""
        assert not self._pending, "sync first"
        synced = self._synced
        if first_index_to_keep <= synced.compacted.index + 1:
            return
        assert first_index_to_keep <= synced.last_index + 1, (first_index_to_keep, synced)
        compacted = EntryId(first_index_to_keep - 1, self._term_at(first_index_to_keep - 1))
        self._pending.append(pack_record(None, None, compacted=compacted))
        self._saved = synced._replace(compacted=compacted)
        self.sync()
        self._trim_terms(compacted)
        self._reader.forget()

    def free_piece(self) -> bool:
        """Delete the oldest segment if later ones hold all live entries; free it in pieces.

        A segment's entries are live only if they precede the first index of every later segment.
        The later segment's header, which has the hard state, was synced before that segment was
        renamed. The oldest segment is deleted first, and each deletion is synced, so no crash
        leaves a gap. The file is unlinked first and then truncated in pieces, because freeing 16
        MiB in one call takes 20 ms and more on a busy disk.

        Returns:
            Whether there was something to do.
        """
        if self._deleted_fd is not None:
            if not self._steps.free_piece(self._deleted_fd):
                fd, self._deleted_fd = self._deleted_fd, None
                self._steps.close_file(fd)
            return True
        if self._strays:
            stray = self._strays.pop()
            self._deleted_fd = self._steps.delete_name(stray)
            self._steps.sync_names()
            self._report("storage.stray_deleted", path=str(stray))
            return True
        needed = self._synced.compacted.index + 1
        if not any(first <= needed for _, first in self._segments[1:]):
            return False
        number, _ = self._segments.pop(0)
        del self._sealed_ends[number]
        self._spans.drop(number)
        self._deleted_fd = self._steps.delete_name(self._steps.directory / segment_name(number))
        self._steps.sync_names()
        last_index = self._segments[0][1] - 1
        self._report("storage.segment_deleted", segment=number, last_index=last_index)
        return True

    def _note_terms(self, entries: Entries) -> None:
        starts = self._term_starts
        while starts[-1].index >= entries.first_index:
            starts.pop()
        last = starts[-1].term
        if entries.terms.count(last) == len(entries.terms):
            return
        for i, term in enumerate(entries.terms):
            assert term >= last, "terms in a log never fall"
            if term > last:
                starts.append(EntryId(entries.first_index + i, term))
                last = term

    def _trim_terms(self, compacted: EntryId) -> None:
        """Keep only runs that are in the log; otherwise every term would leave one."""
        log = range(compacted.index + 1, self._saved.last_index + 1)
        starts = [start for start in self._term_starts if start.index in log]
        self._term_starts = [compacted, *starts]

    def _term_at(self, index: int) -> int:
        return max(start.term for start in self._term_starts if start.index <= index)

    # ----------------------------------------------------------------------------------------- end

    def lost_segment(self, is_gone: Callable[[Path], bool] = is_gone) -> Path | None:
        """Return a segment that someone else has deleted. Writes to it would still succeed."""
        paths = (self._steps.directory / segment_name(number) for number, _ in self._segments)
        return next(filter(is_gone, paths), None)

    def damaged_segment(self) -> Path | None:
        """Return a segment that is known to be damaged. Compaction may yet delete it."""
        numbers = (number for number, _ in self._segments if number in self._reader.damaged)
        return next((self._steps.directory / segment_name(number) for number in numbers), None)

    def check_segments(self, locate: Callable[[Path], Path]) -> None:
        """Notice that a segment was emptied or cut short, or that the open one was replaced."""
        assert self._open is not None, "load first"
        self._check_size()
        for number, _ in self._segments:
            with contextlib.suppress(OSError):
                path = locate(self._steps.directory / segment_name(number))
                found = path.stat()
                is_open = number == self._open.number
                is_replaced = is_open and not os.path.samestat(found, os.fstat(self._open.fd))
                is_short = found.st_size < self._sealed_ends.get(number, self._tail_offset)
                # The next write gives an emptied file its size back, with zeros for the header.
                may_have_grown = number >= self._last_checked
                if is_replaced or is_short or (may_have_grown and not _has_magic(path)):
                    self._reader.damaged.add(number)
        self._last_checked = self._open.number

    def leave_lost_segment(self, is_gone: Callable[[Path], bool]) -> None:
        """Go to the next segment if the open one is lost, so that a compaction can delete that.

        On a full disk, wait for a later call. A failed rotation would end the node, whose memory
        may hold the last copy.
        """
        assert self._open is not None, "load first"
        if self._open.number in self._reader.damaged or is_gone(self._open.path):
            self._close_next()  # it may have shared that fate
            size_bytes = min(AHEAD_BYTES, self._segment_bytes)
            if (fd := self._steps.renew_next(size_bytes)) is not None:
                self._next_fd, self._next_filled_bytes = fd, size_bytes
                self._rotate()

    def lost_through(self, is_gone: Callable[[Path], bool]) -> int:
        """Return the entry through which a compaction would delete all lost and damaged segments.

        That is 0 if there are none, and also if the open one is among them.
        """
        later: list[int] = []  # the first indices of the sound segments at the end
        for number, first_index in reversed(self._segments):
            path = self._steps.directory / segment_name(number)
            if number in self._reader.damaged or is_gone(path):
                return min(later, default=1) - 1
            later.append(first_index)
        return 0

    def stats(self) -> StorageStats:
        """Return the counters."""
        return StorageStats(
            self._sync_lengths.count,
            self._last_sync_us,
            self._max_sync_us,
            self._total_sync_us,
            self._sync_lengths.counters(),
            self._bytes_written,
            len(self._segments),
            self._repaired_bytes,
        )

    def close(self) -> None:
        """Close the files; drop what was saved but not synced."""
        self._close_segment()
        self._close_next()
        if self._deleted_fd is not None:
            self._steps.close_file(self._deleted_fd)
            self._deleted_fd = None
        if self._mark is not None:
            self._mark.close()
        self._steps.end()

    def _close_next(self) -> None:
        if self._next_fd is not None:
            self._steps.close_file(self._next_fd)
        self._next_fd, self._next_filled_bytes, self._unsynced = None, 0, None

    def _close_segment(self) -> None:
        if self._open is not None:
            self._steps.close_file(self._open.fd)
            self._open = None


def _has_magic(path: Path) -> bool:
    with path.open("rb", buffering=0) as file:
        return file.read(len(MAGIC_PREFIX)) == MAGIC_PREFIX
