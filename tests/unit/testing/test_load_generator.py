"""The load generator against a cluster that does what the test says, in time that the test owns."""

import random
import xml.etree.ElementTree as ET
from typing import Any, cast

import pytest

from zraft import Client, OutcomeUnknown, Unavailable, ZraftError
from zraft.client.engine.pending import FinishedRequest
from zraft.protocol.client import Code, Consistency, Reply
from zraft.testing.bench import generator
from zraft.testing.bench.generator import Histogram, Load, Tally, generate, total
from zraft.testing.bench.plot import BOTTOM, TOP, Chart, svg

MS = 1_000_000
OK = Reply(1, Code.OK, 1, 1, 1, 1, b"")


class World:
    """A clock, and a client whose requests take a millisecond, or until a stall is over."""

    def __init__(self) -> None:
        self.now_ns = 0
        self.stall = range(0)
        self.errors: list[ZraftError] = []
        self.sent: list[Consistency] = []
        self.sessions = set()
        self._ends_ns: dict[int, int] = {}

    def monotonic_ns(self) -> int:
        return self.now_ns

    def pause(self, ms: float) -> None:
        self.now_ns += round(ms * MS)

    def submit(self, _body, consistency, *, timeout, session=None):
        self.sessions.add(session)
        self.sent.append(consistency)
        stalls = self.now_ns in self.stall
        self._ends_ns[len(self.sent)] = self.stall.stop if stalls else self.now_ns + MS
        return len(self.sent)

    def wait(self, *, timeout: float) -> list[FinishedRequest]:
        if self._ends_ns:
            self.now_ns = min(self.now_ns + round(timeout * 1000) * MS, *self._ends_ns.values())
        ended = [number for number, end_ns in self._ends_ns.items() if end_ns <= self.now_ns]
        for number in ended:
            del self._ends_ns[number]
        return [
            FinishedRequest(one, self.errors.pop(0) if self.errors else OK, "n1") for one in ended
        ]

    def run(self, **load: Any) -> list[Tally]:
        return [*generate(cast("Client", self), Load(**load))]


@pytest.fixture
def world(monkeypatch: pytest.MonkeyPatch) -> World:
    """A world without faults."""
    found = World()
    monkeypatch.setattr(generator, "clock", found)
    return found


def test_a_closed_loop_keeps_its_requests_outstanding(world: World) -> None:
    """Eight at a time and a millisecond each make 8,000 a second, of the kinds asked for."""
    tally = total(world.run(duration_ms=1000, outstanding=8, read_share=0.25, consistency="stale"))
    assert (len(tally.latencies), tally.until_s) == (8000, 1)
    assert len(tally.reads) == world.sent.count(Consistency.STALE) == pytest.approx(2000, rel=0.1)


def test_an_open_loop_charges_a_stall_to_every_request_that_was_due(world: World) -> None:
    """Only one request is in flight during the stall, but a fifth of all suffer from it."""
    world.stall = range(1000 * MS, 3000 * MS)
    tallies = world.run(duration_ms=10_000, rate=100, outstanding=1, interval_ms=1000)
    assert [len(tally.writes) for tally in tallies][:3] == [100, 0, 1]
    writes = total(tallies).writes
    assert len(writes) == 1000
    assert writes.percentile_ms(50) == pytest.approx(1, rel=0.01)
    assert writes.percentile_ms(90) == pytest.approx(1100, rel=0.02)


def test_an_open_loop_that_cannot_catch_up_says_what_it_left_out(world: World) -> None:
    """It sends for one more timeout after its end, and no longer."""
    tally = total(world.run(duration_ms=100, rate=10_000, outstanding=1, timeout_ms=100))
    assert (len(tally.writes), tally.unsent) == (200, 800)


def test_errors_are_counted_and_have_no_latency(world: World) -> None:
    """Quick refusals must not look like a fast cluster."""
    world.errors = [Unavailable("no leader"), OutcomeUnknown("no answer", request_id="1")]
    tally = total(world.run(count=5))
    assert (len(tally.writes), tally.failed, tally.unknown, tally.error) == (3, 1, 1, "no leader")


def test_percentiles_are_within_one_percent() -> None:
    """From microseconds to minutes."""
    draws, histogram = random.Random(1), Histogram()
    values_ns = sorted(int(10 ** draws.uniform(3, 11)) for _ in range(1000))
    for value_ns in values_ns:
        histogram.add(value_ns)
    for percent in (1, 50, 99, 100):
        exact_ms = values_ns[10 * percent - 1] / MS
        assert histogram.percentile_ms(percent) == pytest.approx(exact_ms, rel=0.01)


def test_as_many_requests_as_keys_visit_each_key() -> None:
    """So one pass fills a store."""
    assert len({*map(Load(keys=1000).key, range(1000))}) == 1000


def test_a_chart_is_drawn_from_zero() -> None:
    """Whatever its texts are."""
    picture = ET.fromstring(svg([Chart("<&>", "x", ["a", "b"], {"line": [0, 500]})]))
    assert [int(dot.attrib["cy"]) for dot in picture.iterfind(".//{*}circle")] == [BOTTOM, TOP]


def test_writes_in_a_session_share_one(world):
    world.run(count=5, in_session=True)
    assert len(world.sessions) == 1
    assert None not in world.sessions
