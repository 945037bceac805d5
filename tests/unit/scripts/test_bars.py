"""The exit codes, flags and JSON keys of `scripts/bench bars` and `scripts/bench put`."""

import argparse
import json
from collections import defaultdict
from contextlib import contextmanager, nullcontext

import pytest

from scripts.benchmarks import bars, put
from scripts.benchmarks.compare import command as compare
from scripts.benchmarks.compare import rates
from scripts.benchmarks.compare.contenders import Sample
from scripts.benchmarks.compare.rounds import Result
from scripts.benchmarks.wakeups import Wakeups

CALM = {"turns": 1000, "long_turns": 1, "longer_turns": 0, "long_silences": 0}
RATES = {"writes_per_s", "p50_ms", "p99_ms", "max_ms"}


def result_of(number, values, plain=(10, 10), **more):
    title = bars.BARS[number].title
    if number == 9:
        ours, bare = [Sample(one, 0, 0, 0, 0) for one in values], Sample(1, 0, 0, 0, 0)
        return Result(samples={title: {"zraft": ours, "bare loop": [bare] * len(ours)}})
    if number == 10:
        return Result(figures={title: {"": values}, "additions of a plain loop": {"": [*plain]}})
    return Result(times_ms={title: values}, **{"counts": CALM, **more})


def verdict(number, values, delay_ms=1, **more):
    delays_ms = defaultdict(lambda: [0, delay_ms])
    return bars.judge(number, result_of(number, values, **more), delays_ms).verdict


@pytest.mark.parametrize(
    ("number", "held", "missed"),
    [
        (1, [1, 1, 2999], [1, 1, 3000]),
        (3, [149, 149, 1000], [1, 150, 150]),
        (3, [1, 1, 1000], [1, 1, 1001]),
        (4, [100, 100, 1000], [1, 101, 101]),
        (5, [1, 1, 1000], [1, 1, 1001]),
        (9, [0.1, 0.25, 0.25], [0.24, 0.24, 1]),
        (10, [1, 15_000, 15_000], [14_999, 14_999, 10**6]),
        (11, [1, 1, 10], [1, 1, 10.1]),
    ],
)
def test_each_bar_has_its_threshold_and_none_is_judged_on_a_busy_machine(number, held, missed):
    assert [verdict(number, held), verdict(number, missed)] == ["held", "missed"]
    assert verdict(number, held, 21) == verdict(number, missed, 21) == "not judged"


def test_a_failed_write_is_a_miss_on_any_machine():
    assert verdict(4, [1], 500, failures=["it failed"]) == "missed"


@pytest.mark.parametrize("count", ["long_turns", "longer_turns", "long_silences"])
def test_a_stall_during_a_snapshot_is_a_miss(count):
    assert verdict(11, [1], counts=CALM | {count: CALM[count] + 1}) == "missed"


def test_a_miss_that_the_machine_explains_is_not_judged():
    assert [verdict(11, [11], 15), verdict(11, [9], 15)] == ["not judged", "held"]
    assert verdict(10, [1], plain=(7, 10)) == "not judged"


class IdleLoop:
    def ask(self, _line):
        return "2.5"


@pytest.fixture
def run(monkeypatch, tmp_path, capsys):
    """Return a function that gives a command's exit code and JSON. It starts no process."""
    monkeypatch.setattr("scripts.benchmarks.place.MEMORY", ())
    monkeypatch.setattr(compare, "_describe", lambda _place: "")
    for name in ("round_trips_ms", "syncs_ms"):
        monkeypatch.setattr(f"scripts.benchmarks.machine.{name}", lambda _path: [1.0])

    def ran(verb, line):
        monkeypatch.setattr(verb, "watch_wakeups", lambda: nullcontext(Wakeups(IdleLoop())))
        verb.parser(parser := argparse.ArgumentParser())
        code = verb.main(parser.parse_args([*line.split(), "--json", "--dir", str(tmp_path)]))
        return code, json.loads(capsys.readouterr().out)

    return ran


@pytest.mark.parametrize(("time_ms", "code"), [(500, 0), (5000, 8)])
@pytest.mark.parametrize("only", ["1", "up"])
def test_a_miss_exits_with_8(run, monkeypatch, only, time_ms, code):
    def up(plan):
        with plan.timed("cluster up"):
            return result_of(1, [time_ms] * plan.rounds)

    monkeypatch.setitem(compare.PARTS, "up", compare.Part(up))
    ended, document = run(bars, f"--only {only}")
    assert (ended, document["ok"], document["schema"]) == (code, not code, "zraft.bars/1")
    assert {*document} == {"schema", "ok", "host", "machine", "bars", "up"}
    assert " ".join(document["bars"][0]) == (
        "number promise unit rounds median worst verdict wakeup_delay_ms unjudged facts"
    )
    assert " ".join(document["machine"]) == (
        "round_trip_ms round_trip_p99_ms fdatasync_ms fdatasync_p99_ms wakeup_delay_ms"
    )


def test_an_unknown_bar_is_refused(run):
    with pytest.raises(SystemExit, match="2"):
        run(bars, "--only 2")


@pytest.fixture
def loads(monkeypatch):
    """Give the loads that each contender gets. zraft has half the rate of the bare loop."""
    given = defaultdict(list)

    def contender(name, per_s):
        @contextmanager
        def started(_place, *, nodes, **_):
            def measure(load):
                shape = load.outstanding, load.size_bytes, load.count, load.duration_ms
                given[name].append((nodes, *shape))
                return Sample(per_s, 1, 2, 0, 0, max_ms=3)

            yield measure

        monkeypatch.setattr(rates, name, started)

    contender("bare_loop", 200)
    contender("zraft", 100)
    return given


def test_put_obeys_its_flags(run, loads):
    _, document = run(put, "--nodes 1,7 --outstanding 2,9 --size 10 --count 5000 --rounds 1")
    each = [(2, 10, 1000, None), (9, 10, 5000, None)]
    assert loads["zraft"] == loads["bare_loop"] == [(n, *load) for n in (1, 7) for load in each]
    assert " ".join(document) == "schema size_bytes count host machine cells bare"
    cell = document["cells"][-1]
    assert (cell["nodes"], cell["outstanding"], cell["ratio"]) == (7, 9, 0.5)
    assert {*cell["bare"]} == {*cell["pairs"][0]["zraft"]} == RATES
    assert {*cell["pairs"][0]} == {"bare", "zraft", "ratio", "wakeup_delay_ms", "idle_cores"}


def test_put_also_takes_a_duration(run, loads):
    _, document = run(put, "--nodes 3 --outstanding 64 --seconds 2 --rounds 2")
    assert loads["zraft"] == [(3, 64, 128, None, 2000)] * 2
    assert len(document["bare"]["samples"]["writes × 64"]["zraft"]) == 2
