"""Simulated operators, who change the membership and replace lost members."""

from zraft.core.configuration import ChangeRefused
from zraft.core.membership import is_member
from zraft.core.messages import RequestVote
from zraft.core.model import ChangeKind, Configuration, MemberChange, MemberId, Role
from zraft.testing.sim.faults.stale_members import StaleMembers, step_of
lazy from zraft.testing.rng import RandomStream
lazy from zraft.testing.sim.env.discovery import SimDiscovery
lazy from zraft.testing.sim.env.network import Network
lazy from zraft.testing.sim.env.node import SimNode
lazy from zraft.testing.sim.faults.wipes import Wipes
lazy from zraft.testing.sim.scene import Scene

STALE_GAP_US = 100_000
"""Mean time between changes while a stale member is down, so that it misses several."""
REPLACE_GAP_US = 20_000
"""Mean time between attempts to replace a lost member at the end of a run."""


class Operators:
    """Adds, promotes, demotes, removes and replaces members at the rate that the plan sets."""

    def __init__(
        self,
        scene: Scene,
        network: Network,
        wipes: Wipes,
        stale_members: StaleMembers,
        discovery: SimDiscovery,
    ) -> None:
        self._scene = scene
        self._scheduler = scene.scheduler
        self._nodes = scene.nodes
        self._network = network
        self._members = scene.members
        self._wipes = wipes
        self._stale_members = stale_members
        self._discovery = discovery
        self._draws = scene.draws("operators")
        self._kinds = dict(scene.plan.faults)
        self.active = False
        self.only_replaces = False  # while some members may be about to stop
        self.begun = 0
        self._gap_us = scene.plan.change_gap_us
        self._ends = False

    def start(self) -> None:
        """Start making changes, if the plan enables them."""
        self.active = self._gap_us > 0
        if self.active:
            self._plan_next()

    def end(self) -> None:
        """Start no more changes, except those that replace a lost member."""
        self.active = bool(self._wipes.held)
        if self.active:
            self._gap_us, self._ends = REPLACE_GAP_US, True
            self._plan_next()

    def _plan_next(self) -> None:
        mean_us = STALE_GAP_US if self._stale_members.current else self._gap_us
        gap_us = 1 + self._draws.exponential(mean_us)
        self._scheduler.after(gap_us, self._act)

    def _act(self) -> None:
        if not self.active:
            return
        leader, scheduler = self._nodes.leader(), self._scheduler
        if leader is not None and leader.is_idle:
            self._change(leader)
            scheduler.events += 1
        self._plan_next()

    def _change(self, leader: SimNode) -> None:
        """Propose a change that is valid in the leader's configuration.

        While a member is lost, only its replacement is proposed: any other change might remove a
        voter that the quorum depends on.
        """
        raft, wipes = leader.raft, self._wipes
        steps = wipes.draw_replacement(self._draws, raft.configuration)
        is_free = not (self._ends or self.only_replaces or wipes.lost_of(self._members.newest))
        if not steps and is_free:
            if "sleep" in self._kinds:
                steps = self._stale_members.draw_steps(self._draws, raft.configuration)
            else:
                steps = draw_steps(self._draws, raft.configuration, wipes.living())
        steps = self._discovery.prepare(leader, steps)
        if not steps:
            return
        words = " ".join(f"{s.kind.name.lower()}={s.member.member_id}" for s in steps)
        self._scene.note(f"change {leader.member_id} {words}")
        begun = raft.change_members(steps, now_ms=leader.clock.local_ms(self._scheduler.now_us))
        if isinstance(begun, ChangeRefused):
            self._scene.reach("change_refused")
        else:
            self.begun += 1
            self._restart_outdated(steps)
        leader.maybe_iteration()

    def _restart_outdated(self, steps: list[MemberChange]) -> None:
        """Give a former member that is added again the installed code, as a new member has."""
        for step in steps:
            node = self._nodes[step.member.member_id]
            is_new = step.kind in {ChangeKind.ADD, ChangeKind.ADD_LEARNER}
            if is_new and node.code != node.installed:
                node.crash(power=False, how="spare")

    # Removed members that still campaign

    def on_vote_request(self, message: RequestVote) -> None:
        """Notify a non-member that requests votes of its removal, as in production."""
        src, dst = message.src, message.dst
        state = self._nodes[dst].raft.state
        configuration = state.configuration
        if is_member(configuration, src) or configuration.is_joint:
            return
        if 0 < configuration.index <= state.commit_index:
            plan = self._scene.plan
            far_us = self._network.links[dst][src].far_us
            delay_us = far_us + plan.latency_us + self._draws.below(plan.jitter_us + 1)
            self._scheduler.after(delay_us, self._notify_removed, dst, src, configuration.index)

    def _notify_removed(self, sender: MemberId, removed: MemberId, index: int) -> None:
        node, now_us = self._nodes[removed], self._scheduler.now_us
        reads = node.server is not None and node.is_idle
        if not reads or not self._network.carries(self._nodes[sender], removed):
            return  # lost; it will ask again
        self._scene.reach("told_removed")
        self._scene.note(f"told-removed {removed} index={index}")
        node.raft.on_told_removed(index, now_ms=node.clock.local_ms(now_us))
        node.maybe_iteration()


def draw_steps(
    draws: RandomStream, configuration: Configuration, ids: tuple[MemberId, ...]
) -> list[MemberChange]:
    """Return the steps of a change, or [] if there is no member for the one that was drawn."""
    voters, learners = configuration.voters, configuration.learners
    spares = [member for member in ids if not is_member(configuration, member)]
    kind = draws.weighted(
        (
            ("add", 3.0),
            ("add-learner", 1.0),
            ("promote", 1.5),
            ("demote", 1.0),
            ("remove", 2.0),
            ("replace", 2.0),
            ("swap", 0.7),
        )
    )
    if kind in {"add", "add-learner"} and spares:
        how = ChangeKind.ADD if kind == "add" else ChangeKind.ADD_LEARNER
        return [step_of(how, draws.pick(spares))]
    if kind == "promote" and learners:
        return [step_of(ChangeKind.PROMOTE, draws.pick(learners))]
    if kind == "demote" and len(voters) > 2:
        return [step_of(ChangeKind.DEMOTE, draws.pick(voters))]
    if kind == "remove" and (learners or len(voters) > 2):
        among = configuration.everybody if len(voters) > 2 else learners
        return [step_of(ChangeKind.REMOVE, draws.pick(among))]
    if kind == "replace" and spares:
        gone = draws.pick(voters if len(voters) > 2 else (*learners, *spares))
        steps = [step_of(ChangeKind.ADD, draws.pick(spares))]
        return [*steps, step_of(ChangeKind.REMOVE, gone)] if gone not in spares else steps
    if kind == "swap" and learners:
        out = draws.pick(voters)
        return [step_of(ChangeKind.PROMOTE, draws.pick(learners)), step_of(ChangeKind.DEMOTE, out)]
    return []


def is_stable(node: SimNode, wipes: Wipes) -> bool:
    """Return whether a leader has completed every change, and no member is lost."""
    raft = node.raft
    configuration = raft.configuration
    return (
        raft.role is Role.LEADER
        and not configuration.is_joint
        and not configuration.joining
        and configuration.index <= raft.commit_index
        and not wipes.lost_of(configuration)
    )
