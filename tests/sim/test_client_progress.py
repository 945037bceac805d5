"""The simulator's rules of progress hold for the client, and fail for one that stalls."""

import pytest

from tests.support.sim_worlds import MS, find_bug, named, reach
from zraft.testing.sim.marks import required
from zraft.testing.sim.runner import run_seed

WORLD = "progress,slow-clients"
TIME_S = 15
BUGS = {
    "slow-result-dropped": (500 * MS, "although a renewal was answered in time"),
    "any-reply-restarts-the-timer": (500, "no progress: a gateway's"),
    "short-timeout-strands-others": (500, "no progress: a client's"),
}
"""The latency that each needs, and what the simulator says of it."""


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10))
def test_the_client_keeps_both_rules(seed):
    assert run_seed(seed, time_s=TIME_S, world=WORLD).violations == []


@pytest.mark.slow
def test_a_few_worlds_reach_every_situation():
    reach(required(WORLD), named(WORLD), time_s=TIME_S)


@pytest.mark.slow
@pytest.mark.parametrize("bug", BUGS)
def test_a_planted_stall_breaks_a_rule(bug):
    latency_us, complaint = BUGS[bug]
    hung_leaders = named(
        "progress",
        nodes=3,
        faults=("pause",),
        aims_at_leader=0.8,
        heals_all=False,
        latency_us=latency_us,
    )
    find_bug(bug, hung_leaders, complaint, time_s=10)
