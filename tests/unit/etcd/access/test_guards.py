"""The gateway's guards hit floods and silent clients, and spare the calls beside them."""

import asyncio
import base64
import gzip
import itertools
from types import SimpleNamespace

import hpack
import pytest

from tests.etcd.in_process import METHODS, Transport, echo, echo_all
from tests.property.test_etcd_http2 import START, block, setting, split, window_update
from zraft import clock
from zraft.cluster.provision.etcd_credentials import login_key
from zraft.config import KIB, MIB
from zraft.etcd.access.auth import Authenticator
from zraft.etcd.http import frames
from zraft.etcd.http.frames import DATA, END_STREAM, HEADERS, PING, RST_STREAM, frame
from zraft.etcd.http.http1 import Http1Connection
from zraft.etcd.http.http2 import Http2Connection
from zraft.etcd.http.server import HttpServer, _Client
from zraft.etcd.methods import Access, Method
from zraft.etcd.rpc.limits import STALLED_MS, Limits, MemoryBudget
from zraft.etcd.rpc.messages import pb
from zraft.etcd.server.app import Gateway

TOKEN = base64.b64encode(b"valid")
MESSAGE = pb.PutRequest(key=b"k").SerializeToString()


async def forever(call, request):
    await asyncio.Future()


async def slow_echo(call, request):
    await asyncio.sleep(0)
    return request


def method(name, access, request_type=pb.PutRequest, **handler):
    return Method(f"t/{name}", name, request_type, access, uses_store=False, **handler)


MORE_METHODS = [
    method("write", Access.WRITE, unary=slow_echo),
    method("txn", Access.WRITE, pb.TxnRequest, unary=echo),
    method("lock", Access.WRITE, unary=forever, waits=True),
    method("free", Access.WRITE, unary=slow_echo, waits=True),
    method("public", Access.PUBLIC, unary=echo),
    method("probe", Access.PUBLIC, streaming=echo_all),
]


async def settle():
    for _ in range(12):
        await asyncio.sleep(0)


class Port:
    """A gateway whose clock stands still. With `tokens`, it asks for one of them."""

    def __init__(self, monkeypatch):
        self.now_ms, self.connections = 0, []
        monkeypatch.setattr(clock, "now_ms", lambda: self.now_ms)

    def open(self, *, tokens=(), any_host=False, **limits):
        self.limits, self.budget = Limits(**limits), MemoryBudget(MIB)
        auth = Authenticator(None, self.limits, required=bool(tokens))
        auth._access = {login_key(base64.b64decode(token)): Access.WRITE for token in tokens}
        auth._is_current = True
        auth._next_read.set()
        backend, methods = SimpleNamespace(monitor=None), METHODS + MORE_METHODS
        self.gateway = Gateway(backend, self.budget, methods, {}, auth, any_host=any_host)

    def connect(self, kind):
        connection = kind(Transport(), self.gateway, self.limits, self.gateway.strangers.budget)
        self.connections.append(connection)
        return connection

    async def close(self):
        for connection in self.connections:
            connection.on_closed()
        await settle()
        for budget in (self.budget, self.gateway.strangers.budget):
            left = budget.used_bytes, budget.consumers, budget.senders, budget.expendable
            assert left == (0, set(), {}, {})

    async def ask(self, request, *, then_eof=False):
        """Send HTTP/1.1; return the answer, and whether the connection is closed."""
        connection = self.connect(Http1Connection)
        connection.on_data(request)
        if then_eof:
            connection.on_eof()
        await settle()
        return bytes(connection.transport.written), connection.is_closed


class Peer:
    """An HTTP/2 client. `ends` has each call's gRPC status, or "reset"."""

    def __init__(self, port, start=b""):
        self.connection, self._ids = port.connect(Http2Connection), itertools.count(1, 2)
        self.ends, self.fields, self.bodies, self._decoder = {}, {}, {}, hpack.Decoder()
        self.connection.on_data(START + start)

    def begin(self, name, body=b"", *, flags=0, verb=b"POST", **metadata):
        stream_id = next(self._ids)
        head = [(b":method", verb), (b":scheme", b"http"), (b":path", b"/t/" + name.encode())]
        head += [(key.replace("_", "-").encode(), value) for key, value in metadata.items()]
        data = frames.header_frames(
            stream_id, block([*head, (b"content-type", b"application/grpc")]), 0
        )
        for start in range(0, len(body), 16 * KIB):
            data += frame(DATA, 0, stream_id, body[start : start + 16 * KIB])
        self.connection.on_data(data + frame(DATA, flags, stream_id))
        return stream_id

    async def read(self):
        await settle()
        transport = self.connection.transport
        data, transport.written = bytes(transport.written), bytearray()
        for kind, flags, stream_id, payload in split(data):
            if kind == DATA:
                self.bodies[stream_id] = payload
            elif kind == HEADERS:
                self.fields = dict(self._decoder.decode(payload))
                if flags & END_STREAM:
                    self.ends[stream_id] = int(self.fields["grpc-status"])
            elif kind == RST_STREAM:
                self.ends.setdefault(stream_id, "reset")

    async def call(self, name="One", body=None, **metadata):
        stream_id = self.begin(name, body or prefixed(MESSAGE), flags=END_STREAM, **metadata)
        await self.read()
        return self.ends[stream_id]

    def cancel(self, stream_ids):
        self.connection.on_data(b"".join(frame(RST_STREAM, 0, one, bytes(4)) for one in stream_ids))


def prefixed(data, *, compressed=False):
    return bytes([compressed]) + len(data).to_bytes(4) + data


@pytest.fixture
def run(monkeypatch):
    """Run a scenario with a port, and check that it leaves no memory counted."""

    def run_with(scenario, **settings):
        async def main():
            port = Port(monkeypatch)
            port.open(**settings)
            await scenario(port)
            await port.close()

        asyncio.run(main())

    return run_with


# Cancelled calls


def test_answered_calls_may_be_cancelled_at_any_rate(run):
    async def scenario(port):
        peer = Peer(port)
        for _ in range(5):
            renewals = [peer.begin("All", prefixed(MESSAGE)) for _ in range(10)]
            await peer.read()
            peer.cancel(renewals)
        assert await peer.call() == 0

    run(scenario, streams=10, resets_per_s=1)


def test_all_waiting_calls_may_be_cancelled_at_once_but_not_again_and_again(run):
    async def scenario(port):
        peer = Peer(port)
        for pause_ms, is_closed in ((0, False), (5_000, False), (1_000, True)):
            port.now_ms += pause_ms
            peer.cancel([peer.begin("lock", prefixed(MESSAGE)) for _ in range(10)])
            assert peer.connection.is_closed == is_closed

    run(scenario, streams=10, resets_per_s=2)


# Silent senders and readers


@pytest.mark.parametrize("sent_bytes", [0, 8 * KIB, 100 * KIB])
def test_stalled_uploads_leave_room_for_small_calls(run, sent_bytes):
    async def scenario(port):
        peer = Peer(port)
        for _ in range(2 * MIB // (sent_bytes + 4 * KIB)):
            peer.begin("One", prefixed(bytes(MIB))[:sent_bytes])
            await asyncio.sleep(0)
        small = [peer.begin("lock", prefixed(MESSAGE)) for _ in range(28)]  # most of the share
        assert await peer.call() == 0
        assert peer.ends.keys().isdisjoint(small)
        assert {*peer.ends.values()} == {0, 8}

    run(scenario)


def test_a_large_upload_evicts_only_senders_that_are_silent(run):
    async def scenario(port):
        peer, begun = Peer(port, setting(4, MIB) + window_update(0, MIB)), prefixed(bytes(MIB))
        large = prefixed(pb.PutRequest(value=bytes(200 * KIB)).SerializeToString())
        await peer.read()
        lively, silent, *_ = [peer.begin("One", begun[: 200 * KIB]) for _ in range(4)]
        await peer.read()
        assert (await peer.call(body=large), len(peer.ends)) == (8, 1)
        port.now_ms += STALLED_MS
        peer.connection.on_data(frame(DATA, 0, lively, b"a"))
        await peer.read()
        assert await peer.call(body=large) == 0
        assert (peer.ends.get(lively), peer.ends.get(silent)) == (None, 8)

    run(scenario)


def test_an_upload_in_small_parts_does_not_take_the_share_of_small_calls(run):
    async def scenario(port):
        peer = Peer(port)
        upload = peer.begin("One", prefixed(bytes(2 * MIB))[:5])
        while upload not in peer.ends:
            assert port.budget.used_bytes <= MIB * 7 // 8
            peer.connection.on_data(frame(DATA, 0, upload, bytes(16 * KIB)))
            await peer.read()

    run(scenario)


def test_a_response_that_is_not_read_costs_its_stream_and_not_the_connection(run):
    async def scenario(port):
        peer = Peer(port, setting(4, 100))
        large = prefixed(pb.PutRequest(value=bytes(200 * KIB)).SerializeToString())
        idle, unread = peer.begin("All"), []
        for _ in range(4):
            unread.append(peer.begin("One", large))
            await peer.read()
        port.now_ms += STALLED_MS
        peer.begin("One", large)
        assert await peer.call() == 0
        assert [peer.ends.get(one) for one in (idle, *unread)] == [None, *["reset"] * 4]

    run(scenario)


@pytest.mark.parametrize(
    "begun",
    [frame(HEADERS, 0, 1, b"\x83"), frame(PING, 0, 0, bytes(8))[:-1]],
    ids=["head", "frame"],
)
def test_the_rest_of_a_head_or_a_frame_must_arrive_in_time(run, begun):
    async def scenario(port):
        silent, idle = Peer(port, begun), Peer(port)
        async with asyncio.timeout(30):
            while not silent.connection.is_closed:
                await silent.read()
        assert await idle.call() == 0

    run(scenario, handshake_ms=1)


def test_at_the_limit_a_silent_connection_gives_way_even_on_an_open_port(run):
    async def scenario(port):
        server = HttpServer(port.gateway, port.limits, port.budget, lambda _: True)
        idle, silent = _Client(server, None, None), _Client(server, None, None)
        for client, sent in ((idle, START), (silent, b"POST /")):
            client._handshake.cancel()
            client.connection_made(Transport())
            client.data_received(sent)
            server.clients[client] = None
            port.connections.append(client.connection)
        assert not server._make_room()
        port.now_ms += STALLED_MS
        assert (server._make_room(), [*server.clients]) == (True, [idle])

    run(scenario, connections=2)


# Clients without credentials


@pytest.mark.parametrize(
    ("name", "body", "start"),
    [
        ("public", b"", b""),
        ("probe", prefixed(MESSAGE), b""),
        ("public", prefixed(pb.PutRequest(key=bytes(4000)).SerializeToString()), setting(4, 0)),
    ],
    ids=["silent logins", "idle streams", "unread answers"],
)
def test_anonymous_clients_take_no_memory_from_users_and_block_no_login(run, name, body, start):
    async def scenario(port):
        stranger, user = Peer(port, start), Peer(port)
        for _ in range(300):
            stranger.begin(name, body)
            await asyncio.sleep(0)
        await stranger.read()
        assert (port.budget.used_bytes, bool(stranger.ends)) == (0, True)
        assert (await user.call("public"), await user.call(token=TOKEN)) == (0, 0)
        assert user.connection.budget is port.budget

    run(scenario, tokens=[TOKEN])


def test_bad_tokens_on_a_shared_connection_do_not_get_a_valid_one_refused(run):
    async def scenario(port):
        proxy = Peer(port)
        assert [await proxy.call(token=b"AAAA") for _ in range(12)] == [16] * 10 + [8] * 2
        assert await proxy.call(token=TOKEN) == 0

    run(scenario, tokens=[TOKEN])


# Habits of HTTP and gRPC


def request(line, body=b"", head=b"Host: localhost"):
    return b"%s HTTP/1.1\r\n%s\r\nContent-Length: %d\r\n\r\n%s" % (line, head, len(body), body)


@pytest.mark.parametrize(
    ("sent", "settings", "status"),
    [
        (request(b"GET /v3/one"), {}, 200),
        (request(b"GET /v3/write"), {}, 405),
        (request(b"GET /v3/txn", b'{"success":[{"request_range":{}}]}'), {}, 200),
        (request(b"GET /v3/txn", b'{"failure":[{"request_put":{}}]}'), {}, 405),
        (request(b"POST /v3/txn", b'{"failure":[{"request_put":{}}]}'), {}, 200),
        (request(b"POST HTTP://127.0.0.1:1/v3/one?a", head=b"Host: a.test"), {}, 200),
        (request(b"POST http://a.test/v3/one"), {}, 403),
        (request(b"POST /v3/one", head=b"Host: etcd"), {}, 403),
        (request(b"POST /v3/one", head=b"Host: etcd"), {"any_host": True}, 200),
        (request(b"POST /v3/one", head=b"Host: etcd\r\nOrigin: null"), {"any_host": True}, 403),
        *(
            (
                request(
                    b"POST /v3/one", head=b"Host: localhost\r\nGrpc-Metadata-%s: %s" % (name, TOKEN)
                ),
                {"tokens": [TOKEN]},
                status,
            )
            for name, status in ((b"Token", 200), (b"Authorization", 200), (b"Other", 400))
        ),
    ],
)
def test_json_requests_get_their_status(run, sent, settings, status):
    async def scenario(port):
        assert (await port.ask(sent))[0].startswith(b"HTTP/1.1 %d" % status)

    run(scenario, **settings)


@pytest.mark.parametrize(
    ("sent", "answers"),
    [
        (request(b"POST /v3/write") * 2, 2),
        (request(b"POST /v3/all", b"{}"), 1),
        (request(b"POST /v3/write", b"{}")[:-1], 0),
        (request(b"POST /v3/lock"), 0),
    ],
    ids=["pipelined", "stream", "cut short", "waiting"],
)
def test_after_the_clients_last_byte_only_calls_that_end_are_answered(run, sent, answers):
    async def scenario(port):
        answer, is_closed = await port.ask(sent, then_eof=True)
        assert (answer.count(b"200 OK"), is_closed) == (answers, True)

    run(scenario)


def test_a_call_that_waits_ends_when_its_client_closes(run):
    async def scenario(port):
        assert await port.ask(request(b"POST /v3/lock")) == (b"", False)
        port.connections[0].on_eof()
        await settle()
        assert port.budget.used_bytes == 0

    run(scenario)


@pytest.mark.parametrize("verb", [b"GET", b"HEAD", b"OPTIONS"])
def test_grpc_writes_only_by_post(run, verb):
    async def scenario(port):
        peer, txn = Peer(port), pb.TxnRequest(success=[{"request_put": {}}]).SerializeToString()
        assert await peer.call("write", verb=verb) == 3
        assert await peer.call("txn", prefixed(txn), verb=verb) == 3
        assert (await peer.call("txn", prefixed(b""), verb=verb), await peer.call("write")) == (
            0,
            0,
        )

    run(scenario)


@pytest.mark.parametrize("turns", range(6))
def test_a_lock_that_was_won_is_not_reported_as_stopped(run, monkeypatch, turns):
    async def scenario(port):
        peer = Peer(port)
        lock = peer.begin("free", prefixed(MESSAGE), flags=END_STREAM, token=TOKEN)
        for _ in range(turns):
            await asyncio.sleep(0)
        port.gateway.running.stop()
        await peer.read()
        assert peer.ends[lock] == (0 if lock in peer.bodies else 14)

    async def never_revoked(*_):
        await asyncio.Future()

    monkeypatch.setattr(Authenticator, "fail_when_revoked", never_revoked)
    run(scenario, tokens=[TOKEN])


def test_grpc_takes_origin_as_metadata_but_still_refuses_browsers(run):
    async def scenario(port):
        assert await Peer(port).call(origin=b"billing") == 0
        assert await Peer(port).call(sec_fetch_site=b"cross-site") == 7

    run(scenario)


def test_gzip_is_read_to_its_end_and_counted(run):
    def members(*parts, then=b""):
        return prefixed(
            b"".join(gzip.compress(part, mtime=0) for part in parts) + then, compressed=True
        )

    async def scenario(port):
        peer, value = Peer(port), pb.PutRequest(value=b"v").SerializeToString()
        assert await peer.call(body=members(MESSAGE, value), grpc_encoding=b"gzip") == 0
        assert peer.bodies[1] == prefixed(MESSAGE + value)
        for body, status in (
            (members(MESSAGE, then=b"junk"), 13),
            (members(*[b""] * 200), 13),
            (members(bytes(MIB + 1), bytes(MIB)), 8),
        ):
            assert await peer.call(body=body, grpc_encoding=b"gzip") == status
        large = pb.PutRequest(value=bytes(500 * KIB)).SerializeToString()
        peer.begin("lock", members(large), grpc_encoding=b"gzip")
        assert await peer.call(body=members(MESSAGE), grpc_encoding=b"zstd") == 12
        assert peer.fields["grpc-accept-encoding"] == "gzip,identity"
        assert port.budget.used_bytes > 500 * KIB

    run(scenario)
