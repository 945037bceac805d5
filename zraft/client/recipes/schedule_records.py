"""What the `periodic/` key of a schedule stores, and which period that makes due.

    0001800000000000{"format":2,"periods":"0 * * * * UTC","last_ms":null,"next_ms":1800003600000}

A record that was stored before 0.10.0 has only the digits.
"""

import re
from typing import Annotated, NamedTuple

import msgspec

from zraft.client.recipes.periods import Period, Periods

_RECORD = re.compile(rb"(00[0-9]{14})(.*)", re.DOTALL)
_TimeMs = Annotated[int, msgspec.Meta(ge=0, lt=10**14)]  # a datetime can hold it


class _Details(msgspec.Struct, tag_field="format", tag=2):
    periods: str | None
    last_ms: _TimeMs | None
    next_ms: _TimeMs | None


class ScheduleRecord(NamedTuple):
    """The state of a schedule. One of an earlier release lacks `periods` and `next_ms`."""

    served_ms: int
    """A period that began at this time or earlier gets no job any more."""
    periods: str | None
    """The `Periods.name` of the schedule that wrote the record."""
    last_ms: int | None
    """When the last period that got a job began."""
    next_ms: int | None

    def encode(self) -> bytes:
        """Return the stored bytes."""
        details = _Details(self.periods, self.last_ms, self.next_ms)
        return b"%016d%s" % (self.served_ms, msgspec.json.encode(details))

    def is_of(self, periods: Periods) -> bool:
        """Return whether a schedule with these periods wrote the record, as far as it tells."""
        if self.periods is None:
            return periods.at(self.served_ms).begins_ms == self.served_ms
        return self.periods == periods.name

    def owes_time_of(self, periods: Periods, until_ms: int) -> bool:
        """Return whether its next time has come by then, and these periods have that time too."""
        if self.next_ms is None or self.next_ms > until_ms:
            return False
        return periods.at(self.next_ms).begins_ms == self.next_ms


def decode_record(data: bytes) -> ScheduleRecord | None:
    """Return a stored record; None for any other value, such as that of a temporary key."""
    if (found := _RECORD.fullmatch(data)) is None:
        return None
    served_ms = int(found[1])
    try:
        details = msgspec.json.decode(found[2], type=_Details)
    except msgspec.DecodeError, UnicodeDecodeError:
        return ScheduleRecord(served_ms, None, served_ms, None)
    return ScheduleRecord(served_ms, details.periods, details.last_ms, details.next_ms)


def is_due(
    record: ScheduleRecord | None, periods: Periods, period: Period, served: Period | None
) -> bool:
    """Return whether to put a period's job. `served` is the last period that this process saw."""
    if period == served or (record is not None and record.served_ms >= period.begins_ms):
        return False
    if periods.starts_at_once or served is not None:
        return True
    # The time came before this process. It was missed only if a schedule had it even then.
    if record is None:
        return False
    return record.is_of(periods) or record.owes_time_of(periods, period.begins_ms)


def adopted(record: ScheduleRecord | None, periods: Periods, now_ms: int) -> ScheduleRecord | None:
    """Return the record that a schedule writes while no job is due; None if it need not.

    Its next process makes up for a missed time only if the record has its expression. So it also
    takes the record back from a process that ran the former expression during a rolling deploy.
    """
    period = periods.at(now_ms)
    if record is None:
        first = ScheduleRecord(period.begins_ms, periods.name, None, period.ends_ms)
        return None if periods.starts_at_once else first
    # A record from a clock that was ahead must expire, and a write would give it a new lease.
    if record.periods == periods.name or record.served_ms > now_ms:
        return None
    served_ms = max(record.served_ms, period.begins_ms)
    return ScheduleRecord(served_ms, periods.name, record.last_ms, period.ends_ms)
