"""The simulator demands progress only of watchers that are free to choose their node."""

import pytest

from zraft.testing.sim.runner import run_seed

pytestmark = pytest.mark.slow


def test_a_watcher_is_not_pinned_to_cut_off_nodes_in_the_end():
    """This seed leaves two of five nodes cut off, and pins most requests to a random node."""
    assert run_seed(911, time_s=10).violations == []
