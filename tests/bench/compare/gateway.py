"""zraft behind its etcd gateways, under the same h2load as etcd."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

import psutil
from msgspec.structs import replace

import zraft
from tests.bench.compare import etcd
from tests.bench.compare.contenders import NODES, Measure, Sample
from tests.bench.place import Place, cpu_seconds
from zraft.bench.generator import Load
from zraft.local import LocalCluster


def _start(place: Place) -> LocalCluster:
    directory = place.make("gateway") / "cluster"
    return zraft.start(nodes=NODES, etcd=True, directory=directory, environ=place.environ())


def _gateway_pids(cluster: LocalCluster) -> list[int]:
    return [row.etcd.pid for row in cluster.up().table().values()]


def idle_mb(place: Place) -> list[float]:
    """Return the resident memory of each gateway of a new cluster, in units of 10⁶ bytes."""
    with _start(place) as cluster:
        sizes = [psutil.Process(pid).memory_info().rss for pid in _gateway_pids(cluster)]
    return [round(size / 1e6, 1) for size in sizes]


@contextlib.contextmanager
def contender(place: Place) -> Iterator[Measure]:
    """Start the cluster. The load goes to the leader's gateway; all gateways' CPU time counts."""
    with _start(place) as cluster:
        url = cluster.etcd_urls[cluster.nodes.index(cluster.leader())]
        nodes = [row.pid for row in cluster.up().table().values()]
        gateways = _gateway_pids(cluster)

        def measure(load: Load) -> Sample:
            assert load.duration_ms is not None
            before_s = cpu_seconds(gateways)
            found = etcd.measure(place, url, nodes, load)
            count = found.per_s * load.duration_ms / 1000
            return replace(found, gateway_us=1e6 * (cpu_seconds(gateways) - before_s) / count)

        measure(Load(duration_ms=etcd.WARM_UP_MS))
        yield measure
