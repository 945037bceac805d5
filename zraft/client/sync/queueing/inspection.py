# Generated from zraft/client/aio/queueing/inspection.py by scripts/unasync.py: edit that file.
"""Counting and listing the jobs of queues, without a write.

The store counts a range without reading it. So the cost of `counts` grows only with the jobs that
are running, and with the delayed jobs that are not timed or whose claims have outlasted their time.
"""

from collections.abc import Iterator, Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

from zraft.client.sync.kv import SCAN_ATTEMPTS, first_page
from zraft.client.sync.queueing.cluster_time import known_time
from zraft.client.sync.requests import BaseClient
from zraft.client.recipes.job_errors import JobError, decode_error
from zraft.client.recipes.job_keys import (
    ALL_QUEUES,
    DEAD_SUFFIX,
    DEFERRED,
    DELAY_CLAIM,
    DELAYED,
    TIMED,
    QueueKeys,
    claim_of,
    due_ms_of,
    first_slot_after,
    id_text,
    is_carrier,
    is_indexed,
    is_job_id,
    is_short_id,
    origin_of,
    priority_of,
    standing_of,
)
from zraft.client.recipes.job_order import memory_of
from zraft.client.recipes.wait_queue import recipe_name
from zraft.client.values.job_info import JobInfo, JobState, QueueCounts, as_datetime
from zraft.client.values.key_ranges import KeyRange
from zraft.errors import Compacted, PermissionDenied
from zraft.machine.kv.commands import MAX_KEY_BYTES, MAX_PAGE_ITEMS, key_after, prefix_end
from zraft.machine.kv.results import KeyValue

MAX_SEARCHED = 500  # of the jobs that are due first, for one that 0.15.0 has moved without an error
MAX_OWN_IDS = 5_000  # only a scan finds the `id=` of a job
MAX_PRIORITIES = 100  # each one costs `heads` a read
_END = b"\xff"  # after all slots


def _at_one_revision[Result](
    client: BaseClient,
    key: bytes,
    timeout: float | None,
    read: Callable[[int], Result],
) -> Result:
    """Call `read` with the newest revision, and again if that is compacted. `key` is readable."""
    attempts_left = SCAN_ATTEMPTS
    while True:
        try:
            return read((client.kv.entry(key, timeout=timeout)).revision)
        except Compacted:
            if not (attempts_left := attempts_left - 1):
                raise


def all_counts(
    client: BaseClient,
    prefix: str,
    timeout: float | None,
) -> list[QueueCounts]:
    """Count the jobs of the queues with a prefix at one revision, as jobs move between queues."""

    def read(revision: int) -> list[QueueCounts]:
        return [
            Inspector(client, name, timeout, revision=revision).counts()
            for name in queue_names(client, prefix, timeout, revision)
        ]

    return _at_one_revision(client, _start_of_names(prefix), timeout, read)


def _start_of_names(prefix: str) -> bytes:
    return QueueKeys.of(prefix).prefix.removesuffix(b"/")


def queue_names(
    client: BaseClient, prefix: str, timeout: float | None, revision: int = 0
) -> list[str]:
    """Return the names of the queues that have keys, with one read for each."""
    start = _start_of_names(prefix)
    end, names = prefix_end(start), set()
    while start < end:
        keys = KeyRange(start, end)
        pages = client.kv.pages(keys, limit=1, keys_only=True, revision=revision, timeout=timeout)
        page = first_page(pages)
        if not page.items:
            break
        escaped = page.items[0].key.removeprefix(ALL_QUEUES).partition(b"/")[0]
        name = recipe_name(escaped)
        owner = name.removesuffix(DEAD_SUFFIX)
        names.add(owner if owner.startswith(prefix) else name)
        own_keys = ALL_QUEUES + escaped + b"/"
        is_stray = not page.items[0].key.startswith(own_keys)
        start = key_after(page.items[0].key) if is_stray else prefix_end(own_keys)
    return sorted(names)


class _Claims(NamedTuple):
    """The claims before `due_end`, by their slots. From there on, all jobs are delayed."""

    due_end: bytes
    running: dict[bytes, bytes]
    delayed: set[bytes]

    def count_between(self, start: bytes, end: bytes) -> int:
        return sum(start <= slot < end for slot in (*self.running, *self.delayed))

    def state_of(self, slot: bytes) -> JobState:
        if slot in self.running:
            return "running"
        return "delayed" if slot >= self.due_end or slot in self.delayed else "waiting"


class Inspector:
    """Reads one queue and its dead-letter queue, at `revision`. With 0, each read is the newest."""

    def __init__(
        self,
        client: BaseClient,
        name: str,
        timeout: float | None,
        kind: Any = Any,
        revision: int = 0,
    ) -> None:
        self._client = client
        self._kv = client.kv
        self._name = name
        self._keys = QueueKeys.of(name)
        self._dead = QueueKeys.of(name + DEAD_SUFFIX)
        self._unique_range = KeyRange(self._keys.unique, self._keys.names)
        self._timeout = timeout
        self._kind = kind
        self._options: dict[str, Any] = {"revision": revision, "timeout": timeout}

    def pinned[Result](self, read: Callable[[Inspector], Result]) -> Result:
        """Make all reads of `read` see one revision, so that no job is missed or seen twice."""
        client, timeout = self._client, self._timeout
        at = partial(Inspector, client, self._name, timeout, self._kind)
        return _at_one_revision(client, self._keys.jobs, timeout, lambda now: read(at(now)))

    def counts(self) -> QueueCounts:
        """Count the jobs."""
        claims, jobs = self._claims(), self._keys.jobs
        due = self._count(KeyRange(jobs, jobs + claims.due_end))
        later = self._count(KeyRange(jobs + claims.due_end, prefix_end(jobs)))
        running, hidden = len(claims.running), len(claims.delayed)
        waiting = max(0, due - running - hidden)
        dead = self._count(self._dead.jobs)
        return QueueCounts(self._name, waiting, later + hidden, running, dead)

    def jobs(self, states: Iterable[JobState], limit: int | None) -> list[JobInfo[Any]]:
        """Return the first jobs in each of these states."""
        claims = self._claims()
        found: list[JobInfo[Any]] = []
        for state in states:
            keys = self._dead if state == "dead" else self._keys
            items = self._first(state, claims, limit)
            errors = self.errors_of(keys, items)
            found += [
                self._info(item, state, claims.running, error)
                for item, error in zip(items, errors, strict=True)
            ]
        return found

    def heads(self) -> list[KeyValue]:
        """Return the keys of the first waiting job of each priority, and of each kind of delay.

        The job that has waited longest is among them.
        """
        claims, jobs = self._claims(), self._keys.jobs

        def first(start: bytes, end: bytes) -> KeyValue | None:
            limit = claims.count_between(start, end) + 1
            keys = KeyRange(jobs + start, jobs + end)
            pages = self._kv.pages(keys, limit=limit, keys_only=True, pinned=False, **self._options)
            slots = {one.key.removeprefix(jobs): one for page in pages for one in page.items}
            return next((slots[slot] for slot in slots if claims.state_of(slot) == "waiting"), None)

        found = [first(DELAYED, TIMED), first(TIMED, claims.due_end)]
        start = b""
        for _ in range(MAX_PRIORITIES):
            if start >= DELAYED or (item := first(start, DELAYED)) is None:
                break
            found.append(item)
            priority, _ = standing_of(item.key.removeprefix(jobs))
            start = priority + _END
        return [item for item in found if item is not None]

    def id_of(self, name: bytes) -> bytes:
        """Return the id of the unique job that the queue remembers by this name, or the name.

        A job's id never means another job. Otherwise, a `cancel` that is repeated or comes too late
        would remove a job that was put with `id=job.id`.
        """
        key = self._keys.unique + name
        if is_job_id(name) or len(key) > MAX_KEY_BYTES:
            return name
        with suppress(PermissionDenied):  # then this user has put no unique job
            return self._kv.get(key, **self._options) or name
        return name

    def unique_key_of(self, job_id: bytes, name: bytes) -> bytes | None:
        """Return the key that remembers the `id=` of a job, which `id_of(name)` has found."""
        prefix = self._keys.unique
        with suppress(PermissionDenied):  # then this user has put no unique job
            if name == job_id and is_indexed(job_id):
                own = self._kv.get(self._keys.names + job_id, **self._options)
                keys = None if own is None else KeyRange(prefix + own)
            else:
                keys = self._unique_range if name == job_id else KeyRange(prefix + name)
            if keys is None:
                return None
            for item in self._items(keys):
                if item.value == job_id:
                    return item.key
        return None

    def own_ids(self) -> dict[str, str]:
        """Return the `id=` of unique jobs by their ids, for the first that the queue remembers."""
        prefix, keys = self._keys.unique, self._unique_range
        try:
            items = self._kv.scan(keys, limit=MAX_OWN_IDS, timeout=self._timeout)
        except PermissionDenied:
            return {}
        return {id_text(item.value): id_text(item.key.removeprefix(prefix)) for item in items}

    def expand(self, name: str) -> str:
        """Return the id of the only job with this short id. Any other name stays as it is."""
        if not is_short_id(name) or self.id_of(end := name.encode()) != end:
            return name
        ids = {
            origin_of(item.key.removeprefix(jobs))[0]
            for jobs in (self._keys.jobs, self._dead.jobs)
            for page in self._kv.pages(jobs, keys_only=True, pinned=False, **self._options)
            for item in page.items
            if item.key.endswith(end)
        }
        return id_text(ids.pop()) if len(ids) == 1 else name

    def job(self, job_id: bytes) -> JobInfo[Any] | None:
        """Return the job with this id."""
        if (found := self.find(job_id)) is None:
            return None
        keys, item = found
        slot = claim_of(item.key)[1]
        claims = self._claims(only=slot)
        state = "dead" if keys is self._dead else claims.state_of(slot)
        (error,) = self.errors_of(keys, [item])
        return self._info(item, state, claims.running, error)

    def find(self, job_id: bytes) -> tuple[QueueKeys, KeyValue] | None:
        """Return a job's queue and key. All reads see one revision, or a job could slip through."""
        if len(self._dead.errors + job_id) > MAX_KEY_BYTES:
            return None
        while True:
            first = self._kv.entry(self._keys.jobs + job_id, **self._options)
            if first.item is not None:
                return self._keys, first.item
            with suppress(Compacted):
                return self._find_moved(job_id, self._options["revision"] or first.revision)

    def _find_moved(self, job_id: bytes, revision: int) -> tuple[QueueKeys, KeyValue] | None:
        """Return a job that is dead or backs off."""
        options: dict[str, Any] = {"revision": revision, "timeout": self._timeout}
        if item := (self._kv.entry(self._dead.jobs + job_id, **options)).item:
            return self._dead, item
        for keys in (self._keys, self._dead):
            for key in self._retry_keys(keys, job_id, options):
                if item := (self._kv.entry(key, **options)).item:
                    return keys, item
        return None

    def _retry_keys(
        self, keys: QueueKeys, job_id: bytes, options: dict[str, Any]
    ) -> Iterator[bytes]:
        """Yield the keys in which a job may back off. Its error names the slot, if it has one."""
        limit = None  # errors of releases up to 0.15.0 name none
        with suppress(PermissionDenied):
            stored = self._kv.get(keys.errors + job_id, **options)
            if stored is None:
                must_search = self._kv.get(keys.must_search, **options)
                limit = None if must_search else MAX_SEARCHED
            elif slot := decode_error(stored).slot:
                yield keys.jobs + slot
        delayed = self._kv.pages(keys.jobs + DELAYED, limit=limit, keys_only=True, **options)
        for page in delayed:
            for key in (item.key for item in page.items if item.key.endswith(job_id)):
                if origin_of(key.removeprefix(keys.jobs))[0] == job_id:
                    yield key

    def _claims(self, only: bytes | None = None) -> _Claims:
        client, prefix = self._client, self._keys.claims
        timeout = client.timeout if self._timeout is None else self._timeout
        time = known_time(client, memory_of(client, self._keys.prefix), timeout)
        claims = _Claims(first_slot_after(time.earliest_ms), {}, set())
        keys = (
            KeyRange(prefix, prefix + claims.due_end) if only is None else KeyRange(prefix + only)
        )
        for claim in self._items(keys):
            slot = claim.key.removeprefix(prefix)
            if is_carrier(slot):
                continue
            if claim.value not in (DELAY_CLAIM, DEFERRED):
                claims.running[slot] = claim.value
            elif claim.value == DEFERRED or slot < TIMED:
                claims.delayed.add(slot)
        return claims

    def _first(self, state: JobState, claims: _Claims, limit: int | None) -> list[KeyValue]:
        """Return the first jobs in a state. Waiting ones are in about the order of their turns."""
        jobs = self._keys.jobs
        match state:
            case "dead":
                return [item for item in self._items(self._dead.jobs, limit)]
            case "running":
                return self._each(sorted(claims.running)[:limit])
            case "delayed":
                later = KeyRange(jobs + claims.due_end, prefix_end(jobs))
                found = self._each(sorted(claims.delayed)[:limit])
                found += [item for item in self._items(later, limit)]
                found.sort(key=lambda item: due_ms_of(item.key.removeprefix(jobs)) or 0)
            case "waiting":
                found = self._waiting(b"", DELAYED, claims, limit)
                found += self._waiting(DELAYED, claims.due_end, claims, limit)
                found.sort(
                    key=lambda item: standing_of(item.key.removeprefix(jobs), item.create_revision)
                )
        return found[:limit]

    def _waiting(
        self, start: bytes, end: bytes, claims: _Claims, limit: int | None
    ) -> list[KeyValue]:
        jobs = self._keys.jobs
        hidden = claims.count_between(start, end)
        items = self._items(KeyRange(jobs + start, jobs + end), limit and limit + hidden)
        slots = {item.key.removeprefix(jobs): item for item in items}
        return [item for slot, item in slots.items() if claims.state_of(slot) == "waiting"][:limit]

    def _each(self, slots: list[bytes]) -> list[KeyValue]:
        jobs = self._keys.jobs
        found = [(self._kv.entry(jobs + slot, **self._options)).item for slot in slots]
        return [item for item in found if item is not None]

    def errors_of(self, keys: QueueKeys, jobs: list[KeyValue]) -> list[JobError]:
        """Return the errors of these jobs: from one range, unless that has many of other jobs."""
        ids = [origin_of(job.key.removeprefix(keys.jobs))[0] for job in jobs]
        if not ids:
            return []
        span = KeyRange(keys.errors + min(ids), key_after(keys.errors + max(ids)))
        try:
            if self._count(span) <= max(MAX_PAGE_ITEMS, 10 * len(ids)):
                stored = {item.key: item.value for item in self._items(span)}
                return [decode_error(stored.get(keys.errors + job_id)) for job_id in ids]
        except PermissionDenied:
            return [JobError()] * len(ids)
        return [decode_error(self._kv.get(keys.errors + one, **self._options)) for one in ids]

    def _info(
        self, item: KeyValue, state: JobState, workers: dict[bytes, bytes], error: JobError
    ) -> JobInfo[Any]:
        slot = claim_of(item.key)[1]
        job_id, earlier_attempts = origin_of(slot)
        attempts = earlier_attempts + item.version - 1
        return JobInfo(
            id=id_text(job_id),
            state=state,
            data=item.value,
            priority=priority_of(slot),
            attempts=error.attempt if error.origin else attempts,
            due=as_datetime(due_ms_of(slot)),
            worker=workers[slot].decode(errors="replace") if state == "running" else None,
            error=error.text or None,
            traceback=error.traceback or None,
            _kind=self._kind,
        )

    def _count(self, keys: bytes | KeyRange) -> int:
        return self._kv.count(keys, **self._options)

    def _items(
        self,
        keys: bytes | KeyRange,
        limit: int | None = None,
    ) -> Iterator[KeyValue]:
        for page in self._kv.pages(keys, limit=limit, pinned=False, **self._options):
            for item in page.items:
                yield item
