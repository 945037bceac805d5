"""A node finds out that the caller of a long query has gone, as after a Ctrl-C or a kill."""

from contextlib import closing

import pytest

from tests.support.server_bench import ServerBench
from tests.unit.node.server.test_long_queries import BESIDE, Nodes
from zraft.machine.kv.commands import encode_get
from zraft.node.server.user_code.long_reads import PROBE_MS
from zraft.protocol.client import Consistency, Request
from zraft.protocol.entries import pack
from zraft.protocol.follow_ups import FollowUp

pytestmark = pytest.mark.slow


@pytest.fixture
def nodes():
    with closing(Nodes(BESIDE, 3)) as nodes:
        nodes.call("pay", 10)
        yield nodes


def follow_up(nodes):
    body = pack(FollowUp([], wants_answer=True))
    nodes.request(nodes.leader(), body, consistency=Consistency.QUESTION)
    nodes.run_for(PROBE_MS // 2)


def test_a_client_is_probed_only_once_its_follow_ups_stop(nodes):
    request = nodes.ask(deadline_ms=10 * PROBE_MS)
    for _ in range(4):
        follow_up(nodes)
    assert not nodes.answers[0]
    nodes.run_for(2 * PROBE_MS)
    assert len(nodes.answers[0]) == 2
    nodes.finish()
    nodes.run_for(2 * PROBE_MS)
    assert len(nodes.answers[0]) == 2
    assert nodes.result("report", request) == 11


def test_a_client_that_sends_no_follow_ups_gets_only_its_reply(nodes):
    nodes.ask(deadline_ms=10 * PROBE_MS)
    nodes.run_for(3 * PROBE_MS)
    assert not nodes.answers[0]


def test_a_read_that_is_abandoned_in_its_own_turn_ends_once():
    bench = ServerBench(3)
    bench.run_for(1000)
    server = bench.servers[bench.leader()]
    read = Request(1, 0, 0, 0, 5000, Consistency.LINEARIZABLE, 0, encode_get(b"key"))
    body = pack(FollowUp([read.request_id], wants_answer=False))
    question = Request(2, 0, 0, 0, 5000, Consistency.QUESTION, 0, body)
    server.on_requests(b"client", [read, question], now_ms=bench.now_ms)
    bench.run_for(100)
    assert server.routing.waiting == 0
    assert not bench.answers[read.request_id]
