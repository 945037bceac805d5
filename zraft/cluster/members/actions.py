"""The result of every command of `zraft node` that acts on nodes."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from msgspec import UNSET, Struct, UnsetType, field

from zraft.protocol.results import Result
lazy from zraft.cluster.connect.targets import ResolvedTargets
lazy from zraft.cluster.members.membership import MemberResult
lazy from zraft.protocol.node import PowerLoss
lazy from zraft.protocol.supervisor import ActionResult

if TYPE_CHECKING:
    from zraft.cluster.restart.catchup import CatchUpResult


class Leader(Struct):
    """Who leads which term."""

    leader: str | None
    term: int


class Outcome(Struct):
    """What an action did to one node."""

    name: str
    changed: bool | UnsetType = UNSET
    pid: int | UnsetType | None = UNSET
    signal: str | UnsetType | None = UNSET
    exit_code: int | UnsetType | None = UNSET
    incarnation: int | UnsetType | None = UNSET
    message: str | UnsetType = UNSET
    error: str | UnsetType | None = UNSET
    power_loss: PowerLoss | UnsetType | None = UNSET


class NodeAction(Result, tag="zraft.node.action/1", kw_only=True):
    """An action on some nodes. A field that does not apply to it is unset, and is no JSON key."""

    action: str
    target: str
    resolved: list[str]
    signal: str | None = None
    old: Leader
    new: Leader | UnsetType = UNSET
    results: list[Outcome] = field(default_factory=list)
    elapsed_ms: int | UnsetType = UNSET
    # Of processes
    for_ms: int | UnsetType | None = UNSET
    power_cut: bool | UnsetType = UNSET
    lost_bytes: int | UnsetType = UNSET
    caught_up: list[CatchUpResult] | UnsetType = UNSET
    # Of a failover, since the signal; None for a phase that did not run
    failover_ms: int | UnsetType | None = UNSET
    detected_ms: int | UnsetType | None = UNSET
    election_ms: int | UnsetType | None = UNSET
    unavailable_ms: int | UnsetType | None = UNSET
    unavailable_at_most: bool | UnsetType = UNSET  # the first write was tried only later
    # Of a change of members
    role: str | UnsetType = UNSET
    member_id: str | UnsetType = UNSET
    config_index: int | UnsetType = UNSET
    voters: list[str] | UnsetType = UNSET
    learners: list[str] | UnsetType = UNSET
    caught_up_ms: int | UnsetType | None = UNSET
    data: str | UnsetType = UNSET

    @classmethod
    def on(cls, goal: ResolvedTargets, action: str) -> NodeAction:
        """Return an action that has no outcome yet."""
        old = Leader(goal.leader, goal.term)
        return cls(action=action, target=goal.target, resolved=goal.names, old=old)

    @classmethod
    def of_change(cls, change: MemberResult, target: str) -> NodeAction:
        """Return a change of members."""
        return cls(
            action=change.action,
            target=target,
            resolved=[change.name],
            old=Leader(change.old_leader, change.old_term),
            new=Leader(change.leader, change.term),
            results=[Outcome(change.name, change.changed, change.pid)],
            elapsed_ms=change.elapsed_ms,
            role=change.role,
            member_id=change.member_id,
            config_index=change.config_index,
            voters=change.voters,
            learners=change.learners,
            caught_up_ms=change.caught_up_ms,
            data=change.data,
        )

    def record(self, results: Sequence[ActionResult], for_ms: int | None = None) -> None:
        """Add what the supervisors did to the processes."""
        signals = {one.signal for one in results if one.signal is not None}
        self.signal = signals.pop() if len(signals) == 1 else None
        self.ok, self.for_ms = all(one.failure is None for one in results), for_ms
        for one in results:
            row = Outcome(
                one.name, one.changed, one.pid, one.signal, one.exit_code, one.incarnation
            )
            row.message = one.failure.message if one.failure else one.message
            row.error = one.failure.code if one.failure else None
            row.power_loss = one.power_loss if self.power_cut else UNSET
            self.results.append(row)
        if self.power_cut:
            self.lost_bytes = sum(one.power_loss.lost_bytes for one in results if one.power_loss)
