"""A place in a line, for the length of a `with` block: what locks, parties and barriers share.

A client puts a key with a lease (`zraft.client.wait_queue`), and waits for its turn. Each recipe
only says when that is. It does not matter whether the put is applied once or twice, or answered at
all: the key has a name of its own, and it ends with its lease.
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable
from functools import partial
from types import TracebackType
from typing import ClassVar, Self

from zraft.client.aio.leases import WHY_LOST, AsyncKeyLease
from zraft.client.aio.prefixes import AsyncWait, Blocked, read_all
from zraft.client.aio.requests import AsyncRequests
from zraft.client.transactions import NO_TOKEN
from zraft.client.wait_queue import Place, encoded, in_order, line_prefix, this_process
from zraft.errors import ControlError, InvalidCommand, LockLost, NotHeld, TimedOut, ZraftError
from zraft.inputs.text import printable


class AsyncInLine(ABC):
    """One client's place in a wait queue. It is held from its turn to the end of its block."""

    kind: ClassVar[str]
    key_suffix: ClassVar[bytes] = b""

    def __init__(
        self,
        client: AsyncRequests,
        name: str,
        *,
        ttl: float,
        timeout: float | None,
        owner: str | None,
        keep_waiting: bool = False,
    ) -> None:
        """Describe the place; nothing is sent yet.

        Args:
            name: any text.
            ttl: how long the place outlives a holder that is gone, in seconds. The holder has that
                long to renew it, too: take several times as long as an election and any pause.
            timeout: how long to wait for your turn, in seconds; None: for as long as it takes;
                0: do not wait.
            owner: what others are told about you; None: process and host.
            keep_waiting: wait through outages instead of raising Unavailable, until `timeout`.
        """
        self.name = name
        self.owner = this_process() if owner is None else owner
        self.ttl = ttl
        self.token = NO_TOKEN
        """Larger than that of everybody who got in line before you; 0 until it is your turn."""
        self.key = b""
        """The key that exists for as long as you hold your place."""
        self.on_wait: Callable[[ZraftError], object] | None = None
        """Called when the reason for waiting changes, with the error that giving up would raise."""
        self._client = client
        self._prefix = line_prefix(self.kind, name)
        self._title = f'the {self.kind} "{printable(name)}"'
        self._timeout = timeout
        self._keep_waiting = keep_waiting
        self._is_entered = False
        self._lease: AsyncKeyLease | None = None  # also that of a waiter
        self._lost = client.make_event()

    @property
    def lost(self) -> asyncio.Event:
        """Set when you lose your place after your turn came; it stays set until the next turn."""
        _ = self.left  # after a pause, the background may not have run yet
        return self._lost

    @property
    def left(self) -> float:
        """For how many seconds you can count on your place, if it is not renewed again.

        It is 0 before your turn, and after the block.
        """
        lease = self._lease
        return lease.left if lease is not None and self.token else 0.0

    @property
    def lease(self) -> AsyncKeyLease:
        """The lease of your place: keys that you put with its `id` end with it. Holders only."""
        if self._lease is None or not self.token:
            raise self._not_held()
        return self._lease

    def check(self) -> None:
        """Raise LockLost unless you hold your place now."""
        if not self.lease.left:
            raise self._lost_error()

    async def __aenter__(self) -> Self:
        await self._enter(keep_waiting=self._keep_waiting)
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        try:
            if error is None and not self._is_inherited():
                await self._finish()
        finally:
            await self._exit()

    @abstractmethod
    async def _blocked_by(self, line: list[Place], position: int, wait: AsyncWait) -> bytes | None:
        """Return None if it is our turn; otherwise the prefix of the keys that must change."""

    async def _finish(self) -> None:
        """Do what is left to do when the block ends without an error."""
        self.check()

    def _not_held(self) -> NotHeld:
        if self._is_entered:
            return NotHeld(f"{self._title} is not held", why="this client is still waiting for it")
        return NotHeld(f"{self._title} is not held", try_=f"with client.{self.kind}(…):")

    def _lost_error(self) -> LockLost:
        return LockLost(
            f"your place in {self._title} is lost",
            why=WHY_LOST,
            try_="enter again, perhaps with a longer ttl",
        )

    def _gave_up(self, line: list[Place]) -> ZraftError:
        """Return the error for a wait whose time is up."""
        waited = "" if self._timeout is None else f" for {self._timeout:g} s"
        return TimedOut(
            f"waited for {self._title}{waited}",
            why=f"present: {printable(', '.join(place.owner for place in line))}",
            try_="wait longer, or check the other clients",
        )

    def _is_inherited(self) -> bool:
        return self._lease is not None and self._lease.is_inherited

    def _wait(self, timeout: float | None, *, keep_waiting: bool) -> AsyncWait:
        return AsyncWait(self._client, timeout, keep_waiting=keep_waiting, on_wait=self.on_wait)

    async def _enter(self, *, keep_waiting: bool) -> None:
        if self._is_entered:
            raise ControlError(
                f"{self._title} is held already, or waited for, with this object",
                why="it is not reentrant, and each holder needs an object of its own",
                try_=f"client.{self.kind}({self.name!r})",
            )
        wait = self._wait(self._timeout, keep_waiting=keep_waiting)
        self.token, self._is_entered, is_held = NO_TOKEN, True, False
        try:
            is_held = await wait.repeat(partial(self._take_turn, wait))
        finally:
            if not is_held:
                await self._exit(is_cut_off=wait.is_cut_off)

    async def _exit(self, *, is_cut_off: bool = False) -> None:
        self._is_entered = False
        await self._leave(is_cut_off=is_cut_off)

    async def _leave(self, *, is_cut_off: bool = False) -> None:
        lease, self._lease = self._lease, None
        if lease is not None:
            await lease.abandon(is_cut_off=is_cut_off)

    async def _take_turn(self, wait: AsyncWait) -> bool | Blocked:
        """Get in line unless we are, and become a holder if it is our turn."""
        if self._lease is None or not self._lease.left:
            await self._enqueue(wait)
        lease = self._lease
        assert lease is not None
        revision, line = await self._line(wait.request_timeout())
        position = next((n for n, one in enumerate(line) if one.key == self.key), None)
        if position is not None and (blocker := await self._blocked_by(line, position, wait)):
            return Blocked(self._gave_up(line), blocker, revision, lease.lost)
        if position is None or not lease.left:
            await self._leave()
            return Blocked(self._expired([one for one in line if one.key != self.key]))
        token, lost = line[position].token, self._lost
        if lost.is_set():  # by an earlier turn, whose workers must still find it set
            lost = self._client.make_event()
        lease.guard(self.key, token, revision, lost)
        self._lost, self.token = lost, token
        return True

    async def _enqueue(self, wait: AsyncWait) -> None:
        """Put a key with a new lease. If that lease has ended already, the key is just missing."""
        value = encoded(self.owner, "an owner")
        await self._leave(is_cut_off=wait.is_cut_off)
        self._lease = lease = AsyncKeyLease(self._client, self.ttl)
        await lease.grant(timeout=wait.request_timeout())
        self.key = b"%s%016x%s" % (self._prefix, lease.id, self.key_suffix)
        kv = self._client.idempotent().kv
        try:
            await kv.put(self.key, value, lease=lease.id, timeout=wait.request_timeout())
        except InvalidCommand:
            if not await lease.is_over(timeout=wait.request_timeout()):
                raise

    def _expired(self, others: list[Place]) -> ZraftError:
        """Return the error for a wait whose own lease keeps expiring."""
        error = self._gave_up(others)  # the class that the recipe documents for its timeout
        if not others:
            error.what = f"no place in line for {self._title} could be kept"
            error.args = (error.what,)
        error.why = f"a ttl of {self.ttl:g} s expires before the cluster has answered"
        error.try_ = ("take a ttl of several seconds",)
        return error

    async def _line(self, timeout: float | None = None) -> tuple[int, list[Place]]:
        """Return a current revision, and who was in line then."""
        revision, items = await read_all(self._client.kv, self._prefix, timeout=timeout)
        return revision, in_order(item for item in items if item.lease)

    async def _line_when(
        self,
        holds: Callable[[list[Place]], bool],
        wait: AsyncWait,
    ) -> list[Place]:
        """Wait until a condition holds for the line, and return the line."""

        async def attempt() -> list[Place] | Blocked:
            revision, line = await self._line(wait.request_timeout())
            return line if holds(line) else Blocked(self._gave_up(line), self._prefix, revision)

        return await wait.repeat(attempt)

    async def _lines(self) -> AsyncIterator[list[Place]]:
        """Yield who is in line: now, and after each change."""
        wait = self._wait(None, keep_waiting=self._keep_waiting)
        told: list[Place] | None = None

        def is_new(line: list[Place]) -> bool:
            return line != told

        while True:
            told = await self._line_when(is_new, wait)
            yield told
