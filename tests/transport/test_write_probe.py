"""The probe that measures failovers, against a scripted node whose writes take a second."""

import shutil
import tempfile
from types import SimpleNamespace

import pytest
import zmq

from zraft.cluster.members import failover
from zraft.protocol.client import Code, Reply
from zraft.protocol.wire import decode_requests, encode_replies
from zraft.transport.deadlines import Deadline

CLUSTER = b"cluster8"
WRITE_MS = 1000


@pytest.fixture
def node_and_probe(monkeypatch):
    monkeypatch.setattr(failover, "read_keys", lambda *_: None)
    directory = tempfile.mkdtemp(dir="/tmp")
    endpoint = f"ipc://{directory}/node"
    file = SimpleNamespace(
        cluster_bytes=CLUSTER, endpoint=lambda *_: endpoint, member_id=lambda _: 1
    )
    with zmq.Context() as context, context.socket(zmq.ROUTER) as router:
        router.linger = 0
        router.bind(endpoint)
        with failover.WriteProbe(SimpleNamespace(file=file, directory=None), ["n1"]) as probe:
            yield router, probe
    shutil.rmtree(directory)


def serve(router, leader):
    """Answer as member 1; return the deadlines of the barriers."""
    deadlines_ms = []
    while router.poll(0):
        client, frame = router.recv_multipart()
        for request in decode_requests(frame)[1]:
            code = Code.OK if request.deadline_ms > WRITE_MS else Code.UNKNOWN
            reply = Reply(request.request_id, code, 1, 0, 0, leader, b"")
            router.send_multipart([client, encode_replies(CLUSTER, [reply])])
            deadlines_ms.append(request.deadline_ms)
    return deadlines_ms


def test_a_slow_leader_gets_the_time_to_accept_a_write(node_and_probe):
    router, probe = node_and_probe
    deadline = Deadline(10_000)
    while probe.first_accepted(5) is None:
        assert not deadline.over
        serve(router, leader=1)


def test_barriers_that_were_forwarded_to_a_hung_leader_stay_short(node_and_probe):
    router, probe = node_and_probe
    deadline = Deadline(10_000)
    deadlines_ms = []
    while len(deadlines_ms) < 4:
        assert probe.first_accepted(5) is None
        assert not deadline.over
        deadlines_ms += serve(router, leader=2)
    assert set(deadlines_ms) == {failover.DEADLINE_MS}
