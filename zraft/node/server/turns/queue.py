"""The queue of one database's writers. It decides, and `queues` carries the decisions out.

In the store, writers queue up with keys, of which the oldest has the turn. This whole queue is one
of those writers: it has *the leader's key*, and lends that to one holder at a time. Each write of a
holder checks that the key exists. The next holder gets the same key only when no write can follow:

    a small commit    puts the key again, in the same transaction
    `Leave`           says that the holder has sent no write

After any other end the key is gone for good, and with it every write that is still on its way.
"""

from collections import deque
from enum import Enum, auto
from operator import attrgetter
from typing import NamedTuple

from zraft.core.state import FAR_MS
from zraft.machine.kv.results import KeyValue
from zraft.node.server.requests.tickets import Ticket
from zraft.protocol.turns import LEADERS_LEASE, Grant, Take

TURN_MS = 6500
"""For so long a writer that is killed or paused keeps the key. A running one takes it over."""
IDLE_MS = 5000
"""For so long the key stays without a writer. Putting it costs the next one an entry."""
RECENT_BLOCKS = 40

_SINCE = attrgetter("since_ms")


class Waiter(NamedTuple):
    """A `Take` without an answer."""

    take: Take
    ticket: Ticket
    since_ms: int
    until_ms: int


class Holder(NamedTuple):
    """The writer that has the leader's key. One of an earlier leader has no id and no name."""

    id: bytes
    writer: bytes
    key_revision: int
    until_ms: int
    contended_until_ms: int
    """If another writer waits."""


class Change(Enum):
    """What the leader has to do with its key."""

    PUT = auto()
    DELETE = auto()


class Queue:
    """The holder and the waiters. `keys` are always those of all writers, in their order."""

    def __init__(self, prefix: bytes, now_ms: int) -> None:
        self.prefix = prefix
        self.holder: Holder | None = None
        self.waiters: dict[bytes, Waiter] = {}
        self.recent: deque[bytes] = deque(maxlen=RECENT_BLOCKS)
        """The keys of the blocks that were put last. The next holder probably needs them."""
        self.proposed: tuple[int, Change] | None = None
        """The last change and its index, until that is applied."""
        self.due_ms = FAR_MS
        """When to call `decide` again, unless a request comes or a key changes."""
        self._used_ms = now_ms
        self._others_ms = FAR_MS  # since when another key is behind the leader's

    def decide(self, keys: list[KeyValue], now_ms: int) -> Waiter | Change | None:
        """Return the waiter that is the holder now, or a change of the leader's key."""
        own, self.due_ms = leaders_key(keys), FAR_MS
        is_last = own is None or own is keys[-1]
        self._others_ms = FAR_MS if is_last else min(self._others_ms, now_ms)
        if own is None:
            return Change.PUT if self.waiters else None
        if own is not keys[0]:
            return None
        if (holder := self.holder) and holder.id in self.waiters:  # it has missed its answer
            self.due_ms = holder.until_ms
            return self.waiters.pop(holder.id)
        if holder:
            is_contended = self.waiters or not is_last
            self.due_ms = holder.contended_until_ms if is_contended else holder.until_ms
        elif first := self._next_waiter():
            take = self.waiters.pop(first.take.id).take
            self._used_ms, self.due_ms = now_ms, now_ms + TURN_MS
            self.holder = Holder(take.id, take.writer, own.mod_revision, self.due_ms, self.due_ms)
            return first
        else:
            self.due_ms = self._used_ms + IDLE_MS if is_last else now_ms
        return Change.DELETE if self.due_ms <= now_ms else None

    def _next_waiter(self) -> Waiter | None:
        """Return the one that has waited longest, unless a writer with a key came before it."""
        first = min(self.waiters.values(), key=_SINCE, default=None)
        return first if first and first.since_ms <= self._others_ms else None

    def describe(self, keys: list[KeyValue]) -> Grant:
        """Return who has the turn, and how many wait."""
        own = leaders_key(keys)
        waiting = len(self.waiters) + sum(key is not own for key in keys[1:])
        if keys and keys[0] is not own:
            return Grant(keys[0].key, keys[0].value, waiting)
        if own and self.holder and self.holder.key_revision == own.mod_revision:
            return Grant(own.key, self.holder.writer, waiting)
        return Grant(waiting=waiting)


def leaders_key(keys: list[KeyValue]) -> KeyValue | None:
    """Return the leader's key. One that a long transaction has taken over has another lease."""
    for key in keys:
        if key.lease == LEADERS_LEASE:
            return key
    return None
