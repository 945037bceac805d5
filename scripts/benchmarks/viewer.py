"""`bench viewer`: the processor time that one dashboard viewer costs the cluster.

Rounds without a viewer alternate with rounds in which one viewer reads the page's stream, under the
same writes. The difference covers all processes of the cluster: the web process reads and streams
events, and the nodes log every message. The browser and the writer are not counted.

Run as a program, this module is the viewer: it reads until its standard input is closed.
"""

import argparse
import http.client
import os
import select
import sys
from collections.abc import Iterator, Sequence
from statistics import median

import msgspec
import psutil

from scripts.benchmarks.cluster_load import KEYS, ClusterLoad
from scripts.benchmarks.command import tell, write
from scripts.benchmarks.helper import Helper, say_ready
from scripts.benchmarks.place import (
    NAME,
    Host,
    Place,
    cpu_seconds,
    describe_host,
    open_cluster,
    open_place,
)
from zraft import clock
from zraft.cluster.connect.ports import HIGHEST_PORT, can_bind
from zraft.errors import Unavailable
from zraft.topology.addresses import FIRST_PORT
from zraft.topology.paths import LOOPBACK
from zraft.web.page import TRACE_MS
from zraft.web.tokens import KEY_HEADER, DashboardTokens, read_tokens

MODULE = "scripts.benchmarks.viewer"
SCHEMA = "zraft.bench.viewer/1"
SIZE_BYTES = 128
START_MS = 15_000
SETTLE_MS = 1_000
READ_BYTES = 1 << 20
STDIN = 0


class Round(msgspec.Struct, frozen=True, kw_only=True):
    """Shares of one core: all processes of the cluster, and the web process alone."""

    unseen: float
    seen: float
    web: float

    @property
    def viewer(self) -> float:
        """What the viewer costs."""
        return self.seen - self.unseen


class Load(msgspec.Struct, frozen=True, kw_only=True):
    """All rounds with the same number of writes per second."""

    writes_per_s: int
    viewer: float
    web: float
    rounds: list[Round]


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """The results of a run."""

    schema: str
    nodes: int
    seconds: int
    host: Host
    loads: list[Load]


class Watched:
    """A cluster that serves its page, and a client that writes to it."""

    def __init__(self, place: Place, load: ClusterLoad) -> None:
        """Wait until the page is served."""
        self._load = load
        self._written = 0
        self._tokens = _wait_for_tokens(place)
        supervisor = next(
            child for child in psutil.Process().children() if "zraft_supervisor" in child.cmdline()
        )
        running = supervisor.children(recursive=True)
        self._pids = [supervisor.pid, *(process.pid for process in running)]
        self._web = [process.pid for process in running if "zraft.web" in process.cmdline()]
        assert self._web, "the web process answers, but is no child of the supervisor"

    def rounds(self, count: int, seconds: int, writes_per_s: int) -> Iterator[Round]:
        """Measure in turn without and with a viewer."""
        for _ in range(count):
            unseen, _ = self._used(seconds, writes_per_s)
            with Helper(MODULE, [self._tokens.address, self._tokens.look]) as viewer:
                viewer.wait_ready()
                self._write(SETTLE_MS, writes_per_s)  # the existing log is read once
                seen, web = self._used(seconds, writes_per_s)
            clock.pause(TRACE_MS)  # the nodes log every message for this long
            yield Round(unseen=unseen, seen=seen, web=web)

    def _used(self, seconds: int, writes_per_s: int) -> tuple[float, float]:
        """Return the shares of a core that all processes, and the web process, use meanwhile."""
        before = cpu_seconds(self._pids), cpu_seconds(self._web)
        began_ns = clock.monotonic_ns()
        self._write(seconds * 1000, writes_per_s)
        took_s = (clock.monotonic_ns() - began_ns) / 1e9
        after = cpu_seconds(self._pids), cpu_seconds(self._web)
        return (after[0] - before[0]) / took_s, (after[1] - before[1]) / took_s

    def _write(self, for_ms: int, writes_per_s: int) -> None:
        count = for_ms * writes_per_s // 1000
        if not count:
            clock.pause(for_ms)
            return
        self._load.put_at_rate(
            count=count, per_s=writes_per_s, size_bytes=SIZE_BYTES, first=self._written, keys=KEYS
        )
        self._written += count


def _wait_for_tokens(place: Place) -> DashboardTokens:
    began_ms = clock.now_ms()
    while clock.now_ms() - began_ms < START_MS:
        tokens = read_tokens(place.data / "h" / NAME)
        if tokens is not None and tokens.is_open():
            return tokens
        clock.pause(50)
    raise Unavailable(f"the web process did not answer within {START_MS} ms")


# ------------------------------------------------------------------------------------- as command


def parser(words: argparse.ArgumentParser) -> None:
    """Add the arguments of `bench viewer`."""
    words.add_argument("--nodes", type=int, default=5, help="the cluster's size (5)")
    words.add_argument(
        "--writes", type=int, nargs="+", default=[0, 50], help="writes per second (0 50)"
    )
    words.add_argument("--seconds", type=int, default=10, help="of each measurement (10)")
    words.add_argument("--rounds", type=int, default=3, help="without and with a viewer (3)")
    words.add_argument("--dir", help="where the data goes: a disk (default $TMPDIR, else build/)")
    words.add_argument("--json", action="store_true", help="print one JSON document")


def main(options: argparse.Namespace) -> int:
    """Measure, and print."""
    port = next(port for port in range(FIRST_PORT, HIGHEST_PORT) if can_bind(port))
    with (
        open_place(options.dir) as place,
        open_cluster(place, options.nodes, http=f"{LOOPBACK}:{port}") as cluster,
        ClusterLoad(cluster.name, environ=place.environ()) as load,
    ):
        watched = Watched(place, load)
        loads = []
        for per_s in options.writes:
            rounds = []
            for one in watched.rounds(options.rounds, options.seconds, per_s):
                tell(line(per_s, one.unseen, one.viewer, one.web))
                rounds.append(one)
            loads.append(_sum_up(per_s, rounds))
        report = Report(
            schema=SCHEMA,
            nodes=options.nodes,
            seconds=options.seconds,
            host=describe_host(place),
            loads=loads,
        )
    if options.json:
        write(msgspec.json.format(msgspec.json.encode(report)).decode())
    else:
        write(f"medians of {options.rounds} rounds, in shares of one core:")
        for found in loads:
            unseen = median([one.unseen for one in found.rounds])
            write(line(found.writes_per_s, unseen, found.viewer, found.web))
    return 0


def _sum_up(writes_per_s: int, rounds: Sequence[Round]) -> Load:
    return Load(
        writes_per_s=writes_per_s,
        viewer=median([one.viewer for one in rounds]),
        web=median([one.web for one in rounds]),
        rounds=[*rounds],
    )


def line(writes_per_s: int, unseen: float, viewer: float, web: float) -> str:
    """Format the report."""
    return (
        f"{writes_per_s:>5} writes/s: the cluster uses {unseen:.1%} without a viewer;"
        f" a viewer costs {viewer:.1%}, of which the web process {web:.1%}"
    )


def look(address: str, key: str) -> None:
    """Read the stream, as the page does, until standard input is closed."""
    connection = http.client.HTTPConnection(address)
    connection.request("GET", "/events", headers={KEY_HEADER: key})
    answer = connection.getresponse()
    assert answer.status == http.HTTPStatus.OK, answer.status
    answer.readline()
    say_ready()
    poll = select.poll()
    poll.register(STDIN, select.POLLIN)
    poll.register(answer, select.POLLIN)
    while STDIN not in dict(poll.poll()):
        if not answer.read1(READ_BYTES):
            os._exit(1)
    connection.close()


if __name__ == "__main__":
    look(*sys.argv[1:])
