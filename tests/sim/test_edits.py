"""Worlds in which a user's class is edited: no result changes, and each rule is needed for that."""

from functools import cache

import pytest

from tests.support.sim_worlds import MS, busy_with, hand_over, make_plan, reach, roles, run
from zraft.core.model import ChangeKind, MemberChange, MemberInfo
from zraft.node.server.ports import Limits, SnapshotLimits
from zraft.node.server.user_code.holds import Holds
from zraft.node.server.user_code.verification.recorder import Recorder
from zraft.testing.planted_bugs.catalog import planted
from zraft.testing.planted_bugs.node_bugs import vote_in_memory
from zraft.testing.sim.checks.edits import LimitReached
from zraft.testing.sim.env.code import BROKEN_DISK
from zraft.testing.sim.faults.edits import verifier_of
from zraft.testing.sim.features import TILL
from zraft.testing.sim.marks import WITH_EDITS, WITH_WORKER
from zraft.testing.sim.world import World

pytestmark = pytest.mark.slow


class Shop:
    """Three calm nodes with a till, which is not charged yet. Scenes direct its user."""

    def __init__(self, **changes):
        plan = make_plan(edits=True, machine=TILL, clients=0, **changes)
        self.world = World(plan, steps=10)
        self.user = self.world.edits
        (self.client,) = self.world.clients
        self.client.is_charging = False
        self.world.start()
        run(self.world, 500)
        self.leader, self.follower, self.other = roles(self.world)

    @property
    def stopped(self):
        return [node for node in self.world.nodes.values() if node.has_failed]

    def wait(self, what, is_met, step_us=10 * MS):
        scheduler = self.world.scheduler
        end_us = scheduler.now_us + 4000 * MS
        while not is_met():
            assert scheduler.now_us < end_us, f"no progress: {what}"
            scheduler.run_until(scheduler.now_us + step_us)

    def do(self, script):
        self.user.start(script)
        self.wait("the user's steps", lambda: self.user.is_done)

    def charge(self):
        """See a few charges succeed, and all nodes apply them; return the last fee."""
        enough = self.client.charges + 3
        self.client.is_charging = True
        self.wait("a charge", lambda: self.client.charges >= enough or self.stopped)
        self.client.is_charging = False
        run(self.world, 100)
        assert not self.stopped, "a node has stopped"
        assert not any(map(self.is_repaired, self.world.nodes.values())), "a node was repaired"
        return self.world.history.fees[-1]

    def edit(self, fee="b", **options):
        """Install an edit; return the code from before it."""
        before = self.user.installed
        self.user.install(self.user.edited(fee=fee, **options))
        return before

    def kill(self, *nodes, power=False):
        for node in nodes or self.world.nodes.values():
            node.crash(power=power)

    def restart(self, node):
        node.stop()
        run(self.world, 300)

    def hold(self, *codes):
        leader = self.world.nodes.leader()
        builds = [code.build.fingerprint for code in codes]
        leader.server.holds.hold(builds, now_ms=leader.now_ms())
        leader.maybe_iteration()

    def hold_until_ready(self, *codes):
        self.hold(*codes)
        nodes = self.world.nodes.values()
        self.wait("the snapshots", lambda: all(node.server.holds.is_ready for node in nodes))

    def is_repaired(self, node):
        return node.server is not None and bool(verifier_of(node).repairs.last_cause)

    def charge_until_a_node_stops(self):
        self.client.is_charging = True
        self.wait("a stop", lambda: self.stopped)


def lead_with_another_fee(fee="b", is_seen=True):
    shop = Shop()
    shop.edit(fee, is_seen=is_seen)
    shop.restart(shop.follower)
    hand_over(shop.world, shop.leader, shop.follower)
    shop.charge_until_a_node_stops()
    run(shop.world, 500)
    assert shop.stopped == [shop.follower]


def kill_all_after_an_edit():
    shop = Shop()
    shop.charge()
    before = shop.edit()
    shop.kill()
    shop.wait("all refuse", lambda: len(shop.stopped) == 3)
    shop.client.is_charging = True
    shop.do(shop.user.recover(before))


def kill_all_after_a_comment():
    shop = Shop()
    shop.charge()
    shop.edit(fee="a")
    shop.kill()
    assert shop.charge() == "a"


def replay_beside_a_hung_leader(hangs_ms=700, is_seen=False, power=False):
    """Only the leader has settled the first charge, when the others restart with another fee."""
    shop = Shop()
    shop.edit(is_seen=is_seen)
    shop.client.is_charging = True
    shop.wait("a charge", lambda: shop.world.checks.last_index_without("b"), step_us=20)
    shop.client.is_charging = False
    shop.leader.pause()
    shop.kill(shop.follower, shop.other, power=power)
    run(shop.world, hangs_ms)
    shop.leader.resume()
    edited = shop.follower, shop.other
    shop.wait("both get a snapshot", lambda: shop.stopped or all(map(shop.is_repaired, edited)))
    assert not shop.stopped, "a node has stopped"


def replay_while_the_leader_is_away():
    replay_beside_a_hung_leader(hangs_ms=3000, is_seen=True)


def roll_back_after_the_first_result(has_met_the_old_code=False):
    shop = Shop()
    before = shop.edit()
    if not has_met_the_old_code:
        shop.do(shop.user.keep_down(shop.other))
    shop.restart(shop.follower)
    shop.restart(shop.leader)
    shop.do(shop.user.keep_down(shop.other))
    run(shop.world, 3000)
    shop.do(shop.user.lose_first_result(before, [shop.leader, shop.follower]))
    assert shop.world.history.fees[:1] in ("", "b")


def lose_the_first_to_settle():
    shop = Shop()
    before = shop.user.installed
    others = [shop.leader, shop.follower, shop.other]
    shop.user.start(shop.user.lose_first_result(shop.user.edited(fee="b"), others))
    run(shop.world, 2400)
    assert shop.user.installed != before


def disagree_while_one_is_down(**changes):
    shop = Shop(**changes)
    shop.do(shop.user.keep_down(shop.other))
    before = shop.edit()
    shop.restart(shop.follower)
    shop.client.is_charging = True
    shop.wait("a repair", lambda: any(map(shop.is_repaired, (shop.leader, shop.follower))))
    assert not shop.is_repaired(shop.leader), "the wrong node has given way"
    shop.do(shop.user.recover(before))
    assert set(shop.world.history.fees) == {"a"}, "undoing the edit has not helped"


def disagree_between_snapshots():
    disagree_while_one_is_down(limits=Limits(snapshots=SnapshotLimits(1, size_percent=1)))


def disagree_in_a_database():
    disagree_while_one_is_down(edits_database=True)


def restart_while_no_client_charges():
    shop = Shop()
    shop.charge()
    shop.edit()
    shop.do(shop.user.restart())
    assert shop.charge() == "b"


def restart_while_a_member_lags():
    shop = Shop()
    shop.do(shop.user.keep_down(shop.other))
    shop.charge()
    shop.edit()
    shop.do(shop.user.restart())
    run(shop.world, 500)
    shop.user.bring_back()
    run(shop.world, 500)
    assert shop.charge() == "b"


def deploy_under_charges():
    shop = Shop()
    shop.charge()
    shop.client.is_charging = True
    shop.do(shop.user.deploy(shop.edit()))
    assert shop.charge() == "b"


def lose_the_leader_as_it_holds():
    """Without a hint the election takes a while, so that charges wait for the new leader."""
    shop = Shop(hint=0.0, sessions=0.0, think_us=5 * MS)
    shop.hold()
    index = shop.leader.raft.last_id.index
    others = shop.follower, shop.other
    shop.wait("the hold", lambda: all(len(n.shadow.terms) >= index for n in others), step_us=20)
    shop.leader.is_kept_down = True
    shop.kill(shop.leader)
    shop.client.is_charging = True
    run(shop.world, 1000)
    assert shop.world.nodes.leader().server.replica.hold


def kill_all_during_a_hold():
    shop = Shop()
    shop.charge()
    shop.hold_until_ready()
    shop.edit()
    shop.kill()
    assert shop.charge() == "b"


def abandon_a_deploy():
    shop = Shop()
    shop.hold_until_ready()
    shop.edit()
    shop.restart(shop.follower)
    hand_over(shop.world, shop.leader, shop.follower)
    run(shop.world, 300)
    assert shop.follower.server.replica.hold, "the hold has ended"


def undo_a_deploy():
    """While the last member with the old code restarts, only the abandoned code answers."""
    shop = Shop()
    before = shop.edit()
    shop.hold_until_ready(shop.user.installed)
    shop.restart(shop.follower)
    shop.restart(shop.other)
    shop.user.install(before)
    shop.hold(before)
    run(shop.world, 100)
    shop.do(shop.user.keep_down(shop.leader))
    run(shop.world, 1500)
    assert shop.follower.server.replica.hold, "the hold has ended"
    shop.user.bring_back()
    shop.client.is_charging = True
    shop.do(shop.user.deploy(before))
    assert shop.charge() == "a"


def deploy_without(shop, absent):
    shop.hold(shop.user.installed)
    run(shop.world, 300)
    for node in shop.world.nodes.values():
        if node is not absent:
            shop.restart(node)
    shop.wait("the release", lambda: shop.world.history.deploys)


def deploy_a_data_file_without_a_member():
    shop = Shop()
    shop.other.pause()
    shop.edit(is_seen=False)
    deploy_without(shop, shop.other)
    shop.other.resume()
    shop.wait("its restart", lambda: shop.other.code.fee == "b")
    assert shop.charge() == "b"


def start_old_code_after_a_deploy():
    shop = Shop()
    shop.do(shop.user.keep_down(shop.other))
    before = shop.edit()
    deploy_without(shop, shop.other)
    shop.other.installed = before
    shop.user.bring_back()
    shop.wait("its stop", lambda: shop.stopped == [shop.other])


BUGS = {
    "answered-before-settled": (lead_with_another_fee, "a result has changed"),
    "record-kept-in-memory": (kill_all_after_an_edit, "a result has changed"),
    "vote-not-recorded": (replay_while_the_leader_is_away, "a result has changed"),
    "follower-counts-votes": (lose_the_first_to_settle, "a result has changed"),
    "tie-never-broken": (disagree_while_one_is_down, "no progress: a repair"),
    "tie-goes-to-the-edit": (disagree_while_one_is_down, "the wrong node"),
    "unsettled-state-in-a-snapshot": (
        disagree_between_snapshots,
        "its own snapshot is wrong",
    ),
    "unsettled-rows-committed": (disagree_in_a_database, "is sound|not helped|has changed"),
    "stop-leaves-commands": (restart_while_no_client_charges, "stopped|repaired"),
    "old-commands-reach-new-code": (restart_while_a_member_lags, "stopped|repaired"),
    "hold-lets-commands-pass": (deploy_under_charges, "during a hold"),
    "new-leader-misses-the-hold": (lose_the_leader_as_it_holds, "during a hold"),
    "ready-before-the-cut": (kill_all_during_a_hold, "a node has stopped"),
    "released-with-mixed-builds": (abandon_a_deploy, "the hold has ended"),
    "hold-names-no-code": (undo_a_deploy, "the hold has ended"),
    "old-process-outlives-a-deploy": (deploy_a_data_file_without_a_member, "before the deploy"),
    "old-build-outlives-a-deploy": (start_old_code_after_a_deploy, "no progress: its stop"),
    "differing-nodes-stop": (replay_beside_a_hung_leader, "a node has stopped"),
}
"""The scene that finds each bug without any luck, and what it says."""


@cache
def play_without_a_bug(scene):
    scene()


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize("bug", BUGS)
def test_each_rule_is_needed(bug):
    scene, complaint = BUGS[bug]
    play_without_a_bug(scene)
    with planted(bug), pytest.raises(AssertionError, match=complaint):
        scene()


def test_after_an_unseen_edit_a_silent_leader_keeps_its_last_results():
    replay_beside_a_hung_leader(hangs_ms=2000)


@pytest.mark.parametrize("has_met_the_old_code", [False, True])
def test_a_node_that_is_lost_during_a_change_of_code_takes_no_result_with_it(has_met_the_old_code):
    roll_back_after_the_first_result(has_met_the_old_code)


def test_a_power_cut_may_take_the_votes_for_the_results_of_a_silent_leader(monkeypatch):
    monkeypatch.setattr(Recorder, "write_vote", vote_in_memory)  # no sector of them survives
    with pytest.raises(LimitReached, match="result_lost_in_a_power_cut"):
        replay_beside_a_hung_leader(hangs_ms=3000, power=True)


def test_a_power_cut_excuses_no_result_that_its_member_has_settled_again():
    with planted("record-kept-in-memory"):
        shop = Shop()
        shop.charge()
        shop.kill(shop.other, power=True)
        run(shop.world, 1000)
        shop.charge()
        shop.edit()
        shop.kill()
        with pytest.raises(AssertionError, match="a result has changed"):
            run(shop.world, 4000)


@pytest.mark.thorough
def test_a_leader_that_starts_without_a_voter_waits_for_it_only_once():
    shop = Shop(think_us=MS, timeout_ms=500)
    shop.do(shop.user.keep_down(shop.other))
    shop.client.is_charging = True
    run(shop.world, 100)
    shop.kill(shop.leader, shop.follower)
    run(shop.world, 3000)
    charges = shop.client.charges
    run(shop.world, 500)
    assert shop.client.charges > charges + 10


def test_a_comment_and_a_kill_stop_no_node():
    kill_all_after_a_comment()


def test_processes_that_began_with_an_uncommitted_hold_may_pass_its_release():
    shop = Shop()
    shop.hold(shop.user.installed)
    index, nodes = shop.leader.raft.last_id.index, shop.world.nodes.values()
    shop.wait("the hold", lambda: all(len(n.shadow.terms) >= index for n in nodes), step_us=5)
    assert shop.world.committed_log.index < index
    shop.kill()
    shop.wait("the release", lambda: shop.world.history.deploys)
    assert shop.charge() == "a"


def test_a_leader_cannot_excuse_an_old_process_by_leaving_it_out_of_the_release(monkeypatch):
    monkeypatch.setattr(Holds, "_is_fresh", lambda *_: True)
    shop = Shop()
    shop.hold(shop.user.installed)
    with pytest.raises(AssertionError, match="a process from before the deploy"):
        run(shop.world, 500)


@pytest.mark.parametrize("fee", ["b", BROKEN_DISK])
def test_a_leader_with_an_edit_that_the_build_misses_gives_way(fee):
    lead_with_another_fee(fee, is_seen=False)


@pytest.mark.thorough
def test_queries_run_in_workers_under_kills_and_edits():
    world = busy_with("kill", "stop", world="worker,snapshots", clients=0, fault_gap_us=500 * MS)
    reach(WITH_WORKER, world, time_s=3)


@pytest.mark.thorough
def test_a_few_worlds_reach_every_situation():
    calm = busy_with("kill", "stop", world="edits,snapshots", clients=0, fault_gap_us=2000 * MS)
    reach(WITH_EDITS, calm, time_s=10)


def test_a_member_that_is_added_again_runs_the_installed_code(monkeypatch):
    shop = Shop()
    operators, node = shop.world.operators, shop.follower

    def change(kind):
        steps = [MemberChange(kind, MemberInfo(node.member_id, "n"))]
        monkeypatch.setattr("zraft.testing.sim.faults.operators.draw_steps", lambda *_: steps)
        operators._change(shop.leader)
        run(shop.world, 500)

    before = shop.edit(fee="a")
    change(ChangeKind.REMOVE)
    assert node.code == before
    change(ChangeKind.ADD)
    assert node.code == shop.user.installed != before


def test_a_process_that_ends_after_the_last_edit_is_started_again():
    """As a supervisor would do. A member that lags may end that late, for a missed deploy."""
    shop = Shop()
    shop.world.restarts = False  # as after the faults
    shop.user.end()
    shop.do(shop.user.recover())
    shop.kill(shop.follower)
    assert shop.follower.server is None
    shop.wait("its start", lambda: shop.follower.server is not None)
