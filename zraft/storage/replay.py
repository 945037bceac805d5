"""Replay of the log's segments: read every record in file order, and check their continuity.

Checksums are not enough, because valid batches may still not form one consistent log. So
this module also checks that segment numbers, batch numbers and the chain continue; that every
segment belongs to the member; that the term never decreases and a vote never changes within a term
(Raft §5.2); that no entries are missing; that no entry has a term above the hard state's; and that
the log starts at index 1 or right after the last compaction.

The last hard state in file order wins. Entries replace everything from their first index on. A
`restart` record empties the log, which then continues after an installed snapshot.

`release` drops the older payloads between two segments, so a start never holds the whole log.
"""

from array import array
from bisect import bisect_right
from collections.abc import Callable, Sequence
from itertools import accumulate
from pathlib import Path

from zraft.core.model import NOBODY, Configuration, Entries, EntryId, HardState, Recovered, Released
from zraft.errors import ForeignDataError
from zraft.protocol.entries import user_changes
from zraft.storage.base import ASK_DOCTOR, Identity, LoadWindow
from zraft.storage.segment import Segment, corrupt, segment_name, unpack_records
from zraft.storage.spans import SpanIndex


def may_follow(old: HardState, new: HardState) -> bool:
    """Whether a member may go from `old` to `new`: the term never decreases, one vote per term."""
    if new.term != old.term:
        return new.term > old.term
    return old.voted_for in (NOBODY, new.voted_for)


def split_at_gap(paths: list[Path]) -> tuple[list[Path], list[Path]]:
    """Return the segments before the last gap in their numbers, and those after it.

    The former are *strays* if the latter have the whole log, as when a lost segment has come back
    after its repair.
    """
    gaps = (at for at in range(1, len(paths)) if paths[at] != successor_of(paths[at - 1]))
    start = max(gaps, default=0)
    return paths[:start], paths[start:]


def successor_of(path: Path) -> Path:
    """Return the path of the next segment."""
    return path.with_name(segment_name(int(path.stem) + 1))


class Replay:
    """An accumulator that rebuilds the log. Feed it all segments in order, then call `finish`."""

    def __init__(self, identity: Identity, spans: SpanIndex | None = None) -> None:
        """Start with nothing; `spans` learns where the entries are."""
        self._spans = SpanIndex() if spans is None else spans
        self._identity = identity
        self._last: Segment | None = None
        self.hard_state = HardState()
        self.configuration = Configuration(())
        self.compacted = EntryId(0, 0)
        self._first_index = 1
        self._terms: list[int] = []
        self._payloads: list[bytes] = []  # the released ones are empty
        self._released_sizes = array("I")
        self._released_configurations: list[Configuration] = []
        self._released_user_changes: list[tuple[int, bytes]] = []
        self.starts: list[tuple[int, int]] = []
        """Number and first index of each segment; it and its successors hold all later entries."""

    def on_segment(self, segment: Segment, on_batch: Callable[[], None] | None = None) -> None:
        """Add one segment.

        Raises:
            CorruptLogError: it does not continue the previous segment.
            ForeignDataError: it belongs to another cluster or member.
        """
        self._check_identity(segment)
        self._check_continues(segment)
        header = segment.header
        if self._last is None:
            self._first_index = header.first_index
        self.starts.append((header.number, header.first_index))
        self._on_hard_state(segment.path, 0, header.hard_state)
        self.configuration = header.configuration
        self.compacted = max(self.compacted, header.compacted)
        for batch in segment.batches:
            if on_batch is not None:
                on_batch()
            try:
                records = list(unpack_records(batch.body))
            except (ValueError, TypeError) as error:
                what = "a record of the wrong shape"
                raise corrupt(what, segment.path, batch.offset, str(error)) from error
            next_index = self._first_index + len(self._terms)
            for record in records:
                if record.hard_state is not None:
                    self._on_hard_state(segment.path, batch.offset, record.hard_state)
                if record.entries is not None:
                    self._on_entries(segment.path, batch.offset, record.entries)
                if record.compacted is not None:
                    self.compacted = max(self.compacted, record.compacted)
                if record.restart is not None:
                    self._on_restart(segment.path, batch.offset, record.restart)
            if batch.offset >= self._spans.full_offset:
                self._spans.begin(next_index, header.number, batch.header.number, batch.offset)
        if segment.batches:
            self._spans.end(segment.batches[-1].end_offset)
        self._last = segment

    def release(self, window: LoadWindow) -> None:
        """Drop the payloads before the window, and keep what `Released` says of them."""
        start = len(self._released_sizes)
        from_the_end = [*accumulate(map(len, reversed(self._payloads[start:])))]
        stop = len(self._payloads) - max(1, bisect_right(from_the_end, window.size_bytes))
        if stop <= start:
            return
        payloads = self._payloads[start:stop]
        self._released_sizes.extend(map(len, payloads))
        self._released_configurations += [
            configuration._replace(index=self._first_index + start + position)
            for position, configuration in window.codec.configurations(payloads)
        ]
        self._released_user_changes += [
            (self._first_index + start + position, payload)
            for position, payload in user_changes(payloads)
        ]
        self._payloads[start:stop] = [b""] * len(payloads)

    def _replace_from(self, index: int) -> None:
        """Forget where the entries from `index` on were, and what was kept of released ones."""
        self._spans.replace_from(index)
        del self._released_sizes[max(0, index - self._first_index) :]
        found = self._released_configurations
        self._released_configurations = [one for one in found if one.index < index]
        changes = self._released_user_changes
        self._released_user_changes = [(at, payload) for at, payload in changes if at < index]

    def _check_identity(self, segment: Segment) -> None:
        found, own = segment.header.identity, self._identity
        if found == own:
            return
        raise ForeignDataError(
            f"{segment.path} belongs to member {found.member_id:016x} of cluster"
            f" {found.cluster_id:016x}",
            why=f"this is member {own.member_id:016x} of cluster {own.cluster_id:016x}",
            try_=("put the right data directory back", ASK_DOCTOR),
        )

    def _check_continues(self, segment: Segment) -> None:
        header, path = segment.header, segment.path
        if path.name != segment_name(header.number):
            raise corrupt("a segment under a wrong name", path, 0, f"it is number {header.number}")
        if self._last is None:
            return
        expected = self._last.header.number + 1
        if header.number != expected:
            missing = path.with_name(segment_name(expected))
            raise corrupt("a missing segment", missing, 0, f"{path.name} exists")
        first = segment.first.header
        if (first.number, first.chain) != (self._last.next_number, self._last.chain):
            why = f"it does not continue {self._last.path.name}"
            raise corrupt("a broken chain", path, 0, why)
        next_index = self._first_index + len(self._terms)
        if header.first_index != next_index:
            why = f"it starts at index {header.first_index}, the log is at {next_index}"
            raise corrupt("a gap in the log", path, 0, why)

    def _on_hard_state(self, path: Path, offset: int, new: HardState) -> None:
        if not may_follow(self.hard_state, new):
            why = f"{self.hard_state} cannot be followed by {new}"
            raise corrupt("a term that decreases, or a second vote", path, offset, why)
        self.hard_state = new

    def _on_entries(self, path: Path, offset: int, entries: Entries) -> None:
        keep = entries.first_index - self._first_index
        if keep > len(self._terms):
            why = f"index {self._first_index + len(self._terms)} is missing"
            raise corrupt("a gap in the log", path, offset, why)
        if keep < len(self._terms):
            self._replace_from(entries.first_index)
        if keep <= 0:
            self._first_index = entries.first_index
            self._terms, self._payloads = entries.terms, entries.payloads
            return
        del self._terms[keep:], self._payloads[keep:]
        self._terms += entries.terms
        self._payloads += entries.payloads

    def _on_restart(self, path: Path, offset: int, last_included: EntryId) -> None:
        if last_included.index <= self.compacted.index:
            why = f"{last_included} is installed after {self.compacted} was"
            raise corrupt("an older snapshot after a newer one", path, offset, why)
        self._spans.replace_from(last_included.index + 1)
        self._released_sizes, self._released_configurations = array("I"), []
        self._released_user_changes = []
        self.compacted = last_included
        self._first_index = last_included.index + 1
        self._terms, self._payloads = [], []
        number, first_index = self.starts[-1]
        self.starts[-1] = (number, min(first_index, self._first_index))

    @property
    def lacks_start(self) -> bool:
        """Whether entries before the first segment are still needed."""
        return self._first_index > self.compacted.index + 1

    def finish(self) -> Recovered:
        """Return what is durable.

        Raises:
            CorruptLogError: segments at the start are missing, or a term is above the hard state's.
        """
        assert self._last is not None, "a log has a segment"
        first_index = self.compacted.index + 1
        if self.lacks_start:
            why = f"entries {first_index} to {self._first_index - 1} are in no segment"
            raise corrupt("segments missing at the start", self._last.path.parent, 0, why)
        drop = first_index - self._first_index
        terms, payloads = self._terms[drop:], self._payloads[drop:]
        highest = max(terms, default=self.compacted.term)
        if highest > self.hard_state.term:
            why = f"an entry has term {highest}, the hard state only {self.hard_state.term}"
            raise corrupt("a lost term", self._last.path, 0, why)
        entries = Entries(first_index, terms, payloads)
        recovered = Recovered(self.hard_state, self.configuration, entries, self.compacted)
        if sizes := self._released_sizes[drop:]:
            found = [one for one in self._released_configurations if one.index >= first_index]
            changes = [change for change in self._released_user_changes if change[0] >= first_index]
            return recovered._replace(released=Released(sizes, found, changes))
        return recovered


def replay(identity: Identity, segments: Sequence[Segment]) -> Recovered:
    """Return what these segments, in order, hold. Raises what `Replay` raises."""
    log = Replay(identity)
    for segment in segments:
        log.on_segment(segment)
    return log.finish()
