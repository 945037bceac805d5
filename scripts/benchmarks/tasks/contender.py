"""One release of zraft, with three nodes and one program of its own."""

import json
import subprocess
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from scripts.benchmarks.cpu import children_cpu_s, threads_cpu_ns
from scripts.benchmarks.place import open_place

PROGRAM = Path(__file__).with_name("program.py")
SETTLE_S = 0.2
IDLE_SHARE = 0.08  # of a core. Three nodes that use less have caught up, and written their files


class Cost(NamedTuple):
    cpu_s: float
    wall_s: float
    elections: int


class Contender:
    def __init__(self, python, place):
        self.directory = place.make("work")
        self._python = python
        self._options = {
            "cwd": self.directory,
            "env": place.environ() | {"PYTHONPATH": str(PROGRAM.parent)},
            "stdout": subprocess.PIPE,
            "text": True,
        }
        self._idle_share = 0
        self.program = None

    def start(self, *words, **options):
        return subprocess.Popen([self._python, *words], **self._options, **options)

    def zraft(self, *words, check=True):
        command = [self._python, "-m", "zraft", *words]
        return subprocess.run(command, check=check, **self._options).stdout

    def call(self, *call):
        """Call a function of the program, whose connections and caches stay."""
        print(json.dumps(call), file=self.program.stdin, flush=True)
        return json.loads(self.program.stdout.readline())

    def call_anew(self, *call):
        """Call it in a new process."""
        with self.start(PROGRAM, stdin=subprocess.PIPE) as process:
            return json.loads(process.communicate(json.dumps(call))[0])

    def measure_idle_nodes(self):
        pids = [node["pid"] for node in self._nodes()]
        began_cpu_s, began_s = settled_cpu_s(pids), time.monotonic()
        time.sleep(1)
        self._idle_share = (settled_cpu_s(pids) - began_cpu_s) / (time.monotonic() - began_s)

    def measure(self, task):
        """Return a task's result and cost. It pays only for the snapshots that it causes alone."""
        self.zraft("snapshot", "take", "all", "--quiet", "--timeout", "120s")
        nodes = self._nodes()
        pids = [self.program.pid, *(node["pid"] for node in nodes)]
        began_cpu_s, began_s = settled_cpu_s(pids), time.monotonic()
        result = task()
        wall_s = time.monotonic() - began_s
        cpu_s = settled_cpu_s(pids) - began_cpu_s
        cpu_s -= self._idle_share * (time.monotonic() - began_s)
        return result, Cost(cpu_s, wall_s, _term(self._nodes()) - _term(nodes))

    def _nodes(self):
        status = self.zraft("cluster", "status", "--json", check=False)  # it may have a warning
        return json.loads(status)["nodes"]


def _term(nodes):
    return max(node["term"] for node in nodes)


def settled_cpu_s(pids):
    used_ns = threads_cpu_ns(pids)
    while True:
        time.sleep(SETTLE_S)
        before_ns, used_ns = used_ns, threads_cpu_ns(pids)
        if used_ns - before_ns < IDLE_SHARE * SETTLE_S * 1e9:
            return used_ns / 1e9 + children_cpu_s()


@contextmanager
def open_contender(python, directory, transport, *, with_class):
    with ExitStack() as stack:
        one = Contender(python, stack.enter_context(open_place(directory)))
        stack.callback(one.zraft, "cluster", "down", "--purge", "--yes", "--quiet", check=False)
        classes = ["--object", "program:Depot"] if with_class else []
        shape = ["--nodes", "3", "--transport", transport, "--http", "off"]
        one.zraft("cluster", "up", "--quiet", *shape, *classes)
        one.program = stack.enter_context(one.start(PROGRAM, stdin=subprocess.PIPE))
        one.measure_idle_nodes()
        yield one
