"""Contenders: context managers that start a cluster and yield a function that measures it."""

import compileall
import contextlib
import json
import os
import shutil
import socket
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import msgspec
from msgspec.structs import replace

from scripts.benchmarks.cpu import cpu_s
from scripts.benchmarks.helper import Helper
from scripts.benchmarks.place import BUILD, NAME, Place, cpu_seconds
from scripts.benchmarks.yardstick import BareLoop
from tests.support.archives import untar
from zraft import clock
from zraft.cluster.control import Settings
from zraft.errors import ConfigError
from zraft.testing.bench.generator import Histogram, Load, succeeded
from zraft.testing.bench.generators import start_generators

ROOT = BUILD.parent
NODES = 3
KEYS = 1000
WARM_UP = 1_000
STEP_MS = 60_000


class Sample(msgspec.Struct, frozen=True, array_like=True):
    """One load on one contender. Processor time is per request."""

    per_s: float
    p50_ms: float
    p99_ms: float
    nodes_us: float  # of all nodes together
    generator_us: float
    gateway_us: float = 0  # of all etcd gateways together
    event_p99_ms: float = 0  # from a write's start to its event, if the load has watchers
    max_ms: float = 0  # the longest request; h2load's loads do not have it


Measure = Callable[[Load], Sample]
Contender = Callable[[Place], contextlib.AbstractContextManager[Measure]]


def sample(
    latencies: Histogram,
    elapsed_s: float,
    nodes_s: float,
    generator_s: float,
    gateways_s: float = 0,
) -> Sample:
    """Return the figures of a load, given the processor time that it took."""
    count = len(latencies)
    return Sample(
        per_s=count / elapsed_s,
        p50_ms=latencies.percentile_ms(50),
        p99_ms=latencies.percentile_ms(99),
        nodes_us=1e6 * nodes_s / count,
        generator_us=1e6 * generator_s / count,
        gateway_us=1e6 * gateways_s / count,
        max_ms=latencies.percentile_ms(100),
    )


def repeat_for(duration_ms: int) -> Iterator[None]:
    """Yield once, and then until the time is up."""
    until_ms = clock.now_ms() + duration_ms
    yield
    while clock.now_ms() < until_ms:
        yield


def time_each(call: Callable[[], object], duration_ms: int) -> Histogram:
    """Repeat a call for a while, and return its latencies."""
    latencies = Histogram()
    for _ in repeat_for(duration_ms):
        began_ns = clock.monotonic_ns()
        call()
        latencies.add(clock.monotonic_ns() - began_ns)
    return latencies


def versions(*programs: str) -> str | None:
    """Return the versions of programs; None if one is missing."""
    if not all(map(shutil.which, programs)):
        return None
    told = [subprocess.check_output([program, "--version"], text=True) for program in programs]
    return ", ".join(text.splitlines()[0].replace(" Version:", "") for text in told)


def free_addresses(count: int) -> list[str]:
    """Return addresses on the loopback interface that are not in use."""
    with contextlib.ExitStack() as stack:
        taken = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [f"127.0.0.1:{one.getsockname()[1]}" for one in taken]


def git(*words: str) -> bytes:
    """Return git's output for this checkout; raise ConfigError if it fails."""
    done = subprocess.run(["git", "-C", ROOT, *words], capture_output=True, check=False)
    if done.returncode:
        raise ConfigError(
            f"git {' '.join(words)} failed",
            why=done.stderr.decode().strip(),
            try_="a commit of this checkout; a shallow clone needs git fetch --unshallow",
        )
    return done.stdout


def check_out(commit: str, place: Place) -> Path:
    """Return a new directory with the program of a commit."""
    directory = place.make("source")
    untar(git("archive", commit, "zraft", "supervisor"), directory)
    # With PYTHONDONTWRITEBYTECODE, each of its processes would compile it again.
    assert compileall.compile_dir(directory, quiet=1)
    return directory


def version_at(commit: str) -> str:
    """Return the version of zraft at a commit."""
    return git("grep", "-h", "^__version__ = ", commit, "--", "zraft").decode().split('"')[1]


def environ_of(source: Path, place: Place) -> dict[str, str]:
    """Return an environment in which commands, helpers and nodes run the zraft of `source`."""
    path = os.pathsep.join(map(str, (source, source / "supervisor")))
    return {**place.environ(), "PYTHONPATH": path}


@contextlib.contextmanager
def cluster_of(
    source: Path,
    place: Place,
    nodes: int = NODES,
    transport: str = "ipc",
    settings: Settings | None = None,
) -> Iterator[list[int]]:
    """Run a cluster with the zraft of `source`, and yield the pids of its nodes."""
    environ = environ_of(source, place)
    words = [str(nodes), transport, str(place.sockets), str(place.data), json.dumps(settings)]
    with Helper("scripts.benchmarks.compare.holder", words, environ, end_ms=STEP_MS) as holder:
        yield [int(word) for word in holder.read_line(STEP_MS).split()]


@contextlib.contextmanager
def zraft(
    place: Place,
    *,
    source: Path = ROOT,
    nodes: int = NODES,
    transport: str = "ipc",
    age: int = WARM_UP,
    settings: Settings | None = None,
) -> Iterator[Measure]:
    """Run the nodes and the client of `source`, after `age` writes."""
    with (
        cluster_of(source, place, nodes, transport, settings) as pids,
        start_generators(NAME, 1, environ_of(source, place)) as generators,
    ):
        succeeded(generators.run(Load(count=age, keys=KEYS, outstanding=1000)))
        done = age

        def measure(load: Load) -> Sample:
            nonlocal done
            nodes_s, generator_s = cpu_seconds(pids), cpu_seconds(generators.pids)
            tally = succeeded(generators.run(replace(load, keys=KEYS, first=done)))
            nodes_s = cpu_seconds(pids) - nodes_s
            generator_s = cpu_seconds(generators.pids) - generator_s
            done += len(tally.latencies)
            return sample(tally.latencies, tally.until_s, nodes_s, generator_s)

        yield measure


@contextlib.contextmanager
def bare_loop(place: Place, *, nodes: int = NODES) -> Iterator[Measure]:
    """Run the yardstick. It takes a number of writes, so a warm-up finds how many fit."""
    with BareLoop(nodes, place.sockets, place.make("bare")) as bare:

        def measure(load: Load) -> Sample:
            shape = {"outstanding": load.outstanding, "size_bytes": load.size_bytes}
            trial = bare.load(count=min(5 * WARM_UP, 100 * load.outstanding), **shape).rates()
            count = load.count or 1 + int(trial.writes_per_s * load.duration_ms / 1000)
            nodes_s, generator_s = cpu_seconds(bare.pids), cpu_s()
            latencies = bare.load(count=count, **shape)
            nodes_us = 1e6 * (cpu_seconds(bare.pids) - nodes_s) / count
            generator_us = 1e6 * (cpu_s() - generator_s) / count
            rates = latencies.rates()
            figures = rates.writes_per_s, rates.p50_ms, rates.p99_ms, nodes_us, generator_us
            return Sample(*figures, max_ms=rates.max_ms)

        yield measure
