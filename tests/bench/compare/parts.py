"""The measurements. Each part is independent, so you can repeat one and keep the others.

Contenders take turns, and every other round reverses their order, so that a machine that gets
faster or slower favours none. Each gets a new cluster in each round, unless its age is the point.
"""

from __future__ import annotations

import contextlib
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import NamedTuple

import msgspec
from msgspec.structs import astuple, replace

from tests.bench.bars import type_command
from tests.bench.command import tell
from tests.bench.compare import etcd, syncobj
from tests.bench.compare import gateway as gateways
from tests.bench.compare.contenders import (
    NODES,
    ROOT,
    STEP_MS,
    Contender,
    Measure,
    Sample,
    bare_loop,
    check_out,
    zraft,
)
from tests.bench.cpu import children_cpu_s
from tests.bench.helper import Helper
from tests.bench.place import NAME, Place, open_cluster, open_place
from zraft.bench import generator
from zraft.bench.generator import Load
from zraft.storage.snapshots.format import parse_snapshot_name

NODE_COUNTS = (1, 3, 5, 7, 9)
SIZES_BYTES = (16, 256, 4096, 65_536)
KEY_COUNTS = (10**3, 10**4, 10**5, 10**6)
STEADY_AGE = 250_000  # writes, after which the history is full and a snapshot was taken
REPEATS = 20  # of failovers per round; commands get a quarter of that
LONG_FACTOR = 10  # how many times longer the loads of the part `long` run
CONTROL = "control"
IDLE = "idle"
LARGE_WRITES = "writes × 64, 64 KiB"

Samples = dict[str, dict[str, list[Sample]]]
"""By load and contender, one for each round."""


class Plan(NamedTuple):
    """How to measure; the options of the command."""

    place: Place
    rounds: int
    duration_ms: int
    before: str
    release: str


class Result(msgspec.Struct, kw_only=True, omit_defaults=True):
    """The measurements of one part."""

    samples: Samples = msgspec.field(default_factory=dict)
    times_ms: dict[str, list[float]] = msgspec.field(default_factory=dict)
    idle_mb: list[float] = msgspec.field(default_factory=list)  # of each etcd gateway
    notes: list[str] = msgspec.field(default_factory=list)  # command, machine, versions


def writes(*outstanding: int) -> dict[str, Load]:
    """Return loads of writes by their names."""
    return {f"writes × {count}": Load(outstanding=count) for count in outstanding}


def reads(*outstanding: int) -> dict[str, Load]:
    """Return loads of linearizable reads by their names."""
    return {f"reads × {count}": Load(outstanding=count, read_share=1) for count in outstanding}


Entrant = tuple[str, Contender, Mapping[str, Load]]


def alternate(plan: Plan, entrants: Sequence[Entrant]) -> Result:
    """Run the contenders in alternating order, for all rounds of the plan."""
    samples: Samples = {}
    for number in range(plan.rounds):
        for name, contender, loads in reversed(entrants) if number % 2 else entrants:
            with open_place(str(plan.place.data)) as place, contender(place) as measure:
                for title, load in loads.items():
                    found = measure(replace(load, duration_ms=plan.duration_ms))
                    rounded = Sample(*(round(value, 3) for value in astuple(found)))
                    samples.setdefault(title, {}).setdefault(name, []).append(rounded)
                    tell(f"round {number + 1}, {name}, {title}: {found.per_s:,.0f}/s")
    return Result(samples=samples)


def _lasting(plan: Plan, stack: contextlib.ExitStack, contender: Contender) -> Contender:
    """Start a contender now, and keep its cluster for all rounds."""
    place = stack.enter_context(open_place(str(plan.place.data)))
    measure = stack.enter_context(contender(place))
    return lambda _place: contextlib.nullcontext(measure)


def before(plan: Plan) -> Result:
    """This checkout against an earlier commit, and that against itself."""
    earlier = partial(zraft, source=check_out(plan.before, plan.place))
    contenders: dict[str, Contender] = {"zraft": zraft, "before": earlier, CONTROL: earlier}
    loads = writes(1, 64, 1000) | reads(1)
    result = alternate(plan, [(name, one, loads) for name, one in contenders.items()])
    result.notes.append(f"`before` and `control` are commit {plan.before}.")
    return result


def cost(plan: Plan) -> Result:
    """Processor time per put against a release, on clusters whose history is full."""
    release = check_out(plan.release, plan.place)
    sources = {"zraft": ROOT, "before": check_out(plan.before, plan.place)}
    sources |= {"release": release, CONTROL: release}
    with contextlib.ExitStack() as stack:
        entrants: list[Entrant] = []
        for name, source in sources.items():
            tell(f"{name}: {STEADY_AGE:,} writes first")
            aged = _lasting(plan, stack, partial(zraft, source=source, age=STEADY_AGE))
            entrants.append((name, aged, writes(1, 64, 1000)))
        result = alternate(plan, entrants)
    result.notes.append(
        f"`release` and `control` are commit {plan.release}; `before` is {plan.before}."
    )
    return result


def _with_peers(
    plan: Plan, entrants: list[Entrant], of_etcd: Mapping[str, Load], of_syncobj: Mapping[str, Load]
) -> Result:
    """Run the entrants beside those of etcd and PySyncObj that are installed."""
    if etcd.version():
        entrants.append(("etcd", etcd.contender, of_etcd))
    if syncobj.version():
        for name, period_ms in syncobj.SETTINGS.items():
            contender = partial(syncobj.contender, period_ms=period_ms)
            entrants.append((f"PySyncObj, {name}", contender, of_syncobj))
    notes = [
        f"{etcd.version() or f'etcd or h2load is missing: `{etcd.INSTALL}`'}.",
        f"{syncobj.version() or f'PySyncObj is missing: `{syncobj.INSTALL}`'}.",
    ]
    tell("\n".join(notes))
    return replace(alternate(plan, entrants), notes=notes)


def peers(plan: Plan) -> Result:
    """zraft, etcd, PySyncObj and the bare loop."""
    small = writes(1, 64, 1000)
    loads = small | reads(1, 128) | {LARGE_WRITES: Load(size_bytes=65_536)}
    entrants: list[Entrant] = [("zraft", zraft, loads), ("bare loop", bare_loop, writes(64, 1000))]
    return _with_peers(plan, entrants, loads, small)


def long(plan: Plan) -> Result:
    """Runs that are long enough to include snapshots."""
    loads, plan = writes(1000), plan._replace(duration_ms=LONG_FACTOR * plan.duration_ms)
    snapshot_indices: list[int] = []

    @contextlib.contextmanager
    def with_snapshots(place: Place) -> Iterator[Measure]:
        with zraft(place) as measure:
            yield measure
            names = (parse_snapshot_name(path.name) for path in place.data.rglob("*"))
            snapshot_indices.append(max((name[0] for name in names if name), default=0))

    entrants: list[Entrant] = [("zraft", with_snapshots, loads)]
    if etcd.version():
        entrants.append(("etcd", etcd.contender, loads))
    result = alternate(plan, entrants)
    result.notes.append(
        f"Each load ran for {plan.duration_ms / 1000:g} s. In every round, zraft took snapshots up "
        f"to index {min(snapshot_indices):,} or later."
    )
    return result


def sessions(plan: Plan) -> Result:
    """Plain writes, and writes in a session."""
    plain = writes(1, 64, 1000)
    named = {title: replace(load, in_session=True) for title, load in plain.items()}
    return alternate(plan, [("plain", zraft, plain), ("in a session", zraft, named)])


def tcp(plan: Plan) -> Result:
    """Unix sockets, and tcp on loopback, which is encrypted."""
    loads = writes(1, 64, 1000) | reads(1, 128)
    return alternate(
        plan, [(name, partial(zraft, transport=name), loads) for name in ("ipc", "tcp")]
    )


def gateway(plan: Plan) -> Result:
    """zraft's etcd gateway and etcd, under the same h2load."""
    if not (versions := etcd.version()):
        return Result(notes=[f"etcd or h2load is missing: `{etcd.INSTALL}`."])
    loads = writes(1, 64) | reads(1, 64)
    result = alternate(
        plan, [("zraft", gateways.contender, loads), ("etcd", etcd.contender, loads)]
    )
    return replace(result, idle_mb=gateways.idle_mb(plan.place), notes=[f"{versions}."])


def nodes(plan: Plan) -> Result:
    """Clusters of 1 to 9 nodes."""
    return alternate(
        plan, [(str(count), partial(zraft, nodes=count), writes(64)) for count in NODE_COUNTS]
    )


def sizes(plan: Plan) -> Result:
    """Values of 16 B to 64 KiB."""
    ((title, load),) = writes(64).items()
    return alternate(
        plan,
        [(f"{size:,}", zraft, {title: replace(load, size_bytes=size)}) for size in SIZES_BYTES],
    )


def keys(plan: Plan) -> Result:
    """Stores of up to a million keys, each written once. The smallest one is new in each round."""
    loads = writes(64, 1000)
    entrants: list[Entrant] = [(f"{KEY_COUNTS[0]:,}", zraft, loads)]
    with contextlib.ExitStack() as stack:
        for count in reversed(KEY_COUNTS[1:]):
            tell(f"writing {count:,} keys first")
            filled = _lasting(plan, stack, partial(zraft, keys=count, age=count))
            entrants.insert(1, (f"{count:,}", filled, loads))
        return alternate(plan, entrants)


def failover(plan: Plan) -> Result:
    """From kill -9 of the leader to the next accepted write: idle, and under load."""
    rounds, result = REPEATS * plan.rounds, Result()
    words = ["bench", "failover", "--yes", "--rounds", str(rounds)]
    for title, load in ({IDLE: None} | writes(1, 64)).items():
        tell(f"{title}: killing the leader {rounds} times")
        with open_cluster(plan.place, NODES), contextlib.ExitStack() as stack:
            if load is not None:
                writer = Helper(generator.__name__, [NAME], plan.place.environ(), end_ms=0)
                stack.enter_context(writer).wait_ready()
                endless = replace(load, duration_ms=rounds * STEP_MS, interval_ms=rounds * STEP_MS)
                writer.tell(msgspec.json.encode(endless).decode())
            document = type_command(plan.place, words, timeout_ms=rounds * STEP_MS)
            if load is not None:
                revision = type_command(plan.place, ["kv", "put", "key", "value"])["rev"]
                result.notes.append(f"{title}: {revision:,} writes were applied meanwhile.")
        result.times_ms[title] = [round(ms, 1) for ms in document["rounds_ms"]]
    return result


def startup(plan: Plan) -> Result:
    """Processor time of `zraft kv get`, and of a Python that only imports what it builds on."""
    commands: dict[str, Callable[[], object]] = {
        "zraft kv get": partial(type_command, plan.place, ["kv", "get", "key"]),
        "imports": partial(subprocess.check_call, [sys.executable, "-c", "import zmq, typer"]),
    }
    result = Result()
    with open_cluster(plan.place, NODES):
        type_command(plan.place, ["kv", "put", "key", "value"])
        for _ in range(plan.rounds * REPEATS // 4):
            for name, command in commands.items():
                before_s = children_cpu_s()
                command()
                took_ms = round(1000 * (children_cpu_s() - before_s), 1)
                result.times_ms.setdefault(name, []).append(took_ms)
    return result


PARTS: dict[str, Callable[[Plan], Result]] = {
    part.__name__: part
    for part in (
        before,
        peers,
        sessions,
        tcp,
        long,
        gateway,
        cost,
        nodes,
        sizes,
        keys,
        failover,
        startup,
    )
}
PAGE_PARTS = [name for name in PARTS if name not in {"before", "cost"}]
"""The parts that describe this checkout. Comparisons with other commits are only printed."""
