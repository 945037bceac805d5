# Generated from zraft/client/aio/queues.py by scripts/unasync.py: edit that file.
"""`client.queue`: jobs that stay until a worker has finished them.

    zraft/queue/mail/job/7fffffff-000000000000002a-5e0c…     the job's value
    zraft/queue/mail/claim/7fffffff-000000000000002a-5e0c…   who works on it; ends with a lease

An id is the priority, a revision and a random number, so the order of the keys is that of the
queue. A job without a claim is visible. One transaction claims it, and another one deletes job and
claim, provided that the claim is still the same.
"""

from __future__ import annotations

import threading
import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import msgspec

from zraft import clock
from zraft.client.sync.leases import Lease
from zraft.client.sync.prefixes import deadline_ms, read_all, wait_for_change
from zraft.client.sync.requests import Requests
from zraft.client.lines import line_prefix, this_process
from zraft.client.transactions import Branch
from zraft.errors import ControlError, InvalidCommand, LockLost, TimedOut
from zraft.machine.kv_codec import Set
from zraft.machine.kv_results import KeyValue

MAX_PRIORITY = (1 << 31) - 1
CANDIDATES = 8  # how many jobs a worker tries to claim before it reads the queue again


class Delivery:
    """A job in the hands of one worker."""

    def __init__(self, job_id: str, job: KeyValue, lease: Lease) -> None:
        self.id = job_id
        """What `put` returned: the same for each delivery of this job."""
        self.value: Any = msgspec.msgpack.decode(job.value)
        self.attempt = job.version - 1
        """How often the job was claimed, this time included."""
        self.token = job.mod_revision
        """Larger than that of every delivery before."""
        self.on_ack = Branch()
        """Writes that take effect together with the acknowledgement, and so exactly once."""
        self.lost: threading.Event = lease.lost
        """Set when the job may have gone to another worker."""
        self._lease = lease

    @property
    def left(self) -> float:
        """For how many seconds you can count on the job, if its claim is not renewed again."""
        return self._lease.left

    def check(self) -> None:
        """Raise LockLost unless the job is still yours."""
        if not self.left:
            raise _lost(self.id)


class Queue:
    """A work queue: each job goes to one worker at a time, until one acknowledges it.

        client.queue("mail").put({"to": "ada"})

        with client.queue("mail").consume(visibility=30) as job:
            send(job.value)

    A job that `put` confirmed is never lost, and never delivered again after its acknowledgement.
    If a worker is killed, paused or cut off, its job becomes visible again after `visibility`
    seconds, and its late acknowledgement is refused. A clock that jumps changes nothing.

    So the work itself may be done more than once, and for a moment by two workers, if one of them
    was paused. Make it safe to repeat (`job.id` helps), let its receiver refuse an older
    `job.token`, or write its result by `job.on_ack`.
    """

    def __init__(self, client: Requests, name: str) -> None:
        self.name = name
        self._client = client
        self._prefix = line_prefix("queue", name)
        self._jobs = self._prefix + b"job/"
        self._claims = self._prefix + b"claim/"

    def put(self, value: object, *, priority: int = 0, timeout: float | None = None) -> str:
        """Add a job, once; return its id. Higher priorities go first, then older jobs.

        `value` is anything that MessagePack can hold: bytes, text, numbers, lists, dicts.
        """
        if abs(priority) > MAX_PRIORITY:
            raise ControlError(f"priority {priority} is beyond ±{MAX_PRIORITY}")
        data = msgspec.msgpack.encode(value)
        revision = (self._client.kv.entry(self._prefix, timeout=timeout)).revision
        job_id = f"{MAX_PRIORITY - priority:08x}-{revision:016x}-{secrets.token_hex(8)}"
        self._client.once().kv.put(self._jobs + job_id.encode(), data, timeout=timeout)
        return job_id

    def size(self, *, timeout: float | None = None) -> int:
        """Return how many jobs are not acknowledged yet, whether or not a worker has them."""
        return self._client.kv.count(self._jobs, timeout=timeout)

    @contextmanager
    def consume(
        self,
        *,
        visibility: float = 30.0,
        timeout: float | None = None,
    ) -> Iterator[Delivery]:
        """Wait for a job. The end of the block acknowledges it; an exception gives it back.

        Args:
            visibility: how long the job stays hidden after this worker fell silent, in seconds.
                The work may take longer: the claim is renewed in the background.
            timeout: how long to wait for a job, in seconds; None: for as long as it takes.

        Raises:
            TimedOut: no job came.
            LockLost: the claim had ended, so the job was not acknowledged.
        """
        until_ms = deadline_ms(timeout)
        while True:
            candidates = self._wait_for_jobs(until_ms)
            with Lease(self._client, visibility) as lease:
                delivery = self._claim(candidates, lease)
                if delivery is not None:
                    yield delivery
                    self._acknowledge(delivery)
                    return

    def _wait_for_jobs(self, until_ms: int) -> list[bytes]:
        """Return the ids of the first jobs that nobody has claimed."""
        kv = self._client.kv
        while True:
            revision, claims = read_all(kv, self._claims)
            claimed = {claim.key.removeprefix(self._claims) for claim in claims}
            jobs = kv.scan(self._jobs, limit=len(claimed) + CANDIDATES, keys_only=True)
            visible = {job.key.removeprefix(self._jobs) for job in jobs} - claimed
            if visible:
                return sorted(visible)
            if clock.now_ms() >= until_ms:
                raise TimedOut(f'the queue "{self.name}" has no job for you', try_="wait longer")
            wait_for_change(kv, self._prefix, after=revision, until_ms=until_ms)

    def _claim(self, candidates: list[bytes], lease: Lease) -> Delivery | None:
        """Claim the first of these jobs that is still free."""
        for job_id in candidates:
            job, claim = self._jobs + job_id, self._claims + job_id
            try:
                with self._client.once().kv.txn() as t:
                    t.check(t.version(job) > 0, t.version(claim) == 0)
                    t.then.put(claim, this_process(), lease=lease.id)
                    t.then.operations.append(Set(job, None))  # its version counts the attempts
                    t.then.get(job)
            except InvalidCommand:
                if lease.left:
                    raise
                return None  # this process was paused, and its lease has ended
            if t.result.succeeded:
                item = t.result.responses[-1]
                assert isinstance(item, KeyValue)
                return Delivery(job_id.decode(), item, lease)
        return None

    def _acknowledge(self, delivery: Delivery) -> None:
        job, claim = self._jobs + delivery.id.encode(), self._claims + delivery.id.encode()
        with self._client.once().kv.txn() as t:
            t.check(t.created(claim) == delivery.token)
            t.then.delete(job)
            t.then.delete(claim)
            t.then.operations += delivery.on_ack.operations
        if not t.result.succeeded:
            raise _lost(delivery.id)


def _lost(job_id: str) -> LockLost:
    return LockLost(
        f"job {job_id} is no longer yours; another worker may have it now",
        why="its claim was not renewed in time: this process was paused or cut off",
        try_="go on with the next job; a longer visibility survives longer pauses",
    )
