"""Lease keep-alive, and the holder's conservative estimate of when its lease expires.

The store expires a lease `ttl` after it applied the last renewal. The holder cannot observe that
moment, but it knows when it *sent* the last acknowledged renewal, which was earlier. So it counts
from there:

    sent ──▶ applied ──▶ acknowledged
     └── ttl ─────────────────┼──▶ the holder stops relying on it
               └── ttl ───────┼────────▶ the store may expire it

Both sides measure durations, not the time of day, on clocks that keep running while a machine is
suspended. So the clocks need not be synchronized; they only have to run at the same rate.

An operator can also revoke a lease early, or delete the key of a lock. To detect that, the holder
watches its key, or polls its lease.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Protocol

from zraft import clock
from zraft.client.engine.timers import NEVER_MS
from zraft.client.net import alarms
from zraft.client.net.sockets import Process
from zraft.errors import (
    Busy,
    Compacted,
    OutcomeUnknown,
    RequestError,
    SessionExpired,
    Unavailable,
)

if TYPE_CHECKING:
    from zraft.client.aio.requests import AsyncBaseClient

OUTAGES = (Unavailable, OutcomeUnknown, Busy, SessionExpired)
"""The errors that indicate a temporary outage of the cluster."""
RETRY_S = 0.25  # backoff after such an error, since some are returned immediately
POLL_S = 1.0  # how often a lease without a watched key is checked for revocation
WATCH_AFTER_S = 0.02  # a lock that is held only for a moment needs no watch
MOVABLE_S = 0.05  # for how long a `MovingWatch` accepts another key

type Work = Callable[[AsyncBaseClient], Coroutine[Any, Any, None]]
"""A background coroutine that runs between a client's calls, for both kinds of client."""


class Job(Protocol):
    """A handle of running background work."""

    def cancel(self) -> object:
        """Request cancellation. This may be called at any time, and does not wait."""


class Event(Protocol):
    """What `asyncio.Event` and `threading.Event` have in common."""

    def set(self) -> None:
        """Set the event and wake all waiters."""

    def is_set(self) -> bool:
        """Return whether the event is set."""


class HeldLease:
    """The holder's view of a lease. `lost` is set if it expires or is revoked before its release.

    The coroutines run in the background, for the blocking client in another thread. They share only
    plain attributes and events with the holder.
    """

    def __init__(self, lease: int, ttl_ms: int, sent_ms: int, lost: Event) -> None:
        """`sent_ms`: when the lease was requested, or earlier."""
        self._lease = lease
        self._ttl_ms = ttl_ms
        self._ends_ms = sent_ms + ttl_ms
        self._events = [lost]
        self._process = Process.current
        self._is_released = False
        self._is_lost = False
        self._is_stopping = False
        self._gives_up_ms = NEVER_MS

    @property
    def is_inherited(self) -> bool:
        """Whether this process is a fork of the holder."""
        return not self._process.is_current[0]

    def left_ms(self) -> int:
        """Return how long the holder can rely on the lease. Once this is 0, it stays so."""
        kept_ms = self._kept_ms()
        return 0 if self._is_stopping else kept_ms

    def _kept_ms(self) -> int:
        """Return the time in which to renew the lease; 0 if it is not to be renewed."""
        now_ms = clock.now_ms()
        left_ms = self._ends_ms - now_ms
        is_told = any(event.is_set() for event in self._events) and not self._is_stopping
        if left_ms <= 0 or is_told or now_ms >= self._gives_up_ms or self.is_inherited:
            self.end()
        return 0 if self._is_released or self._is_lost else left_ms

    def ask_to_stop(self) -> None:
        """Tell the holder what a loss would, but keep the lease for the step that it is in."""
        self._is_stopping = True  # first: `_kept_ms` reads the events, then this
        self._set_events()

    def give_up_after(self, seconds: float) -> None:
        """Send no renewal after this time."""
        if (at_ms := clock.now_ms() + 1000 * seconds) < self._gives_up_ms:
            self._gives_up_ms = round(at_ms)

    def note_renewal(self, sent_ms: int) -> None:
        """Count the ttl from the time at which an acknowledged renewal was sent."""
        self._ends_ms = max(self._ends_ms, sent_ms + self._ttl_ms)

    def also_set(self, lost: Event) -> None:
        """Set this event, too, when the lease is lost."""
        self._events.append(lost)
        if self._is_lost:
            lost.set()

    def set_only(self, lost: Event) -> None:
        """Set this event instead of the earlier ones, whose holder has passed the lease on."""
        self._events = []
        self.also_set(lost)

    def give_back(self) -> None:
        """Mark the lease as released. If it has already expired unnoticed, it counts as lost."""
        self.left_ms()
        self._is_released = True

    def end(self) -> None:
        """Mark the lease as lost and set its events, unless it was released before."""
        if not self._is_released:
            self._is_lost = True
            self._set_events()

    def _set_events(self) -> None:
        for event in self._events:
            if not event.is_set():
                event.set()

    async def renew(self, client: AsyncBaseClient) -> None:
        """Renew the lease until it is released or lost."""
        kv = client.idempotent().kv
        try:
            with suppress(RequestError, TimeoutError):  # it could not be renewed in time
                while left_ms := self._kept_ms():
                    # A third of the ttl after the last one was sent, however long that one took.
                    await client.sleep(max(0, left_ms - 2 * self._ttl_ms / 3) / 1000)
                    sent_ms, left_s = clock.now_ms(), self._kept_ms() / 1000
                    if not left_s:
                        break
                    # A request's deadline is extended after a pause of this process; a lease's is
                    # not.
                    async with alarms.timeout(left_s):
                        if (await kv.renew(self._lease, timeout=left_s)).over:
                            break
                    self.note_renewal(sent_ms)
        finally:
            self.end()

    async def poll(self, client: AsyncBaseClient) -> None:
        """Poll for revocation of the lease, which a renewal would detect only much later."""
        while self.left_ms():
            await client.sleep(POLL_S)
            with suppress(RequestError):  # `renew` detects an outage that outlasts the lease
                if (await client.kv.lease(self._lease, limit=0)).facts is None:
                    self.end()

    async def watch(
        self,
        key: bytes,
        token: int,
        revision: int,
        client: AsyncBaseClient,
        is_wanted: Callable[[], bool] = lambda: True,
    ) -> None:
        """Mark the lease as lost when the key created at `token` is deleted or detached from it.

        `revision` is one at which the key still existed.
        """
        await client.sleep(WATCH_AFTER_S)
        while self.left_ms():
            try:
                with suppress(Compacted):
                    async for _ in client.kv.watch(key, from_revision=revision + 1):
                        break
                found = await client.kv.entry(key)
            except RequestError:  # `renew` detects an outage that outlasts the lease
                await client.sleep(RETRY_S)
                continue
            if not is_wanted():  # a cancellation from another thread may come too late
                return
            revision, item = found.revision, found.item
            if item is None or (item.create_revision, item.lease) != (token, self._lease):
                self.end()

    async def revoke(self, client: AsyncBaseClient) -> None:
        """Revoke the lease as soon as the cluster is back.

        Time without a leader does not count against a lease. So after an outage its keys would keep
        other clients waiting for up to another ttl.
        """
        while True:
            try:
                if not (await client.idempotent().kv.revoke(self._lease)).more:
                    return
            except OUTAGES:
                await client.sleep(RETRY_S)
            except RequestError:  # it has expired, or this client may no longer write
                return


class MovingWatch:
    """`HeldLease.watch` for a lease whose key changes with each job.

    Starting and cancelling background work costs about as much as a quick job. So a watch that has
    not begun yet moves on to the next key instead.
    """

    def __init__(self, hold: HeldLease, target: tuple[bytes, int, int] | None) -> None:
        """A target is a key, its token and a revision."""
        self._hold = hold
        self._target = target
        self._has_begun = False

    def move_to(self, target: tuple[bytes, int, int] | None) -> bool:
        """Give up the key; return False if it is too late to watch another one."""
        self._target = target  # first: `run` sets its flag, then reads this
        return not self._has_begun

    async def run(self, client: AsyncBaseClient) -> None:
        """Watch the key that is the target after a moment."""
        await client.sleep(MOVABLE_S)
        self._has_begun = True
        if (target := self._target) is not None:
            await self._hold.watch(*target, client, lambda: self._target is target)
