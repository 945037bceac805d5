"""A node's worker, which runs real jobs on the real file, but at a simulated time."""

from collections.abc import Callable

from zraft.machine.apply import LONG_QUERY
from zraft.machine.base import CommandError, Ctx
from zraft.machine.database.file_pins import Answer, Attempt, Job, RunQuery
from zraft.machine.database.pinned_reader import PinnedReader
from zraft.protocol.client import Code
from zraft.testing.rng import RandomStream

LONG_SHARE = 0.3  # of the queries
DEATH_SHARE = 0.05  # of the jobs
DURATIONS_MS = (0, 5, 40, 400)


class SimWorker:
    """Implements `WorkerPort`. It reads the file when a job ends, as late as a real one may."""

    is_missing = False

    def __init__(self, kind: type, draws: RandomStream, now_ms: Callable[[], int]) -> None:
        self.attempt: Attempt = self._attempt
        self._reader = PinnedReader(kind)
        self._draws = draws
        self._now_ms = now_ms
        self._job: Job | None = None
        self._due_ms = 0

    @property
    def is_idle(self) -> bool:
        """Whether no job runs."""
        return self._job is None

    def _attempt(self, query: RunQuery, ctx: Ctx, call: bytes) -> bytes:
        if self._draws.chance(LONG_SHARE):
            raise CommandError(LONG_QUERY)
        return query(ctx, call)

    def check_variables(self) -> None:
        """Do nothing: this worker shares its node's process."""

    def begin(self, job: Job) -> None:
        """Start a job."""
        self._job = job
        self._due_ms = self._now_ms() + self._draws.pick(DURATIONS_MS)

    def cancel(self) -> None:
        """Drop the job."""
        self._job = None

    def receive(self) -> Answer | None:
        """Run the job if its time is over."""
        job = self._job
        if job is None or self._now_ms() < self._due_ms:
            return None
        self._job = None
        if self._draws.chance(DEATH_SHARE):
            return Answer(Code.INVALID, b"the worker has died")
        # A file that is no longer pinned may be unreadable, which the node then does not report.
        return self._reader.run(job)
