"""`client.cache`: a local mapping of the keys with a prefix, kept up to date by a watch.

A background job reads the keys once, then watches them. It never mutates a copy that readers may
hold, but replaces it. So readers in any thread need no lock, and never see half a transaction.
"""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import ItemsView, Iterable, Iterator, Mapping, ValuesView
from contextlib import contextmanager, suppress
from types import MappingProxyType
from typing import TYPE_CHECKING, NamedTuple, Self

from zraft import clock
from zraft.client.aio.prefixes import read_all
from zraft.client.engine.nodes import WATCH_MS
from zraft.client.net import alarms
from zraft.client.net.forks import is_uwsgi_master
from zraft.client.net.redirection import Redirection, enrol, replaced
from zraft.client.net.threads import NO_PROCESS, Process
from zraft.client.values.freshness import note_answer
from zraft.client.values.key_ranges import KeyRange
from zraft.errors import Busy, Compacted, ControlError, RequestError, Unavailable
from zraft.machine.kv.results import ChangesResult, KeyValue
lazy from zraft.client.sync.background import Background
lazy from zraft.client.sync.client import Client
lazy from zraft.client.sync.prefixes import read_all as read_blocking

if TYPE_CHECKING:
    from zraft.client.aio.kv import AsyncKvClient
    from zraft.client.aio.requests import AsyncBaseClient
    from zraft.client.recipes.keepalive import Job
    from zraft.client.sync.requests import BaseClient

    AnyClient = AsyncBaseClient | BaseClient

RETRY_S = 0.25  # some errors are returned immediately, such as that for a revoked access key
LATE_MS = WATCH_MS + 1000  # after a longer silence, a reply may have waited in a buffer


class _Copy(NamedTuple):
    values: dict[str, bytes]
    revision: int
    replied_ms: int


class Cache(Mapping[str, bytes]):
    """A read-only mapping of the keys with a prefix; its keys are what follows the prefix.

        config = client.cache("config/")
        config["db/url"]

    The cache of a `KeyRange` has the whole keys: `client.cache(KeyRange("motd"))["motd"]`.

    Reads send no requests. The mapping always shows the store as of `revision`, which never
    decreases. It lags behind the store, usually by milliseconds, so your own write may not be
    visible yet.

    If this process is paused or cut off, the mapping keeps its content, `age` grows, and it catches
    up afterwards automatically. Clock jumps have no effect. Since the content may be outdated, do
    not base a write on it unless a transaction checks the value again.

    The cache keeps its client alive. In a fork, or after the client's event loop has ended, the
    first read catches up with the store, and from then on a thread follows it.

    Each batch of changes copies the table: this is for thousands of keys, not for millions.
    """

    _job: Job | None

    def __init__(
        self,
        prefix: bytes | KeyRange,
        revision: int,
        items: Iterable[KeyValue],
        client: AnyClient,
        *,
        asked_ms: int | None = None,
    ) -> None:
        """Watch the store from the keys at a revision, which were requested at `asked_ms`."""
        asked_ms = clock.now_ms() if asked_ms is None else asked_ms
        self._prepare(prefix, client)
        self._follower = _Follower(self, prefix, _copy_of(prefix, asked_ms, revision, items))
        self._job = self._start(self._follower)

    def _start(self, follower: _Follower) -> Job | None:
        if is_uwsgi_master():
            follower.end()  # until a worker reads
            return None
        return self._client.run_in_background(follower.run)

    def _prepare(self, prefix: bytes | KeyRange, client: AnyClient) -> None:
        self._prefix = prefix
        self._client = client
        self._closed = False
        self._job = None
        self._follower = self._unread = _Follower(self, prefix, _Copy({}, 0, 0))
        self._unread.end()
        if client._is_redirectable:
            enrol(self)

    @contextmanager
    def _redirected(self, redirection: Redirection) -> Iterator[None]:
        """Load the keys of a test's cluster at the next read."""
        with replaced(self, _follower=self._unread, _job=None, _closed=self._closed):
            try:
                yield
            finally:
                self.close()

    @property
    def revision(self) -> int:
        """The revision of the store that the mapping shows."""
        return self._copy().revision

    @property
    def age(self) -> float:
        """Seconds since a node last replied: at most about two while the cluster is reachable.

        A reply that ends a silence of over three seconds does not reset it, because it may have
        waited in a buffer while this process was paused. The next one does.
        """
        replied_ms = self._copy().replied_ms
        return (clock.now_ms() - replied_ms) / 1000

    @property
    def closed(self) -> bool:
        """Whether the cache or its client was closed. A closed cache keeps its last content."""
        return self._closed or (self._client._closed and not self._client._has_closed_unused)

    def snapshot(self) -> Mapping[str, bytes]:
        """Return an immutable mapping, to read several keys at one revision."""
        return MappingProxyType(self._copy().values)

    def close(self) -> None:
        """Stop following the store. Closing the client does that, too."""
        self._closed = True
        job, self._job = self._job, None
        if job is not None and self._follower.is_running():
            job.cancel()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __getitem__(self, key: str) -> bytes:
        return self._copy().values[key]

    def __iter__(self) -> Iterator[str]:
        return iter(self._copy().values)

    def __len__(self) -> int:
        return len(self._copy().values)

    def __repr__(self) -> str:
        copy = self._follower.copy
        return f"<zraft cache at revision {copy.revision}: {copy.values!r}>"

    def items(self) -> ItemsView[str, bytes]:
        """Return the keys and values of one revision."""
        return self._copy().values.items()

    def values(self) -> ValuesView[bytes]:
        """Return the values of one revision."""
        return self._copy().values.values()

    def _copy(self) -> _Copy:
        if not self._follower.is_running() and not self.closed:
            self._resume()
        copy = self._follower.copy
        note_answer()  # the background has got this one
        return copy

    def _resume(self) -> None:
        """Catch up, and follow in a new thread: this is a fork, or the event loop has ended."""
        copy, found, timeout = self._follower.copy, self._client._found, self._client.timeout
        may_follow = not is_uwsgi_master()
        if not may_follow and clock.now_ms() - copy.replied_ms < WATCH_MS:
            return
        with Client(found=found, timeout=timeout) as client, suppress(Unavailable, Busy):
            copy = _copy_of(self._prefix, clock.now_ms(), *read_blocking(client.kv, self._prefix))
        with Process.lock:
            if not may_follow:
                self._follower.copy = copy
            elif not self._follower.is_running():  # or another thread was faster
                follower = _Follower(self, self._prefix, copy)
                self._job = Background(found, timeout).start(follower.run)
                self._follower = follower


class LazyCache(Cache):
    """The cache of a lazy `Client`: its first read loads it, so a module can make it at import.

    Until then it has no content, not even an empty one, and a read raises what the request raises.
    """

    _client: BaseClient

    def __init__(self, prefix: bytes | KeyRange, client: BaseClient) -> None:
        self._prepare(prefix, client)

    @property
    def _is_loaded(self) -> bool:
        return self._follower is not self._unread

    def __repr__(self) -> str:
        return super().__repr__() if self._is_loaded else "<zraft cache, not read yet>"

    def _copy(self) -> _Copy:
        if self._follower is self._unread:
            self._load()
        return super()._copy()

    def _load(self) -> None:
        if self.closed:
            raise ControlError("this cache was closed before its first read", try_="make a new one")
        copy = _copy_of(self._prefix, clock.now_ms(), *read_blocking(self._client.kv, self._prefix))
        follower = _Follower(self, self._prefix, copy)
        job = self._start(follower)  # it takes the client's own lock
        with Process.lock:
            if not self._is_loaded:
                self._follower, self._job = follower, job
                return
        if job is not None:
            job.cancel()  # another thread was faster


class _Follower:
    """The background work of a cache. It ends when the cache is closed or no longer referenced."""

    def __init__(self, cache: Cache, prefix: bytes | KeyRange, copy: _Copy) -> None:
        self.copy = copy
        self._process = Process.current  # none once the work has ended
        self._loop: asyncio.AbstractEventLoop | None = None
        self._cache = weakref.ref(cache)
        self._prefix = prefix

    def is_running(self) -> bool:
        """Return whether the copy is kept up to date in this process."""
        return self._process.is_current[0] == 1 and not (self._loop and self._loop.is_closed())

    async def run(self, client: AsyncBaseClient) -> None:
        self._loop = asyncio.get_running_loop()
        try:
            while self._is_needed():
                with suppress(RequestError):  # the program sees the outage in `age`
                    await self._watch(client.kv)
                await alarms.sleep(RETRY_S)
        finally:
            self.end()

    def end(self) -> None:
        """Note that the copy is not kept up to date."""
        self._process = NO_PROCESS

    def _is_needed(self) -> bool:
        cache = self._cache()
        return cache is not None and not cache.closed

    async def _watch(self, kv: AsyncKvClient) -> None:
        heard_ms = clock.now_ms()
        try:
            async for changes in kv.changes(self._prefix, from_revision=self.copy.revision + 1):
                if not self._is_needed():
                    return
                now_ms = clock.now_ms()
                if now_ms - heard_ms > LATE_MS:
                    self.copy = self._changed(changes, heard_ms)
                    return  # the replies behind it may be as old, unlike those to a new watch
                self.copy = self._changed(changes, now_ms)
                heard_ms = now_ms
        except Compacted:
            self.copy = _copy_of(self._prefix, clock.now_ms(), *await read_all(kv, self._prefix))

    def _changed(self, changes: ChangesResult, replied_ms: int) -> _Copy:
        values = dict(self.copy.values) if changes.events else self.copy.values
        for event in changes.events:
            if event.type == "put":
                values[_name(self._prefix, event.key)] = event.value
            else:
                values.pop(_name(self._prefix, event.key), None)
        return _Copy(values, max(self.copy.revision, changes.through), replied_ms)


def _copy_of(
    prefix: bytes | KeyRange, asked_ms: int, revision: int, items: Iterable[KeyValue]
) -> _Copy:
    values = {_name(prefix, item.key): item.value for item in items}
    return _Copy(values, revision, asked_ms)


def _name(prefix: bytes | KeyRange, key: bytes) -> str:
    name = key if isinstance(prefix, KeyRange) else key.removeprefix(prefix)
    return name.decode(errors="surrogateescape")
