"""A simulated user who edits the class on all hosts, and then follows the guide, or does not.

An edit changes what is installed. Each process keeps its code until it ends, for whatever reason.
A *harmless* edit is a comment or a new version. A *harmful* one changes the fee, and the build may
miss that. After a harmful edit, the user does one of these things:

    deploy     holds the commands, repairs, restarts the members, and releases. The hold may name
               no code, as for Kubernetes. A deploy that is interrupted may be undone
    restart    restarts the members one by one, perhaps while no client charges
    crash      kills one member, or all
    bad luck   restarts some members, and loses the first that settles a charge. The user may then
               roll back, without knowing which code has answered
    nothing    leaves the restarts to the other faults

Meanwhile one member may be down. In the end the user installs the code of the last charge again,
and replaces each member that cannot run it. The user reacts only to stopped nodes, to repeated
repairs and to answers. So nodes that wait for each other for ever fail the run.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING

from zraft.core.quorum import holds_quorum
from zraft.errors import ControlError
from zraft.machine.levels import WITH_HOLDS
from zraft.node.server.user_code.iteration_hooks import UserCode
from zraft.node.server.user_code.verification.verifier import ResultVerifier
from zraft.testing.sim.env.code import FEES, Source
from zraft.testing.sim.trace import Violation

if TYPE_CHECKING:
    from zraft.machine.holds import Rollout
    from zraft.testing.sim.checks.edits import EditInvariants
    from zraft.testing.sim.clients.till import TillClient
    from zraft.testing.sim.env.node import SimNode
    from zraft.testing.sim.world import World

POLL_US = 20_000
GAP_US = 200_000  # mean time between two edits
NEGLECT_US = 400_000  # mean time until the user attends to an edit again
BUSY_END_US = 2_000_000  # for how long the charges go on after `end`
HARMLESS_SHARE = 0.3
UNSEEN_SHARE = 0.2  # of the harmful edits
ABSENCE_SHARE = 0.3
POWER_SHARE = 0.15  # of the crashes
AIMED_SHARE = 0.3  # of the harmful edits
STATUS_SHARE = 0.05  # of the polls: the user looks at the status, and sees an awaited voter
AIM_US = 2_500_000  # longer than any node waits for a silent peer
NAMED_SHARE = 0.75  # of the deploys
KILLED_DEPLOY_SHARE = 0.15  # of the restarts of a deploy

Script = Iterator[None]
"""What the user does. Each step ends with a pause of `POLL_US`."""


def verifier_of(node: SimNode) -> ResultVerifier:
    """Return the verifier of a node that runs, for what `cluster status` would show the user."""
    user_code = None if node.server is None else node.server.user_code
    assert isinstance(user_code, UserCode)
    return user_code.verifier


class Edits:
    """Edits the class, and brings the cluster back to one code after each harmful edit."""

    def __init__(self, world: World, checks: EditInvariants, client: TillClient) -> None:
        self.count = 0
        self.installed = Source()
        self._world = world
        self._scene = world.scene
        self._nodes = world.nodes
        self._checks = checks
        self._client = client
        self._draws = world.scene.draws("edits")
        self._script: Script | None = None
        self._is_ending = False
        self._awaits_charge = False
        self._is_seen = True  # whether the build shows the last harmful edit
        self._fees = iter(FEES[1:])
        self._revisions = 0
        self._absent: SimNode | None = None
        self._is_undoing = False
        self._scene.scheduler.after(POLL_US, self._poll)

    @property
    def is_done(self) -> bool:
        """Whether the script has ended."""
        return self._script is None

    def start(self, script: Script | None = None) -> None:
        """Begin a script; by default, that of random edits until `end`."""
        self._script = script or self._edit_at_random()

    def end(self) -> None:
        """Finish the present edit, and see a charge succeed."""
        self._is_ending = True
        self._scene.scheduler.after(BUSY_END_US, self._charge_on_demand)

    def _charge_on_demand(self) -> None:
        """With tiny chunks of snapshots, a lagging member may never catch up with the charges."""
        if self._script is not None:
            self._client.is_charging = self._awaits_charge
            self._scene.scheduler.after(POLL_US, self._charge_on_demand)

    def _poll(self) -> None:
        self._run_one_spare()
        if self._script is not None:
            self._start_awaited_voter()
            self._supervise()
            if next(self._script, StopIteration) is StopIteration:
                self._script = None
        elif self._is_ending:
            self._supervise()  # a member that lags learns only now that it has missed a deploy
        self._scene.scheduler.after(POLL_US, self._poll)

    def _supervise(self) -> None:
        """Stand in for the supervisors, which the end of the faults has stopped."""
        for node in self._nodes.values():
            if not self._world.restarts and node.server is None:
                self._start(node)

    def _start_awaited_voter(self) -> None:
        """Follow the advice of `cluster status`, also for a voter that has stopped itself."""
        running = [node for node in self._members() if node.server is not None]
        awaited = {voter for node in running for voter in verifier_of(node).awaited_voters}
        if awaited and not self._draws.chance(STATUS_SHARE):
            return
        for node in self._stopped():
            if node.member_id in awaited:
                node.has_failed = False
                self._start(node)
        if self._absent is None:
            return
        absent = self._absent.member_id
        others = {*self._scene.ids} - {absent}
        # A change of members may have been under way when that member went down.
        is_needed = not all(holds_quorum(others, node.raft.configuration) for node in running)
        if is_needed or absent in awaited:
            self.bring_back()

    def _run_one_spare(self) -> None:
        """Start the other spares only when they are added: waiting for that takes many messages."""
        members = self._world.members.newest.everybody
        spares = [member for member in self._world.wipes.living() if member not in members]
        for node in self._nodes.values():
            if node.member_id in spares[1:] and not node.shadow.terms:
                node.is_kept_down = True
                node.crash(power=False, how="spare")
            elif node.is_kept_down and node is not self._absent:
                node.is_kept_down = False
                self._start(node)

    def _edit_at_random(self) -> Script:
        self._world.operators.only_replaces = "members" not in self._scene.plan.features
        # Below this level there is no deploy.
        self._client.is_charging = False
        yield from self._await(lambda: self._world.history.level >= WITH_HOLDS)
        self._client.is_charging = True
        yield from self._await_charge()
        while not self._is_ending:
            fee = next(self._fees, None) if self._may_harm() else None
            if fee is None or self._draws.chance(HARMLESS_SHARE):
                yield from self._edit_harmlessly()
            else:
                yield from self._edit_harmfully(fee)
            yield from self._pause(GAP_US)
        yield from self.recover()

    # Edits

    def install(self, code: Source) -> None:
        """Put code on all hosts. Spares get it at once, since a new member is a new process."""
        if code == self.installed:
            return
        self.installed = code
        self._scene.note(f"install {code}")
        for node in self._nodes.values():
            node.installed = code
            if node not in self._members():
                node.crash(power=False, how="spare")

    def edited(self, *, fee: str = "", is_seen: bool = True) -> Source:
        """Return the installed code with another fee, or with only a comment."""
        self.count += 1
        self._revisions += is_seen
        revision = self._revisions if is_seen else self.installed.revision
        return self.installed._replace(fee=fee or self.installed.fee, revision=revision)

    def _edit_harmlessly(self) -> Script:
        self._scene.reach("harmless_edit")
        code = self.edited()
        self.install(code._replace(is_versioned=code.is_versioned or self._draws.chance(0.3)))
        yield from self._draws.pick((self.restart, self._crash, self._neglect))()

    def _edit_harmfully(self, fee: str) -> Script:
        draws, before = self._draws, self.installed
        self._world.operators.only_replaces = True
        if draws.chance(ABSENCE_SHARE):
            members = self._leader_last()
            yield from self.keep_down(draws.pick((members[-1], draws.pick(members))))
        is_seen = self._is_seen = not draws.chance(UNSEEN_SHARE)
        self._scene.reach("harmful_edit" if is_seen else "unseen_edit")
        code = self.edited(fee=fee, is_seen=is_seen)
        self.install(code)
        if draws.chance(AIMED_SHARE):
            yield from self._have_bad_luck(before)
            before = code if self.installed == before else before
        else:
            yield from self._roll_out(before)
        yield from self.recover(before)
        if self._absent is not None:
            self._scene.reach("edit_survived_with_a_member_down")
            self.bring_back()
            yield from self.recover(before)
        self._retire_former_members()
        self._world.operators.only_replaces = "members" not in self._scene.plan.features

    def _roll_out(self, before: Source) -> Script:
        draws = self._draws
        for act in self._crash, self._neglect:
            if draws.chance(0.3):
                yield from act()
        if draws.chance(0.5) and self._can_deploy():
            yield from self.deploy(before, is_named=draws.chance(NAMED_SHARE), may_undo=True)
        else:
            self._client.is_charging = draws.chance(0.6)
            yield from draws.pick((self.restart, self._crash))()
            self._client.is_charging = True
            # While the quorum needs a repair for each charge, the answers may all come too late.
            yield from self._await_charge(unless=self._is_one_repaired_again)

    def _have_bad_luck(self, before: Source) -> Script:
        draws, members = self._draws, self._draws.shuffled(self._members())
        self._client.is_charging = False
        for node in members[draws.below(len(members)) :] if draws.chance(0.5) else members:
            yield from self._stop(node)
        yield from self._pass(draws.pick((GAP_US, AIM_US)))
        yield from self.lose_first_result(
            draws.pick((before, self.installed)), [node for node in members if draws.chance(0.8)]
        )

    def _may_harm(self) -> bool:
        """Return whether the members are steady, and enough spares are left to replace some."""
        world = self._world
        newest = world.members.newest
        if not self._is_steady() or self._stopped():
            return False
        spares = len(world.wipes.living()) - len(newest.everybody)
        return spares >= len(newest.voters) // 2 + len(newest.learners) and len(newest.voters) > 2

    # What the user may do after an edit

    def keep_down(self, node: SimNode) -> Script:
        """Kill a member, and keep it down until `bring_back`."""
        self._absent = node
        node.is_kept_down = True
        yield from self._await(lambda: node.is_idle or node.server is None)
        node.crash(power=False)

    def bring_back(self) -> None:
        """Start the member that was kept down."""
        node, self._absent = self._absent, None
        assert node is not None
        node.is_kept_down = False
        self._start(node)

    def lose_first_result(self, code: Source, killed: list[SimNode]) -> Script:
        """Lose the next node that settles a charge for a while; restart others with this code."""

        def strike(victim: SimNode) -> None:
            self._scene.reach("first_result_lost")
            for node in dict.fromkeys([victim, *killed]):
                self._kill(node, power=False)
            self.install(code)
            # A member that was down so far starts with the next poll.
            self._absent, victim.is_kept_down = victim, True

        self._checks.on_next_result = strike
        self._client.is_charging = True
        yield from self._await_charge(unless=lambda: self._checks.on_next_result is None)
        self._checks.on_next_result = None
        yield from self._pass(AIM_US)
        if self._absent is not None:
            self.bring_back()

    def _kill(self, node: SimNode, *, power: bool) -> None:
        if node.is_idle:
            node.crash(power=power)
        else:
            node.crash_trigger.arm(1, power=power)

    def _crash(self) -> Script:
        running = [node for node in self._members() if node.server is not None]
        if running and self._draws.chance(0.5):
            running = [self._draws.pick(running)]
        power = self._draws.chance(POWER_SHARE)
        for node in running:
            self._kill(node, power=power)
        yield from self._neglect()

    def _neglect(self) -> Script:
        yield from self._pause(NEGLECT_US)

    def restart(self) -> Script:
        """Restart the members one by one, and halt at the first that stops."""
        for node in self._leader_last():
            if self._stopped():
                return
            yield from self._restart(node)

    def deploy(self, before: Source, *, is_named: bool = True, may_undo: bool = False) -> Script:
        """Deploy the installed code. If stopped members cost the quorum, undo the edit first."""
        code = self.installed
        self._is_undoing = False
        while not (self._all_run(code) and self._is_released()):
            if self._is_undoing and may_undo and is_named and self._is_held():
                self._scene.reach("deploy_undone")
                code, may_undo = before, False
                self.install(code)
                self._ask_leader(holds=True, code=code, renews=True)
            elif self._lacks_quorum():
                yield from self.recover(before)
                self.install(code)
            elif self._stopped() and self._is_held():
                yield from self._repair(self._stopped()[0])
            elif self._all_run(code):
                yield from self._release(code)
            elif self._is_held():
                yield from self._restart_held(code)
            else:
                self._ask_leader(holds=True, code=code if is_named else None)
            yield
        self._scene.reach("deployed")
        yield from self._await_charge()

    def _restart_held(self, code: Source) -> Script:
        outdated = [node for node in self._leader_last() if node.code != code]
        if not outdated:
            return
        node, standing_index = outdated[0], self._checks.standing_index
        yield from self._restart(node)
        # The leader may have released by itself, while members with the old code were running.
        has_failed_anew = node.has_failed and node.code == code
        if has_failed_anew and self._checks.last_index_without(code.fee) <= standing_index:
            raise Violation(f"{node.member_id} has stopped, although it was ready for the deploy")
        if self._draws.chance(KILLED_DEPLOY_SHARE):
            self._scene.reach("deploy_killed")
            yield from self._neglect()
            self._is_undoing = self._draws.chance(0.5)

    def _release(self, code: Source) -> Script:
        """Take a step to the release. A hold that names its code needs new processes with it."""
        leader = self._nodes.leader()
        replica = None if leader is None or leader.server is None else leader.server.replica
        rollout = replica.rollout if replica is not None and replica.hold else None
        if rollout is not None and code.build.fingerprint not in rollout.builds:
            self._ask_leader(holds=True, code=code, renews=True)
            yield from self._pause(GAP_US)
        elif rollout is not None and (old := self._older_than(rollout)):
            yield from self._restart(old[0])
        else:
            self._ask_leader(holds=False)

    def recover(self, before: Source | None = None) -> Script:
        """Let all members run the code of the last charge: the installed one, or `before`."""
        codes = {code.fee: code for code in (before, self.installed) if code is not None}
        while True:
            code = codes.get(self._checks.fee, self.installed)
            self.install(code)
            outdated = [node for node in self._leader_last() if node.code.fee != code.fee]
            if self._stopped():
                yield from self._repair(self._draws.pick(self._stopped()))
            elif running := [node for node in outdated if node.server is not None]:
                yield from self._stop(running[0])
            elif not self._is_released():
                yield from self._release(code)
            elif self._have_all_settled(code):
                yield from self._await_charge()
                if self._checks.fee == code.fee and not self._stopped():
                    return
            yield

    def _repair(self, node: SimNode) -> Script:
        """Start a member that has stopped; replace it if the others can run what it cannot."""
        code, wipes = self.installed, self._world.wipes
        has_tried = node.code == code
        is_stuck = has_tried and (self._checks.fee == code.fee or self._is_held())
        old_index = self._checks.last_index_without(code.fee)
        if is_stuck and old_index and not self._lacks_quorum():
            leader = self._nodes.leader()
            if leader is None or leader.raft.first_index <= old_index:
                self._ask_leader(holds=True)  # as a deploy does; a new member would stop too
            elif not wipes.lost_of(self._world.members.newest):
                self._scene.reach("replaced_for_its_code")
                wipes.inject(node)
                if not self._world.restarts:  # the operators may have left with the faults
                    self._world.operators.end()
            return
        if is_stuck and old_index and self._absent is not None and not self._is_seen:
            self.bring_back()  # the guide's limit: only that member can restore the quorum
        node.has_failed = False
        self._start(node)
        yield

    def _retire_former_members(self) -> None:
        """Unlike real ones, they could be added again, with the commands of the old code."""
        for member in self._world.wipes.living():
            node = self._nodes[member]
            if node not in self._members() and node.shadow.terms:
                self._world.wipes.held[member] = node.shadow.terms
                node.lose_disk()

    # Steps

    def _pause(self, mean_us: int) -> Script:
        yield from self._pass(self._draws.exponential(mean_us))

    def _pass(self, length_us: int) -> Script:
        for _ in range(1 + length_us // POLL_US):
            yield

    def _await(self, is_met: Callable[[], bool]) -> Script:
        while not is_met():
            yield

    def _await_charge(self, unless: Callable[[], bool] = lambda: False) -> Script:
        """Wait until a charge has succeeded, or a member has stopped."""
        charges = self._client.charges
        self._awaits_charge = True
        yield from self._await(
            lambda: self._client.charges > charges or bool(self._stopped()) or unless()
        )
        self._awaits_charge = False

    def _start(self, node: SimNode) -> None:
        if node.server is None and node.can_start and not node.is_wiped:
            node.start()

    def _stop(self, node: SimNode) -> Script:
        """Stop a member cleanly. Its supervisor starts it again."""
        incarnation = node.incarnation

        def has_ended() -> bool:
            return node.server is None or node.incarnation != incarnation

        yield from self._await(lambda: has_ended() or node.is_idle)
        if not has_ended() and not node.is_stopping:
            node.stop()
        yield from self._await(has_ended)

    def _restart(self, node: SimNode) -> Script:
        """Stop a member, and wait until it has caught up, or any member has stopped."""
        yield from self._stop(node)
        index = self._world.committed_log.index
        yield from self._await(
            lambda: (
                node not in self._members()
                or bool(self._stopped())
                or (node.server is not None and node.server.settled_index >= index)
            )
        )

    def _ask_leader(self, *, holds: bool, code: Source | None = None, renews: bool = False) -> None:
        leader = self._nodes.leader()
        if leader is None or leader.server is None or not leader.is_idle:
            return
        if holds and leader.server.holds.may_be_holding and not renews:
            return
        self._scene.note(f"{'hold' if holds else 'release'} {leader.member_id}")
        now_ms = leader.clock.local_ms(self._scene.scheduler.now_us)
        with suppress(ControlError):  # the next poll asks again
            if holds:
                leader.server.holds.hold([code.build.fingerprint] if code else (), now_ms=now_ms)
            else:
                leader.server.holds.release(now_ms=now_ms)
        leader.maybe_iteration()

    # What the user sees

    def _members(self) -> list[SimNode]:
        """Return the members that have their disks, and are not kept down."""
        members = map(self._nodes.__getitem__, self._world.members.newest.everybody)
        return [node for node in members if not node.is_wiped and node is not self._absent]

    def _leader_last(self) -> list[SimNode]:
        return sorted(self._members(), key=lambda node: node is self._nodes.leader())

    def _older_than(self, rollout: Rollout) -> list[SimNode]:
        """Return the members that have a hold in their logs, but began without it."""
        return [
            node
            for node in self._leader_last()
            if node.server is not None
            and node.server.applied_index >= rollout.index
            and not verifier_of(node).processes.is_fresh(node.member_id, rollout)
        ]

    def _stopped(self) -> list[SimNode]:
        return [node for node in self._members() if node.has_failed]

    def _is_one_repaired_again(self) -> bool:
        repairs = (verifier_of(node).repairs for node in self._members() if node.server is not None)
        return any(one.cause is not None and one.last_cause for one in repairs)

    def _spare_voters(self) -> int:
        """Return how many more voters may stop before the quorum is lost."""
        voters = self._world.members.newest.voters
        able = [node for node in self._members() if node.member_id in voters]
        return sum(not node.has_failed for node in able) - (len(voters) // 2 + 1)

    def _lacks_quorum(self) -> bool:
        return self._spare_voters() < 0

    def _can_deploy(self) -> bool:
        return self._absent is None or len(self._world.members.newest.voters) > 3

    def _is_steady(self) -> bool:
        newest = self._world.members.newest
        return not (newest.is_joint or newest.joining or self._world.wipes.lost_of(newest))

    def _all_run(self, code: Source) -> bool:
        running = [node.server is not None and node.code == code for node in self._members()]
        return self._is_steady() and all(running)

    def _have_all_settled(self, code: Source) -> bool:
        """Return whether each member runs this fee, and is past the charges with another."""
        index = self._checks.last_index_without(code.fee)
        return self._is_steady() and all(
            node.server is not None
            and node.code.fee == code.fee
            and node.server.settled_index >= index
            for node in self._members()
        )

    def _is_held(self) -> bool:
        """Return whether there is a hold, and each member that has not stopped is ready for it."""
        servers = [node.server for node in self._members() if not node.has_failed]
        holds = {server and server.holds.is_ready and server.replica.hold for server in servers}
        leader = self._nodes.leader()
        is_led = leader is not None and leader.server is not None
        return is_led and all(holds) and len({hold.index for hold in holds if hold}) == 1

    def _is_released(self) -> bool:
        leader = self._nodes.leader()
        return not (leader is None or leader.server is None or leader.server.holds.may_be_holding)
