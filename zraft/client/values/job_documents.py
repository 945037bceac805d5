"""Jobs and schedules as JSON, for `zraft queue` and the dashboard."""

import base64
import re
from datetime import datetime
from typing import Any

import msgspec

from zraft.client.values.job_info import JobInfo, ScheduleInfo
from zraft.errors import DecodeError
from zraft.text import readable_repr

MAX_DEPTH = 100  # a document that nests a value must stay encodable, and readable by others


def job_document(job: JobInfo[Any]) -> dict[str, Any]:
    """Return a job's fields. A value that JSON cannot hold is null, and only text shows it."""
    value, text = _shown(job)
    return {
        "id": job.id,
        "state": job.state,
        "priority": job.priority,
        "attempts": job.attempts,
        "due": _time_text(job.due),
        "worker": job.worker,
        "value": value,
        "value_text": text,
        "error": job.error,
        "traceback": job.traceback,
    }


def schedule_document(schedule: ScheduleInfo) -> dict[str, Any]:
    """Return a schedule's fields."""
    return {
        "queue": schedule.queue,
        "name": schedule.name,
        "every": schedule.every,
        "last_period": _time_text(schedule.last_period),
        "next_period": _time_text(schedule.next_period),
        "overdue": schedule.is_overdue,
    }


def brief_error(error: str) -> str:
    """Return a job's error on one line, and without the module of its class."""
    return re.sub(r"^([\w<>]+\.)+", "", " ".join(error.split()))


def _time_text(time: datetime | None) -> str | None:
    return None if time is None else f"{time:%Y-%m-%dT%H:%M:%S.%f}"[:-3] + "Z"


def _shown(job: JobInfo[Any]) -> tuple[object, str]:
    """Return a job's value for JSON, and as Python would write it."""
    try:
        can_show = not _is_too_deep(value := job.value)
    except DecodeError:
        can_show = False
    if not can_show:
        return None, f"cannot be shown; in base64: {base64.b64encode(job.data).decode()}"
    try:
        return msgspec.json.decode(msgspec.json.encode(value)), readable_repr(value)
    except TypeError, msgspec.MsgspecError:  # such as a key that is None
        return None, readable_repr(value)


def _is_too_deep(value: object) -> bool:
    level: list[Any] = [value]
    for _ in range(MAX_DEPTH):
        parts: list[Any] = [one.values() for one in level if isinstance(one, dict)]
        parts += [one for one in level if isinstance(one, list)]
        if not (level := [item for part in parts for item in part]):
            return False
    return True
