"""Feeds: subscriptions at the node that watches share.

Watches of the same range share a feed. Once a gateway has `MAX_FEEDS`, further ranges share a feed
of all keys. When that has more watches than `MAX_FEEDS`, the others move there with their next
event. So a gateway with few watches does not see every write, and one with many sees each once.

A feed sends nothing itself, so no client can hold it up. It keeps its last answers, and wakes the
watches that they concern. In a burst, it also keeps the older answers that those watches have not
read yet, within a limit for all feeds together. A watch that comes too late even for these reads
the node's history instead.
"""

import asyncio
import traceback
from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import aclosing, suppress
from itertools import islice
from operator import attrgetter

from zraft.etcd.rpc.call import Call
from zraft.etcd.rpc.errors import Code, RpcError
from zraft.etcd.rpc.keys import ITEM_BYTES
from zraft.etcd.rpc.limits import MemoryBudget
from zraft.etcd.services.watcher import Watcher, answer_bytes
from zraft.etcd.store.backend import Backend
from zraft.machine.kv.commands import Watch, in_range
from zraft.machine.kv.results import ChangesResult, Event, KeyValue
from zraft.machine.kv.watch import common_prefix

MAX_FEEDS = 16  # before those of all keys, of which there is one with previous items, one without
RECENT_BYTES = 1 << 20  # of the answers that a feed keeps, unless the last one alone has more
RECENT_ANSWERS = 128
BURST_SHARE = 16  # unread answers beyond those: one part in so many of the budget, on top of it
BURST_ANSWERS = 4096  # of one feed
ANSWER_BYTES = 600  # what an answer costs in memory besides its events
RETRY_S = 0.1

Position = tuple[int, int]
"""A revision, and how many changes of the next one: `after` and `extra` of a `Watch`."""

Scope = tuple[bytes, bytes | None, bool]
"""A range, and whether its events come with the items that they replaced."""

Wake = Callable[[Watcher], None]


class Feeds:
    """The feeds of a gateway. Each runs while a watch uses it."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._feeds: dict[Scope, Feed] = {}
        self._max_burst_bytes = 0

    def _shared(self, scope: Scope) -> Scope:
        """Return the scope of the feed that serves a watch's."""
        is_own = scope in self._feeds or len(self._feeds) < MAX_FEEDS
        return scope if is_own and self._crowded(scope) is None else (b"\0", b"", scope[2])

    def _crowded(self, scope: Scope) -> Feed | None:
        """Return the feed of all keys that could serve a scope, if many watches use it."""
        feed = self._feeds.get((b"\0", b"", scope[2]))
        return feed if feed and feed.users > MAX_FEEDS and not feed.has_failed else None

    def is_running(self, scope: Scope) -> bool:
        """Return whether a watch would join a feed that exists."""
        return self._shared(scope) in self._feeds

    def join(self, watcher: Watcher, revision: int) -> Feed:
        """Return the feed for a watch. A new one begins after `revision`, which must be recent."""
        start, end, _, _, previous = watcher.position
        scope = self._shared((start, end, previous))
        if (feed := self._feeds.get(scope)) is None or feed.has_failed:
            feed = self._feeds[scope] = Feed(self._backend, scope, revision, self._limit_bursts)
        self._max_burst_bytes = watcher.call.budget.limit_bytes // BURST_SHARE
        feed.users += 1
        return feed

    def regroup(self, watcher: Watcher, feed: Feed) -> Feed:
        """Return the feed at which a watch should wait next, after moving it there."""
        crowded = self._crowded(feed.scope)
        if crowded is None or crowded is feed or not crowded.covers(watcher):
            return feed
        self.leave(watcher, feed)
        crowded.users += 1
        return crowded

    def _limit_bursts(self) -> None:
        """Drop unread answers beyond the limit, from the feed that has the most."""
        feeds, burst_bytes = self._feeds.values(), attrgetter("burst_bytes")
        while sum(map(burst_bytes, feeds)) > self._max_burst_bytes:
            max(feeds, key=burst_bytes).drop_oldest()

    def leave(self, watcher: Watcher, feed: Feed) -> None:
        """Undo `join`."""
        feed.forget(watcher)
        feed.users -= 1
        if not feed.users:
            feed.close()
            if self._feeds.get(feed.scope) is feed:  # or it has failed, and was replaced
                del self._feeds[feed.scope]


class _Answer:
    """An answer of the node, in which a range's events are found by bisection."""

    def __init__(self, changes: ChangesResult) -> None:
        self.end: Position = changes.through, changes.extra
        self.readers = 0
        """How many watches that are due have to begin with it."""
        self.changes = changes
        items = len(changes.events) + len(changes.previous)
        self.size_bytes = ANSWER_BYTES + ITEM_BYTES * items + answer_bytes(changes)
        """In memory, where a small event takes several times its size in a response."""
        self._by_key = sorted((event.key, number) for number, event in enumerate(changes.events))

    def numbers(self, start: bytes, end: bytes | None) -> Sequence[int]:
        """Return the positions of a range's events, in order."""
        by_key, end = self._by_key, start + b"\0" if end is None else end
        first = bisect_left(by_key, (start,))
        last = bisect_left(by_key, (end,)) if end else len(by_key)
        if last - first == len(by_key):
            return range(last)
        return sorted(number for _, number in by_key[first:last])


class Feed:
    """One subscription, its last answers, and the watches that wait for the next one."""

    def __init__(
        self, backend: Backend, scope: Scope, revision: int, on_burst: Callable[[], None]
    ) -> None:
        """`on_burst` is called when `burst_bytes` may have grown."""
        self.scope = scope
        self.users = 0
        self.has_failed = False
        """Whether a bug has ended it. It then wakes every watch, whose stream must end."""
        self._backend = backend
        self._on_burst = on_burst
        self._position: Position = revision, 0
        self._oldest = self._position  # the recent answers have all events after it
        self._recent: deque[_Answer] = deque()
        self._recent_bytes = 0
        self._waiting: dict[Watcher, Wake] = {}
        self._due: dict[Watcher, _Answer] = {}  # with the first answer that each has not read
        self._by_prefix: dict[int | None, dict[bytes, dict[Watcher, None]]] = {}  # by its length
        self._unfinished: set[Watcher] = set()  # those that wait for the end of a revision
        self._task = asyncio.create_task(self._run())
        self._task.add_done_callback(self._on_ended)

    def close(self) -> None:
        """End the subscription."""
        self._task.cancel()

    def covers(self, watcher: Watcher) -> bool:
        """Return whether the feed has, or will get, every event that a watch lacks."""
        return watcher.position[2:4] >= self._oldest

    def changes_for(self, watcher: Watcher) -> ChangesResult:
        """Return the next changes for a watch that the feed covers, as the node would answer.

        A burst comes in parts, so that a stream queues no more than usual.
        """
        start, end, _, _, wants_previous = watcher.position
        events: list[Event] = []
        previous: list[KeyValue | None] = []
        reached, size_bytes = self._position, 0
        for count, answer in enumerate(self._unread(watcher), 1):
            numbers = answer.numbers(start, end)
            events += map(answer.changes.events.__getitem__, numbers)
            if wants_previous:
                previous += map(answer.changes.previous.__getitem__, numbers)
            size_bytes += answer.size_bytes
            if size_bytes >= RECENT_BYTES or count >= RECENT_ANSWERS:
                reached = answer.end
                break
        return ChangesResult(self._position[0], events, *reached, previous)

    # Waiting. A waiting watch has no events up to the feed's position, but does not know it yet.

    def wait(self, watcher: Watcher, wake: Wake) -> None:
        """Call `wake` once, when the feed may have events for a watch; at once if it is ahead."""
        self._end_due(watcher)
        if watcher.position[2:4] < self._position or self.has_failed:
            self._keep_for([watcher], next(self._unread(watcher), None))
            wake(watcher)
            return
        self._waiting[watcher] = wake
        length, prefix = common_prefix(watcher.position)
        self._by_prefix.setdefault(length, {}).setdefault(prefix, {})[watcher] = None
        if watcher.position.extra:
            self._unfinished.add(watcher)

    def forget(self, watcher: Watcher) -> None:
        """End a watch's wait, if it waits, and keep nothing more for it."""
        self._end_due(watcher)
        if self._waiting.pop(watcher, None) is not None:
            self._unfinished.discard(watcher)
            length, prefix = common_prefix(watcher.position)
            of_length = self._by_prefix[length]
            del of_length[prefix][watcher]
            if not of_length[prefix]:
                del of_length[prefix]
                if not of_length:
                    del self._by_prefix[length]

    def advance(self, watcher: Watcher) -> None:
        """Bring the position of a watch up to the feed's, if it waits."""
        if watcher in self._waiting and watcher.position[2:4] < self._position:
            watcher.move_to(*self._position)

    def _wake(self, watchers: Sequence[Watcher], answer: _Answer | None = None) -> None:
        for watcher in watchers:
            wake = self._waiting[watcher]
            self.advance(watcher)
            self.forget(watcher)
            wake(watcher)
        self._keep_for(watchers, answer)

    # The answers that are kept

    @property
    def burst_bytes(self) -> int:
        """What the feed keeps beyond the usual, for watches that are due."""
        usual_bytes = max(RECENT_BYTES, self._recent[-1].size_bytes) if self._recent else 0
        return max(0, self._recent_bytes - usual_bytes)

    def drop_oldest(self) -> None:
        """Forget an answer. The watches that have not read it fall behind."""
        dropped = self._recent.popleft()
        self._recent_bytes -= dropped.size_bytes
        self._oldest = dropped.end
        if dropped.readers:
            self._due = {one: first for one, first in self._due.items() if first is not dropped}

    def _trim(self, least: int) -> None:
        recent = self._recent
        while len(recent) > BURST_ANSWERS or (
            len(recent) > least
            and not recent[0].readers
            and (self._recent_bytes > RECENT_BYTES or len(recent) > RECENT_ANSWERS)
        ):
            self.drop_oldest()

    def _unread(self, watcher: Watcher) -> Iterator[_Answer]:
        first = bisect_right(self._recent, watcher.position[2:4], key=attrgetter("end"))
        return islice(self._recent, first, None)

    def _keep_for(self, watchers: Sequence[Watcher], first: _Answer | None) -> None:
        if first is not None:
            first.readers += len(watchers)
            self._due.update(dict.fromkeys(watchers, first))

    def _end_due(self, watcher: Watcher) -> None:
        if (first := self._due.pop(watcher, None)) is not None:
            first.readers -= 1

    # The subscription

    def _on_ended(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (bug := task.exception()) is not None:
            traceback.print_exception(bug)
            self.has_failed = True
            self._wake([*self._waiting])

    async def _run(self) -> None:
        start, end, previous = self.scope
        while True:
            try:
                query = Watch(start, end, *self._position, previous)
                async with aclosing(self._backend.subscribe(query)) as answers:
                    async for answer in answers:
                        self._take(answer)
                        await asyncio.sleep(0)  # the watches read it before the next one comes
            except RpcError as error:
                if error.code not in {Code.UNAVAILABLE, Code.RESOURCE_EXHAUSTED}:
                    with suppress(RpcError):
                        self._restart(await self._backend.current_revision(Call(MemoryBudget(0))))
                await asyncio.sleep(RETRY_S)

    def _restart(self, revision: int) -> None:
        """Skip what cannot be read. Each watch then asks the history, and gets its own error."""
        self._wake([*self._waiting])
        self._position = self._oldest = max(self._position, (revision, 0))
        self._recent.clear()
        self._due.clear()
        self._recent_bytes = 0

    def _take(self, changes: ChangesResult) -> None:
        position = changes.through, changes.extra
        if position <= self._position:
            return
        answer = _Answer(changes) if changes.events else None
        self._wake([*self._unfinished], answer)
        for key in {event.key: None for event in changes.events}:
            if watchers := self._waiting_for(key):
                self._wake(watchers, answer)
        if answer is not None:
            self._recent.append(answer)
            self._recent_bytes += answer.size_bytes
        self._position = position
        self._trim(least=0 if answer is None else 1)
        if self.burst_bytes:
            self._on_burst()

    def _waiting_for(self, key: bytes) -> list[Watcher]:
        return [
            watcher
            for length, of_length in self._by_prefix.items()
            for watcher in of_length.get(key[:length], ())
            if in_range(key, watcher.position.start, watcher.position.end)
        ]
