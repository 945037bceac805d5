"""What a work queue tells about its jobs."""

from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from enum import StrEnum
from typing import Any, Literal, cast, get_args

from zraft.client.values.job_values import decode_job

JobState = Literal["running", "waiting", "delayed", "dead"]
STATES: tuple[JobState, ...] = get_args(JobState)

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


class JobId(StrEnum):
    """The id of a job, as `put` returns it: a `str` that also tells what `put` did."""

    # msgspec refuses every subclass of str but an enum, and programs encode ids with it.

    _value_: str
    added: bool
    """False if the queue remembered the `id`, so that `put` has added nothing."""

    def __repr__(self) -> str:
        return repr(self._value_)

    def __reduce_ex__(self, protocol: object) -> tuple[type[str], tuple[str]]:
        return str, (self._value_,)  # a program without zraft can unpickle it


def make_job_id(slot: bytes, *, added: bool) -> JobId:
    """Return the id of the job that was put into a slot."""
    text = slot.decode(errors="surrogateescape")
    job_id = str.__new__(JobId, text)
    job_id._name_ = job_id._value_ = text
    job_id.added = added
    return job_id


@dataclass(frozen=True)
class QueueCounts:
    """How many jobs of a queue are in each state."""

    name: str
    """The name of the queue."""
    waiting: int
    """Jobs that are due, and that no worker has."""
    delayed: int
    """Jobs that wait for their time, for the end of a backoff, or for the end of a deploy."""
    running: int
    """Jobs that a worker has claimed. That worker may have died within the last `visibility`."""
    dead: int
    """Jobs in the queue `NAME.dead`."""


@dataclass(frozen=True)
class JobInfo[Value = Any]:
    """A job as it was when `queue.jobs` or `queue.job` read it."""

    id: str
    """The id that `put` returned."""
    state: JobState
    """"running", "waiting", "delayed" or "dead"."""
    data: bytes = field(repr=False)
    """The value as it is stored, in MessagePack."""
    priority: int
    """The priority with which the job was put."""
    attempts: int
    """How often a worker has claimed the job, including one that is running it."""
    due: datetime | None
    """The time of the job or the end of its backoff, in UTC; None if it has neither."""
    worker: str | None
    """The process and host that are running the job."""
    error: str | None
    """The class and text of the last exception, cut to 1,000 characters."""
    traceback: str | None = field(repr=False)
    """That exception and its causes as Python prints them, cut to 3,000 characters."""
    _kind: Any = field(default=Any, repr=False, compare=False)

    @property
    def value(self) -> Value:
        """The decoded value. DecodeError if it is no MessagePack, or lacks the queue's type."""
        return cast("Value", decode_job(self.id, self.data, self._kind))


@dataclass(frozen=True)
class ScheduleInfo:
    """A schedule, as its record shows it. An earlier release records only the last period."""

    queue: str
    name: str
    every: str | None
    last_period: datetime | None
    next_period: datetime | None
    is_overdue: bool


def as_datetime(time_ms: int | None) -> datetime | None:
    """Return milliseconds since the epoch as a time in UTC."""
    return None if time_ms is None else EPOCH + timedelta(milliseconds=time_ms)
