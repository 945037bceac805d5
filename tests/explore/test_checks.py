"""Each check of the explorer fires, also those that no bug of the zoo reaches first."""

import pytest

from zraft.core.model import Configuration, HardState
from zraft.core.ready import ReadState
from zraft.testing.rafttest import lemmas
from zraft.testing.rafttest.history import History, Reads, after_step
from zraft.testing.rafttest.interaction import Interaction
from zraft.testing.rafttest.views import is_quorum, view_of

BASE = Configuration((1, 2, 3))
NO_READS = Reads((), (), ())


@pytest.fixture
def views():
    """Leader 1 and its followers, all with two committed entries."""
    interaction = Interaction()
    for command in ("nodes 3", "campaign 1", "stabilise", "propose 1 x", "stabilise"):
        interaction.run(command)
    return [view_of(member) for member in interaction.cluster.members.values()]


def history_of(*steps):
    history = History()
    for step in steps:
        view, reads = step if len(step) == 2 else (step, NO_READS)
        history = after_step(history, view, reads, BASE)
    return history


def test_a_sound_cluster_passes(views):
    lemmas.check_cluster(views, history_of(*views).committed, BASE)
    lemmas.check_step(views[0], views[0], BASE)


@pytest.mark.parametrize("other", [{"member": 2}, {"incarnation": 2}])
def test_a_term_has_one_leader_in_one_process(views, other):
    with pytest.raises(AssertionError, match="Election Safety"):
        history_of(views[0], views[0]._replace(**other))


def test_a_later_leader_has_all_committed_entries(views):
    leader = views[0]
    short = leader._replace(log=leader.log[:1], commit_index=0, applied=())
    with pytest.raises(AssertionError, match=r"Leader Completeness.* 2/1"):
        history_of(leader, short._replace(hard_state=HardState(2, 1)))


def test_all_commit_and_apply_the_same(views):
    leader, follower, _ = views
    with pytest.raises(AssertionError, match="2 commits 2/1, but"):
        history_of(leader, follower._replace(log=(leader.log[0], (1, b"other"))))
    with pytest.raises(AssertionError, match="applied other entries"):
        history_of(follower._replace(applied=follower.applied[::-1]))


def test_a_read_sees_what_was_committed_before_it_began(views):
    leader, follower, _ = views
    begun = [leader, (follower, Reads((7,), (), ())), leader]
    assert history_of(*begun, (follower, Reads((), (ReadState(7, 2),), ()))).reads == set()
    with pytest.raises(AssertionError, match="a stale read: 2 answers from index 1"):
        history_of(*begun, (follower, Reads((), (ReadState(7, 1),), ())))


def read_in_a_change(change, heard):
    """Return the steps of a read at 1, which has begun to change the voters {1, 2, 3}."""
    interaction = Interaction()
    for command in ("nodes 3", "campaign 1", "stabilise", *change):
        interaction.run(command)
    views = {number: view_of(member) for number, member in interaction.cluster.members.items()}
    answer = Reads((), (ReadState(7, views[1].commit_index),), ())
    return [views[1], (views[1], Reads((7,), (), ())), *map(views.get, heard), (views[1], answer)]


@pytest.mark.parametrize(
    ("change", "enough", "too_few"),
    [
        (["change 1 demote=3", "stabilise"], [2], [3]),  # a quorum of the former voters
        (["change 1 remove=3"], [2], [3]),  # of the old half
        (["change 1 remove=2,3"], [3], []),  # of the new half
    ],
)
def test_a_read_needs_a_quorum_of_the_configuration_in_force(change, enough, too_few):
    assert history_of(*read_in_a_change(change, enough)).reads == set()
    with pytest.raises(AssertionError, match="a read that can be stale"):
        history_of(*read_in_a_change(change, too_few))


@pytest.mark.parametrize("has_crashed", [False, True])
def test_a_leader_may_confirm_a_read_in_the_step_that_ends_a_change(has_crashed):
    """The learner's read needs only 1 then, even if a crash hides that the change had ended."""
    interaction = Interaction()
    for command in ("nodes 4 learners=4", "campaign 1", "stabilise", "change 1 remove=2,3"):
        interaction.run(command)
    members = interaction.cluster.members
    joint, learner = view_of(members[1]), view_of(members[4])
    interaction.run("stabilise")
    ended = joint._replace(incarnation=2, leading=None) if has_crashed else view_of(members[1])
    begun, answer = Reads((7,), (), ()), Reads((), (ReadState(7, 3),), ())
    assert history_of(joint, (learner, begun), ended, (learner, answer)).reads == set()
    with pytest.raises(AssertionError, match="a read that can be stale"):
        history_of(joint, (learner, begun), joint, (learner, answer))


def test_a_leader_only_appends(views):
    leader = views[0]
    with pytest.raises(AssertionError, match="Leader Append-Only"):
        lemmas.check_step(leader, leader._replace(log=leader.log[:1]), BASE)


@pytest.mark.parametrize("stored", [HardState(1, 3), HardState(1), HardState(0, 1)])
def test_a_stored_vote_is_final(views, stored):
    follower = views[1]
    with pytest.raises(AssertionError, match="a stored vote has changed"):
        lemmas.check_step(follower, follower._replace(stored_hard_state=stored), BASE)


def test_an_idle_member_has_stored_its_log(views):
    unsynced = views[1]._replace(stored_log=views[1].log[:1])
    lemmas.check_step(views[1], unsynced._replace(is_idle=False), BASE)
    with pytest.raises(AssertionError, match="differs from its disk at index 2"):
        lemmas.check_step(views[1], unsynced, BASE)


def test_the_configuration_follows_the_log(views):
    wrong = views[1]._replace(configuration=Configuration((1, 2), index=2))
    with pytest.raises(AssertionError, match="a wrong configuration is in force"):
        lemmas.check_step(views[1], wrong, BASE)


def test_logs_with_a_common_entry_agree_before_it(views):
    leader, follower, third = views
    other = follower._replace(log=((1, b"other"), leader.log[1]))
    with pytest.raises(AssertionError, match="Log Matching"):
        lemmas.check_cluster([leader, other, third], (), BASE)


def test_a_joint_quorum_needs_both_majorities():
    joint = Configuration((1, 4, 5), outgoing=(1, 2, 3), learners=(6,))
    sets = [{1, 2, 4}, {1, 2, 3, 6}, {1, 4, 5, 6}]
    assert [is_quorum(members, joint) for members in sets] == [True, False, False]
    assert not is_quorum({1, 2}, Configuration((1, 2, 3, 4)))
