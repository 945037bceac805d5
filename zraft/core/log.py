"""The Raft log in memory: terms and payloads in two columns, and how far they are durable.

    compacted | first_index      persisted_index         last_index
    ----------|-----------------------|---------------------|
     snapshot   durable                to be in the next Ready (`unsaved`)

Terms never decrease along a log (Raft §5.3), so the first and last entries of a term are found by
bisection. Fast backtracking takes time proportional to the logarithm of the log's length.

Entries that a snapshot covers can be dropped from the front (Raft §7). `compacted` identifies the
entry before the first one that is kept. Only its index and term are known; it starts as (0, 0). An
index below it has *no* term here, not term 0, so it matches nothing. (In etcd 76f1249 it did match,
and a leader committed entries that no node had checked.)

The payloads up to `released_index` are only on disk (`zraft.core.window`); their terms and sizes
stay. So the two columns may start at different indices, but they end at the same one.
"""

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from itertools import accumulate, groupby, pairwise

from zraft.core.model import Entries, EntryId
from zraft.core.records import new_record

MAX_SLICE_ENTRIES = 4096
"""The most entries in one slice, whatever their size."""
WINDOW_STEPS = 1024
"""A window moves by its own size in at most this many steps: each one copies a long list."""
NOTHING = EntryId(0, 0)
"""The id that precedes the first entry of an uncompacted log."""


def runs(terms: Sequence[int]) -> tuple[tuple[int, int], ...]:
    """Return the terms of some entries as (term, how many in a row), …"""
    if terms[0] == terms[-1]:  # nearly always; terms never fall
        return ((terms[0], len(terms)),)
    return tuple((term, len([*run])) for term, run in groupby(terms))


class RaftLog:
    """The log of one node. Indices count from 1; `_terms[0]` belongs to `first_index`."""

    __slots__ = (
        "_offsets",
        "_payloads",
        "_terms",
        "compacted",
        "last_index",
        "last_term",
        "persisted_index",
        "released_index",
        "saved_index",
    )

    def __init__(
        self, entries: Entries, compacted: EntryId = NOTHING, released_sizes: Sequence[int] = ()
    ) -> None:
        """Start with what is on disk; all of it counts as persisted. See also `Recovered`."""
        assert not released_sizes or len(released_sizes) < len(entries.terms)
        assert entries.first_index == compacted.index + 1, (entries.first_index, compacted)
        assert len(entries.terms) == len(entries.payloads)
        self.compacted = compacted
        """The entry before the first one that is kept. Never moves back."""
        self._terms = list(entries.terms)  # a copy: it grows, and Entries are never mutated
        self._payloads = list(entries.payloads[len(released_sizes) :])
        self.released_index = compacted.index + len(released_sizes)
        """The entry before the first payload in memory; from `compacted` to `persisted_index`."""
        # A running sum of sizes, from before `first_index` to at least `released_index`.
        self._offsets = array("Q", accumulate(released_sizes, initial=0))
        self.last_index = entries.last_index
        """Index of the last entry; if none is kept, of the compacted one, or 0."""
        self.last_term = entries.terms[-1] if entries.terms else compacted.term
        """Term of the entry at `last_index`, 0 if there never was one."""
        self.persisted_index = entries.last_index
        """Everything up to here is durable on this node."""
        self.saved_index = entries.last_index
        """Everything up to here was handed out in a Ready; ≥ persisted_index."""

    @property
    def first_index(self) -> int:
        """Index of the first entry that is kept, or the index that it would have."""
        return self.compacted.index + 1

    @property
    def last_id(self) -> EntryId:
        """Index and term of the last entry."""
        return EntryId(self.last_index, self.last_term)

    @property
    def last_payload(self) -> bytes | None:
        """The last entry's payload, or None if no entry is kept."""
        return self._payloads[-1] if self._payloads else None

    def term(self, index: int) -> int | None:
        """Return the term of the entry at `index`; None past the end and below `compacted`.

        The term of the compacted entry is known. Index 0 has term 0 until something is compacted.
        """
        if index == self.last_index:  # the usual question
            return self.last_term
        compacted_index, compacted_term = self.compacted
        if compacted_index < index <= self.last_index:
            return self._terms[index - compacted_index - 1]
        return compacted_term if index == compacted_index else None

    def payload(self, index: int) -> bytes:
        """Return the payload of an entry that is kept, and not released."""
        assert self.released_index < index <= self.last_index, (index, self.released_index)
        return self._payloads[index - self.released_index - 1]

    def payloads_after(self, index: int) -> list[bytes]:
        """Return the payloads of all entries after `index`, none of which may be released."""
        assert index >= self.released_index, (index, self.released_index)
        return self._payloads[index - self.released_index :]

    def is_up_to_date(self, last_log_index: int, last_log_term: int) -> bool:
        """Return whether a log with this end is at least as up to date as this one (Raft §5.4.1).

        The higher last term wins; if the terms are equal, the longer log wins.
        """
        return (last_log_term, last_log_index) >= (self.last_term, self.last_index)

    def first_index_of_term(self, index: int) -> int:
        """Return the first kept index that has the same term as the kept entry at `index`."""
        position = index - self.first_index
        assert position >= 0, (index, self.compacted)
        return bisect_left(self._terms, self._terms[position]) + self.first_index

    def last_index_of_term(self, term: int) -> int | None:
        """Return the last index known to have this term, or None if there is none."""
        position = bisect_right(self._terms, term)
        index = self.compacted.index + position
        return index if index and self.term(index) == term else None

    def find_conflict(self, entries: Entries) -> int | None:
        """Return the first index at which `entries` differ from this log or extend it.

        Returns None if the log already has all of them. Comparing terms is enough, because index
        and term identify an entry (Log Matching). Entries up to `compacted` are in a snapshot, and
        committed entries always agree.
        """
        if entries.first_index == self.last_index + 1:  # the usual case: they follow the log
            return entries.first_index if entries.terms else None
        covered = max(0, self.first_index - entries.first_index)
        theirs = entries.terms[covered:] if covered else entries.terms
        first_index = entries.first_index + covered
        start = first_index - self.first_index
        mine = self._terms[start : start + len(theirs)]
        if mine == theirs:
            return None
        for position, term in enumerate(mine):
            if term != theirs[position]:
                return first_index + position
        return first_index + len(mine)

    def append(self, terms: list[int], payloads: list[bytes]) -> None:
        """Add entries at the end."""
        assert len(terms) == len(payloads)
        if terms:
            self._terms.extend(terms)
            self._payloads.extend(payloads)
            self.last_index += len(terms)
            self.last_term = terms[-1]

    def truncate_from(self, index: int) -> None:
        """Remove the entry at `index` and all later ones."""
        assert self.first_index <= index <= self.last_index, (index, self.compacted)
        position = index - self.first_index
        del self._terms[position:]
        del self._offsets[position + 1 :]
        self.released_index = min(self.released_index, index - 1)
        del self._payloads[index - self.released_index - 1 :]
        self._cache_end()
        self.persisted_index = min(self.persisted_index, index - 1)
        self.saved_index = min(self.saved_index, index - 1)

    def _cache_end(self) -> None:
        """Cache the last index and term, which are read far more often than they change."""
        self.last_index = self.compacted.index + len(self._terms)
        self.last_term = self._terms[-1] if self._terms else self.compacted.term

    def slice(self, first_index: int, last_index: int, max_bytes: int, max_entries: int) -> Entries:
        """Return entries from `first_index` to `last_index`, within the limits.

        Returns at least one entry if there is one, however large. `max_entries` is capped by
        MAX_SLICE_ENTRIES. None of the entries may be released.
        """
        count = min(last_index - first_index + 1, max_entries, MAX_SLICE_ENTRIES)
        if count <= 0:
            return Entries(first_index, [], [])
        start = first_index - self.released_index - 1
        assert start >= 0, (first_index, self.released_index)
        payloads = self._payloads[start : start + count]
        if sum(map(len, payloads)) > max_bytes:
            fits = bisect_right(list(accumulate(map(len, payloads))), max_bytes)
            payloads = payloads[: max(1, fits)]
        start = first_index - self.compacted.index - 1
        return new_record(
            Entries, (first_index, self._terms[start : start + len(payloads)], payloads)
        )

    def take_unsaved(self) -> Entries | None:
        """Return the entries that no Ready has carried yet, and mark them as handed out."""
        saved_index, self.saved_index = self.saved_index, self.last_index
        start = saved_index - self.last_index  # from the end, where both columns agree
        if not start:
            return None
        return new_record(Entries, (saved_index + 1, self._terms[start:], self._payloads[start:]))

    # Payloads that are only on disk

    def release(self, applied_index: int, keep_bytes: int) -> None:
        """Free the payloads up to `applied_index`, except for the newest that fit `keep_bytes`.

        What is not durable stays, and so does the last entry: a new leader needs its log time.
        """
        offsets, compacted_index = self._offsets, self.compacted.index
        end = min(applied_index, self.persisted_index)
        start = compacted_index + len(offsets) - 1
        if end <= start:
            return
        uncounted = self._payloads[start - self.released_index : end - self.released_index]
        offsets.extend(accumulate(map(len, uncounted), initial=offsets.pop()))
        start_offset = offsets[-1] - keep_bytes
        surplus_bytes = start_offset - offsets[self.released_index - compacted_index]
        if surplus_bytes < keep_bytes // WINDOW_STEPS:
            return
        index = compacted_index + bisect_left(offsets, start_offset)
        if index == self.last_index:
            index -= 1
        if index > self.released_index:
            del self._payloads[: index - self.released_index]
            self.released_index = index

    def released_slice_end(self, first_index: int, max_bytes: int) -> int:
        """Return the last index of a slice of released entries, with the limits of `slice`."""
        assert self.first_index <= first_index <= self.released_index, (first_index, self.compacted)
        end_offset = self._offsets[first_index - self.first_index] + max_bytes
        fits = self.compacted.index + bisect_right(self._offsets, end_offset) - 1
        return min(max(fits, first_index), first_index + MAX_SLICE_ENTRIES - 1, self.released_index)

    def has_released(self, entries: Entries) -> bool:
        """Return whether these entries are released ones, judging by terms and sizes."""
        first_index, last_index = entries.first_index, entries.last_index
        start = first_index - self.first_index
        return (
            start >= 0
            and last_index <= self.released_index
            and entries.terms == self._terms[start : start + len(entries.terms)]
            and [*map(len, entries.payloads)] == self._sizes(first_index, last_index)
        )

    def _sizes(self, first_index: int, last_index: int) -> list[int]:
        """Return the size of each payload from `first_index` to `last_index`, released or not."""
        released_index, base = self.released_index, self.first_index
        offsets = self._offsets[first_index - base : min(last_index, released_index) + 2 - base]
        start, stop = first_index - released_index - 1, last_index - released_index
        in_memory = self._payloads[max(start, 0) : max(stop, 0)]
        return [*(end - begin for begin, end in pairwise(offsets)), *map(len, in_memory)]

    # Snapshots replace the front of the log

    def compact(self, index: int) -> None:
        """Drop everything up to and including `index`; keep the rest."""
        term = self.term(index)
        assert term is not None, (index, self.compacted, self.last_index)
        assert index <= self.persisted_index, "only what is durable is compacted"
        count = index - self.compacted.index
        del self._terms[:count]
        del self._offsets[: min(count, len(self._offsets) - 1)]
        if index > self.released_index:
            del self._payloads[: index - self.released_index]
            self.released_index = index
        self.compacted = EntryId(index, term)

    def restart_after(self, last_included: EntryId) -> None:
        """Drop all entries: a snapshot that ends with `last_included` replaces them."""
        assert last_included.index > self.compacted.index, (last_included, self.compacted)
        self._terms, self._payloads, self._offsets = [], [], array("Q", [0])
        self.compacted = last_included
        self.saved_index = self.persisted_index = self.released_index = last_included.index
        self._cache_end()

    def size_bytes(self, first_index: int, last_index: int) -> int:
        """Return the bytes of all payloads from `first_index` to `last_index`, both kept."""
        released_index = self.released_index
        if first_index > released_index:
            start, stop = first_index - released_index - 1, last_index - released_index
            return sum(map(len, self._payloads[start:stop]))
        start, end = first_index - self.first_index, min(last_index, released_index)
        assert start >= 0, (first_index, self.compacted)
        on_disk = self._offsets[end - self.compacted.index] - self._offsets[start]
        return on_disk + sum(map(len, self._payloads[: last_index - end]))

    def index_within(self, last_index: int, max_entries: int, max_bytes: int) -> int:
        """Return the first index of the longest run that ends at `last_index` within both limits.

        Returns `last_index + 1` if not even one entry fits.
        """
        first_index = max(self.first_index, last_index - max_entries + 1)
        sizes = self._sizes(first_index, last_index)
        left_bytes = sum(sizes)
        for size_bytes in sizes:
            if left_bytes <= max_bytes:
                break
            left_bytes -= size_bytes
            first_index += 1
        return first_index

    def terms_never_fall(self) -> bool:
        """Return whether the terms are sorted: bisection relies on it."""
        terms = [self.compacted.term, *self._terms]
        return terms == sorted(terms)  # if they are sorted, this looks at each one once
