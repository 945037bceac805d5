"""A whole gateway in the test's process, from HTTP/2's bytes to a real server, and its client."""

import asyncio
import itertools
from collections import Counter, defaultdict
from contextlib import asynccontextmanager
from urllib.parse import unquote

import hpack

from tests.etcd.grpc_client import METHODS
from tests.etcd.in_process import Transport
from tests.etcd.node_bench import Node, backend_of
from zraft.etcd.access.auth import Authenticator
from zraft.etcd.http import frames
from zraft.etcd.http.frames import DATA, END_STREAM, HEADERS, MAX_PAYLOAD_BYTES, frame
from zraft.etcd.http.server import HttpServer
from zraft.etcd.methods import make_methods
from zraft.etcd.routes.metrics import CODE_NAMES
from zraft.etcd.rpc.limits import Limits, MemoryBudget
from zraft.etcd.server.app import Gateway
from zraft.etcd.server.fast_path import FastPath

HANG_S = 60
WIDE_BYTES = 1 << 30


async def until(condition):
    async with asyncio.timeout(HANG_S):
        while not condition():  # noqa: ASYNC110
            await asyncio.sleep(0.001)


class Port:
    """A gateway and its node. `tasks` counts the calls that were no short ones."""

    def __init__(self, node, backend, *, has_shortcut=True, access=None, **limits):
        self.node, self.backend, self.client = node, backend, backend._client
        self.tasks, self.connections, limits = 0, [], Limits(**limits)
        auth = Authenticator(None, limits, required=access is not None)
        auth._access, auth._is_current = access, True
        auth._next_read.set()
        self.budget = MemoryBudget(limits.memory_bytes)
        self.gateway = Gateway(backend, self.budget, make_methods(backend, limits), {}, auth)
        shortcut = FastPath(self.gateway, self.client) if has_shortcut else None
        budget = self.gateway.strangers.budget
        self.server = HttpServer(self._serve, limits, budget, auth.is_trusted, shortcut)

    def _serve(self, exchange):
        self.tasks += 1
        return self.gateway(exchange)

    def handled(self):
        """Return the calls that the metrics show, by their code."""
        total = sum((Counter(one.by_code) for one in self.gateway.counts.values()), Counter())
        return {CODE_NAMES[code]: count for code, count in total.items()}


@asynccontextmanager
async def open_port(directory, **options):
    """Yield a port. Once its clients have gone, nothing may be left of their calls."""
    node, errors = Node(), []
    asyncio.get_running_loop().set_exception_handler(lambda _, error: errors.append(error))
    async with backend_of(node, directory) as backend:
        port = Port(node, backend, **options)
        yield port
        for connection in port.connections:
            connection.on_closed()
        started = sum(one.started for one in port.gateway.counts.values())
        await until(lambda: sum(port.handled().values()) == started)
        assert (port.budget.used_bytes, port.gateway.strangers.budget.used_bytes) == (0, 0)
        assert (port.gateway.running._tasks, port.client._callbacks, errors) == ({}, {}, [])
        node.may_answer.set()


class Peer:
    """An HTTP/2 client. `ends` has each call's status, or the code of its reset."""

    def __init__(self, port, *, stream_window=WIDE_BYTES, window=WIDE_BYTES):
        self.connection = port.server.connection_for(Transport(), frames.PREFACE)
        port.connections.append(self.connection)
        self.send = self.connection.on_data
        self.ends, self.bodies, self.frames = {}, defaultdict(bytearray), Counter()
        self._encoder, self._decoder = hpack.Encoder(), hpack.Decoder()
        self._ids, self._types = itertools.count(1, 2), {}
        setting = frames.SETTING.pack(frames.Setting.INITIAL_WINDOW_SIZE, stream_window)
        self.send(frames.PREFACE + frame(frames.SETTINGS, 0, 0, setting) + widen(0, window))

    def prepare(self, request, **metadata):
        """Return a new call's id, its HEADERS frame, and its body."""
        stream_id, message = next(self._ids), request.SerializeToString()
        path, self._types[stream_id] = METHODS[request.DESCRIPTOR.name]
        head = {":method": "POST", ":scheme": "http", ":path": f"/{path}", ":authority": "a"}
        head |= {"content-type": "application/grpc", "user-agent": "test", "te": "trailers"}
        head |= {name.replace("_", "-"): value for name, value in metadata.items()}
        block = self._encoder.encode(head)
        body = len(message).to_bytes(5) + message
        return stream_id, frames.header_frames(stream_id, block, 0), body

    def begin(self, request, **metadata):
        stream_id, head, body = self.prepare(request, **metadata)
        self.send(head + data_frames(stream_id, body))
        return stream_id

    def read(self):
        """Take what the gateway has written; return `ends`."""
        written = self.connection.transport.written
        while written:
            word, flags, stream_id = frames.HEADER.unpack_from(written)
            kind, payload = word & 0xFF, bytes(written[9 : 9 + (word >> 8)])
            del written[: 9 + len(payload)]
            assert len(payload) <= MAX_PAYLOAD_BYTES
            assert stream_id not in self.ends or kind == frames.RST_STREAM
            self.frames[kind] += 1
            if kind == DATA:
                self.bodies[stream_id] += payload
            elif kind == HEADERS and flags & END_STREAM:
                fields = dict(self._decoder.decode(payload))
                text = unquote(fields.get("grpc-message", ""))
                self.ends[stream_id] = int(fields.get("grpc-status", -1)), text
            elif kind == frames.RST_STREAM:
                self.ends.setdefault(stream_id, int.from_bytes(payload))
        return self.ends

    async def result(self, stream_id):
        """Return a call's response, or else its end."""
        await until(lambda: stream_id in self.read())
        if self.ends[stream_id] != (0, ""):
            return self.ends[stream_id]
        return self._types[stream_id].FromString(bytes(self.bodies.pop(stream_id)[5:]))

    async def call(self, request, **metadata):
        return await self.result(self.begin(request, **metadata))


def data_frames(stream_id, body):
    *parts, last = (body[n : n + MAX_PAYLOAD_BYTES] for n in range(0, len(body), MAX_PAYLOAD_BYTES))
    first = b"".join(frame(DATA, 0, stream_id, part) for part in parts)
    return first + frame(DATA, END_STREAM, stream_id, last)


def widen(stream_id, size_bytes):
    return frame(frames.WINDOW_UPDATE, 0, stream_id, size_bytes.to_bytes(4))
