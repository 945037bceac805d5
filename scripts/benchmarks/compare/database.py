"""The part `tables`: a `zraft.Database` on three nodes, with rows of 1 KB."""

import asyncio
import random
import sqlite3
import time
from contextlib import closing
from pathlib import Path
from statistics import median

import zraft
from scripts.benchmarks.compare.rounds import Plan, Result
from scripts.benchmarks.compare.rows import OnDisk
from scripts.benchmarks.compare.shell import usage
from scripts.benchmarks.memory import resident_mb
from scripts.benchmarks.place import cpu_seconds
from zraft.faults.sqlite_files import FILE_NAME
from zraft.local import LocalCluster

ROWS = 2_000_000
VALUE = random.Random(1).randbytes(1_000)
BATCH_ROWS = 50
RESTARTS = 5
UPDATE_PAUSE_S = 0.005
TIMEOUT_S = 600


def tables(plan: Plan) -> Result:
    """A fill, restarts, and then a backup and a new member while random rows are updated."""
    rows = BATCH_ROWS * plan.scaled(ROWS // BATCH_ROWS)
    result, full = Result(), f"{rows * len(VALUE) / 1e6:,.0f} MB of rows"
    for _ in range(plan.rounds):
        directory = plan.place.make("cluster")
        with _cluster(plan, directory) as cluster:
            _note_memory(result, "empty", cluster)
            _note_restarts(result, "empty", cluster)
            term = _term(cluster)
            began_s = time.monotonic()
            asyncio.run(_fill(cluster, rows))
            result.add("the fill, s", full, time.monotonic() - began_s)
            _note_restarts(result, full, cluster)
            baseline_s = _sqlite_backup_s(plan, directory)
            result.add("SQLite's own backup of that file, s", full, baseline_s)
            backup = plan.place.make("backup") / "rows.zbak"
            for title, words in (
                ("`backup save`", ["backup", "save", str(backup)]),
                ("`node add`", ["node", "add"]),
            ):
                began_s = time.monotonic()
                asyncio.run(_update_during(plan, cluster, rows, words))
                elapsed_s = time.monotonic() - began_s
                result.add(f"{title}, s", full, elapsed_s)
                result.add(f"{title}, times SQLite's backup", full, elapsed_s / baseline_s)
            backup.unlink()
            cluster.wait("up=4", "converged")
            result.add(
                "`node add`, until it has restored the rows, s", full, time.monotonic() - began_s
            )
            assert cluster.proxy(OnDisk).last(at="n4", timeout=TIMEOUT_S) == rows - 1
            _note_memory(result, full, cluster)
            result.add("elections in all that time", full, _term(cluster) - term)
    return result


def _sqlite_backup_s(plan: Plan, directory: Path) -> float:
    """Time SQLite's backup of an idle node's main file. Its commit syncs the copy."""
    source = max(directory.rglob(FILE_NAME), key=lambda path: path.stat().st_size)
    target = plan.place.make("baseline") / FILE_NAME
    began_s = time.monotonic()
    with (
        closing(sqlite3.connect(f"{source.as_uri()}?immutable=1", uri=True)) as original,
        closing(sqlite3.connect(target)) as copy,
    ):
        copy.execute("PRAGMA synchronous = FULL")
        original.backup(copy)
    elapsed_s = time.monotonic() - began_s
    target.unlink()
    return elapsed_s


def _cluster(plan: Plan, directory: Path) -> LocalCluster:
    return zraft.start(objects=[OnDisk], directory=directory, environ=plan.place.environ())


def _pids(cluster: LocalCluster) -> dict[str, int]:
    return {name: row.pid for name, row in cluster.up().table().items()}


def _term(cluster: LocalCluster) -> int:
    return max(one.term for one in cluster.up().statuses(timeout_ms=10_000).values())


def _note_memory(result: Result, column: str, cluster: LocalCluster) -> None:
    peak_mb = max(resident_mb(pid)[1] for pid in _pids(cluster).values())
    result.add("highest peak memory of a node, MB", column, peak_mb)


def _note_restarts(result: Result, column: str, cluster: LocalCluster) -> None:
    """From the start of a killed follower until it has answered a linearizable query."""
    times_s, cpus_s = [], []
    for _ in range(RESTARTS):
        cluster.wait("converged")
        (node,) = cluster.kill("follower")
        began_s = time.monotonic()
        cluster.up().act("start", [node])
        with cluster.client(timeout=TIMEOUT_S) as client:
            client.proxy(OnDisk).last(at=node)
        times_s.append(time.monotonic() - began_s)
        cpus_s.append(cpu_seconds([_pids(cluster)[node]]))
    result.add("a restart, s", column, median(times_s))
    result.add("its CPU, s", column, median(cpus_s))


async def _fill(cluster: LocalCluster, rows: int) -> None:
    async def work() -> None:
        for first in firsts:
            await proxy.put_all(first, BATCH_ROWS * [VALUE])

    async with cluster.async_client(timeout=TIMEOUT_S) as client:
        proxy, firsts = client.proxy(OnDisk), iter(range(0, rows, BATCH_ROWS))
        await asyncio.gather(*(work() for _ in range(8)))


async def _update_during(plan: Plan, cluster: LocalCluster, rows: int, words: list[str]) -> None:
    draws, words = random.Random(1), [*words, "-C", cluster.name]
    async with cluster.async_client(timeout=TIMEOUT_S) as client:
        proxy = client.proxy(OnDisk)
        command = asyncio.create_task(asyncio.to_thread(usage, plan.place, words))
        while not command.done():
            await proxy.put(draws.randrange(rows), draws.randbytes(len(VALUE)))
            await asyncio.sleep(UPDATE_PAUSE_S)
        await command
