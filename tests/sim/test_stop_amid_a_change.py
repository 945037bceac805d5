"""With classes, a joint configuration waits for results. A leader that stops must end it first."""

import pytest

from tests.support.sim_worlds import MS, make_plan, roles, run
from zraft.core.model import ChangeKind, MemberChange, MemberInfo
from zraft.testing.sim.features import TILL
from zraft.testing.sim.world import World

pytestmark = pytest.mark.slow


def stop_amid_the_removal_of_a_dead_voter(latency_ms, *, ends=True):
    """Return the world and the leader, without which the four old voters have no majority."""
    plan = make_plan(edits=True, machine=TILL, clients=0, nodes=4, latency_us=latency_ms * MS)
    world = World(plan, steps=10)
    world.start()
    while not world.clients[0].charges:
        run(world, 100)
    world.clients[0].is_charging = False
    leader, other, _, dead = roles(world)
    dead.pause()
    if not ends:
        other.pause()
    removal = MemberChange(ChangeKind.REMOVE, MemberInfo(dead.member_id, "n"))
    leader.raft.change_members([removal], now_ms=leader.now_ms())
    assert leader.raft.configuration.is_joint
    leader.stop()
    for _ in range(2500):
        run(world, 1)
        if leader.server is None:
            break
    assert leader.server is None, "the leader has not stopped"
    world.edits.start(world.edits.keep_down(leader))
    return world, leader


@pytest.mark.parametrize("latency_ms", [20, 40])
def test_the_others_serve_without_the_leader(latency_ms):
    world, leader = stop_amid_the_removal_of_a_dead_voter(latency_ms)
    (client,) = world.clients
    charges, client.is_charging = client.charges, True
    run(world, 2000)
    assert leader.server is None
    assert client.charges > charges


def test_a_change_that_cannot_end_does_not_keep_the_leader_from_stopping():
    stop_amid_the_removal_of_a_dead_voter(8, ends=False)
