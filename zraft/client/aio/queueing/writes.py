"""The transactions of a work queue that put a key which expires: a claim, unique id or period.

Each such key gets a lease that ends with the key, so deleting a queue's keys leaves no lease. Only
a plain put can create that kind of lease. So a temporary key carries it until the transaction.
"""

from typing import NamedTuple

from zraft import clock
from zraft.client.aio.queueing.cluster_time import agreed_time
from zraft.client.aio.requests import AsyncBaseClient
from zraft.client.engine.reasons import Reason, reason_of
from zraft.client.recipes.job_keys import DELAY_CLAIM, QueueKeys, carrier_of, timed
from zraft.client.recipes.job_order import memory_of
from zraft.client.values.arguments import rest_of
from zraft.client.values.job_options import MAX_DELAY_MS
from zraft.errors import ControlError, Full, InvalidCommand, TooLargeError
from zraft.machine.kv.commands import Delete, Put, Set, Txn, encode_get
from zraft.machine.kv.results import TxnResult


class Expiring(NamedTuple):
    """A key that a transaction puts with a lease of its own."""

    key: bytes
    value: bytes
    ttl_ms: int
    companion: Put | None = None  # a second key, which expires with it


async def plan_delay(
    client: AsyncBaseClient, keys: QueueKeys, delay_ms: int, at_ms: int | None, timeout: float
) -> tuple[int, int]:
    """Return the due time for a job's slot, and how long that is from now.

    Raises:
        ControlError: `at_ms` is too far ahead.
    """
    began_ms = clock.now_ms()
    time = await agreed_time(client, memory_of(client, keys.prefix), timeout)
    start_ms = time.latest_at(began_ms)
    if at_ms is None:
        due_ms, left_ms = start_ms + delay_ms, delay_ms
    elif at_ms - start_ms > MAX_DELAY_MS:
        raise ControlError("at cannot be more than 31 years ahead; nothing was sent")
    else:
        due_ms, left_ms = at_ms, max(0, time.until(at_ms))
    return timed(due_ms), left_ms


async def transact(
    client: AsyncBaseClient,
    txn: Txn,
    expiring: Expiring,
    timeout: float,
) -> TxnResult:
    """Run a transaction whose `then` branch also puts a key that expires.

    The key is left out if its time is over before the transaction arrives. Its lease does not use
    the reserve of a full store, which workers need for their claims.
    """
    kv, began_ms = client.once().kv, clock.now_ms()
    key, value, ttl_ms, companion = expiring
    encode_get(key)  # TooLargeError, before a write
    while (left_ms := ttl_ms - (clock.now_ms() - began_ms)) > 0:
        carrier = carrier_of(key)
        ttl = min(left_ms, MAX_DELAY_MS) / 1000  # the longest that a lease may last
        await kv.put(carrier, DELAY_CLAIM, ttl=ttl, timeout=rest_of(timeout, began_ms))
        try:
            item = (await kv.entry(carrier, timeout=rest_of(timeout, began_ms))).item
            if item is not None:  # otherwise it has expired, or the queue was purged just now
                then = [*txn.then, Set(key, value, item.lease), Delete(carrier)]
                if companion is not None:
                    then.append(Set(companion.key, companion.value, item.lease))
                whole = Txn(txn.compares, then, [*txn.otherwise, Delete(carrier)])
                return await kv.transact(whole, timeout=rest_of(timeout, began_ms))
        except (Full, InvalidCommand, TooLargeError) as refusal:
            await client.idempotent().kv.transact(Txn([], [Delete(carrier)]))
            if reason_of(refusal) is not Reason.LEASE_NOT_FOUND:
                raise
    return await kv.transact(txn, timeout=rest_of(timeout, began_ms))
