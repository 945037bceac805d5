"""Replaces the replica's state by that of a snapshot.

At start-up that is one step. A leader's snapshot is restored in time slices, while the node
appends, votes and keeps its old state, which is then freed in slices too.
"""

from collections.abc import Callable

from zraft.core.model import SnapshotMeta
from zraft.errors import CorruptLogError, DecodeError
from zraft.faults import crashpoints
from zraft.machine.base import Ctx, Steps, run_steps
from zraft.machine.replica import Replica
from zraft.node.server.environment import Environment


class Restorer:
    """Restores one snapshot at a time.

    Its methods raise CorruptLogError if the snapshot is damaged (exit 65), StorageError if a disk
    operation fails (exit 74), and MachineError if the state machine refuses it (exit 70).
    """

    def __init__(self, env: Environment, replica: Replica, on_restored: Callable[[], None]) -> None:
        """`on_restored` is called at the moment when a received snapshot has become the state."""
        self.is_active = False
        """Whether `continue_until` has work to do."""
        self._env = env
        self._report = env.report
        self._replica = replica
        self._on_restored = on_restored
        self._steps: Steps[None] | None = None
        self._index = 0

    @property
    def may_free_snapshots(self) -> bool:
        """False if a later snapshot has replaced the one that is being restored."""
        newest = self._env.store.newest
        return not self.is_active or (newest is not None and newest.index == self._index)

    def restore_at_start(self) -> None:
        """Restore the snapshot that the core starts with, if there is one."""
        if self._env.raft.snapshot is not None:
            run_steps(self._load(self._env.raft.snapshot))

    def begin(self, meta: SnapshotMeta) -> None:
        """Start to restore a received snapshot, in place of any other."""
        self._steps = self._install(meta)
        self._index = meta.index
        self.is_active = True

    def continue_until(self, ends_ns: int) -> None:
        """Continue until `ends_ns`, and for at least one step."""
        assert self._steps is not None, "ask `is_active` first"
        for _ in self._steps:
            if self._env.clock_ns() >= ends_ns:
                return
        self._steps = None
        self.is_active = False

    def _install(self, meta: SnapshotMeta) -> Steps[None]:
        old_pieces = yield from self._load(meta)
        self._env.raft.on_applied(meta.index)
        self._on_restored()
        crashpoints.reach("install.restored")
        while old_pieces:
            yield
            old_pieces.pop()

    def _load(self, meta: SnapshotMeta) -> Steps[list[object]]:
        env = self._env
        started_ns = env.clock_ns()
        ctx = Ctx(meta.index, meta.term, meta.log_time_ms)
        try:
            old_pieces = yield from self._replica.restore_in_steps(ctx, env.store.read(meta))
        except DecodeError as error:
            raise self._refuse(str(error.why or error)) from error
        if self._replica.digest() != meta.digest:
            raise self._refuse(f"the state restored at {meta.index} is not the one that was saved")
        elapsed_ms = (env.clock_ns() - started_ns) // 1_000_000
        self._report(
            "snapshot.restored", index=meta.index, bytes=meta.size_bytes, elapsed_ms=elapsed_ms
        )
        return old_pieces

    def _refuse(self, why: str) -> CorruptLogError:
        what, path = "a snapshot cannot be restored", str(self._env.store.directory)
        return CorruptLogError(what, path=path, offset=0, why=why)
