"""The requests of schedules: putting the job of a period, and listing their records."""

from zraft import clock
from zraft.client.aio.queueing.cluster_time import known_time
from zraft.client.aio.queueing.inspection import queue_names
from zraft.client.aio.queueing.writes import Expiring, transact
from zraft.client.aio.requests import AsyncBaseClient
from zraft.client.recipes.job_keys import QueueKeys, periodic_slot, timed
from zraft.client.recipes.job_order import memory_of
from zraft.client.recipes.periodic import PeriodicPut, Served
from zraft.client.recipes.periods import Period, describe_periods
from zraft.client.recipes.schedule_records import ScheduleRecord, adopted, decode_record, is_due
from zraft.client.values.job_info import ScheduleInfo, as_datetime
from zraft.client.values.transactions import Conditions
from zraft.errors import PermissionDenied
from zraft.machine.kv.commands import Set

OVERDUE_MS = 10_000  # a running schedule has put its job by then, even through a failover


async def serve_period(client: AsyncBaseClient, put: PeriodicPut, served: Period | None) -> Served:
    """Put the current period's job if it is due. `served` is from the last call, if any."""
    keys, periods = QueueKeys.of(put.queue), put.periods
    time = await known_time(client, memory_of(client, keys.prefix), client.timeout)
    now_ms = time.earliest_ms
    period = periods.at(now_ms)
    while True:
        found = await client.kv.entry(put.key)
        old = None if found.item is None else decode_record(found.item.value)
        t = Conditions()
        t.check(t.modified(put.key) == (0 if found.item is None else found.item.mod_revision))
        new: ScheduleRecord | None
        if has_job := is_due(old, periods, period, served):
            new = ScheduleRecord(period.begins_ms, periods.name, period.begins_ms, period.ends_ms)
            due = timed(period.begins_ms)
            job, unless_there = keys.jobs + periodic_slot(put.priority, put.key, due), t.then.txn()
            # It is there if the record was deleted. Another put would count as an attempt.
            unless_there.check(t.version(job) == 0)
            unless_there.then.put(job, put.data)
        elif (new := adopted(old, periods, now_ms)) is None:
            break
        if has_job or not periods.starts_at_once:
            expiring = Expiring(put.key, new.encode(), period.remember_ms)
            result = await transact(client, t.txn, expiring, client.timeout)
        else:  # only for the views: another lease would change which periods get a job
            t.then.operations.append(Set(put.key, new.encode(), lease=None))
            result = await client.once().kv.transact(t.txn, timeout=client.timeout)
        if result.succeeded:
            break
    wait_ms = max(time.until(period.ends_ms), time.reuse_until_ms - clock.now_ms())
    return Served(period, max(1, wait_ms), old)


async def all_schedules(client: AsyncBaseClient, prefix: str = "") -> list[ScheduleInfo]:
    """Return the schedules of the queues whose names have this prefix."""
    names = await queue_names(client, prefix, None)
    return [one for name in names for one in await schedules_of(client, name)]


async def schedules_of(client: AsyncBaseClient, queue: str) -> list[ScheduleInfo]:
    """Return the schedules of a queue, by name; none if the user may read only its jobs."""
    keys = QueueKeys.of(queue)
    try:
        items = await client.kv.scan(keys.periodic)
    except PermissionDenied:
        return []
    if not items:
        return []
    time = await known_time(client, memory_of(client, keys.prefix), client.timeout)
    now_ms = time.earliest_ms
    return [
        ScheduleInfo(
            queue=queue,
            name=item.key.removeprefix(keys.periodic).decode(errors="surrogateescape"),
            every=record.periods and describe_periods(record.periods),
            last_period=as_datetime(record.last_ms),
            next_period=as_datetime(record.next_ms),
            is_overdue=record.next_ms is not None and now_ms > record.next_ms + OVERDUE_MS,
        )
        for item in items
        if (record := decode_record(item.value)) is not None
    ]
