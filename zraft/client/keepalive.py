"""How a lease is kept, and for how long its holder may count on it.

The store ends a lease `ttl` after it applied the last renewal. The holder cannot see that moment,
but it knows when it *sent* the last renewal that was acknowledged, and that was earlier. So it
counts from there:

    sent ──▶ applied ──▶ acknowledged
     └── ttl ─────────────────┼──▶ the holder stops counting on it
               └── ttl ───────┼────────▶ the store may give it to somebody else

Both sides measure a length of time, not the time of day, by clocks that go on while a machine
sleeps. So no clock has to be right; they only have to be equally fast.

An operator can also take a lease away early, by revoking it or by deleting the key of a lock. No
clock shows that, so the holder watches its key, or asks for its lease.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Protocol

from zraft import clock
from zraft.client.sockets import Process
from zraft.errors import (
    Busy,
    Compacted,
    OutcomeUnknown,
    RequestError,
    SessionExpired,
    Unavailable,
)

if TYPE_CHECKING:
    from zraft.client.aio.requests import AsyncRequests

OUTAGES = (Unavailable, OutcomeUnknown, Busy, SessionExpired)
"""The errors that end when the cluster is back."""
RETRY_S = 0.25  # after such an error: some come immediately
POLL_S = 1.0  # how often the holder of a lease without a key of its own asks whether it exists
WATCH_AFTER_S = 0.02  # a lock that is held only for a moment needs no watch

Work = Callable[["AsyncRequests"], Coroutine[Any, Any, None]]
"""What goes on between the calls of a client, blocking or not."""


class Job(Protocol):
    """Work that has begun."""

    def cancel(self) -> object:
        """End it soon. This may be called at any time, and does not wait."""


class Event(Protocol):
    """What `asyncio.Event` and `threading.Event` have in common."""

    def set(self) -> None:
        """Let everybody know."""

    def is_set(self) -> bool:
        """Return whether it has happened."""


class Hold:
    """A lease as its holder sees it. `lost` is set once it is over, unless it was given back.

    The coroutines run in the background, for the blocking client in another thread. They share only
    plain attributes and events with the holder.
    """

    def __init__(self, lease: int, ttl_ms: int, sent_ms: int, lost: Event) -> None:
        """`sent_ms`: when the lease was asked for, or earlier."""
        self._lease = lease
        self._ttl_ms = ttl_ms
        self._ends_ms = sent_ms + ttl_ms
        self._events = [lost]
        self._process = Process.current
        self._given_back = False
        self._is_lost = False

    @property
    def is_inherited(self) -> bool:
        """Whether this process is a fork of the holder."""
        return self._process is not Process.current

    def left_ms(self) -> int:
        """Return how long the holder can count on the lease. Once this is 0, it stays so."""
        left_ms = self._ends_ms - clock.now_ms()
        if left_ms <= 0 or self.is_inherited or any(event.is_set() for event in self._events):
            self.end()
        return 0 if self._given_back or self._is_lost else left_ms

    def also_set(self, lost: Event) -> None:
        """Set this event, too, when the lease is lost."""
        self._events.append(lost)
        if self._is_lost:
            lost.set()

    def give_back(self) -> None:
        """Stop counting on the lease. If it has just run out unnoticed, it counts as lost."""
        self.left_ms()
        self._given_back = True

    def end(self) -> None:
        """Let everybody know that the lease is over, unless it was given back before."""
        if not self._given_back:
            self._is_lost = True
            for event in self._events:
                if not event.is_set():
                    event.set()

    async def renew(self, client: AsyncRequests) -> None:
        """Renew the lease until it is given back or over."""
        kv = client.idempotent().kv
        try:
            with suppress(RequestError, TimeoutError):  # it could not be renewed in time
                while left_ms := self.left_ms():
                    await asyncio.sleep(left_ms / 3000)
                    sent_ms, left_s = clock.now_ms(), self.left_ms() / 1000
                    if not left_s:
                        break
                    # A request gets back the time that this process was paused. A lease does not.
                    async with asyncio.timeout(left_s):
                        if (await kv.renew(self._lease, timeout=left_s)).over:
                            break
                    self._ends_ms = sent_ms + self._ttl_ms
        finally:
            self.end()

    async def poll(self, client: AsyncRequests) -> None:
        """End the hold when the lease was revoked. A renewal would tell, but only much later."""
        while self.left_ms():
            await asyncio.sleep(POLL_S)
            with suppress(RequestError):  # renewals decide what an outage means
                if (await client.kv.lease(self._lease, limit=0)).facts is None:
                    self.end()

    async def watch(self, key: bytes, token: int, revision: int, client: AsyncRequests) -> None:
        """End the hold when the key that was created at `token` is deleted, or leaves the lease.

        `revision`: one at which the key was still there.
        """
        await asyncio.sleep(WATCH_AFTER_S)
        while self.left_ms():
            try:
                with suppress(Compacted):
                    async for _ in client.kv.watch(key, from_revision=revision + 1):
                        break
                found = await client.kv.entry(key)
            except RequestError:  # renewals decide what an outage means
                await asyncio.sleep(RETRY_S)
                continue
            revision, item = found.revision, found.item
            if item is None or (item.create_revision, item.lease) != (token, self._lease):
                self.end()

    async def revoke(self, client: AsyncRequests) -> None:
        """Revoke the lease as soon as the cluster is back.

        Time without a leader does not count for a lease. So after an outage its keys would keep
        other clients waiting for up to another ttl.
        """
        while True:
            try:
                if not (await client.idempotent().kv.revoke(self._lease)).more:
                    return
            except OUTAGES:
                await asyncio.sleep(RETRY_S)
            except RequestError:  # it has expired, or this client may no longer write
                return
