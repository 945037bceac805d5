"""Keeping a copy of a running cluster: a full backup begins a chain, and each round adds a record.

Only the process that began a chain writes to it, and in any doubt it begins a new one. So there is
no election, fencing or take-over: two followers make two copies.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import closing
from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple

from zraft import clock
from zraft.cluster.backup.continuous.chains import ChainFile
from zraft.cluster.backup.continuous.changes import CannotFollow, ChainEnded, ClusterReader, Tip
from zraft.cluster.backup.continuous.destinations import Destination
from zraft.cluster.backup.continuous.full_backup import FullBackup
from zraft.cluster.backup.continuous.retention import ChainDeleted, Retention
from zraft.cluster.backup.continuous.writer import ChainWriter
from zraft.cluster.backup.last_backup import announce_backup
from zraft.cluster.backup.reporter import Reporter
from zraft.cluster.connect.view import ClusterView
from zraft.errors import StorageError, ZraftError
from zraft.protocol.results import Result
from zraft.protocol.supervisor import RecordBackup

if TYPE_CHECKING:
    from zraft.client.sync.client import Client

MINUTE_MS = 60_000
FIRST_GAP_MS, LAST_GAP_MS, CALM_MS = 1_000, 10 * MINUTE_MS, 60 * MINUTE_MS  # rule 10
RETRY_MS = 1_000  # after the first failure, which is often a change of the leader
POLL_MS = 100  # for a request to stop


@dataclass(frozen=True, kw_only=True)
class FollowSpec:
    """What to copy, where to, and how often."""

    cluster: str
    environ: Mapping[str, str]
    connect: Callable[[], Client]  # this package cannot import the client
    destination: Destination
    every_ms: int
    full_every_ms: int
    keep_ms: int  # 0: delete nothing
    full_only: bool = False


class ChainBegan(NamedTuple):
    """A full backup was stored."""

    file: ChainFile
    size_bytes: int


class Recovered(NamedTuple):
    """A round has succeeded after failures."""

    file: ChainFile


FollowEvent = ChainBegan | ChainEnded | ChainDeleted | Recovered | ZraftError
"""An error is one that the follower goes on after."""


class FollowResult(Result, tag="zraft.backup.follow/1", kw_only=True):
    """Where the copy stands after the last round."""

    destination: str
    chain: str
    revision: int
    time: str


def follow(
    spec: FollowSpec,
    report: Reporter,
    on_event: Callable[[FollowEvent], None],
    should_stop: Callable[[], bool],
) -> FollowResult:
    """Run rounds until `should_stop`, and then one more.

    Raises:
        ZraftError: the first full backup or the last round has failed.
        CannotFollow: the cluster has classes, or another state machine (exit 78).
    """
    with closing(Follower(spec, report, on_event)) as follower:
        begun_ms, failures = clock.now_ms(), 0
        follower.run_round(should_stop)
        while True:
            due_ms = follower.due_ms(begun_ms)
            if failures == 1:
                due_ms = min(due_ms, clock.now_ms() + RETRY_MS)
            while not (should_stop() or follower.has_news) and clock.now_ms() < due_ms:
                clock.pause(max(0, min(POLL_MS, due_ms - clock.now_ms())))
            begun_ms, is_last = clock.now_ms(), should_stop()
            try:
                file = follower.run_round(should_stop, is_last=is_last)
            except ZraftError as error:
                if is_last or isinstance(error, CannotFollow):
                    raise
                failures += 1
                on_event(error)
                continue
            if is_last:
                assert file is not None, "the last round does not put off a full backup"
                return FollowResult(
                    destination=spec.destination.name,
                    chain=file.chain,
                    revision=file.revision,
                    time=file.as_of,
                )
            if failures and file is not None:
                failures = 0
                on_event(Recovered(file))


class Follower:
    """The state between rounds. Its times are those of `clock.now_ms`."""

    def __init__(
        self, spec: FollowSpec, report: Reporter, on_event: Callable[[FollowEvent], None]
    ) -> None:
        self.full_backup: FullBackup | None = None
        """The newest one that was begun."""
        self._spec = spec
        self._report = report
        self._on_event = on_event
        self._reader: ClusterReader | None = None
        self._chain: ChainWriter | None = None
        self._awaited: FullBackup | None = None
        self._announced: ChainFile | None = None
        self._next_announcement_ms = self._next_full_ms = 0
        self._gap_ms = FIRST_GAP_MS

    def close(self) -> None:
        """Close the connections, and give up what is unfinished."""
        self._disconnect()
        self._switch_to(None)
        if self.full_backup is not None:
            self.full_backup.close()

    @property
    def has_news(self) -> bool:
        """Whether a full backup has ended, which the next round takes over or reports."""
        return self._awaited is not None and self._awaited.chain.done()

    def due_ms(self, begun_ms: int) -> int:
        """Return when the round is due that follows one which began then."""
        due_ms = begun_ms + self._spec.every_ms
        is_held_back = self._chain is None and self._next_full_ms > begun_ms
        return min(due_ms, self._next_full_ms) if is_held_back else due_ms

    def run_round(
        self, should_stop: Callable[[], bool] = bool, *, is_last: bool = False
    ) -> ChainFile | None:
        """Bring the copy up to date, and return its end. None: a full backup has to wait."""
        if self.has_news:
            try:
                self._take_over()
            except ZraftError as error:  # the old chain goes on
                self._on_event(error)
                self._next_full_ms = max(self._next_full_ms, clock.now_ms() + self._spec.every_ms)
        try:
            self._extend()
        except ZraftError:  # if it lasts, full backups are all that the copy gets
            self._begin_full_backup_if_due(is_last=is_last)
            raise
        self._begin_full_backup_if_due(is_last=is_last)
        if self._chain is None and self._awaited is not None:
            self._wait_for_full_backup(should_stop)
            self._take_over()
        if self._chain is None:
            return None
        self._announce(self._chain.tip)
        return self._chain.tip.file

    def _connect(self) -> ClusterReader:
        view = ClusterView.open(self._spec.cluster, self._spec.environ)
        return ClusterReader(view, self._spec.connect)

    def _connected(self) -> ClusterReader:
        if self._reader is None:
            self._reader = self._connect()
        return self._reader

    def _disconnect(self) -> None:
        if self._reader is not None:
            self._reader.close()
            self._reader = None

    def _switch_to(self, chain: ChainWriter | None) -> None:
        if self._chain is not None:
            self._chain.close()
        self._chain = chain

    def _extend(self) -> None:
        try:
            if self._chain is not None:
                self._chain.extend(self._connected)
        except ChainEnded as reason:
            self._switch_to(None)
            self._disconnect()  # the next chain may be of another cluster
            self._on_event(reason)
        except ZraftError as error:
            if not isinstance(error, StorageError):
                self._disconnect()  # a client never finds a cluster restored under its name
            raise

    def _needs_full_backup(self, *, is_last: bool) -> bool:
        now_ms = clock.now_ms()
        if self._chain is None:
            return is_last or now_ms >= self._next_full_ms
        planned_ms = self._chain.first.read_ms + self._spec.full_every_ms
        return not is_last and now_ms >= max(planned_ms, self._next_full_ms)

    def _begin_full_backup_if_due(self, *, is_last: bool) -> None:
        if self._awaited is not None or not self._needs_full_backup(is_last=is_last):
            return
        spec = self._spec
        retention = Retention(spec.destination, spec.keep_ms, self._on_event)
        self._awaited = self.full_backup = FullBackup(
            self._connect,
            retention,
            self._report.warning,
            full_only=spec.full_only,
            is_planned=self._chain is not None,
        )

    def _wait_for_full_backup(self, should_stop: Callable[[], bool]) -> None:
        assert self._awaited is not None
        has_warned = False
        with self._report.working(self._awaited.step):
            while not self._awaited.has_ended(POLL_MS):
                self._report.progress(self._awaited.step)
                if should_stop() and not has_warned:
                    has_warned = True
                    self._report.warning(
                        "ending after the full backup; a second signal ends it now"
                    )

    def _take_over(self) -> None:
        """Go on with the chain of the full backup that has ended, or raise its error."""
        full, self._awaited = self._awaited, None
        assert full is not None
        if full.has_cost and (full.chain.exception() or not full.is_planned):
            self._back_off()
        self._switch_to(chain := full.chain.result())
        self._on_event(ChainBegan(chain.first.file, full.size_bytes))

    def _back_off(self) -> None:
        """Rule 10: each unplanned full backup doubles the wait for the next one."""
        now_ms = clock.now_ms()
        if now_ms >= self._next_full_ms + CALM_MS:
            self._gap_ms = FIRST_GAP_MS
        self._next_full_ms = now_ms + self._gap_ms
        self._gap_ms = min(2 * self._gap_ms, LAST_GAP_MS)

    def _announce(self, tip: Tip) -> None:
        """Rule 14. A host that misses this shows an older backup, which errs on the safe side."""
        spec, now_ms = self._spec, clock.now_ms()
        if tip.file != self._announced and now_ms >= self._next_announcement_ms:
            with closing(ClusterView.open(spec.cluster, spec.environ)) as view:
                if view.file.cluster_id == tip.file.cluster_id:  # else that cluster is lost
                    self._announced, self._next_announcement_ms = tip.file, now_ms + MINUTE_MS
                    every_ms = spec.full_every_ms if spec.full_only else spec.every_ms
                    stored = RecordBackup(tip.log_index, clock.now_ms() - tip.read_ms, every_ms)
                    announce_backup(view.directory, view.file, stored)
