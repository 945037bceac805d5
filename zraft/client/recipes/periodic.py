"""`queue.every`: background work that puts one job in each period.

Any number of processes may run the same schedule, and none of them leads. The transaction that
puts a period's job also records that period in a key, and no job is put for that period or an
earlier one. Periods go by the cluster's time. The key expires, or a clock that was ahead would
silence the schedule long afterwards.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import TYPE_CHECKING, NamedTuple, Self, cast

from zraft.client.recipes.keepalive import OUTAGES, RETRY_S
from zraft.client.recipes.periods import describe_periods
from zraft.errors import ZraftError
from zraft.text import printable
lazy from zraft.client.recipes.keepalive import Job, Work
lazy from zraft.client.recipes.periods import Period, Periods
lazy from zraft.client.recipes.schedule_records import ScheduleRecord

if TYPE_CHECKING:
    from zraft.client.aio.factories import AsyncFactories
    from zraft.client.aio.requests import AsyncBaseClient

MAX_SLEEP_S = 10.0  # the time of day may jump
REFUSED_S = 2.0  # the pause after an error other than an outage

_logger = logging.getLogger("zraft")


class PeriodicPut(NamedTuple):
    """What a schedule puts, and how often. `key` records the last period that got its job."""

    queue: str
    key: bytes
    data: bytes
    priority: int
    periods: Periods


class Served(NamedTuple):
    """A period that needs no further job, the time until its end, and the record that was found."""

    period: Period
    wait_ms: int
    found: ScheduleRecord | None


class Schedule:
    """A periodic job that this process puts in the background; see `Queue.every`.

    It runs until `stop`, the end of a `with` or `async with` block, or the client's `close`.
    """

    def __init__(self, title: str, put: PeriodicPut, start: Callable[[Work], Job]) -> None:
        """Only `every` makes schedules."""
        self.error: ZraftError | None = None
        """Why the last put failed; None once a put has succeeded."""
        self._title = title
        self._put = put
        self._is_stopped = False
        self._has_warned = False
        self._job = start(self._run)

    def stop(self) -> None:
        """End this process's part in the schedule. A put that is under way may still happen."""
        self._is_stopped = True
        self._job.cancel()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.stop()

    async def _run(self, client: AsyncBaseClient) -> None:
        # A blocking client's background has an asyncio client of its own.
        queue = cast("AsyncFactories", client).queue(self._put.queue)
        last: Served | None = None
        while not client.is_closed:
            try:
                served = await queue._serve_period(self._put, last.period if last else None)
            except ZraftError as error:
                if type(error) is not type(self.error) and not client.is_closed:
                    _logger.warning("%s could not be put, and waits: %s", self._title, error)
                self.error = error
                await client.sleep(RETRY_S if isinstance(error, OUTAGES) else REFUSED_S)
            else:
                self.error = None
                if last is not None and served.found is not None and served.found != last.found:
                    self._note_writer(served.found)
                last = served
                await client.sleep(min(served.wait_ms / 1000, MAX_SLEEP_S))

    def _note_writer(self, record: ScheduleRecord) -> None:
        """Warn if a record that was written while this schedule ran has other periods."""
        if record.periods and record.periods != self._put.periods.name:
            self._warn_of_namesake(record.periods)

    def _note_earlier(self, earlier: Schedule) -> None:
        """Warn if the same client still runs a different schedule of this name."""
        own, other = self._put, earlier._put
        is_same = (own.periods.name, own.data) == (other.periods.name, other.data)
        if not (is_same or earlier._is_stopped):
            self._warn_of_namesake(other.periods.name)

    def _warn_of_namesake(self, periods: str) -> None:
        if not self._has_warned:
            text = (
                "%s shares its name with another schedule (every %s), so they can take each"
                " other's periods; unless one is replacing the other, give each a name of its own"
            )
            _logger.warning(text, self._title, printable(describe_periods(periods)))
        self._has_warned = True
