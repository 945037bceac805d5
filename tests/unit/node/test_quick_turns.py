"""The choice between quick and full turns, with fakes: when a quick one will do, and when not."""

import signal
from itertools import pairwise

import pytest

from tests.support.loop_fakes import (
    BULK,
    CLIENT,
    INBOX,
    MESSAGE,
    REQUEST,
    SIGNALS_FD,
    Clients,
    FakeClock,
    World,
    make_loop,
)
from zraft.node import loop as loop_module
from zraft.node.server.iteration import (
    ACTIVE_MS,
    BUSY_INPUTS,
    BUSY_MS,
    IDLE_MS,
    SETTLE_MS,
    SLACK_MS,
)
from zraft.node.server.ports import RequestBatch
from zraft.transport.lanes import ACK_DELAY_MS, ACK_TIMEOUT_MS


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
    loop.iterate()
    return "quick" if "quick flush" in world.calls else "full"


@pytest.fixture
def loop(world):
    """A steady loop whose last turn was its first quick one, a millisecond after a full one."""
    loop = make_loop(world)
    assert [turn(world, loop) for _ in range(2)] == ["full", "quick"]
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
        "lines",
    ]


def intervals_ms(world, loop, *, every_ms, entries=0, turns=200):
    """Return the times between the full turns of a node that gets input regularly."""
    times_ms = []
    for _ in range(turns):
        world.position += entries
        if turn(world, loop, after_ms=every_ms) == "full":
            times_ms.append(world.clock.now_ms())
    return [after - before for before, after in pairwise(times_ms)]


@pytest.mark.parametrize(
    ("every_ms", "entries", "interval_ms"),
    [
        (50, 0, IDLE_MS),
        (25, 1, ACTIVE_MS),
        (2, 0, 2 * (BUSY_INPUTS + 1)),
        (0.25, 0, BUSY_MS),
        (2, 100, BUSY_MS),
    ],
)
def test_full_turns_are_as_frequent_as_the_load_needs(world, loop, every_ms, entries, interval_ms):
    assert {*intervals_ms(world, loop, every_ms=every_ms, entries=entries)} == {interval_ms}


def test_full_turns_stay_frequent_until_the_upkeep_of_an_entry_is_done(world, loop):
    world.position += 1
    found = intervals_ms(world, loop, every_ms=50, turns=25)
    assert found == [ACTIVE_MS] * (SETTLE_MS // ACTIVE_MS) + [IDLE_MS]


@pytest.mark.parametrize(("entries", "interval_ms"), [(0, IDLE_MS), (1, ACTIVE_MS), (99, BUSY_MS)])
def test_a_full_turn_follows_the_last_quick_one(world, loop, entries, interval_ms):
    full_ms, world.position = world.times["flush"], entries
    assert [turn(world, loop), turn(world, loop, ())] == ["quick", "full"]
    assert world.times["flush"] == full_ms + interval_ms + SLACK_MS


def test_no_timer_of_a_lane_is_shorter_than_the_time_between_full_turns():
    """The loop asks for those timers only after a full turn."""
    assert min(ACK_DELAY_MS, ACK_TIMEOUT_MS) >= IDLE_MS + SLACK_MS


def send_heartbeats(world, loop):
    world.core_deadline_ms = due_ms = world.clock.now_ms() + 50
    turn(world, loop)
    world.core_deadline_ms += 50  # as the core does in the next turn
    assert turn(world, loop, ()) == "quick"
    assert world.times["core timer True"] == due_ms


def test_a_leader_sends_its_heartbeats_in_quick_turns(world, loop):
    world.leading = True
    send_heartbeats(world, loop)
    assert world.calls == ["core timer True", "quick flush", "flush replies", "news", "lines"]


@pytest.mark.parametrize("hurry", ["", "waiting", "uncommitted"])
def test_only_an_idle_leader_waits_for_all_responses_to_a_heartbeat(world, loop, hurry):
    turn(world, loop, ())  # after a window with little input
    world.leading = True
    send_heartbeats(world, loop)
    world.waiting, world.uncommitted = hurry == "waiting", hurry == "uncommitted"
    turn(world, loop, ())
    assert ("gather" in world.calls) == (not hurry)
    assert world.clock.now_ms() == world.core_deadline_ms


def test_frames_over_tcp_postpone_the_look_at_a_late_one(world, loop):
    for _ in range(8):
        world.inbox_deadline_ms = world.clock.now_ms() + 50 + 63
        assert turn(world, loop, after_ms=50) == "quick"


@pytest.mark.parametrize("is_muted", [False, True])
def test_the_lines_of_a_quick_turn_do_not_wait_for_a_full_one(world, loop, is_muted):
    world.is_muted = is_muted
    world.lines_deadline_ms = world.clock.now_ms() + 5 - loop_module.LINES_SLACK_MS
    turn(world, loop, ())
    assert world.times["lines"] == world.lines_deadline_ms + loop_module.LINES_SLACK_MS


def test_a_connection_that_a_quick_turn_loses_is_reported_at_once(world, loop):
    world.has_lost = True
    assert [turn(world, loop, (CLIENT,)), turn(world, loop, ())] == ["quick", "full"]
    assert world.timeouts[-1] == 0


@pytest.mark.parametrize("name", ["deadline_ms", "core_deadline_ms", "inbox_deadline_ms"])
def test_a_deadline_that_arises_in_a_quick_turn_is_met(world, loop, name):
    due_ms = world.clock.now_ms() + 3
    setattr(world, name, due_ms)
    assert turn(world, loop) == "quick"
    assert turn(world, loop, ()) == "full"
    assert world.times["timer True"] == due_ms


@pytest.mark.parametrize(
    "name",
    [
        "deadline_ms",
        *(f"{part}_deadline_ms" for part in ("core", "peers", "bulk", "inbox", "chore")),
    ],
)
def test_input_does_not_delay_a_deadline(world, loop, name):
    assert turn(world, loop, ()) == "full"
    setattr(world, name, world.clock.now_ms() + 6)
    assert [turn(world, loop, after_ms=2) for _ in range(3)] == ["quick", "quick", "full"]


def test_work_that_a_quick_turn_leaves_gets_a_full_turn_at_once(world, loop):
    world.more = True
    assert turn(world, loop) == "quick"
    assert turn(world, loop, after_ms=0) == "full"
    assert world.timeouts[-1] == 0


@pytest.mark.parametrize("other", [SIGNALS_FD, BULK, 2000])
def test_any_other_input_gets_a_full_turn(world, loop, other):
    assert turn(world, loop, (INBOX, other)) == "full"


@pytest.mark.parametrize("why", ["unsteady", "link fault", "call fault", "lost connection", "stop"])
def test_some_states_have_only_full_turns(world, loop, why):
    world.is_steady = why != "unsteady"
    world.links.active = why == "link fault"
    if why == "call fault":
        clients = Clients(world)
        clients.next_deadline_ms = lambda: None
        loop.intercept(clients)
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
    for _ in range(50):
        world.contact_ms = world.clock.now_ms()
        turn(world, loop, after_ms=3)
    assert loop.counters()["leader.silences_over_10ms"] == 0
