"""`bench sqlite-large`: the processor time that a large database costs, beside a local file's.

Unless a task is warm, each run has a new process, on a host where another one is idle. It counts
from `connect` to `close`, with three nodes over tcp, less what idle nodes use. The file is in the
kernel's cache. A result that differs from the file's ends the benchmark.
"""

import json
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack, contextmanager, nullcontext
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple

import psutil

from scripts.benchmarks.command import natural, tell, write
from scripts.benchmarks.cpu import threads_cpu_ns
from scripts.benchmarks.place import NAME, open_cluster, open_place
from scripts.benchmarks.sqlite.mailbox import COPY, HOT_ROWS, SCAN, Mailbox
from scripts.benchmarks.sqlite.timing import ratio_of
from scripts.benchmarks.tasks.contender import settled_cpu_s
from zraft.sqlite.store.layout import Keys

PROGRAM = Path(__file__).with_name("statements.py")
DATABASE = "mail"
WARM_UP = 2  # rounds of a warm task that do not count
WARM_ROUNDS = 3  # for each round of the others, because they are short


class Task(NamedTuple):
    title: str
    statements: Callable[[], list[str]]
    before: str = ""
    """What happens before each run: "empty", "commits", "gap", or nothing.

    A "warm" task keeps its processes for all rounds.
    """
    writes: bool = False


def tasks_of(mail):
    return [
        Task("a scan on an empty host", lambda: SCAN, "empty"),
        Task("a scan", lambda: SCAN),
        Task("`foreign_key_check`", lambda: ["PRAGMA foreign_key_check"]),
        Task("5,000 rows by key", lambda: mail.by_key(5000)),
        Task("1 % of the rows by an index", lambda: mail.by_index(1)),
        Task("10 % of the rows by an index", lambda: mail.by_index(10)),
        Task("a new process's first page of 20 rows", lambda: mail.by_key(20)),
        Task("1 % by an index, after 300 commits elsewhere", lambda: mail.by_index(1), "commits"),
        Task("1 % by an index, after a gap", lambda: mail.by_index(1), "gap"),
        Task("a scan, after a gap", lambda: SCAN, "gap"),
        Task("100 warm pages", lambda: mail.pages(100), "warm"),
        Task("500 warm single reads", lambda: mail.reads(500, among=HOT_ROWS), "warm"),
        Task("100 small commits", lambda: mail.commits(100, among=HOT_ROWS), "warm", writes=True),
        Task("a copy of 10 % into free pages", lambda: COPY, "warm", writes=True),
    ]


def parser(words):
    words.add_argument("--megabytes", type=natural, default=200)
    words.add_argument("--rounds", type=natural, default=5)
    words.add_argument("--seed", type=natural, default=1)
    words.add_argument("--only", nargs="+", default=[""], help="the rows with one of these texts")
    words.add_argument("--against", metavar="PYTHON", help="another release, for the warm rows")
    words.add_argument("--dir", help="a directory on the disk to measure")


def main(options):
    mail = Mailbox(options.megabytes, options.seed)
    settings = {"store": {"max_bytes": max(2048, 2560 * options.megabytes // 1000) << 20}}
    with (
        open_place(options.dir) as place,
        open_cluster(place, 3, transport="tcp", http="off", settings=settings),
        ExitStack() as stack,
    ):
        bench = Bench(place, mail, stack, [sys.executable, *filter(None, [options.against])])
        heads = ["task", "a file", "client", "nodes", "÷ a file", "memory"]
        heads += ["÷ the other release"] * bool(options.against)
        write(f"| {' | '.join(heads)} |")
        write("|---" * len(heads) + "|")
        for task in tasks_of(mail):
            if any(text in task.title for text in options.only):
                tell(task.title)
                write(line_of(task, bench.rounds(task, options.rounds)))
    return 0


class Cost(NamedTuple):
    client_s: float
    nodes_s: float
    megabytes: float


def line_of(task, rounds):
    file, ours, *others = zip(*rounds, strict=True)

    def totals(costs):
        return [cost.client_s + cost.nodes_s for cost in costs]

    client_s, nodes_s, megabytes = zip(*ours, strict=True)
    cells = [f"{median(times):.3f} s" for times in (totals(file), client_s, nodes_s)]
    cells += [ratio_of(totals(ours), totals(file)), f"{max(megabytes):.0f} MB"]
    cells += [ratio_of(totals(ours), totals(other)) for other in others]
    return f"| {task.title} | {' | '.join(cells)} |"


class Host:
    """A directory for cache files, and the program that runs there."""

    def __init__(self, place, python, module="zraft.sqlite"):
        own = {"XDG_CACHE_HOME": str(place.make("host")), "ZRAFT_CLUSTER": NAME}
        self._command = [python, "-P", PROGRAM, module, DATABASE]
        self._options = {"env": place.environ() | own, "cwd": place.data, "text": True}
        self._idle = ExitStack()
        self.is_warm = False

    @contextmanager
    def process(self):
        """Yield a function that runs statements in a new process."""
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        with subprocess.Popen(self._command, **pipes, **self._options) as process:

            def run(statements):
                print(json.dumps(statements), file=process.stdin, flush=True)
                return json.loads(process.stdout.readline())

            process.stdout.readline()  # it has imported its module
            yield run

    def run(self, statements):
        with self.process() as run:
            return run(statements)

    def empty(self):
        """Replace the idle process, with which the cache file ends."""
        self.close()
        self._idle.enter_context(self.process())(["SELECT * FROM accounts LIMIT 1"])
        self.is_warm = False

    def close(self):
        self._idle.close()


class Bench:
    def __init__(self, place, mail, stack, pythons):
        self._mail, self._place = mail, place
        self._nodes = [one.pid for one in psutil.Process().children(recursive=True)]
        tell("creating and importing the database")
        mail.create(place.data / DATABASE)
        command = [sys.executable, "-m", "zraft", "-C", NAME, "sqlite", "import", DATABASE]
        subprocess.run([*command, place.data / DATABASE, "-q"], env=place.environ(), check=True)
        tell(f"it has {(place.data / DATABASE).stat().st_size / 1e6:,.0f} MB")
        self._file = Host(place, sys.executable, "sqlite3")
        self._elsewhere = Host(place, sys.executable)
        self._hosts = [Host(place, python) for python in pythons]
        for host in self._hosts:
            stack.callback(host.close)
            host.empty()
        began_cpu_s, began_s = self._settled_s(), time.monotonic()
        time.sleep(2)
        self._idle_share = (self._nodes_s() - began_cpu_s) / (time.monotonic() - began_s)

    def rounds(self, task, count):
        """Return the costs in each round: the file's, ours, and for a warm task the other's."""
        is_warm = task.before == "warm"
        hosts, rounds = [self._file, *self._hosts[: None if is_warm else 1]], []
        with ExitStack() as stack:
            kept = {host: stack.enter_context(host.process()) for host in hosts if is_warm}
            for number in range(WARM_UP + WARM_ROUNDS * count if is_warm else count):
                statements, results = task.statements(), {}
                self._prepare(task)
                for host in reversed(hosts) if number % 2 else hosts:
                    with nullcontext(kept[host]) if is_warm else host.process() as run:
                        results[host] = self._measure(host, task, partial(run, statements))
                assert len({digest for digest, _ in results.values()}) == 1, f"{task.title} differs"
                if task.writes and len(hosts) > 2:  # the cluster's database has had them twice
                    kept[self._file](statements)
                rounds.append([results[host][1] for host in hosts])
        return rounds[WARM_UP * is_warm :]

    def _prepare(self, task):
        ours = self._hosts[0]
        if task.before == "empty":
            ours.empty()
        elif not ours.is_warm:
            ours.run(["PRAGMA quick_check"])
            ours.is_warm = True
        if task.before in {"commits", "gap"}:
            commits = self._mail.commits(300)
            self._file.run(["PRAGMA synchronous = OFF", *commits])
            self._elsewhere.run(commits)
        if task.before == "gap":  # as a commit of more than 16 MiB makes one
            drop = "kv", "delete", Keys(DATABASE).hints.decode(), "--prefix", "-q"
            command = [sys.executable, "-m", "zraft", "-C", NAME, *drop]
            subprocess.run(command, env=self._place.environ(), check=True)

    def _measure(self, host, task, run):
        if host is self._file:
            digest, cpu_s, megabytes = run()
            return digest, Cost(cpu_s, 0, megabytes)
        began_cpu_s, began_s = self._settled_s(), time.monotonic()
        digest, cpu_s, megabytes = run()
        nodes_s = (self._settled_s() if task.writes else self._nodes_s()) - began_cpu_s
        nodes_s -= self._idle_share * (time.monotonic() - began_s)
        return digest, Cost(cpu_s, max(0, nodes_s), megabytes)

    def _nodes_s(self):
        return threads_cpu_ns(self._nodes) / 1e9

    def _settled_s(self):
        settled_cpu_s(self._nodes)
        return self._nodes_s()
