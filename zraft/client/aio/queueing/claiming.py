"""A worker's wait for a job, up to the transaction that claims it.

Only that transaction decides who has a job. Everything else here keeps workers from racing for it,
because each lost race costs log entries. Busy workers name several jobs in that transaction, and
get the first that is free (`Spread`).

Workers that wait for long stand in line. Each puts a key with the lease for its future claim. The
first watches the queue, and each other one its predecessor. The first takes the next job, and
leaves the line with its claim. A paused or dead worker must not hold up the line. So the others
look at the queue now and then. One that finds the line stalled beside a job takes that job, and
removes the places ahead. No worker skips a job, or a lone one would get them out of order.

Workers that only poll must write nothing while the queue is empty, so they cannot stand in line.
They look at the queue after a random delay instead (`Stagger`).
"""

from collections.abc import Callable, Sequence
from functools import partial
from math import sqrt

from zraft import clock
from zraft.client.aio.leases import AsyncKeyLease
from zraft.client.aio.prefixes import AsyncWait, Blocked, read_all
from zraft.client.aio.queueing.search import AsyncJobSearch
from zraft.client.aio.requests import AsyncBaseClient
from zraft.client.recipes.job_keys import DELAY_CLAIM, QueueKeys, claim_of
from zraft.client.recipes.job_order import StoredJob, in_claim_order, memory_of
from zraft.client.recipes.keepalive import OUTAGES
from zraft.client.recipes.wait_queue import this_process
from zraft.client.values.arguments import as_bytes, to_ttl_ms
from zraft.client.values.key_ranges import KeyRange
from zraft.client.values.transactions import Conditions
from zraft.errors import Full, InvalidCommand, PermissionDenied, TimedOut
from zraft.machine.kv.commands import (
    MAX_OPERATIONS,
    Compare,
    Delete,
    DeleteRange,
    Get,
    Operation,
    Relation,
    Set,
    Target,
    Txn,
    key_after,
    prefix_end,
)
from zraft.machine.kv.results import KeyValue, TxnResult

MAX_POLL_S = 5.0  # a wait that is no longer than this does not stand in line
MIN_LINE_TTL_MS = 3_000  # a shorter lease would cost more renewals than the line saves
FRESH_SHARE = 0.95  # of the visibility; a lease with less is renewed before a claim
STALLED_MS = 1_000  # for which jobs are left to the workers ahead


class AsyncClaimant:
    """One wait for a job. Repeat `attempt`, and call `leave` in the end."""

    def __init__(
        self,
        client: AsyncBaseClient,
        keys: QueueKeys,
        title: str,
        visibility: float,
        wait: AsyncWait,
    ) -> None:
        self._client = client
        self._keys = keys
        self._title = title
        self._visibility = visibility
        self._wait = wait
        self._memory = memory_of(client, keys.prefix)
        self._search = AsyncJobSearch(client, keys, self._memory, wait)
        self._new_lease: Callable[[], AsyncKeyLease] = partial(AsyncKeyLease, client, visibility)
        self._lease: AsyncKeyLease | None = None
        self._place = b""  # this worker's key in the line
        self._may_line_up = True
        self._has_waited = False
        self._first_place: tuple[bytes, int] | None = None  # and since when there are jobs for it

    async def attempt(self) -> tuple[KeyValue, AsyncKeyLease] | Blocked:
        """Claim a job, and return it with the claim's lease, which the caller has to end."""
        if self._lease is not None and not self._lease.left:
            await self.leave(is_cut_off=self._wait.is_cut_off)
        if self._has_waited and not self._place and (delay_ms := self._memory.stagger.draw_ms()):
            await self._client.sleep(min(delay_ms / 1000, self._wait.left()))
        try:
            found = await self._take()
        except OUTAGES:
            await self.leave(is_cut_off=True)  # a claim with an unknown outcome ends with the lease
            raise
        if isinstance(found, Blocked):
            self._has_waited = True
            if not self._place:
                await self.leave(is_cut_off=False)
        return found

    async def leave(self, *, is_cut_off: bool) -> None:
        """Give up the lease, and with it the place in the line."""
        lease, self._lease = self._lease, None
        self._place = b""
        if lease is not None:
            await lease.abandon(is_cut_off=is_cut_off)

    async def _take(self) -> tuple[KeyValue, AsyncKeyLease] | Blocked:
        """Claim a job. If other workers are faster, try the next ones until the time is up."""
        has_lined_up = False
        while True:
            # At its deadline, a worker takes any visible job: it heeds neither line nor pauses.
            is_last = not self._wait.left()
            line_revision, ahead = (0, []) if is_last else await self._read_line()
            revisions, visible, due_in_ms = await self._search.run()
            ready, pause_ms = self._choose(visible, revisions[-1], heeds_pauses=not is_last)
            overtakes = self._is_stalled(ahead, has_jobs=bool(ready))
            if ready and (overtakes or not ahead):
                if found := await self._race_for(ready, revisions[0], overtakes=overtakes):
                    return found
            elif not has_lined_up and await self._line_up():
                has_lined_up = True
            elif ahead:
                look_again_s = STALLED_MS / 1000 * (1 if ready else sqrt(len(ahead)))
                return self._idle(KeyRange(ahead[-1]), line_revision, look_again_s)
            else:
                wait_ms = 0 if is_last else min(filter(None, (pause_ms, due_in_ms)), default=0)
                return self._idle(self._changes, revisions[0], wait_ms / 1000 or None)

    @property
    def _changes(self) -> KeyRange:
        """The keys whose changes can make a job visible."""
        return KeyRange(self._keys.claims, prefix_end(self._keys.jobs))

    def _idle(self, keys: KeyRange, revision: int, retry_s: float | None) -> Blocked:
        error = TimedOut(f"{self._title} has no job available", try_="wait longer")
        lost = self._lease.lost if self._lease is not None and self._place else None
        return Blocked(error, keys, revision, lost, retry_s=retry_s)

    def _choose(
        self, visible: set[StoredJob], revision: int, *, heeds_pauses: bool
    ) -> tuple[list[StoredJob], int]:
        """Return the jobs to try, in order, and the time until the next pause ends; 0 if none."""
        pauses, now_ms = self._memory.pauses, clock.now_ms()
        if any(job.keeps_failing for job in visible):
            pauses.note(revision, now_ms)
        left_ms = {job: pauses.left_ms(job, now_ms) if heeds_pauses else 0 for job in visible}
        ready = in_claim_order(job for job in visible if not left_ms[job])
        return ready, min(filter(None, left_ms.values()), default=0)

    # The line

    async def _line_up(self) -> bool:
        """Join the line if that is worthwhile and possible; return whether this worker did."""
        if self._place or not self._may_line_up or self._wait.left() <= MAX_POLL_S:
            return False
        if self._memory.is_line_denied or to_ttl_ms(self._visibility) < MIN_LINE_TTL_MS:
            return False
        try:
            lease = await self._own_lease()
            place = b"%s%016x" % (self._keys.waiting, lease.id)
            kv, timeout = self._client.once().kv, self._wait.request_timeout()
            await kv.put(place, b"", lease=lease.id, timeout=timeout)
        except Full:  # the reserve is used up
            self._may_line_up = False
            return False
        except PermissionDenied:
            self._memory.is_line_denied = True
            return False
        except InvalidCommand:  # the lease has ended; the next attempt takes another
            return False
        self._place = place
        return True

    async def _read_line(self) -> tuple[int, list[bytes]]:
        """Return a revision, and the places ahead of this worker's; none if it has no place."""
        if not self._place:
            return 0, []
        line = KeyRange(self._keys.waiting, key_after(self._place))
        timeout = self._wait.request_timeout()
        try:
            revision, items = await read_all(self._client.kv, line, timeout=timeout)
        except PermissionDenied:
            self._memory.is_line_denied = True
            await self.leave(is_cut_off=False)
            return 0, []
        places = [item.key for item in items]
        if self._place not in places:  # a worker behind took this one for dead
            self._place = b""
            return 0, []
        return revision, places[:-1]

    def _is_stalled(self, ahead: list[bytes], *, has_jobs: bool) -> bool:
        """Return whether the first worker in line has left jobs for so long that it will not come.

        They need not be the same jobs, because busy workers take some without standing in line.
        """
        now_ms = clock.now_ms()
        if not (ahead and has_jobs):
            self._first_place = None
        elif self._first_place is None or self._first_place[0] != ahead[0]:
            self._first_place = ahead[0], now_ms
        return self._first_place is not None and now_ms - self._first_place[1] >= STALLED_MS

    # The claim

    async def _own_lease(self) -> AsyncKeyLease:
        if self._lease is None:
            self._lease = self._new_lease()
        if not self._lease._id:
            await self._lease.grant(timeout=self._wait.request_timeout())
        return self._lease

    async def _race_for(
        self, ready: list[StoredJob], revision: int, *, overtakes: bool
    ) -> tuple[KeyValue, AsyncKeyLease] | Blocked | None:
        """Claim one of the first of these jobs; None: search again."""
        began_ms = clock.now_ms()
        is_new = self._lease is None
        lease = await self._own_lease()
        # Work that blocks the renewals needs the whole visibility, also after a wait in line.
        if not is_new and 0 < lease.left < FRESH_SHARE * self._visibility:
            await lease.renew_now(timeout=self._wait.request_timeout())
        candidates = self._memory.spread.candidates(ready)
        if any(job.is_held for job in candidates):
            await self._end_holds([*candidates, *ready])
        claimed = await self._claim(candidates, lease, overtakes=overtakes) if lease.left else None
        if self._has_waited and not self._place:
            took_ms = clock.now_ms() - began_ms
            self._memory.stagger.note_race(is_won=claimed is not None, took_ms=took_ms)
        if claimed is not None:
            self._lease = None
            self._place = b""
            return claimed, lease
        if not lease.left:
            why = f"a visibility of {self._visibility:g} s expires before the cluster has answered"
            return Blocked(TimedOut(f"no job of {self._title} could be claimed", why=why))
        if self._wait.is_overdue():
            what = f"other workers were first at each job of {self._title}"
            return Blocked(TimedOut(what, try_="wait longer"), self._changes, revision)
        return None

    async def _end_holds(self, due: list[StoredJob]) -> None:
        """Delete the delay claims of due jobs. A claim must be a new key, for its fencing token."""
        t = Conditions()
        held = dict.fromkeys(self._keys.claims + job.slot for job in due if job.is_held)
        for claim in [*held][:MAX_OPERATIONS]:
            one = t.then.txn()
            one.check(one.value(claim) == DELAY_CLAIM)
            one.then.delete(claim)
        await self._client.idempotent().kv.transact(t.txn, timeout=self._wait.request_timeout())

    async def _claim(
        self, candidates: list[StoredJob], lease: AsyncKeyLease, *, overtakes: bool
    ) -> KeyValue | None:
        """Claim the first job that is free, and leave the line; None if other workers have all."""
        leaving: list[Operation] = []
        if overtakes:
            leaving.append(DeleteRange(self._keys.waiting, self._place))
        if self._place:
            leaving.append(Delete(self._place))
        txn = claim_first_free(self._keys, candidates, lease.id, leaving)
        try:
            kv = self._client.once().kv
            result = await kv.transact(txn, timeout=self._wait.request_timeout())
        except InvalidCommand:
            if not await lease.is_over(timeout=self._wait.request_timeout()):
                raise
            lease.lost.set()
            return None
        place, item = winner_of(result)
        self._memory.spread.note_race(place)
        if item is not None:
            lease.guard(claim_of(item.key)[0], item.mod_revision, item.mod_revision, lease.lost)
        return item


def claim_first_free(
    keys: QueueKeys, candidates: list[StoredJob], lease: int, also: Sequence[Operation] = ()
) -> Txn:
    """Return a transaction that claims and reads the first free job, with further operations."""
    owner = as_bytes(this_process())
    nested: list[Txn] = []
    for job in reversed(candidates):
        key, claim = keys.jobs + job.slot, keys.claims + job.slot
        if job.keeps_failing:  # if another worker has tried it since the search, it pauses first
            is_same = Compare(Target.MOD_REVISION, Relation.EQUAL, key, job.changed)
        else:
            is_same = Compare(Target.VERSION, Relation.GREATER, key, 0)
        is_free = Compare(Target.VERSION, Relation.EQUAL, claim, 0)
        count_attempt = Set(key, None)  # in the job's version
        then = [Set(claim, owner, lease), *also, count_attempt, Get(key)]
        nested = [Txn([is_same, is_free], then, nested)]
    return nested[0]


def winner_of(result: TxnResult) -> tuple[int, KeyValue] | tuple[None, None]:
    """Return which of the nested transactions has succeeded, and the job that it has read."""
    place = 0
    while not result.succeeded:
        if not result.responses:
            return None, None
        (nested,) = result.responses
        assert isinstance(nested, TxnResult)
        result, place = nested, place + 1
    item = result.responses[-1]
    assert isinstance(item, KeyValue)
    return place, item
