"""The in-memory disk of a bare core."""

from collections.abc import Sequence
from typing import NamedTuple

from zraft.core.model import (
    Command,
    Configuration,
    Entries,
    EntryId,
    HardState,
    Recovered,
    Released,
    SnapshotMeta,
)
from zraft.core.ready import Ready
from zraft.errors import ForeignDataError
from zraft.protocol.entries import EntryCodec

_CODEC = EntryCodec()


def payload_at(index: int, term: int) -> bytes:
    """Return the payload of a made-up entry, which only depends on index and term."""
    return _CODEC.encode(Command(f"{index}.{term}".encode()), term=term, log_time_ms=0)


def with_window(recovered: Recovered, window_bytes: int) -> Recovered:
    """Return what a storage recovers if it keeps only the newest payloads."""
    first_index, terms, payloads = recovered.entries
    count = 0
    while count < len(payloads) - 1 and sum(map(len, payloads[count:])) > window_bytes:
        count += 1
    configurations = [
        configuration._replace(index=first_index + position)
        for position, configuration in _CODEC.configurations(payloads[:count])
    ]
    return recovered._replace(
        entries=Entries(first_index, terms, [b""] * count + payloads[count:]),
        released=Released([*map(len, payloads[:count])], configurations),
    )


class StoredSnapshot(NamedTuple):
    """A made-up snapshot: its description, and every payload that it covers."""

    meta: SnapshotMeta
    payloads: tuple[bytes, ...]


class Disk:
    """The durable state of one member: its log after `compacted`, and its newest snapshot."""

    __slots__ = ("compacted", "hard_state", "lost", "payloads", "snapshot", "terms")

    def __init__(self) -> None:
        self.hard_state = HardState()
        self.compacted = EntryId(0, 0)
        self.terms: list[int] = []
        self.payloads: list[bytes] = []
        self.snapshot: StoredSnapshot | None = None
        self.lost = False

    def lose(self) -> None:
        """Erase the disk permanently: no member starts from it again."""
        self.write([], HardState())
        self.lost = True

    def save(self, ready: Ready) -> None:
        """Persist the contents of a Ready; its entries overwrite the log from their first index."""
        if ready.hard_state is not None:
            self.hard_state = ready.hard_state
        if ready.snapshot is not None:
            assert self.snapshot is not None, "a snapshot is stored before it is installed"
            assert self.snapshot.meta == ready.snapshot
            self.compacted = ready.snapshot.last_id
            self.terms, self.payloads = [], []
        if ready.entries is not None:
            kept = ready.entries.first_index - self.compacted.index - 1
            assert 0 <= kept <= len(self.terms), "a hole in the log on disk"
            self.terms[kept:] = ready.entries.terms
            self.payloads[kept:] = ready.entries.payloads

    def compact(self, first_index: int) -> None:
        """Discard the entries before `first_index`."""
        count = first_index - self.compacted.index - 1
        if count > 0:
            self.compacted = EntryId(first_index - 1, self.terms[count - 1])
            del self.terms[:count], self.payloads[:count]

    def read(self, first_index: int, last_index: int) -> Entries:
        """Return entries of the log, which must have all of them."""
        start, stop = first_index - self.compacted.index - 1, last_index - self.compacted.index
        assert 0 <= start <= stop <= len(self.terms), f"{first_index}..{last_index} is not on disk"
        return Entries(first_index, self.terms[start:stop], self.payloads[start:stop])

    def holds(self, index: int, term: int) -> bool:
        """Return whether the entry is on this disk, in the log or in a snapshot."""
        if self.snapshot is not None and index <= self.snapshot.meta.index:
            return True
        position = index - self.compacted.index - 1
        return 0 <= position < len(self.terms) and self.terms[position] == term

    def write(self, terms: Sequence[int], hard_state: HardState) -> None:
        """Replace everything by a log with these terms and made-up payloads."""
        self.hard_state = hard_state
        self.compacted, self.snapshot = EntryId(0, 0), None
        self.terms = list(terms)
        self.payloads = [payload_at(index, term) for index, term in enumerate(terms, 1)]

    def recover(self, configuration: Configuration) -> Recovered:
        """Return what a starting node reads.

        A snapshot replaces a log that does not reach it, or contradicts it: the node crashed
        between storing and installing it.

        Raises:
            ForeignDataError: the disk was lost, and with it the votes of its member.
        """
        if self.lost:
            raise ForeignDataError("there is no log", why="the disk was lost")
        compacted, terms, payloads = self.compacted, self.terms, self.payloads
        meta = None if self.snapshot is None else self.snapshot.meta
        if meta is not None:
            configuration = meta.configuration
            if meta.last_id != compacted and not (
                compacted.index < meta.index <= compacted.index + len(terms)
                and terms[meta.index - compacted.index - 1] == meta.term
            ):
                compacted, terms, payloads = meta.last_id, [], []
                self.compacted, self.terms, self.payloads = compacted, [], []
        entries = Entries(compacted.index + 1, list(terms), list(payloads))
        return Recovered(self.hard_state, configuration, entries, compacted, meta)
