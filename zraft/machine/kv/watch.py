"""What changed in a range of keys after a revision: what the store tells those who watch it.

The history says what each change replaced. So what a key became is what its next change replaced,
or what the key is now. An answer covers the changes up to a revision completely. If the changes of
one revision do not fit into it, it also covers some of the next revision, and says how many. That
is all that anybody has to remember: any node can go on from there.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from itertools import islice
from typing import NamedTuple, Protocol, runtime_checkable

import msgspec

from zraft.machine.base import CommandError
from zraft.machine.kv import refusals
from zraft.machine.kv.commands import (
    ITEM_OVERHEAD_BYTES,
    MAX_PAGE_BYTES,
    MAX_PAGE_ITEMS,
    MAX_PAST_KEYS,
    Watch,
    in_range,
)
from zraft.machine.kv.history import VERSION, Chapter, History, Item, Moment
from zraft.machine.kv.keyspace import Keys

Event = tuple[bytes, bytes, int, int, int, int]
"""An item as `kv_results` has it; with version 0, the key was deleted at `mod_revision`."""


class NoHistory(CommandError):
    """This replica has not reached the level that keeps the past. Others may have."""


class News(NamedTuple):
    """What changed: all up to revision `through`, and the first `extra` changes of the next one."""

    events: list[Event]
    through: int
    extra: int = 0


@runtime_checkable
class Watched(Protocol):
    """A state machine that can say what changed, so that a node can let questions about it wait."""

    @property
    def revision(self) -> int:
        """A number that increases with each change."""
        ...

    def watch(self, query: bytes) -> Watch:
        """Return what a question is about; CommandError if it cannot wait."""
        ...

    def news(self, watch: Watch) -> bytes | None:
        """Return the answer, or None if nothing has changed; CommandError if that is forgotten."""
        ...

    def no_news(self) -> bytes:
        """Return the answer that says that nothing has changed until now."""
        ...

    def changed_keys(self, after: int) -> Iterator[bytes] | None:
        """Return the keys that changed after a revision, or None if that is not known any more."""
        ...


def news(keys: Keys, watch: Watch, revision: int) -> News:
    """Return what changed in a range; `revision` is the store's.

    It looks at one chapter, or at several in which nothing changed in the range.

    Raises:
        CommandError: the store has forgotten some of that.
    """
    history = keys.history
    if history is None:
        raise NoHistory(refusals.NO_HISTORY)
    if watch.after == 0 or watch.after >= revision:
        return News([], revision)
    first = watch.after + 1
    if first < history.first(0):
        raise CommandError(refusals.compacted(history.first(0)))
    place, seen = history.place(first), 0
    begin = bisect_left(history.chapters[place].revisions, first) + watch.extra
    while True:
        chapter, is_last = history.chapters[place], place == len(history.chapters) - 1
        found = _places(chapter, watch, begin)
        seen += len(chapter.changes) - begin
        if found or is_last or seen >= MAX_PAST_KEYS:
            break
        place, begin = place + 1, 0
    stop = len(chapter.changes)
    if len(found) > MAX_PAGE_ITEMS:
        stop = found.pop()
    events = _events(keys, history, chapter, found, stop)
    used_bytes = 0
    for number, (key, value, *_) in enumerate(events):
        if used_bytes >= MAX_PAGE_BYTES:
            stop = found[number]
            del events[number:]
            break
        used_bytes += len(key) + len(value) + ITEM_OVERHEAD_BYTES
    if stop < len(chapter.changes):
        following = chapter.revisions[stop]
        return News(events, following - 1, stop - bisect_left(chapter.revisions, following))
    return News(events, revision if is_last else history.first(place + 1) - 1)


_decode_position = msgspec.msgpack.Decoder(tuple[int, msgspec.Raw, int, int]).decode


def following(watch: Watch, answer: bytes) -> Watch:
    """Return the question that goes on where an answer of `Watched.news` ends."""
    _, _, through, extra = _decode_position(answer)
    return Watch(watch.start, watch.end, through, extra)


def _places(chapter: Chapter, watch: Watch, begin: int) -> list[int]:
    """Return where the first changes in a range are, one more than an answer has room for."""
    changes, (start, end, *_) = chapter.changes, watch
    places = range(begin, len(changes))
    matching = (place for place in places if in_range(changes[place][0], start, end))
    return list(islice(matching, MAX_PAGE_ITEMS + 1))


def _events(
    keys: Keys, history: History, chapter: Chapter, places: list[int], stop: int
) -> list[Event]:
    """Return what the changes at some places made of their keys; all are before `stop`."""
    if not places:
        return []
    became: dict[bytes, Item | None] = dict(reversed(chapter.changes[stop:]))
    end = Moment(history, chapter.revisions[-1])
    events: list[Event] = []
    for place in reversed(places):
        key, old = chapter.changes[place]
        item = became[key] if key in became else end.item(key, keys.now(key))
        became[key] = old
        if item is None or not item[VERSION]:
            events.append((key, b"", 0, chapter.revisions[place], 0, 0))
        else:
            events.append((key, *item[:5]))
    events.reverse()
    return events


def changed_keys(history: History | None, after: int) -> Iterator[bytes] | None:
    """Return the keys that changed after a revision, or None if that is not known any more."""
    if history is None or after + 1 < history.first(0):
        return None
    place = history.place(after + 1)
    begin = bisect_left(history.chapters[place].revisions, after + 1)
    return _keys_from(history.chapters[place:], begin)


def _keys_from(chapters: list[Chapter], begin: int) -> Iterator[bytes]:
    for chapter in chapters:
        for key, _ in islice(chapter.changes, begin, None):
            yield key
        begin = 0
