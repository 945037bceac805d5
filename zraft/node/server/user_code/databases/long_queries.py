"""Queries of a database that take long, and so run in the node's worker (ADR 42).

A query begins in the node, unless its method keeps overrunning there (`zraft.node.worker.trial`).
If it is interrupted or gets no trial, it waits here, and runs in the worker, one at a time. For
each run the node commits, moves SQLite's WAL into the main file, and pins that file
(`zraft.machine.database.file_pins`). It goes on applying entries meanwhile.

A read comes here only once its read index is applied, and a run reads the state at its own start.
So a run may answer all equal requests that waited when it started, and no later one. It starts only
from settled state, because it commits.

If too much is written during a run, further entries wait until it ends. On a leader that stops all
writes, so there the query first gives way, and its client tries another node.
"""

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from zraft.core.state import RaftState
from zraft.events.spec import EventReporter
from zraft.machine.apply import LONG_QUERY
from zraft.machine.base import CommandError, Ctx
from zraft.machine.database.file_pins import Answer, FilePin, RunQuery
from zraft.machine.durable.versioned import VersionedRunner
from zraft.machine.explanations import explanations
from zraft.machine.objects.addressed import decode_addressed
from zraft.machine.replica import Replica
from zraft.machine.sections import MACHINE
from zraft.node.server.ports import QueryWaiter
from zraft.node.server.user_code.class_queries import ClassQueries
from zraft.node.server.user_code.ports import WorkerPort
from zraft.protocol.client import LONG_QUERIES_WAIT, QUERY_GAVE_WAY, Code

MAX_QUEUED = 100  # different queries
RETURN_MS = 5000  # after which a query that the leader has sent away counts as a new one

_ABANDONED = b"no caller waited for this long query any more"
_STOPPING = b"the node is stopping"


class _Query(NamedTuple):
    name: str  # of its runner
    call: bytes


@dataclass(slots=True)
class _Asked:
    request: bytes
    waiters: list[QueryWaiter]
    has_given_way: bool = False  # in its last run, and yet its client has come back


@dataclass(slots=True)
class _Run:
    query: _Query
    asked: _Asked
    pin: FilePin
    index: int
    began_ms: int


class LongQueries:
    """The queue in front of the worker."""

    def __init__(
        self,
        st: RaftState,
        replica: Replica,
        worker: WorkerPort,
        report: EventReporter,
        *,
        in_node: ClassQueries,
        is_settled: Callable[[], bool],
        between_runs: Callable[[int], None],
    ) -> None:
        """`between_runs` gets the time, when the state is settled and no file is pinned."""
        assert replica.durables is not None, "only a node with a database has a worker"
        self.blocks_entries = False
        """Whether entries have to wait for now, because the running query's pin is full."""
        self._st = st
        self._replica = replica
        self._worker = worker
        self._report = report
        self._in_node = in_node
        self._is_settled = is_settled
        self._between_runs = between_runs
        self._queue: dict[_Query, _Asked] = {}  # in order of arrival
        self._refused: list[QueryWaiter] = []  # for lack of room, since the last iteration
        self._interrupted: deque[int] = deque(maxlen=MAX_QUEUED)  # hashes of those not added yet
        self._gave_way_ms: dict[_Query, int] = {}
        self._run: _Run | None = None
        self._runs_here = False
        self._runners: dict[str, VersionedRunner] = {}
        for runner in replica.durables:
            if isinstance(runner, VersionedRunner):
                self._runners[runner.name] = runner
                runner.attempt_queries_with(partial(self._attempt, runner.name))

    def _attempt(self, name: str, query: RunQuery, ctx: Ctx, call: bytes) -> bytes:
        if self._runs_here:
            return query(ctx, call)
        # A query that is running gets another trial, or one that was slow once would stay here.
        if self._queue and (name, call) in self._queue:
            raise CommandError(LONG_QUERY)
        # After its trial, a client-confirmed read waits for a read index, and comes here again.
        if self._interrupted and hash((name, call)) in self._interrupted:
            raise CommandError(LONG_QUERY)
        try:
            return self._worker.attempt(query, ctx, call)
        except CommandError as refusal:
            if refusal.args == (LONG_QUERY,):
                self._interrupted.append(hash((name, call)))
            raise

    def add(self, request: bytes, waiter: QueryWaiter) -> None:
        """Queue a request that `Replica.query` has just answered with `LONG_QUERY`."""
        query = _Query(MACHINE, request)
        if not self._replica.runs_users_code:
            name, call, _ = decode_addressed(request)
            query = _Query(name, call)
        if query.name not in self._runners:
            self._in_node.add(request, waiter)
            return
        if query not in self._queue and len(self._queue) >= MAX_QUEUED:
            self._refused.append(waiter)
            return
        with suppress(ValueError):
            self._interrupted.remove(hash(query))
        asked = self._queue.setdefault(query, _Asked(request, []))
        asked.waiters.append(waiter)
        if (gave_way_ms := self._gave_way_ms.pop(query, None)) is not None:
            asked.has_given_way = self._st.now_ms < gave_way_ms + RETURN_MS

    @property
    def is_busy(self) -> bool:
        """Whether a query waits or runs. Only full iterations advance it."""
        return bool(self._queue or self._refused or self._run)

    def begin_iteration(self, now_ms: int) -> None:
        """Pass on the worker's answer, and start the next run.

        Call this before entries are applied. While the members' builds differ, each slice of
        entries leaves the state unsettled for a round trip.
        """
        answer = self._worker.receive()
        if (run := self._run) is not None:
            if not run.pin.is_active:  # first: the worker may have read a file that was changing
                self._cancel(run, Code.UNAVAILABLE, QUERY_GAVE_WAY, now_ms)
            elif answer is not None:
                self._finish(run, answer, now_ms)
            elif not _is_awaited(run.asked.waiters, now_ms):
                self._cancel(run, Code.UNAVAILABLE, _ABANDONED, now_ms)
            elif self._has_followers and not run.asked.has_given_way and self._is_full(run):
                self._give_way(run, now_ms)
        if self._refused:
            self._make_room(now_ms)
        if self._queue and self._can_begin:
            self._worker.check_variables()  # only now: a command may have run since the trial
        if self._queue and self._can_begin:
            self._between_runs(now_ms)
            self._begin_next(now_ms)
        self.blocks_entries = self._run is not None and self._is_full(self._run)

    def end_iteration(self, now_ms: int) -> bool:
        """Without a worker, run one query in the node. Return whether another iteration is due."""
        if not self._queue:
            return False
        if self._worker.is_missing and self._replica.is_readable:
            self._run_here(now_ms)
            return True
        return self._can_begin

    def stop(self, now_ms: int) -> None:
        """Send all callers to other nodes."""
        if self._run is not None:
            self._cancel(self._run, Code.NOT_LEADER, _STOPPING, now_ms)
        waiters, self._refused = self._refused, []
        for asked in self._queue.values():
            waiters += asked.waiters
        self._queue.clear()
        _end(waiters, Code.NOT_LEADER, _STOPPING, 0, now_ms)

    @property
    def _has_followers(self) -> bool:
        return self._st.leadership is not None and bool(self._st.peers)

    def _is_full(self, run: _Run) -> bool:
        return run.pin.is_full(is_on_leader=self._has_followers)

    def _give_way(self, run: _Run, now_ms: int) -> None:
        recent = {query: ms for query, ms in self._gave_way_ms.items() if now_ms < ms + RETURN_MS}
        self._gave_way_ms = recent | {run.query: now_ms}
        self._cancel(run, Code.UNAVAILABLE, QUERY_GAVE_WAY, now_ms)

    def _make_room(self, now_ms: int) -> None:
        """Let the refused callers try again, and drop the queries whose callers have gone."""
        refused, self._refused = self._refused, []
        _end(refused, Code.BUSY, LONG_QUERIES_WAIT, 0, now_ms)
        for query, asked in [*self._queue.items()]:
            if not _is_awaited(asked.waiters, now_ms):
                del self._queue[query]
                _end(asked.waiters, Code.UNAVAILABLE, _ABANDONED, 0, now_ms)

    @property
    def _can_begin(self) -> bool:
        return self._worker.is_idle and self._replica.is_readable and self._is_settled()

    def _begin_next(self, now_ms: int) -> None:
        replica = self._replica
        while self._queue and self._run is None:
            query, asked = self._take_next(now_ms)
            if asked.waiters:
                job, pin = self._runners[query.name].pin_file(replica.query_ctx(), query.call)
                self._run = _Run(query, asked, pin, replica.applied.index, now_ms)
                self._worker.begin(job)

    def _take_next(self, now_ms: int) -> tuple[_Query, _Asked]:
        """Remove the first query; return it with the waiters that may read the present state."""
        query = next(iter(self._queue))
        asked = self._queue.pop(query)
        asked.waiters = [waiter for waiter in asked.waiters if waiter.begin(now_ms)]
        return query, asked

    def _run_here(self, now_ms: int) -> None:
        _, asked = self._take_next(now_ms)
        self._runs_here = True
        self._in_node.run(asked.request, asked.waiters, now_ms)
        self._runs_here = False

    def _finish(self, run: _Run, answer: Answer, now_ms: int) -> None:
        run.pin.end()
        self._run = None
        elapsed_ms = now_ms - run.began_ms
        self._report("query.long", database=run.query.name, index=run.index, elapsed_ms=elapsed_ms)
        for error in answer.errors:
            self._report("apply.failed", index=run.index, error=error, query=True)
        if answer.explanation:
            explanations.add(answer.result, answer.explanation)
        if answer.code == Code.INVALID:
            self._replica.note_refusal(run.asked.request, answer.result)
        _end(run.asked.waiters, Code(answer.code), answer.result, run.index, now_ms)

    def _cancel(self, run: _Run, code: Code, why: bytes, now_ms: int) -> None:
        run.pin.end()
        self._run = None
        self._worker.cancel()
        _end(run.asked.waiters, code, why, 0, now_ms)


def _is_awaited(waiters: list[QueryWaiter], now_ms: int) -> bool:
    return any(waiter.is_waiting(now_ms) for waiter in waiters)


def _end(waiters: list[QueryWaiter], code: Code, body: bytes, index: int, now_ms: int) -> None:
    for waiter in waiters:
        waiter.end(code, body, index, now_ms)
