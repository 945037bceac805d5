"""The simulator demands progress only of watchers that are free to choose their node."""

import pytest

from tests.support.sim_worlds import named
from zraft.testing.sim.runner import Simulation

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", range(3))
def test_a_watcher_is_not_pinned_to_cut_off_nodes_in_the_end(seed):
    """Two of five nodes stay broken, and every request is pinned to a random node."""
    draw = named("store", nodes=5, heals_all=False, scatter=1.0, clients=0)
    assert Simulation(draw(seed), time_s=2).run().violations == []
