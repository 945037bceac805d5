"""Watch queries: the changes of a key range after a revision.

The history records the item that each change replaced. So the item that a change wrote is the one
that the key's next change replaced, or else the key's current item.

A page covers all changes up to a revision. If the next revision does not fit, the page also covers
some of its changes, and says how many. These two numbers are a watch's whole state, so it can
resume at any node.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import NamedTuple, Protocol, runtime_checkable

import msgspec

from zraft.machine.base import CommandError
from zraft.machine.kv import refusals
from zraft.machine.kv.commands import (
    ITEM_OVERHEAD_BYTES,
    MAX_PAGE_BYTES,
    MAX_PAGE_ITEMS,
    MAX_SCANNED_KEYS,
    Watch,
    in_range,
    prefix_end,
)
from zraft.machine.kv.history import VERSION, Block, History, RevisionView, SortedRuns
from zraft.machine.kv.items import to_item
from zraft.machine.kv.keyspace import Keyspace

Event = tuple[bytes, bytes, int, int, int, int]
"""An item in the form of a result; with version 0, the key was deleted at `mod_revision`."""


class NoHistory(CommandError):
    """This replica is below level 4, and has no history. Another replica may have one."""


class ChangePage(NamedTuple):
    """The changes up to revision `through`, and the first `extra` changes of the next one."""

    events: list[Event]
    through: int
    extra: int = 0
    previous: Sequence[Event | None] = ()
    """The item that each event replaced, if the watch asked for them."""


@runtime_checkable
class Watchable(Protocol):
    """A state machine that reports its changes, so that a node can serve watches."""

    @property
    def revision(self) -> int:
        """A number that increases with each change."""
        ...

    def watch(self, query: bytes) -> Watch:
        """Decode a watch query; CommandError for any other query."""
        ...

    def changes(self, watch: Watch) -> bytes | None:
        """Return the next page of changes, or None; CommandError if they are compacted."""
        ...

    def no_changes(self) -> bytes:
        """Return an empty page of changes that reaches the current revision."""
        ...

    def changed_keys(self, after: int) -> Iterator[bytes] | None:
        """Return the keys that changed after a revision, or None if every watch must look."""
        ...


def changes_after(keys: Keyspace, watch: Watch, revision: int) -> ChangePage:
    """Return the next page of a range's changes; `revision` is the store's current one.

    A page comes from one block of the history. Blocks without a matching change are skipped.

    Raises:
        CommandError: some of the changes are compacted.
    """
    history = keys.history
    if history is None:
        raise NoHistory(refusals.NO_HISTORY)
    if watch.after == 0 or watch.after >= revision:
        return ChangePage([], revision)
    first = watch.after + 1
    if first < history.first(0):
        raise CommandError(refusals.compacted(history.first(0)))
    position, seen = history.position_of(first), 0
    if not history.blocks[position].keys:
        history.check_issued(watch.after, margin=1)  # a watch may start at the current revision
    begin = bisect_left(history.blocks[position].revisions, first) + watch.extra
    while True:
        block, is_last = history.blocks[position], position == len(history.blocks) - 1
        found = _matching(block, watch, begin)
        seen += len(block.keys) - begin
        if found or is_last or seen >= MAX_SCANNED_KEYS:
            break
        position, begin = position + 1, 0
    stop = len(block.keys)
    if len(found) > MAX_PAGE_ITEMS:
        stop = found.pop()
    events = _events(keys, history, block, found, stop)
    previous = [_replaced(block, at) for at in found] if watch.previous else []
    count = _count_fitting(events, previous)
    if count < len(events):
        stop = found[count]
        del events[count:], previous[count:]
    if stop < len(block.keys):
        following = block.revisions[stop]
        extra = stop - bisect_left(block.revisions, following)
        return ChangePage(events, following - 1, extra, previous)
    return ChangePage(events, revision if is_last else history.first(position + 1) - 1, 0, previous)


def _replaced(block: Block, position: int) -> Event | None:
    key, old = block.keys[position], to_item(block.replaced[position])
    return (key, *old[:5]) if old is not None and old[VERSION] else None


def _count_fitting(events: list[Event], previous: list[Event | None]) -> int:
    """Return how many events a page has room for, with the items that they replaced."""
    used_bytes = 0
    for number, event in enumerate(events):
        if used_bytes >= MAX_PAGE_BYTES:
            return number
        used_bytes += len(event[0]) + len(event[1]) + ITEM_OVERHEAD_BYTES
        if previous and (old := previous[number]) is not None:
            used_bytes += len(old[0]) + len(old[1]) + ITEM_OVERHEAD_BYTES
    return len(events)


class _PageEnd(msgspec.Struct, array_like=True):
    """An encoded page of changes, without decoding its events."""

    revision: int
    events: msgspec.Raw
    through: int
    extra: int


_decode_page_end = msgspec.msgpack.Decoder(_PageEnd).decode


def following(watch: Watch, answer: bytes) -> Watch:
    """Return the watch that continues after an encoded page of changes."""
    end = _decode_page_end(answer)
    return Watch(watch.start, watch.end, end.through, end.extra, watch.previous)


def _matching(block: Block, watch: Watch, begin: int) -> list[int]:
    """Return the positions of the first matching changes: at most a page of them, plus one."""
    keys, start, end = block.keys, watch.start, watch.end
    if isinstance(block.before, SortedRuns):
        matching = block.before.matching(start, end, begin)
    else:
        positions = range(begin, len(keys))
        matching = (at for at in positions if in_range(keys[at], start, end))
    return list(islice(matching, MAX_PAGE_ITEMS + 1))


def _events(
    keys: Keyspace, history: History, block: Block, positions: list[int], stop: int
) -> list[Event]:
    """Return the events of the changes at some positions, which are all before `stop`."""
    if not positions:
        return []
    # A key changes once in a revision, so the rest of the first one holds none of these keys.
    later = max(stop, bisect_right(block.revisions, block.revisions[positions[0]]))
    became = block.undo_from(later)
    end = RevisionView(history, block.revisions[-1])
    events: list[Event] = []
    for position in reversed(positions):
        key, old = block.keys[position], block.replaced[position]
        item = to_item(became[key]) if key in became else end.item(key, keys.latest(key))
        became[key] = old
        if item is None or not item[VERSION]:
            events.append((key, b"", 0, block.revisions[position], 0, 0))
        else:
            events.append((key, *item[:5]))
    events.reverse()
    return events


def changed_keys(history: History | None, after: int) -> Iterator[bytes] | None:
    """Return the keys that changed after a revision, or None if they cannot be listed.

    That is so if they are compacted, or in a bulk block, which each watch searches much faster.
    """
    if history is None or after + 1 < history.first(0):
        return None
    position = history.position_of(after + 1)
    begin = bisect_left(history.blocks[position].revisions, after + 1)
    blocks = history.blocks[position:]
    return None if any(block.is_bulk for block in blocks) else _keys_from(blocks, begin)


def _keys_from(blocks: list[Block], begin: int) -> Iterator[bytes]:
    for block in blocks:
        yield from islice(block.keys, begin, None)
        begin = 0


def common_prefix(watch: Watch) -> tuple[int | None, bytes]:
    """Return the length and bytes of a range's common prefix; length None for a single key."""
    start, end = watch.start, watch.end
    if end is None:
        return None, start
    length = len(start)
    if end != prefix_end(start):
        pairs = zip(start, end, strict=False)
        length = next(
            (position for position, (a, b) in enumerate(pairs) if a != b), min(length, len(end))
        )
    return length, start[:length]
