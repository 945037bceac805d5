"""A simulated client whose processes compete for one lock, using the protocol of `client.lock`.

A holder makes one write that checks its token. Then it renews the lock, releases it, or dies and
lets it expire. In the end `zraft.testing.checker.recipes` checks exclusion, tokens and those
writes.
"""

from collections.abc import Generator
from contextlib import suppress
from typing import NamedTuple

from msgspec.structs import replace

from zraft.client.engine.pending import FinishedRequest
from zraft.client.recipes import wait_queue
from zraft.client.values.watches import WatchPosition
from zraft.errors import RequestError, ZraftError
from zraft.machine.kv import commands as codec
from zraft.machine.kv import results
from zraft.protocol.client import Consistency, Flag, Reply
from zraft.testing.checker.store import ROUNDING_NS
from zraft.testing.checker.store_history import Locked
from zraft.testing.sim.checks.linearizability import CLOCK_ERROR
from zraft.testing.sim.checks.responses import is_renewed
from zraft.testing.sim.clients.shell import ClientShell
lazy from zraft.testing.sim.scene import Scene

NAME = "door"
PREFIX = wait_queue.recipe_prefix("lock", NAME)
LIST_WAITERS = codec.encode_range(codec.Range(PREFIX, codec.prefix_end(PREFIX)))
TTL_MS = (200, 1_000)


class LockRequest(NamedTuple):
    """A request of a process."""

    body: bytes
    consistency: Consistency = Consistency.WRITE
    flags: Flag = Flag.NONE


Process = Generator[LockRequest | None, bytes]
"""Yields a request and gets its answer, or yields None to pause."""


class LockClient(ClientShell):
    """Runs competing lock holders and records each acquisition in `holds`."""

    def __init__(self, scene: Scene, number: int) -> None:
        super().__init__(scene, number, scene.draws("client of the lock"))
        self.holds: list[Locked] = []
        self._waiting: dict[int, Process] = {}

    @property
    def outstanding(self) -> int:
        """Requests that have not ended."""
        return len(self._waiting)

    def start(self) -> None:
        """Start all processes."""
        for number in range(self._plan.lockers):
            self._resume(self._compete(f"l{number}"), None)

    def _finish(self, finished: FinishedRequest) -> None:
        process = self._waiting.pop(finished.request_id)
        self._scheduler.after(1, self._resume, process, finished.outcome)

    def _resume(self, process: Process, outcome: Reply | ZraftError | None) -> None:
        if self.quiet or (outcome is None and self._puts_off(self._resume, process, None)):
            return
        self._scheduler.events += 1
        if isinstance(outcome, ZraftError):
            ask = process.throw(outcome)
        else:
            ask = next(process) if outcome is None else process.send(outcome.body)
        if ask is None:
            pause_us = 1 + self._draws.exponential(self._plan.think_us)
            self._scheduler.after(pause_us, self._resume, process, None)
            return
        self._waiting[self._request(*ask)] = process
        self._pump()

    # The steps of a process

    def _compete(self, name: str) -> Process:
        while True:
            yield None
            with suppress(RequestError):  # its waiter key expires
                yield from self._start_iteration(name, self._draws.between(*TTL_MS))

    def _start_iteration(self, name: str, ttl_ms: int) -> Process:
        asked_ns = self._now_ns()
        lease = results.decode_lease_result((yield LockRequest(codec.encode_grant(ttl_ms)))).lease
        yield None
        key = b"%s%016x" % (PREFIX, lease)
        yield LockRequest(codec.encode_set(codec.Set(key, name.encode(), lease)))
        token = yield from self._wait_in_queue(key)
        if not token:
            return
        self._reach("lock_taken")
        hold = Locked(
            process=name,
            name=NAME,
            token=token,
            invoke_ns=asked_ns,
            return_ns=self._now_ns(),
            until_ns=_ends_ns(asked_ns, ttl_ms),
            status="unknown",
        )
        self.holds.append(hold)
        yield from self._hold(len(self.holds) - 1, key, lease, ttl_ms)

    def _wait_in_queue(self, key: bytes) -> Generator[LockRequest, bytes, int]:
        """Return the fencing token once this key heads the wait queue, or 0 if it expired."""
        while True:
            found = results.decode_range_result(
                (yield LockRequest(LIST_WAITERS, Consistency.LINEARIZABLE))
            )
            waiters = wait_queue.in_order(found.items)
            keys = [waiter.key for waiter in waiters]
            if key not in keys:
                return 0
            if key == keys[0]:
                return waiters[0].token
            query = WatchPosition(keys[keys.index(key) - 1], found.revision + 1).question()
            yield LockRequest(query, Consistency.LINEARIZABLE, Flag.WAIT)

    def _hold(self, at: int, key: bytes, lease: int, ttl_ms: int) -> Process:
        holds = self.holds
        yield None
        mine = codec.Compare(
            codec.Target.CREATE_REVISION, codec.Relation.EQUAL, key, holds[at].token
        )
        write = codec.encode_txn(codec.Txn([mine], [codec.Put(b"room", key)], []))
        written = results.decode_txn_result((yield LockRequest(write)))
        if not written.succeeded:
            self._reach("lock_holder_fenced")
            holds[at] = replace(holds[at], status="fail")
            return
        holds[at] = replace(holds[at], status="ok", wrote=written.revision)
        if self._draws.chance(0.5):
            sent_ns = self._now_ns()
            if is_renewed(lease, (yield LockRequest(codec.encode_renew([lease])))):
                holds[at] = replace(holds[at], until_ns=_ends_ns(sent_ns, ttl_ms))
        if self._draws.chance(0.7):
            holds[at] = replace(holds[at], until_ns=min(holds[at].until_ns, self._now_ns()))
            yield LockRequest(codec.encode_revoke(lease))

    def _now_ns(self) -> int:
        return self._scheduler.now_us * 1000


def _ends_ns(sent_ns: int, ttl_ms: int) -> int:
    """Return the earliest time at which a lease can expire, if the leader's clock is fast."""
    return sent_ns + int(ttl_ms * 1_000_000 * (1 - CLOCK_ERROR)) - ROUNDING_NS
