"""Tracks the log entries that appear in the messages of a run.

Index and term identify an entry together with all before it (Raft §5.3). So the entries form a
tree, and a log is known by its last entry.
"""

from collections.abc import Iterator
from typing import NamedTuple

from zraft.lab.judge.dialect import Append
from zraft.lab.judge.faults import Broken, fault
from zraft.lab.judge.record import Message


class EntryId(NamedTuple):
    """An entry's term and index. The greater of two last entries is the more up-to-date log."""

    term: int
    index: int  # type: ignore[assignment]  # a field, not tuple.index

    def __str__(self) -> str:
        return f"{self.index}/{self.term}"


class Known(NamedTuple):
    """What the first message with an entry said about it."""

    parent: EntryId | None
    write: tuple[int, int] | None
    message: Message


def ids_in(append: Append) -> list[EntryId]:
    """Return the entries that an append carries."""
    if append.prev_index is None:
        return []
    numbered = enumerate(append.entries or (), append.prev_index + 1)
    return [EntryId(entry.term, index) for index, entry in numbered]


def prev_of(append: Append) -> EntryId | None:
    """Return what an append names as the entry before its own. At a log's start, that is none."""
    if append.prev_index is None or append.prev_term is None:
        return None
    return EntryId(append.prev_term, append.prev_index)


class Entries:
    """All entries that appends have carried."""

    def __init__(self) -> None:
        self.known: dict[EntryId, Known] = {}

    def add(self, message: Message, append: Append) -> None:
        """Note the entries of an append. Raise `Broken` if one was shown differently before."""
        parent = prev_of(append)
        for entry_id, entry in zip(ids_in(append), append.entries or (), strict=False):
            first = self.known.setdefault(entry_id, Known(parent, entry.write, message))
            if first.write and entry.write and first.write != entry.write:
                raise Broken(fault("log-matching.content", first.message, message, entry=entry_id))
            if parent != first.parent and parent in self.known and first.parent in self.known:
                both, one = (first.message, message), first.parent
                raise Broken(
                    fault("log-matching.before", *both, entry=entry_id, one=one, other=parent)
                )
            parent = entry_id

    def last_in(self, append: Append) -> EntryId | None:
        """Return the last entry that an append shows of its sender's log."""
        last = [prev_of(append), *ids_in(append)][-1]
        return last if last in self.known else None

    def log(self, last: EntryId | None) -> Iterator[EntryId]:
        """Yield the log that ends with an entry, from its end, as far as it is known."""
        while last in self.known:
            assert last is not None
            yield last
            last = self.known[last].parent

    def at(self, last: EntryId | None, index: int) -> EntryId | None:
        """Return the entry at an index of the log that ends with `last`."""
        found = next((one for one in self.log(last) if one.index <= index), None)
        return found if found is not None and found.index == index else None
