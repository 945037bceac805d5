"""Tables and charts for docs/PERFORMANCE.md, and the table of aims that the command prints.

Only the lines between `<!-- compare NAME -->` and `<!-- end -->` of the page are generated.
"""

from __future__ import annotations

import math
import re
import textwrap
from collections.abc import Iterator, Mapping, Sequence
from statistics import median
from typing import NamedTuple

from tests.bench.compare.contenders import Sample
from tests.bench.compare.parts import CONTROL, LARGE_WRITES, PAGE_PARTS, Result
from zraft.bench.plot import Chart, figure, svg

NOISE = 0.1  # smaller differences are not significant
FAILOVER_AIMS_MS = {50: 40, 95: 150}  # by percentile
STARTUP_AIM = 2.0
BATCHED = "PySyncObj, 1 ms batches"
GATEWAY_CPU_AIM = 1.2  # times that of the nodes
GATEWAY_IDLE_AIM_MB = 50
AXES = {"nodes": "nodes", "sizes": "bytes per value", "keys": "keys"}
"""The parts that have a chart, and the label of its x axis."""


class Aim(NamedTuple):
    """A target ratio of two contenders at one load: a minimum for rates, a maximum for costs."""

    text: str
    part: str
    load: str
    theirs: str
    bound: float | None  # None: it is only reported
    ours: str = "zraft"
    is_cost: bool = False


AIMS = (
    Aim("the commit before", "before", "writes × 1", "before", 1.2),
    Aim("etcd", "peers", "writes × 1", "etcd", 1),
    Aim("etcd", "peers", "reads × 1", "etcd", 1.15),
    Aim("etcd", "peers", "writes × 64", "etcd", 2),
    Aim("etcd", "peers", "writes × 1000", "etcd", 2.4),
    Aim("etcd", "peers", "reads × 128", "etcd", 3),
    Aim("etcd", "peers", LARGE_WRITES, "etcd", 1.1),
    Aim("etcd, with snapshots", "long", "writes × 1000", "etcd", None),
    Aim("etcd, through the gateway", "gateway", "writes × 64", "etcd", None),
    *(
        Aim(BATCHED, "peers", f"writes × {count}", BATCHED, bound)
        for count, bound in ((1, 1.3), (64, 1.1), (1000, 1.5))
    ),
    *(
        Aim("plain, in a session", "sessions", f"writes × {count}", "plain", 0.8, "in a session")
        for count in (1, 64, 1000)
    ),
    Aim("ipc, over tcp", "tcp", "writes × 64", "ipc", None, "tcp"),
    Aim("the bare loop", "peers", "writes × 64", "bare loop", 0.5),
    Aim("the bare loop", "peers", "writes × 1000", "bare loop", 0.4),
    Aim("3 nodes, with 5", "nodes", "writes × 64", "3", 0.55, "5"),
    Aim("a new cluster, with 10⁶ keys", "keys", "writes × 64", "1,000", 0.9, "1,000,000"),
    Aim("a new cluster, with 10⁶ keys", "keys", "writes × 1000", "1,000", 0.9, "1,000,000"),
    *(
        Aim("the last release", "cost", f"writes × {count}", "release", 1.1, is_cost=True)
        for count in (1, 64, 1000)
    ),
)


def aim_row(aim: Aim, results: Mapping[str, Result]) -> list[str]:
    """Return the row of an aim. The figure is the median of the ratios of the rounds."""
    field = "nodes_us" if aim.is_cost else "per_s"
    row = [f"{aim.load}, {'CPU of the nodes' if aim.is_cost else 'rate'}", aim.text]
    row.append("" if aim.bound is None else f"{'≤' if aim.is_cost else '≥'} {aim.bound:g}×")
    samples = results.get(aim.part, Result()).samples.get(aim.load, {})
    if (theirs := samples.get(aim.theirs)) is None:
        return [*row, "", "not measured"]
    ratios = _ratios(samples[aim.ours], theirs, field)
    control = _ratios(samples[CONTROL], theirs, field) if CONTROL in samples else [1]
    ratio = median(ratios)
    measured = f"**{ratio:.2f}×** ({min(ratios):.2f}–{max(ratios):.2f})"
    if CONTROL in samples:
        measured += f"; control {min(control):.2f}–{max(control):.2f}"
    differs = abs(ratio - 1) >= NOISE and not min(control) <= ratio <= max(control)
    if aim.bound is None:
        verdict = "reported"
    elif aim.is_cost:
        verdict = _verdict(ratio <= aim.bound)
    else:  # a gain within the control's range does not count
        verdict = _verdict(ratio >= aim.bound and (differs or aim.bound <= 1))
    return [*row, measured, verdict if differs else f"{verdict}; no difference"]


def _ratios(ours: Sequence[Sample], theirs: Sequence[Sample], field: str) -> list[float]:
    return [getattr(a, field) / getattr(b, field) for a, b in zip(ours, theirs, strict=True)]


def _median(samples: Sequence[Sample], field: str) -> float:
    return float(median(getattr(one, field) for one in samples))


def _verdict(is_met: bool) -> str:
    return "met" if is_met else "**open**"


def _time_aims(results: Mapping[str, Result]) -> Iterator[list[str]]:
    for load, times_ms in results.get("failover", Result()).times_ms.items():
        for percent, aim_ms in FAILOVER_AIMS_MS.items():
            ms = sorted(times_ms)[math.ceil(len(times_ms) * percent / 100) - 1]
            text = f"failover, {load}, p{percent} of {len(times_ms)}"
            yield [text, "", f"≤ {aim_ms} ms", f"**{ms:.0f} ms**", _verdict(ms <= aim_ms)]
    if "startup" in results:
        ours_ms, theirs_ms = map(median, results["startup"].times_ms.values())
        ratio = ours_ms / theirs_ms
        row = ["`zraft kv get`, CPU", "`import zmq, typer`", f"≤ {STARTUP_AIM:g}×"]
        yield [*row, f"**{ratio:.2f}×**", _verdict(ratio <= STARTUP_AIM)]


def _gateway_aims(result: Result) -> Iterator[list[str]]:
    if not result.samples:
        return
    ratios = [one.gateway_us / one.nodes_us for one in result.samples["writes × 64"]["zraft"]]
    ratio, idle_mb = median(ratios), max(result.idle_mb)
    row = ["writes × 64, CPU of the gateway", "the nodes", f"≤ {GATEWAY_CPU_AIM:g}×"]
    measured = f"**{ratio:.2f}×** ({min(ratios):.2f}–{max(ratios):.2f})"
    yield [*row, measured, _verdict(ratio <= GATEWAY_CPU_AIM)]
    row = ["memory of an idle gateway", "", f"≤ {GATEWAY_IDLE_AIM_MB} MB"]
    yield [*row, f"**{idle_mb:.0f} MB**", _verdict(idle_mb <= GATEWAY_IDLE_AIM_MB)]


def aims(results: Mapping[str, Result]) -> str:
    """Return the table of all aims."""
    rows = [*(aim_row(aim, results) for aim in AIMS), *_time_aims(results)]
    rows += _gateway_aims(results.get("gateway", Result()))
    return _table(["measure", "against", "aim", "measured (range of rounds)", "verdict"], rows)


def section(part: str, result: Result) -> str:
    """Return the medians of one part, and how they were measured."""
    if result.times_ms:
        columns = ["", "runs", "least, ms", "median, ms", "most, ms"]
        rows = [
            [name, *map(figure, (len(times), min(times), median(times), max(times)))]
            for name, times in result.times_ms.items()
        ]
    else:
        columns = ["load", AXES.get(part, "contender"), "per second", "p50, ms", "p99, ms"]
        columns += ["CPU of nodes, µs", "of generator, µs"]
        fields = [field for field in Sample.__struct_fields__ if field != "gateway_us"]
        if part == "gateway":
            columns.append("of gateways, µs")
            fields.append("gateway_us")
        rows = [
            [load, name, *(figure(_median(found, field)) for field in fields)]
            for load, contenders in result.samples.items()
            for name, found in contenders.items()
        ]
    idle = [f"An idle gateway takes {max(result.idle_mb):.0f} MB."] if result.idle_mb else []
    notes = textwrap.fill(" ".join(idle + result.notes), 120, break_on_hyphens=False)
    return f"{_table(columns, rows)}\n\n{notes}"


def picture(part: str, result: Result) -> str:
    """Return how rate and cost change along the axis of a part, as SVG."""
    ticks = [*next(iter(result.samples.values()))]
    charts = []
    for title, field in ("writes per second", "per_s"), ("CPU of all nodes, µs", "nodes_us"):
        lines = {
            load: [_median(found, field) for found in contenders.values()]
            for load, contenders in result.samples.items()
        }
        charts.append(Chart(title, AXES[part], ticks, lines))
    return svg(charts)


def filled(page: str, results: Mapping[str, Result]) -> str:
    """Return the page with new tables. A table without markers in the page is appended."""
    for name in filter(results.__contains__, PAGE_PARTS):
        block = section(name, results[name])
        start, end = f"<!-- compare {name} -->\n", "<!-- end -->\n"
        old, new = re.search(f"{start}.*?{end}", page, re.DOTALL), f"{start}{block}\n\n{end}"
        page = page.replace(old[0], new) if old else f"{page}\n## {name}\n\n{new}"
    return page


def _table(columns: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    return "\n".join(f"| {' | '.join(row)} |" for row in (columns, ["---"] * len(columns), *rows))
