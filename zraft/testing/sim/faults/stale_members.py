"""A member that is down while the membership changes, and must rejoin afterwards.

For example, n3 is stopped. Meanwhile n4 and n5 join, n1 leaves, and a new member becomes the
leader. When n3 restarts, it has neither the leader's address nor the key of its host, so it refuses
the connection. It must still catch up; see `SimDiscovery`.
"""

from collections.abc import Callable

from zraft.core.membership import is_member
from zraft.core.model import ChangeKind, Configuration, MemberChange, MemberId, MemberInfo
lazy from zraft.testing.rng import RandomStream
lazy from zraft.testing.sim.env.discovery import SimDiscovery
lazy from zraft.testing.sim.env.node import SimNode
lazy from zraft.testing.sim.scene import Scene

POLL_US = 50_000
LONGEST_US = 8_000_000
"""The longest time for which a stale member is kept down."""
NEWCOMERS = 2


class StaleMembers:
    """Keeps one voter at a time down while members are replaced, then restarts it."""

    def __init__(
        self, scene: Scene, discovery: SimDiscovery, on_restart: Callable[[SimNode], None]
    ) -> None:
        """`on_restart` starts the node."""
        self._scene = scene
        self._nodes = scene.nodes
        self._members = scene.members
        self._discovery = discovery
        self._on_restart = on_restart
        self.current: SimNode | None = None
        self._old_members: tuple[MemberId, ...] = ()
        self._wakes_us = 0
        self._index = 0  # of the configuration that it must catch up to

    def inject(self, node: SimNode) -> bool:
        """Stop a voter, if the others can keep a quorum and change the membership without it."""
        newest = self._members.newest
        if self.current is not None or newest.joining or self._members.is_changing():
            return False
        if node.member_id not in newest.voters or len(newest.voters) < 3:
            return False
        if len(self._spares(newest)) < NEWCOMERS or self._discovery.strands(()):
            return False
        self.current, self._old_members = node, newest.everybody
        self._wakes_us = self._scene.scheduler.now_us + LONGEST_US
        self._scene.note(f"sleep {node.member_id}  # knows {self._old_members}")
        node.is_kept_down = True
        node.crash(power=False, how="asleep")
        self._scene.scheduler.after(POLL_US, self._poll, node)
        return True

    def can_spare(self, member: MemberId) -> bool:
        """Return whether a member may be lost permanently without stranding another one."""
        return self.current is None and not self._discovery.strands({member})

    def _spares(self, configuration: Configuration) -> list[MemberId]:
        return [
            node.member_id
            for node in self._nodes.values()
            if not node.is_wiped and not is_member(configuration, node.member_id)
        ]

    def draw_steps(self, draws: RandomStream, configuration: Configuration) -> list[MemberChange]:
        """Return the next membership change in a world with stale members.

        While the stale member is down, two members join before another one leaves, because the
        cluster needs a majority without it. Afterwards, members leave until there are spares for
        the next round.
        """
        if configuration.is_joint or configuration.joining:
            return []
        spares, voters = self._spares(configuration), configuration.voters
        if self.current is None:
            has_enough = len(spares) >= NEWCOMERS or len(voters) <= 3
            return [] if has_enough else [step_of(ChangeKind.REMOVE, draws.pick(voters))]
        has_left, newcomers = self._compare(configuration)
        spares = [member for member in spares if member not in self._old_members]
        if newcomers < NEWCOMERS and spares:
            return [step_of(ChangeKind.ADD, draws.pick(spares))]
        known = [m for m in voters if m in self._old_members and m != self.current.member_id]
        return [] if has_left or not known else [step_of(ChangeKind.REMOVE, draws.pick(known))]

    def _compare(self, configuration: Configuration) -> tuple[bool, int]:
        """Return whether a member has left since the stale one stopped, and how many joined."""
        left = any(not is_member(configuration, member) for member in self._old_members)
        return left, sum(member not in self._old_members for member in configuration.voters)

    def _poll(self, node: SimNode) -> None:
        if self.current is not node:
            return
        newest = self._members.newest
        has_changed = self._compare(newest) >= (True, NEWCOMERS) and not newest.is_joint
        if has_changed and self._is_led_by_newcomer():
            self.wake()
            self._index = newest.index
            self._await(node)
        elif self._scene.scheduler.now_us >= self._wakes_us:
            self.wake()
        else:
            self._scene.scheduler.after(POLL_US, self._poll, node)

    def _is_led_by_newcomer(self) -> bool:
        """Return whether a new member leads; if not, start a transfer to one."""
        leader, now_us = self._nodes.leader(), self._scene.scheduler.now_us
        if leader is None or leader.server is None:
            return False
        if leader.member_id not in self._old_members:
            return True
        if leader.is_idle:
            newcomers = [m for m in self._members.newest.voters if m not in self._old_members]
            leader.server.transfer(newcomers[0], now_ms=leader.clock.local_ms(now_us))
            leader.maybe_iteration()
        return False

    def wake(self) -> None:
        """Restart the stale member, if there is one."""
        node, self.current = self.current, None
        if node is not None:
            self._scene.note(f"wake {node.member_id}")
            node.is_kept_down = False
            self._on_restart(node)

    def _await(self, node: SimNode) -> None:
        """Poll until the stale member has caught up with the configuration."""
        if node.server is not None and node.raft.configuration.index >= self._index:
            self._scene.note(f"found-back {node.member_id}")
            self._scene.reach("sleeper_found_back")
        elif self.current is None:
            self._scene.scheduler.after(POLL_US, self._await, node)


def step_of(kind: ChangeKind, member: MemberId) -> MemberChange:
    """Return one step of a membership change."""
    return MemberChange(kind, MemberInfo(member, f"n{member}"))
