"""Points in time in their usual spellings, as microseconds since 1970.

    how long ago       10min   1h 30m ago
    a time of today    14:05   9:05:30.25
    a date and time    2027-01-31 14:05   2027-01-31T14:05:30Z   2027-01-31 14:05 +01:00

A time is local unless it has a zone. Names of zones other than UTC are refused, because they are
ambiguous. As in `units`, a ValueError gives the reason.
"""

import re
from datetime import UTC, date, datetime, time, timedelta

from zraft.inputs.units import parse_duration_ms

_RULE = "write how long ago, a time of today, or a date and time; a zone is Z, UTC or like +01:00"

# `fromisoformat` alone reads 14.05 as 14:00:00.05, and a date with +02:00 as two o'clock.
_TIME = re.compile(
    r"(?:(?P<date>\d{4}-\d\d-\d\d)(?:T|\s+))?(?P<hour>\d\d?)(?P<rest>:\d\d(?::\d\d(?:[.,]\d+)?)?)"
    r"\s*(?P<zone>Z|UTC|[+-]\d\d(?::?[0-5]\d)?)?"
)
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND = timedelta(microseconds=1)


def parse_time_us(text: str, now_us: int) -> int:
    """Return the time that `text` means."""
    words = text.strip().upper()
    try:
        if found := _TIME.fullmatch(words):
            moment = _moment(found, _at(now_us))
        else:
            moment = _at(now_us - 1000 * _ago_ms(words))
        return (moment.astimezone() - _EPOCH) // _MICROSECOND
    except OverflowError:
        raise ValueError("its year is out of range") from None


def format_time(time_us: int) -> str:
    """Return a local time with its zone, as one word that `parse_time_us` reads exactly."""
    return _at(time_us).astimezone().isoformat(timespec="microseconds")


def _at(time_us: int) -> datetime:
    return _EPOCH + time_us * _MICROSECOND


def _ago_ms(words: str) -> int:
    try:
        return parse_duration_ms(words.removesuffix(" AGO"))
    except ValueError:
        raise ValueError(_RULE) from None


def _moment(found: re.Match[str], now: datetime) -> datetime:
    if int(found["hour"]) > 23:  # `fromisoformat` reads 24:00 as the start of the same day
        raise ValueError("the hour must be at most 23")
    zone = (found["zone"] or "").replace("UTC", "Z")
    of_day = time.fromisoformat(f"{found['hour']:0>2}{found['rest']}{zone}")
    today = now.astimezone(of_day.tzinfo).date()
    moment = datetime.combine(date.fromisoformat(found["date"]) if found["date"] else today, of_day)
    if zone:
        return moment
    first, second = (
        datetime.fromtimestamp(moment.replace(microsecond=0, fold=fold).timestamp(), UTC)
        for fold in (0, 1)
    )
    if first < second:
        zones = " or ".join(f"{one.astimezone():%z}" for one in (first, second))
        raise ValueError(f"the clocks passed that time twice; add its zone, {zones}")
    if first > second:
        raise ValueError("the clocks skipped that time")
    return moment
