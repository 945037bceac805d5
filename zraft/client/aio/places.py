"""A place in a line, for the length of a `with` block: what locks, parties and barriers share.

A client puts a key with a lease (`zraft.client.lines`), and waits for its turn. Each recipe only
says when that is. It does not matter whether the put is applied once or twice, or answered at all:
the key has a name of its own, and it ends with its lease.
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator
from types import TracebackType
from typing import ClassVar, Self

from zraft import clock
from zraft.client.aio.leases import AsyncLease
from zraft.client.aio.prefixes import deadline_ms, read_all, wait_for_change
from zraft.client.aio.requests import AsyncRequests
from zraft.client.lines import Place, in_order, line_prefix, this_process
from zraft.errors import ControlError, InvalidCommand, TimedOut, ZraftError


class AsyncInLine(ABC):
    """One client's place in a line. See the module."""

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
    ) -> None:
        """Describe the place; nothing is sent yet.

        Args:
            name: any text.
            ttl: how long the place outlives a holder that is gone, in seconds. The holder has that
                long to renew it, too: take several times as long as an election and any pause.
            timeout: how long to wait for your turn, in seconds; None: for as long as it takes;
                0: do not wait.
            owner: what others are told about you; None: process and host.
        """
        self.name = name
        self.owner = this_process() if owner is None else owner
        self.ttl = ttl
        self.token = 0
        """Larger than that of everybody who got in line before you."""
        self.key = b""
        """The key that exists for as long as you hold your place."""
        self._client = client
        self._prefix = line_prefix(self.kind, name)
        self._timeout = timeout
        self._lease: AsyncLease | None = None

    @property
    def lost(self) -> asyncio.Event:
        """Set when your place is lost, because it could not be renewed."""
        return self._held().lost

    @property
    def left(self) -> float:
        """For how many seconds you can count on your place, if it is not renewed again."""
        return self._held().left

    async def __aenter__(self) -> Self:
        if self._lease is not None:
            raise ControlError(
                f'this {self.kind} "{self.name}" is held already, or waited for',
                why="it is not reentrant, and each holder needs an object of its own",
                try_=f'client.{self.kind}("{self.name}")',
            )
        self.token, until_ms = 0, deadline_ms(self._timeout)
        try:
            while not await self._wait_in_line(until_ms):
                pass  # the lease ended while we waited: this machine slept
        finally:
            if not self.token:
                await self._leave()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        try:
            if error is None:
                await self._finish()
        finally:
            await self._leave()

    @abstractmethod
    async def _blocked_by(self, line: list[Place], position: int) -> bytes | None:
        """Return None if it is our turn; otherwise the prefix of the keys that must change."""

    @abstractmethod
    async def _finish(self) -> None:
        """Do what is left to do when the block ends without an error."""

    def _gave_up(self, line: list[Place]) -> ZraftError:
        """Return the error for a wait whose time is up."""
        return TimedOut(
            f'waited for the {self.kind} "{self.name}" for {self._timeout:g} s',
            why=f"present: {', '.join(place.owner for place in line)}",
            try_="wait longer, or check the other clients",
        )

    def _held(self) -> AsyncLease:
        if self._lease is None:
            what = f'the {self.kind} "{self.name}" is not held'
            raise ControlError(what, try_=f"with client.{self.kind}(…):")
        return self._lease

    async def _leave(self) -> None:
        lease, self._lease = self._lease, None
        if lease is not None:
            await lease.end()

    async def _wait_in_line(self, until_ms: int) -> bool:
        """Get in line, and wait for our turn; return False if we fell out of the line."""
        await self._leave()
        self._lease = lease = AsyncLease(self._client, self.ttl)
        await lease.begin()
        self.key = b"%s%016x%s" % (self._prefix, lease.id, self.key_suffix)
        try:
            await self._client.idempotent().kv.put(self.key, self.owner, lease=lease.id)
        except InvalidCommand:
            if lease.left:
                raise
            return False
        while True:
            revision, line = await self._line()
            position = next((n for n, one in enumerate(line) if one.key == self.key), None)
            if position is None or not lease.left:
                return False
            blocker = await self._blocked_by(line, position)
            if blocker is None:
                self.token = line[position].token
                return True
            if clock.now_ms() >= until_ms:
                raise self._gave_up(line)
            await wait_for_change(self._client.kv, blocker, after=revision, until_ms=until_ms)

    async def _line(self) -> tuple[int, list[Place]]:
        """Return a current revision, and who was in line then."""
        revision, items = await read_all(self._client.kv, self._prefix)
        return revision, in_order(item for item in items if item.lease)

    async def _lines(self, timeout: float | None = None) -> AsyncIterator[list[Place]]:
        """Yield who is in line: now, and after each change until the time is up."""
        until_ms = deadline_ms(timeout)
        while True:
            revision, line = await self._line()
            yield line
            if clock.now_ms() >= until_ms:
                raise self._gave_up(line)
            await wait_for_change(self._client.kv, self._prefix, after=revision, until_ms=until_ms)
