"""Pages of a range at an earlier revision.

A short range is read from the history, key by key. That cannot count a long range, so such a range
is pinned, and read through its `Difference`. Until that is complete, each page takes one step
towards it, and comes from the history.
"""

import struct
from collections.abc import Iterator
from itertools import islice
from typing import NamedTuple

from zraft.machine.base import CommandError
from zraft.machine.kv import refusals
from zraft.machine.kv.commands import (
    ITEM_OVERHEAD_BYTES,
    MAX_PAGE_BYTES,
    MAX_PAGE_ITEMS,
    MAX_SCANNED_KEYS,
    Range,
    RangeFlag,
)
from zraft.machine.kv.difference import Difference
from zraft.machine.kv.history import History, RevisionView
from zraft.machine.kv.keyspace import HistoricItem, Keyspace
from zraft.machine.kv.txn import Fields

MAX_UNDO_STEPS = 4_000  # history lookups for one page
CHECKED_BYTES = 64 << 10  # that a pin may grow between two checks of the memory of all

_FIRST_KEY = b"\0"


class Page(NamedTuple):
    """The fields of a range's result. With a `rest`, `total` counts only the keys before it."""

    items: list[Fields]
    total: int
    more: bool
    rest: bytes = b""


def view(history: History, revision: int) -> RevisionView:
    """Return the view of a revision; CommandError if it is compacted."""
    if revision < history.compacted:
        raise CommandError(refusals.compacted(history.compacted))
    return RevisionView(history, revision)


def pin(keys: Keyspace, query: Range, revision: int) -> None:
    """Keep a range readable at a retained revision, for the pages that may follow."""
    if keys.history is not None:
        keys.history.pins.keep(revision, *_bounds(query))


def page_at(keys: Keyspace, history: History, query: Range, revision: int) -> Page:
    """Return the first page of a range; CommandError if the revision is no longer readable."""
    (start, end), is_retained = _bounds(query), revision >= history.compacted
    pinned = history.pins.find(revision, start, end)
    if pinned is None and is_retained and keys.count(query.start, query.end) > _most(query):
        pinned = history.pins.keep(revision, start, end)
    if pinned is not None:
        if pinned.difference is None:
            pinned.difference = Difference(keys, revision, pinned.start, pinned.end)
        kept_bytes = pinned.kept_bytes
        is_complete = pinned.difference.catch_up(pinned.blocks, history)
        if pinned.kept_bytes // CHECKED_BYTES > kept_bytes // CHECKED_BYTES:
            history.pins.shrink(history.max_bytes)  # no command may come to do this
            history.pins.free_some()
        if is_complete:
            return _pinned_page(query, pinned.difference)
        if not is_retained:
            return Page([], 0, True, start or _FIRST_KEY)
    earlier = view(history, revision)
    found = _collect(query, keys.range_at(query.start, query.end, earlier), earlier)
    if found.more:
        pin(keys, query, revision)
    return found


def hashes_until(keys: Keyspace, query: Range, revision: int) -> bytes:
    """Return the hash of each current key of a page, or 0 if it was put after a revision."""
    items = map(keys.items.__getitem__, islice(keys.range(query.start, query.end), _most(query)))
    hashes = [item[5] if item[2] <= revision else 0 for item in items]
    return struct.pack(f">{len(hashes)}Q", *hashes)


def _pinned_page(query: Range, difference: Difference) -> Page:
    start, end = _bounds(query)
    total = difference.count(start, end)
    if query.flags & RangeFlag.COUNT_ONLY or not total:
        return Page([], total, total > 0)
    found = _collect(query, difference.items(start, end), None)
    if not found.items:  # only newer keys so far
        return found
    return Page(found.items, total, total > len(found.items))


def _collect(query: Range, found: Iterator[HistoricItem], earlier: RevisionView | None) -> Page:
    """Return a page of items. It ends early to bound the work, also that of a view."""
    items: list[Fields] = []
    count = used_bytes = 0
    most = _most(query)
    has_items = not query.flags & RangeFlag.COUNT_ONLY
    has_values = not query.flags & RangeFlag.KEYS_ONLY
    for number, (key, item) in enumerate(found):
        is_slow = earlier is not None and number > 0 and earlier.steps >= MAX_UNDO_STEPS
        is_full = len(items) >= most or used_bytes >= MAX_PAGE_BYTES
        if is_full or is_slow or number >= MAX_SCANNED_KEYS:
            return Page(items, count, True, key)
        if item is None:
            continue
        count += 1
        if has_items:
            value, created, modified, version, lease, _ = item
            value = value if has_values else b""
            items.append((key, value, created, modified, version, lease))
            used_bytes += len(key) + len(value) + ITEM_OVERHEAD_BYTES
    return Page(items, count, count > len(items))


def _most(query: Range) -> int:
    return min(query.limit or MAX_PAGE_ITEMS, MAX_PAGE_ITEMS)


def _bounds(query: Range) -> tuple[bytes, bytes]:
    return query.start, query.start + b"\0" if query.end is None else query.end
