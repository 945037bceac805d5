"""A helper that starts a cluster, and runs the loads of the part `classes` when it is asked to.

Its arguments are `<directory> <records>`. It is a process of its own so that PYTHONPATH can give
it the zraft of a release. Each line of its input gets one line back:

    [title, seconds]    [calls, elapsed seconds, processor seconds of nodes and client]
    null                the seconds of a query's loop over all records
"""

import asyncio
import json
import os
import sys
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

import zraft
from scripts.benchmarks.compare.bank import Bank, Ledger
from scripts.benchmarks.helper import say, say_ready
from scripts.benchmarks.place import cpu_seconds
from zraft.local import LocalCluster

IN_FLIGHT = 64
KEYS = [f"account{number}" for number in range(1_000)]
VALUE = b"v" * 256
RECORDS = 10_000
RECORDS_PER_COMMAND = 500
LOOPS = 5
TIMEOUT_S = 60

COMMANDS = "a class's commands"
STATEMENTS = "a database's commands"
QUERIES = "a class's queries"
PLAIN_PUTS = "sessionless puts"
TITLES = COMMANDS, STATEMENTS, QUERIES, "puts", PLAIN_PUTS, "gets"

Call = Callable[[str], Awaitable[object]]


async def serve(cluster: LocalCluster, records: int) -> None:
    """Answer the lines of the input."""
    pids = [os.getpid(), *(row.pid for row in cluster.up().table().values())]
    async with (
        cluster.async_client(timeout=TIMEOUT_S) as client,
        cluster.async_client(timeout=TIMEOUT_S, once=False) as plain,
    ):
        bank, ledger = client.proxy(Bank), client.proxy(Ledger)
        loads: dict[str, Call] = {
            COMMANDS: lambda key: bank.transfer(key, "shop", 1),
            STATEMENTS: lambda key: ledger.book(key, 1),
            "puts": lambda key: client.kv.put(key, VALUE),
            PLAIN_PUTS: lambda key: plain.kv.put(key, VALUE),
            QUERIES: bank.balance,
            "gets": client.kv.get,
        }
        say_ready()
        while line := await asyncio.to_thread(sys.stdin.readline):
            if (asked := json.loads(line)) is None:
                say(json.dumps(await _time_loop(bank, records)))
                continue
            title, seconds = asked
            began_s, cpu_s = time.monotonic(), cpu_seconds(pids)
            count = await _repeat(loads[title], seconds)
            say(json.dumps([count, time.monotonic() - began_s, cpu_seconds(pids) - cpu_s]))


async def _time_loop(bank: zraft.AsyncProxy[Bank], records: int) -> float:
    for first in range(0, records, RECORDS_PER_COMMAND):
        await bank.fill(first, min(RECORDS_PER_COMMAND, records - first))
    loops_s = []
    for _ in range(LOOPS):
        began_s = time.monotonic()
        assert await bank.owed() == sum(range(records))
        loops_s.append(time.monotonic() - began_s)
    return min(loops_s)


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
    directory, records = sys.argv[1:]
    with zraft.start(objects=[Bank, Ledger], directory=Path(directory)) as local:
        asyncio.run(serve(local, int(records)))
