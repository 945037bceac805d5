"""`bench sqlite`: `zraft.sqlite` beside dqlite and PostgreSQL, each with three servers.

This needs Debian's packages go-dqlite and postgresql, and from PyPI psycopg and dqlite-dbapi.
docs/reference/performance.md has the method.
"""

import json
import os
import subprocess
import sys
from contextlib import ExitStack
from functools import partial
from itertools import count
from statistics import median
from typing import NamedTuple

import zraft
from scripts.benchmarks.command import natural, positive, tell, write
from scripts.benchmarks.place import NAME, open_cluster, open_place
from scripts.benchmarks.sqlite import loads, servers
from scripts.benchmarks.sqlite.timing import median_ms, ratio_of
from zraft import clock

PEERS = {"dqlite": servers.dqlite, "PostgreSQL": servers.postgres}


class Row(NamedTuple):
    title: str
    load: str
    processes: int = 0  # none: this process measures each call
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
    words.add_argument("--dir", help="a directory on the disk to measure")


def main(options):
    rows = [row for row in ROWS if options.only in row.title]
    with ExitStack() as stack:
        place = stack.enter_context(open_place(options.dir))
        stack.enter_context(open_cluster(place, 3, transport="tcp", http="off"))
        os.environ.update(place.environ())
        addresses = {"zraft": NAME}
        addresses |= {peer: stack.enter_context(PEERS[peer](place)) for peer in options.peers}
        sessions = {system: loads.Session(system, where) for system, where in addresses.items()}
        for session in sessions.values():
            stack.callback(session.close)
            session.create()
        workers = [start_worker(stack) for _ in range(max(row.processes for row in rows))]
        kv, seeds = stack.enter_context(zraft.Client(NAME, timeout=30)).kv, count()

        def measure(row, system):
            if not row.processes:
                return median_ms(getattr(sessions[system], row.load), options.seconds)
            order = [system, addresses[system], row.load, row.threads, options.seconds]
            return ms_for_each(workers[: row.processes], order, seeds)

        if workers:  # or their imports would compete with the first rows
            measure(Row("", "read", len(workers)), "zraft")
        write("| ms | zraft |" + "".join(f" {peer} | ratio |" for peer in options.peers))
        write("|---" * (2 + 2 * len(options.peers)) + "|")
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
            write(f"| a plain `kv.{name}` | {median(times):.2f} |" + " | |" * len(options.peers))
    return 0


def line_of(title, rounds):
    ours, *peers = zip(*rounds, strict=True)
    line = f"| {title} | {median(ours):.2f} |"
    for theirs in peers:
        line += f" {median(theirs):.2f} | {ratio_of(ours, theirs)} |"
    return line


def start_worker(stack):
    command = [sys.executable, "-m", loads.__name__]
    worker = stack.enter_context(
        subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1
        )
    )
    stack.callback(worker.kill)
    return worker


def ms_for_each(workers, order, seeds):
    """Return the elapsed time, divided by all that the workers have done in it."""

    def ask(lines):
        for worker, line in zip(workers, lines, strict=True):
            worker.stdin.write(line + "\n")
        return sum(int(worker.stdout.readline()) for worker in workers)

    ask([json.dumps([*order, next(seeds)]) for _ in workers])
    began_ns = clock.now_ns()
    done = ask(["start"] * len(workers))
    return (clock.now_ns() - began_ns) / 1e6 / done
