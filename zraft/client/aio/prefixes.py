"""The wait loop of the recipes: read the keys with a prefix, watch for a change, and read again.

Each recipe supplies one attempt, which returns a result or says what blocks it. `AsyncWait` repeats
the attempt, and is the only place that decides about deadlines and outages.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import NamedTuple

from zraft import clock
from zraft.client.aio.kv import AsyncKvClient, first_page
from zraft.client.aio.requests import AsyncBaseClient
from zraft.client.recipes.keepalive import OUTAGES, RETRY_S, Event
from zraft.client.recipes.wait_queue import Departures
from zraft.client.values.arguments import MAX_TIMEOUT_S, to_timeout_ms
from zraft.client.values.key_ranges import Keys
from zraft.errors import Compacted, PermissionDenied, ZraftError
from zraft.machine.kv.results import KeyValue

MIN_WAIT_MS = 1_500  # least time for a wait's requests: enough to fail over from a silent node
MIN_REQUEST_MS = 500  # for a request near the deadline, or after it


async def read_all(
    kv: AsyncKvClient, prefix: Keys, *, timeout: float | None = None
) -> tuple[int, list[KeyValue]]:
    """Return a current revision, and the keys with a prefix as they were at that revision."""
    while True:
        page = await first_page(kv.pages(prefix, timeout=timeout))
        if not page.more:
            return page.revision, page.items
        with suppress(Compacted):  # between two pages: begin again with a newer revision
            return page.revision, await kv.scan(prefix, revision=page.revision, timeout=timeout)


class Blocked(NamedTuple):
    """An attempt that may succeed once a key with `prefix` has changed after `revision`.

    Without a prefix, the attempt's own lease expired. `error` is raised on timeout.
    """

    error: ZraftError
    prefix: Keys | None = None
    revision: int = 0
    lost: Event | None = None
    """Once this is set, retry without waiting for a change: the waiter's lease is lost."""
    retry_s: float | None = None
    """Retry after so many seconds even without a change, and at the deadline if that is sooner."""
    departures: Departures | None = None
    """The only changes that count; None: any."""


class AsyncWait:
    """A wait for other clients, with its deadline and its handling of outages."""

    def __init__(
        self,
        client: AsyncBaseClient,
        timeout: float | None,
        *,
        keep_waiting: bool,
        on_wait: Callable[[ZraftError], object] | None = None,
    ) -> None:
        """Start the clock. `on_wait` is called whenever the reason for waiting changes."""
        self.is_cut_off = False
        """Whether the last request failed because of an outage."""
        self._client = client
        self._keep_waiting = keep_waiting
        self._on_wait = on_wait
        self._reported: object = None
        self._replied_ms = now_ms = clock.now_ms()
        self._until_ms = now_ms + to_timeout_ms(MAX_TIMEOUT_S if timeout is None else timeout)
        # Zero means "do not wait for others": its one attempt is a call like any other.
        self._limit_ms = None if timeout == 0 else max(self._until_ms, now_ms + MIN_WAIT_MS)

    def left(self) -> float:
        """Return the seconds until the wait times out."""
        return self._left_ms() / 1000

    def is_overdue(self) -> bool:
        """Return whether even the time for the requests of a last attempt is over."""
        if self._limit_ms is None:
            return clock.now_ms() - self._until_ms >= 1000 * self._client.timeout
        return clock.now_ms() >= self._limit_ms

    def request_timeout(self) -> float:
        """Return the timeout for the next request."""
        if self._limit_ms is None:
            return self._client.timeout
        left_ms = self._limit_ms - clock.now_ms()
        return min(self._client.timeout, max(left_ms, MIN_REQUEST_MS) / 1000)

    async def repeat[Result](self, attempt: Callable[[], Awaitable[Result | Blocked]]) -> Result:
        """Repeat an attempt until it has a result.

        Raises:
            ZraftError: the time is up; the error of the last attempt.
            Unavailable, OutcomeUnknown, Busy: an outage, unless `keep_waiting` is set.
        """
        blocked: Blocked | None = None
        while True:
            try:
                found = await attempt()
                self.is_cut_off, self._replied_ms = False, clock.now_ms()
                if not isinstance(found, Blocked):
                    return found
                has_expired_before = blocked is not None and blocked.prefix is None
                blocked = found
                if found.prefix is None and not has_expired_before:
                    continue  # a pause or an election can cost one lease, so retry once
                if self._left_ms() == 0:
                    if found.retry_s is None:
                        raise found.error
                    continue
                self._report(found.error.what, found.error)
                if found.prefix is None:
                    await self._back_off()
                else:
                    await self._wait_until_retry(found.prefix, found)
            except OUTAGES as outage:
                self.is_cut_off = True
                if self._left_ms() == 0 and blocked is not None and self._is_recent():
                    raise blocked.error from outage  # the deadline merely fell into a fail-over
                if self._left_ms() == 0 or not self._keep_waiting:
                    raise
                self._report(OUTAGES, outage)
                await self._back_off()

    def _left_ms(self) -> int:
        return max(0, self._until_ms - clock.now_ms())

    def _is_recent(self) -> bool:
        """Return whether the last reply is more recent than the client's request timeout."""
        return clock.now_ms() - self._replied_ms < 1000 * self._client.timeout

    def _report(self, reason: object, error: ZraftError) -> None:
        if self._on_wait is not None and reason != self._reported:
            self._reported = reason
            self._on_wait(error)

    async def _back_off(self) -> None:
        await self._client.sleep(min(RETRY_S, self._left_ms() / 1000))

    async def _wait_until_retry(self, keys: Keys, blocked: Blocked) -> None:
        """Wait for a change. A wait that also ends by itself needs no right to watch the keys."""
        try:
            await self._wait_for_change(keys, blocked)
        except PermissionDenied:
            if blocked.retry_s is None:
                raise
            await self._client.sleep(min(self.left(), blocked.retry_s))

    async def _wait_for_change(self, keys: Keys, blocked: Blocked) -> None:
        """Wait until the keys may have changed enough for another attempt, or the time is up."""
        kv, lost, departures = self._client.kv, blocked.lost, blocked.departures
        left_s = min(self.left(), blocked.retry_s or MAX_TIMEOUT_S)
        first = blocked.revision + 1
        changed: set[bytes] = set()
        with suppress(Compacted):  # the next attempt reads the keys anyway
            async for changes in kv.changes(keys, from_revision=first, within=left_s):
                self._replied_ms = clock.now_ms()
                changed.update(event.key for event in changes.events)
                is_enough = bool(changed) if departures is None else departures.are_among(changed)
                if is_enough or (lost is not None and lost.is_set()):
                    return
