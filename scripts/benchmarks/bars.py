"""`scripts/bench bars`: parts of `scripts/compare`, checked against fixed thresholds, the *bars*.

Times depend on the machine's other load. A bar is *not judged*, which is neither a pass nor a
failure, if an idle loop woke up more than 20 ms late meanwhile. A write that failed is a miss on
any machine.
"""

import argparse
from collections.abc import Callable, Mapping
from statistics import median
from typing import Literal, NamedTuple

import msgspec

from scripts.benchmarks import snapshots
from scripts.benchmarks.command import EXIT_CHECK_FAILED, write
from scripts.benchmarks.compare import command as compare
from scripts.benchmarks.compare import page
from scripts.benchmarks.compare.rounds import Result
from scripts.benchmarks.machine import describe_run
from scripts.benchmarks.wakeups import watch_wakeups
from zraft.testing.bench.plot import figure

MAX_DELAY_MS = 20
STEADY = 0.8  # slowest / fastest plain loop, on a core without other load
MAX_LONG_TURNS = 0.001
LOAD = "writes × 64"


class Threshold(NamedTuple):
    """What the result of a part has to meet. `title` names the timed sections that count."""

    part: str
    title: str
    rounds: int
    promise: str
    holds: Callable[[list[float], Result], bool]
    unit: str = "ms"


def _is_brief(times_ms: list[float], _: Result) -> bool:
    return median(times_ms) <= 100 and max(times_ms) <= 1000


def _has_no_stalls(slices_ms: list[float], result: Result) -> bool:
    counts = result.counts
    return (
        max(slices_ms) <= snapshots.MAX_SLICE_MS
        and counts["long_turns"] <= MAX_LONG_TURNS * counts["turns"]
        and counts["longer_turns"] == counts["long_silences"] == 0
    )


BARS = {
    1: Threshold(
        "up",
        "cluster up",
        5,
        "`cluster up` of five stopped nodes: each < 3 s",
        lambda times_ms, _: max(times_ms) < 3000,
    ),
    3: Threshold(
        "failover",
        "idle",
        1,
        "the leader is killed: median < 150 ms, none > 1 s",
        lambda times_ms, _: median(times_ms) < 150 and max(times_ms) <= 1000,
    ),
    4: Threshold(
        "handover",
        "the leader stops",
        20,
        "the leader stops under load: median ≤ 100 ms, none > 1 s, 0 failed",
        _is_brief,
    ),
    5: Threshold(
        "rolling",
        "a rolling restart",
        10,
        "a rolling restart under load, in a session: median ≤ 100 ms, none > 1 s, 0 failed",
        _is_brief,
    ),
    9: Threshold(
        "bare",
        LOAD,
        5,
        "≥ 0.25 of the bare loop, three nodes, 64 outstanding",
        lambda ratios, _: median(ratios) >= 0.25,
        "of the bare loop",
    ),
    10: Threshold(
        "simulator",
        "simulated events",
        5,
        "≥ 15,000 simulated events a second of one core",
        lambda rates, _: median(rates) >= 15_000,
        "events/s",
    ),
    11: Threshold(
        "snapshot",
        "a node's longest slice",
        1,
        "snapshots under 1,000 writes/s: slices ≤ 10 ms, 99.9 % of turns ≤ 20 ms and none > 75 ms,"
        " no silence of the leader > 125 ms",
        _has_no_stalls,
    ),
}
NUMBERS = {threshold.part: number for number, threshold in BARS.items()}


class Bar(msgspec.Struct, frozen=True, kw_only=True):
    """One threshold and its measurement."""

    number: int
    promise: str
    unit: str
    rounds: list[float]
    median: float
    worst: float
    verdict: Literal["held", "missed", "not judged"]
    wakeup_delay_ms: float
    unjudged: str  # why it is not judged
    facts: str

    def line(self) -> str:
        """Format the verdict."""
        found = f"median {figure(self.median)}, worst {figure(self.worst)} {self.unit}"
        verdict = f"{self.verdict} ({self.unjudged})" if self.unjudged else self.verdict
        return f"bar {self.number} {verdict}: {self.promise}; {found}"


def judge(number: int, result: Result, delays_ms: Mapping[str, list[float]]) -> Bar:
    """Return the verdict on a part's result, given the idle loop's delays."""
    threshold = BARS[number]
    rounds, delay_ms = _rounds(threshold.title, result), max(delays_ms[threshold.title])
    is_held = threshold.holds(rounds, result) and not result.failures
    unjudged = "" if result.failures else _disturbance(threshold.part, result, delay_ms, is_held)
    return Bar(
        number=number,
        promise=threshold.promise,
        unit=threshold.unit,
        rounds=rounds,
        median=median(rounds),
        worst=max(rounds) if threshold.unit == "ms" else min(rounds),
        verdict="not judged" if unjudged else "held" if is_held else "missed",
        wakeup_delay_ms=delay_ms,
        unjudged=unjudged,
        facts=" ".join(result.notes),
    )


def _rounds(title: str, result: Result) -> list[float]:
    if result.samples:
        pairs = zip(result.samples[title]["zraft"], result.samples[title]["bare loop"], strict=True)
        return [ours.per_s / bare.per_s for ours, bare in pairs]
    if result.figures:
        (rates,) = result.figures[title].values()
        return rates
    return result.times_ms[title]


def _disturbance(part: str, result: Result, delay_ms: float, is_held: bool) -> str:
    """Return why the machine allows no verdict; empty if it does."""
    limit_ms = snapshots.MAX_SLICE_MS if part == "snapshot" and not is_held else MAX_DELAY_MS
    if delay_ms > limit_ms:
        return f"an idle loop woke up {delay_ms:.0f} ms late meanwhile; the limit is {limit_ms}"
    if part == "simulator" and not is_held:
        plain = _rounds("additions of a plain loop", result)
        if min(plain) < STEADY * max(plain):
            return "the core ran at different speeds: others use it as well"
    return ""


def _parts(text: str) -> list[str]:
    """Return the parts in `1,3`. Any part may also be given by its name."""
    words = [word.strip() for word in text.split(",")]
    for word in filter(str.isdecimal, words):
        if int(word) not in BARS:
            raise argparse.ArgumentTypeError(f"there is no bar {word}; there are {[*BARS]}")
    return [BARS[int(one)].part if one.isdecimal() else compare.part_name(one) for one in words]


def parser(arguments: argparse.ArgumentParser) -> None:
    """Add the arguments of `bars`."""
    known = ", ".join(f"{number} ({part})" for part, number in NUMBERS.items())
    arguments.add_argument("--only", type=_parts, default=[*NUMBERS], help=f"some of {known}")
    compare.add_flags(arguments, rounds="(1 to 20, depending on the bar)")


def main(options: argparse.Namespace) -> int:
    """Measure and print; return 8 if a bar was missed."""
    results, bars = {}, []
    with watch_wakeups() as wakeups:
        for name in options.only:
            part, number = compare.PARTS[name], NUMBERS.get(name)
            part = part._replace(rounds=BARS[number].rounds) if number else part
            before = {title: len(delays) for title, delays in wakeups.delays_ms.items()}
            results[name] = compare.measure(name, part, options, wakeups.timed)
            if number:  # parts share titles, such as that of a load
                own = {key: one[before.get(key, 0) :] for key, one in wakeups.delays_ms.items()}
                bars.append(judge(number, results[name], own))
            if not options.json:
                write(page.section(name, results[name]) + "\n")
    is_ok = all(bar.verdict != "missed" for bar in bars)
    if options.json:
        run = describe_run(options.dir, wakeups.largest_ms())
        document = {"schema": "zraft.bars/1", "ok": is_ok, **run, "bars": bars, **results}
        write(msgspec.json.encode(document).decode())
    else:
        write("\n".join(bar.line() for bar in bars))
    return 0 if is_ok else EXIT_CHECK_FAILED
