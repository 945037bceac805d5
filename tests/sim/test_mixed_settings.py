"""Worlds whose nodes differ in their timeouts and settings for leases."""

import pytest

from tests.support.sim_worlds import hand_over, make_world, roles, run
from zraft.core import leases
from zraft.core.model import Settings
from zraft.testing.sim.plan import draw_plan
from zraft.testing.sim.trace import Violation

_length_ms, _on_start = leases.length_ms, leases.on_start
MISTAKES = {
    "length_ms": lambda settings, _promised_ms, drift: _length_ms(settings, 10**6, drift),
    "on_start": lambda st, _earlier_promise_ms: _on_start(st, 0),
}
"""A leader counts by its own timeout; a node that starts keeps only a promise of its new length."""


def restart_in_turn():
    """Restart followers and move the leadership; return the timeouts that processes had."""
    world = make_world(settings=Settings(lease=True), mixes_settings=True, think_us=200_000)
    timeouts = set()
    for _ in range(12):
        leader, first, second = roles(world)
        first.crash(power=False)
        run(world, 400)
        timeouts.add(first.raft.state.settings.election_min_ms)
        hand_over(world, leader, first if first.member_id > leader.member_id else second)
        run(world, 60)
    return timeouts


def test_some_worlds_with_leases_mix_settings_and_no_others():
    kinds = {(plan.settings.lease, plan.mixes_settings) for plan in map(draw_plan, range(100))}
    assert kinds == {(False, False), (True, False), (True, True)}


@pytest.mark.slow
def test_every_lease_ends_before_its_promises():
    assert restart_in_turn() == {150, 210, 270}


@pytest.mark.slow
@pytest.mark.parametrize("function", MISTAKES)
def test_the_simulator_finds_a_lease_that_outlasts_a_promise(function, monkeypatch):
    monkeypatch.setattr(leases, function, MISTAKES[function])
    with pytest.raises(Violation, match=r"promise of .* before the lease"):
        restart_in_turn()
