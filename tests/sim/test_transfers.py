"""A member that needs the tables gets them, beside long commands and although it keeps dying."""

from dataclasses import replace

import pytest

from tests.support.sim_worlds import MS, make_plan, roles, run
from zraft.config import BUILT_IN_MACHINE
from zraft.core.model import Settings
from zraft.node.server.ports import Limits, SnapshotLimits
from zraft.testing.sim.features import TILL
from zraft.testing.sim.world import World

pytestmark = pytest.mark.slow

COMMAND_MS = 3_000
"""The longest that a command takes. The clients always have the next one waiting."""
BOUND_MS = 4 * COMMAND_MS
"""For a step that takes a fraction of a second without commands."""


def plan_of(seed):
    """Each slice writes one chunk, so even these few rows take dozens of turns."""
    snapshots = SnapshotLimits(min_log_bytes=2400, slice_ms=0, chunk_bytes=4000)
    plan = make_plan(
        seed=seed,
        edits=True,
        edits_database=True,
        machine=BUILT_IN_MACHINE,
        objects=TILL,
        clients=0,
        long_entries=1.0,
        long_entry_us=COMMAND_MS * MS,
    )
    settings = Settings(trailing_entries=0, trailing_bytes=0, held_bytes=0)
    return replace(plan, settings=settings, limits=Limits(snapshots=snapshots))


def run_until(world, what, is_done):
    """Ask in the scheduler's own events, because a long command does not return to its caller."""
    scheduler, done_us = world.scheduler, []
    end_us = scheduler.now_us + BOUND_MS * MS

    def poll():
        if is_done():
            done_us.append(scheduler.now_us)
        elif scheduler.now_us < end_us:
            scheduler.after(MS // 2, poll)

    poll()
    while not done_us and scheduler.now_us < end_us:
        run(world, 10)
    assert done_us, f"no progress: {what} within {BOUND_MS} ms"


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("seed", range(3))
def test_transfers_that_break_off_beside_long_commands_end_in_time(seed):
    world = World(plan_of(seed), steps=10)
    world.long_entries.is_active = world.restarts = False
    world.start()
    run(world, 1500)
    leader, _, lagging = roles(world)
    last_index = lagging.raft.last_id.index
    lagging.crash(power=False)
    run_until(world, "a compaction", lambda: leader.raft.state.log.first_index > last_index + 2)

    def dies_in_transfer():
        if lagging.server.snapshots.receiving.received_chunks < 2:
            return False
        lagging.crash(power=False)
        return True

    world.long_entries.is_active = True
    for _ in range(2):
        lagging.start()
        run_until(world, "a transfer", dies_in_transfer)
        run(world, 2 * COMMAND_MS)
    lagging.start()
    run_until(world, "the tables", lambda: lagging.server.applied_index > last_index)
    assert world.scene.marks.counts["led_through_long_entry"] > 3
    for node in world.nodes.up():
        node.server.replica.close()
