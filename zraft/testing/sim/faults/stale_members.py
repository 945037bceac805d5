"""A member that sleeps while the others change, and has to find back.

n3 sleeps. Meanwhile n4 and n5 join, n1 leaves, and one of the new ones takes over the lead. When n3
wakes up, it has never heard of its leader and does not know the key of that host, so it refuses the
connection. Still n3 must get the log again; see `Finding`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from zraft.core.membership import is_member
from zraft.core.model import ChangeKind, Configuration, MemberChange, MemberId, MemberInfo

if TYPE_CHECKING:
    from zraft.testing.rng import Draws
    from zraft.testing.sim.checks.members import MemberChecks
    from zraft.testing.sim.env.discovery import Finding
    from zraft.testing.sim.env.node import SimNode
    from zraft.testing.sim.env.nodes import Nodes
    from zraft.testing.sim.scene import Scene

LOOK_US = 50_000
LONGEST_US = 8_000_000
"""When a sleeper wakes up, whatever has happened until then."""
NEWCOMERS = 2


class Sleepers:
    """See the module. One member sleeps at a time."""

    def __init__(
        self,
        scene: Scene,
        nodes: Nodes,
        members: MemberChecks,
        finding: Finding,
        on_awake: Callable[[SimNode], None],
    ) -> None:
        """`on_awake` starts the node."""
        self._scene = scene
        self._nodes = nodes
        self._members = members
        self._finding = finding
        self._on_awake = on_awake
        self.asleep: SimNode | None = None
        self._knew: tuple[MemberId, ...] = ()
        self._wakes_us = 0
        self._index = 0  # of the configuration that it has to find

    def strike(self, node: SimNode) -> bool:
        """Let a voter fall asleep, if the others can go on without it, and change."""
        newest = self._members.newest
        if self.asleep is not None or newest.joining or self._members.is_changing():
            return False
        if node.member_id not in newest.voters or len(newest.voters) < 3:
            return False
        if len(self._strangers(newest)) < NEWCOMERS or self._finding.strands(()):
            return False
        self.asleep, self._knew = node, newest.everybody
        self._wakes_us = self._scene.agenda.now_us + LONGEST_US
        self._scene.note(f"sleep {node.member_id}  # knows {self._knew}")
        node.is_asleep = True
        node.crash(power=False, how="asleep")
        self._scene.agenda.after(LOOK_US, self._look, node)
        return True

    def can_spare(self, member: MemberId) -> bool:
        """Return whether a member may be lost for good: no sleeper counts on it."""
        return self.asleep is None and not self._finding.strands({member})

    def _strangers(self, configuration: Configuration) -> list[MemberId]:
        return [
            node.member_id
            for node in self._nodes.values()
            if not node.is_wiped and not is_member(configuration, node.member_id)
        ]

    def draw_steps(self, draws: Draws, configuration: Configuration) -> list[MemberChange]:
        """Return what operators do in a world with sleepers.

        While one sleeps, two members join, and only then another one leaves: the cluster needs a
        majority without the sleeper. Later, members leave until there are spares for the next time.
        """
        if configuration.is_joint or configuration.joining:
            return []
        strangers, voters = self._strangers(configuration), configuration.voters
        if self.asleep is None:
            has_enough = len(strangers) >= NEWCOMERS or len(voters) <= 3
            return [] if has_enough else [_step(ChangeKind.REMOVE, draws.pick(voters))]
        has_left, newcomers = self._compare(configuration)
        strangers = [member for member in strangers if member not in self._knew]
        if newcomers < NEWCOMERS and strangers:
            return [_step(ChangeKind.ADD, draws.pick(strangers))]
        known = [m for m in voters if m in self._knew and m != self.asleep.member_id]
        return [] if has_left or not known else [_step(ChangeKind.REMOVE, draws.pick(known))]

    def _compare(self, configuration: Configuration) -> tuple[bool, int]:
        """Return whether a member left that the sleeper knew, and how many came."""
        left = any(not is_member(configuration, member) for member in self._knew)
        return left, sum(member not in self._knew for member in configuration.voters)

    def _look(self, node: SimNode) -> None:
        if self.asleep is not node:
            return
        newest = self._members.newest
        has_changed = self._compare(newest) >= (True, NEWCOMERS) and not newest.is_joint
        if has_changed and self._is_led_by_newcomer():
            self.wake()
            self._index = newest.index
            self._await(node)
        elif self._scene.agenda.now_us >= self._wakes_us:
            self.wake()
        else:
            self._scene.agenda.after(LOOK_US, self._look, node)

    def _is_led_by_newcomer(self) -> bool:
        """Return whether the sleeper does not know the leader, who otherwise hands over."""
        leader, now_us = self._nodes.leader(), self._scene.agenda.now_us
        if leader is None or leader.server is None:
            return False
        if leader.member_id not in self._knew:
            return True
        if not leader.paused and leader.busy_us <= now_us:
            newcomers = [m for m in self._members.newest.voters if m not in self._knew]
            leader.server.transfer(newcomers[0], now_ms=leader.clock.local_ms(now_us))
            leader.maybe_turn()
        return False

    def wake(self) -> None:
        """Let the sleeper wake up, if there is one."""
        node, self.asleep = self.asleep, None
        if node is not None:
            self._scene.note(f"wake {node.member_id}")
            node.is_asleep = False
            self._on_awake(node)

    def _await(self, node: SimNode) -> None:
        """Look from time to time whether it has found back."""
        if node.server is not None and node.raft.configuration.index >= self._index:
            self._scene.note(f"found-back {node.member_id}")
            self._scene.reach("sleeper_found_back")
        elif self.asleep is None:
            self._scene.agenda.after(LOOK_US, self._await, node)


def _step(kind: ChangeKind, member: MemberId) -> MemberChange:
    return MemberChange(kind, MemberInfo(member, f"n{member}"))
