"""Where a client that watches the store goes on: the same at every node."""

from __future__ import annotations

from msgspec.structs import replace

from zraft.client.arguments import Text, as_bytes
from zraft.errors import ControlError
from zraft.machine.kv.commands import Watch, encode_watch, prefix_end
from zraft.machine.kv.results import ChangesResult, Event


class WatchPosition:
    """What was heard of the keys with a prefix, up to where.

    The changes of one revision may need several answers. They are kept here until all have come.
    """

    def __init__(self, prefix: Text, from_revision: int | None) -> None:
        """Begin with a revision; None: with the one after the first answer."""
        if from_revision is not None and from_revision < 1:
            raise ControlError(f"there is no revision {from_revision}", why="they count from 1")
        start = as_bytes(prefix)
        after = 0 if from_revision is None else max(1, from_revision - 1)  # 1: the empty store
        self._next = Watch(start, prefix_end(start), after)
        self._begun: list[Event] = []

    @property
    def waits(self) -> bool:
        """Whether the next question waits for a change: all but one that asks where to begin."""
        return self._next.after > 0

    def question(self) -> bytes:
        """Return the next question."""
        return encode_watch(self._next)

    def take(self, answer: ChangesResult) -> ChangesResult:
        """Return an answer with all events of the revisions that are complete now, and no others.

        While the first revision is still to come, nodes say "nothing until now", which is less far.
        """
        heard, through, extra = self._next, answer.through, answer.extra
        if (through, extra) <= (heard.after, heard.extra):
            return replace(answer, events=[], extra=0)
        events = self._begun + answer.events
        complete = [event for event in events if event.revision <= through]
        self._begun = events[len(complete) :]
        self._next = heard._replace(after=through, extra=extra)
        return replace(answer, events=complete, extra=0)
