"""Whole nodes whose applied entries leave memory: catch-up, restart, and a failing disk."""

import errno

import pytest

from tests.support.sim_worlds import make_world, roles, run
from zraft.core.model import Settings
from zraft.errors import StorageError
from zraft.node.server.fetching import RETRY_MS
from zraft.testing.planted_bugs.catalog import planted
from zraft.testing.sim.trace import Violation


def world_with_a_lagging_follower():
    """Return a world, its leader, and a follower that is down and lacks released entries."""
    world = make_world(settings=Settings(window_bytes=100), segment_bytes=4096)
    leader, follower, _ = roles(world)
    follower.crash(power=False)
    follower.is_kept_down = True
    run(world, 700)
    assert leader.raft.state.log.released_index > follower.raft.last_id.index + 10
    return world, leader, follower


def bring_back(world, follower, length_ms=300):
    """Start a node; return whether it applies what is committed by now."""
    commit_index = world.nodes.leader().raft.commit_index
    follower.is_kept_down = False
    follower.start()
    run(world, length_ms)
    return follower.server.applied_index >= commit_index


def fail_reads(node, monkeypatch):
    """Let a node's log be unreadable; return the events that it reports about that."""

    def fail(*_):
        raise OSError(errno.EIO, "Input/output error")

    events = []
    monkeypatch.setattr(node.storage.wal._reader, "_files", type("Failing", (), {"open": fail}))
    monkeypatch.setattr(node.server._fetcher, "_report", lambda name, **_: events.append(name))
    return events


@pytest.mark.slow
def test_a_follower_replays_its_disk_and_catches_up_from_the_leaders():
    world, _, follower = world_with_a_lagging_follower()
    assert bring_back(world, follower)
    marks = world.scene.marks.counts
    assert marks["fetched_for_peer"]
    assert marks["fetched_to_apply"]
    assert not marks["snapshot_installed"]


@pytest.mark.slow
def test_a_slow_disk_is_read_once_in_a_turn(monkeypatch):
    world, leader, follower = world_with_a_lagging_follower()
    turns, read = [], leader.storage.read_entries
    view = leader.checks._views[leader.member_id]
    monkeypatch.setattr(
        leader.storage, "read_entries", lambda *span: turns.append(view.iterations) or read(*span)
    )
    monkeypatch.setattr(leader.server, "_clock_ns", lambda: len(turns) * 5_000_000)
    assert bring_back(world, follower)
    assert len({*turns}) == len(turns) > 2


@pytest.mark.slow
def test_a_replay_uses_its_whole_time_slice(monkeypatch):
    """Under load each turn waits for a sync, so one short read per turn would be slow."""
    world, _, follower = world_with_a_lagging_follower()
    assert bring_back(world, follower)
    follower.crash(power=False)
    follower.start()
    turns, read = [], follower.storage.read_entries
    view = follower.checks._views[follower.member_id]
    monkeypatch.setattr(
        follower.storage, "read_entries", lambda *span: turns.append(view.iterations) or read(*span)
    )
    monkeypatch.setattr(follower.server, "_clock_ns", lambda: 0)
    monkeypatch.setattr(follower.server._applier, "_clock_ns", lambda: 0)
    run(world, 300)
    assert len(turns) > 10
    assert len({*turns}) == 1


@pytest.mark.slow
def test_a_leader_that_cannot_read_its_log_says_so_and_sends_a_snapshot(monkeypatch):
    world, leader, follower = world_with_a_lagging_follower()
    events = fail_reads(leader, monkeypatch)
    assert bring_back(world, follower)
    assert events == ["storage.read_failed"]
    assert world.scene.marks.counts["snapshot_installed"] == 1
    assert world.nodes.leader() is leader


@pytest.mark.slow
def test_the_read_is_repeated_if_there_is_no_snapshot_either(monkeypatch):
    world, leader, follower = world_with_a_lagging_follower()
    monkeypatch.setattr("zraft.node.server.fetching.RETRY_MS", RETRY_MS // 10)
    with monkeypatch.context() as failing:
        events = fail_reads(leader, failing)
        failing.setattr(leader.server.snapshots, "begin", lambda: 0)
        assert not bring_back(world, follower)
    run(world, RETRY_MS // 10)
    assert len(events) == 1
    assert follower.server.applied_index > leader.raft.commit_index - 5
    assert not world.scene.marks.counts["snapshot_installed"]


def test_a_node_that_cannot_read_what_it_must_apply_stops(monkeypatch):
    world, _, follower = world_with_a_lagging_follower()
    follower.start()
    fail_reads(follower, monkeypatch)
    with pytest.raises(StorageError, match=r"cannot read .*\.wal"):
        run(world, 300)


def overwrite_and_restart():
    """Let a leader write alone, have that overwritten, and then start again from its disk."""
    world = make_world(settings=Settings(window_bytes=0), segment_bytes=4096)
    leader, *followers = roles(world)
    for node in followers:
        node.crash(power=False)
        node.is_kept_down = True
    run(world, 100)
    leader.crash(power=False)
    leader.is_kept_down = True
    for node in followers:
        node.is_kept_down = False
        node.start()
    run(world, 700)
    assert bring_back(world, leader)
    assert world.scene.marks.counts["conflict_truncation"]
    leader.crash(power=False)
    assert bring_back(world, leader)


@pytest.mark.slow
def test_overwritten_entries_are_found_to_be_read_back():
    overwrite_and_restart()
    with planted("overwritten-entries-read-back"), pytest.raises(Violation, match="recovery gave"):
        overwrite_and_restart()
