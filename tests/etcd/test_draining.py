"""A gateway that stops answers the calls that have begun, and its cluster waits for that."""

import json
import socket
import subprocess
import sys
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from urllib.parse import urlsplit

import pytest
from hpack import Decoder, Encoder

from tests.cluster.harness import NAME
from tests.etcd.gateways import etcd_cluster
from tests.etcd.grpc_client import TIMEOUT_S, GrpcClient
from tests.etcd.json_client import b64, opened, post
from tests.etcd.test_process import is_open, until
from zraft.etcd.http import frames
from zraft.etcd.rpc.messages import pb

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

PATIENT = {"supervisor": {"stop_timeout_s": 120}, "etcd": {"handshake_ms": 120_000}}
STOPPED = "etcdserver: server stopped"


def keys(url, prefix):
    _, found = post(url, "kv/range", {"key": b64(f"{prefix}/"), "range_end": b64(f"{prefix}0")})
    return int(found.get("count", 0))


class Http2Put:
    """A put without its body, frame by frame: `h2` reads nothing after a GOAWAY."""

    def __init__(self, url):
        self._socket = socket.create_connection(("127.0.0.1", urlsplit(url).port), TIMEOUT_S)
        self._file = self._socket.makefile("rb")
        head = {":method": "POST", ":scheme": "http", ":path": "/etcdserverpb.KV/Put"}
        block = Encoder().encode(head | {"content-type": "application/grpc"})
        opening = frames.PREFACE + frames.frame(frames.SETTINGS, 0, 0)
        ping = frames.frame(frames.PING, 0, 0, bytes(8))
        self._socket.sendall(opening + frames.header_frames(1, block, 0) + ping)
        self.next(frames.PING)

    def close(self):
        self._file.close()
        self._socket.close()

    def next(self, kind):
        while head := self._file.read(9):
            payload = self._file.read(int.from_bytes(head[:3]))
            if head[3] == kind:
                return payload
        return None

    def finish(self, key):
        """Send the body, and return the status."""
        data = pb.PutRequest(key=key).SerializeToString()
        body = len(data).to_bytes(5) + data
        self._socket.sendall(frames.frame(frames.DATA, frames.END_STREAM, 1, body))
        self.next(frames.HEADERS)
        return dict(Decoder().decode(self.next(frames.HEADERS)))["grpc-status"]


def connect(url):
    """Return a connection that the gateway has accepted."""
    connection = HTTPConnection(url.partition("://")[2], timeout=TIMEOUT_S)
    connection.request("GET", "/version")
    connection.getresponse().read()
    return connection


def test_down_ends_the_calls_that_wait_and_keeps_a_quorum_for_the_others():
    with etcd_cluster(2, settings=PATIENT) as (live, urls), ExitStack() as stack:
        url = urls["n1"]
        with GrpcClient(url) as client:
            lease = client.call(pb.LeaseGrantRequest(TTL=600)).ID
            client.call(pb.LockRequest(name=b"lock", lease=lease))
        waiter, idle, upload = (stack.enter_context(closing(connect(url))) for _ in range(3))
        waiter.request("POST", "/v3/lock/lock", json.dumps({"name": b64("lock")}))
        until("it waits", lambda: keys(url, "lock") == 2)
        watch = stack.enter_context(opened(url, "/v3/watch", {"create_request": {"key": "aw=="}}))
        body = json.dumps({"key": b64("put/json")}).encode()
        upload.request("POST", "/v3/kv/put", body[:1], {"Content-Length": str(len(body))})
        put = stack.enter_context(closing(Http2Put(url)))

        command = [sys.executable, "-m", "zraft", "cluster", "down", "-C", NAME, "--timeout", "2m"]
        down = subprocess.Popen(command, env=live.environ)
        stack.callback(down.wait)
        stack.callback(down.kill)
        with waiter.getresponse() as response:
            assert (response.status, json.load(response)["message"]) == (503, STOPPED)
        assert json.loads(watch.read().splitlines()[-1])["error"]["message"] == STOPPED
        assert put.next(frames.GOAWAY) == frames.MAX_31_BITS.to_bytes(4) + bytes(4)
        assert idle.sock.recv(1000).startswith(b"HTTP/1.1 408")
        until("the ports are closed", lambda: not any(map(is_open, urls.values())))
        until("n2's gateway has ended", lambda: live.events("supervisor", "gateway.stopped"))

        assert put.finish(b"put/grpc") == "0"
        assert put.next(frames.GOAWAY) == (1).to_bytes(4) + bytes(4)
        upload.send(body[1:])
        with upload.getresponse() as response:
            assert (response.status, response.getheader("connection")) == (200, "close")
        assert down.wait() == 0

        live.bring_up()
        assert (keys(url, "put"), keys(url, "lock")) == (2, 1)
        assert not live.events("supervisor", "gateway.exited")
