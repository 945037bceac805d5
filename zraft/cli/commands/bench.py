"""`zraft bench`: measure the throughput, latency and failover time of a cluster."""

import math
import secrets
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated, cast

import msgspec

from zraft.advice import suggest
from zraft.cli.confirm import confirm
from zraft.cli.durations import format_ms, parse_duration_ms
from zraft.cli.errors import EXIT_CHECK_FAILED, EXIT_OK, usage_error
from zraft.cli.options import CommandContext, GroupWithDefault, command, noun
from zraft.cli.output import document_of, plural, printable
from zraft.cli.parameters import option, switch
from zraft.cli.shared.connect import DEFAULT_TIMEOUT_MS, check_runs, connected
from zraft.errors import ControlError, NotRunning, OutcomeUnknown, Unavailable
from zraft.system.interrupts import exit_on_signals
from zraft.testing.bench.plot import Chart, bars, figure, svg
from zraft.transport.deadlines import IdleTimeout
lazy from zraft.client.values.arguments import ReadConsistency
lazy from zraft.cluster.connect.supervisors.record import recorded_config
lazy from zraft.cluster.control import Cluster
lazy from zraft.config import BUILT_IN_MACHINE
lazy from zraft.testing.bench.failover import time_failover
lazy from zraft.testing.bench.generator import Histogram, Load, Tally, generate, succeeded, total
lazy from zraft.testing.bench.generators import start_generators

CONSISTENCIES = ("linearizable", "lease", "stale")
PERCENTILES = {"p50": 50, "p90": 90, "p95": 95, "p99": 99, "p99.9": 99.9, "max": 100}
ROWS = 10  # of the plot in the terminal
ROUND_TIMEOUT_MS = IdleTimeout(30_000)

SvgFile = Annotated[
    Path | None, option("FILE", "Also draw the result into this file.", names="--svg")
]


class RunByDefault(GroupWithDefault):
    """The `bench` group, whose default verb is `run`."""

    default_verb = "run"


app = noun(
    "bench",
    "Measure the throughput, latency and failover time of your cluster.",
    ["zraft bench", "zraft bench --rate 2000 --reads 90", "zraft bench failover --rounds 50"],
    RunByDefault,
)


@command(
    app,
    "bench run",
    examples=[
        "zraft bench --outstanding 1                   # the latency of a single write",
        "zraft bench --clients 2 --outstanding 500     # as many writes as possible",
        "zraft bench --rate 2000 --reads 90 --duration 1m --svg load.svg",
    ],
)
def run(
    run: CommandContext,
    clients: int = option("N", "Client processes.", default=1, min=1, max=64),
    outstanding: int = option(
        "N", "Requests that each client has in flight.", default=64, min=1, max=10_000
    ),
    rate: int | None = option(
        "N", "Requests per second; latency counts from when each is due.", min=1, max=10**7
    ),
    duration: str = option("TIME", "How long to measure.", default="10s"),
    size: int = option("BYTES", "Size of a value.", default=256, min=0, max=10**6),
    keys: int = option("N", "Number of different keys.", default=1000, min=1, max=10**7),
    reads: int = option("PERCENT", "Share of reads.", default=0, min=0, max=100),
    consistency: str = option(
        "KIND", "Read mode: linearizable, lease or stale.", default="linearizable"
    ),
    picture: SvgFile = None,
) -> int:
    """Put a load on the key-value store, and measure throughput and latency.

    It writes keys of its own below zraft-bench/, and deletes them at the end. Like any writes,
    these push older revisions out of the store's history. Exit 8: not every request succeeded.
    """
    if consistency not in CONSISTENCIES:
        raise usage_error(f'--consistency: no kind "{consistency}"', CONSISTENCIES, consistency)
    duration_ms = parse_duration_ms(duration, "--duration")
    if duration_ms < ROWS:
        raise ControlError(f"--duration: {duration} is too short", try_="--duration 10s")
    _check_picture(picture)
    load = Load(
        duration_ms=duration_ms,
        outstanding=outstanding,
        rate=rate or 0,
        size_bytes=size,
        keys=keys,
        prefix=f"zraft-bench/{secrets.token_hex(4)}/",
        read_share=reads / 100,
        consistency=consistency,
        timeout_ms=run.timeout_ms(DEFAULT_TIMEOUT_MS),
        interval_ms=min(1000, duration_ms // ROWS),
    )
    timeline: list[dict[str, float]] = []
    with (
        exit_on_signals(),
        run.out.working("preparing"),
        _own_keys(run, load),
        start_generators(run.cluster, clients, run.environ) as generators,
    ):
        run.out.message(_describe(load, clients))
        total(generators.run(Load(count=1, read_share=1, timeout_ms=load.timeout_ms)))  # connect
        tally = total(_with_progress(run, generators.run(load), timeline))
    del timeline[duration_ms // load.interval_ms :]  # the last requests end a moment later
    return _report(run, load, clients, tally, timeline, picture)


@contextmanager
def _own_keys(run: CommandContext, load: Load) -> Iterator[None]:
    """Try one request of each kind, and write the keys that will be read; delete all at the end."""
    machine = recorded_config(run.cluster_file()).machine.name
    if machine != BUILT_IN_MACHINE:
        raise ControlError(
            f'cluster "{run.cluster}" has no key-value store',
            why=f"it replicates {machine}",
            try_=suggest("bench failover"),
        )
    with connected(run, None) as (client, _):
        client.kv.get(load.key(0), consistency=cast("ReadConsistency", load.consistency))
        client.kv.put(load.key(0), bytes(load.size_bytes))
        try:
            if load.read_share:
                fill = msgspec.structs.replace(
                    load, count=load.keys, duration_ms=None, outstanding=64, rate=0, read_share=0
                )
                succeeded(generate(client, fill))
            yield
        finally:
            _delete_keys(run, load.prefix)


def _delete_keys(run: CommandContext, prefix: str) -> None:
    """Clean up; if the cluster is gone by now, the result is still worth printing."""
    try:
        with connected(run, None) as (client, _):
            delete = client.kv.txn()
            delete.then.delete_prefix(prefix)
            while client.kv.transact(delete.txn).more:
                pass
    except NotRunning, Unavailable, OutcomeUnknown:
        run.out.message(f"the cluster does not answer, so keys below {prefix} may be left")


def _describe(load: Load, clients: int) -> str:
    rate = f"{load.rate:,.0f} requests/s, at most " if load.rate else ""
    reads = f"{load.read_share:.0%} {load.consistency} reads" if load.read_share else "only writes"
    return (
        f"bench: {plural(clients, 'client')}, {rate}{load.outstanding} outstanding each, {reads}, "
        f"{load.keys:,} keys with {load.size_bytes:,} B, {format_ms(load.duration_ms or 0)}"
    )


def _with_progress(
    run: CommandContext, tallies: Iterable[Tally], timeline: list[dict[str, float]]
) -> Iterator[Tally]:
    """Pass tallies on, show each as progress, and add it to the timeline."""
    since_s = 0.0
    for tally in tallies:
        if tally.until_s > since_s:
            point = {"until_s": tally.until_s, **_figures(tally.latencies, tally.until_s - since_s)}
            timeline.append(point)
            run.out.progress(f"{point['per_s']:,.0f} requests/s, p99 {figure(point['p99_ms'])}ms")
            since_s = tally.until_s
        yield tally


def _percentiles(latencies: Histogram) -> dict[str, float]:
    return {
        f"{name.replace('.', '')}_ms": latencies.percentile_ms(percent)
        for name, percent in PERCENTILES.items()
    }


def _figures(latencies: Histogram, elapsed_s: float) -> dict[str, float]:
    return {"count": len(latencies), "per_s": len(latencies) / elapsed_s, **_percentiles(latencies)}


def _report(
    run: CommandContext,
    load: Load,
    clients: int,
    tally: Tally,
    timeline: list[dict[str, float]],
    picture: Path | None,
) -> int:
    kinds = {"writes": tally.writes, "reads": tally.reads}
    misses = {"failed": tally.failed, "unknown": tally.unknown, "unsent": tally.unsent}
    document = document_of(
        "zraft.bench/1",
        ok=not any(misses.values()),
        clients=clients,
        load=msgspec.to_builtins(load),
        elapsed_s=tally.until_s,
        **{kind: _figures(latencies, tally.until_s) for kind, latencies in kinds.items()},
        **misses,
        first_error=tally.error or None,
        timeline=timeline,
    )
    lines = {kind: [*_percentiles(found).values()] for kind, found in kinds.items() if found}

    def human() -> None:
        rows = [
            [kind, figure(len(kinds[kind]) / tally.until_s), *(f"{figure(ms)}ms" for ms in line)]
            for kind, line in lines.items()
        ]
        run.out.table(["KIND", "PER SECOND", *map(str.upper, PERCENTILES)], rows)
        if run.out.mode != "plain":
            run.out.lines(["", *bars(_throughput(timeline, ROWS))])

    run.out.result(document, human)
    if tally.error:
        counts = f"{tally.failed:,} failed, {tally.unknown:,} unknown"
        run.out.message(f"{counts}; the first one: {printable(tally.error)}")
    if tally.unsent:
        run.out.message(
            f"{tally.unsent:,} requests were due but never sent, so the real latencies are higher. "
            "Lower --rate, or raise --outstanding or --clients."
        )
    if picture is not None:
        latency = [Chart("latency in ms", "percentile", [*PERCENTILES], lines)] if lines else []
        picture.write_text(svg([_throughput(timeline, 100), *latency]), encoding="utf-8")
    return EXIT_OK if document["ok"] else EXIT_CHECK_FAILED


def _throughput(timeline: Sequence[dict[str, float]], most: int) -> Chart:
    """Return the timeline as a chart with at most `most` points."""
    size = math.ceil(len(timeline) / most)
    groups = [timeline[start : start + size] for start in range(0, len(timeline), size)]
    labels = [format_ms(1000 * group[-1]["until_s"]) for group in groups]
    rates = [sum(point["per_s"] for point in group) / len(group) for group in groups]
    return Chart("requests per second", "time", labels, {"succeeded": rates})


def _check_picture(picture: Path | None) -> None:
    """Refuse an unwritable path before the measurement."""
    if picture is not None and (picture.is_dir() or not picture.parent.is_dir()):
        raise ControlError(
            f"--svg: cannot write {picture}",
            why="it is a directory" if picture.is_dir() else "its directory does not exist",
            try_="--svg bench.svg",
        )


@command(
    app,
    "bench failover",
    examples=["zraft bench failover --rounds 50", "zraft bench failover --yes --svg failover.svg"],
)
def failover(
    run: CommandContext,
    rounds: int = option("N", "How often to kill the leader.", default=20, min=1, max=10_000),
    yes: bool = switch("Do not ask first.", names="-y"),
    picture: SvgFile = None,
) -> None:
    """Kill the leader repeatedly, and measure the time until the next write is accepted.

    Each round waits until all nodes have caught up, sends SIGKILL to the leader, and starts it
    again, also if you press Ctrl-C. It changes no data, and works with any state machine.
    """
    _check_picture(picture)
    check_runs(run, run.cluster_file())
    cluster, timeout_ms = Cluster.open(run.cluster, run.environ), run.timeout_ms(ROUND_TIMEOUT_MS)
    if not yes:
        what = f'Kill the leader of cluster "{run.cluster}" {plural(rounds, "time")}'
        confirm(run, what, flag="--yes", again=suggest("bench failover", rounds=rounds))
    times, rounds_ms = Histogram(), list[float]()
    with exit_on_signals(), run.out.working("waiting until all nodes agree"):
        for number in range(1, rounds + 1):
            took_ns = time_failover(cluster, timeout_ms)
            times.add(took_ns)
            rounds_ms.append(took_ns / 1e6)
            run.out.progress(f"round {number} of {rounds}: {format_ms(rounds_ms[-1])}")
    found, title = _percentiles(times), "ms from kill -9 to the next accepted write"
    chart = Chart(title, "percentile", [*PERCENTILES], {plural(rounds, "round"): [*found.values()]})
    document = document_of("zraft.bench.failover/1", **found, rounds_ms=rounds_ms)
    run.out.result(document, lambda: run.out.lines(bars(chart)))
    if picture is not None:
        each = Chart(title, "round", [*map(str, range(1, rounds + 1))], {"each round": rounds_ms})
        picture.write_text(svg([each, chart]), encoding="utf-8")
