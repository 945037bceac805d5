"""Where the log's entries are on disk, so that they can be read back while the log is written.

A *span* is a series of consecutive batches in one segment. The index has one row for each span, not
for each batch or entry. It is only in memory; a start rebuilds it. A new span begins when the last
one is full, with each segment, and with each batch that overwrites entries.

    span       first_index 1     first_index 4    first_index 6
    batches    [1 2] [3]         [4 5 6] [7]      [6' 7'] [8']

So a span is valid only up to the first index of the next one: above, 6 and 7 are still in the
file, but are never returned. Every batch that is read is checked as it is at a start.
"""

import errno
import os
from bisect import bisect_left, bisect_right
from dataclasses import dataclass
from operator import attrgetter
from pathlib import Path

from zraft.core.model import Entries
from zraft.errors import CorruptLogError, StorageError
from zraft.faults.files import InjectedError
from zraft.storage.base import Identity
from zraft.storage.batch import make_seed, read_batch
from zraft.storage.files import DiskStep, Files, read_exactly
from zraft.storage.segment import corrupt, segment_name, unpack_records

SPAN_BYTES = 64 << 10
"""A span ends with the batch that reaches this size: about a millisecond to read and decode."""

MAX_RESTS = 4  # readers that are in the middle of a span

_FIRST_INDEX = attrgetter("first_index")


@dataclass(slots=True)
class Span:
    """Consecutive batches of one segment. Only the first one may overwrite entries."""

    first_index: int
    segment: int
    batch_number: int  # of its first batch
    offset: int
    end_offset: int | None = None  # None while batches are added


class SpanIndex:
    """The spans of one log, in the order of their indices."""

    def __init__(self, span_bytes: int = SPAN_BYTES) -> None:
        self._span_bytes = span_bytes
        self._spans: list[Span] = []
        self._replaced: list[int] = []  # by the next batch: the log from these indices on
        self.full_offset = 0
        """A batch at or after this offset needs `begin`."""

    def __len__(self) -> int:
        return len(self._spans)

    def replace_from(self, index: int) -> None:
        """Record that the next batch replaces the log from `index` on."""
        self._replaced.append(index)
        self.full_offset = 0

    def begin(self, next_index: int, segment: int, batch_number: int, offset: int) -> None:
        """Begin a span with the next batch. `next_index` follows the log before that batch."""
        self.end(offset)
        first_index = min([next_index, *self._replaced])
        self._replaced.clear()
        del self._spans[bisect_left(self._spans, first_index, key=_FIRST_INDEX) :]
        self._spans.append(Span(first_index, segment, batch_number, offset))
        self.full_offset = offset + self._span_bytes

    def end(self, offset: int) -> None:
        """End the last span at `offset`, unless it has ended. Each segment's records end so."""
        if self._spans and self._spans[-1].end_offset is None:
            self._spans[-1].end_offset = offset
        self.full_offset = 0

    def drop(self, segment: int) -> None:
        """Forget the spans of the oldest segment."""
        del self._spans[: bisect_right(self._spans, segment, key=attrgetter("segment"))]

    def find(self, index: int, last_index: int) -> tuple[Span, int]:
        """Return the span with an entry, and its last valid index; the log ends at `last_index`."""
        after = bisect_right(self._spans, index, key=_FIRST_INDEX)
        assert after > 0, f"no span has entry {index}"
        if after < len(self._spans):
            last_index = self._spans[after].first_index - 1
        return self._spans[after - 1], last_index


class SpanReader:
    """Reads entries from spans. A failure changes nothing, so the log can still be written."""

    def __init__(self, directory: Path, identity: Identity, files: Files) -> None:
        self._directory = directory
        self._identity = identity
        self._files = files
        # What readers have left of their spans, by first index. A large batch is read only once.
        self._rests: dict[int, Entries] = {}
        self.damaged: set[int] = set()
        """The segments in which a read has found what a start would refuse."""

    def forget(self) -> None:
        """Drop what was read ahead, because the log changes."""
        self._rests.clear()

    def read(self, span: Span, wanted: range, valid_index: int, tail_offset: int) -> Entries:
        """Return the wanted entries, as far as the span has them and they are valid.

        Raises:
            CorruptLogError: the span is damaged.
            StorageError: an I/O error.
        """
        entries = self._rests.pop(wanted.start, None)
        if entries is None:
            try:
                entries = self._read_span(span, wanted.start, valid_index, tail_offset)
            except StorageError as error:
                if _is_damage(error):
                    self.damaged.add(span.segment)
                raise
        if wanted.stop <= entries.last_index:
            self._rests[wanted.stop] = _part(entries, wanted.stop, entries.last_index + 1)
            if len(self._rests) > MAX_RESTS:
                del self._rests[next(iter(self._rests))]
        return _part(entries, wanted.start, wanted.stop)

    def _read_span(
        self, span: Span, first_index: int, last_index: int, tail_offset: int
    ) -> Entries:
        path = self._directory / segment_name(span.segment)
        entries = self._decode(path, span, self._load(path, span, tail_offset))
        if not entries.first_index <= first_index <= last_index <= entries.last_index:
            why = f"it does not hold entries {first_index} to {last_index}"
            raise corrupt("a batch with other entries", path, span.offset, why)
        return _part(entries, first_index, last_index + 1)

    def _load(self, path: Path, span: Span, tail_offset: int) -> bytes:
        count = (span.end_offset or tail_offset) - span.offset
        with DiskStep("read", path):
            fd = self._files.open(path, os.O_RDONLY)
            try:
                data = read_exactly(self._files, fd, count, span.offset)
            finally:
                self._files.close(fd)
        if len(data) < count:
            raise corrupt("a missing batch", path, span.offset + len(data), "the file ends here")
        return data

    def _decode(self, path: Path, span: Span, data: bytes) -> Entries:
        """Return the entries that the batches of a span leave, each replacing what it overlaps."""
        seed = make_seed(*self._identity, span.segment)
        run, offset, number = Entries(0, [], []), 0, span.batch_number
        while offset < len(data):
            batch = read_batch(data, offset, seed)
            if batch is None or batch.header.number != number:
                why = "it has changed since it was written"
                raise corrupt("a damaged batch", path, span.offset + offset, why)
            for record in unpack_records(batch.body):
                if record.entries is not None:
                    run = _overwritten(run, record.entries)
            offset, number = batch.end_offset, number + 1
        return run


def _is_damage(error: StorageError) -> bool:
    """Return whether the file is at fault. An injected fault, or a lack of descriptors, passes."""
    cause = error.__cause__
    if isinstance(cause, OSError):
        return cause.errno == errno.EIO and not isinstance(cause, InjectedError)
    return isinstance(error, CorruptLogError)


def _overwritten(run: Entries, new: Entries) -> Entries:
    """Return `run`, changed in place, with `new`. A gap follows an installed snapshot."""
    keep = new.first_index - run.first_index
    if not 0 < keep <= len(run.terms):
        return new
    run.terms[keep:], run.payloads[keep:] = new.terms, new.payloads
    return run


def _part(entries: Entries, first_index: int, stop_index: int) -> Entries:
    start, stop = first_index - entries.first_index, stop_index - entries.first_index
    return Entries(first_index, entries.terms[start:stop], entries.payloads[start:stop])
