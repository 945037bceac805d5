"""`python -m tests.bench.etcd_snapshot`: the cost of `etcdctl snapshot save`, on etcd and on zraft.

Each server is one node, with its data on a disk. It is filled with keys whose order differs from
that of their revisions. While etcdctl saves, this process reads one key and the memory of the
server's processes, 50 times a second. Memory is what no file backs, so etcd's mapped database does
not count. The peak is given above the level at the start.
"""

from __future__ import annotations

import argparse
import contextlib
import random
import sys
from collections.abc import Iterator
from pathlib import Path

import psutil

import zraft
from tests.bench.command import positive, run, tell, write
from tests.bench.place import Place, open_place
from tests.conformance import programs
from tests.conformance.etcdctl import Etcdctl
from tests.conformance.processes import eventually
from tests.etcd.grpc_client import GrpcClient
from tests.support.etcd_server import etcd
from zraft import clock
from zraft.cluster.checks.gateways import find_gateway
from zraft.etcd.rpc.messages import pb

MB = 1_000_000
SAMPLE_MS = 20
TXN_PUTS = 100

Server = tuple[str, list[psutil.Process]]


@contextlib.contextmanager
def real_etcd(place: Place) -> Iterator[Server]:
    with etcd(place=place.make("etcd")) as server:
        yield server.url, [one for one in psutil.Process().children() if one.name() == "etcd"]


@contextlib.contextmanager
def gateway(place: Place) -> Iterator[Server]:
    with zraft.start(
        nodes=1, etcd=True, directory=place.make("zraft") / "data", environ=place.environ()
    ) as local:
        cluster = local.up()
        pids = cluster.statuses()["n1"].pid, find_gateway(cluster.directory, "n1")[0]
        yield local.etcd_urls[0], [*map(psutil.Process, pids)]


def fill(client: GrpcClient, keys: int, value_bytes: int) -> None:
    rng, at_a_time = random.Random(1), max(1, min(TXN_PUTS, MB // value_bytes))
    for first in range(0, keys, at_a_time):
        txn = pb.TxnRequest()
        for _ in range(min(at_a_time, keys - first)):
            key = b"/bench/%016x" % rng.getrandbits(64)
            txn.success.add(request_put={"key": key, "value": rng.randbytes(value_bytes)})
        client.call(txn)


def memory_bytes(processes: list[psutil.Process]) -> int:
    """Return the anonymous memory of processes and their children."""
    total_bytes = 0
    for process in processes:
        for one in (process, *process.children()):
            with contextlib.suppress(psutil.NoSuchProcess):
                if one is process or one.cmdline() != process.cmdline():  # else not yet executed
                    memory = one.memory_info()
                    total_bytes += memory.rss - memory.shared
    return total_bytes


def cpu_s(processes: list[psutil.Process]) -> float:
    """Return the processor time of processes, and of their children that have ended."""
    return sum(sum(process.cpu_times()[:4]) for process in processes)


def measure(server: Server, directory: Path, keys: int, value_bytes: int) -> str:
    (url, processes), path = server, directory / "snapshot.db"
    etcdctl = Etcdctl(url, directory)
    with GrpcClient(url) as client:
        fill(client, keys, value_bytes)
        peak_bytes = start_bytes = memory_bytes(processes)
        start_s, start_ms, reads_ms = cpu_s(processes), clock.now_ms(), []
        with etcdctl.background("snapshot", "save", "--command-timeout=1h", path) as saving:
            while saving.is_running:
                asked_ms = clock.now_ms()
                client.call(pb.RangeRequest(key=b"k"))
                reads_ms.append(clock.now_ms() - asked_ms)
                peak_bytes = max(peak_bytes, memory_bytes(processes))
                clock.pause(SAMPLE_MS)
        took_ms = clock.now_ms() - start_ms
    assert saving.process.returncode == 0, saving.output()
    eventually("the export has ended", lambda: not any(one.children() for one in processes))
    took_s = cpu_s(processes) - start_s
    assert etcdctl.json("snapshot", "status", path)["totalKey"] >= keys
    return (
        f"{took_ms / 1000:.1f} s, {took_s:.1f} s of CPU; {start_bytes // MB} MB of memory"
        f" + {(peak_bytes - start_bytes) // MB} MB; a file of {path.stat().st_size // MB} MB;"
        f" slowest of {len(reads_ms)} reads {max(reads_ms)} ms"
    )


def compare(options: argparse.Namespace) -> int:
    programs.etcd()
    programs.etcdctl()
    value_bytes = int(options.value_bytes)
    keys = int(options.megabytes * MB // value_bytes)
    for name, start in {"etcd": real_etcd, "zraft": gateway}.items():
        tell(f"{name}: {keys:,} values of {value_bytes:,} bytes")
        with open_place(options.dir) as place, start(place) as server:
            write(f"{name}: {measure(server, place.make('out'), keys, value_bytes)}")
    return 0


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--megabytes", type=positive, default=100, help="of all values (100)")
    parser.add_argument("--value-bytes", type=positive, default=1_000, help="of each (1000)")
    parser.add_argument("--dir", help="a directory on a disk ($TMPDIR, or build/)")
    options = parser.parse_args()
    return run(lambda: compare(options))


if __name__ == "__main__":
    sys.exit(main())
