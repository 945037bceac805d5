"""An asyncio client tells its session of a write that it has given up, before the next leaves."""

import asyncio
from contextlib import suppress

import pytest
import zmq
import zmq.asyncio

import zraft
from tests.support.sessions import ReplicaOfRequests
from zraft.protocol.client import Code, Consistency
from zraft.protocol.wire import decode_requests, encode_replies


class Node(ReplicaOfRequests):
    """Holds back the writes of the value `late`, as a hung follower does."""

    def __init__(self, router):
        super().__init__()
        self.router, self.held = router, []

    async def serve_during(self, work):
        server = asyncio.create_task(self._serve(zmq.asyncio.Socket.from_socket(self.router)))
        self.has_held = asyncio.Event()
        try:
            return await work
        finally:
            server.cancel()

    async def _serve(self, router):
        while True:
            client, frame = await router.recv_multipart()
            for request in decode_requests(frame)[1]:
                if b"late" in request.body:
                    self.held.append(request)
                    self.has_held.set()
                elif request.consistency == Consistency.WRITE:
                    replies = encode_replies(b"cluster!", [self.answer(request)])
                    await router.send_multipart([client, replies])

    def wake(self):
        return {self.answer(request).code for request in self.held}


@pytest.fixture
def node(tmp_path):
    with zmq.Context() as context, context.socket(zmq.ROUTER) as router:
        router.linger = 0
        router.bind(f"ipc://{tmp_path}/node")
        yield Node(router)


def client_of(node):
    return zraft.AsyncClient(endpoints=node.router.last_endpoint.decode(), timeout=30)


def test_a_write_that_directly_follows_a_cancellation_outdates_it(node):
    async def program():
        async with client_of(node) as client:
            task = asyncio.create_task(client.kv.put("key", "late"))
            await node.has_held.wait()
            await client.kv.put("other", "its reply schedules the next send")
            task.cancel()
            await client.kv.delete("key")
            assert node.wake() == {Code.SESSION_EXPIRED}, "it is below `ack_below`"

    asyncio.run(node.serve_during(program()))


def test_a_write_in_the_next_loop_outdates_one_that_has_timed_out(node):
    async def time_out():
        await client.kv.put("first", "opens the session")
        with suppress(zraft.OutcomeUnknown):
            await client.kv.put("key", "late", timeout=0.1)
        await node.has_held.wait()

    async def delete():
        async with client:
            await client.kv.delete("key")
            assert node.wake() == {Code.BUSY}

    client = client_of(node)
    asyncio.run(node.serve_during(time_out()))
    asyncio.run(node.serve_during(delete()))
