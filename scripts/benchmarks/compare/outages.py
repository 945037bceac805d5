"""The parts that measure how long writes wait while nodes start, stop, die or take snapshots."""

import contextlib
from pathlib import Path

import msgspec
from msgspec.structs import replace

from scripts.benchmarks import snapshots
from scripts.benchmarks.cluster_load import ClusterLoad
from scripts.benchmarks.command import tell
from scripts.benchmarks.compare.contenders import (
    ROOT,
    STEP_MS,
    check_out,
    cluster_of,
    environ_of,
    version_at,
)
from scripts.benchmarks.compare.rounds import Plan, Result, in_turns, writes
from scripts.benchmarks.compare.shell import command_line, type_command
from scripts.benchmarks.handover import (
    TIMEOUT_S,
    PlainWriter,
    SessionWriter,
    Writer,
    measure_hand_over,
)
from scripts.benchmarks.helper import Helper
from scripts.benchmarks.place import NAME, Place, open_cluster, open_place
from tests.releases.programs import has_history
from zraft import Client, clock
from zraft.testing.bench import generator

KILLS = 20  # in each round
DEFAULT_NODES = 5  # of `cluster up`
SETTLED = ("converged", f"up={DEFAULT_NODES}")


def failover(plan: Plan, transport: str = "ipc") -> Result:
    """From kill -9 of the leader to the next accepted write: idle, and under load.

    A release takes turns with this checkout, unless the clone lacks the history.
    """
    result, sources = Result(), {"": ROOT}
    if has_history():
        result.release = version_at(plan.release)
        sources[f", with {result.release}"] = check_out(plan.release, plan.place)
    for title, load in ({"idle": None} | writes(1, 64)).items():
        applied = dict.fromkeys(sources, 0)
        for _, (suffix, source) in in_turns(plan, [*sources.items()]):
            times_ms, revision = _kill_leaders(plan, title + suffix, source, load, transport)
            result.times_ms.setdefault(title + suffix, []).extend(times_ms)
            applied[suffix] += revision
        if load is not None:
            result.notes += [
                f"{title}{suffix}: {count:,} writes were applied meanwhile."
                for suffix, count in applied.items()
            ]
    return result


def _kill_leaders(
    plan: Plan, title: str, source: Path, load: generator.Load | None, transport: str
) -> tuple[list[float], int]:
    """Return the times of one round's failovers in a new cluster, and its last revision."""
    kills = plan.scaled(KILLS)
    limit_ms = kills * STEP_MS
    tell(f"{title}: killing the leader {kills} times")
    with contextlib.ExitStack() as stack:
        place = stack.enter_context(open_place(str(plan.place.data)))
        stack.enter_context(cluster_of(source, place, transport=transport))
        environ = environ_of(source, place)
        if load is not None:
            writer = stack.enter_context(Helper(generator.__file__, [NAME], environ, end_ms=0))
            writer.wait_ready()
            endless = replace(load, duration_ms=limit_ms, interval_ms=limit_ms)
            writer.tell(msgspec.json.encode(endless).decode())
        words = ["bench", "failover", "--yes", "--rounds", str(kills)]
        with plan.timed(title):
            document = type_command(place, words, limit_ms, environ)
        revision = type_command(place, ["kv", "put", "key", "value"], environ=environ)["rev"]
    return [round(ms, 1) for ms in document["rounds_ms"]], revision


def up(plan: Plan) -> Result:
    """From typing `cluster up` for a stopped cluster until it has a leader."""
    title, times_ms = "cluster up", []
    with open_cluster(plan.place, DEFAULT_NODES) as cluster, plan.timed(title):
        for _ in range(plan.rounds):
            cluster.down()
            began_ms = clock.now_ms()
            document = type_command(plan.place, ["cluster", "up"])
            times_ms.append(clock.now_ms() - began_ms)
            assert document["leader"], document
    return Result(times_ms={title: times_ms})


def handover(plan: Plan) -> Result:
    """The longest wait of a writer while the leader stops gracefully."""
    title, result, place = "the leader stops", Result(), plan.place
    with open_cluster(place, DEFAULT_NODES) as cluster, plan.timed(title):
        for _ in range(plan.rounds):
            leader = cluster.wait_for(SETTLED, timeout_ms=STEP_MS).leader
            with Client(NAME, environ=place.environ(), timeout=TIMEOUT_S, once=False) as client:
                _add_wait(result, title, place, PlainWriter(client), f"node stop {leader}")
            (started,) = cluster.act("start", [leader])
            assert started.failure is None, started.failure
    return result


def rolling(plan: Plan) -> Result:
    """The longest wait of a writer with a session while every node restarts in turn."""
    title, result, place = "a rolling restart", Result(), plan.place
    with open_cluster(place, DEFAULT_NODES) as cluster, plan.timed(title):
        for _ in range(plan.rounds):
            cluster.wait_for(SETTLED, timeout_ms=STEP_MS)
            client = Client(NAME, environ=place.environ(), timeout=TIMEOUT_S)
            with client, client.session() as session:
                _add_wait(result, title, place, SessionWriter(session), "cluster restart --rolling")
    return result


def _add_wait(result: Result, title: str, place: Place, writer: Writer, line: str) -> None:
    """Run a command under load. However slow the machine is, no write may fail."""
    found = measure_hand_over(writer, command_line(line.split()), place.environ())
    if found.failures:
        what = f"{len(found.failures)} writes failed during zraft {line}"
        result.failures.append(f"{what}: {found.failures[0]}")
    tell(f"{line}: {found.unavailable_ms:.0f} ms; before it, {found.usual_ms:.0f} ms")
    result.times_ms.setdefault(title, []).append(round(found.unavailable_ms, 1))


def snapshot(plan: Plan) -> Result:
    """The stalls of nodes that write a snapshot of a million keys."""
    title, keys, result = "a node's longest slice", plan.scaled(snapshots.KEYS), Result()
    for _ in range(plan.rounds):
        with (
            open_cluster(plan.place, snapshots.NODES, settings=snapshots.SETTINGS) as cluster,
            ClusterLoad(NAME, environ=plan.place.environ()) as load,
        ):
            tell(f"writing {keys:,} keys first")
            snapshots.fill(load, keys)
            with plan.timed(title):
                found = snapshots.measure(cluster, load, keys)
        result.times_ms.setdefault(title, []).extend(found.slices_ms)
        result.notes.append(f"{found.line()}.")
        for name in ("turns", "long_turns", "longer_turns", "long_silences"):
            result.counts[name] = result.counts.get(name, 0) + getattr(found, name)
    return result
