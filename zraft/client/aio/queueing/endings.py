"""How a delivery ends. Each ending is one transaction, which checks that the claim is the same.

    acknowledged   the job is deleted, or moves to the queue that `move_to` has named
    failed         the work has raised, or its acknowledgement was refused: the job stays in its
                   slot, or backs off in another one
    deferred       the job has met a deploy, and is hidden until that is over
    dead           the job moves to the dead-letter queue

A job's error is stored, moved and deleted with it. That part is left out if there is no room for
it or the user lacks the right, because the job matters more.

A move has the job's value and several keys, so the largest jobs that `put` accepts cannot move.
Such a job is hidden in its slot instead.
"""

import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

from msgspec.structs import replace

from zraft.client.aio.queueing.cluster_time import known_time, query_time
from zraft.client.aio.queueing.delivery import AsyncDelivery, lost_job
from zraft.client.aio.queueing.writes import Expiring, plan_delay, transact
from zraft.client.aio.requests import AsyncBaseClient
from zraft.client.engine.reasons import (
    LONG_TRANSACTION,
    Reason,
    reason_of,
)
from zraft.client.recipes.deferrals import DEFERRAL_TTL_MS, wait_out_deploy
from zraft.client.recipes.job_errors import (
    JobError,
    decode_error,
    error_after,
    error_of,
    outages_behind,
    valid_text,
)
from zraft.client.recipes.job_keys import (
    DEAD_SUFFIX,
    DEFERRED,
    DELAY_CLAIM,
    QueueKeys,
    claim_of,
    retry_slot,
    timed,
)
from zraft.client.recipes.job_order import memory_of
from zraft.client.recipes.keepalive import OUTAGES, RETRY_S
from zraft.client.recipes.wait_queue import encoded
from zraft.client.values.job_options import MAX_DELAY_MS, Retries
from zraft.client.values.transactions import Conditions
from zraft.errors import (
    ControlError,
    Full,
    InvalidCommand,
    OutcomeUnknown,
    PermissionDenied,
    RequestError,
    SessionExpired,
    TooLargeError,
    ZraftError,
)
from zraft.machine.kv.commands import Compare, Delete, Operation, Put, Relation, Target, Txn
from zraft.machine.kv.results import TxnResult
from zraft.text import printable

UNBURIED_MS = 3_600_000  # for which a job is hidden that is too large for the dead-letter queue

_logger = logging.getLogger("zraft")


class AsyncEndings:
    """Ends the deliveries of one call of `consume` or `work`."""

    def __init__(
        self,
        client: AsyncBaseClient,
        name: str,
        retries: Retries,
        dead: str | None,
    ) -> None:
        """ControlError if the name of the dead-letter queue makes no sense."""
        if dead is not None and (not retries.is_limited or dead == name):
            raise ControlError(
                "dead needs max_attempts, and must name another queue",
                try_=f"max_attempts=5, dead={name + DEAD_SUFFIX!r}",
            )
        self._client = client
        self._name = name
        self._keys = QueueKeys.of(name)
        self._memory = memory_of(client, self._keys.prefix)
        self._retries = retries
        self._dead = QueueKeys.of(name + DEAD_SUFFIX if dead is None else dead)
        self._unreported_dead: set[AsyncDelivery] = set()

    async def acknowledge(self, delivery: AsyncDelivery, *, keep_waiting: bool) -> None:
        """Delete or move a job that is done; LockLost if it is no longer this worker's."""
        t = _removal_of(delivery, to=delivery._next_queue)
        t.then.operations += delivery.on_ack.operations
        errors = await self._removal_of_error(delivery)
        send = partial(self._persist, delivery, keep_waiting)
        try:
            is_acknowledged = await self._end(t, errors, send)
        except OUTAGES:
            raise
        except Exception as refusal:
            await self.fail(delivery, refusal)
            raise
        if not is_acknowledged:
            delivery.lost.set()
            raise lost_job(delivery.id)

    async def acknowledge_with(
        self,
        delivery: AsyncDelivery,
        steps: list[Operation],
    ) -> TxnResult | None:
        """Acknowledge a job together with other steps, and return only their responses.

        None: nothing was applied. That may be the fault of the steps, so the job has not failed.
        """
        t = _removal_of(delivery, to=delivery._next_queue)
        first = len(t.then.operations)
        t.then.operations += [*steps, *delivery.on_ack.operations]
        if not self._memory.are_errors_denied:
            t.then.operations += await self._removal_of_error(delivery)
        try:
            try:
                result = await self._client.once().kv.transact(t.txn)
            except OutcomeUnknown as unknown:
                result = await self._persist(delivery, True, t.txn, unknown)
        except OutcomeUnknown, SessionExpired:
            raise
        except ZraftError:
            return None
        if not result.succeeded:
            delivery.lost.set()
            raise lost_job(delivery.id)
        return replace(result, responses=result.responses[first : first + len(steps)])

    async def fail(self, delivery: AsyncDelivery, raised: BaseException) -> bool:
        """Record a failed attempt, and move the job. If that fails, it is only released.

        Returns:
            Whether the job was deferred instead.
        """
        try:
            if (outages := outages_behind(raised)) and await self._defer_if_held(delivery, outages):
                return True
            error = error_of(raised, delivery.attempt)
            stored = self._storing(delivery, error, claim_of(delivery._job_key)[1])
            if not self._retries.allows(delivery.attempt + 1):
                try:
                    await self._bury(delivery, error, stored)
                except PermissionDenied:  # a worker that has the right will bury it with this error
                    await self._release(delivery, stored)
                    raise
            elif delay_ms := self._retries.delay_ms(delivery.attempt):
                await self._back_off(delivery, delay_ms, error, stored)
            elif delivery.left:
                await self._release(delivery, stored)
        except ZraftError as error:  # the caller is to get the exception of its work
            text = '%s of the queue "%s" has failed, and may be tried again at once: %s'
            _logger.warning(text, printable(delivery.name), printable(self._name), error)
        return False

    async def bury_exhausted(self, delivery: AsyncDelivery) -> None:
        """Move a job to the dead-letter queue that was claimed once more than it may run."""
        last = await self._last_error(delivery)
        await self._bury(delivery, error_after(delivery.attempt - 1, last), [])
        self.report_if_dead(delivery)

    def report_if_dead(self, delivery: AsyncDelivery) -> None:
        """Log that a job was buried. This is a step of its own, so that its failure comes first."""
        if delivery in self._unreported_dead:
            self._unreported_dead.remove(delivery)
            text = '%s of the queue "%s" has used up its attempts, and is dead'
            _logger.warning(text, printable(delivery.name), printable(self._name))

    async def _release(self, delivery: AsyncDelivery, errors: list[Operation]) -> None:
        await self._end(_release_of(delivery), errors, self._client.once().kv.transact)

    async def _bury(
        self,
        delivery: AsyncDelivery,
        error: JobError,
        if_hidden: list[Operation],
    ) -> None:
        job_id, stored = (
            _id_of(delivery),
            replace(error, origin=valid_text(self._name), slot=b"").encode(),
        )
        errors: list[Operation] = [Delete(self._keys.errors + job_id)]
        errors.append(Put(self._dead.errors + job_id, stored))
        t = _removal_of(delivery, to=self._dead)
        try:
            if await self._end(t, errors, self._client.once().kv.transact):
                self._unreported_dead.add(delivery)
        except TooLargeError:
            await self._hide(delivery, UNBURIED_MS, if_hidden)
            text = '%s of the queue "%s" has no attempts left, but is too large to move: cancel it'
            _logger.warning(text, printable(delivery.name), printable(self._name))

    async def _back_off(
        self,
        delivery: AsyncDelivery,
        delay_ms: int,
        error: JobError,
        if_hidden: list[Operation],
    ) -> None:
        client = self._client
        due, _ = await plan_delay(client, self._keys, delay_ms, None, client.timeout)
        slot = retry_slot(_id_of(delivery), delivery.attempt, due)
        t = _removal_of(delivery)
        t.then.put(self._keys.jobs + slot, delivery.data)
        errors = self._storing(delivery, error, slot)
        try:
            await self._end(t, errors, client.once().kv.transact, needs_errors=True)
        except TooLargeError:
            await self._hide(delivery, delay_ms, if_hidden)

    def _storing(self, delivery: AsyncDelivery, error: JobError, slot: bytes) -> list[Operation]:
        """Return the operations that store the error of a job that is in this slot."""
        job_id = _id_of(delivery)
        located = replace(error, slot=b"" if slot == job_id else slot)
        return [Put(self._keys.errors + job_id, located.encode())]

    async def _hide(self, delivery: AsyncDelivery, delay_ms: int, errors: list[Operation]) -> None:
        """Delay a job in its slot, by giving its claim a lease that is never renewed."""
        client = self._client
        claim = Expiring(delivery.key, DEFERRED, delay_ms)  # workers would delete a DELAY_CLAIM
        send = partial(transact, client, expiring=claim, timeout=client.timeout)
        with suppress(Full):  # then the job is visible at once
            await self._end(_change_of(delivery), errors, send)

    async def _defer_if_held(self, delivery: AsyncDelivery, outages: list[RequestError]) -> bool:
        """Defer a job whose request has failed because of a deploy; return whether it has.

        The nodes restart during a deploy. So a request may end with any error of an outage, and so
        may this, which goes on while the claim lasts.
        """
        client, is_held = self._client, Reason.HELD in map(reason_of, outages)
        while True:
            try:
                if not is_held:
                    is_held = (await query_time(client, client.timeout)).is_held
                if is_held:
                    await self._defer(delivery)
            except OUTAGES:
                if client.is_closed or not delivery.left:
                    raise
                await client.sleep(RETRY_S)
            else:
                return is_held

    async def _defer(self, delivery: AsyncDelivery) -> None:
        """Give the job its attempt back, and hide it for as long as the commands are held."""
        client = self._client
        time = await known_time(client, self._memory, client.timeout)
        # Only the claim is to hide the job. The upper bound may come from a wrong clock.
        # The extra millisecond gives a job that has only just become due another slot.
        due = timed(time.earliest_ms + 1)
        slot = retry_slot(_id_of(delivery), delivery.attempt - 1, due)
        t = _removal_of(delivery)
        t.then.put(self._keys.jobs + slot, delivery.data)
        claim = Expiring(self._keys.claims + slot, DEFERRED, DEFERRAL_TTL_MS)
        errors = Conditions()  # an earlier error stays, and its outdated slot causes a search
        errors.check(errors.version(self._keys.errors + _id_of(delivery)) == 0)
        errors.then.operations += self._storing(delivery, JobError(), slot)
        send = partial(transact, client, expiring=claim, timeout=client.timeout)
        if await self._end(t, [errors.txn], send, needs_errors=True):
            text = '%s of the queue "%s" waits for the end of a deploy'
            _logger.info(text, printable(delivery.name), printable(self._name))
            client.run_in_background(partial(wait_out_deploy, claim.key))

    async def _removal_of_error(self, delivery: AsyncDelivery) -> list[Operation]:
        """Return the operations that delete the error of a job that is done, or move it along."""
        errors: list[Operation] = [Delete(self._keys.errors + _id_of(delivery))]
        if delivery._next_queue is not None and (last := await self._last_error(delivery)).text:
            moved = last.moved().encode()
            errors.append(Put(delivery._next_queue.errors + _id_of(delivery), moved))
        return errors

    async def _last_error(self, delivery: AsyncDelivery) -> JobError:
        if not self._memory.are_errors_denied:
            with suppress(PermissionDenied, *OUTAGES):
                return decode_error(await self._client.kv.get(self._keys.errors + _id_of(delivery)))
        return JobError()

    async def _end(
        self,
        t: Conditions,
        errors: list[Operation],
        send: Callable[[Txn], Awaitable[TxnResult]],
        *,
        needs_errors: bool = False,
    ) -> bool:
        """Run a transaction, if possible with its changes to errors; return whether it held.

        Args:
            needs_errors: the job moves, and only its error tells where.
        """
        txn, memory = t.txn, self._memory
        kept: list[Operation] = []
        if not (is_denied := memory.are_errors_denied):
            try:
                return (await send(txn._replace(then=[*txn.then, *errors]))).succeeded
            except (Full, TooLargeError) as refusal:
                if needs_errors and isinstance(refusal, TooLargeError):
                    raise  # the job can wait in its slot
                kept = [one for one in errors if isinstance(one, Delete)]
            except InvalidCommand as refusal:
                is_denied = isinstance(refusal, PermissionDenied)
                if not (is_denied or reason_of(refusal) in LONG_TRANSACTION):
                    raise
        # Outside the handlers, or the traceback of a second refusal would begin with the first.
        if needs_errors:
            await self._ask_for_searches()
        result = await send(txn._replace(then=[*txn.then, *kept]))
        memory.are_errors_denied = is_denied
        return result.succeeded

    async def _ask_for_searches(self) -> None:
        """Note in the queue that a job may have moved without an error. A full store takes this."""
        kv, key = self._client.once().kv, self._keys.must_search
        if await kv.get(key) is None:
            lease = await kv.grant(MAX_DELAY_MS / 1000, reserve=True)
            await kv.put(key, DELAY_CLAIM, lease=lease.lease)

    async def _persist(
        self,
        delivery: AsyncDelivery,
        keep_waiting: bool,
        txn: Txn,
        unknown: OutcomeUnknown | None = None,
    ) -> TxnResult:
        """Run the acknowledgement once, and wait through an outage while the claim may last.

        A claim does not expire while the cluster has no leader, so it may outlast `delivery.left`.
        """
        while True:
            client = self._client
            sender = client.once() if unknown is None else client.repeat(unknown.request_id or "")
            try:
                return await sender.kv.transact(txn)
            except OUTAGES as outage:
                if isinstance(outage, OutcomeUnknown):
                    unknown = outage
                can_repeat = not isinstance(outage, SessionExpired) and not client.is_closed
                if not (can_repeat and (keep_waiting or delivery.left)):
                    if unknown is None or unknown is outage:
                        raise
                    raise unknown from outage  # the first attempt may still have been applied
            await client.sleep(RETRY_S)


def _id_of(delivery: AsyncDelivery) -> bytes:
    return encoded(delivery.id, "the id of a job")


def _change_of(delivery: AsyncDelivery) -> Conditions:
    """Return a transaction that holds only if the claim is still the same."""
    delivery._claim_lease.unguard()
    t = Conditions()
    t.check(Compare(Target.CREATE_REVISION, Relation.EQUAL, delivery.key, delivery.token))
    return t


def _release_of(delivery: AsyncDelivery) -> Conditions:
    """Return such a transaction that deletes the claim."""
    t = _change_of(delivery)
    t.then.delete(delivery.key)
    return t


def _removal_of(delivery: AsyncDelivery, *, to: QueueKeys | None = None) -> Conditions:
    """Return a transaction that also deletes or moves the job."""
    t = _release_of(delivery)
    t.then.delete(delivery._job_key)
    if to is not None:
        t.then.put(to.jobs + _id_of(delivery), delivery.data)
    return t
