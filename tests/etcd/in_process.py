"""A gateway in the test's process, real down to its transport. Its methods echo."""

import asyncio
import contextlib
import io
import itertools
from types import SimpleNamespace

from zraft.etcd.methods import Access, Method
from zraft.etcd.rpc.limits import Limits, MemoryBudget
from zraft.etcd.rpc.messages import pb
from zraft.etcd.server.app import Gateway

LIMITS = Limits(message_bytes=1000, json_bytes=1000, header_bytes=1000)


async def echo(call, request):
    return request


async def echo_all(call, stream):
    while (request := await stream.receive()) is not None:
        stream.send(request)
        await stream.drain()


METHODS = [
    Method("t/One", "one", pb.PutRequest, Access.READ, echo, uses_store=False),
    Method("t/All", "all", pb.PutRequest, Access.READ, streaming=echo_all, uses_store=False),
]


class Transport:
    """Collects what the gateway writes."""

    def __init__(self):
        self.written, self.closed = bytearray(), False
        self.pause_reading = self.resume_reading = lambda: None

    def get_extra_info(self, name):
        return SimpleNamespace(setsockopt=lambda *_: None) if name == "socket" else None

    def write(self, data):
        self.written += data

    def get_write_buffer_size(self):
        return 0

    def is_closing(self):
        return self.closed

    def close(self):
        self.closed = True

    abort = close


def serve(kind, data, cuts=()):
    """Return the answer to bytes that arrive in parts. Nothing may raise, or be left behind."""

    async def settle():
        for _ in range(8):
            await asyncio.sleep(0)

    async def run():
        asyncio.get_running_loop().set_exception_handler(lambda _, error: errors.append(error))
        gateway = Gateway(SimpleNamespace(monitor=None), budget, METHODS, {})
        connection = kind(transport, gateway, LIMITS, budget)
        places = sorted({0, len(data), *(cut % (len(data) + 1) for cut in cuts)})
        for start, end in itertools.pairwise(places):
            if not connection.is_closed:
                connection.on_data(data[start:end])
            await settle()
        connection.on_closed()
        await settle()
        assert len(asyncio.all_tasks()) == 1

    transport, budget, errors = Transport(), MemoryBudget(1 << 20), []
    with contextlib.redirect_stderr(io.StringIO()) as tracebacks:
        asyncio.run(run())
    assert (errors, tracebacks.getvalue()) == ([], "")
    assert (budget.used_bytes, budget.consumers) == (0, set())
    return bytes(transport.written)
