"""The simulator's rules of progress hold for the client, and fail for one that stalls."""

import pytest

from tests.support.sim_worlds import MS, find_bug, make_world, named, reach, roles, run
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
@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("seed", range(10))
def test_the_client_keeps_both_rules(seed):
    assert run_seed(seed, time_s=TIME_S, world=WORLD).violations == []


@pytest.mark.thorough
def test_a_few_worlds_reach_every_situation():
    reach(required(WORLD), named(WORLD), time_s=TIME_S)


@pytest.mark.thorough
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


STOPPERS = {
    "dead-connection-kept": (
        "dead-connections",
        "dead-client",
        "no progress: a (client|gateway)'s",
    ),
    "dead-forwarding-kept": ("dead-connections", "dead-forward", "no progress: a gateway's"),
    "watch-left-on-dead-connection": ("dead-connections", "dead-client", "no progress: .* watch"),
    "timeouts-never-grow": ("slowness", "step-down", "no progress: a leader"),
}
"""The world and the fault in which each bug stops a healthy cluster, and the complaint."""


@pytest.mark.thorough
@pytest.mark.parametrize("bug", STOPPERS)
def test_a_healthy_cluster_that_stops_serving_breaks_a_rule(bug):
    world, fault, complaint = STOPPERS[bug]
    fast_links = {} if world == "slowness" else {"latency_us": 500}
    find_bug(bug, named(world, nodes=3, faults=(fault,), **fast_links), complaint, time_s=6)


@pytest.mark.thorough
@pytest.mark.parametrize("world", ["dead-connections", "slowness"])
def test_a_cluster_goes_on_serving(world):
    reach(required(world).keys() - required("progress").keys(), named(world), time_s=TIME_S)


def slow_world(**delays):
    return make_world(**delays, clients=1, processes=1, think_us=1000 * MS, timeout_ms=60_000)


@pytest.mark.slow
@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    "delays", [{"sync_us": 1333 * MS}, {"latency_us": 200 * MS}], ids=["disks", "links"]
)
def test_a_slow_cluster_keeps_its_leader_also_while_it_is_idle(delays):
    world = slow_world(**delays)
    run(world, 60_000)
    leader = world.nodes.leader()
    term = leader.raft.term
    world.client_faults.idle(45_000 * MS)
    run(world, 60_000)
    assert (world.nodes.leader(), leader.raft.term) == (leader, term)
    assert all(node.server.timeouts.cause for node in world.nodes.values())


@pytest.mark.slow
def test_one_slow_leader_among_fast_followers_is_replaced_at_the_usual_time():
    world = make_world()
    old, *followers = roles(world)
    old.next_sync_us = 2000 * MS
    run(world, 700)
    assert any(node.raft.takes_proposals for node in followers)
    run(world, 3000)
    assert {node.raft.state.election_max_ms for node in world.nodes.values()} == {300}
