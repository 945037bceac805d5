"""Worlds whose entries take time, so that nodes take inner turns and answer renewals early."""

import pytest

from tests.support.sim_worlds import MS, find_bug, make_plan, named, reach, run
from zraft.node.server.members.timeouts import LONG_ENTRY_TIMEOUTS_MS
from zraft.testing.sim.marks import required
from zraft.testing.sim.world import World

BUGS = ("revoked-lease-renewed-early", "expired-lease-renewed-early")
LONG = {"long_entries": 0.6, "long_entry_us": 2_000 * MS}


@pytest.mark.thorough
@pytest.mark.parametrize("bug", BUGS)
def test_an_early_renewal_that_the_log_does_not_confirm_is_caught(bug):
    calm = named("long-entries", nodes=3, faults=("transfer",), **LONG)
    find_bug(bug, calm, "applying the log does not confirm", time_s=4)


@pytest.mark.thorough
@pytest.mark.parametrize("mixes_builds", [False, True])
def test_long_entries_meet_crashes_stops_and_new_leaders(mixes_builds):
    faults = ("power", "stop", "transfer")
    world = named("long-entries", nodes=3, faults=faults, mixes_builds=mixes_builds, **LONG)
    reach(required("long-entries"), world, time_s=4)


@pytest.mark.thorough
def test_long_commands_of_a_database_meet_edits_and_deploys():
    world = named("database,long-edits", nodes=3, long_entries=0.2)
    reach({"led_through_long_entry", "long_entry_cut_short", "commands_released"}, world, time_s=4)


def world_of_long_entries(**changes):
    """Return a world without faults, which has had its first leader for a moment."""
    world = World(make_plan(long_entries=1.0, long_entry_us=3_000 * MS, **changes), steps=10)
    world.long_entries.is_active = False
    world.start()
    run(world, 1500)
    world.long_entries.is_active = True
    return world


@pytest.mark.ci_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize("mixes_builds", [False, True])
def test_long_entries_with_late_inner_turns_cause_no_election(mixes_builds):
    for seed in range(5):
        world = world_of_long_entries(seed=seed, mixes_builds=mixes_builds)
        term = world.nodes.leader().raft.term
        run(world, 10_000)
        assert [node.raft.term for node in world.nodes.values()] == [term] * 3
        counts = world.scene.marks.counts
        assert counts["led_through_long_entry"] > 1
        if counts["renewed_early"] > 10:
            break
    assert counts["renewed_early"] > 10


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fault", "least_ms", "most_ms"), [("crash", 0, 150), ("pause", 2000, 3200)]
)
def test_after_a_long_entry_only_a_silent_leader_takes_longer_to_replace(fault, least_ms, most_ms):
    world = world_of_long_entries(hint=1.0)
    run(world, 2000)
    world.long_entries.is_active = False
    world.restarts = False
    run(world, 500)
    old = world.nodes.leader()
    assert old.raft.state.election_min_ms == LONG_ENTRY_TIMEOUTS_MS[0]
    old.crash(power=False) if fault == "crash" else old.pause()
    began_us = world.scheduler.now_us
    while world.nodes.leader() in (old, None) and world.scheduler.now_us < began_us + 9_000 * MS:
        run(world, 10)
    assert least_ms * MS <= world.scheduler.now_us - began_us <= most_ms * MS
