"""The lock and queue clients of a check run.

Occasionally a client stops sending for about one lease TTL and then continues, like a process that
was paused. Its write or its acknowledgement must be refused if another client got the lock or the
job meanwhile.
"""

import asyncio
import itertools
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from msgspec.structs import replace

from zraft import clock
from zraft.client.aio.client import AsyncClient
from zraft.client.values.results import CallResult
from zraft.errors import LockLost, RequestError, TimedOut
from zraft.testing.checker.history import Status
from zraft.testing.checker.store import ROUNDING_NS
from zraft.testing.checker.store_history import Delivered, Enqueued, Line, Locked
from zraft.testing.rng import RandomStream

QUEUE = "jobs"
LOCKS = ("a", "b", "c", "d")
TTL_MS = 1_000
CHANCE_SILENT = 0.02
WORK_MS = 5
LOCK_WAIT_S = 2.0
JOB_WAIT_S = 0.05


def outcome_of(error: RequestError) -> Status:
    """Return the history status of a write that raised `error`."""
    return "unknown" if error.maybe_applied else "fail"


class PausingClient(AsyncClient):
    """A client that can stop sending, renewals included."""

    _silent_until_ms = 0

    async def call(self, *arguments: Any, **options: Any) -> CallResult:
        """Send a request, after any current pause."""
        if (left_ms := self._silent_until_ms - clock.now_ms()) > 0:
            await asyncio.sleep(left_ms / 1000)
        return await super().call(*arguments, **options)

    async def hold(self, draws: RandomStream, left: Callable[[], float]) -> int:
        """Hold a lease for a random time; return until when the client could rely on it."""
        trusted_ns = clock.monotonic_ns() + round(left() * 1e9) - ROUNDING_NS
        takes_ms = draws.below(WORK_MS)
        if draws.chance(CHANCE_SILENT):
            takes_ms = draws.between(TTL_MS // 2, 2 * TTL_MS)
            self._silent_until_ms = clock.now_ms() + takes_ms
        await asyncio.sleep(takes_ms / 1000)
        return min(trusted_ns, clock.monotonic_ns())


class _User:
    def __init__(
        self, seed: int, number: int, client: PausingClient, record: Callable[[Line], None]
    ) -> None:
        self._process = f"c{number}"
        self._client = client
        self._record = record
        self._draws = RandomStream(seed, f"user {number}")


class LockUser(_User):
    """Takes one of a few locks, and writes with its token."""

    async def work(self, stop: asyncio.Event) -> None:
        """Take locks until `stop` is set."""
        while not stop.is_set():
            with suppress(RequestError, LockLost):  # not acquired, or already recorded
                await self._hold(self._draws.pick(LOCKS))

    async def _hold(self, name: str) -> None:
        client, invoke_ns = self._client, clock.monotonic_ns()
        async with client.lock(name, ttl=TTL_MS / 1000, timeout=LOCK_WAIT_S) as lock:
            held = Locked(
                process=self._process,
                name=name,
                token=lock.token,
                invoke_ns=invoke_ns,
                return_ns=clock.monotonic_ns(),
                until_ns=await client.hold(self._draws, lambda: lock.left),
                status="fail",
            )
            try:
                async with client.kv.txn() as t:
                    t.check(t.created(lock.key) == lock.token)
                    t.then.put(f"guarded/{name}", str(lock.token))
                if t.result.succeeded:
                    held = replace(held, status="ok", wrote=t.result.revision)
            except RequestError as error:
                held = replace(held, status=outcome_of(error))
            self._record(held)


class QueueUser(_User):
    """Enqueues jobs and consumes them, slightly faster, so that the queue stays short."""

    async def work(self, stop: asyncio.Event) -> None:
        """Enqueue and consume jobs until `stop` is set."""
        numbers = itertools.count(1)
        while not stop.is_set():
            if self._draws.chance(0.8):
                await self._put(f"{self._process}.{next(numbers)}")
            await self._take()

    async def _put(self, name: str) -> None:
        put = Enqueued(
            process=self._process, name=name, invoke_ns=clock.monotonic_ns(), status="ok"
        )
        try:
            await self._client.queue(QUEUE).put(name, priority=self._draws.below(3))
        except RequestError as error:
            put = replace(put, status=outcome_of(error))
        self._record(put)

    async def _take(self) -> None:
        queue, invoke_ns = self._client.queue(QUEUE), clock.monotonic_ns()
        delivered = None
        status: Status = "ok"
        try:
            async with queue.consume(visibility=TTL_MS / 1000, timeout=JOB_WAIT_S) as job:
                delivered = Delivered(
                    process=self._process,
                    name=job.value,
                    token=job.token,
                    invoke_ns=invoke_ns,
                    return_ns=clock.monotonic_ns(),
                    until_ns=await self._client.hold(self._draws, lambda: job.left),
                    status="unknown",
                )
        except TimedOut, LockLost:
            status = "fail"
        except RequestError as error:
            status = outcome_of(error)
        if delivered is not None:
            self._record(replace(delivered, status=status))
