"""The gateway's client, which runs its core only when that has something to do."""

import asyncio

from tests.etcd.node_bench import Node, backend_of
from zraft.client.engine import core
from zraft.etcd.store.client import GatewayClient
from zraft.machine.kv.commands import encode_put
from zraft.protocol.client import Code, Consistency


def test_the_rest_of_a_burst_follows_the_replies_and_waits_for_no_timer(monkeypatch, tmp_path):
    monkeypatch.setattr(core, "MAX_SENT_WRITES", 3)
    monkeypatch.setattr(GatewayClient, "_on_alarm", lambda _: None)

    async def burst():
        async with backend_of(Node(), tmp_path) as backend, asyncio.timeout(10):
            client, outcomes = backend._client, asyncio.Queue()
            for _ in range(10):
                client.begin(encode_put(b"k", b""), Consistency.WRITE, 0, 7000, outcomes.put_nowait)
            client.send()
            return [(await outcomes.get()).code for _ in range(10)]

    assert asyncio.run(burst()) == [Code.OK] * 10
