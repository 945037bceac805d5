"""`bench jobs`: how many jobs per second worker processes take from a backlog, beside RQ.

zraft has three nodes, and RQ one Redis with `appendfsync always`, on the same disk. The jobs do
nothing. The workers begin together. The clock runs from when a tenth of the backlog is gone, so
their start does not count, until a tenth is left. The contenders alternate in each round.

This needs `redis-server` (apt install redis-server) and RQ (pip install rq).
Run as a program, this module is a worker.
"""

import argparse
import asyncio
import importlib
import platform
import re
import subprocess
import sys
from collections import defaultdict
from contextlib import ExitStack, contextmanager, suppress
from datetime import UTC, datetime
from importlib.metadata import version
from itertools import product
from operator import truediv
from pathlib import Path
from statistics import median
from typing import NamedTuple

import zraft
from scripts.benchmarks.command import natural, tell, write
from scripts.benchmarks.place import NAME, open_cluster, open_place
from tests.cluster.harness import wait_until
from zraft import clock

MODULE = "scripts.benchmarks.jobs"
RQ_WORKERS = ("Worker", "SimpleWorker")
POLL_MS = 20
BATCH = 100
PAGE = Path(__file__).parents[2] / "docs/reference/performance.md"


class Contender(NamedTuple):
    title: str
    backlog: int  # times --jobs, so that each measurement lasts for seconds
    processes: tuple[int, ...] = (1, 8)


CONTENDERS = {
    "Worker": Contender("RQ's default `Worker`", 1),
    "SimpleWorker": Contender("RQ's `SimpleWorker`", 2),
    "work": Contender("`work`", 4),
    "consume": Contender("a loop of `consume`", 1),
    "tasks": Contender("`work` with 16 tasks", 10, (1,)),
    "threads": Contender("`work` with 16 threads", 10, (1,)),
}
RATIOS = [  # of two contenders with so many processes, and its aim
    ("work", "SimpleWorker", 1, 2),
    ("work", "SimpleWorker", 8, 1.5),
    ("tasks", "consume", 1, 8),
    ("threads", "consume", 1, 8),
]


def parser(words):
    words.add_argument("--jobs", type=natural, default=500, help="faster workers get more")
    words.add_argument("--rounds", type=natural, default=3)
    words.add_argument("--only", nargs="+", choices=CONTENDERS, default=[*CONTENDERS])
    words.add_argument("--dir", help="a directory on the disk to measure")
    words.add_argument("--write", action="store_true", help=f"put the figures into {PAGE.name}")


def main(options: argparse.Namespace) -> int:
    rates = defaultdict(list)
    with open_place(options.dir) as place:
        for _, workers, name in product(range(options.rounds), (1, 8), options.only):
            if workers not in (contender := CONTENDERS[name]).processes:
                continue
            backlog = rq_backlog if name in RQ_WORKERS else zraft_backlog
            with backlog(place, options.jobs * contender.backlog) as (address, size):
                rate = drain([name, address], workers, size, place)
            rates[name, workers].append(rate)
            tell(f"{name}, {workers} workers: {rate:,.0f} jobs/s")
    write(figures := "\n".join(tables(rates)))
    if options.write:
        page = PAGE.read_text("utf-8")
        PAGE.write_text(with_figures(page, f"{figures}\n\n{method(options)}"), "utf-8")
    return 0


def tables(rates):
    def cell(found, form):
        if not found:
            return "not measured"
        return f"{median(found):{form}} ({min(found):{form}} to {max(found):{form}})"

    yield "| jobs per second | one process | eight processes |\n|---|---|---|"
    for name, contender in CONTENDERS.items():
        one, eight = (cell(rates[name, workers], ",.0f") for workers in (1, 8))
        yield f"| {contender.title} | {one} | {eight} |"
    yield "\n| ratio | processes | measured | aim |\n|---|---|---|---|"
    for ours, other, workers, aim in RATIOS:
        ratios = [*map(truediv, rates[ours, workers], rates[other, workers])]
        title = f"{CONTENDERS[ours].title} ÷ {CONTENDERS[other].title}"
        yield f"| {title} | {workers} | {cell(ratios, '.1f')} | {aim} |"


def method(options):
    redis = re.search(r"v=(\S+)", subprocess.check_output(["redis-server", "-v"], text=True))[1]
    processor = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text("utf-8"))
    day = datetime.fromtimestamp(clock.wall_time_ns() / 1e9, UTC).date()
    return (
        f"`scripts/bench jobs --jobs {options.jobs} --rounds {options.rounds} --write`, {day}."
        f" zraft {zraft.__version__}, RQ {version('rq')}, Redis {redis},"
        f" {processor[1] if processor else platform.machine()}."
    )


def with_figures(page, figures):
    """Replace the page's tables, and the line below them that says how they were measured."""
    before, after = re.split(r"(?s)\| jobs per second \|.*?`scripts/bench jobs [^\n]*", page)
    return before + figures + after


@contextmanager
def zraft_backlog(place, jobs):
    async def fill():
        async with zraft.AsyncClient(NAME, timeout=60, environ=place.environ()) as client:
            for first in range(0, jobs, BATCH):
                numbers = range(first, min(jobs, first + BATCH))
                await asyncio.gather(*map(client.queue("jobs").put, numbers))

    with open_cluster(place, 3), zraft.Client(NAME, timeout=60, environ=place.environ()) as client:
        asyncio.run(fill())
        yield NAME, client.queue("jobs").size


@contextmanager
def rq_backlog(place, jobs):
    redis, rq = map(importlib.import_module, ("redis", "rq"))
    socket, data = place.sockets / "redis", place.data / f"redis-{clock.now_ns()}"
    data.mkdir()
    words = ["redis-server", "--port", "0", "--unixsocket", socket, "--dir", data, "--save", ""]
    with running([*words, "--appendonly", "yes", "--appendfsync", "always"]):
        connection = redis.Redis(unix_socket_path=str(socket))

        def answers():
            with suppress(redis.ConnectionError):
                return connection.ping()

        wait_until("Redis answers", answers, timeout_ms=30_000)
        queue = rq.Queue("jobs", connection=connection)
        # zraft keeps no result either.
        calls = [queue.prepare_data("builtins.abs", (n,), result_ttl=0) for n in range(jobs)]
        queue.enqueue_many(calls)
        yield str(socket), lambda: queue.count


@contextmanager
def running(words, **options):
    with subprocess.Popen(words, **{"stdout": subprocess.DEVNULL, **options}) as process:
        try:
            yield process
        finally:
            process.kill()


def drain(words, workers, size, place):
    """Start workers, and return the jobs per second between two sizes of the queue."""
    total, pipes = size(), {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with ExitStack() as stack:
        program = [sys.executable, "-m", MODULE, *words]
        processes = [
            stack.enter_context(running(program, env=place.environ(), **pipes))
            for _ in range(workers)
        ]
        for process in processes:
            assert process.stdout.readline(), "a worker has failed"
        for process in processes:
            process.stdin.close()
        marks = []
        for share in (0.9, 0.1):
            while (left := size()) > share * total:
                assert all(process.poll() is None for process in processes), "a worker has ended"
                clock.pause(POLL_MS)
            marks.append((left, clock.now_ns()))
        # RQ's forks end with their jobs, so none is left once the queue is empty.
        wait_until("the queue is empty", lambda: size() == 0 or None, timeout_ms=600_000)
    (first, began_ns), (last, ended_ns) = marks
    return 1e9 * (first - last) / (ended_ns - began_ns)


def await_start():
    print(flush=True)
    sys.stdin.read()


def handle(job):
    abs(job.value)


async def work_in_tasks(address):
    async def handle_async(job):
        handle(job)

    async with zraft.AsyncClient(address, timeout=60) as client:
        await client.queue("jobs").work(handle_async, concurrency=16)


def work_for_zraft(contender, address):
    queue = zraft.Client(address, timeout=60).queue("jobs")
    await_start()
    if contender == "tasks":
        asyncio.run(work_in_tasks(address))
    elif contender == "consume":
        while True:
            with queue.consume(keep_waiting=True) as job:
                handle(job)
    else:
        queue.work(handle, concurrency=16 if contender == "threads" else 1)


def work_for_rq(contender, address):
    redis, rq = map(importlib.import_module, ("redis", "rq"))
    worker = getattr(rq, contender)(["jobs"], connection=redis.Redis(unix_socket_path=address))
    await_start()
    worker.work(logging_level="WARNING")


if __name__ == "__main__":
    (work_for_rq if sys.argv[1] in RQ_WORKERS else work_for_zraft)(*sys.argv[1:])
