"""A client's real sockets, against a node that holds back all that its first connection brings."""

import shutil
import tempfile

import pytest
import zmq

from zraft import clock
from zraft.client.engine import nodes
from zraft.client.net.discovery import DiscoveredCluster
from zraft.client.net.sockets import MAX_FORMER, Sockets
from zraft.protocol.client import Code, Consistency, Reply
from zraft.protocol.wire import decode_requests, encode_replies
from zraft.transport.deadlines import Deadline

CLUSTER = b"cluster8"


class Bench:
    def __init__(self, router, endpoint):
        self.router = router
        self.open = []
        self.received = []
        found = DiscoveredCluster([nodes.Member(1, "n1", endpoint)], CLUSTER)
        self.sockets = Sockets(found, self.open.append, self.open.remove)

    def write(self):
        """Send a plain write; return its connection at the node, and the request."""
        count = len(self.received)
        self.sockets.core.submit(b"x", Consistency.WRITE, timeout_ms=60_000, now_ms=clock.now_ms())
        self.run_until(lambda: len(self.received) > count)
        return self.received[-1]

    def answer(self, connection, request):
        reply = Reply(request.request_id, Code.OK, 1, 1, 1, 1, b"")
        self.router.send_multipart([connection, encode_replies(CLUSTER, [reply])])
        (finished,) = self.run_until(self.sockets.core.results)
        assert finished.outcome == reply

    def await_replacement(self):
        before = self.sockets.connections[1]
        self.run_until(lambda: self.sockets.connections[1] is not before)

    def run_until(self, condition):
        deadline = Deadline(30_000)
        while not (found := condition()):
            assert not deadline.over
            self.sockets.send(clock.now_ms())
            if self.router.poll(5):
                connection, frame = self.router.recv_multipart()
                self.received += [(connection, request) for request in decode_requests(frame)[1]]
            for connection in [*self.open]:
                if self.sockets.is_open(connection):
                    self.sockets.receive(connection, None)
                    self.sockets.take_events(connection)
        return found


@pytest.fixture
def bench(monkeypatch):
    for name in "SILENCE_MS", "REPLACE_MS", "MAX_REPLACE_MS":
        monkeypatch.setattr(nodes, name, 20)
    directory = tempfile.mkdtemp(dir="/tmp")
    with zmq.Context() as context, context.socket(zmq.ROUTER) as router:
        router.linger = 0
        router.bind(endpoint := f"ipc://{directory}/node")
        found = Bench(router, endpoint)
        yield found
        found.sockets.close()
    shutil.rmtree(directory)
    assert not found.open


def test_new_writes_take_a_new_connection_and_the_old_one_still_answers(bench):
    slow = bench.write()
    bench.await_replacement()
    later = bench.write()
    assert later[0] != slow[0]
    bench.answer(*later)
    bench.answer(*slow)
    bench.run_until(lambda: len(bench.open) == 1)


def test_former_connections_do_not_pile_up_and_the_oldest_write_survives(bench):
    slow = bench.write()
    for _ in range(MAX_FORMER + 2):
        bench.await_replacement()
    assert len(bench.open) <= MAX_FORMER + 2
    bench.answer(*slow)


def test_connections_that_carried_nothing_do_not_displace_those_with_a_write(bench):
    first = bench.write()
    bench.await_replacement()
    second = bench.write()
    for _ in range(MAX_FORMER + 2):
        bench.await_replacement()
    bench.answer(*first)
    bench.answer(*second)
