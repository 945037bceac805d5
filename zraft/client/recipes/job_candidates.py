"""The jobs that a busy worker claims next, which all its consumers share.

They come from a read in an earlier acknowledgement. Like `QueueMemory`, they are only advice: the
transaction that claims one checks that it is free, and that no new job goes before it.
"""

from itertools import takewhile
from typing import NamedTuple

from zraft import clock
from zraft.client.net.threads import Mutex
from zraft.client.recipes.job_order import CANDIDATES, QueueMemory, StoredJob

CHAINED_CANDIDATES = CANDIDATES - 2  # the acknowledgement and the check of the order nest too
REFRESH_MS = 50  # only a read shows a job that another worker has released
MAX_AGE_MS = 500


class Draw(NamedTuple):
    """The jobs for one transaction to try, as they were at `revision`, and how many it reads."""

    jobs: list[StoredJob]
    revision: int
    read_limit: int


class Candidates:
    """Gives each consumer another first choice, so that they do not race each other."""

    def __init__(self, memory: QueueMemory, consumers: int) -> None:
        self._memory = memory
        self._siblings = consumers - 1
        self._lock = Mutex()  # never held across a request
        self._ready: list[StoredJob] = []
        self._drawn: set[StoredJob] = set()  # a read may be older than the claims of these
        self._revision = 0
        self._read_ms = 0
        self._is_reading = False

    def draw(self) -> Draw:
        """Return the next jobs. If they come with a `read_limit`, call `refill` or `forget`."""
        spread, siblings = self._memory.spread, self._siblings
        with self._lock:
            ready, age_ms = self._ready, clock.now_ms() - self._read_ms
            jobs = [ready.pop(0)] if ready and age_ms < MAX_AGE_MS else []
            self._drawn.update(jobs)
            if jobs and spread.width:  # leave out the jobs that the siblings are about to draw
                jobs = spread.candidates(jobs + ready[siblings:], CHAINED_CANDIDATES)
            is_outdated = spread.width or age_ms >= REFRESH_MS or len(ready) <= 2 * siblings
            limit = 0
            if is_outdated and not self._is_reading:
                self._is_reading = True
                limit = self._memory.running + CANDIDATES + spread.width + 5 * siblings
            return Draw(jobs, self._revision, limit)

    def refill(self, visible: list[StoredJob], revision: int) -> None:
        """Take the first jobs of the queue that have no claim, in their order."""
        pauses, now_ms = self._memory.pauses, clock.now_ms()
        if failing := [job for job in visible if job.keeps_failing]:
            pauses.note(revision, now_ms)
        # A failing job goes before those that are younger than its last attempt; a search finds it.
        turns = (job.changed for job in failing if not pauses.left_ms(job, now_ms))
        turn = min(turns, default=revision)
        with self._lock:
            self._drawn.intersection_update(visible)
            free = (job for job in visible if not (job.keeps_failing or job in self._drawn))
            self._ready = [*takewhile(lambda job: job.created <= turn, free)]
            self._revision, self._read_ms, self._is_reading = revision, now_ms, False

    def draw_from(self, found: list[StoredJob], searching: int) -> list[StoredJob]:
        """Return the jobs of a search to try, while so many other consumers search too."""
        with self._lock:
            self._drawn.intersection_update(found)
            first, *others = [*(job for job in found if job not in self._drawn)] or found
            self._drawn.add(first)
        self.discard(first.slot)
        return [first, *(others[searching:] or others)]

    def put_back(self, job: StoredJob) -> None:
        """Let a search draw a job again that its consumer has not got."""
        with self._lock:
            self._drawn.discard(job)

    def discard(self, slot: bytes) -> None:
        """Drop a job that a consumer has found by a search, or got instead of its first choice."""
        with self._lock:
            self._ready = [*(job for job in self._ready if job.slot != slot)]  # see `Mutex`

    def forget(self) -> None:
        """Drop all jobs, because another one may go before them."""
        with self._lock:
            self._ready, self._drawn, self._is_reading = [], set(), False
