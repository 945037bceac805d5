"""What must hold while a user's class is edited (ADR 39).

    results   each answer agrees with all others, and a digest that has been settled stands
    stops     a node stops only if other code than its own has run a command that it has to run,
              or if a release has recorded a version that it lacks
    holds     no command of the class enters the log during a hold, and no process from before a
              deploy gets past its release

A result may change only after a power cut (`power_cuts`). A run in which that happens ends there,
with `LimitReached`, because it has two histories from then on.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, NamedTuple

from zraft.core.model import EntryType, MemberId
from zraft.errors import ChangedResultError, ConfigError, LevelError, MissedDeployError
from zraft.machine.holds import decode_hold_change
from zraft.machine.levels import decode_level
from zraft.machine.objects.addressed import is_addressed
from zraft.protocol.entries import Entry
from zraft.testing.sim.checks.history import HistoryChecks
from zraft.testing.sim.checks.invariants import Invariants
from zraft.testing.sim.checks.power_cuts import PowerCuts
from zraft.testing.sim.env.code import FEES
from zraft.testing.sim.trace import Violation

if TYPE_CHECKING:
    from zraft.testing.sim.checks.reads import ReadChecks
    from zraft.testing.sim.env.node import SimNode
    from zraft.testing.sim.scene import Scene

DISPUTE_US = 2_000_000
"""For how long the vote of a process may stop another node, after that process has ended."""


class LimitReached(Exception):
    """A result has changed in a way that the guide allows. This ends a run, which has passed."""


class Result(NamedTuple):
    """The first digest that a node has settled after an entry."""

    digest: int
    fee: str


class Deploy(NamedTuple):
    """A hold that has named the wanted code, and was released."""

    hold_index: int
    release_index: int
    builds: tuple[int, ...]


class TillHistory(HistoryChecks):
    """Checks the answers of the till, and the log that it gets."""

    def __init__(self, scene: Scene, reads: ReadChecks) -> None:
        super().__init__(scene, reads)
        self.fees = ""
        """The longest answer so far."""
        self.charges: set[int] = set()
        """The indices of the entries that run a charge."""
        self.deploys: list[Deploy] = []
        self.has_level_in_hold = False
        """Whether a release has recorded versions, which does not wait for silent members."""
        self._hold = Deploy(0, 0, ())
        self._is_beside_store = bool(scene.plan.objects)
        self._is_held = False

    def on_committed(self, index: int, entry: Entry) -> None:
        """Follow levels, holds and sessions, and note the charges."""
        if entry.type == EntryType.SESSION:
            self._sessions.on_session_entry(index, entry)
        elif entry.type == EntryType.LEVEL:
            self.level = self._sessions.level = max(self.level, decode_level(entry.body).number)
            self.has_level_in_hold |= self._is_held
        elif entry.type == EntryType.HOLD:
            change = decode_hold_change(entry.body)
            self._is_held = change.is_held
            if change.is_held:
                self._hold = Deploy(index, 0, change.builds)
            elif self._hold.builds:  # this user never gives up, and no run lasts ten minutes
                self.deploys.append(self._hold._replace(release_index=index))
            self._reach("commands_held" if self._is_held else "commands_released")
        elif entry.type == EntryType.COMMAND:
            is_charge = not self._is_beside_store or is_addressed(entry.body)
            if self._sessions.executes(index, entry) and is_charge:
                if self._is_held:
                    raise Violation(f"a command runs at {index}, during a hold")
                self.charges.add(index)

    def on_applied(self, member_id: int, index: int, digest: int) -> None:
        """Do nothing: states may differ until they are settled."""

    def on_answer(self, member_id: MemberId, fees: str) -> None:
        """Check that an answer agrees with all earlier ones."""
        for number, (fee, earlier) in enumerate(zip(fees, self.fees, strict=False), 1):
            if fee != earlier:
                raise Violation(
                    f"a result has changed: {member_id} says that charge {number} cost {fee!r},"
                    f" and a client was told {earlier!r}"
                )
        if fees.lower() != fees:
            self._reach("version_switched")
        self.fees = max(self.fees, fees, key=len)


@dataclass(slots=True)
class _Process:
    """What the checks know of a member's present or last process."""

    first_index: int = 0  # of the snapshot with which it started
    stored_terms: tuple[int, ...] = ()  # of the entries that its log had then
    checked_index: int = 0
    joined_index: int | None = None  # what was committed when it first followed a leader


class EditInvariants(Invariants):
    """Raft's invariants, and those of settled state."""

    def __init__(self, scene: Scene, **others: Any) -> None:
        super().__init__(scene, **others)
        self.fee = FEES[0]
        """That of the last charge that is settled."""
        self.standing_index = 0
        self.on_next_result: Callable[[SimNode], None] | None = None
        """Is called once, with the node that is the first to settle another charge."""
        self._till: TillHistory = others["history"]
        self._charges = self._till.charges
        self._power_cuts = PowerCuts()
        self._standing: dict[int, Result] = {}
        self._last_charges: dict[str, int] = {}  # by fee
        self._processes = {member_id: _Process() for member_id in scene.ids}
        self._ended: list[tuple[int, str]] = []  # when each process ended, and its fee

    def last_index_without(self, fee: str) -> int:
        """Return the last settled charge that had another fee; 0 if there is none."""
        return max((at for other, at in self._last_charges.items() if other != fee), default=0)

    # Processes

    def on_start(self, node: SimNode) -> None:
        """Also begin to follow what the new process settles."""
        super().on_start(node)
        assert node.server is not None
        first_index = node.server.applied_index
        self._processes[node.member_id] = _Process(
            first_index=first_index,
            stored_terms=tuple(node.shadow.terms),
            checked_index=max(0, first_index - 1),
        )

    def on_iteration(self, node: SimNode) -> None:
        """Also check what the node has settled."""
        super().on_iteration(node)
        self._check_settled(node)
        self._check_age(node, self._processes[node.member_id])

    def _check_age(self, node: SimNode, process: _Process) -> None:
        st = node.raft.state
        if process.joined_index is None and st.leader_id and (st.told_ms or st.leadership):
            process.joined_index = self._committed_log.index
        if process.joined_index is None or not self._till.deploys:
            return
        hold_index, release_index, _ = self._till.deploys[-1]
        is_old = process.joined_index < hold_index and not self._began_with(process, hold_index)
        is_past = is_old and release_index <= st.applied_index
        if is_past and st.me in self._members.at(release_index).everybody:
            raise Violation(f"{node.member_id} goes on with a process from before the deploy")

    def _began_with(self, process: _Process, index: int) -> bool:
        """Return whether a process had an entry at its start. It may have been committed later."""
        return process.stored_terms[index - 1 : index] == (self._committed_log.terms[index - 1],)

    def on_exit(self, node: SimNode, *, power: bool) -> None:
        """Check the last iteration of a process, whose replies may have left."""
        if node.server is not None:
            self._check_settled(node)
            self._ended.append((self._scheduler.now_us, node.code.fee))
        if power:
            self._power_cuts.on_cut(node.member_id)

    def on_stopped(self, node: SimNode, error: Exception) -> None:
        """Check that a node which stops for its code has met a result of other code."""
        if excuse := self._excuse_by_deploy(node, error):
            self._reach(excuse)
            return
        if not isinstance(error, ChangedResultError):
            super().on_stopped(node, error)
            return
        fee, process = node.code.fee, self._processes[node.member_id]
        if self.last_index_without(fee) > process.first_index:
            is_own = "this node ran them" in error.why
            self._reach("stopped_by_record" if is_own else "stopped_by_peer")
            return
        since_us = self._scheduler.now_us - DISPUTE_US
        rivals = {other.code.fee for other in self._nodes.up()}
        rivals.update(other for ended_us, other in self._ended if ended_us >= since_us)
        if rivals == {fee}:
            raise Violation(f"{node.member_id} is sound, and was stopped: {error.what}")
        self._reach("stopped_by_tie")

    def _excuse_by_deploy(self, node: SimNode, error: Exception) -> str | None:
        """Return the mark for a process that a deploy has left behind, if that explains its end."""
        till, process = self._till, self._processes[node.member_id]
        if isinstance(error, MissedDeployError):
            is_old = not all(self._began_with(process, one.hold_index) for one in till.deploys)
            return "ended_by_a_release" if is_old else None
        if isinstance(error, LevelError):
            is_outdated = till.has_level_in_hold and not node.code.is_versioned
        else:
            build = node.code.build.fingerprint
            is_unwanted = bool(till.deploys) and build not in till.deploys[-1].builds
            is_outdated = type(error) is ConfigError and is_unwanted
        return "stopped_by_a_deploy" if is_outdated else None

    # Settled state

    def _check_settled(self, node: SimNode) -> None:
        server, process = node.server, self._processes[node.member_id]
        assert server is not None
        history = server.replica.history
        for index in range(process.checked_index + 1, server.settled_index + 1):
            digest = history.at(index)
            if digest is None:
                continue  # a snapshot has it
            if index not in self._standing:
                self._stand(node, index, digest)
            elif digest != self._standing[index].digest:
                self._judge_change(node, index)
        process.checked_index = max(process.checked_index, server.settled_index)
        self._power_cuts.on_iteration(
            node.member_id, server.applied_index, server.settled_index, self._scheduler.now_us
        )

    def _stand(self, node: SimNode, index: int, digest: int) -> None:
        self._standing[index] = Result(digest, node.code.fee)
        self.standing_index = max(self.standing_index, index)
        if index in self._charges:
            self.fee = node.code.fee
            self._last_charges[self.fee] = index
            if self.on_next_result is not None:
                self._scheduler.after(0, self.on_next_result, node)
                self.on_next_result = None

    def _judge_change(self, node: SimNode, index: int) -> None:
        """Raise LimitReached if a node may settle another result here, and Violation otherwise."""
        if self._power_cuts.may_have_lost(index):
            self._reach("result_lost_in_a_power_cut")
            raise LimitReached("result_lost_in_a_power_cut")
        raise Violation(
            f"a result has changed: {node.member_id} settles entry {index} with fee"
            f" {node.code.fee!r}, and it was settled with {self._standing[index].fee!r}"
        )
