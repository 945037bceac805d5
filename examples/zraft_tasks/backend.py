"""Each call of a task is a job in a queue, and its result is a key in the store.

Both hold a `Record`. The key expires, so a job that is cancelled leaves nothing behind. The job has
the whole call, so it runs even if it has waited for longer than that.
"""

import json
import os
import socket
import traceback
import uuid
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import cache
from typing import Any

import msgspec
from django.conf import settings
from django.tasks import TaskContext, TaskResult, TaskResultStatus, signals
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.base import Task, TaskError
from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist
from django.utils import timezone
from django.utils.json import normalize_json
from django.utils.module_loading import import_string

import zraft

RESULTS = "django-tasks/"


@dataclass
class Record:
    """A call of a task, and how far it has got."""

    id: str
    path: str
    args: list[Any]
    kwargs: dict[str, Any]
    queue_name: str
    priority: int
    run_after: datetime | None
    enqueued_at: datetime
    status: str = "READY"
    started_at: datetime | None = None
    last_attempted_at: datetime | None = None
    finished_at: datetime | None = None
    worker_ids: list[str] = field(default_factory=list)
    errors: list[dict[str, str]] = field(default_factory=list)
    return_value: Any = None


@cache
def client_of(cluster: str | None) -> zraft.Client:
    """Return the client of this process. Django makes a backend for each thread."""
    return zraft.Client(cluster, lazy=True, timeout=20)


class Backend(BaseTaskBackend):
    """Enqueues tasks, runs them, and keeps their results."""

    supports_async_task = True
    supports_defer = True
    supports_get_result = True
    supports_priority = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        self.client = client_of(self.options.get("CLUSTER"))
        self.max_attempts: int = self.options.get("MAX_ATTEMPTS", 3)
        self.backoff: float = self.options.get("BACKOFF", 10)
        self.keep_results: float = self.options.get("KEEP_RESULTS", 86_400)

    def queue(self, name: str) -> zraft.Queue[Record]:
        """Return the queue for one of `QUEUES`."""
        return self.client.queue(name, type=Record)

    def enqueue(self, task: Task, args: list[Any], kwargs: dict[str, Any]) -> TaskResult:
        """Put a job for a call of a task."""
        self.validate_task(task)
        record = Record(
            id=str(uuid.uuid4()),
            path=task.module_path,
            args=as_json(args),
            kwargs=as_json(kwargs),
            queue_name=task.queue_name,
            priority=int(task.priority),
            run_after=task.run_after and task.run_after.astimezone(UTC),
            enqueued_at=datetime.now(UTC),
        )
        result = self._save(record)  # first, or it could overwrite what a quick worker has saved
        self.queue(record.queue_name).put(record, priority=record.priority, at=record.run_after)
        signals.task_enqueued.send(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> TaskResult:
        """Return the current result of a call."""
        if (record := self._load(result_id)) is None:
            raise TaskResultDoesNotExist(result_id)
        return self._result_of(record)

    def run(self, job: zraft.Delivery[Record]) -> None:
        """Make one attempt. Its exception goes on to the queue, which retries or buries the job."""
        record = self._load(job.value.id) or job.value
        if record.status == TaskResultStatus.SUCCESSFUL:  # only its acknowledgement was missing
            return
        record.status, record.finished_at = TaskResultStatus.RUNNING.value, None
        record.last_attempted_at = datetime.now(UTC)
        record.started_at = record.started_at or record.last_attempted_at
        record.worker_ids.append(f"{socket.gethostname()}:{os.getpid()}")
        try:
            result = self._save(record)
            signals.task_started.send(type(self), task_result=result)
            context = [TaskContext(task_result=result)] if result.task.takes_context else []
            returned = result.task.call(*context, *result.args, **result.kwargs)
            record.return_value = as_json(returned)
            job.check()  # if another worker has the job by now, the result is that one's to write
            self._finish(record, TaskResultStatus.SUCCESSFUL)
        except (Exception, SystemExit) as error:
            if job.left:
                self._note_failure(record, error, is_last=job.attempt >= self.max_attempts)
            raise

    def _note_failure(self, record: Record, error: BaseException, *, is_last: bool) -> None:
        kind = f"{type(error).__module__}.{type(error).__qualname__}"
        record.errors.append({"exception_class_path": kind, "traceback": traceback.format_exc()})
        record.return_value = None  # it may be what the store has refused
        if is_last:
            self._finish(record, TaskResultStatus.FAILED)
        else:
            record.status, record.finished_at = TaskResultStatus.READY.value, None
            self._save(record)

    def _finish(self, record: Record, status: TaskResultStatus) -> None:
        record.status, record.finished_at = status.value, datetime.now(UTC)
        signals.task_finished.send_robust(type(self), task_result=self._save(record))

    def _load(self, result_id: str) -> Record | None:
        stored = self.client.kv.get(f"{RESULTS}{result_id}")
        return None if stored is None else msgspec.msgpack.decode(stored, type=Record)

    def _save(self, record: Record) -> TaskResult:
        wait = (record.run_after - datetime.now(UTC)).total_seconds() if record.run_after else 0
        ttl = max(0, wait) + self.keep_results
        self.client.kv.put(f"{RESULTS}{record.id}", msgspec.msgpack.encode(record), ttl=ttl)
        return self._result_of(record)

    def _result_of(self, record: Record) -> TaskResult:
        task = import_string(record.path)
        if not isinstance(task, Task):  # a job must not be able to call just any function
            raise InvalidTask(f"{record.path} is not a task")
        result = TaskResult(
            task=task.using(
                backend=self.alias,
                queue_name=record.queue_name,
                priority=record.priority,
                run_after=for_django(record.run_after),
            ),
            id=record.id,
            backend=self.alias,
            args=record.args,
            kwargs=record.kwargs,
            status=TaskResultStatus(record.status),
            enqueued_at=for_django(record.enqueued_at),
            started_at=for_django(record.started_at),
            last_attempted_at=for_django(record.last_attempted_at),
            finished_at=for_django(record.finished_at),
            worker_ids=[*record.worker_ids],
            errors=[TaskError(**error) for error in record.errors],
        )
        object.__setattr__(result, "_return_value", record.return_value)  # there is no public way
        return result


def as_json(value: object) -> Any:
    """Return a value after a trip through JSON, as Django promises: a SafeString is then a str."""
    return json.loads(json.dumps(normalize_json(value)))


def for_django(time: datetime | None) -> datetime | None:
    """Return a time as the project has its times: with a time zone, or without."""
    return time if time is None or settings.USE_TZ else timezone.make_naive(time)
