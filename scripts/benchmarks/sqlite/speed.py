"""`bench sqlite`: `zraft.sqlite` beside dqlite and PostgreSQL, with three servers each, and a file.

This needs Debian's packages go-dqlite and postgresql, and from PyPI psycopg and dqlite-dbapi.
docs/reference/performance.md has the method.
"""

import json
import os
import subprocess
import sys
from contextlib import ExitStack, closing
from functools import partial
from itertools import count
from statistics import median
from typing import NamedTuple

import zraft
from scripts.benchmarks.command import natural, positive, tell, write
from scripts.benchmarks.place import BUILD, NAME, open_cluster, open_place
from scripts.benchmarks.sqlite import loads, servers
from scripts.benchmarks.sqlite.timing import median_ms, ratio_of
from zraft import clock
from zraft.cluster.control import Cluster

OTHER = "the other release"
# Another release gets these scripts, but first imports its own zraft.
WORKER = (
    f"import runpy, sys, zraft; sys.path.insert(0, {str(BUILD.parent)!r});"
    f" runpy.run_module({loads.__name__!r}, run_name='__main__')"
)
PEERS = {"dqlite": servers.dqlite, "PostgreSQL": servers.postgres, "file": servers.file}


class Row(NamedTuple):
    title: str
    load: str
    processes: int = 0  # none: one process measures each call
    threads: int = 1


ROWS = [
    Row("one read", "read"),
    Row("a new connection and one read", "connect_and_read"),
    Row("20 reads in a transaction", "read_20"),
    Row("a commit of one row", "commit"),
    Row("a commit of 100 statements", "commit_100"),
    Row("each commit, with 4 processes", "commit", 4),
    Row("each commit, with 16 processes", "commit", 16),
    Row("each commit, with 8 threads", "commit", 1, 8),
    Row("each web request, with 4 processes", "request", 4),
    Row("each web request, with 8 threads", "request", 1, 8),
]


def parser(words):
    words.add_argument("--rounds", type=natural, default=5)
    words.add_argument("--seconds", type=positive, default=1.0, help="of each measurement")
    words.add_argument("--peers", nargs="*", choices=PEERS, default=[*PEERS])
    words.add_argument("--only", default="", help="the rows with this text")
    words.add_argument("--against", metavar="PYTHON", help="another release, with its own nodes")
    words.add_argument("--round-trip-ms", type=int, default=0, help="added for zraft alone")
    words.add_argument("--sync-ms", type=int, default=0, help="added for zraft alone")
    words.add_argument("--dir", help="a directory on the disk to measure")


def main(options):
    rows = [row for row in ROWS if options.only in row.title]
    with ExitStack() as stack:
        place = stack.enter_context(open_place(options.dir))
        stack.enter_context(open_cluster(place, 3, transport="tcp", http="off"))
        os.environ.update(place.environ())
        addresses = {"zraft": NAME}
        if options.against:
            addresses[OTHER] = stack.enter_context(servers.release(options.against))
        for name in addresses.values():
            slow_down(name, options)
        addresses |= {peer: stack.enter_context(PEERS[peer](place)) for peer in options.peers}
        for system, where in addresses.items():
            with closing(loads.Session(system, where)) as session:
                session.create()
        most, seeds = max(1, *(row.processes for row in rows)), count()
        workers = dict.fromkeys(addresses, start_workers(stack, sys.executable, most, options))
        if options.against:
            workers[OTHER] = start_workers(stack, options.against, most, options)
        kv = stack.enter_context(zraft.Client(NAME, timeout=30)).kv

        def measure(row, system):
            order = [system, addresses[system], row.load, row.threads, options.seconds]
            if row.processes:
                return ms_for_each(workers[system][: row.processes], order, seeds)
            return ask(workers[system][:1], [json.dumps(["time_each_call", *order, next(seeds)])])

        for system in addresses:  # or the workers' imports would compete with the first rows
            measure(Row("", "read", most), system)
        peers = [*addresses][1:]
        write("| ms | zraft |" + "".join(f" {peer} | ratio |" for peer in peers))
        write("|---" * (2 + 2 * len(peers)) + "|")
        plain = {"get": partial(kv.get, "plain"), "put": partial(kv.put, "plain", "1")}
        units = {name: [] for name in plain}
        for row in rows:
            tell(row.title)
            rounds = []
            for _ in range(options.rounds):
                rounds.append([measure(row, system) for system in addresses])
                for name, call in plain.items():
                    units[name].append(median_ms(call, options.seconds / 10))
            write(line_of(row.title, rounds))
        for name, times in units.items():
            write(f"| a plain `kv.{name}` | {median(times):.2f} |" + " | |" * len(peers))
    return 0


def slow_down(name, options):
    with closing(Cluster.open(name, os.environ)) as cluster:
        faults = cluster.faults
        if options.round_trip_ms:  # in one direction of each pair
            links = [link for link in faults.all_links() if link[0] < link[1]]
            faults.delay(links, options.round_trip_ms)
        if options.sync_ms:
            faults.disk_slow("all", options.sync_ms)


def line_of(title, rounds):
    ours, *peers = zip(*rounds, strict=True)
    line = f"| {title} | {median(ours):.2f} |"
    for theirs in peers:
        line += f" {median(theirs):.2f} | {ratio_of(ours, theirs)} |"
    return line


def start_workers(stack, python, number, options):
    command = [python, "-P", "-c", WORKER, str(options.round_trip_ms)]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "bufsize": 1}
    workers = [stack.enter_context(subprocess.Popen(command, **pipes)) for _ in range(number)]
    for worker in workers:
        stack.callback(worker.kill)
    return workers


def ask(workers, lines):
    for worker, line in zip(workers, lines, strict=True):
        worker.stdin.write(line + "\n")
    return sum(float(worker.stdout.readline()) for worker in workers)


def ms_for_each(workers, order, seeds):
    """Return the elapsed time, divided by all that the workers have done in it."""
    ask(workers, [json.dumps(["repeat_in_threads", *order, next(seeds)]) for _ in workers])
    began_ns = clock.now_ns()
    done = ask(workers, ["start"] * len(workers))
    return (clock.now_ns() - began_ns) / 1e6 / done
