"""Stops a watch or another long call from getting data after its right was revoked (ADR 36).

Watches share subscriptions, which the node does not check. So each reply to a subscription says
which users and access keys the node had when it made the reply. If those are new, the reply is held
back until the gateway has read both tables, and every long call has been checked against them or
has ended. No call therefore gets a value that was written after the entry that took its right away.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager

from zraft.etcd.rpc.call import Call
from zraft.etcd.store.monitor import NodeMonitor


class LongCalls:
    """The calls that outlast their admission, and the tables against which each was checked."""

    def __init__(self, monitor: NodeMonitor, read_tables: Callable[[], Awaitable[None]]) -> None:
        """`read_tables` copies the node's users and access keys, or raises RpcError."""
        self.generation = 0
        """Counts the changes of the gateway's copies."""
        self.changed = asyncio.Event()
        """Set at the next change of a copy, and replaced then."""
        self._monitor = monitor
        self._read_tables = read_tables
        self._checked: dict[Call, int] = {}  # the generation that each call has passed
        self._calls_at: Counter[int] = Counter()  # how many calls have passed each generation last
        self._progress = asyncio.Event()
        self._enforcing = asyncio.Lock()
        self._enforced_digest = 0
        self._confirmed_revision = 0

    def on_change(self) -> None:
        """Have every call checked again, because a copy has changed."""
        self.generation += 1
        self.changed.set()
        self.changed = asyncio.Event()

    @contextmanager
    def following(self, call: Call) -> Iterator[None]:
        """Count a call for `enforce`. It must be unable to send when the block ends."""
        self._checked[call] = self.generation
        self._calls_at[self.generation] += 1
        call.confirm_rights = self.confirm
        try:
            yield
        finally:
            self._leave(self._checked.pop(call))

    def note_checked(self, call: Call, generation: int) -> None:
        """Record that a call has lost whatever the copies of a generation no longer permit."""
        self._calls_at[generation] += 1
        self._leave(self._checked[call])
        self._checked[call] = generation

    def _leave(self, generation: int) -> None:
        self._calls_at[generation] -= 1
        if not self._calls_at[generation]:
            del self._calls_at[generation]
            self._progress.set()

    async def enforce(self, digest: int) -> None:
        """Wait until every call obeys tables at least as new as those with a digest; RpcError."""
        async with self._enforcing:
            if digest == self._enforced_digest:
                return
            await self._read_tables()
            generation = self.generation
            while min(self._calls_at, default=generation) < generation:
                self._progress.clear()
                await self._progress.wait()
            self._enforced_digest = digest

    async def confirm(self, revision: int) -> None:
        """Do what `enforce` does, for data up to a revision that came without a digest."""
        if revision > self._confirmed_revision:
            status = await self._monitor.status()
            await self.enforce(status.rights_digest)
            self._confirmed_revision = max(self._confirmed_revision, status.revision or 0)
