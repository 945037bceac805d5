"""In a cluster over tcp, a gateway reaches its own node over a Unix socket."""

import socket
from functools import partial

import psutil
import pytest
import zmq

from tests.cluster.harness import STEADY, wait_until
from tests.etcd.gateways import etcd_cluster
from tests.etcd.grpc_client import GrpcClient
from zraft.etcd.process import own_endpoint
from zraft.etcd.rpc.messages import pb
from zraft.machine.kv.commands import encode_put
from zraft.node.clients import LOCAL_SUFFIX
from zraft.protocol.client import Request
from zraft.protocol.wire import decode_replies, encode_requests
from zraft.topology.paths import read_keys
from zraft.transport.tcp import connect

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

wait = partial(wait_until, timeout_ms=60_000)


@pytest.fixture(scope="module")
def live():
    with etcd_cluster(transport="tcp", settings=STEADY) as (live, _):
        yield live


def gateway_of(live):
    gateway = live.cluster.table()["n1"].etcd
    return psutil.Process(gateway.pid) if gateway.state == "running" else None


def uses_tcp(live):
    """Put a key through the gateway, and return whether that has a connection to the port."""
    file = live.cluster.file
    with GrpcClient(file.etcd_url("n1")) as client:
        client.call(pb.PutRequest(key=b"k", value=b"v"))
    ports = [one.raddr.port for one in gateway_of(live).net_connections() if one.raddr]
    return file.address("n1").port("client") in ports


@pytest.mark.thorough
def test_the_socket_is_private_and_returns_after_its_deletion(live):
    file = live.cluster.file
    path = file.local_socket("n1")
    for _ in range(2):
        assert own_endpoint(file, "n1") == f"ipc://{path}"
        assert path.stat().st_mode & 0o077 == path.parent.stat().st_mode & 0o077 == 0
        assert not uses_tcp(live)
        restored = len(live.events("n1", "socket.restored"))
        path.unlink()
        wait("it is back", lambda n=restored: live.events("n1", "socket.restored")[n:] or None)


def test_a_client_over_tcp_cannot_pass_for_a_local_one(live):
    file, context = live.cluster.file, zmq.Context()
    tcp, local = file.endpoint("n1", "client"), own_endpoint(file, "n1")

    def send(endpoint, routing_id, number):
        dealer = context.socket(zmq.DEALER)
        dealer.routing_id, dealer.rcvtimeo = routing_id, 30_000
        connect(dealer, endpoint, read_keys(live.directory, file))
        request = Request(number, 0, 0, 0, 30_000, 0, 0, encode_put(b"k", b"v"))
        dealer.send(encode_requests(file.cluster_bytes, [request]))
        return dealer

    try:
        dealers = [send(local, b"a", 1), send(tcp, b"a", 2), send(tcp, b"a" + LOCAL_SUFFIX, 3)]
        wait("a drop", lambda: live.status("n1").counters.get("client.dropped.frames"))
        assert [decode_replies(one.recv())[1][0].request_id for one in dealers[:2]] == [1, 2]
        assert not any(one.poll(0) for one in dealers)
    finally:
        context.destroy(linger=0)


@pytest.mark.thorough
def test_a_gateway_uses_tcp_if_only_the_file_is_left():
    """So it is beside an older node, after a newer one was killed."""
    with etcd_cluster(transport="tcp") as (live, _):
        path, first = live.cluster.file.local_socket("n1"), gateway_of(live)
        with socket.socket(socket.AF_UNIX) as dead:
            dead.bind(str(path.with_name("dead")))
        path.with_name("dead").replace(path)
        first.kill()
        wait("it has restarted", lambda: live.cluster.table()["n1"].etcd.restarts or None)
        wait("it serves", lambda: gateway_of(live))
        assert uses_tcp(live)
    assert not path.exists()
