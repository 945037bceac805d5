"""The part `restore`: one node restores a snapshot of etcd, saves another, and restarts.

Before it saves, a fifth of the keys are overwritten, so that the store has a history.
"""

import random
from collections.abc import Iterator
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

import psutil

from scripts.benchmarks.compare.contenders import ROOT, check_out, environ_of, version_at, versions
from scripts.benchmarks.compare.pairs import etcdctl
from scripts.benchmarks.compare.rounds import Plan, Result, in_turns
from scripts.benchmarks.compare.shell import type_command
from scripts.benchmarks.cpu import children_cpu_s
from scripts.benchmarks.memory import resident_mb
from scripts.benchmarks.place import NAME, Place, open_place
from tests.conformance import programs
from tests.conformance.etcdctl import environment
from tests.conformance.processes import output_of
from tests.etcd.grpc_client import GrpcClient
from tests.support.etcd_server import Etcd, bounds, etcd
from zraft import Client
from zraft.cluster.control import Cluster
from zraft.errors import NotRunning
from zraft.etcd.rpc.messages import pb

KEYS = 500_000
VALUE_BYTES = 200
TXN_PUTS = 100
CHANGED_ONE_IN = 5
RESTORE, MEMORY = "restoring etcd's file, CPU s", "peak memory of that node, MB"
SAVE, RESTART = "`etcdctl snapshot save`, CPU s", "a restart from a snapshot, CPU s"

Rows = Iterator[tuple[str, float]]


def restore(plan: Plan) -> Result:
    """zraft, a release and etcd."""
    programs.etcd()
    programs.etcdctl()
    keys, path = plan.scaled(KEYS), plan.place.data / "snapshot.db"
    with etcd(place=plan.place.data) as server, GrpcClient(server.url) as client:
        _fill(client, keys)
        _save(server.url, path)
    size = (
        f"{keys:,} values of {VALUE_BYTES:,} B, in a file of {path.stat().st_size / 1e6:,.0f} MB."
    )
    result = Result(release=version_at(plan.release), notes=[f"{versions('etcd')}.", size])
    release = partial(_zraft, check_out(plan.release, plan.place))
    contenders = {"release": release, "zraft": partial(_zraft, ROOT), "etcd": _etcd}
    for _, (name, measure) in in_turns(plan, [*contenders.items()]):
        with open_place(str(plan.place.data)) as place, closing(measure(place, path, keys)) as rows:
            for row, value in rows:
                result.add(row, name, value)
    return result


def _zraft(source: Path, place: Place, path: Path, keys: int) -> Rows:
    run = partial(type_command, place, environ=environ_of(source, place))

    def counted_node() -> psutil.Process:
        with Client(NAME, environ=place.environ(), timeout=600) as client:
            assert client.kv.count("") == keys
        with closing(Cluster.open(NAME, place.environ())) as cluster:
            return psutil.Process(cluster.table()["n1"].pid)

    try:
        before_s = children_cpu_s()
        (url,) = run(["backup", "restore", str(path), "--yes", "--nodes=1", "--etcd=0"])[
            "etcd_urls"
        ]
        node = counted_node()
        family = [node.parent(), *node.parent().children()]
        yield RESTORE, children_cpu_s() - before_s + _cpu_s(family)
        yield MEMORY, resident_mb(node.pid)[1]
        yield SAVE, _change_and_save(place, url, keys, family)
        run(["node", "restart", "n1"])
        yield RESTART, _cpu_s([counted_node()])
    finally:
        with suppress(NotRunning):
            Cluster.open(NAME, place.environ()).down(purge=True)


def _etcd(place: Place, path: Path, keys: int) -> Rows:
    def counted_node(server: Etcd) -> psutil.Process:
        assert (
            int(server.call("kv/range", bounds(b"", b"") | {"count_only": True})["count"]) == keys
        )
        return next(one for one in psutil.Process().children() if one.name() == "etcd")

    before_s = children_cpu_s()
    with etcd(snapshot=path, place=place.data) as server:
        node = counted_node(server)
        yield RESTORE, children_cpu_s() - before_s + _cpu_s([node])
        yield MEMORY, resident_mb(node.pid)[1]
        yield SAVE, _change_and_save(place, server.url, keys, [node])
    with etcd(snapshot=place.data / "again.db", place=place.data) as server:
        yield RESTART, _cpu_s([counted_node(server)])


def _change_and_save(place: Place, url: str, keys: int, servers: list[psutil.Process]) -> float:
    """Return the processor time of the save, with that of etcdctl."""
    with GrpcClient(url) as client:
        _fill(client, keys // CHANGED_ONE_IN)  # it draws the same keys again
    before_s = children_cpu_s() + _cpu_s(servers)
    _save(url, place.data / "again.db")
    return children_cpu_s() + _cpu_s(servers) - before_s


def _save(url: str, path: Path) -> None:
    output_of(etcdctl(url, "snapshot", "save", str(path)), env=environment(), timeout=600)


def _fill(client: GrpcClient, keys: int) -> None:
    """Put keys whose order differs from that of their revisions."""
    rng = random.Random(1)
    for first in range(0, keys, TXN_PUTS):
        txn = pb.TxnRequest()
        for _ in range(min(TXN_PUTS, keys - first)):
            key = b"/bench/%016x" % rng.getrandbits(64)
            txn.success.add(request_put={"key": key, "value": rng.randbytes(VALUE_BYTES)})
        client.call(txn)


def _cpu_s(processes: list[psutil.Process]) -> float:
    """Return the processor time of processes, and of their children that have ended."""
    return sum(sum(process.cpu_times()[:4]) for process in processes)
