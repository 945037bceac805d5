"""When the periods of a schedule begin: every so many seconds, or by a cron expression."""

from collections.abc import Iterator
from datetime import UTC, datetime, timezone, tzinfo
from itertools import islice, takewhile
from typing import NamedTuple, Protocol
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

lazy from cronsim import CronSim, CronSimError

from zraft.client.values.job_options import MAX_DELAY_MS, to_duration_ms
from zraft.errors import ControlError

MIN_MARGIN_MS = 30_000  # for a put that an outage has held up
LOOK_BACK = 3  # minutes that a cron expression names
FIELDS = 5  # of a cron expression without seconds
NICKNAMES = {
    "@HOURLY": "0 * * * *",
    "@DAILY": "0 0 * * *",
    "@MIDNIGHT": "0 0 * * *",
    "@WEEKLY": "0 0 * * 0",
    "@MONTHLY": "0 0 1 * *",
    "@YEARLY": "0 0 1 1 *",
    "@ANNUALLY": "0 0 1 1 *",
}


class Period(NamedTuple):
    """One period, in milliseconds since the epoch."""

    begins_ms: int
    ends_ms: int
    next_ends_ms: int

    @property
    def remember_ms(self) -> int:
        """For how long the store remembers that the period has got its job."""
        until_ms = max(self.next_ends_ms, self.ends_ms + MIN_MARGIN_MS)
        return min(until_ms - self.begins_ms, MAX_DELAY_MS)


class Periods(Protocol):
    """The periods of a schedule."""

    name: str
    """With the job's value, this identifies a schedule that has no name. It is stored."""
    starts_at_once: bool
    """Whether a new schedule puts a job for the period that it starts in."""

    def at(self, time_ms: int) -> Period:
        """Return the period that has this time."""
        ...


def periods_of(period: float | str, tz: str | tzinfo | None) -> Periods:
    """Return the periods for the arguments of `every`; TypeError, ControlError."""
    if isinstance(period, str):
        return _Cron(period, _zone(tz))
    if tz is not None:
        raise ControlError("tz needs a cron expression", try_='every("0 9 * * *", value, tz=…)')
    return _Interval(to_duration_ms(period, "period"))


def describe_periods(name: str) -> str:
    """Return a `Periods.name` for people."""
    return f"{float(name) / 1000:.15g} s" if name.isdecimal() else name


class _Interval:
    starts_at_once = True

    def __init__(self, length_ms: int) -> None:
        self.name = str(length_ms)
        self._length_ms = length_ms

    def at(self, time_ms: int) -> Period:
        length_ms = self._length_ms
        begins_ms = time_ms - time_ms % length_ms
        return Period(begins_ms, begins_ms + length_ms, begins_ms + 2 * length_ms)


class _Cron:
    starts_at_once = False

    def __init__(self, expression: str, zone: tzinfo) -> None:
        words = " ".join(expression.upper().split())
        words = NICKNAMES.get(words, words)
        self.name = f"{words} {zone}"
        # With a field for seconds, cronsim would skip or repeat a time where clocks change.
        has_seconds = len(words.split()) == FIELDS + 1
        seconds, self._expression = words.split(maxsplit=1) if has_seconds else ("0", words)
        self._zone = zone
        self._last = Period(0, 0, 0)
        try:
            next(self._minutes(0))
            self._seconds = _seconds_of(seconds)
        except (CronSimError, StopIteration) as error:
            raise ControlError(
                f"{expression!r} is no cron expression",
                why=str(error).lower() or "no date matches it",
                try_=(
                    'minute, hour, day, month and weekday: "30 7 * * MON-FRI"',
                    'a week begins on Sunday, so write a weekend as "SAT,SUN"',
                ),
            ) from None

    def at(self, time_ms: int) -> Period:
        if not self._last.begins_ms <= time_ms < self._last.ends_ms:
            # Where clocks change, only the forward direction gives the times that cron would.
            now_s = time_ms // 1000
            from_s = min(islice(self._minutes(now_s, reverse=True), LOOK_BACK)) - 1
            times = (at + second for at in self._minutes(from_s) for second in self._seconds)
            begins_s, ends_s = next(times), next(times)
            while ends_s <= now_s:
                begins_s, ends_s = ends_s, next(times)
            self._last = Period(1000 * begins_s, 1000 * ends_s, 1000 * next(times))
        return self._last

    def _minutes(self, from_s: int, *, reverse: bool = False) -> Iterator[int]:
        """Yield the expression's minutes after or before this one, in seconds since the epoch."""
        start = datetime.fromtimestamp(from_s, self._zone)
        for time in CronSim(self._expression, start, reverse=reverse):
            yield int(time.timestamp())


def _seconds_of(field: str) -> list[int]:
    """Return the seconds of a minute that this field names; CronSimError."""
    times = CronSim(f"{field} * * * * *", datetime.fromtimestamp(59, UTC))
    return [time.second for time in takewhile(lambda time: time.minute == 1, times)]


def _zone(tz: str | tzinfo | None) -> tzinfo:
    if tz is None or tz == "UTC":
        return UTC
    if isinstance(tz, ZoneInfo | timezone):
        return tz
    if not isinstance(tz, str):
        raise TypeError(f"tz is the name of a time zone or a ZoneInfo, not {type(tz).__name__}")
    try:
        return ZoneInfo(tz)
    except ZoneInfoNotFoundError, ValueError, OSError:
        raise ControlError(
            f"there is no time zone {tz!r} on this host",
            try_=('a name such as "Europe/Berlin"', "pip install tzdata    # if it has none"),
        ) from None
