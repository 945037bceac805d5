"""Patience stretches every timer that judges silence, and nothing that safety rests on."""

from tests.support.one_core import SingleCore
from zraft.core.model import Role, Settings


def grow(solo, shortest_ms):
    solo.raft.stretch_election_timeout(shortest_ms, now_ms=solo.now_ms)
    solo.flush()


def test_a_running_election_timer_is_stretched_with_its_spread():
    deadlines = []
    for seed in range(20):
        solo = SingleCore(seed=seed)
        grow(solo, 3000)
        deadlines.append(solo.raft.state.election_deadline_ms)
    assert 3000 <= min(deadlines) < 4000
    assert 5000 < max(deadlines) <= 6000


def test_a_patient_follower_sticks_to_its_silent_leader():
    solo = SingleCore()
    grow(solo, 3000)
    solo.append(2, term=1)
    solo.wait(2999)
    assert not solo.ask_vote(3, vote_term=2, pre_vote=True).granted
    solo.wait(1)
    assert solo.ask_vote(3, vote_term=2, pre_vote=True).granted


def test_a_patient_leader_waits_for_its_quorum():
    solo = SingleCore()
    solo.become_leader()
    grow(solo, 3000)
    solo.wait(5999)
    assert solo.raft.role is Role.LEADER
    solo.wait(1)
    assert solo.raft.role is Role.FOLLOWER


def test_a_patient_leader_waits_for_a_transfer():
    solo = SingleCore()
    solo.become_leader()
    grow(solo, 3000)
    assert solo.raft.transfer(2, now_ms=solo.now_ms) is None
    solo.wait(5000)
    assert solo.raft.transfer_to == 2


def test_running_timers_are_cut_short_when_patience_ends():
    follower, leader = SingleCore(), SingleCore()
    for solo in follower, leader:
        grow(solo, 3000)
    leader.become_leader()
    for solo in follower, leader:
        grow(solo, 0)
        solo.wait(300)
    assert (follower.raft.role, leader.raft.role) == (Role.PRE_CANDIDATE, Role.FOLLOWER)


def test_without_pre_votes_the_timeouts_stay():
    solo = SingleCore(settings=Settings(pre_vote=False))
    grow(solo, 3000)
    solo.wait(300)
    assert solo.raft.role is Role.CANDIDATE


def test_a_dead_leader_is_replaced_without_the_grown_timeout():
    solo = SingleCore()
    grow(solo, 3000)
    solo.append(2, term=1)
    solo.raft.on_peer_down(2, 1, now_ms=solo.now_ms)
    solo.wait(10)
    assert solo.raft.role is Role.PRE_CANDIDATE


def test_promises_and_leases_do_not_grow():
    follower, leader = (
        SingleCore(settings=Settings(lease=True)),
        SingleCore(settings=Settings(lease=True)),
    )
    for solo in follower, leader:
        grow(solo, 3000)
        solo.wait(150)  # the promise that a start makes
    assert follower.append(2, term=1).promise_ms == 150
    assert follower.raft.state.promise_until_ms == follower.now_ms + 150
    leader.become_leader()
    leader.ack(2, 1)
    assert leader.raft.lease_left_ms(leader.now_ms) == 135
