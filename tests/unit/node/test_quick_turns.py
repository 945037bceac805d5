"""The choice between quick and full turns, with fakes: when a quick one will do, and when not."""

from __future__ import annotations

import signal

import pytest

from tests.support.loop_fakes import (
    BULK,
    CLIENT,
    INBOX,
    MESSAGE,
    REQUEST,
    SIGNALS_FD,
    FakeClock,
    World,
    make_loop,
)
from zraft.node import loop as loop_module
from zraft.node.server.ports import RequestBatch
from zraft.node.server.turn import BUSY_TURNS, QUICK_MS


@pytest.fixture
def world(monkeypatch):
    clock = FakeClock()
    monkeypatch.setattr(loop_module, "clock", clock)
    return World(clock, is_steady=True)


def turn(world, loop, ready=(INBOX,), after_ms=1):
    """Run a turn for input that arrives after a while, or for none; return its kind."""
    world.calls.clear()
    world.ready, world.messages = dict.fromkeys(ready, 1), [MESSAGE] * (INBOX in ready)
    world.batches = [RequestBatch(b"c", [REQUEST])] * (CLIENT in ready)
    world.poll_takes_ms = after_ms if ready else None
    loop.turn()
    return "quick" if "quick flush" in world.calls else "full"


@pytest.fixture
def loop(world):
    """A busy loop whose last turn was its first quick one, a millisecond after a full one."""
    loop = make_loop(world)
    assert [turn(world, loop) for _ in range(BUSY_TURNS + 2)][-2:] == ["full", "quick"]
    return loop


def test_a_quick_turn_handles_only_messages_and_requests(world, loop):
    assert turn(world, loop, (INBOX, CLIENT)) == "quick"
    assert world.calls == [
        "receive",
        "message",
        "requests 1",
        "quick flush",
        "flush replies",
        "news",
    ]


def test_a_node_with_occasional_input_runs_only_full_turns(world):
    """A quick turn would owe a full one, so it would wake the node twice."""
    loop = make_loop(world)
    assert {turn(world, loop, after_ms=50) for _ in range(5 * BUSY_TURNS)} == {"full"}


def test_constant_input_does_not_keep_full_turns_away(world, loop):
    kinds = [turn(world, loop) for _ in range(3 * QUICK_MS)]
    assert kinds == (["quick"] * (QUICK_MS - 2) + ["full", "quick"]) * 3


def test_a_full_turn_follows_the_last_quick_one(world, loop):
    assert turn(world, loop, ()) == "full"
    assert world.timeouts[-1] == QUICK_MS - 1
    assert turn(world, loop, ()) == "full"
    assert world.timeouts[-1] > QUICK_MS, "and then it rests"


def test_a_deadline_that_arises_in_a_quick_turn_is_met(world, loop):
    world.deadline_ms = world.clock.now_ms() + 3
    assert turn(world, loop) == "quick"
    assert turn(world, loop, ()) == "full"
    assert world.times["timer True"] == world.deadline_ms


@pytest.mark.parametrize("name", ["deadline_ms", "peers_deadline_ms", "bulk_deadline_ms"])
def test_input_does_not_delay_a_deadline(world, loop, name):
    assert turn(world, loop, ()) == "full"
    setattr(world, name, world.clock.now_ms() + 3)
    assert [turn(world, loop) for _ in range(3)] == ["quick", "quick", "full"]


def test_work_that_a_quick_turn_leaves_gets_a_full_turn_at_once(world, loop):
    world.more = True
    assert turn(world, loop) == "quick"
    assert turn(world, loop, after_ms=0) == "full"
    assert world.timeouts[-1] == 0


@pytest.mark.parametrize("other", [SIGNALS_FD, BULK, 2000])
def test_any_other_input_gets_a_full_turn(world, loop, other):
    assert turn(world, loop, (INBOX, other)) == "full"


@pytest.mark.parametrize("why", ["unsteady", "link fault", "lost connection", "stop"])
def test_some_states_have_only_full_turns(world, loop, why):
    world.is_steady = why != "unsteady"
    world.links.active = why == "link fault"
    world.has_lost = why == "lost connection"
    world.taken, world.handing_over = {signal.SIGTERM} if why == "stop" else set(), True
    turn(world, loop, (SIGNALS_FD,))
    assert {turn(world, loop) for _ in range(3)} == {"full"}


def test_a_stall_is_noticed_between_quick_turns(world, loop):
    world.flush_takes_ms = 100
    assert turn(world, loop) == "quick"
    assert turn(world, loop, after_ms=0) == "full"
    assert world.calls[0] == "stall"
    assert world.stalls == [100]


def test_a_quick_turn_reads_the_clock_after_it_has_taken_requests(world, loop):
    """Otherwise a lease that ended meanwhile would look valid."""
    world.taking_takes_ms = 500
    assert turn(world, loop, (CLIENT,)) == "quick"
    assert world.times["requests 1"] == world.clock.now_ms()


def test_quick_turns_hear_the_leader(world, loop):
    for _ in range(5 * QUICK_MS):
        world.contact_ms = world.clock.now_ms()
        turn(world, loop, after_ms=3)
    assert loop.counters()["leader.silences_over_10ms"] == 0
