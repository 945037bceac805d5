"""Chooses the job that a worker tries next, from what its client remembers of the queue.

A job that keeps failing stays in its slot, because older workers know it by that. It would stay
first, and keep a worker from all others. So after a few attempts it yields to every job that was
put or tried before its last attempt, and it pauses.

The memory is only advice. A client without it reads more, and pauses longer, but loses no job.
Threads share it without a lock, so each attribute is replaced as a whole.
"""

import secrets
from bisect import bisect_right
from collections.abc import Iterable
from typing import NamedTuple
from weakref import WeakKeyDictionary, WeakValueDictionary

from zraft import clock
from zraft.client.recipes.due_index import DueIndex
from zraft.client.recipes.job_keys import DELAYED, due_ms_of, standing_of
from zraft.client.recipes.periodic import Schedule

ATTEMPTS_BEFORE_DEMOTION = 3  # then a job goes behind the others, and pauses
FIRST_PAUSE_MS = 100
MAX_PAUSE_MS = 10_000
MAX_STAGGER_MS = 1_000
STAGGERED_CLAIMS = 16  # after a first lost race, so many claims fit into the random delay
CANDIDATES = 8  # of one transaction, which nests one for each; the store allows no more
MAX_SPREAD = 120
MAX_AGREEING_MS = 2_000  # between the bounds of the time; a reading's age explains up to half
MAX_REMEMBERED = 1_000  # queues of a client, and priorities of a queue


class StoredJob(NamedTuple):
    """A job without its value. `changed` is the revision of its put, or of its last claim."""

    slot: bytes
    created: int
    changed: int
    attempts: int
    is_held: bool = False
    """Whether the job is due, but still has its delay claim."""

    @property
    def keeps_failing(self) -> bool:
        """Whether the job was claimed so often in this slot that it yields to others."""
        return self.attempts >= ATTEMPTS_BEFORE_DEMOTION

    @property
    def standing(self) -> tuple[bytes, bytes]:
        """What sorts jobs by priority and age."""
        return standing_of(self.slot, self.created)


def in_claim_order(visible: Iterable[StoredJob]) -> list[StoredJob]:
    """Return jobs in the order in which to try them."""
    jobs = sorted(visible)
    failing = sorted((job for job in jobs if job.keeps_failing), key=lambda job: job.changed)
    ordinary = [job for job in jobs if not job.keeps_failing and job.slot < DELAYED]
    due = [job for job in jobs if not job.keeps_failing and job.slot >= DELAYED]
    others = _merged(ordinary, due) if due else ordinary
    if not others:
        return failing
    return [job for job in failing if job.changed < others[0].created] + others


def _merged(ordinary: list[StoredJob], due: list[StoredJob]) -> list[StoredJob]:
    """Put each due job before the first ordinary one that is younger, or less urgent.

    Due jobs that meet in one place go by priority, then by their time, and then by age.
    """
    standings = [job.standing for job in ordinary]
    places = [(place, b"\xff", 0, b"", job) for place, job in enumerate(ordinary)]
    for job in due:
        standing = job.standing
        place = bisect_right(standings, standing)
        places.append((place, standing[0], due_ms_of(job.slot) or 0, standing[1], job))
    return [job for *_, job in sorted(places)]


class FailingJobs:
    """Where the failing jobs of one range of slots end, and which of them has the next turn.

    New jobs line up behind the others of their priority. So a search for them can skip what an
    earlier search has found to be failing. The skipped jobs are visited in rounds instead.
    """

    def __init__(self) -> None:
        self.turn = b""
        """The slot at which the round goes on."""
        self.round_revision = 0
        """A job that has changed after this revision has had its turn in this round."""
        self._last: dict[bytes, bytes] = {}  # by group: the slot up to which all jobs were failing

    @property
    def last(self) -> bytes:
        """The last slot that a search may skip."""
        return max(self._last.values(), default=b"")

    def last_near(self, slot: bytes) -> bytes:
        """Return the last slot to which a search that has reached this one may skip."""
        return self._last.get(_group_of(slot), b"")

    def note(self, jobs: Iterable[StoredJob]) -> None:
        """Learn from all jobs that a search has read, in order, from the start of the range."""
        last = dict(self._last) if len(self._last) < MAX_REMEMBERED else {}
        ended: set[bytes] = set()
        for job in jobs:
            group = _group_of(job.slot)
            if not job.keeps_failing:
                ended.add(group)
            elif group not in ended:
                last[group] = max(job.slot, last.get(group, b""))
        self._last = last


def _group_of(slot: bytes) -> bytes:
    """Return what the slots have in common at whose end a new job like this one would go."""
    return DELAYED if slot >= DELAYED else standing_of(slot)[0]


class Pauses:
    """Tells how long failing jobs still pause.

    The store has no times, only revisions. So this notes when the client saw each revision. A job
    has been pausing since the first of those that includes its last claim.
    """

    def __init__(self) -> None:
        self._seen: tuple[tuple[int, int], ...] = ()  # revision and time, oldest first

    def note(self, revision: int, now_ms: int) -> None:
        """Record a revision at which a failing job was visible."""
        seen = self._seen
        if seen and revision == seen[-1][0]:
            return
        expired = sum(now_ms - at_ms >= MAX_PAUSE_MS for _, at_ms in seen)
        self._seen = (*seen[max(0, expired - 1) :], (revision, now_ms))

    def left_ms(self, job: StoredJob, now_ms: int) -> int:
        """Return for how long a job is not to be tried yet."""
        if not job.keeps_failing:
            return 0
        doublings = min(job.attempts - ATTEMPTS_BEFORE_DEMOTION, MAX_PAUSE_MS.bit_length())
        pause_ms = min(FIRST_PAUSE_MS << doublings, MAX_PAUSE_MS)
        times_ms = (at_ms for revision, at_ms in self._seen if revision >= job.changed)
        return max(0, next(times_ms, now_ms) + pause_ms - now_ms)


class Stagger:
    """A random delay that keeps polling workers from racing for the same job.

    It grows with each lost race and shrinks with each won one, so a lone worker has none.
    """

    def __init__(self) -> None:
        self._window_ms = 0

    def draw_ms(self) -> int:
        """Return how long to wait before the next look at the queue."""
        return secrets.randbelow(self._window_ms + 1)

    def note_race(self, *, is_won: bool, took_ms: int) -> None:
        """Record the outcome of a claim that followed a wait."""
        if is_won:
            self._window_ms = self._window_ms * 3 // 4
        else:
            wanted_ms = max(2 * self._window_ms, STAGGERED_CLAIMS * max(1, took_ms))
            self._window_ms = min(wanted_ms, MAX_STAGGER_MS)


class Spread:
    """Keeps busy workers from all trying the same jobs.

    A worker always tries the first job first. If that is gone, it falls back on a random sample of
    the next ones. Their number grows with each lost race, and shrinks with each won one.
    """

    def __init__(self) -> None:
        self.width = 0
        """From how many more than the first `CANDIDATES` jobs the sample is drawn."""

    def candidates(self, ready: list[StoredJob], most: int = CANDIDATES) -> list[StoredJob]:
        """Return the jobs for one transaction to try, in order."""
        if not self.width:
            return ready[:2]  # each one costs the nodes time
        places = range(1, min(len(ready), CANDIDATES + self.width))
        drawn = secrets.SystemRandom().sample(places, min(len(places), most - 1))
        return [ready[place] for place in (0, *sorted(drawn))]

    def note_race(self, place: int | None) -> None:
        """Record which of the candidates the worker got; None: none."""
        if place is None:
            self.width = min(2 * self.width + CANDIDATES, MAX_SPREAD)
        elif place < CANDIDATES // 2:
            self.width = max(self.width - 1, CANDIDATES if place else 0)
        else:
            self.width = min(self.width + CANDIDATES // 2, MAX_SPREAD)


class TimeReading(NamedTuple):
    """Bounds of the cluster's time at some moment between `asked_ms` and `read_ms`.

    Those two and `reuse_until_ms` are by `clock.now_ms`.
    """

    earliest_ms: int
    latest_ms: int
    asked_ms: int
    read_ms: int
    reuse_until_ms: int

    @property
    def is_disputed(self) -> bool:
        """Whether clocks disagree, and the voter that would decide between them is silent."""
        return self.latest_ms - self.earliest_ms > MAX_AGREEING_MS

    def latest_at(self, moment_ms: int) -> int:
        """Return a time that the cluster's has not passed at this moment of `clock.now_ms`."""
        return self.latest_ms + max(0, moment_ms - self.asked_ms)

    def until(self, due_ms: int) -> int:
        """Return how long the cluster's time takes at most to reach a time."""
        return due_ms - self.earliest_ms - (clock.now_ms() - self.read_ms)


class QueueMemory:
    """What one client remembers of one queue."""

    def __init__(self) -> None:
        self.ordinary = FailingJobs()
        self.delayed = FailingJobs()
        self.timed = FailingJobs()
        self.due = DueIndex()
        self.time: TimeReading | None = None
        self.dispute = range(0)
        """From when to when, by `clock.now_ms`, delays have lately found the time disputed.

        The start limits how long they wait together. The end tells a new dispute from this one.
        """
        self.running = 0
        """How many jobs the last search has found with other workers."""
        self.spread = Spread()
        self.pauses = Pauses()
        self.stagger = Stagger()
        self.schedules: WeakValueDictionary[bytes, Schedule] = WeakValueDictionary()
        """The latest schedule with each key."""
        self.is_line_denied = False
        """Whether the user's rights cover only the jobs. Each refusal goes to the audit log."""
        self.are_errors_denied = False
        """The same, for the keys that hold errors."""


_memories: WeakKeyDictionary[object, dict[bytes, QueueMemory]] = WeakKeyDictionary()


def memory_of(client: object, prefix: bytes) -> QueueMemory:
    """Return a client's memory of a queue. Programs often make a new `Queue` for each job."""
    queues = _memories.setdefault(client, {})
    if prefix not in queues and len(queues) >= MAX_REMEMBERED:
        queues.clear()
    return queues.setdefault(prefix, QueueMemory())
