"""The resume position of a watch, which is valid at every node."""

from bisect import bisect_right
from operator import attrgetter

from msgspec.structs import replace

from zraft.client.values.key_ranges import Keys, bounds_of
from zraft.errors import ControlError
from zraft.machine.kv.commands import Watch, encode_watch
from zraft.machine.kv.results import ChangesResult, Event


class WatchPosition:
    """The revision up to which a watch on a prefix has received all events.

    The events of one revision may span several replies. They are buffered until all have arrived.
    """

    def __init__(self, prefix: Keys, from_revision: int | None) -> None:
        """Start at a revision; None: at the one after the first reply."""
        if from_revision is not None and from_revision < 1:
            raise ControlError(f"there is no revision {from_revision}", why="revisions start at 1")
        start, end = bounds_of(prefix)
        after = 0 if from_revision is None else max(1, from_revision - 1)  # 1: the empty store
        self._next = Watch(start, end, after)
        self._partial: list[Event] = []

    @property
    def waits(self) -> bool:
        """Whether the next request waits for a change. One that fetches the start does not."""
        return self._next.after > 0

    def question(self) -> bytes:
        """Return the next watch request, encoded."""
        return encode_watch(self._next)

    def take(self, answer: ChangesResult) -> ChangesResult:
        """Return an answer with all events of the revisions that are complete now, and no others.

        While the start revision is in the future, nodes report progress up to their current
        revision, which must not move the position back.
        """
        current, through, extra = self._next, answer.through, answer.extra
        if (through, extra) <= (current.after, current.extra):
            return replace(answer, events=[], extra=0)
        events = self._partial
        events += answer.events  # in place: a revision may take hundreds of replies
        count = bisect_right(events, through, key=attrgetter("revision"))
        complete = events[:count]
        del events[:count]
        self._next = current._replace(after=through, extra=extra)
        return replace(answer, events=complete, extra=0)
