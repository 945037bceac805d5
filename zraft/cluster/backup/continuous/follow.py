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
from zraft.cluster.backup.continuous.chains import (
    QUIET_MS,
    Chain,
    ChainFile,
    chains_in,
    first_file,
    time_after_now_ms,
)
from zraft.cluster.backup.continuous.changes import (
    CannotFollow,
    ChainEnded,
    ClusterReader,
    Tip,
    Unwatched,
    newest_item,
)
from zraft.cluster.backup.continuous.destinations import Destination
from zraft.cluster.backup.continuous.folder import read_file
from zraft.cluster.backup.continuous.records import encode_record
from zraft.cluster.backup.last_backup import announce_backup
from zraft.cluster.backup.reporter import Reporter, counted
from zraft.cluster.backup.revisions import saved_store
from zraft.cluster.backup.save import SaveSpec, commit_barrier, write_cluster_backup
from zraft.cluster.connect.view import ClusterView
from zraft.errors import StorageError, ZraftError
from zraft.inputs.units import rounded_size
from zraft.protocol.results import Result
from zraft.protocol.supervisor import RecordBackup
from zraft.storage.scratch import Scratch

if TYPE_CHECKING:
    from zraft.client.sync.client import Client

MINUTE_MS = 60_000
FIRST_GAP_MS, LAST_GAP_MS, CALM_MS = 1_000, 10 * MINUTE_MS, 60 * MINUTE_MS  # rule 10
BARRIER_MS = 30_000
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


class ChainDeleted(NamedTuple):
    """An old chain was deleted."""

    name: str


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


class _Upload(NamedTuple):
    """A record that may or may not have arrived."""

    data: bytes
    tip: Tip
    log_index: int
    read_ms: int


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
        begun_ms, has_failed = clock.now_ms(), False
        file = follower.run_round()
        while True:
            while not should_stop() and (left_ms := follower.due_ms(begun_ms) - clock.now_ms()) > 0:
                clock.pause(min(POLL_MS, left_ms))
            begun_ms, is_last = clock.now_ms(), should_stop()
            try:
                file = follower.run_round(is_last=is_last)
            except ZraftError as error:
                if is_last or isinstance(error, CannotFollow):
                    raise
                has_failed = True
                on_event(error)
                continue
            if is_last:
                assert file is not None, "the last round does not put off a full backup"
                return FollowResult(
                    destination=spec.destination.name,
                    chain=file.chain,
                    revision=file.revision,
                    time=file.time,
                )
            if has_failed and file is not None:
                has_failed = False
                on_event(Recovered(file))


class Follower:
    """The state between rounds. Its times are those of `clock.now_ms`."""

    def __init__(
        self, spec: FollowSpec, report: Reporter, on_event: Callable[[FollowEvent], None]
    ) -> None:
        self._spec = spec
        self._report = report
        self._on_event = on_event
        self._reader: ClusterReader | None = None
        self._tip: Tip | None = None
        self._full_path = ""
        self._upload: _Upload | None = None
        self._began_ms = self._stored_ms = 0
        self._announced_ms: int | None = None
        self._next_full_ms = 0
        self._gap_ms = FIRST_GAP_MS

    def close(self) -> None:
        """Close the connections. The next round makes new ones."""
        if self._reader is not None:
            self._reader.close()
            self._reader = None

    def due_ms(self, begun_ms: int) -> int:
        """Return when the round is due that follows one which began then."""
        due_ms = begun_ms + self._spec.every_ms
        is_held_back = self._tip is None and self._next_full_ms > begun_ms
        return min(due_ms, self._next_full_ms) if is_held_back else due_ms

    def run_round(self, *, is_last: bool = False) -> ChainFile | None:
        """Bring the copy up to date, and return its end. None: a full backup has to wait."""
        try:
            if self._tip is not None:
                self._extend()
            is_due = self._tip is None or (
                not is_last and clock.now_ms() >= self._began_ms + self._spec.full_every_ms
            )
            if is_due and (is_last or clock.now_ms() >= self._next_full_ms):
                self._begin()  # if this fails, the old chain goes on
        except ZraftError as error:
            if not isinstance(error, StorageError):
                self.close()  # a client never finds a cluster that was restored under its name
            raise
        return None if self._tip is None else self._tip.file

    def _connected(self) -> ClusterReader:
        if self._reader is None:
            view = ClusterView.open(self._spec.cluster, self._spec.environ)
            self._reader = ClusterReader(view, self._spec.connect)
        return self._reader

    def _extend(self) -> None:
        try:
            if not self._spec.destination.exists(self._full_path):  # rule 4
                raise ChainEnded("its full backup is gone")
            self._store_record()  # rule 9: after a failure, first the same name and bytes again
            if not self._spec.full_only:
                self._read_record()
                self._store_record()
        except ChainEnded as reason:
            self._tip = self._upload = None
            self._on_event(reason)

    def _read_record(self) -> None:
        assert self._tip is not None
        read_ms = clock.now_ms()
        record, tip, index = self._connected().read_round(self._tip)
        if tip.file.revision > record.after or read_ms >= self._stored_ms + QUIET_MS:
            self._upload = _Upload(encode_record(record), tip, index, read_ms)

    def _store_record(self) -> None:
        if (upload := self._upload) is not None:
            self._spec.destination.put(upload.tip.file.path, upload.data)
            self._tip, self._upload = upload.tip, None
            self._note_stored(upload.tip.file, upload.log_index, upload.read_ms)

    def _begin(self) -> None:
        spec, report, reader = self._spec, self._report, self._connected()
        begun_ms = clock.now_ms()
        # What is cheap comes first, so that an outage does not count as a full backup (rule 10).
        chains = chains_in(spec.destination.paths())
        where = commit_barrier(reader.client, BARRIER_MS)
        unwatched = Unwatched("", 0, 0) if spec.full_only else reader.unwatched(where)
        is_planned = False
        try:
            with Scratch.within() as scratch, report.working("taking a full backup"):
                path = scratch / "full.zbak"
                save = SaveSpec(path=path, node=where.node, index=where.index, begun_ms=begun_ms)
                backup, _ = write_cluster_backup(reader.view, save, report)
                store, size_bytes = saved_store(backup), backup.meta.size_bytes
                revision = 0 if store is None else store.revision
                file = first_file(backup.cluster_id, time_after_now_ms(), revision)
                samples = {} if spec.full_only else newest_item(backup)
                uploaded = f"of {rounded_size(size_bytes)} uploaded"
                spec.destination.put(file.path, counted(read_file(path), uploaded, report))
            is_planned = self._tip is not None
        finally:
            if not is_planned:
                self._back_off()
        self._tip, self._full_path = Tip(file, unwatched, samples), file.path
        self._began_ms = begun_ms
        self._on_event(ChainBegan(file, size_bytes))
        self._note_stored(file, backup.meta.index, begun_ms)
        self._prune(expired(chains, file, spec.keep_ms))

    def _back_off(self) -> None:
        """Rule 10: each unplanned full backup doubles the wait for the next one."""
        now_ms = clock.now_ms()
        if now_ms >= self._next_full_ms + CALM_MS:
            self._gap_ms = FIRST_GAP_MS
        self._next_full_ms = now_ms + self._gap_ms
        self._gap_ms = min(2 * self._gap_ms, LAST_GAP_MS)

    def _note_stored(self, file: ChainFile, index: int, read_ms: int) -> None:
        """Rule 14. A host that misses this shows an older backup, which errs on the safe side."""
        self._stored_ms, now_ms = read_ms, clock.now_ms()
        if self._announced_ms is None or now_ms >= self._announced_ms + MINUTE_MS:
            view = self._connected().view
            if view.file.cluster_id == file.cluster_id:  # a late record may be of a lost cluster
                self._announced_ms = now_ms
                stored = RecordBackup(index=index, age_ms=now_ms - read_ms)
                announce_backup(view.directory, view.file, stored)

    def _prune(self, chains: list[Chain]) -> None:
        try:
            for chain in chains:
                self._spec.destination.delete([file.path for file in chain.files])
                self._on_event(ChainDeleted(chain.last.chain))
        except StorageError as error:  # the copy is sound, also with a key that may not delete
            self._on_event(error)


def expired(earlier: list[Chain], new: ChainFile, keep_ms: int) -> list[Chain]:
    """Return the chains to delete after a full backup (rule 13). `earlier` lacks the new one."""
    own = [chain for chain in earlier if chain.last.cluster_id == new.cluster_id]
    second_newest = [chain for chain in own if chain.missing is None][-1:]
    ended = [chain for chain in own if keep_ms and chain.last.time_ms < new.time_ms - keep_ms]
    return [chain for chain in ended if chain not in second_newest][:2]
