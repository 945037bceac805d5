"""`scripts/bench put`: the part `bare` of `scripts/compare`, with a load of your choice."""

import argparse
from functools import partial
from statistics import median

import msgspec

from scripts.benchmarks.command import natural, write
from scripts.benchmarks.compare import command as compare
from scripts.benchmarks.compare import page, rates
from scripts.benchmarks.compare.contenders import Sample
from scripts.benchmarks.latency import Rates
from scripts.benchmarks.machine import describe_run
from scripts.benchmarks.wakeups import watch_wakeups
from zraft.testing.bench.generator import Load

ROUNDS = 3
COUNT = 30_000
FEW, FEW_COUNT = 8, 1_000  # with fewer outstanding, each write takes a round trip and a sync


class Pair(msgspec.Struct, frozen=True, kw_only=True):
    """The same load on both, in one round."""

    bare: Rates
    zraft: Rates
    ratio: float  # of writes per second
    wakeup_delay_ms: float
    idle_cores: float = 0  # of zraft's nodes during the bare loop: none of them runs then


class Cell(msgspec.Struct, frozen=True, kw_only=True):
    """All pairs of one cluster size and one number of outstanding writes, and their medians."""

    nodes: int
    outstanding: int
    bare: Rates
    zraft: Rates
    ratio: float
    pairs: list[Pair]


def cell(
    nodes: int, outstanding: int, samples: dict[str, list[Sample]], delays_ms: list[float]
) -> Cell:
    """Return the figures of one load. Each round has a delay for each of the two contenders."""
    bare, ours = samples["bare loop"], samples["zraft"]
    pairs = [
        Pair(
            bare=_medians([theirs]),
            zraft=_medians([own]),
            ratio=own.per_s / theirs.per_s,
            wakeup_delay_ms=max(delays_ms[2 * number : 2 * number + 2]),
        )
        for number, (theirs, own) in enumerate(zip(bare, ours, strict=True))
    ]
    return Cell(
        nodes=nodes,
        outstanding=outstanding,
        bare=_medians(bare),
        zraft=_medians(ours),
        ratio=median([pair.ratio for pair in pairs]),
        pairs=pairs,
    )


def _medians(samples: list[Sample]) -> Rates:
    return Rates(
        writes_per_s=median([one.per_s for one in samples]),
        p50_ms=median([one.p50_ms for one in samples]),
        p99_ms=median([one.p99_ms for one in samples]),
        max_ms=max(one.max_ms for one in samples),
    )


def _numbers(text: str) -> list[int]:
    return [*map(natural, text.split(","))]


def parser(arguments: argparse.ArgumentParser) -> None:
    """Add the arguments of `put`."""
    add = arguments.add_argument
    add("--nodes", type=_numbers, default=[3, 5], help="cluster sizes (3,5)")
    add("--outstanding", type=_numbers, default=[1, 64, 1000], help="writes in flight (1,64,1000)")
    add("--size", type=int, default=128, help="bytes of a value (128)")
    most = f"at most {FEW_COUNT} below {FEW} outstanding"
    add(
        "--count", type=natural, help=f"writes of each load, instead of --seconds ({COUNT}; {most})"
    )
    compare.add_flags(arguments, rounds=f"({ROUNDS})", seconds=None)


def main(options: argparse.Namespace) -> int:
    """Measure, and print."""
    count = options.count or (None if options.seconds else COUNT)
    if count:
        options.seconds = None
    loads = {
        f"writes × {outstanding}": Load(
            count=min(count, FEW_COUNT) if count and outstanding < FEW else count,
            outstanding=outstanding,
            size_bytes=options.size,
        )
        for outstanding in options.outstanding
    }
    results, cells = [], []
    with watch_wakeups() as wakeups:
        for nodes in options.nodes:
            part = compare.Part(partial(rates.bare, nodes=nodes, loads=loads), ROUNDS)
            command = f"scripts/bench put --nodes {nodes} --size {options.size}"
            result = compare.measure("bare", part, options, wakeups.timed, command)
            results.append(result)
            for title, load in loads.items():
                samples = result.samples[title]
                delays_ms = wakeups.delays_ms[title][-2 * len(samples["zraft"]) :]
                cells.append(cell(nodes, load.outstanding, samples, delays_ms))
            if not options.json:
                write(page.section("bare", result) + "\n")
    if options.json:
        document = {
            "schema": "zraft.bench.put/1",
            "size_bytes": options.size,
            "count": count,
            **describe_run(options.dir, wakeups.largest_ms()),
            "cells": cells,
            "bare": results[0],
        }
        write(msgspec.json.encode(document).decode())
    return 0
