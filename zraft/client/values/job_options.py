"""What a program passes to a work queue: times, delays, and the rules for retries."""

import secrets
from collections.abc import Sequence
from datetime import datetime, timedelta

from zraft.client.values.arguments import MAX_TTL_S, as_integer, check_seconds, to_ttl_ms
from zraft.client.values.job_info import EPOCH
from zraft.errors import ControlError

MAX_BACKOFF_MS = 3_600_000  # where doubling ends
MAX_DELAY_MS = 1000 * MAX_TTL_S


def to_time_ms(at: datetime) -> int:
    """Return a time in milliseconds since the epoch, rounded up; TypeError, ControlError."""
    if not isinstance(at, datetime):
        raise TypeError(f"at is a datetime with a time zone, not {type(at).__name__}")
    if at.utcoffset() is None:
        raise ControlError(
            f"at={at} has no time zone; nothing was sent",
            why="hosts in different zones would read it as different times",
            try_=('at.replace(tzinfo=ZoneInfo("Europe/Berlin"))', "at.astimezone()  # local time"),
        )
    return max(0, -((EPOCH - at) // timedelta(milliseconds=1)))


def to_duration_ms(seconds: float, name: str) -> int:
    """Return a positive duration in milliseconds, rounded up; TypeError, ControlError."""
    check_seconds(seconds, name)
    if not 0 < seconds <= MAX_TTL_S:
        raise ControlError(
            f"{name} cannot be {seconds!r}; nothing was sent",
            why=f"it is a number of seconds, above 0 and at most {MAX_TTL_S} (31 years)",
        )
    return to_ttl_ms(float(seconds))


def to_delay_ms(seconds: float, name: str) -> int:
    """Like `to_duration_ms`, but 0 for a time that has passed."""
    check_seconds(seconds, name)
    return 0 if seconds <= 0 else to_duration_ms(seconds, name)


class Retries:
    """The options that say what happens to a job after a failed attempt."""

    def __init__(
        self, backoff: float | Sequence[float] | None, max_attempts: int | None, jitter: float = 0
    ) -> None:
        """TypeError or ControlError for options that make no sense."""
        if not isinstance(jitter, int | float):
            raise TypeError(f"jitter is a number, not {type(jitter).__name__}")
        if not 0 <= jitter <= 1 or (jitter and backoff is None):
            raise ControlError(
                "jitter needs a backoff, and is a share of it from 0 to 1",
                try_="backoff=10, jitter=0.5",
            )
        self._jitter = jitter
        self._doubles = not isinstance(backoff, Sequence)
        delays = backoff if isinstance(backoff, Sequence) else [backoff or 0]
        self._delays_ms = [to_delay_ms(delay, "backoff") for delay in delays]
        if not self._delays_ms:
            raise ControlError("a list for backoff needs a delay", try_="backoff=[10, 60, 600]")
        self._limit = None if max_attempts is None else as_integer(max_attempts, "max_attempts")
        if self._limit is not None and self._limit < 1:
            raise ControlError(
                f"max_attempts cannot be {self._limit}",
                why="it counts the first attempt too, so it is at least 1",
                try_="max_attempts=None for no limit",
            )

    @property
    def is_limited(self) -> bool:
        """Whether a job can use up its attempts."""
        return self._limit is not None

    def allows(self, attempt: int) -> bool:
        """Return whether a job may be delivered for this attempt; the first is 1."""
        return self._limit is None or attempt <= self._limit

    def delay_ms(self, attempt: int) -> int:
        """Return for how long a job backs off after this attempt has failed; 0: not at all."""
        least_ms = self._least_delay_ms(attempt)
        return least_ms + secrets.randbelow(int(self._jitter * least_ms) + 1)

    def _least_delay_ms(self, attempt: int) -> int:
        if not self._doubles:
            return self._delays_ms[min(attempt, len(self._delays_ms)) - 1]
        first_ms = self._delays_ms[0]
        doublings = min(attempt - 1, MAX_BACKOFF_MS.bit_length())
        return max(first_ms, min(first_ms << doublings, MAX_BACKOFF_MS))
