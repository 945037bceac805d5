"""The guards of an open port: web pages, each limit, and clients that do not read."""

import http.client
import json
import re
import socket
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import pytest
from h2 import events

from tests.cluster.harness import wait_until
from tests.etcd.gateways import etcd_cluster
from tests.etcd.grpc_client import TIMEOUT_S, GrpcClient, StatusError
from zraft.config import KIB, MIB
from zraft.etcd.http.frames import PING, SETTINGS, frame
from zraft.etcd.rpc.messages import pb

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

TIGHT = {
    "message_bytes": 8 * KIB,
    "json_bytes": 8 * KIB,
    "header_bytes": 2 * KIB,
    "handshake_ms": 1_000,
    "connections": 20,
    "streams": 10,
    "watches": 3,
    "resets_per_s": 20,
}
MEMORY_BYTES = 32 * MIB
UNCOUNTED_BYTES = 128 * MIB  # pages on their way from the node, and what the allocator keeps
GET = pb.RangeRequest(key=b"k")


@contextmanager
def gateway(**limits):
    with etcd_cluster(settings={"etcd": limits}) as (live, urls):
        pid = live.cluster.table()["n1"].etcd.pid
        live.cluster.close()
        yield urls["n1"], pid


@pytest.fixture(scope="module")
def url():
    with gateway(**TIGHT) as (found, _):
        yield found


def connect(url):
    host, _, port = url.removeprefix("http://").partition(":")
    return socket.create_connection((host, int(port)), timeout=TIMEOUT_S)


def post(url, path="/v3/kv/range", body='{"key":"aw=="}', **headers):
    headers = {name.replace("_", "-"): value for name, value in headers.items()}
    with closing(http.client.HTTPConnection(url.removeprefix("http://"))) as connection:
        connection.request("POST", path, body, headers)
        response = connection.getresponse()
        return response.status, response.read().decode()


def read_to_end(connection):
    data = b""
    try:
        while chunk := connection.recv(1 << 20):
            data += chunk
    except ConnectionResetError:
        pass
    return data


def goaway_of(client):
    """Read until the connection closes, and return its GOAWAY."""
    answer = client.h2.receive_data(read_to_end(client.socket))
    return next(event for event in answer if isinstance(event, events.ConnectionTerminated))


def create(key):
    return pb.WatchRequest(create_request=pb.WatchCreateRequest(key=key))


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({"Origin": "http://localhost:8000"}, 403),
        ({"Origin": "null"}, 403),
        ({"Sec_Fetch_Site": "cross-site"}, 403),
        ({"Host": "rebound.test:2379"}, 403),
        ({"Host": "127.0.0.1.rebound.test"}, 403),
        ({"Host": "localhost:1@rebound.test"}, 403),
        ({"Host": "rebound.test", "Content_Type": "application/grpc"}, 505),
        ({"Host": "LocalHost:2379"}, 200),
        ({"Host": "[::1]:2379"}, 200),
        ({"Host": "127.0.0.2", "Sec_Fetch_Mode": "cors"}, 200),  # as from Node.js
    ],
    ids=str,
)
def test_web_pages_cannot_write(url, client, headers, status):
    before = client.call(GET).header.revision
    path = "/etcdserverpb.KV/Put" if "Content_Type" in headers else "/v3/kv/put"
    assert post(url, path, **headers)[0] == status
    assert client.call(GET).header.revision == before + (status == 200)


def test_an_open_port_says_that_it_has_no_authentication(client):
    with pytest.raises(StatusError) as caught:
        client.call(pb.AuthenticateRequest(name="a", password="b"))
    assert caught.value.args == (9, "etcdserver: authentication is not enabled")
    assert client.call(GET, token="any").header.revision


def test_a_message_is_refused_at_its_length_prefix(client):
    stream = client.open("/etcdserverpb.KV/Put", pb.PutResponse)
    stream.send_bytes((TIGHT["message_bytes"] + 1).to_bytes(5))
    with pytest.raises(StatusError, match=r"larger than max \(8193 vs. 8192\)"):
        stream.receive()
    client.call(pb.PutRequest(key=b"k", value=bytes(8_000)))


def test_json_and_heads_have_size_limits(url):
    status, text = post(url, "/v3/kv/put", json.dumps({"key": "aw==", "value": "A" * 8_192}))
    assert (status, json.loads(text)["message"]) == (400, "etcdserver: request is too large")
    assert post(url, "/v3/kv/put", json.dumps({"key": "aw==", "value": "A" * 8_000}))[0] == 200
    assert (post(url, Padding="x" * 1_800)[0], post(url, Padding="x" * 2_100)[0]) == (200, 431)
    with GrpcClient(url) as client:
        with pytest.raises(StatusError, match="the headers are too large"):
            client.call(GET, padding="x" * 2_100)
        client.call(GET)


def test_slow_senders_are_cut_off_but_idle_clients_are_not(url, client):
    watch = client.watch()
    watch.send(create(b"idle"))
    assert watch.receive().created
    head = b"POST /v3/kv/put HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n"
    beginnings = [b"", b"PO", head, b"PRI * HTTP/2.0\r\n", head + b"\r\n{"]
    with ExitStack() as stack:
        connections = [stack.enter_context(connect(url)) for _ in beginnings]
        for connection, beginning in zip(connections, beginnings, strict=True):
            connection.sendall(beginning)
        silent, partial = client.open("/etcdserverpb.KV/Put", pb.PutResponse), client.watch()
        partial.send_bytes(b"\0\0\0\0\x09a")
        assert [read_to_end(one)[:12] for one in connections][-1] == b"HTTP/1.1 504"
    for stream in (silent, partial):
        with pytest.raises(StatusError, match="did not arrive in time"):
            stream.receive()
    client.call(pb.PutRequest(key=b"idle"))
    assert len(watch.receive().events) == 1


@pytest.mark.thorough
def test_connections_are_limited_and_their_places_come_back():
    def try_one(stack):
        try:
            return stack.enter_context(GrpcClient(url)).call(GET)
        except ConnectionError:
            return None

    # Not the shared gateway, which would still be full when the next test connects.
    with gateway(connections=TIGHT["connections"]) as (url, _):
        for _ in range(2):
            with ExitStack() as stack:
                for _ in range(TIGHT["connections"]):
                    wait_until("a free place", lambda: try_one(stack), timeout_ms=10_000)
                assert try_one(stack) is None


def test_a_client_that_closes_its_sending_side_gets_its_answer(url):
    with connect(url) as connection:
        connection.sendall(b"GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n")
        connection.shutdown(socket.SHUT_WR)
        assert b'{"health":' in read_to_end(connection)


@pytest.mark.parametrize(("method", "status"), [("OPTIONS", 200), ("HEAD", 200), ("PUT", 405)])
def test_load_balancers_may_probe_with_other_methods_than_get(url, method, status):
    with closing(http.client.HTTPConnection(url.removeprefix("http://"))) as connection:
        connection.request(method, "/livez")
        assert connection.getresponse().status == status


def test_a_flood_of_resets_ends_the_connection(client):
    for _ in range(TIGHT["resets_per_s"]):
        client.watch().cancel()
    client.call(GET)
    for _ in range(10 * TIGHT["resets_per_s"]):
        stream_id = client.h2.get_next_available_stream_id()
        client.watch()
        client.h2.reset_stream(stream_id)
    client.flush()
    assert goaway_of(client).error_code == 11


@pytest.mark.thorough
@pytest.mark.parametrize(
    "asked", [frame(PING, 0, 0, bytes(8)), frame(SETTINGS, 0, 0)], ids=["PING", "SETTINGS"]
)
def test_a_flood_whose_answers_are_not_read_is_not_read_either(url, asked):
    flood = asked * (MIB // len(asked))
    with GrpcClient(url) as flooder:
        flooder.call(GET)
        flooder.socket.settimeout(3)
        with pytest.raises(TimeoutError):  # once the buffers of both sockets are full
            [flooder.socket.sendall(flood) for _ in range(64)]
        assert post(url)[0] == 200


def test_watches_are_limited_across_connections(url, client):
    def try_one(stream):
        stream.send(create(b"w"))
        return stream.receive()

    def add_one(stream):
        wait_until("a watch", lambda: not try_one(stream).canceled or None, timeout_ms=10_000)

    mine = client.watch()
    with GrpcClient(url) as other:
        theirs = other.watch()
        for _ in range(TIGHT["watches"]):
            add_one(theirs)
        assert try_one(mine).cancel_reason == "etcdserver: too many requests"
    add_one(mine)


# Clients that do not read. Each asks for at least ten times the gateway's budget.

LARGE = pb.RangeRequest(key=b"big/", range_end=b"big0")
LARGE_JSON = b'{"key":"YmlnLw==","range_end":"YmlnMA=="}'
HISTORY = pb.WatchRequest(
    create_request=pb.WatchCreateRequest(key=b"big/", range_end=b"big0", start_revision=1)
)
HISTORY_JSON = b'{"create_request":%s,"start_revision":1}}' % LARGE_JSON[:-1]


def grpc_ranges(url, stack):
    client = stack.enter_context(GrpcClient(url))
    for _ in range(200):
        client.begin(LARGE)


def grpc_watches(url, stack):
    client = stack.enter_context(GrpcClient(url))
    for _ in range(100):
        client.watch().send(HISTORY)


def json_requests(url, stack, path, body):
    head = b"POST %s HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n" % (path, len(body))
    for _ in range(20):
        connection = stack.enter_context(connect(url))
        connection.sendall((head + body) * 10)


def json_ranges(url, stack):
    json_requests(url, stack, b"/v3/kv/range", LARGE_JSON)


def json_watches(url, stack):
    json_requests(url, stack, b"/v3/watch", HISTORY_JSON * 5)


def peak_bytes(pid):
    return int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) * KIB


@pytest.mark.thorough
@pytest.mark.parametrize("ask", [grpc_ranges, grpc_watches, json_ranges, json_watches])
@pytest.mark.needs("linux")
def test_a_client_that_never_reads_costs_bounded_memory_and_starves_nobody(ask):
    with gateway(memory_bytes=MEMORY_BYTES) as (url, pid), ExitStack() as stack:
        client = stack.enter_context(GrpcClient(url))
        for number in range(40):
            client.call(pb.PutRequest(key=b"big/%d" % number, value=bytes(100 * KIB)))
        watch = client.watch()
        watch.send(create(b"k"))
        assert watch.receive().created
        before = peak_bytes(pid)
        ask(url, stack)
        for _ in range(50):  # small calls are never refused
            client.call(pb.PutRequest(key=b"k"))
            assert len(watch.receive().events) == 1
        assert client.call(LARGE).count == 40  # in its turn
        assert peak_bytes(pid) - before < MEMORY_BYTES + UNCOUNTED_BYTES
