"""Snapshots on a node with the user's code.

settled state only   a snapshot that is to begin at another moment is deferred until then
an imposed result    is saved at once, because no replay would bring it back
a clean stop         takes a last one, so that a start with other code replays no command
a check              of a low-level machine's snapshot, if that is empty, repairs a lost file, or is
                     taken only so that no command is replayed: at a stop, in a hold, or after a
                     start with other code
"""

from collections.abc import Iterator
from functools import partial

from zraft.core.model import SnapshotMeta
from zraft.core.state import FAR_MS
from zraft.errors import MachineError
from zraft.machine.base import StateMachine, Steps
from zraft.machine.replica import Replica
from zraft.machine.sections import MACHINE, Section
from zraft.machine.snapshot_checks import (
    LOSES_STATE,
    MAY_LACK_STATE,
    Finding,
    RunCheck,
    check_snapshot,
    finding_of,
    run_here,
)
from zraft.node.server.environment import Environment
from zraft.node.server.snapshots.snapshotter import Snapshotter
from zraft.node.server.snapshots.transfers import SnapshotSender
from zraft.node.server.user_code.verification.verifier import ResultVerifier


class SettledSnapshotter(Snapshotter):
    """A `Snapshotter` that waits for its verifier."""

    def __init__(
        self,
        env: Environment,
        replica: Replica,
        sending: SnapshotSender,
        verifier: ResultVerifier,
        run_check: RunCheck = run_here,
    ) -> None:
        self._verifier = verifier
        self._is_settled = verifier.is_settled
        self._is_deferred = False  # a snapshot was to begin, but had to wait
        self._run_check = run_check
        self._wants_check = False  # for the next snapshot that begins
        self._was_refused = False  # by the last check
        self._is_repair_asked = False  # an operator waits for the repair that is under way
        self.warning = ""
        """Why the last check, which let its snapshot pass, could not show it to be whole."""
        super().__init__(env, replica, sending)

    @property
    def is_taking(self) -> bool:
        """Whether a snapshot is being written, or is about to begin."""
        return super().is_taking or self._is_deferred

    def begin(self) -> int:
        """Freeze the current state, unless it has to be settled first."""
        if self._taking is None and self._defers():
            return self._replica.applied.index
        return super().begin()

    def _defers(self) -> bool:
        """Return whether a snapshot has to wait. If so, it begins in `on_settled` or `work`."""
        self._is_deferred = not self._is_settled()
        if self._is_deferred and self._due_ms == FAR_MS:
            self._due_ms = 0
        return self._is_deferred

    def on_settled(self, now_ms: int) -> None:
        """Do what has waited for the state to be settled."""
        # A kill would take the only copy of an imposed result, and every node would stop.
        is_only_in_memory = not (self.covers(self._verifier.findings.imposed_index) or self.failure)
        if (self._is_deferred or is_only_in_memory) and not self.is_compacting:
            self.begin()

    def restore(self, meta: SnapshotMeta) -> None:
        """Start to restore a received snapshot, which covers more than a deferred one would."""
        self._is_deferred = False
        super().restore(meta)

    def _on_restored(self) -> None:
        super()._on_restored()
        self._verifier.on_restored()

    # A clean stop

    @property
    def lacks_calls(self) -> bool:
        """Whether the user's code has run, or a hold has begun, since the newest snapshot."""
        return not self.covers(self._last_call_index())

    def save_at_stop(self, now_ms: int) -> Iterator[int]:
        """Take a last snapshot if the newest one `lacks_calls`; see `save_through`."""
        if self._is_settled():
            self._wants_check = True
            yield from self.save_through(self._last_call_index(), now_ms)

    def _last_call_index(self) -> int:
        hold = self._replica.hold
        return max(self._replica.last_call_index, 0 if hold is None else hold.index)

    # The check of a low-level machine

    def begin_forced(self) -> bool:
        """Begin a checked snapshot, unless one was refused and no hold waits for another."""
        if self._was_refused and self._replica.hold is None:
            return False
        self._wants_check = True
        return super().begin_forced()

    def replace_lost(self, index: int) -> None:
        """Take a checked snapshot soon, unless one is under way."""
        was_taking = self.is_taking
        super().replace_lost(index)
        if self.is_taking and not was_taking:
            self._wants_check, self._is_repair_asked = True, False

    def request(self) -> int:
        """Take a snapshot for an operator. A repair then goes on after a doubtful check."""
        self._is_repair_asked = self._is_lost
        return super().request()

    def _must_repair(self) -> bool:
        """Return whether a file is lost, and a doubtful snapshot is better than none."""
        has_whole_log = self._raft.first_index == 1 and not self._lost_index
        return self._is_lost and (not has_whole_log or self._is_repair_asked)

    def _freeze(self) -> Iterator[Section]:
        sections, machine = super()._freeze(), self._replica.low_level_machine
        wants_check, self._wants_check = self._wants_check, False
        return sections if machine is None else self._checked(sections, machine, wants_check)

    def _checked(
        self, sections: Iterator[Section], machine: StateMachine, wants_check: bool
    ) -> Iterator[Section]:
        """Yield the chunks, and only then check: nothing of the check can get into the file."""
        is_empty = True
        for name, chunk in sections:
            is_empty = is_empty and not (name == MACHINE and chunk)
            yield name, chunk
        if wants_check or is_empty or finding_of(self.failure) is Finding.LOSSY:
            for _ in self._check(machine, needs_proof=is_empty):
                yield MACHINE, b""  # not written, but it lets the time slice end

    def _check(self, machine: StateMachine, *, needs_proof: bool) -> Steps[None]:
        """Raise MachineError if the log must be kept."""
        finding, why = yield from self._run_check(partial(check_snapshot, machine))
        is_doubtful = finding is Finding.DOUBTFUL or (finding is Finding.UNCHECKED and needs_proof)
        # A deploy cannot do without its snapshot, so a mere doubt must not refuse that one.
        needs_snapshot = self._replica.hold is not None or (self._must_repair() and not needs_proof)
        self._was_refused = finding is Finding.LOSSY or (is_doubtful and not needs_snapshot)
        self.warning = ""
        if finding is Finding.LOSSY:
            raise MachineError(LOSES_STATE, why=f"{why}. The log is kept")
        if self._was_refused:
            raise MachineError(MAY_LACK_STATE, why=f"{why}. The log is kept")
        if finding is not Finding.WHOLE:
            self.warning = why
            self._report("snapshot.unchecked", reason=why)
