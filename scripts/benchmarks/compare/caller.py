"""A Python program that sends the same loads to zraft or to etcd: one for each line of input.

    caller CLUSTER      zraft's clients
    caller URL CA_FILE  grpcio, with prepared bytes: less work than any library for etcd does

One call at a time uses the blocking client, with a thread for each writer. Several calls in flight
use the client for asyncio, with a task for each. It also runs with the zraft of the last release.
"""

import asyncio
import contextlib
import random
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import msgspec

import zraft
from scripts.benchmarks.helper import say, say_ready

MAX_PAUSE_S = 0.08  # of each of several writers, after each call
TIMEOUT_S = 60
WARM_UP_CALLS = 20


class Order(msgspec.Struct):
    """A line of input. The answer has the latencies, and the seconds that they all took."""

    key: bytes
    value: bytes | None  # None for a read
    duration_s: float
    rate: float
    outstanding: int
    writers: int
    message: bytes  # the request, as etcd takes it


class Zraft:
    def __init__(self, cluster):
        self.blocking = partial(zraft.Client, cluster, timeout=TIMEOUT_S)
        self.for_asyncio = partial(zraft.AsyncClient, cluster, timeout=TIMEOUT_S)

    def call(self, client, order):
        if order.value is None:
            return partial(client.kv.get, order.key)
        return partial(client.kv.put, order.key, order.value)


class Etcd:
    def __init__(self, url, ca_file):
        import grpc

        trust = grpc.ssl_channel_credentials(Path(ca_file).read_bytes())
        arguments = url.removeprefix("https://"), trust, [("grpc.enable_http_proxy", 0)]
        self.blocking = partial(grpc.secure_channel, *arguments)
        self.for_asyncio = partial(grpc.aio.secure_channel, *arguments)

    def call(self, channel, order):
        method = "Range" if order.value is None else "Put"
        return partial(channel.unary_unary(f"/etcdserverpb.KV/{method}"), order.message)


def with_threads(call, order):
    began_s = time.monotonic()

    def work(writer):
        draws, took_s = random.Random(writer), []
        while (start_s := time.monotonic()) < began_s + order.duration_s:
            call()
            took_s.append(time.monotonic() - start_s)
            if order.rate:
                time.sleep(max(0, began_s + len(took_s) / order.rate - time.monotonic()))
            elif order.writers > 1:
                time.sleep(draws.uniform(0, MAX_PAUSE_S))
        return took_s

    with ThreadPoolExecutor(order.writers) as pool:
        took_s = [one for part in pool.map(work, range(order.writers)) for one in part]
    return took_s, time.monotonic() - began_s


async def with_tasks(system, order):
    async with system.for_asyncio() as client:
        call, took_s = system.call(client, order), []
        for _ in range(WARM_UP_CALLS):
            await call()
        began_s = time.monotonic()

        async def work():
            while (start_s := time.monotonic()) < began_s + order.duration_s:
                await call()
                took_s.append(time.monotonic() - start_s)

        await asyncio.gather(*(work() for _ in range(order.outstanding)))
        return took_s, time.monotonic() - began_s


def main(words):
    system = Zraft(*words) if len(words) == 1 else Etcd(*words)
    with contextlib.closing(system.blocking()) as client, asyncio.Runner() as runner:
        say_ready()
        for line in sys.stdin:
            order = msgspec.json.decode(line, type=Order)
            if order.outstanding == 1:
                took_s, elapsed_s = with_threads(system.call(client, order), order)
            else:
                took_s, elapsed_s = runner.run(with_tasks(system, order))
            say(msgspec.json.encode((took_s, elapsed_s)).decode())


if __name__ == "__main__":
    main(sys.argv[1:])
