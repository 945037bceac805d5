"""A committed entry binds every member, also after a restored one has helped elect a leader.

The worlds raise a Violation when such an entry is replaced, and when a sound node stops.
"""

import pytest

from tests.sim.test_rollbacks import Worst, cut, guarded_world, write
from tests.support.sim_worlds import hand_over, named, reach, roles, run
from zraft.core.log import NOTHING
from zraft.core.messages import AppendEntries, RequestVote, Watermark, Watermarks
from zraft.core.model import Entries, EntryId, Settings
from zraft.errors import ContradictedError
from zraft.node.server.members.commit_point import CommitPoint
from zraft.node.server.members.watermarks import SYNC_MS
from zraft.node.server.ports import Limits, SnapshotLimits
from zraft.storage.watermarks import WatermarkFile
from zraft.testing.planted_bugs.catalog import planted
from zraft.testing.sim.env.storage import member_directory
from zraft.testing.sim.runner import run_seed
from zraft.testing.sim.trace import Violation

COMPACTING = {
    "settings": Settings(trailing_entries=0, trailing_bytes=0, held_bytes=0),
    "limits": Limits(snapshots=SnapshotLimits(min_log_bytes=600, size_percent=1)),
}


def fork(fate="killed", *, later=5, in_a_new_term=False, **changes):
    """Return a world, the absent holder of writes, and the leader that was elected without them."""
    world = guarded_world(restores=True, codec=True, **changes)
    first, behind, restored = roles(world)
    behind.crash(power=False)
    image = restored.disk.copy()
    if in_a_new_term:
        first.server.step_down(now_ms=first.now_ms())
        first.server.campaign(now_ms=first.now_ms())
        restored.on_down(first.member_id, first.boot)
        run(world, 700)
        if world.nodes.leader() is not first:
            pytest.fail("the holder must lead the new term")
    write(world, first)
    run(world, SYNC_MS + 500 if fate == "power cut" else 0 if fate == "stopped" else 300)
    restored.crash(power=False)
    if fate == "stopped":
        first.stop()
        first.stop()
        run(world, 50)
    elif fate == "cut off":
        cut(world, first, behind, restored)
    else:
        first.crash(power=False)
    if fate in {"stopped", "power cut"}:
        first.disk.cut_power(Worst())
    world.rollbacks.restart_on(restored, image)
    behind.start()
    run(world, 1000)
    leader = world.nodes.leader()
    write(world, leader, later)
    run(world, 300)
    assert leader is not first
    assert world.checks.facts.is_forked
    return world, first, leader


def bring_back(world, holder):
    """Let the holder return, and check that it keeps its log: it stops, unless its leader does."""
    kept = list(holder.shadow.payloads)
    cut(world, holder, *(node for node in world.nodes.values() if node is not holder), cuts=0)
    if holder.server is None:
        holder.start()
    run(world, 700)
    assert holder.has_failed or world.nodes.leader() is None
    assert holder.shadow.payloads == kept


@pytest.mark.slow
@pytest.mark.parametrize("later", [0, 20])
@pytest.mark.parametrize("fate", ["killed", "stopped", "power cut", "cut off"])
def test_a_member_stops_and_keeps_the_last_copy(fate, later):
    world, holder, _ = fork(fate, later=later)
    bring_back(world, holder)
    assert holder.has_failed or not later, "a short log shows the restored member for what it is"


def test_it_stops_again_after_a_power_cut():
    world, holder, _ = fork(later=20)
    bring_back(world, holder)
    holder.disk.cut_power(Worst())
    holder.has_failed = False
    bring_back(world, holder)
    assert world.scene.marks.counts["leader_contradicted"] == 2


def with_a_leader_of_0_6_0():
    """Only its appends show its log."""
    world, holder, leader = fork(later=20)
    send = leader.peers.send
    leader.peers.send = lambda messages: send(
        [m._replace(marks=[*m.marks]) if type(m) is Watermarks else m for m in messages]
    )
    bring_back(world, holder)


def compacted_fork(fate):
    world, holder, leader = fork(fate, later=60, **COMPACTING)
    write(world, leader, 60)
    run(world, 700)
    assert leader.raft.first_index > holder.raft.last_id.index + 1
    return world, holder, leader


def with_a_compacted_leader():
    world, holder, _ = compacted_fork("killed")
    bring_back(world, holder)


def lose_term_starts(leader):
    """Only the answers to questions arrive."""
    send = leader.peers.send
    leader.peers.send = lambda messages: send(
        [m for m in messages if type(m) is not Watermarks or m.echo]
    )


def with_a_leader_whose_term_starts_were_lost():
    world, holder, leader = compacted_fork("cut off")
    lose_term_starts(leader)
    bring_back(world, holder)


def with_a_second_leader_of_the_term():
    """Both logs have the same terms at the same indices."""
    world, holder, leader = fork(later=20, in_a_new_term=True)
    if leader.raft.term != holder.raft.term:
        pytest.fail("the term must be led twice")
    bring_back(world, holder)


@pytest.mark.slow
def test_a_member_takes_no_entries_before_it_has_compared_the_term_starts():
    """The later leader's append matches the holder's last entry, in a term that was led twice."""

    def scene():
        world, holder, leader = fork("cut off", later=20, in_a_new_term=True)
        other = next(node for node in world.nodes.values() if node not in (holder, leader))
        hand_over(world, leader, other)
        run(world, 500)
        lose_term_starts(other)
        bring_back(world, holder)

    scene()
    with planted("snapshot-before-term-starts"), pytest.raises(AssertionError):
        scene()


def test_the_first_append_of_a_new_leader_waits_for_no_question():
    world = guarded_world()
    old, new, follower = roles(world)
    sent, send = [], follower.peers.send
    follower.peers.send = lambda messages: (sent.extend(messages), send(messages))
    hand_over(world, old, new)
    run(world, 100)
    assert follower.raft.last_id.term == new.raft.term
    assert [m for m in sent if type(m) is Watermarks] == []


def test_a_term_that_was_led_twice_excuses_only_the_errors_that_it_explains():
    world = guarded_world(restores=True)
    node = world.nodes.leader()
    world.checks.facts.led_twice.add(1)
    world.checks.on_stopped(node, AssertionError("two leaders in term 1"))
    with pytest.raises(Violation, match="is sound"):
        world.checks.on_stopped(node, AssertionError("the log must be persisted first"))


def as_a_voter_that_was_only_told():
    world = guarded_world()
    leader, voter, other = roles(world)
    last = voter.raft.last_id
    cut(world, voter, leader, other)
    run(world, 200)
    told = [Watermark(leader.member_id, last.term, last.index + 1, last.term)]
    voter.on_message(Watermarks(other.member_id, voter.member_id, last.term, 0, 0, told), None)
    for term, index in ((8, last.index), (9, last.index + 1)):
        vote = RequestVote(
            other.member_id, voter.member_id, term, False, term, index, last.term, True
        )
        voter.on_message(vote, None)
        run(world, 2)
        assert (voter.raft.state.voted_for == other.member_id) is (index > last.index)


def as_a_follower_that_lags():
    world = guarded_world()
    leader, follower, _ = roles(world)
    st, ahead = follower.raft.state, EntryId(50, leader.raft.term)
    beat = AppendEntries(leader.member_id, st.me, st.term, *ahead, 40, 0, Entries(51, [], []))
    follower.server.on_message(beat, now_ms=st.now_ms)
    follower.server.guard.table.observe()
    assert follower.server.guard.table.of(leader.member_id).index == 40


def with_a_deposed_leader():
    """Its log may differ where entries were committed after its term."""
    world = guarded_world()
    old, new, follower = roles(world)
    term = old.raft.term
    hand_over(world, old, new)
    run(world, 100)
    index = follower.raft.commit_index
    late = AppendEntries(
        old.member_id, follower.member_id, term, index, term, 0, 0, Entries(index + 1, [], [])
    )
    follower.on_message(late, None)
    run(world, 10)
    assert follower.server is not None


def with_a_term_that_is_not_durable():
    """After a crash, a leader of a term in between would be judged, and may differ (Fig. 8)."""
    world = guarded_world()
    _, follower, _ = roles(world)
    st = follower.raft.state
    anchor = CommitPoint(st, NOTHING, [])
    st.term += 2
    assert not anchor.advance()
    st.durable = st.durable._replace(term=st.term)
    assert anchor.advance()


SCENES = {
    "commit-forgotten-at-restart": with_a_leader_of_0_6_0,
    "snapshot-hides-another-history": with_a_compacted_leader,
    "snapshot-before-term-starts": with_a_leader_whose_term_starts_were_lost,
    "term-led-twice-passes": with_a_second_leader_of_the_term,
    "vote-below-a-known-commit": as_a_voter_that_was_only_told,
    "leader-credited-with-own-commit": as_a_follower_that_lags,
    "deposed-leader-stops-a-member": with_a_deposed_leader,
    "commit-recorded-before-its-term": with_a_term_that_is_not_durable,
}


@pytest.mark.slow
@pytest.mark.parametrize("bug", SCENES)
def test_each_rule_holds_and_its_planted_bug_shows(bug):
    SCENES[bug]()
    with planted(bug), pytest.raises((AssertionError, ContradictedError)):
        SCENES[bug]()


@pytest.mark.parametrize(
    ("bug", "how"),
    [
        ("commit-forgotten-at-restart", "an append"),
        ("snapshot-hides-another-history", "a snapshot"),
    ],
)
def test_the_simulator_notices_a_committed_entry_that_is_replaced(bug, how):
    with planted(bug), pytest.raises(Violation, match=f"lets {how} replace"):
        SCENES[bug]()


def test_the_error_names_the_command_that_saves_the_writes():
    world = guarded_world()
    leader, follower, _ = roles(world)
    st = follower.raft.state
    other = EntryId(st.commit_index, st.term + 1)
    append = AppendEntries(leader.member_id, st.me, other.term, *other, 0, 0, Entries(0, [], []))
    with pytest.raises(ContradictedError, match=f"leader {leader.member_id} lacks") as raised:
        follower.server.on_message(append, now_ms=st.now_ms)
    assert raised.value.try_ == (f"zraft doctor /n{st.me} --new-cluster NAME --accept-loss",)


@pytest.mark.parametrize("change", [{"index": 99}, {"index_term": 9}])
def test_an_anchor_that_the_log_does_not_have_stops_nothing(change):
    """A release that knows no anchor may have run on the log since."""
    world = guarded_world()
    leader, follower, _ = roles(world)
    run(world, 300)
    follower.crash(power=False)
    file = WatermarkFile(member_directory(follower.member_id), files=follower.disk)
    marks = [m._replace(**change) if m.member == follower.member_id else m for m in file.load()]
    file.save(marks, file.term_starts, sync=True)
    follower.start()
    write(world, leader)
    run(world, 300)
    assert follower.server.guard.table.commit_point.entry == leader.raft.last_id


@pytest.mark.thorough
def test_some_worlds_with_restored_disks_hold_and_fork():
    reach({"history_forked", "leader_contradicted"}, named("restores,snapshots"), time_s=3)


@pytest.mark.slow
def test_a_world_with_restored_disks_is_repeatable():
    first, again = (run_seed(0, time_s=3, world="restores,hosts") for _ in range(2))
    assert first.violations == []
    assert first.trace_hash == again.trace_hash
