"""Permanent disk loss, and the replacement of the affected member (see Raft thesis §4.4).

A member whose disk is gone has lost its votes and its entries. The production code refuses to start
on the empty disk, and the member's id is never used again. The operators remove it and add a spare
in one change, as `replace` does. The spare catches up from the log or a snapshot, and is promoted
like any learner.

*When a disk may be lost.* A lost member never votes again, so for Raft it is a member that is down.
However many are lost, nothing can be committed that contradicts earlier commits, and the cluster
keeps running as long as a majority of each configuration that may count keeps its disks. Without
that majority the cluster stops forever, which proves nothing. So a disk is lost only if

    - no change is in progress: no node has a configuration that may still be committed,
    - the newest configuration has no lost member, so disks are lost one at a time,
    - a majority of the voters keep their disks, and
    - a spare is available as a replacement.

*What must hold afterwards.* An entry is committed once a majority has acknowledged it. A member of
that majority that is lost later had the entry until then. So for the rule "durable on a majority",
a lost disk counts as what it had when it was lost, and no more. That is enough: the members that
lack the entry are fewer than a majority, and lost members vote for no one. In addition, whenever a
disk is lost, everything committed must be on at least (majority − 1) of the voters' remaining
disks.
"""

from zraft.core.membership import is_member
from zraft.core.model import ChangeKind, Configuration, MemberChange, MemberId, MemberInfo
from zraft.testing.sim.trace import Violation
lazy from zraft.testing.rng import RandomStream
lazy from zraft.testing.sim.env.node import SimNode
lazy from zraft.testing.sim.scene import Scene


class Wipes:
    """Wipes disks when that is safe, and remembers which entries they held."""

    def __init__(self, scene: Scene) -> None:
        self._scene = scene
        self._committed_log = scene.committed_log
        self._nodes = scene.nodes
        self._members = scene.members
        self.held: dict[MemberId, list[int]] = {}
        """For each lost member: the terms of the entries on its disk, from index 1 on."""
        self._replacements: set[MemberId] = set()  # replaced a lost one, and has no vote yet

    def may_wipe(self, member: MemberId) -> bool:
        """Return whether this member's disk may be wiped now without losing the quorum."""
        newest = self._members.newest
        voters = newest.voters
        if newest.is_joint or newest.joining or self._members.is_changing():
            return False
        if member not in voters or self.lost_of(newest):
            return False
        keep = sum(voter != member for voter in voters)
        return 2 * keep > len(voters) and bool(self._spares(newest))

    def inject(self, node: SimNode) -> None:
        """Wipe a member's disk and end its process.

        Raises:
            Violation: something committed is on too few of the remaining disks.
        """
        self._scene.reach("node_wiped")
        count = len(node.shadow.terms)
        self._scene.note(f"wipe {node.member_id}  # {count} entries")
        self.held[node.member_id] = node.shadow.terms
        node.lose_disk()
        index = self._committed_log.index
        if index:
            self._check_left(node, index, self._committed_log.terms[-1])

    def _check_left(self, gone: SimNode, index: int, term: int) -> None:
        """Check the last committed entry; a disk that has it has all earlier ones too."""
        nodes, voters = self._nodes, self._members.newest.voters
        left = [voter for voter in voters if _holds(nodes[voter].shadow.terms, index, term)]
        if 2 * (len(left) + 1) <= len(voters):
            raise Violation(
                f"{gone.member_id} of {voters} lost its disk, and {index}/{term}, which is "
                f"committed, is left on {left} only"
            )

    def lost_of(self, configuration: Configuration) -> list[MemberId]:
        """Return the members of a configuration whose disks are lost."""
        return [member for member in configuration.everybody if member in self.held]

    def lost_holders(self, index: int, term: int) -> list[MemberId]:
        """Return the lost members that had an entry on disk when they were lost."""
        return [member for member, terms in self.held.items() if _holds(terms, index, term)]

    # Replacement by the operators

    def living(self) -> tuple[MemberId, ...]:
        """Return the members, and the spare ones, whose disks still exist."""
        return tuple(member for member in self._scene.ids if member not in self.held)

    def draw_replacement(
        self, draws: RandomStream, configuration: Configuration
    ) -> list[MemberChange]:
        """Return the change that replaces a lost member by a spare, or [] if there is none.

        The spare takes over the name of the member that it replaces, as in production.
        """
        lost, spares = self.lost_of(configuration), self._spares(configuration)
        if not lost or not spares:
            return []
        out = MemberInfo(lost[0], f"n{lost[0]}")
        spare = MemberInfo(draws.pick(spares), out.name)
        return [MemberChange(ChangeKind.ADD, spare), MemberChange(ChangeKind.REMOVE, out)]

    def _spares(self, configuration: Configuration) -> list[MemberId]:
        return [member for member in self.living() if not is_member(configuration, member)]

    def on_committed(self, old: Configuration, new: Configuration) -> None:
        """Track the replacements of lost members across a committed configuration change."""
        stay = {*new.voters, *new.learners}
        if any(member not in stay for member in self.lost_of(old)):
            self._replacements |= {member for member in stay if not is_member(old, member)}
        self._replacements &= stay
        for member in sorted(self._replacements.intersection(new.voters)):
            self._replacements.discard(member)
            self._scene.reach("wiped_replaced")
            self._scene.note(f"replaced  # {member} has its vote")


def _holds(terms: list[int], index: int, term: int) -> bool:
    return index <= len(terms) and terms[index - 1] == term
