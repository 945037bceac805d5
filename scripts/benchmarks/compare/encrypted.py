"""Three nodes with default settings and encryption on every hop, each with a load generator.

zraft runs on tcp with CURVE, and etcd with TLS. zraft's client is compared with etcd from Python,
and the gateway with etcd under h2load.
"""

import contextlib
import ssl
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

import msgspec
import psutil
from msgspec.structs import replace

from scripts.benchmarks.compare import h2load
from scripts.benchmarks.compare.caller import Order
from scripts.benchmarks.compare.contenders import (
    ROOT,
    STEP_MS,
    Sample,
    cluster_of,
    environ_of,
    sample,
)
from scripts.benchmarks.compare.servers import Servers, start_etcd
from scripts.benchmarks.compare.shell import type_command
from scripts.benchmarks.helper import Helper
from scripts.benchmarks.place import NAME, Place
from tests.conformance.processes import eventually
from tests.support.etcd_server import Refused
from zraft.cluster.control import Cluster
from zraft.testing.bench.generator import Histogram, Load
from zraft.topology.paths import cluster_dir, read_cluster

WAYS = {"client": "etcd from Python", "gateway": "etcd"}
"""The contenders of this checkout, and what each is compared with."""
OF_RELEASE = " of the release"
CONTENDERS = (  # in this order, each runs next to those that it is compared with
    f"client{OF_RELEASE}",
    "client",
    *WAYS.values(),
    "gateway",
    f"gateway{OF_RELEASE}",
)
GRPC_HEAD_BYTES = 5


class Traffic(NamedTuple):
    """A load. Only h2load opens several connections, and only Python has writers that pause."""

    load: Load
    connections: int = 1
    writers: int = 1


Send = Callable[[Traffic, int], Sample | None]
"""Sends traffic for so many milliseconds; returns None if this generator cannot."""


class Running(NamedTuple):
    """A cluster and its generator."""

    nodes: Sequence[int]
    processes: Callable[[], Sequence[int]]
    send: Send
    settle: Callable[[], None] = lambda: None


def start(
    name: str, place: Place, tls: Path, release: Path
) -> contextlib.AbstractContextManager[Running]:
    """Run one of the `CONTENDERS`."""
    source = release if name.endswith(OF_RELEASE) else ROOT
    if name.startswith("client"):
        return with_client(source, place)
    if name.startswith("gateway"):
        return with_gateway(source, tls, place)
    return with_etcd(tls, place, from_python=name == WAYS["client"])


@contextlib.contextmanager
def _python(words: Sequence[str], environ: Mapping[str, str]) -> Iterator[Send]:
    with Helper("scripts.benchmarks.compare.caller", words, environ) as caller:
        caller.wait_ready()

        def send(traffic: Traffic, duration_ms: int) -> Sample | None:
            if traffic.connections > 1:  # that would measure the generator
                return None
            load = traffic.load
            order = Order(
                key=load.key(0),
                value=None if load.read_share else b"v" * load.size_bytes,
                duration_s=duration_ms / 1000,
                rate=load.rate,
                outstanding=load.outstanding,
                writers=traffic.writers,
                message=h2load.request_of(load)[GRPC_HEAD_BYTES:],
            )
            told = caller.ask(msgspec.json.encode(order).decode(), timeout_ms=duration_ms + STEP_MS)
            (took_s, elapsed_s), latencies = msgspec.json.decode(told), Histogram()
            for one in took_s:
                latencies.add(round(one * 1e9))
            return sample(latencies, elapsed_s, 0, 0)

        yield send


def _h2load(place: Place, servers: Servers) -> Send:
    def send(traffic: Traffic, duration_ms: int) -> Sample | None:
        if traffic.writers > 1:
            return None
        load = replace(traffic.load, duration_ms=duration_ms)
        return h2load.measure(place, servers, load, traffic.connections)

    return send


@contextlib.contextmanager
def with_client(source: Path, place: Place) -> Iterator[Running]:
    """Run the nodes and the client of `source`, without gateways."""
    with (
        cluster_of(source, place, transport="tcp") as nodes,
        _python([NAME], environ_of(source, place)) as send,
    ):
        yield Running(nodes, partial(_family_of, nodes[0]), send, partial(_await_snapshots, place))


@contextlib.contextmanager
def with_gateway(source: Path, tls: Path, place: Place) -> Iterator[Running]:
    """Run nodes and gateways. With TLS those need a credential, and h2load has no certificate."""
    etcd = {"listen": "0", "cert": str(tls / "server.pem"), "key": str(tls / "server.key")}
    with cluster_of(source, place, transport="tcp", settings={"etcd": etcd}) as nodes:
        urls = read_cluster(cluster_dir(NAME, place.environ())).etcd_urls
        servers = Servers(urls, nodes, tls=_trusting(tls))
        words = ["key", "add", NAME, "--etcd-password"]
        password = type_command(place, words, environ=environ_of(source, place))["password"]

        def log_in() -> str | None:
            with contextlib.suppress(Refused):  # a gateway learns of a new key within a second
                login = {"name": NAME, "password": password}
                return servers.call(urls[0], "auth/authenticate", login)["token"]
            return None

        servers = servers._replace(token=eventually("the password is known", log_in))
        send = _h2load(place, servers)
        yield Running(nodes, partial(_family_of, nodes[0]), send, partial(_await_snapshots, place))


@contextlib.contextmanager
def with_etcd(tls: Path, place: Place, *, from_python: bool) -> Iterator[Running]:
    """Run three members."""
    with start_etcd(place, tls=tls, is_deployed=True) as started, contextlib.ExitStack() as stack:
        servers = started._replace(tls=_trusting(tls))
        if from_python:
            words = [servers.leader(), str(tls / "ca.pem")]
            send = stack.enter_context(_python(words, place.environ()))
        else:
            send = _h2load(place, servers)
        yield Running(servers.nodes, lambda: servers.nodes, send)


def _trusting(tls: Path) -> ssl.SSLContext:
    return ssl.create_default_context(cafile=tls / "ca.pem")


def _family_of(node: int) -> list[int]:
    """Return a node's supervisor, and every process that this has started."""
    supervisor = psutil.Process(node).parent()
    return [one.pid for one in (supervisor, *supervisor.children(recursive=True))]


def _await_snapshots(place: Place) -> None:
    """Wait for those that the last load has begun, which would slow the next one."""
    with contextlib.closing(Cluster.open(NAME, place.environ())) as cluster:
        eventually(
            "the snapshots are written",
            lambda: all(one and not one.snapshot_taking for one in cluster.statuses().values()),
        )
