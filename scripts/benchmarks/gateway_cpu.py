"""`python -m scripts.benchmarks.gateway_cpu`: the gateway's own CPU time per put, at 64 in flight.

One process, without sockets or a node: zraft's client is replaced by one that answers in the next
turn of the loop. The best of several rounds is steady on a busy machine too.
"""

import asyncio
import gc
import sys
import time
from types import SimpleNamespace

import msgpack
from hpack import Encoder

from tests.etcd.in_process import Transport
from tests.etcd.node_bench import idle_monitor
from zraft.etcd.__main__ import YOUNG_OBJECTS
from zraft.etcd.http import frames
from zraft.etcd.http.http2 import Http2Connection
from zraft.etcd.methods import make_methods
from zraft.etcd.rpc.limits import Limits, MemoryBudget
from zraft.etcd.rpc.messages import pb
from zraft.etcd.server.app import Gateway
from zraft.etcd.store.backend import Backend

IN_FLIGHT, BATCHES, ROUNDS = 64, 20, 15
PATH = "/etcdserverpb.KV/Put"


def batches(client):
    """Return the bytes of each batch of calls, with the headers that this client sends."""
    message = pb.PutRequest(key=b"key", value=bytes(100)).SerializeToString()
    body, encoder, found = len(message).to_bytes(5) + message, Encoder(), []
    usual = [(":method", "POST"), (":scheme", "http"), (":authority", "127.0.0.1:2379")]
    grpc = [("content-type", "application/grpc"), ("te", "trailers"), ("user-agent", client)]
    for batch in range(BATCHES):
        data = b""
        for number in range(batch * IN_FLIGHT, (batch + 1) * IN_FLIGHT):
            if client == "h2load":  # which keeps these two out of the table
                block = spelt(":path", PATH) + encoder.encode(usual + grpc)
                block += spelt("content-length", str(len(body)))
            else:
                timeout = "grpc-timeout", f"{4_999_999 - number}u"
                block = encoder.encode([(":path", PATH), *usual, *grpc, timeout])
            data += frames.header_frames(2 * number + 1, block, 0)
            data += frames.frame(frames.DATA, frames.END_STREAM, 2 * number + 1, body)
        found.append(data)
    return found


def spelt(name, value):
    """Return a literal field without indexing: one that is never indexed, but for one bit."""
    block = Encoder().encode([(name, value, True)])
    return bytes([block[0] & 0x0F]) + block[1:]


class Client:
    def __init__(self):
        self.waiting = []

    def once(self):
        return self

    async def call(self, command, consistency, **_):
        self.waiting.append(asyncio.get_running_loop().create_future())
        return await self.waiting[-1]


async def one_round(load):
    client, transport, limits = Client(), Transport(), Limits()
    backend = Backend(client, idle_monitor(), cluster_id=1, member_id=1)
    budget = MemoryBudget(limits.memory_bytes)
    gateway = Gateway(backend, budget, make_methods(backend, limits), {})
    connection = Http2Connection(transport, gateway, limits, budget)
    connection.on_data(frames.PREFACE + frames.frame(frames.SETTINGS, 0, 0))
    answer = SimpleNamespace(body=msgpack.packb([7]), term=1)
    began_s = time.process_time()
    for data in load:
        connection.on_data(data)
        await asyncio.sleep(0)
        while client.waiting:
            client.waiting.pop().set_result(answer)
        await asyncio.sleep(0)
        await asyncio.sleep(0)
    took_s = time.process_time() - began_s
    assert transport.written.count(b"grpc-status\x010") == BATCHES * IN_FLIGHT
    return took_s / BATCHES / IN_FLIGHT


if __name__ == "__main__":
    gc.set_threshold(YOUNG_OBJECTS)
    for name in ("h2load", "grpc-go"):
        calls = batches(name)
        best_s = min(asyncio.run(one_round(calls)) for _ in range(ROUNDS))
        sys.stdout.write(f"with the headers of {name}: {best_s * 1e6:.0f} µs\n")
