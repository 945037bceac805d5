"""The parts that the headlines come from: zraft against etcd, both over encrypted tcp.

`deployed` adds the delays of real networks and disks, and `loopback` adds none. Each turn of
`deployed` runs this module as a program, under `slow`.
"""

import importlib.metadata
import importlib.util
import json
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

from msgspec.structs import replace

from scripts.benchmarks.compare import h2load, slow
from scripts.benchmarks.compare.contenders import STEP_MS, check_out, version_at, versions
from scripts.benchmarks.compare.encrypted import CONTENDERS, Running, Traffic, start
from scripts.benchmarks.compare.rounds import Plan, Result, in_turns
from scripts.benchmarks.compare.slow import Delays
from scripts.benchmarks.cpu import threads_cpu_ns
from scripts.benchmarks.helper import Helper, say, say_ready
from scripts.benchmarks.place import open_place
from tests.etcd.certificates import AUTHORITY, issue
from zraft import clock
from zraft.events.writer import STEADY_NS
from zraft.testing.bench.generator import Load

CPU_FACTOR = 3  # how many times longer the rows of CPU are measured
WARM_UP_MS = 250
SETTLE_MS = 5000  # the nodes fill their logs with zeros, and exchange their first digests
_PUT = Load(outstanding=1, keys=1)  # h2load cannot vary its key
_GET = replace(_PUT, read_share=1)
_LARGE = {"outstanding": 16, "size_bytes": 16_384}

PUT, PUTS = "puts/s, one at a time", "puts/s, 64 in flight"
GET, GETS = "gets/s, one at a time", "gets/s, 64 in flight"
CONNECTIONS, WRITERS = "puts/s, 8 connections", "ms for a put, 8 writers with pauses"
ON_LOOPBACK = {  # a get reads what the put before it has written
    PUT: Traffic(_PUT),
    PUTS: Traffic(replace(_PUT, outstanding=64)),
    GET: Traffic(_GET),
    GETS: Traffic(replace(_GET, outstanding=64)),
    "puts/s, 200 connections": Traffic(_PUT, connections=200),
    "gets/s, 200 connections": Traffic(_GET, connections=200),
    "puts/s of 16 KiB, 16 in flight": Traffic(replace(_PUT, **_LARGE)),
    "gets/s of 16 KiB, 16 in flight": Traffic(replace(_GET, **_LARGE)),
}
TRAFFIC = ON_LOOPBACK | {
    CONNECTIONS: Traffic(_PUT, connections=8),
    WRITERS: Traffic(_PUT, writers=8),
}
LAN = Delays(0.5, 1)  # with an SSD
DELAYED = {
    LAN: (PUT, PUTS, WRITERS, GET, GETS),
    Delays(0.5, 2): (PUTS, WRITERS),
    Delays(1, 5): (CONNECTIONS, WRITERS),
    Delays(2, 5): (PUT, GET),
}
LIGHT = {"when idle": None, "at 30 puts/s": Traffic(replace(_PUT, rate=30))}
ALL_CPU, NODES_CPU = "CPU {}, % of a core", "CPU of the nodes alone {}, % of a core"
HEADLINES = {
    **{title: ("deployed", f"{LAN}: {title}") for title in DELAYED[LAN]},
    **{title: ("loopback", title) for title in map(ALL_CPU.format, LIGHT)},
}
"""The part and the row that each headline repeats."""

Rows = Iterator[tuple[str, float | None]]


def deployed(plan: Plan) -> Result:
    """Rates and latencies, with the same injected delays for all contenders."""
    directory = plan.place.make("slow")
    prefix = slow.build(directory)

    def turn(name: str, tls: Path, release: Path) -> Rows:
        words = [*map(str, (name, plan.duration_ms, directory, tls, release))]
        with Helper(__name__, words, end_ms=STEP_MS, prefix=prefix) as inside:
            inside.wait_ready()
            for delays, titles in DELAYED.items():
                for title in titles:
                    line = json.dumps([delays, title])
                    told = inside.ask(line, timeout_ms=STEP_MS + plan.duration_ms)
                    yield f"{delays}: {title}", json.loads(told)

    return _compare(plan, turn)


def loopback(plan: Plan) -> Result:
    """Rates, and the CPU under light load."""

    def turn(name: str, tls: Path, release: Path) -> Rows:
        with open_place(str(plan.place.data)) as place, start(name, place, tls, release) as running:
            running.send(TRAFFIC[PUT], plan.duration_ms)  # to warm up
            clock.pause(plan.scaled(SETTLE_MS))
            yield from _light_loads(plan, running)
            for title in ON_LOOPBACK:
                yield title, _figure(running, title, plan.duration_ms)

    return _compare(plan, turn)


def _compare(plan: Plan, turn: Callable[[str, Path, Path], Rows]) -> Result:
    if not (installed := versions("etcd", "h2load")):
        return Result(notes=[f"{h2load.MISSING}."])
    if importlib.util.find_spec("grpc") is None:
        return Result(notes=["grpcio is missing: `.venv/bin/python3 -m pip install grpcio`."])
    installed += f", grpcio {importlib.metadata.version('grpcio')}"
    tls, release = plan.place.make("tls"), check_out(plan.release, plan.place)
    issue(tls, "ca", extensions=AUTHORITY)
    issue(tls, "server", "ca")
    result = Result(release=version_at(plan.release), notes=[f"{installed}."])
    for _, name in in_turns(plan, CONTENDERS):
        for row, value in turn(name, tls, release):
            result.figures.setdefault(row, {})  # in this order, whichever contender has it first
            if value is not None:
                result.add(row, name, value)
    return result


def _figure(running: Running, title: str, duration_ms: int) -> float | None:
    running.settle()
    running.send(TRAFFIC[title], WARM_UP_MS)
    found = running.send(TRAFFIC[title], duration_ms)
    return found and (found.p50_ms if title == WRITERS else found.per_s)


def _light_loads(plan: Plan, running: Running) -> Rows:
    groups = {ALL_CPU: running.processes(), NODES_CPU: running.nodes}
    duration_ms = CPU_FACTOR * plan.duration_ms
    for when, traffic in LIGHT.items():
        if traffic is not None:  # zraft traces the first seconds of a load in full
            running.send(traffic, plan.scaled(STEADY_NS // 1_000_000))
        began_ns = clock.monotonic_ns()
        before_ns = {row: threads_cpu_ns(pids) for row, pids in groups.items()}
        if traffic is None:
            clock.pause(duration_ms)
        else:
            running.send(traffic, duration_ms)
        used_ns = {row: threads_cpu_ns(pids) - before_ns[row] for row, pids in groups.items()}
        elapsed_ns = clock.monotonic_ns() - began_ns
        for row, cpu_ns in used_ns.items():
            yield row.format(when), 100 * cpu_ns / elapsed_ns


def _run_under_slow(name: str, duration_ms: int, directory: Path, tls: Path, release: Path) -> None:
    """Start a contender, and answer each line with a figure."""
    say_ready()
    Delays().put_in_force(directory)
    with open_place(str(directory)) as place, start(name, place, tls, release) as running:
        running.send(TRAFFIC[PUT], duration_ms)  # to warm up
        for delays, title in map(json.loads, sys.stdin):
            Delays(*delays).put_in_force(directory)
            say(json.dumps(_figure(running, title, duration_ms)))


if __name__ == "__main__":
    _run_under_slow(sys.argv[1], int(sys.argv[2]), *map(Path, sys.argv[3:]))
