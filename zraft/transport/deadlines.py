"""Command timeouts, extended while work that grows with the data makes progress.

No fixed time is enough to load every snapshot or replay every log. So the default timeout of a
command that may wait for such work is an `IdleTimeout`, which restarts whenever the work advances.
A timeout that the caller gives is a plain number of milliseconds, and is never extended.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import TYPE_CHECKING, NamedTuple

from zraft import clock

if TYPE_CHECKING:
    from zraft.protocol.node import NodeStatus
    from zraft.protocol.supervisor import NodeRow

SAMPLES = 4  # per timeout: asking the supervisors takes a second if a host is silent
RECENT_MS = 1_000  # the most staleness of a follower that keeps up
TRANSFER = "transfer"


class IdleTimeout(int):
    """A timeout in milliseconds that counts only the time since the last progress."""


def with_margin(timeout_ms: int, margin_ms: int) -> int:
    """Return a longer timeout of the same kind."""
    kind = IdleTimeout if isinstance(timeout_ms, IdleTimeout) else int
    return kind(timeout_ms + margin_ms)


class Deadline:
    """The end of a timeout that several waits share."""

    def __init__(self, timeout_ms: int) -> None:
        """Start the timeout now."""
        self.timeout_ms = timeout_ms
        self.is_renewable = isinstance(timeout_ms, IdleTimeout)
        self._began_ms = clock.now_ms()
        self._ends_ms = self._began_ms + timeout_ms

    def extend_to(self, total_ms: int) -> None:
        """Let it last at least this long from its start."""
        self._ends_ms = max(self._ends_ms, self._began_ms + total_ms)

    def on_progress(self) -> None:
        """Restart the timeout if it is an `IdleTimeout`."""
        if self.is_renewable:
            self._ends_ms = clock.now_ms() + self.timeout_ms

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Let a block use up none of the time that is left."""
        began_ms = clock.now_ms()
        try:
            yield
        finally:
            self._ends_ms += clock.now_ms() - began_ms

    @property
    def elapsed_ms(self) -> int:
        """Return the time since the start."""
        return clock.now_ms() - self._began_ms

    @property
    def left_ms(self) -> int:
        """Return how much time is left, at least 1."""
        return max(1, self._ends_ms - clock.now_ms())

    @property
    def step_ms(self) -> int:
        """Return the timeout for a step that tracks its own progress."""
        return self.timeout_ms if self.is_renewable else self.left_ms

    @property
    def over(self) -> bool:
        """Return whether the time is up."""
        return clock.now_ms() >= self._ends_ms


class _Work(NamedTuple):
    """A long job of a node. `mark` grows as it advances; `attempt` changes when it restarts."""

    node: str
    kind: str
    attempt: int | None
    mark: int

    def is_beyond(self, best: _Work | None) -> bool:
        """A job that has begun counts too: each of several short ones may be seen only once."""
        return best is None or (self.attempt == best.attempt and self.mark > best.mark)


class ProgressMeter:
    """Renews a deadline while successive views of a cluster show that work on its data advances.

    Only the first attempt at each job counts, and only a new best mark. So neither a crash loop nor
    the writes of clients keep a command waiting forever. Only a transfer that gets further than
    before gives the other jobs a new start: its leader may have to prepare it again.
    """

    def __init__(self, deadline: Deadline, rows: Callable[[], Mapping[str, NodeRow]]) -> None:
        """Renew `deadline` on progress; `rows` queries the supervisors."""
        self._deadline = deadline
        self._rows = rows
        self._best: dict[tuple[str, str], _Work] = {}
        self._has_sampled = False
        self._due_ms = clock.now_ms() + deadline.timeout_ms // SAMPLES

    def observe(self, statuses: Mapping[str, NodeStatus | None]) -> None:
        """Check the nodes' statuses for progress. Call this before each check of the deadline."""
        deadline = self._deadline
        if not deadline.is_renewable or (clock.now_ms() < self._due_ms and not deadline.over):
            return
        self._due_ms = clock.now_ms() + deadline.timeout_ms // SAMPLES
        answers = [status for status in statuses.values() if status is not None]
        jobs = {(work.node, work.kind): work for work in _work_of(answers, self._rows().values())}
        advanced = {key: work for key, work in jobs.items() if work.is_beyond(self._best.get(key))}
        if advanced and self._has_sampled:
            deadline.on_progress()
        self._has_sampled = True
        self._best |= advanced
        if any(work.kind == TRANSFER for work in advanced.values()):
            transfers = {key: work for key, work in self._best.items() if work.kind == TRANSFER}
            self._best = jobs | transfers


def _work_of(statuses: list[NodeStatus], rows: Iterable[NodeRow]) -> Iterator[_Work]:
    for row in rows:
        if row.progress:
            verb = row.progress.split()[0]  # the imports have marks of their own
            yield _Work(row.name, verb, row.pid, row.progress_mark)
    commit = max((status.commit for status in statuses), default=0)
    for status in statuses:
        if status.applied < commit and not _keeps_up(status):
            yield _Work(status.name, "replay", status.pid, status.applied - commit)
        if status.snapshot_taking:
            slices = status.counters.get("snapshot.slices", 0)
            yield _Work(status.name, "snapshot", status.snapshot_index, slices)
        if status.preparation is not None:
            yield _Work(status.name, status.preparation.what, status.pid, status.preparation.mark)
        for peer in status.peers:
            if peer.snapshot_offset is not None:
                yield _Work(peer.name, TRANSFER, None, peer.snapshot_offset)


def _keeps_up(status: NodeStatus) -> bool:
    """Return whether a node lags only as briefly as a healthy one does while clients write."""
    if status.role == "leader":  # its staleness says nothing about its backlog
        return status.applied >= status.commit
    return status.staleness_ms is not None and status.staleness_ms <= RECENT_MS
