"""The search for a queue's next jobs. Its cost does not grow with the number of jobs.

A search reads the first keys of the ordinary and of the due jobs, with their claims but without
values. It reads further only past jobs that workers have, and where `DueIndex` knows of a better
job. Among the jobs that are not timed, it also reads past delay claims that outlast later ones.
"""

from itertools import count
from typing import NamedTuple

from zraft import clock
from zraft.client.aio.kv import first_page
from zraft.client.aio.prefixes import AsyncWait
from zraft.client.aio.queueing.cluster_time import read_time
from zraft.client.aio.requests import AsyncBaseClient
from zraft.client.recipes.due_index import BLOCK_JOBS
from zraft.client.recipes.job_keys import (
    DELAY_CLAIM,
    DELAYED,
    TIMED,
    QueueKeys,
    due_ms_of,
    first_slot_after,
)
from zraft.client.recipes.job_order import (
    ATTEMPTS_BEFORE_DEMOTION,
    FailingJobs,
    QueueMemory,
    StoredJob,
    in_claim_order,
)
from zraft.client.values.key_ranges import KeyRange
from zraft.machine.kv.commands import MAX_PAGE_ITEMS, key_after, prefix_end
from zraft.machine.kv.results import RangeResult

FIRST_PAGE = 8  # jobs
PAGE_GROWTH = 8
MAX_BLOCKS_FOR_AGE = 2  # in one search, while other workers race for the jobs
MIN_WAIT_MS = 2
MAX_WAIT_MS = 60_000  # for a job's time, because clocks may be corrected meanwhile
UNKNOWN_TIME_WAIT_MS = 500
DISPUTED_TIME_WAIT_MS = 1_000


class Found(NamedTuple):
    """The revisions that a search has seen, and the first visible jobs.

    `wait_ms` is when a job may become due, which changes no key. It is 0 if there is no such job,
    or no need to wait.
    """

    revisions: range
    visible: set[StoredJob]
    wait_ms: int


class _Page(NamedTuple):
    """The first jobs of a range of slots. `rest` is the slot after them; None: read no further."""

    revision: int
    jobs: list[StoredJob]
    visible: list[StoredJob]
    rest: bytes | None


class AsyncJobSearch:
    """Finds the jobs of a queue that are due, and that no worker has."""

    def __init__(
        self, client: AsyncBaseClient, keys: QueueKeys, memory: QueueMemory, wait: AsyncWait
    ) -> None:
        self.siblings = 0
        """For how many other consumers of its worker the search has to find jobs too."""
        self._client = client
        self._kv = client.kv
        self._keys = keys
        self._memory = memory
        self._wait = wait
        self._due_end: bytes | None = None  # of the timed slots that are due; None: claims decide

    async def run(self) -> Found:
        """Search once."""
        memory, wait_ms = self._memory, 0
        self._due_end = None
        pages = await self._search(b"", DELAYED, memory.ordinary)
        first = await self._first_slot(DELAYED)
        if first is not None and first < TIMED:
            pages += await self._search(DELAYED, TIMED, memory.delayed)
            first = await self._first_slot(TIMED)
        if first is not None:
            wait_ms = await self._search_timed(first, pages)
        memory.running = sum(
            len(page.jobs) - len(page.visible)
            for page in pages
            if page.jobs and not DELAYED <= page.jobs[0].slot < TIMED
        )
        return Found(range(pages[0].revision, pages[-1].revision + 1), _visible(pages), wait_ms)

    async def _search_timed(self, first: bytes, pages: list[_Page]) -> int:
        """Add the pages of the timed jobs, of which this is the first; return `Found.wait_ms`."""
        time = await read_time(self._client, self._memory, self._wait.request_timeout())
        if not time.earliest_ms:
            return UNKNOWN_TIME_WAIT_MS
        self._due_end = end = first_slot_after(time.earliest_ms)
        if first < end:
            pages += (due := await self._search(TIMED, end, self._memory.timed))
            if any(page.rest for page in due):
                await self._search_overdue(end, pages)
        if not all(job.keeps_failing for job in _visible(pages)):
            return 0
        upcoming = first if first >= end else await self._first_slot(end)
        if upcoming is None or (due_ms := due_ms_of(upcoming)) is None:
            return 0
        wait_ms = max(time.until(due_ms), time.reuse_until_ms - clock.now_ms(), MIN_WAIT_MS)
        return min(wait_ms, DISPUTED_TIME_WAIT_MS if time.is_disputed else MAX_WAIT_MS)

    async def _search_overdue(self, end: bytes, pages: list[_Page]) -> None:
        """Add the pages of due jobs that go before all that were found so far."""
        index, jobs = self._memory.due, self._keys.jobs
        start = index.unread_from(began_ms := clock.now_ms())
        if start < end:
            unread, timeout = KeyRange(jobs + start, jobs + end), self._wait.request_timeout()
            slots = [
                (item.key.removeprefix(jobs), item.create_revision)
                async for page in self._kv.pages(
                    unread,
                    keys_only=True,
                    pinned=False,
                    timeout=timeout,
                )
                for item in page.items
                if item.version <= ATTEMPTS_BEFORE_DEMOTION
            ]
            index.extend(start, end, slots, began_ms)
        for blocks_read in count():
            sound = in_claim_order(job for job in _visible(pages) if not job.keeps_failing)
            # Each job that a rival takes can make a block promise an older one than it has.
            by_age = blocks_read < MAX_BLOCKS_FOR_AGE or not self._memory.spread.width
            block = index.better_than(sound[0].slot if sound else None, end, by_age=by_age)
            if block is None:
                return
            pages.append(page := await self._read(block.start, block.end, 2 * BLOCK_JOBS))
            index.correct(block, [job.standing for job in page.visible if not job.keeps_failing])

    async def _search(self, first: bytes, end: bytes | None, failing: FailingJobs) -> list[_Page]:
        """Read a range of slots up to its first visible job that does not keep failing."""
        for_others = self._memory.running + self._memory.spread.width + self.siblings
        limit = min(FIRST_PAGE + for_others, MAX_PAGE_ITEMS)
        pages = [await self._read(first, end, limit)]
        has_skipped = False
        failing.round_revision = failing.round_revision or pages[0].revision
        while (rest := pages[-1].rest) and all(job.keeps_failing for job in pages[-1].visible):
            if (last := failing.last_near(rest)) >= rest:
                rest = key_after(last)
                has_skipped = True
                if end is not None and rest >= end:
                    break
            else:
                limit = _grown(limit)
            pages.append(await self._read(rest, end, limit))
        failing.note(job for page in pages for job in page.jobs)
        if has_skipped:
            pages += await self._visit_skipped(first, end, failing, pages[0].revision)
        return pages

    async def _visit_skipped(
        self,
        first: bytes,
        end: bytes | None,
        failing: FailingJobs,
        revision: int,
    ) -> list[_Page]:
        """Read up to the next job whose turn it is; begin a new round if there is none."""
        pages: list[_Page] = []
        end = min(key_after(failing.last), end or b"\xff")
        for _ in range(2):  # the rest of this round, and the start of the next
            rest: bytes | None = max(first, failing.turn)
            limit = FIRST_PAGE
            while rest is not None and rest < end:
                pages.append(page := await self._read(rest, end, limit))
                for job in page.visible:
                    if job.changed <= failing.round_revision or not job.keeps_failing:
                        failing.turn = job.slot
                        return pages
                rest = page.rest
                limit = _grown(limit)
            failing.turn = first
            failing.round_revision = revision
        return pages

    async def _read(self, start: bytes, end: bytes | None, limit: int) -> _Page:
        """Read the first claims of a range of slots, and the jobs for which those are complete."""
        keys = self._keys
        are_due = start >= TIMED and self._due_end is not None
        claims = await self._first_keys(keys.claims, start, end, limit, with_values=are_due)
        claimed = [claim.key.removeprefix(keys.claims) for claim in claims.items]
        held = {
            claim.key.removeprefix(keys.claims)
            for claim in claims.items
            if claim.value == DELAY_CLAIM
        }
        hidden = {*claimed} - held
        limit += 0 if claims.more else len(hidden)
        found = await self._first_keys(keys.jobs, start, end, limit)
        jobs = [
            StoredJob(
                slot := key.removeprefix(keys.jobs), created, changed, version - 1, slot in held
            )
            for key, _, created, changed, version, _ in found.items
        ]
        if claims.more:
            jobs = [job for job in jobs if job.slot <= claimed[-1]]
        # A job that was put or claimed between the two reads may have a claim by now.
        visible = [job for job in jobs if job.slot not in hidden and job.changed <= claims.revision]
        rest = None
        if further_jobs := found.total - len(jobs):
            rest = key_after(jobs[-1].slot if jobs else claimed[-1])
            further_claims = claims.total - sum(slot < rest for slot in claimed)
            is_searching = start >= DELAYED and not (are_due or visible)
            if is_searching and await self._are_all_held(rest, end, further_jobs, further_claims):
                rest = None
        return _Page(claims.revision, jobs, visible, rest)

    async def _are_all_held(self, start: bytes, end: bytes | None, jobs: int, claims: int) -> bool:
        """Return whether a range has as many claims as jobs, so that none of those is visible.

        Delay claims mostly end in slot order, but not after an outage, or if the clocks of
        producers differ. The numbers show a job that is due out of order.
        """
        if jobs <= claims:
            return True
        # The claims were counted first, so they lack those of jobs that were put meanwhile.
        return jobs <= (await self._first_keys(self._keys.claims, start, end, 1)).total

    async def _first_slot(self, start: bytes) -> bytes | None:
        found = await self._first_keys(self._keys.jobs, start, None, 1)
        return found.items[0].key.removeprefix(self._keys.jobs) if found.items else None

    async def _first_keys(
        self,
        prefix: bytes,
        start: bytes,
        end: bytes | None,
        limit: int,
        *,
        with_values: bool = False,
    ) -> RangeResult:
        keys = KeyRange(prefix + start, prefix_end(prefix) if end is None else prefix + end)
        timeout = self._wait.request_timeout()
        pages = self._kv.pages(keys, limit=limit, keys_only=not with_values, timeout=timeout)
        return await first_page(pages)


def _visible(pages: list[_Page]) -> set[StoredJob]:
    """Return the visible jobs, each as the last page has it."""
    return {*{job.slot: job for page in pages for job in page.visible}.values()}


def _grown(limit: int) -> int:
    return min(limit * PAGE_GROWTH, MAX_PAGE_ITEMS)
