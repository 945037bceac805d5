"""Beginning a chain in a thread, so that the chain before it gets its records meanwhile."""

from collections.abc import Callable
from concurrent.futures import CancelledError, wait
from contextlib import AbstractContextManager, closing, nullcontext, suppress

from zraft import clock
from zraft.cluster.backup.continuous.background import in_background
from zraft.cluster.backup.continuous.chains import Chain, chains_in, first_file, time_before_now_ms
from zraft.cluster.backup.continuous.changes import ChainEnded, ClusterReader, Tip, followed
from zraft.cluster.backup.continuous.retention import Retention
from zraft.cluster.backup.continuous.witnesses import Check
from zraft.cluster.backup.continuous.writer import ChainWriter, pieces_of
from zraft.cluster.backup.reporter import counted
from zraft.cluster.backup.revisions import saved_store
from zraft.cluster.backup.save import SaveSpec, commit_barrier, on_follower, write_cluster_backup
from zraft.cluster.backup.scrubbing import Purpose
from zraft.errors import Unavailable, ZraftError
from zraft.inputs.units import rounded_size
from zraft.storage.files import DiskStep
from zraft.storage.scratch import Scratch

BARRIER_MS = 30_000
ABANDON_S, PRUNE_S = 2, 10  # at the end: to remove the files, and to finish deleting old chains


class FullBackup:
    """The thread, which has its own connections. It is the `Reporter` of its steps."""

    def __init__(
        self,
        connect: Callable[[], ClusterReader],
        retention: Retention,
        warn: Callable[[str], None],
        *,
        full_only: bool,
        is_planned: bool,
    ) -> None:
        """Start it."""
        self.has_cost = False  # rule 10: an outage does not count as a full backup
        self.is_planned = is_planned  # a sound chain goes on meanwhile
        self.size_bytes = 0
        self.step = "taking a full backup"  # only the main thread can show it
        self._connect, self._retention, self._warn = connect, retention, warn
        self._full_only = full_only
        self._is_closed = False
        self._earlier: list[Chain] = []
        self.chain = in_background(self._begin_chain)
        """The new chain, once it has caught up."""
        self.pruned = in_background(self._prune)
        """Deleting old chains can take minutes, so no record waits for it."""

    def has_ended(self, within_ms: int) -> bool:
        """Wait for the chain, or for an error."""
        return not wait([self.chain], within_ms / 1000).not_done

    def close(self) -> None:
        """Give up the backup, unless it is stored."""
        self._is_closed = True
        wait([self.pruned], PRUNE_S if self.chain.done() else ABANDON_S)

    def working(self, text: str) -> AbstractContextManager[None]:
        """See `Reporter`."""
        return nullcontext()

    def progress(self, text: str) -> None:
        """See `Reporter`."""
        if self._is_closed:
            raise CancelledError
        self.step = text

    def warning(self, text: str) -> None:
        """See `Reporter`."""
        self._warn(text)

    def _begin_chain(self) -> ChainWriter:
        self._earlier = chains_in(self._retention.destination.paths())
        with closing(self._connect()) as reader:
            chain = ChainWriter(self._retention, self._store(reader), full_only=self._full_only)
            try:
                with suppress(ZraftError):  # the next round meets it again
                    chain.extend(lambda: reader)
            except ChainEnded as reason:
                if self.is_planned:  # else this full backup is the best that there is
                    raise Unavailable(
                        "the new chain cannot catch up, so another full backup follows",
                        why=str(reason),
                    ) from None
        return chain

    def _prune(self) -> None:
        if self.chain.exception() is None:
            self._retention.prune(self._earlier, self.chain.result().first.file)

    def _store(self, reader: ClusterReader) -> Tip:
        begun_ms, as_of_ms, check = clock.now_ms(), time_before_now_ms(), Check.now()
        where = commit_barrier(reader.client, BARRIER_MS)
        if not self._full_only:
            reader.followed_status(where)
        self.has_cost = True
        with Scratch.within() as scratch:
            path = scratch / "full.zbak"
            purpose = Purpose.FINAL if self._full_only else Purpose.CHAIN
            save = SaveSpec(
                path=path, node=where.node, index=where.index, begun_ms=begun_ms, purpose=purpose
            )
            backup, _ = write_cluster_backup(reader.view, on_follower(reader.view, save), self)
            store, self.size_bytes = saved_store(backup), backup.meta.size_bytes
            file = first_file(backup.cluster_id, as_of_ms, 0 if store is None else store.revision)
            if any(one.last.cluster_id != file.cluster_id for one in self._earlier):  # rule 12
                self.warning(
                    f"{self._retention.destination.name} also has backups of another cluster;"
                    " if that one is lost, fetch it with --chain; give each cluster its own folder"
                )
            tip = Tip(file, backup.meta.index, begun_ms, check)
            if not self._full_only:
                tip = followed(tip, backup)
            uploaded = f"of {rounded_size(self.size_bytes)} uploaded"
            with DiskStep("read", path), path.open("rb") as saved:
                self._retention.put(file, lambda: counted(pieces_of(saved), uploaded, self))
        return tip
