"""Members that return with less than they had are stopped, and no others.

The worlds raise a Violation when a sound node is stopped, and when an outdated one takes part
although a member within reach knows better.
"""

import errno

import pytest

from tests.support.sim_worlds import MS, hand_over, make_plan, make_world, roles, run
from zraft.core.messages import AppendEntriesResponse, RequestVote, Watermark, Watermarks
from zraft.core.model import ChangeKind, MemberChange, MemberInfo, Settings
from zraft.errors import OutdatedDataError
from zraft.machine.kv.commands import encode_put
from zraft.node.server.members import rollbacks
from zraft.node.server.members.watermarks import SYNC_MS, WatermarkTable
from zraft.node.server.ports import Limits, SnapshotLimits
from zraft.protocol.client import Request
from zraft.storage.watermarks import WATERMARK_FILE
from zraft.testing.sim.listener import Listener
from zraft.testing.sim.trace import Violation
from zraft.testing.sim.world import World

STOPPED, UNNOTICED = {"rollback_stopped": 1}, {"rollback_unnoticed": 1}


class Wiretap(Listener):
    def __init__(self):
        self.sent = []

    def on_sent(self, message):
        self.sent.append(message)


def guarded_world(listener=None, **changes):
    world = make_world(listener, guarded=True, clients=0, **changes)
    if world.nodes.leader() is None:
        run(world, world.scene.plan.settings.election_max_ms)
    world.restarts = False
    world.on_probe_reply = lambda member, replies: None
    write(world, world.nodes.leader())
    return world


def write(world, leader, count=5):
    """Send writes to a leader, and let them take their course."""
    puts = [Request(number, 0, 0, 0, 1000, 0, 0, encode_put(b"k", b"v")) for number in range(count)]
    leader.on_requests(b"p1.1", puts)
    run(world, 20)


def verdicts(world):
    counts = world.scene.marks.counts
    return {mark: count for mark, count in counts.items() if mark.startswith("rollback")}


def links_between(world, node, others):
    ends = [{node.member_id, other.member_id} for other in others]
    return [link for link in world.network.all_links() if {link.src, link.dst} in ends]


def cut(world, node, *others, cuts=1):
    for link in links_between(world, node, others):
        link.cuts = cuts


def aged_image(world, node):
    """Return an image of a node's disk, half a second after writes that it lacks."""
    image = node.disk.copy()
    write(world, world.nodes.leader())
    run(world, 500)
    return image


@pytest.mark.parametrize("fate", ["runs", "killed", "stopped", "power cut"])
def test_a_follower_remembers_how_far_another_has_got(fate):
    world = guarded_world()
    leader, knower, victim = roles(world)
    image = aged_image(world, victim)
    if fate == "power cut":
        run(world, SYNC_MS)
    leader.crash(power=False)
    victim.crash(power=False)
    if fate == "stopped":
        knower.stop()
        run(world, 100)
        knower.disk.cut_power(Worst())
    elif fate != "runs":
        knower.crash(power=False)
        if fate == "power cut":
            knower.disk.cut_power(Worst())
    if knower.server is None:
        knower.start()
    world.rollbacks.restart_on(victim, image)
    run(world, 200)
    assert verdicts(world) == STOPPED


class Worst:
    """The luck of a power cut that keeps nothing unsynced."""

    def random(self):
        return 0.0


def test_a_leader_that_returns_with_less_is_stopped_by_its_followers():
    world = guarded_world()
    leader, *_ = roles(world)
    image = leader.disk.copy()
    write(world, leader)
    world.rollbacks.restart_on(leader, image)
    run(world, 200)
    assert verdicts(world) == STOPPED


def test_a_forgotten_term_is_enough():
    world = guarded_world()
    leader, candidate, voter = roles(world)
    image, last_index = voter.disk.copy(), voter.raft.last_id.index
    leader.crash(power=False)
    vote = RequestVote(candidate.member_id, voter.member_id, 9, False, 9, last_index, 1, True)
    voter.on_message(vote, None)
    run(world, 2)
    assert voter.raft.last_id.index == last_index
    assert candidate.server.guard.table.of(voter.member_id).term == 9
    world.rollbacks.restart_on(voter, image)
    run(world, 100)
    assert verdicts(world) == STOPPED


def test_an_image_from_before_its_first_term_is_stopped():
    world = World(make_plan(guarded=True, clients=0), steps=10)
    world.restarts = False
    world.start()
    images = {node: node.disk.copy() for node in world.nodes.values()}
    run(world, 1000)
    leader, _, victim = roles(world)
    leader.crash(power=False)
    world.rollbacks.restart_on(victim, images[victim])
    run(world, 800)
    assert verdicts(world) == STOPPED


def test_a_member_that_joined_after_the_image_stops_it():
    world = guarded_world(spares=1)
    leader = world.nodes.leader()
    other, victim = (world.nodes[peer] for peer in leader.raft.state.peers)
    (joined,) = set(world.nodes.values()) - {leader, other, victim}
    image = victim.disk.copy()
    change = MemberChange(ChangeKind.ADD, MemberInfo(joined.member_id, "n4"))
    leader.raft.change_members([change], now_ms=leader.now_ms())
    run(world, 800)
    assert joined.member_id in joined.raft.configuration.voters
    leader.crash(power=False)
    other.crash(power=False)
    world.rollbacks.restart_on(victim, image)
    run(world, 800)
    assert verdicts(world) == STOPPED


def test_a_leader_keeps_what_it_learned_just_before_it_was_replaced():
    world = guarded_world()
    leader, follower, other = roles(world)
    cut(world, leader, follower, other)
    write(world, leader)
    me, last = leader.member_id, leader.raft.last_id
    ack = AppendEntriesResponse(follower.member_id, me, last.term, True, last.index, 0, 0, 0)
    refusal = AppendEntriesResponse(other.member_id, me, last.term + 1, False, 0, 0, 0, 0)
    for message in (ack, refusal):
        leader.server.on_message(message, now_ms=leader.now_ms())
    assert leader.server.guard.table.of(follower.member_id).index == last.index


def lone_knower(**changes):
    """Return a world in which only the leader knows better, and the other follower campaigns."""
    world = guarded_world(**changes)
    leader, ignorant, victim = roles(world)
    cut(world, ignorant, leader, victim)
    run(world, 10)
    image = aged_image(world, victim)
    victim.crash(power=False)
    cut(world, ignorant, victim, cuts=0)
    return world, leader, victim, image


@pytest.mark.parametrize("pre_vote", [True, False])
def test_it_does_not_vote_while_the_answer_of_one_that_knows_better_is_on_its_way(pre_vote):
    """Without pre-votes it would vote for itself, and its new term would hide the lost one."""
    world, leader, victim, image = lone_knower(settings=Settings(pre_vote=pre_vote))
    for link in links_between(world, leader, [victim]):
        link.far_us = 135 * MS
    world.rollbacks.restart_on(victim, image)
    run(world, 400)
    assert verdicts(world) == STOPPED


def test_a_forced_election_waits_for_the_answers_too():
    world = guarded_world(settings=Settings(election_min_ms=600, election_max_ms=900))
    _, other, follower = roles(world)
    cut(world, follower, other)
    follower.crash(power=False)
    follower.start()
    run(world, 50)
    term = follower.raft.term
    assert follower.server.campaign(now_ms=follower.raft.state.now_ms)
    run(world, 50)
    assert follower.raft.term == term
    cut(world, follower, other, cuts=0)
    run(world, 3 * rollbacks.ASK_MS)
    assert follower.raft.term == term + 1


def test_nobody_can_tell_while_all_that_know_better_are_out_of_reach():
    world, leader, victim, image = lone_knower()
    cut(world, leader, victim)
    world.rollbacks.restart_on(victim, image)
    run(world, 800)
    assert verdicts(world) == UNNOTICED


def test_it_is_stopped_by_a_member_that_it_meets_only_later():
    world, leader, victim, image = lone_knower()
    others = [node for node in world.nodes.values() if node is not victim]
    cut(world, victim, *others)
    world.rollbacks.restart_on(victim, image)
    run(world, 500)
    cut(world, victim, leader, cuts=0)
    run(world, 400)
    assert verdicts(world) == STOPPED


def test_it_goes_on_asking_a_member_that_it_hears_and_cannot_reach():
    world = guarded_world(settings=Settings(election_min_ms=3000, election_max_ms=4000))
    leader, knower, victim = roles(world)
    image = aged_image(world, victim)
    cut(world, victim, leader)
    world.network.links[victim.member_id][knower.member_id].cuts = 1
    world.rollbacks.restart_on(victim, image)
    victim.peers.incarnation = lambda peer: int(peer == knower.member_id)
    run(world, rollbacks.MAX_WAIT_MS + 200)
    assert not verdicts(world)
    cut(world, victim, knower, cuts=0)
    run(world, rollbacks.ASK_SILENT_MS)
    assert verdicts(world) == STOPPED


def test_a_follower_that_truncates_what_it_acknowledged_restarts_unharmed():
    world = guarded_world(nodes=5, drifts_ppm=(0,) * 5)
    leader, follower, *majority = roles(world)
    for node in (leader, follower):
        cut(world, node, *majority)
    write(world, leader)
    run(world, 200)
    acknowledged = leader.raft.state.leadership.progress[follower.member_id].match_index
    assert acknowledged > leader.raft.commit_index + 1
    mark = leader.server.guard.table.of(follower.member_id)
    assert mark.index == leader.raft.commit_index
    run(world, 700)
    for node in (leader, follower):
        cut(world, node, *majority, cuts=0)
    run(world, 300)
    assert world.scene.marks.counts["conflict_truncation"] == 2
    assert follower.raft.last_id.index < acknowledged
    follower.crash(power=True)
    follower.start()
    run(world, 200)
    assert follower.raft.leader_id == world.nodes.leader().member_id


def test_a_follower_that_needs_a_snapshot_restarts_unharmed():
    settings = Settings(trailing_entries=0, trailing_bytes=0, held_bytes=0)
    limits = Limits(snapshots=SnapshotLimits(min_log_bytes=300, size_percent=1))
    world = guarded_world(settings=settings, limits=limits)
    leader, follower, _ = roles(world)
    for _ in range(2):
        follower.crash(power=True)
        write(world, leader, 50)
        run(world, 500)
        follower.start()
        run(world, 400)
    assert world.scene.marks.counts["snapshot_installed"] >= 2
    assert follower.raft.leader_id == world.nodes.leader().member_id


def test_every_message_may_arrive_again_much_later():
    wiretap = Wiretap()
    world = guarded_world(wiretap)
    leader, successor, follower = roles(world)
    follower.crash(power=False)
    write(world, leader)
    hand_over(world, leader, successor)
    follower.start()
    run(world, 400)
    old = list(wiretap.sent)
    assert any(type(one) is AppendEntriesResponse and one.conflict_index for one in old)
    for message in old:
        world.nodes[message.dst].on_message(message, None)
        run(world, 1)
    run(world, 100)
    assert len(world.nodes.up()) == 3
    assert world.nodes.leader() is successor


def test_the_answer_to_an_earlier_process_does_not_end_the_wait():
    wiretap = Wiretap()
    world = guarded_world(wiretap)
    leader, other, follower = roles(world)
    wiretap.sent.clear()
    follower.crash(power=False)
    follower.start()
    run(world, 100)
    answers = [one for one in wiretap.sent if type(one) is Watermarks and one.echo]
    assert {one.src for one in answers} == {leader.member_id, other.member_id}
    cut(world, follower, other)
    follower.crash(power=False)
    follower.start()
    for answer in answers:
        follower.on_message(answer, None)
    run(world, 200)
    assert not follower.raft.leader_id, "so it is no witness either"
    run(world, 200)
    assert follower.raft.leader_id == leader.member_id


def test_what_arrives_before_the_answers_is_handled_after_them():
    world = guarded_world()
    leader, other, follower = roles(world)
    cut(world, follower, other)
    follower.crash(power=False)
    follower.start()
    run(world, 150)
    assert not follower.raft.leader_id
    cut(world, follower, leader)  # no more heartbeats
    cut(world, follower, other, cuts=0)
    run(world, 2 * rollbacks.ASK_MS)
    assert follower.raft.leader_id == leader.member_id


def test_a_peer_of_an_older_release_is_heard_after_the_wait():
    world = guarded_world()
    leader, follower, _ = roles(world)
    leader.server.guard = None
    follower.crash(power=False)
    follower.start()
    run(world, 500)
    assert follower.raft.leader_id == leader.member_id


def test_a_peer_that_was_taken_for_an_older_release_is_asked_again():
    """It was only deaf for a while. Its answer to a pre-vote's question comes before the vote."""
    wiretap = Wiretap()
    world = guarded_world(wiretap)
    leader, deaf, follower = roles(world)
    me, peer, last = follower.member_id, deaf.member_id, deaf.raft.last_id
    world.network.links[me][peer].cuts = 1
    follower.crash(power=False)
    follower.start()
    world.network.send(deaf, [Watermarks(peer, me, last.term, 0, 0, [])], world.scheduler.now_us)
    run(world, 500)
    assert follower.raft.leader_id == leader.member_id

    def told_within(length_ms):
        wiretap.sent.clear()
        run(world, length_ms)
        return [type(one).__name__ for one in wiretap.sent if (one.src, one.dst) == (me, peer)]

    assert told_within(rollbacks.ASK_SILENT_MS) == ["Watermarks"]
    pre_vote = RequestVote(peer, me, last.term, True, last.term + 1, *last)
    world.network.send(deaf, [pre_vote], world.scheduler.now_us)
    assert told_within(5) == ["Watermarks", "RequestVoteResponse"]
    world.network.links[me][peer].cuts = 0
    assert told_within(3 * rollbacks.ASK_SILENT_MS) == ["Watermarks"]


@pytest.mark.parametrize("is_committed", [True, False])
def test_a_follower_with_a_short_log_is_no_contact(is_committed):
    """A follower of an older release does not stop by itself."""
    world = guarded_world()
    leader, follower, _ = roles(world)
    run(world, 100)
    st, reports = leader.raft.state, []
    progress = st.leadership.progress[follower.member_id]
    guard = leader.server.guard
    guard._report = lambda event, **fields: reports.append((event, fields["peer"]))
    if not is_committed:
        guard.table._marks.clear()
    contact_ms = progress.last_contact_ms
    short = AppendEntriesResponse(
        follower.member_id, leader.member_id, st.term, False, 0, progress.match_index, 0, 0
    )
    for _ in range(2 * rollbacks.REPORT_AFTER):
        leader.server.on_message(short, now_ms=contact_ms + 100)
    assert progress.last_contact_ms == contact_ms
    assert reports == [("peer.lost_data", follower.member_id)]
    whole = short._replace(conflict_index=progress.match_index + 1)
    leader.server.on_message(whole, now_ms=contact_ms + 100)
    assert progress.last_contact_ms == contact_ms + 100


def test_the_error_names_the_peer_the_loss_and_the_remedy():
    world = guarded_world()
    leader, follower, _ = roles(world)
    me, last = follower.member_id, follower.raft.last_id
    own = leader.server.guard.table.of(me)._replace(index=last.index, index_term=last.term)
    told = Watermarks(leader.member_id, me, last.term, 0, 0, [own])
    follower.server.on_message(told, now_ms=follower.now_ms())
    for more in ({"index": last.index + 1}, {"index_term": last.term + 1}):
        with pytest.raises(OutdatedDataError) as raised:
            follower.server.on_message(told._replace(marks=[own._replace(**more)]), now_ms=0)
        assert f"peer {leader.member_id} knows" in raised.value.why
        assert raised.value.try_[0].startswith("zraft doctor")


@pytest.mark.slow
def test_writes_cost_no_syncs_and_a_failing_file_stops_nothing():
    world = guarded_world()
    leader, *_ = roles(world)
    steps, on_step = [], leader.disk.on_step

    def watch(step, path):
        if path.name == WATERMARK_FILE:
            steps.append(step)
            if len(steps) > 5:
                raise OSError(errno.ENOSPC, "full")
        on_step(step, path)

    leader.disk.on_step = watch
    before = leader.raft.commit_index
    for _ in range(100):
        write(world, leader, 1)
    assert leader.raft.commit_index == before + 100
    assert set(steps) == {"write"}
    assert 5 < len(steps) <= 2000 // rollbacks.SHARE_MS


def test_the_simulator_notices_a_node_that_does_not_stop(monkeypatch):
    monkeypatch.setattr(Watermark, "exceeds", lambda *_: False)
    world = guarded_world()
    _, _, victim = roles(world)
    world.rollbacks.restart_on(victim, aged_image(world, victim))
    with pytest.raises(Violation, match="takes part with an outdated disk"):
        run(world, 200)


def test_the_simulator_notices_a_sound_node_that_is_stopped(monkeypatch):
    def overrate(table, member, index):
        table.learn(member, 1, index + 100)

    monkeypatch.setattr(WatermarkTable, "_learn_holds", overrate)
    with pytest.raises(Violation, match="is sound, and was stopped"):
        guarded_world()
