"""One watch: its position in the history, and its events as etcd's responses."""

from collections.abc import Iterator
from itertools import groupby, zip_longest

from zraft.etcd.rpc.call import Call
from zraft.etcd.rpc.keys import ITEM_BYTES, etcd_lease, fill, range_end
from zraft.etcd.rpc.messages import EventType, FilterType, Message, pb
from zraft.machine.kv.commands import Watch
from zraft.machine.kv.results import ChangesResult, Event, KeyValue

BATCH_BYTES = 1 << 20  # of several revisions in one response
FRAGMENT_BYTES = 3 << 19  # of one revision in one response, if the client takes fragments
EVENT_BYTES = 80  # at most, of an event in a response, besides keys and values

_FILTERED = {FilterType.NOPUT: "put", FilterType.NODELETE: "delete"}

Change = tuple[Event, KeyValue | None]
"""An event, and the item that it replaced if the client wants that."""


class Watcher:
    """Takes the node's answers, which may overlap, and yields each event once, in order.

    A revision can span several answers. Its events are held back until all have come.
    """

    def __init__(self, call: Call, watch_id: int, request: Message, revision: int) -> None:
        """`revision` is the store's when the watch is created."""
        self.watch_id = watch_id
        self.start_revision: int = request.start_revision
        self.wants_progress: bool = request.progress_notify
        self.is_idle = True
        """Whether it has sent no event since the last progress notification was due."""
        after = max(1, self.start_revision - 1) if self.start_revision else revision
        self.position = Watch(request.key or b"\0", range_end(request), after, 0, request.prev_kv)
        """Where the next query continues."""
        self.least_progress = self.start_revision or revision
        """Its start, or its last progress. A lower one would take its client back in time."""
        self.call = call
        self._takes_fragments: bool = request.fragment
        self._unwanted = {*map(_FILTERED.get, request.filters)}
        self._partial: dict[bytes, Change] = {}  # of the revision after `position.after`

    def take(self, answer: ChangesResult, ceiling: int | None = None) -> list[Change]:
        """Advance by an answer; return the changes of the revisions that are now complete.

        Changes after `ceiling` are left for a later answer. NoMemoryError if there is no room
        for the part of a revision; nothing has advanced then.
        """
        through, extra = answer.through, answer.extra
        if ceiling is not None and through >= ceiling:
            through, extra = ceiling, 0
        after = self.position.after
        if (through, extra) <= (after, self.position.extra):
            return []
        previous = answer.previous or [None] * len(answer.events)
        changes = [
            (event, old)
            for event, old in zip(answer.events, previous, strict=True)
            if after < event.revision <= through + bool(extra)
            and event.type not in self._unwanted
            and not (event.revision == after + 1 and event.key in self._partial)
        ]
        if not (extra or self._partial):  # the usual case: whole revisions
            self.move_to(through, 0)
            return changes
        complete = [change for change in changes if change[0].revision <= through]
        rest = changes[len(complete) :]
        rest_bytes = sum(ITEM_BYTES + _size_bytes(change) for change in rest)
        self.call.require_room(rest_bytes)
        if through > after:
            complete[:0] = self._partial.values()
            self.call.release()
            self._partial = {}
        self.call.reserve(rest_bytes)
        self._partial.update((change[0].key, change) for change in rest)
        self.move_to(through, extra)
        return complete

    def can_report(self, revision: int) -> bool:
        """Return whether a progress notification may name a revision."""
        return self.position.after >= revision >= self.least_progress

    def move_to(self, after: int, extra: int) -> None:
        """Continue at a later position. There must be no untaken events before it."""
        start, end, _, _, previous = self.position
        self.position = Watch(start, end, after, extra, previous)

    def drop_partial_revision(self) -> None:
        """Free the events that are held back. No answer to an earlier query may follow."""
        self.call.release()
        self._partial = {}
        self.position = self.position._replace(extra=0)

    def responses(self, changes: list[Change]) -> Iterator[Message]:
        """Yield the responses for changes. Only fragments split a revision."""
        response, size_bytes = pb.WatchResponse(watch_id=self.watch_id), 0
        for _, group in groupby(changes, key=lambda change: change[0].revision):
            of_revision = [*group]
            if size_bytes and size_bytes + sum(map(_size_bytes, of_revision)) > BATCH_BYTES:
                yield response
                response, size_bytes = pb.WatchResponse(watch_id=self.watch_id), 0
            for change in of_revision:
                change_bytes = _size_bytes(change)
                is_full = size_bytes and size_bytes + change_bytes > FRAGMENT_BYTES
                if is_full and self._takes_fragments:
                    response.fragment = True
                    yield response
                    response, size_bytes = pb.WatchResponse(watch_id=self.watch_id), 0
                _fill_event(response.events.add(), *change)
                size_bytes += change_bytes
        if size_bytes:
            yield response


def answer_bytes(answer: ChangesResult) -> int:
    """Return the most that an answer's events take in responses."""
    return sum(map(_size_bytes, zip_longest(answer.events, answer.previous)))


def _size_bytes(change: Change) -> int:
    event, old = change
    old_bytes = 0 if old is None else EVENT_BYTES + len(old.key) + len(old.value)
    return EVENT_BYTES + len(event.key) + len(event.value) + old_bytes


def _fill_event(message: Message, event: Event, old: KeyValue | None) -> None:
    item = message.kv
    item.key, item.mod_revision = event.key, event.revision
    if event.type == "delete":
        message.type = EventType.DELETE
    else:
        item.value, item.version = event.value, event.version
        item.create_revision, item.lease = event.create_revision, etcd_lease(event.lease)
    if old is not None:
        fill(message.prev_kv, old)
