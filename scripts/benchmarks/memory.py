"""`bench memory`: the memory of three nodes with many keys, also after a catch-up and a restart.

One follower is down while the keys are written. It then starts and catches up. Then the other
follower is killed, and starts again from its disk. Memory is resident, in millions of bytes.
"""

import argparse
from pathlib import Path

import psutil

from scripts.benchmarks.cluster_load import ClusterLoad
from scripts.benchmarks.command import positive, write
from scripts.benchmarks.place import open_cluster, open_place
from zraft import clock
from zraft.cluster.control import Cluster
from zraft.errors import SupervisorError

WAIT_MS = 600_000


def await_applied(cluster: Cluster, name: str, index: int) -> None:
    """Wait until a node has applied an index."""
    until_ms = clock.now_ms() + WAIT_MS
    while (status := cluster.statuses().get(name)) is None or status.applied < index:
        if clock.now_ms() > until_ms:
            raise SupervisorError(f"{name} did not apply index {index} in {WAIT_MS // 1000} s")
        clock.pause(100)


def resident_mb(pid: int) -> tuple[float, float]:
    """Return the memory of a process, and the most that it has had."""
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    fields = dict(line.split(":", 1) for line in lines)
    now_mb, peak_mb = (int(fields[key].split()[0]) * 1024 / 1e6 for key in ("VmRSS", "VmHWM"))
    return now_mb, peak_mb


def show(cluster: Cluster, name: str, what: str) -> None:
    """Print a node's memory, the most that its process has had, and its processor time."""
    status = cluster.statuses(timeout_ms=10_000)[name]
    if status is None:
        raise SupervisorError(f"{name} gave no status within 10 s")
    now_mb, peak_mb = resident_mb(status.pid)
    cpu_s = sum(psutil.Process(status.pid).cpu_times()[:2])
    write(
        f"{what:<28}{now_mb:>7,.0f} MB, at most {peak_mb:>5,.0f} MB; {cpu_s:5.1f} s of CPU;"
        f" snapshot at {status.snapshot_index:,}, log to {status.last_index:,}"
    )


def parser(words: argparse.ArgumentParser) -> None:
    """Add the arguments of `bench memory`."""
    words.add_argument("--keys", type=positive, default=100_000, help="keys (100000)")
    words.add_argument("--value-bytes", type=positive, default=1024, help="of each value (1024)")
    words.add_argument("--dir", help="where the data goes: a disk (default $TMPDIR, else build/)")


def main(options: argparse.Namespace) -> int:
    """Run and print."""
    with open_place(options.dir) as place, open_cluster(place, 3) as cluster:
        leader = next(n for n, one in cluster.statuses().items() if one and one.role == "leader")
        other, late = (name for name in cluster.statuses() if name != leader)
        cluster.act("kill", [late])
        with ClusterLoad(cluster.name, environ=place.environ()) as load:
            keys = options.keys
            load.put(count=keys, keys=keys, outstanding=500, size_bytes=options.value_bytes)
        index = max(one.applied for one in cluster.statuses().values() if one is not None)
        await_applied(cluster, other, index)
        show(cluster, other, "a follower")
        cluster.act("start", [late], timeout_ms=WAIT_MS)
        await_applied(cluster, late, index)
        show(cluster, late, "a follower that caught up")
        show(cluster, leader, "their leader")
        cluster.act("kill", [other])
        cluster.act("start", [other], timeout_ms=WAIT_MS)
        await_applied(cluster, other, index)
        show(cluster, other, "a follower after kill -9")
    return 0
