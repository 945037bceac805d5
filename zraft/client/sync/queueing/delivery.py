# Generated from zraft/client/aio/queueing/delivery.py by scripts/unasync.py: edit that file.
"""A job that a worker has claimed, as the worker's block sees it."""

import threading
from datetime import datetime
from functools import cached_property
from typing import Any, cast

from zraft.client.sync.leases import WHY_LOST, KeyLease
from zraft.client.recipes.job_keys import QueueKeys, claim_of, due_ms_of, origin_of
from zraft.client.values.job_info import as_datetime
from zraft.client.values.job_values import decode_job
from zraft.client.values.transactions import Branch
from zraft.errors import ControlError, LockLost
from zraft.machine.kv.results import KeyValue
from zraft.text import printable


class Delivery[Value = Any]:
    """A job that one worker has claimed. Like a lock, it can be the `fence` of a proxy.

    with queue.consume() as job:
        client.proxy(Books, fence=job).add(job.id, job.value)
    """

    def __init__(self, job_id: str, job: KeyValue, lease: KeyLease, kind: Any = Any) -> None:
        """Only `consume` and `work` make deliveries."""
        claim, slot = claim_of(job.key)
        self.id = job_id
        """The id that `put` returned: the same for each delivery of this job."""
        self.name = f"job {job_id}"
        """What errors call this job when it is a fence."""
        self.key = claim
        """The key of the claim, which the revision `token` has created."""
        self.data = job.value
        """The value as it is stored, in MessagePack."""
        self.attempt = origin_of(slot)[1] + job.version - 1
        """How often the job was claimed, this time included."""
        self.due: datetime | None = as_datetime(due_ms_of(origin_of(slot)[0]))
        """When the job was first due, in UTC; None if it was put without a time or a delay.

        For a periodic job, this is when its period began. A retry does not change it.
        """
        self.token = job.mod_revision
        """A fencing token, larger than that of every earlier delivery."""
        self.on_ack = Branch()
        """Writes that take effect together with the acknowledgement, and so exactly once."""
        self._claim_lease = lease
        self._job_key = job.key
        self._kind = kind
        self._next_queue: QueueKeys | None = None

    @cached_property
    def value(self) -> Value:
        """The decoded value. DecodeError if it is no MessagePack, or lacks the queue's type."""
        return cast("Value", decode_job(self.id, self.data, self._kind))

    @cached_property
    def lease(self) -> KeyLease:
        """The claim's lease. Keys that you put with its `id` are deleted when the job ends."""
        return self._claim_lease

    @property
    def _has_lent_lease(self) -> bool:
        """Whether the program has asked for `lease`, which then cannot serve another job."""
        return "lease" in vars(self)

    @property
    def lost(self) -> threading.Event:
        """Set when the job is cancelled, or may have gone to another worker."""
        return self._claim_lease.lost

    @property
    def left(self) -> float:
        """The seconds for which the claim is certain to last, if it is not renewed again."""
        return self._claim_lease.left

    def check(self) -> bool:
        """Return True if the job is still yours; otherwise raise LockLost."""
        if not self.left:
            raise lost_job(self.id)
        return True

    def move_to(self, queue: str) -> None:
        """Let the acknowledgement move this job to the queue of that name, in one transaction.

            with client.queue("mail.dead").consume() as job:
                job.move_to("mail")

        The job keeps its id, value, priority and age. Its attempts start over.

        Raises:
            ControlError: the job is in that queue already.
            LockLost: the job is no longer yours, or its block has ended.
        """
        keys = QueueKeys.of(queue)
        if self._job_key.startswith(keys.jobs):
            raise ControlError(
                f'{printable(self.name)} is in the queue "{printable(queue)}" already',
                try_="raise an exception to have the job tried again",
            )
        self.check()
        self._next_queue = keys


def lost_job(job_id: str) -> LockLost:
    """Return the error for a delivery whose claim has ended."""
    return LockLost(
        f"job {printable(job_id)} is no longer yours: it was cancelled, or its claim has ended",
        why=f"unless it was cancelled, another worker may have it now, because {WHY_LOST}",
        try_="continue with the next job; use a longer visibility to survive longer pauses",
    )
