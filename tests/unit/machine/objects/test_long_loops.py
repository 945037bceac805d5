"""What a tick does in a method of a class. The methods here call for the ticks themselves."""

import sys
from contextlib import suppress
from types import SimpleNamespace

import pytest

import zraft
from tests.support.objects import Hosted
from zraft.machine.apply import LONG_QUERY
from zraft.machine.base import CommandError
from zraft.machine.inner_iterations import inner_iterations
from zraft.machine.limits import QueryTimer
from zraft.machine.objects.long_loops import OVERRUN_TICKS, TRIAL_TICKS, long_loops

steps = []


def tick():
    long_loops.on_tick(sys._getframe(1))


class Counts(zraft.Replicated):
    counts: dict[int, int] = dict.fromkeys(range(10), 1)

    @zraft.command
    def double(self) -> None:
        for key in self.counts:
            tick()
            self.counts[key] *= 2

    @zraft.query
    def total(self, ticks: int) -> int:
        total = 0
        for key, count in self.counts.items():
            steps.append(key)
            if key < ticks:
                tick()
            total += count
        return total

    @zraft.query
    def total_or_nothing(self) -> int:
        with suppress(BaseException):
            return self.total(10)
        return 0

    @zraft.query
    def without_fields(self) -> int:
        for number in range(10):
            steps.append(number)
            tick()
        return 1


@pytest.fixture
def counts(monkeypatch):
    monkeypatch.setattr(long_loops, "_long", set())
    steps.clear()
    yield Hosted(Counts)
    assert sys.getprofile() is None


def take_turns(monkeypatch):
    turns = []
    host = SimpleNamespace(
        clock_ns=lambda: 0, due_ns=0, failure=None, offer_iteration=lambda: turns.append(tick())
    )
    monkeypatch.setattr(inner_iterations, "host", host)
    return turns


def test_each_tick_of_a_command_offers_a_turn_and_changes_nothing(counts, monkeypatch):
    other = Hosted(Counts)
    other.proxy.double()
    turns = take_turns(monkeypatch)
    counts.proxy.double()
    tick()  # between two commands, the replica is not ready for a turn
    assert (len(turns), counts.state()) == (10, other.state())


def test_no_turn_runs_during_an_import(counts, monkeypatch, tmp_path):
    (tmp_path / "ticking.py").write_text(f"from {__name__} import tick\ntick()")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(long_loops, "is_in_method", True)
    turns = take_turns(monkeypatch)
    __import__("ticking")
    del sys.modules["ticking"]
    assert turns == []


def test_a_tick_needs_only_one_frame_of_a_commands_stack(monkeypatch):
    monkeypatch.setattr(long_loops, "is_in_method", True)
    take_turns(monkeypatch)
    timer = QueryTimer()
    timer.on_tick = long_loops.on_tick

    def deepest(handler, depth=0):
        try:
            handler(0, None)
            return deepest(handler, depth + 1)
        except RecursionError:
            return depth

    assert deepest(timer._interrupt) == deepest(lambda _number, _frame: None)


def test_a_long_query_gets_no_second_trial_until_it_was_short(counts, monkeypatch):
    assert counts.proxy.total(TRIAL_TICKS - 1) == 10
    steps.clear()
    for _ in range(2):
        with pytest.raises(CommandError, match=LONG_QUERY):
            counts.proxy.total(10)
        assert len(steps) == TRIAL_TICKS
    with monkeypatch.context() as patch:
        turns = take_turns(patch)
        assert (counts.proxy.total(10), len(turns)) == (10, 10)
        assert counts.proxy.total(0) == 10
    assert counts.proxy.total(0) == 10


def test_a_query_cannot_make_a_result_of_its_interruption(counts):
    with pytest.raises(CommandError, match=LONG_QUERY):
        counts.proxy.total_or_nothing()


def test_a_query_is_not_interrupted_in_its_own_code(counts, monkeypatch):
    monkeypatch.setattr(long_loops, "on_overrun", lambda: steps.append("overrun"))
    assert counts.proxy.without_fields() == 1
    assert (len(steps), steps.index("overrun")) == (11, OVERRUN_TICKS)
    with pytest.raises(CommandError, match=LONG_QUERY):
        counts.proxy.without_fields()
