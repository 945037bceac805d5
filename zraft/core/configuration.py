"""Cluster configurations: applying changes, and tracking the one in force (Raft §6, thesis §4.3).

`changed` and `final` are pure functions. A change of voters gives a joint
configuration, whose `outgoing` are the old voters. Learners are added and removed in one step,
because they do not vote.

`ConfigurationHistory` tracks the configurations in the log. The newest one takes effect
immediately, committed or not. The code that changes the log also calls this class: an append adds
configurations, a truncation rolls them back, a compaction drops the superseded ones.
"""

from collections.abc import Sequence
from enum import Enum
from typing import NamedTuple

from zraft.core.model import (
    MAX_MEMBERS,
    NOBODY,
    ChangeKind,
    Configuration,
    MemberChange,
    MemberId,
    MemberInfo,
)


class ChangeRefusal(Enum):
    """Why a change of membership was refused."""

    NOT_LEADER = "not_leader"
    TRANSFER = "transfer"
    NO_OWN_COMMIT = "no_own_commit"
    IN_FLIGHT = "in_flight"
    NOTHING = "nothing"
    TWICE = "twice"
    UNKNOWN_MEMBER = "unknown_member"
    ALREADY_SO = "already_so"
    NAME_TAKEN = "name_taken"
    NO_VOTER_LEFT = "no_voter_left"
    NOT_CAUGHT_UP = "not_caught_up"
    TOO_MANY = "too_many"


class ChangeRefused(NamedTuple):
    """A change that was refused; `member` is the member of the step that caused it."""

    reason: ChangeRefusal
    member: MemberId = NOBODY


def changed(
    configuration: Configuration, changes: Sequence[MemberChange]
) -> Configuration | ChangeRefused:
    """Apply `changes` to a configuration that is not joint; the result has `index` 0.

    All steps together are one change. Each member can be in one step only. A DEMOTE of a learner
    that is to be promoted makes it stay a learner. An UPDATE alone changes no vote, so the result
    is not joint.
    """
    assert not configuration.is_joint
    voters, learners = {*configuration.voters}, {*configuration.learners}
    joining = {*configuration.joining}
    if not changes:
        return ChangeRefused(ChangeRefusal.NOTHING)
    seen: set[MemberId] = set()
    for kind, member in changes:
        member_id = member.member_id
        if member_id in seen:
            return ChangeRefused(ChangeRefusal.TWICE, member_id)
        seen.add(member_id)
        if kind is ChangeKind.UPDATE:
            refusal = _update_refusal(configuration, member)
        else:
            refusal = _step(kind, member_id, voters, learners, joining)
        if refusal is not None:
            return ChangeRefused(refusal, member_id)
    if not voters:
        return ChangeRefused(ChangeRefusal.NO_VOTER_LEFT)
    members = _members(configuration, changes)
    taken = _name_taken(members, voters | learners)
    if taken is not None:
        return ChangeRefused(ChangeRefusal.NAME_TAKEN, taken)
    if len(voters | learners | {*configuration.voters}) > MAX_MEMBERS:
        return ChangeRefused(ChangeRefusal.TOO_MANY)
    new_voters = tuple(sorted(voters))
    new = Configuration(
        voters=new_voters,
        outgoing=() if new_voters == configuration.voters else configuration.voters,
        learners=tuple(sorted(learners)),
        joining=tuple(sorted(joining)),
    )
    return new._replace(members=_infos_of(members, new))


def _step(
    kind: ChangeKind,
    member: MemberId,
    voters: set[MemberId],
    learners: set[MemberId],
    joining: set[MemberId],
) -> ChangeRefusal | None:
    """Apply one step to the three sets, or return why it is refused."""
    is_member = member in voters or member in learners
    if kind in (ChangeKind.ADD, ChangeKind.ADD_LEARNER):
        if is_member:
            return ChangeRefusal.ALREADY_SO
        learners.add(member)
        if kind is ChangeKind.ADD:
            joining.add(member)
        return None
    if not is_member:
        return ChangeRefusal.UNKNOWN_MEMBER
    waits = member in joining
    joining.discard(member)
    if kind is ChangeKind.REMOVE:
        voters.discard(member)
        learners.discard(member)
        return None
    if kind is ChangeKind.PROMOTE:
        if member in voters:
            return ChangeRefusal.ALREADY_SO
        learners.discard(member)
        voters.add(member)
        return None
    if member in learners and not waits:
        return ChangeRefusal.ALREADY_SO
    voters.discard(member)
    learners.add(member)
    return None


def _update_refusal(configuration: Configuration, member: MemberInfo) -> ChangeRefusal | None:
    """Return why an update of a member's name, address or key is refused, or None."""
    if member.member_id not in configuration.everybody:
        return ChangeRefusal.UNKNOWN_MEMBER
    return ChangeRefusal.ALREADY_SO if member in configuration.members else None


def _members(
    configuration: Configuration, changes: Sequence[MemberChange]
) -> dict[MemberId, MemberInfo]:
    members = {member.member_id: member for member in configuration.members}
    for kind, member in changes:
        if kind in (ChangeKind.ADD, ChangeKind.ADD_LEARNER, ChangeKind.UPDATE):
            members[member.member_id] = member
    return members


def _name_taken(members: dict[MemberId, MemberInfo], staying: set[MemberId]) -> MemberId | None:
    """Return a member that has the same name as another member, or None."""
    names: set[str] = set()
    for member_id in sorted(staying):
        member = members.get(member_id)
        if member is not None and member.name:
            if member.name in names:
                return member_id
            names.add(member.name)
    return None


def _infos_of(
    members: dict[MemberId, MemberInfo], configuration: Configuration
) -> tuple[MemberInfo, ...]:
    return tuple(members[i] for i in configuration.everybody if i in members)


def final(joint: Configuration) -> Configuration:
    """Return the configuration after a joint one: the new voters alone, with `index` 0."""
    assert joint.is_joint
    new = joint._replace(index=0, outgoing=())
    return new._replace(members=_infos_of({m.member_id: m for m in joint.members}, new))


class ConfigurationHistory:
    """The configurations in the log, oldest first; never empty.

    The first one is from before the first entry that is kept; each later one is in an entry.
    """

    __slots__ = ("_along", "newest")

    def __init__(self, base: Configuration) -> None:
        """Start with the configuration before the first entry."""
        self._along = [base]
        self.newest = base
        """The configuration in force."""

    @property
    def along(self) -> tuple[Configuration, ...]:
        """All known configurations, oldest first."""
        return tuple(self._along)

    def at(self, index: int) -> Configuration:
        """Return the one in force if the log ended at `index`, which must not be compacted."""
        return self.since(index)[0]

    def since(self, index: int) -> list[Configuration]:
        """Return the one in force at `index`, and all later ones, oldest first."""
        start = max(i for i, c in enumerate(self._along) if i == 0 or c.index <= index)
        return self._along[start:]

    def append(self, configuration: Configuration) -> None:
        """Add the configuration of an appended entry. It is in force from now on."""
        assert configuration.index > self.newest.index, (configuration, self.newest)
        self._along.append(configuration)
        self.newest = configuration

    def truncate_from(self, index: int) -> list[Configuration]:
        """Remove the configurations from `index` on; return them, newest first."""
        removed: list[Configuration] = []
        while len(self._along) > 1 and self._along[-1].index >= index:
            removed.append(self._along.pop())
        self.newest = self._along[-1]
        assert not removed or self.newest.index < index, "the base can't be rolled back"
        return removed

    def compact(self, index: int) -> None:
        """Drop configurations that a later one at or before `index` has replaced."""
        while len(self._along) > 1 and self._along[1].index <= index:
            del self._along[0]

    def restore(self, configuration: Configuration) -> None:
        """Replace all by a snapshot's configuration. The log starts after that snapshot."""
        self._along = [configuration]
        self.newest = configuration
