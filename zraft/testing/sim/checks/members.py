"""Invariants of membership changes.

    safety      committed entries are on a majority of each part of the configuration in force
    order       each committed configuration follows from the previous one: enter joint, then leave
    one change  a leader has at most one uncommitted configuration
    promotion   with several hosts, a learner is promoted only after it was present for a while
    leadership  a leader is a voter in a configuration that is in force, or may still be

This module counts majorities itself, so that it does not depend on the code that it checks.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING

from zraft.core.configuration import ConfigurationHistory
from zraft.core.model import (
    Configuration,
    EntryType,
    MemberId,
    Reason,
)
from zraft.core.notices import (
    ConfigCommitted,
    ConfigRolledBack,
    MemberDemoted,
    MemberPromoted,
    MemberRemoved,
    Notice,
    RoleChanged,
)
from zraft.core.state import RaftState
from zraft.protocol.entries import Entry, decode_configuration
from zraft.testing.sim.checks.reads import DRIFT, ROUNDING_US
from zraft.testing.sim.trace import Violation

if TYPE_CHECKING:
    from zraft.testing.sim.env.node import SimNode
    from zraft.testing.sim.scene import Scene

_CONFIG = int(EntryType.CONFIG)  # plain numbers: enum members are slower


class MemberChecks:
    """Tracks the configurations of one run and checks the membership invariants."""

    def __init__(self, scene: Scene) -> None:
        self._reach = scene.reach
        self._committed_log = scene.committed_log
        self._nodes = scene.nodes
        self._committed = [scene.base]
        self._appended: list[Configuration] = []  # by any node, whether committed later or not
        self._scheduler = scene.scheduler
        self._clocks_jump = "clock-jump" in dict(scene.plan.faults)
        self._learning_us: dict[MemberId, int] = {}  # when each learner was first seen

    @property
    def newest(self) -> Configuration:
        """The newest configuration that any node knows to be committed."""
        return self._committed[-1]

    def at(self, index: int) -> Configuration:
        """Return the newest configuration that is committed at or before an index."""
        return next(one for one in reversed(self._committed) if one.index <= index)

    def is_quorum_at(self, index: int, members: Collection[MemberId]) -> bool:
        """Return whether these members are a quorum of the configuration committed at `index`."""
        return _is_quorum(members, self.at(index))

    def on_appended(self, configurations: Sequence[Configuration]) -> None:
        """Record configurations that a node is about to store, and may have sent already."""
        self._appended += configurations
        for configuration in configurations:
            for learner in configuration.learners:
                self._learning_us.setdefault(learner, self._scheduler.now_us)

    def is_changing(self) -> bool:
        """Return whether any node has a configuration that may still be committed.

        An overwritten one counts too, until another entry is committed at its index.
        """
        known = [*self._appended, *(node.raft.configuration for node in self._nodes.up())]
        return any(configuration.index > self._committed_log.index for configuration in known)

    # The committed log

    def on_committed(self, index: int, entry: Entry) -> tuple[Configuration, Configuration] | None:
        """Check a committed entry; if it is a configuration, return the old and the new one."""
        if entry.type != _CONFIG:
            return None
        new, old = decode_configuration(entry.body)._replace(index=index), self._committed[-1]
        if old.is_joint:
            follows = new.voters == old.voters and not new.is_joint
        elif new.is_joint:
            follows = new.outgoing == old.voters != new.voters
        else:
            follows = new.voters == old.voters
        if not follows:
            raise Violation(f"{new} is committed after {old}")
        self._committed.append(new)
        for member in [member for member in self._learning_us if member not in new.learners]:
            del self._learning_us[member]
        return old, new

    def check_held(
        self, index: int, term: int, holders: Collection[MemberId], along: ConfigurationHistory
    ) -> None:
        """Check that a committed entry is on a quorum; `along` are the node's configurations.

        The configuration in force was either the newest one at that index or the next one: the
        change after that begins only when this entry is committed.
        """
        at, *later = along.since(index)
        in_force = [at] if at.index == index else [at, *later[:1]]
        if not any(_is_quorum(holders, configuration) for configuration in in_force):
            raise Violation(
                f"{index}/{term} is committed, and durable on {holders} only; in force: {in_force}"
            )

    def check_still_held(self, index: int, term: int, holders: Collection[MemberId]) -> None:
        """Check that a committed entry is still on a quorum after a disk overwrote entries."""
        newest = self.newest
        in_force = [newest]
        if index > newest.index:
            in_force += [one for one in self._appended if one.index > newest.index]
        if not any(_is_quorum(holders, configuration) for configuration in in_force):
            raise Violation(f"{index}/{term} was committed, and is durable on {holders} only now")

    # Leaders

    def check_leader(self, node: SimNode, state: RaftState) -> None:
        """Check that a leader has at most one uncommitted configuration."""
        if state.configuration.index <= state.commit_index:
            return  # the newest is committed, and so is everything before it
        uncommitted = [c for c in state.configurations.along if c.index > state.commit_index]
        leadership = state.leadership
        assert leadership is not None
        if len(uncommitted) > 1 and state.commit_index >= leadership.noop_index:
            raise Violation(f"{node.member_id} leads with two changes under way: {uncommitted}")

    def check_elected(self, node: SimNode, state: RaftState) -> None:
        """Check that a newly elected leader is a voter."""
        counting = state.configurations.since(state.commit_index)
        if not any(state.me in configuration.electorate for configuration in counting):
            raise Violation(f"{node.member_id} leads term {state.term} without a vote")
        if state.configuration.index > state.commit_index:
            self._reach("config_inherited")

    def check_promoted(self, node: SimNode, member: MemberId) -> None:
        """Check that a learner was present long enough before a leader promotes it."""
        if member not in self._learning_us:
            return  # the leader was replaced, and the next one has done it already
        steady_ms = node.raft.state.settings.steady_ms
        learning_us = self._scheduler.now_us - self._learning_us[member]
        if learning_us * DRIFT < steady_ms * 1000 - ROUNDING_US and not self._clocks_jump:
            raise Violation(f"{member} gets a vote after {learning_us // 1000} ms, not {steady_ms}")

    # Marks

    def on_notice(self, notice: Notice) -> None:
        """Count the membership marks for a notice from the core."""
        reach = self._reach
        match notice:
            case ConfigCommitted(outgoing=(_, *_)):
                reach("joint_committed")
            case ConfigRolledBack():
                reach("config_rolled_back")
            case MemberPromoted():
                reach("learner_promoted")
            case MemberDemoted():
                reach("voter_demoted")
            case MemberRemoved():
                reach("member_removed")
            case RoleChanged(old="leader", reason=Reason.REMOVED | Reason.DEMOTED):
                reach("leader_removed")
            case _:
                pass


def _is_quorum(holders: Collection[MemberId], configuration: Configuration) -> bool:
    return all(
        2 * sum(voter in holders for voter in voters) > len(voters)
        for voters in (configuration.voters, configuration.outgoing)
        if voters
    )
