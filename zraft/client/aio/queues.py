"""`client.queue`: a work queue with at-least-once delivery.

    zraft/queue/mail/job/7fffffff-000000000000002a-5e0c…     the job's value
    zraft/queue/mail/claim/7fffffff-000000000000002a-5e0c…   its worker; attached to a lease

An id is the priority, a revision and a random number, so the order of the keys is that of the
queue. A job without a claim is visible. One transaction claims it, and another one deletes job and
claim, provided that the claim is still the same.

A job that keeps failing would stay first, and keep a worker from all others. So after a few
attempts it yields to every job that was put or tried before its last attempt.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import cached_property, partial
from typing import Any

import msgspec

from zraft import clock
from zraft.client.aio.leases import WHY_LOST, AsyncKeyLease
from zraft.client.aio.prefixes import AsyncWait, Blocked, read_all
from zraft.client.aio.requests import AsyncBaseClient
from zraft.client.holding.keepalive import OUTAGES
from zraft.client.holding.wait_queue import encoded, recipe_prefix, this_process
from zraft.client.values.arguments import rest_of
from zraft.client.values.transactions import Branch
from zraft.errors import ControlError, DecodeError, InvalidCommand, LockLost, TimedOut
from zraft.inputs.text import printable
from zraft.machine.kv.commands import Set
from zraft.machine.kv.results import KeyValue

MAX_PRIORITY = (1 << 31) - 1
CANDIDATES = 8  # how many jobs a worker tries to claim before it reads the queue again
ATTEMPTS_BEFORE_DEMOTION = 3  # then a job goes behind the others

_UNDECODABLE = (msgspec.DecodeError, ValueError, TypeError, OverflowError, RecursionError)


class AsyncDelivery:
    """A job that one worker has claimed."""

    def __init__(self, job_id: str, job: KeyValue, lease: AsyncKeyLease) -> None:
        self.id = job_id
        """The id that `put` returned: the same for each delivery of this job."""
        self.data = job.value
        """The value as it is stored, in MessagePack."""
        self.attempt = job.version - 1
        """How often the job was claimed, this time included."""
        self.token = job.mod_revision
        """A fencing token, larger than that of every earlier delivery."""
        self.on_ack = Branch()
        """Writes that take effect together with the acknowledgement, and so exactly once."""
        self._lease = lease

    @cached_property
    def value(self) -> Any:
        """The decoded value. DecodeError if it was not stored by `put` and cannot be decoded."""
        try:
            return msgspec.msgpack.decode(self.data)
        except _UNDECODABLE as error:
            raise DecodeError(
                f"the value of job {printable(self.id)} cannot be decoded",
                why=str(error),
                try_="catch this inside the block to drop the job; job.data has its bytes",
            ) from error

    @property
    def lost(self) -> asyncio.Event:
        """Set when the job may have gone to another worker."""
        return self._lease.lost

    @property
    def left(self) -> float:
        """The seconds for which the claim is certain to last, if it is not renewed again."""
        return self._lease.left

    def check(self) -> bool:
        """Return True if the job is still yours; otherwise raise LockLost."""
        if not self.left:
            raise _lost(self.id)
        return True


class AsyncQueue:
    """A work queue: each job goes to one worker at a time, until one acknowledges it.

        await client.queue("mail").put({"to": "ada"})

        async with client.queue("mail").consume(visibility=30) as job:
            await send(job.value)

    A job that `put` confirmed is never lost, and never delivered again after its acknowledgement.
    If a worker is killed, paused or cut off, its job becomes visible again after `visibility`
    seconds, and its late acknowledgement is refused. Clock jumps have no effect.

    So the work itself may be done more than once, and for a moment by two workers, if one of them
    was paused. Make it safe to repeat (`job.id` helps), let its receiver refuse an older
    `job.token`, or write its result by `job.on_ack`.
    """

    def __init__(self, client: AsyncBaseClient, name: str) -> None:
        self.name = name
        self._client = client
        self._prefix = recipe_prefix("queue", name)
        self._jobs = self._prefix + b"job/"
        self._claims = self._prefix + b"claim/"

    async def put(self, value: object, *, priority: int = 0, timeout: float | None = None) -> str:
        """Add a job, once; return its id. Higher priorities go first, then older jobs.

        `value` is anything that MessagePack can hold: bytes, text, numbers, lists, dicts. For
        another one, or one that a worker could not decode, this raises TypeError.
        """
        if not hasattr(priority, "__index__"):
            raise TypeError(f"a priority is an int, not {type(priority).__name__}")
        if abs(priority) > MAX_PRIORITY:
            raise ControlError(f"priority {priority} is beyond ±{MAX_PRIORITY}")
        data = _encoded(value)
        timeout, began_ms = self._client.timeout if timeout is None else timeout, clock.now_ms()
        revision = (await self._client.kv.entry(self._prefix, timeout=timeout)).revision
        timeout = rest_of(timeout, began_ms)
        job_id = f"{MAX_PRIORITY - priority:08x}-{revision:016x}-{secrets.token_hex(8)}"
        await self._client.once().kv.put(self._jobs + job_id.encode(), data, timeout=timeout)
        return job_id

    async def size(self, *, timeout: float | None = None) -> int:
        """Return how many jobs are not acknowledged yet, whether or not a worker has them."""
        return await self._client.kv.count(self._jobs, timeout=timeout)

    @asynccontextmanager
    async def consume(
        self,
        *,
        visibility: float = 30.0,
        timeout: float | None = None,
        keep_waiting: bool = False,
    ) -> AsyncIterator[AsyncDelivery]:
        """Wait for a job. The end of the block acknowledges it; an exception releases it.

        After three attempts, a job goes behind those that are waiting, whatever their priority.

        Args:
            visibility: how long the job stays hidden after the last renewal of its claim, in
                seconds. The work may take longer: the claim is renewed in the background.
            timeout: how long to wait for a job, in seconds; None: no limit.
            keep_waiting: wait through outages instead of raising Unavailable, until `timeout`.

        Raises:
            TimedOut: no job became available.
            LockLost: the claim had expired, so the job was not acknowledged.
        """
        wait = AsyncWait(self._client, timeout, keep_waiting=keep_waiting)
        delivery = await wait.repeat(partial(self._take, visibility, wait))
        lease = delivery._lease
        try:
            yield delivery
            if not lease.is_inherited:
                await self._acknowledge(delivery, lease)
        finally:
            await lease.end()

    async def _take(self, visibility: float, wait: AsyncWait) -> AsyncDelivery | Blocked:
        """Claim a job. If other workers are faster, try the next ones until the time is up."""
        lease, delivery, is_cut_off = AsyncKeyLease(self._client, visibility), None, False
        title = f'the queue "{printable(self.name)}"'
        try:
            while delivery is None:
                revision, candidates = await self._candidates(wait)
                if not candidates:
                    error = TimedOut(f"{title} has no job available", try_="wait longer")
                    return Blocked(error, self._prefix, revision)
                if not lease.id:
                    await lease.grant(timeout=wait.request_timeout())
                if not lease.left:
                    why = (
                        f"a visibility of {visibility:g} s expires before the cluster has answered"
                    )
                    return Blocked(TimedOut(f"no job of {title} could be claimed", why=why))
                delivery = await self._claim(candidates, lease, wait)
                if delivery is None and lease.left and wait.is_overdue():
                    error = TimedOut(
                        f"other workers were first at each job of {title}", try_="wait longer"
                    )
                    return Blocked(error, self._prefix, revision)
            return delivery
        except OUTAGES:
            is_cut_off = True
            raise
        finally:
            if delivery is None:
                await lease.abandon(is_cut_off=is_cut_off)

    async def _candidates(self, wait: AsyncWait) -> tuple[int, list[bytes]]:
        """Return a revision, and the ids of the next jobs that were unclaimed then."""
        kv = self._client.kv
        revision, claims = await read_all(kv, self._claims, timeout=wait.request_timeout())
        claimed = {self._jobs + claim.key.removeprefix(self._claims) for claim in claims}
        limit = len(claimed) + CANDIDATES
        while True:
            timeout = wait.request_timeout()
            jobs = await kv.scan(self._jobs, limit=limit, keys_only=True, timeout=timeout)
            visible = [job for job in jobs if job.key not in claimed]
            if len(jobs) < limit or not all(map(_keeps_failing, visible)):
                chosen = _in_claim_order(visible)[:CANDIDATES]
                return revision, [job.key.removeprefix(self._jobs) for job in chosen]
            limit *= CANDIDATES

    async def _claim(
        self,
        candidates: list[bytes],
        lease: AsyncKeyLease,
        wait: AsyncWait,
    ) -> AsyncDelivery | None:
        """Claim the first of these jobs that is still free."""
        for job_id in candidates:
            job, claim = self._jobs + job_id, self._claims + job_id
            try:
                async with self._client.once().kv.txn(timeout=wait.request_timeout()) as t:
                    t.check(t.version(job) > 0, t.version(claim) == 0)
                    t.then.put(claim, this_process(), lease=lease.id)
                    t.then.operations.append(Set(job, None))  # its version counts the attempts
                    t.then.get(job)
            except InvalidCommand:
                if not await lease.is_over(timeout=wait.request_timeout()):
                    raise
                lease.lost.set()
                return None
            if t.result.succeeded:
                item = t.result.responses[-1]
                assert isinstance(item, KeyValue)
                lease.guard(claim, item.mod_revision, item.mod_revision, lease.lost)
                return AsyncDelivery(job_id.decode(errors="surrogateescape"), item, lease)
        return None

    async def _acknowledge(self, delivery: AsyncDelivery, lease: AsyncKeyLease) -> None:
        job_id = encoded(delivery.id, "the id of a job")
        job, claim = self._jobs + job_id, self._claims + job_id
        lease.unguard()
        async with self._client.once().kv.txn() as t:
            t.check(t.created(claim) == delivery.token)
            t.then.delete(job)
            t.then.delete(claim)
            t.then.operations += delivery.on_ack.operations
        if not t.result.succeeded:
            lease.lost.set()
            raise _lost(delivery.id)


def _encoded(value: object) -> bytes:
    """Return a job's value as it is stored; TypeError if a worker could not decode it."""
    data = msgspec.msgpack.encode(value, enc_hook=_plain_text)
    try:
        msgspec.msgpack.decode(data)
    except _UNDECODABLE as error:
        raise TypeError(
            f"a worker could not decode this job ({error}); keys of dicts must be plain values"
        ) from error
    return data


def _plain_text(value: object) -> str:
    """Convert a subclass of str, such as the result of a Django template."""
    if not isinstance(value, str):
        raise TypeError(f"Encoding objects of type {type(value).__name__} is unsupported")
    return str.__str__(value)


def _keeps_failing(job: KeyValue) -> bool:
    return job.version > ATTEMPTS_BEFORE_DEMOTION  # the put is the first version


def _in_claim_order(visible: list[KeyValue]) -> list[KeyValue]:
    """Return jobs, which are in the order of their keys, in the order in which to try them."""
    others = [job for job in visible if not _keeps_failing(job)]
    failing = sorted(filter(_keeps_failing, visible), key=lambda job: job.mod_revision)
    if not others:
        return failing
    return [job for job in failing if job.mod_revision < others[0].create_revision] + others


def _lost(job_id: str) -> LockLost:
    return LockLost(
        f"job {printable(job_id)} is no longer yours; another worker may have it now",
        why=f"its claim has ended: {WHY_LOST}",
        try_="continue with the next job; use a longer visibility to survive longer pauses",
    )
