"""Cancelling, retrying and purging jobs.

A worker's transactions check only its claim. So a job and its claim are always deleted together,
and a worker can never bring back a job that was removed.
"""

from collections.abc import Callable

from zraft.client.aio.kv import first_page
from zraft.client.aio.queueing.inspection import AsyncInspector
from zraft.client.aio.requests import AsyncBaseClient
from zraft.client.recipes.job_errors import JobError, decode_error
from zraft.client.recipes.job_keys import DEAD_SUFFIX, QueueKeys, claim_of, origin_of
from zraft.client.values.key_ranges import KeyRange
from zraft.client.values.transactions import Conditions
from zraft.machine.kv.commands import MAX_PAGE_BYTES, key_after, prefix_end
from zraft.machine.kv.results import KeyValue, TxnResult

BATCH_JOBS = 50  # each takes up to seven of a transaction's 512 parts


class AsyncRepairs:
    """Changes the jobs of one queue and of its dead-letter queue."""

    def __init__(self, client: AsyncBaseClient, name: str, timeout: float | None) -> None:
        self._kv = client.once().kv
        self._name = name
        self._keys = QueueKeys.of(name)
        self._dead = QueueKeys.of(name + DEAD_SUFFIX)
        self._inspector = AsyncInspector(client, name, timeout)
        self._timeout = timeout

    async def cancel(self, name: bytes, *, forget: bool) -> bool:
        """Delete a job, and with `forget` the memory of its `id=`; return whether there was one."""
        job_id = await self._inspector.id_of(name)
        while (found := await self._inspector.find(job_id)) is not None:
            keys, job = found
            t = Conditions()
            t.check(t.version(job.key) > 0)  # otherwise it has moved since
            for key in (job.key, claim_of(job.key)[0], keys.errors + job_id):
                t.then.delete(key)
            if forget and (unique := await self._inspector.unique_key_of(job_id, name)):
                t.check(t.value(unique) == job_id)  # otherwise it has expired since
                t.then.delete(unique)
                t.then.delete(self._keys.names + job_id)
            if (await self._kv.transact(t.txn, timeout=self._timeout)).succeeded:
                return True
        return False

    async def retry(self, name: bytes) -> bool:
        """Make a job wait again that is dead or backs off; return whether there was one."""
        job_id = await self._inspector.id_of(name)
        while (found := await self._inspector.find(job_id)) is not None:
            keys, job = found
            error = decode_error(await self._kv.get(keys.errors + job_id, timeout=self._timeout))
            if self._home_of(keys, error).prefix == keys.prefix:
                info = await self._inspector.job(job_id)
                if info is None or info.state != "delayed" or job.key == keys.jobs + job_id:
                    return False
            if await self._move(keys, [(job, error)]):
                return True
        return False

    async def retry_dead(self, on_progress: Callable[[int], object] | None) -> int:
        """Retry the dead jobs in the order of their keys, so none that dies again comes twice."""
        # A queue that `dead=` has named holds its dead jobs itself.
        sources = [self._dead]
        first = await self._kv.scan(self._keys.errors, limit=1, timeout=self._timeout)
        if self._name.endswith(DEAD_SUFFIX) or (first and decode_error(first[0].value).origin):
            sources.append(self._keys)
        count = 0
        for keys in sources:
            rest = KeyRange(keys.jobs, prefix_end(keys.jobs))
            began = (await self._kv.entry(keys.jobs, timeout=self._timeout)).revision
            while jobs := await self._page(rest):
                errors = await self._inspector.errors_of(keys, jobs)
                dead = [
                    (job, error)
                    for job, error in zip(jobs, errors, strict=True)
                    if job.create_revision <= began
                    and self._home_of(keys, error).prefix != keys.prefix
                ]
                count += await self._move(keys, dead) if dead else 0
                if on_progress is not None:
                    on_progress(count)
                rest = rest._replace(start=key_after(jobs[-1].key))
        return count

    async def purge(self, *, dead: bool) -> int:
        """Delete all jobs, but not the records of schedules or the places of workers."""
        keys = self._dead if dead else self._keys
        t = Conditions()
        for prefix in (keys.jobs, keys.claims, keys.errors, keys.unique):
            t.then.delete_prefix(prefix)
        count = 0
        while True:
            result = await self._kv.transact(t.txn, timeout=self._timeout)
            deleted = result.responses[0]
            assert isinstance(deleted, int)
            count += deleted
            if not result.more:
                return count

    async def _page(self, keys: KeyRange) -> list[KeyValue]:
        """Return as many jobs as one transaction can move. A page's last value may be any size."""
        pages = self._kv.pages(keys, limit=BATCH_JOBS, timeout=self._timeout)
        jobs = (await first_page(pages)).items
        is_large = len(jobs) > 1 and sum(len(job.value) for job in jobs) > MAX_PAGE_BYTES
        return jobs[:-1] if is_large else jobs

    def _home_of(self, keys: QueueKeys, error: JobError) -> QueueKeys:
        """Return the queue in which a job of this queue is to run again."""
        if error.origin:
            return QueueKeys.of(error.origin)
        is_own = keys.prefix == self._keys.prefix
        return QueueKeys.of(self._name.removesuffix(DEAD_SUFFIX)) if is_own else self._keys

    async def _move(self, keys: QueueKeys, jobs: list[tuple[KeyValue, JobError]]) -> int:
        """Move jobs to their first slots, unless they have changed; return how many have moved."""
        whole = Conditions()
        for job, error in jobs:
            claim, slot = claim_of(job.key)
            job_id, home = origin_of(slot)[0], self._home_of(keys, error)
            t = whole.then.txn()
            t.check(t.modified(job.key) == job.mod_revision)
            t.then.delete(job.key)
            t.then.delete(claim)
            t.then.put(home.jobs + job_id, job.value)
            if home.prefix != keys.prefix:
                t.then.delete(keys.errors + job_id)
            if error.text:
                t.then.put(home.errors + job_id, error.moved().encode())
        result = await self._kv.transact(whole.txn, timeout=self._timeout)
        return sum(isinstance(one, TxnResult) and one.succeeded for one in result.responses)
