"""A helper that starts a cluster, runs the loads of the part `classes`, and prints their figures.

Its arguments are `<directory> <duration in ms> <scale>`. It is a process of its own so that
PYTHONPATH can give it the zraft of a release.
"""

import asyncio
import json
import math
import os
import sys
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

import zraft
from scripts.benchmarks.compare.bank import Bank, Ledger
from scripts.benchmarks.helper import say
from scripts.benchmarks.place import cpu_seconds
from zraft.local import LocalCluster

IN_FLIGHT = 64
KEYS = [f"account{number}" for number in range(1_000)]
VALUE = b"v" * 256
RECORDS = 10_000
RECORDS_PER_COMMAND = 500
LOOPS = 5
WARM_UP_SHARE = 0.2
TIMEOUT_S = 60

COMMANDS = "a class's commands"
STATEMENTS = "a database's commands"
QUERIES = "a class's queries"

Call = Callable[[str], Awaitable[object]]


async def measure(cluster: LocalCluster, seconds: float, records: int) -> dict[str, float]:
    """Return the figures by the titles of their rows."""
    pids = [os.getpid(), *(row.pid for row in cluster.up().table().values())]
    rates, costs_us = {}, {}
    async with cluster.async_client(timeout=TIMEOUT_S) as client:
        bank, ledger = client.proxy(Bank), client.proxy(Ledger)
        loads: dict[str, Call] = {
            COMMANDS: lambda key: bank.transfer(key, "shop", 1),
            STATEMENTS: lambda key: ledger.book(key, 1),
            "puts": lambda key: client.kv.put(key, VALUE),
            QUERIES: bank.balance,
            "gets": client.kv.get,
        }
        for title, call in loads.items():
            await _repeat(call, WARM_UP_SHARE * seconds)
            began_s, cpu_s = time.monotonic(), cpu_seconds(pids)
            count = await _repeat(call, seconds)
            rates[title] = count / (time.monotonic() - began_s)
            costs_us[title] = 1e6 * (cpu_seconds(pids) - cpu_s) / count
        for first in range(0, records, RECORDS_PER_COMMAND):
            await bank.fill(first, min(RECORDS_PER_COMMAND, records - first))
        loops_s = []
        for _ in range(LOOPS):
            began_s = time.monotonic()
            assert await bank.owed() == sum(range(records))
            loops_s.append(time.monotonic() - began_s)
    return {
        **{f"{title}/s": rate for title, rate in rates.items()},
        f"{COMMANDS} ÷ puts": rates[COMMANDS] / rates["puts"],
        f"{STATEMENTS} ÷ puts": rates[STATEMENTS] / rates["puts"],
        f"{QUERIES} ÷ gets": rates[QUERIES] / rates["gets"],
        f"a query's loop over {records:,} records, µs a record": 1e6 * min(loops_s) / records,
        **{f"{title}, CPU of nodes and client, µs": cost for title, cost in costs_us.items()},
    }


async def _repeat(call: Call, seconds: float) -> int:
    """Keep calls in flight for a while, and return how many have ended."""
    count, ends_s = 0, time.monotonic() + seconds

    async def work() -> None:
        nonlocal count
        while True:
            count += 1
            await call(KEYS[count % len(KEYS)])
            if time.monotonic() >= ends_s:
                return

    await asyncio.gather(*(work() for _ in range(IN_FLIGHT)))
    return count


if __name__ == "__main__":
    directory, duration_ms, scale = sys.argv[1:]
    with zraft.start(objects=[Bank, Ledger], directory=Path(directory)) as local:
        records = math.ceil(float(scale) * RECORDS)
        say(json.dumps(asyncio.run(measure(local, int(duration_ms) / 1000, records))))
