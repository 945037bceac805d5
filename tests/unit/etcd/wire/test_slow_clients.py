"""The gateway waits for a client whose bytes flow, and not for one that trickles or has stopped."""

import asyncio
from functools import partial
from types import SimpleNamespace

import pytest

from zraft import clock
from zraft.etcd.http.http1 import Http1Connection
from zraft.etcd.rpc.call import Call
from zraft.etcd.rpc.errors import RpcError
from zraft.etcd.rpc.limits import Limits, MemoryBudget
from zraft.etcd.wire.body import BodyReader


def seconds_of_upload(monkeypatch, rates):
    """Send so many bytes in each second; return after how many the body is given up, or None."""
    now, chunks = SimpleNamespace(ms=0), iter(rates)
    monkeypatch.setattr(clock, "now_ms", lambda: now.ms)

    async def read(deadline_ms):
        for size_bytes in chunks:
            now.ms += 1000
            if now.ms > deadline_ms:
                raise TimeoutError
            if size_bytes:
                return bytes(size_bytes)
        return b""

    async def upload():
        exchange = SimpleNamespace(
            read=read, unread=b"", is_complete=False, connection=SimpleNamespace(limits=Limits())
        )
        reader = BodyReader(exchange, Call(MemoryBudget(1 << 30)), is_streaming=False)
        try:
            while await reader.read_more():
                pass
        except RpcError:
            return now.ms // 1000
        return None

    return asyncio.run(upload())


@pytest.mark.parametrize(
    ("rates", "expected"),
    [([50_000] * 30, None), ([100] * 30, 11), ([1_000_000] + [0] * 30, 12)],
    ids=["slow", "trickle", "stopped"],
)
def test_a_request_may_take_as_long_as_its_bytes_need(monkeypatch, rates, expected):
    assert seconds_of_upload(monkeypatch, rates) == expected


def test_a_last_response_is_sent_for_as_long_as_the_client_reads_it():
    left, timers, aborted_at = [2_000_000, 1_500_000, 1_000_000, 999_000, 0], [], []
    transport = SimpleNamespace(
        get_extra_info=lambda _: None,
        get_write_buffer_size=lambda: left[0],
        close=lambda: None,
        abort=lambda: aborted_at.append(left[0]),
    )

    async def connect():
        return Http1Connection(transport, None, Limits(), MemoryBudget(1))

    connection = asyncio.run(connect())
    connection.loop = SimpleNamespace(call_later=lambda _, *call: timers.append(partial(*call)))
    connection.close()
    while timers:
        del left[0]
        timers.pop()()
    assert aborted_at == [999_000]
