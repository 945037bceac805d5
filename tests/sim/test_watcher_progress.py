"""The simulator demands progress only of watchers that are free to choose their node."""

import pytest

from tests.support.sim_worlds import MS, make_plan, run
from zraft.testing.sim.runner import Simulation

pytestmark = pytest.mark.slow


def test_a_watcher_is_not_pinned_to_cut_off_nodes_in_the_end():
    """Every request is pinned to the one node that stays down."""
    simulation = Simulation(make_plan(clients=0, watchers=2, think_us=20 * MS), time_s=0)
    world, client = simulation.world, simulation.world.store_client
    client.scatter = 1.0
    client._ids = (3,)
    world.start()
    run(world, 600)
    client.quiesce()
    world.restarts = False
    world.nodes[3].crash(power=False)
    run(world, 100)
    client._watchers[0].through = 0  # as if it had missed all writes
    assert client.behind
    simulation._await_watchers()
