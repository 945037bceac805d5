"""`bench watch`: the latency of watch events, and the nodes' processor time for them.

Three nodes take writes at a fixed rate, first without watchers, then with them. The watchers are
tasks of one helper process, which share a few connections. The delay of an event runs from when the
writer had its acknowledgement until the watcher's loop had the event, so it includes that process's
own work on all other watchers. It is negative if the event arrived first.

As a program, it is that helper: `<watchers> <keys> <events to wait for>`.
"""

import argparse
import asyncio
import contextlib
import sys

import msgspec

from scripts.benchmarks.command import positive, tell, write
from scripts.benchmarks.helper import Helper, say, say_ready
from scripts.benchmarks.latency import percentiles
from scripts.benchmarks.place import (
    NAME,
    Place,
    cpu_seconds,
    describe_host,
    open_cluster,
    open_place,
)
from zraft import AsyncClient, Client, clock
from zraft.cluster.control import Settings
from zraft.machine.kv.results import decode_put_result
from zraft.protocol.client import Reply
from zraft.testing.bench.generator import Load, generate, succeeded

SCHEMA = "zraft.bench.watch/1"
MODULE = "scripts.benchmarks.watch"
NODES = 3
CONNECTIONS = 10
TIMEOUT_S = 60


class Case(msgspec.Struct, frozen=True, kw_only=True):
    """Watchers that are spread evenly over keys, and how often one of the keys is written."""

    watchers: int
    keys: int
    writes_per_s: int


CASES = (
    Case(watchers=1, keys=1, writes_per_s=100),
    Case(watchers=1_000, keys=1, writes_per_s=5),
    Case(watchers=10_000, keys=10_000, writes_per_s=100),
)


class Figures(msgspec.Struct, frozen=True, kw_only=True):
    """The result of one case. Processor time is that of all nodes together."""

    case: Case
    events: int
    delay_p50_ms: float
    delay_p99_ms: float
    delay_max_ms: float
    unwatched_ms: float  # of processor time per write, heartbeats included
    watched_ms: float
    waiting_cores: float  # with watchers, without writes


def measure(case: Case, place: Place, seconds: float, settings: Settings | None = None) -> Figures:
    """Run a case on a new cluster. It fails unless every event arrives."""
    writes = max(1, round(case.writes_per_s * seconds))
    load = Load(count=writes, rate=case.writes_per_s, keys=case.keys)
    words = [str(case.watchers), str(case.keys), str(writes * case.watchers // case.keys)]
    acknowledged_ns: dict[int, int] = {}

    def note(reply: Reply, now_ns: int) -> None:
        acknowledged_ns[decode_put_result(reply.body).revision] = now_ns

    with (
        open_cluster(place, NODES, settings=settings) as cluster,
        Client(NAME, environ=place.environ(), once=False) as client,
    ):
        pids = [row.pid for row in cluster.table().values() if row.pid is not None]
        before_s = cpu_seconds(pids)
        succeeded(generate(client, load))
        unwatched_s = cpu_seconds(pids) - before_s
        with Helper(MODULE, words, place.environ()) as watchers:
            watchers.read_line(TIMEOUT_S * 1000)
            before_s = cpu_seconds(pids)
            clock.pause(seconds * 1000)
            waited_s = cpu_seconds(pids)
            succeeded(generate(client, load, on_reply=note))
            heard = msgspec.json.decode(watchers.read_line(TIMEOUT_S * 1000))
            watched_s = cpu_seconds(pids) - waited_s
    delays_ms = sorted((at_ns - acknowledged_ns[revision]) / 1e6 for revision, at_ns in heard)
    return Figures(
        case=case,
        events=len(heard),
        delay_p50_ms=percentiles(delays_ms)[0],
        delay_p99_ms=percentiles(delays_ms)[1],
        delay_max_ms=delays_ms[-1],
        unwatched_ms=1000 * unwatched_s / writes,
        watched_ms=1000 * watched_s / writes,
        waiting_cores=(waited_s - before_s) / seconds,
    )


async def watch(watchers: int, keys: int, events: int) -> None:
    """In the helper: watch, then print the arrival times of all events."""
    heard: list[tuple[int, int]] = []
    over, load = asyncio.Event(), Load(keys=keys)
    asyncio.get_running_loop().add_reader(sys.stdin, over.set)  # closed: the parent is gone

    async def follow(client: AsyncClient, key: bytes, revision: int) -> None:
        async for event in client.kv.watch(key, from_revision=revision):
            heard.append((event.revision, clock.monotonic_ns()))
            if len(heard) == events:
                say(msgspec.json.encode(heard).decode())

    async with contextlib.AsyncExitStack() as stack, asyncio.TaskGroup() as group:
        clients = [AsyncClient(NAME, timeout=TIMEOUT_S) for _ in range(CONNECTIONS)]
        for client in clients:
            await stack.enter_async_context(client)
        revision = (await clients[0].kv.put("start", "")).revision + 1
        tasks = [
            group.create_task(follow(clients[number % CONNECTIONS], load.key(number), revision))
            for number in range(watchers)
        ]
        await asyncio.gather(*(client.noop() for client in clients))  # sent after the watches
        say_ready()
        await over.wait()
        for task in tasks:
            task.cancel()


def parser(words: argparse.ArgumentParser) -> None:
    """Add the arguments of `bench watch`."""
    words.add_argument("--seconds", type=positive, default=6, help="of each phase of a case (6)")
    words.add_argument("--dir", help="where the data goes: a disk (default $TMPDIR, else build/)")
    words.add_argument("--json", action="store_true", help="print one JSON document")


def main(options: argparse.Namespace) -> int:
    """Measure, and print."""
    found = []
    with open_place(options.dir) as place:
        host = describe_host(place)
        for case in CASES:
            tell(f"watchers: {case.watchers:,}, keys: {case.keys:,}")
            found.append(measure(case, place, options.seconds))
    if options.json:
        document = {"schema": SCHEMA, "host": host, "cases": found}
        write(msgspec.json.format(msgspec.json.encode(document)).decode())
        return 0
    write(f"{'':34}  {'delay of an event, ms':>23}  {'CPU per write, ms':>18}  {'no writes':>9}")
    write(
        "watchers    keys  writes/s  events      p50     p99     max  unwatched  watched      cores"
    )
    for one in found:
        write(
            f"{one.case.watchers:>8,} {one.case.keys:>7,} {one.case.writes_per_s:>9}"
            f" {one.events:>7,}  {one.delay_p50_ms:>7.1f} {one.delay_p99_ms:>7.1f}"
            f" {one.delay_max_ms:>7.1f}  {one.unwatched_ms:>9.2f} {one.watched_ms:>8.2f}"
            f"  {one.waiting_cores:>9.2f}"
        )
    return 0


if __name__ == "__main__":
    asyncio.run(watch(*map(int, sys.argv[1:])))
