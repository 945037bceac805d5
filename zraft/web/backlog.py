"""How late the work of each queue is: its oldest due job, and its overdue schedules."""

from typing import NamedTuple

from zraft import clock
from zraft.client.aio.queueing.inspection import AsyncInspector, queue_names
from zraft.client.aio.queueing.schedules import schedules_of
from zraft.client.aio.requests import AsyncBaseClient
from zraft.client.recipes.job_keys import ALL_QUEUES, claim_of, due_ms_of, wall_time_ms
from zraft.machine.kv.results import KeyValue

MAX_ERROR = 0.05  # of an age that follows from a revision


class Backlog(NamedTuple):
    """How late one queue is."""

    oldest_ms: int = 0
    overdue_schedules: int = 0


class RevisionAges:
    """Dates revisions by when this process first saw them. An age is never too high."""

    def __init__(self) -> None:
        self.sightings: list[tuple[int, int]] = []  # revision and time, the oldest first

    def note(self, revision: int, now_ms: int) -> None:
        """Record the store's revision. Older sightings are thinned out, so they stay few."""
        kept: list[tuple[int, int]] = []
        for seen, at_ms in (*self.sightings, (revision, now_ms)):
            if len(kept) > 1 and at_ms - kept[-2][1] <= MAX_ERROR * (now_ms - at_ms):
                kept.pop()
            kept.append((seen, at_ms))
        self.sightings = kept

    def age_ms(self, revision: int, now_ms: int) -> int:
        """Return for how long a revision has certainly existed."""
        return next((now_ms - at_ms for seen, at_ms in self.sightings if seen >= revision), 0)


async def read_backlogs(client: AsyncBaseClient, ages: RevisionAges) -> dict[str, Backlog]:
    """Return the backlog of each queue."""
    ages.note((await client.kv.entry(ALL_QUEUES)).revision, clock.now_ms())
    backlogs = {}
    for name in await queue_names(client, "", None):
        heads = await AsyncInspector(client, name, None).heads()
        backlogs[name] = Backlog(
            max((_waited_ms(job, ages) for job in heads), default=0),
            sum(one.is_overdue for one in await schedules_of(client, name)),
        )
    return backlogs


def _waited_ms(job: KeyValue, ages: RevisionAges) -> int:
    due_ms = due_ms_of(claim_of(job.key)[1])
    if due_ms is None:  # the store records no time of a put
        return ages.age_ms(job.create_revision, clock.now_ms())
    return max(0, wall_time_ms() - due_ms)
