"""One turn to write: its key, how a long one keeps that key, and how it ends.

A turn borrows the leader's key (`zraft.node.server.turns`), and nearly always ends within
milliseconds. If it lasts, the background *takes the key over*: it puts the key with a lease of the
turn's own, and the name of this process. The turn then outlasts its leader, and any length of time.
"""

from __future__ import annotations

import os
import socket
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from zraft import clock
from zraft.client.recipes.keepalive import OUTAGES, RETRY_S, HeldLease
from zraft.errors import ControlError, ZraftError
from zraft.machine.kv.commands import Compare, Delete, Relation, Set, Target, Txn, encode_txn
from zraft.protocol import turns
from zraft.protocol.client import Consistency, Flag

if TYPE_CHECKING:
    from zraft.client.aio.requests import AsyncBaseClient
    from zraft.client.sync.requests import BaseClient

LEASE_S = 10
"""For so long a killed writer keeps a key of its own. A shorter lease would not outlast a pause."""
LONG_MS = 50
"""A turn is taken over after once or twice this time, so within the grace of a new leader."""
WATCH_MS = 1000  # for so long one job looks at all turns; a timer for each would cost too much


class Turn:
    """A turn, or the wait for it. The background shares it."""

    def __init__(self, prefix: bytes) -> None:
        self.prefix, self.id = prefix, os.urandom(8)
        self.writer = f"pid {os.getpid()} on {socket.gethostname()}".encode(errors="replace")
        self.key = b""
        self.key_revision = 0
        """The revision that had last modified the key when the turn began."""
        self.lease = 0
        """Not 0 once a put of the key with this lease may be on its way."""
        self.has_written = False
        self.is_over = False
        self._held: HeldLease | None = None

    def hold_lease(self, lease: int, sent_ms: int, client: BaseClient | AsyncBaseClient) -> None:
        """Renew a lease until the turn is over."""
        held = self._held = HeldLease(lease, 1000 * LEASE_S, sent_ms, client.make_event())
        self.lease = lease
        if self.is_over:  # only now: `ending` sets that, and then reads `lease`
            self.forget(client)
        else:
            client.run_in_background(held.renew)

    async def take_over(self, client: AsyncBaseClient) -> None:
        """Make the leader's key our own, unless the turn has ended."""
        kv = client.idempotent().kv
        while not self.is_over:
            try:
                if not self.lease:
                    sent_ms = clock.now_ms()
                    self.hold_lease((await kv.grant(LEASE_S, reserve=True)).lease, sent_ms, client)
                    continue
                put = Set(self.key, self.writer, self.lease)
                await kv.transact(Txn([self._is_unchanged()], [put]))
            except OUTAGES:
                await client.sleep(RETRY_S)
                continue
            except ZraftError:  # the leader leaves us its key for some seconds
                pass
            return

    def _is_unchanged(self) -> Compare:
        return Compare(Target.MOD_REVISION, Relation.EQUAL, self.key, self.key_revision)

    def passing_on(self) -> Set | Delete:
        """Return the operation with which a commit ends the turn."""
        return Delete(self.key) if self.lease else Set(self.key, None, None)

    def ending(self) -> tuple[bytes, Consistency, Flag]:
        """Return the request that ends the turn otherwise. It may arrive late, or twice."""
        self.is_over = True
        if not (self.lease or self.has_written):
            leave = turns.encode(turns.Leave(self.prefix, self.id))
            return leave, Consistency.LINEARIZABLE, Flag.TURN
        # A write may be on its way, so the key must go. But our commit may have passed it on.
        delete = [Delete(self.key)]
        is_ours = Compare(Target.LEASE, Relation.EQUAL, self.key, self.lease)
        txn = Txn([self._is_unchanged()], delete, [Txn([is_ours], delete)])
        return encode_txn(txn), Consistency.WRITE, Flag.NONE

    async def end(self, client: AsyncBaseClient) -> None:
        """Send that request in the background. If it fails, the key expires."""
        body, consistency, flags = self.ending()
        self.forget(client)
        with suppress(ZraftError):
            await client.call(body, consistency, flags=flags, idempotent=True)

    def forget(self, client: BaseClient | AsyncBaseClient) -> None:
        """Revoke the lease, if there is one. Only its end is certain to stop a late put."""
        self.is_over = True
        if (held := self._held) is not None:
            held.give_back()
            with suppress(ControlError):  # the client is closed, so the lease has to expire
                client.run_in_background(held.revoke)


class ShortTurns:
    """The turns of one process that have the leader's key. It takes over those that last."""

    def __init__(self) -> None:
        self._long_ms: dict[Turn, int] = {}
        self._watched_until_ms = 0

    def add(self, turn: Turn, client: BaseClient) -> None:
        """Look after a turn that was just granted."""
        long_ms = self._long_ms[turn] = clock.now_ms() + LONG_MS
        if long_ms > self._watched_until_ms:
            with suppress(ControlError):  # Python is exiting, and starts no thread any more
                client.run_in_background(partial(self._watch, long_ms + WATCH_MS))
            self._watched_until_ms = long_ms + WATCH_MS

    async def _watch(self, until_ms: int, client: AsyncBaseClient) -> None:
        now_ms = 0
        while now_ms < until_ms:
            await client.sleep(LONG_MS / 1000)
            now_ms = clock.now_ms()
            for turn, long_ms in self._long_ms.copy().items():
                if turn.is_over or long_ms <= now_ms:
                    del self._long_ms[turn]
                    if not turn.is_over:
                        client.run_in_background(turn.take_over)
