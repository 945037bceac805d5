"""When a node lets its election timeouts grow, judged against scripted peers."""

from collections import deque

import pytest

from tests.support.one_core import SingleCore
from zraft.core.messages import LatencyProbe
from zraft.core.model import Settings
from zraft.node.server.members.timeouts import AdaptiveTimeouts, Delay, grown_timeout_for

SHORT = (150, 300)


class Bench:
    """Member 1 of three. A peer in `delays` answers each question; the others are silent."""

    def __init__(self, delays, *, settings=None, has_leader=True):
        self.solo = SingleCore(settings=settings)
        self.delays = delays
        self.sent = []
        self.events = []
        self.answers = deque()
        self.meter = AdaptiveTimeouts(
            self.solo.raft, self, lambda event, **_: self.events.append(event)
        )
        if has_leader:
            self.solo.append(2, term=1)

    @property
    def timeouts(self):
        state = self.solo.raft.state
        return state.election_min_ms, state.election_max_ms

    def send(self, messages):
        self.sent += messages
        for message in messages:
            if message.asked_ms and (delay := self.delays.get(message.dst)) is not None:
                answer = LatencyProbe(message.dst, 1, 1, 0, message.asked_ms, delay.sync_ms, 0)
                self.answers.append((self.solo.now_ms + delay.round_trip_ms, answer))

    def sync(self, elapsed_ms):
        self.solo.raft.state.now_ms = self.solo.now_ms
        self.solo.now_ms += elapsed_ms
        self.meter.on_sync(elapsed_ms)
        self.meter.on_stall(elapsed_ms, self.solo.now_ms)

    def run(self, for_ms):
        for _ in range(for_ms // 10):
            now_ms = self.solo.now_ms = self.solo.now_ms + 10
            for due in [due for due in self.answers if due[0] <= now_ms]:
                self.answers.remove(due)
                self.meter.on_message(due[1], now_ms)
            self.meter.on_timer(now_ms)


def test_a_healthy_node_sends_nothing():
    bench = Bench({2: Delay(), 3: Delay()})
    bench.sync(75)
    bench.run(5000)
    assert not bench.sent


@pytest.mark.parametrize(
    ("own_ms", "delays", "timeouts"),
    [
        (400, {2: Delay(400), 3: Delay(400)}, (2400, 4800)),
        (2000, {2: Delay(2000), 3: Delay(2000)}, (9600, 19200)),
        (2000, {2: Delay(100), 3: Delay()}, (600, 1200)),
        (2000, {2: Delay(), 3: Delay()}, SHORT),
        (400, {2: Delay()}, (2400, 4800)),
        (400, {}, SHORT),
    ],
    ids=["all", "slowest", "fastest majority", "only itself", "one is down", "cut off"],
)
def test_the_slowest_member_of_the_fastest_majority_decides(own_ms, delays, timeouts):
    bench = Bench(delays)
    bench.sync(own_ms)
    bench.run(4000)
    assert bench.timeouts == timeouts


def test_a_slow_leader_among_fast_followers_never_grows_its_timeouts():
    bench = Bench({2: Delay(2000), 3: Delay(0, 20)})
    bench.meter.on_message(LatencyProbe(2, 1, 1, 0, 0, 2000, 0), 0)
    bench.run(5000)
    assert bench.sent
    assert not bench.events


def test_long_round_trips_are_found_without_a_leader():
    bench = Bench({2: Delay(0, 400), 3: Delay(0, 400)}, has_leader=False)
    bench.run(2000)
    assert (bench.timeouts, bench.meter.cause) == ((1200, 2400), Delay(0, 400))


def test_answers_that_a_partition_held_back_are_no_long_round_trip():
    bench = Bench({}, has_leader=False)
    bench.run(5000)
    for question in bench.sent[:-4]:
        bench.meter.on_message(LatencyProbe(question.dst, 1, 1, 0, question.asked_ms, 0, 0), 5000)
    assert not bench.events


def test_a_node_does_not_blame_its_peers_for_its_own_syncs():
    bench = Bench({2: Delay(0, 20), 3: Delay(0, 20)})
    for _ in range(5):
        bench.sync(500)
        bench.run(10)
    assert not bench.events


@pytest.mark.parametrize("delay", [Delay(2000), Delay(0, 400)])
def test_timeouts_shrink_within_30_s_and_the_questions_end(delay):
    bench = Bench({2: delay, 3: delay}, has_leader=False)
    bench.sync(delay.sync_ms)
    bench.run(3000)
    bench.solo.append(2, term=1)
    bench.delays = {2: Delay(), 3: Delay()}
    bench.run(28_000)
    assert (bench.timeouts, bench.events) == (SHORT, ["timeouts.adapted", "timeouts.restored"])
    bench.sent.clear()
    bench.run(1000)
    assert not bench.sent


@pytest.mark.parametrize(("delay", "entries"), [(Delay(400), 5), (Delay(0, 400), 0)])
def test_an_idle_leader_writes_to_learn_whether_the_disks_are_still_slow(delay, entries):
    bench = Bench({2: delay, 3: delay}, has_leader=False)
    bench.run(2000)
    bench.solo.become_leader()
    bench.run(12_000)
    assert bench.solo.raft.last_id.index == 1 + entries


def stall(bench, elapsed_ms, *, then_fast_ms):
    """Member 3 is down, so this node's disk decides."""
    bench.sync(elapsed_ms)
    for _ in range(then_fast_ms // 100):
        bench.run(100)
        bench.sync(1)


@pytest.mark.parametrize("slow_syncs", [1, 20])
def test_timeouts_shrink_as_soon_as_the_disk_is_fast_again(slow_syncs):
    bench = Bench({2: Delay()})
    for _ in range(slow_syncs):
        stall(bench, 2500, then_fast_ms=100)
    bench.run(600)
    assert bench.timeouts == (9600, 19200)
    stall(bench, 2500, then_fast_ms=3600)
    assert bench.timeouts == SHORT


@pytest.mark.parametrize("gap_ms", [500, 5000, 18_000])
def test_a_disk_that_stalls_again_and_again_stays_slow_in_between(gap_ms):
    bench = Bench({2: Delay()})
    stall(bench, 1000, then_fast_ms=gap_ms)
    for _ in range(4):
        stall(bench, 1000, then_fast_ms=gap_ms)
        assert bench.timeouts == (4800, 9600)
    bench.run(24_000)
    assert bench.timeouts == SHORT


def test_short_stalls_do_not_make_a_long_one_count():
    bench = Bench({2: Delay()})
    stall(bench, 100, then_fast_ms=1000)
    stall(bench, 2500, then_fast_ms=3600)
    assert bench.timeouts == (600, 1200)


def test_an_idle_leader_soon_learns_that_a_stall_has_ended():
    bench = Bench({2: Delay()}, has_leader=False)
    bench.solo.become_leader()
    bench.sync(2500)
    for _ in range(60):
        last_index = bench.solo.raft.last_id.index
        bench.run(100)
        if bench.solo.raft.last_id.index > last_index:
            bench.sync(1)
    assert bench.events == ["timeouts.adapted", "timeouts.restored"]


def test_without_pre_votes_a_node_only_answers():
    bench = Bench({}, settings=Settings(pre_vote=False), has_leader=False)
    bench.sync(400)
    bench.meter.on_message(LatencyProbe(2, 1, 1, 7, 0, 400, 0), 400)
    bench.run(2000)
    assert ([message.echo_ms for message in bench.sent], bench.events) == ([7], [])


def test_patience_is_bounded_and_leaves_long_settings_alone():
    assert grown_timeout_for(Delay(60_000), 150) == 9600
    assert grown_timeout_for(Delay(400), 1500) == 0
    assert grown_timeout_for(Delay(60_000), 6000) == 0
