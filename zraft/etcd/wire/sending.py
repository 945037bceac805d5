"""Sending a long response as fast as its client reads, for gRPC and JSON alike."""

import asyncio
from collections.abc import Iterable

from zraft import clock
from zraft.etcd.http.connection import Exchange
from zraft.etcd.rpc.errors import TIMED_OUT, RpcError
from zraft.etcd.rpc.limits import STALLED_MS
from zraft.etcd.rpc.list_queue import ListQueue

POLL_S = 0.25


async def send_parts(exchange: Exchange, lists: ListQueue, parts: Iterable[bytes]) -> None:
    """Write a body, and make each part in a step of its own; RpcError if the client is too slow."""
    for part in parts:
        if part:  # HTTP/1.1 takes an empty chunk for the end
            exchange.write(part)
            await _drain(exchange, lists)
            await lists.step()


async def _drain(exchange: Exchange, lists: ListQueue) -> None:
    """Wait for the client to read. It may take any time, unless other lists wait for memory."""
    began_ms = clock.now_ms()
    while exchange.is_congested:
        try:
            async with asyncio.timeout(POLL_S):
                await exchange.drain()
        except TimeoutError:
            if lists.waiting:
                _make_way(exchange, began_ms)


def _make_way(exchange: Exchange, began_ms: int) -> None:
    """End an exchange that has been congested for too long. That cancels its task, or raises."""
    connection = exchange.connection
    connection.count_backlog()
    now_ms, timeout_ms = clock.now_ms(), connection.limits.handshake_ms
    if now_ms - max(began_ms, connection.drained_ms) >= STALLED_MS:
        if began_ms - connection.stalled_ms < timeout_ms:
            connection.abort()  # or each of its lists would take its turn, and stall in it
        else:
            connection.stalled_ms = now_ms
            connection.evict()
    elif now_ms - began_ms >= timeout_ms:  # only this call is behind
        raise RpcError(*TIMED_OUT)  # no refusal: it may have been a write
