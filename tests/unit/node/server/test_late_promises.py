"""A follower's promise counts from when it has the append, not from the start of its turn."""

from types import SimpleNamespace

import pytest

from tests.support.server_bench import FakeBulk, FakePeers, ServerBench
from zraft.machine.kv.commands import encode_get, encode_put
from zraft.node.server.iteration import Iteration
from zraft.node.server.ports import Limits
from zraft.protocol.client import Code, Consistency

STALL_MS = 100


def run_stalled_turn(bench, follower, *, is_quick):
    """Stall a turn just before it reads its inbox. Meanwhile the leader sends a heartbeat."""
    leader = bench.servers[bench.leader()]

    def receive(limit):
        bench.now_ms += STALL_MS
        leader.on_timer(now_ms=bench.now_ms, inbox_empty=True)
        leader.flush(now_ms=bench.now_ms)
        sent, bench.network = bench.network, []
        return [message for message in sent if message.dst == follower]

    peers = FakePeers(bench)
    peers.receive = receive
    clients = SimpleNamespace(receive=list, receive_forwarded=list, flush_replies=list)
    ports = {"peers": peers, "bulk": FakeBulk(peers), "clients": clients}
    turn = Iteration(bench.servers[follower], **ports, now_ms=lambda: bench.now_ms, heartbeat_ms=50)
    if is_quick:
        turn.run_quickly(bench.now_ms, has_messages=True, has_requests=False)
    else:
        turn.run()
    bench.settle()


@pytest.mark.parametrize("is_quick", [False, True])
def test_a_stall_before_the_inbox_is_read_shortens_no_promise(is_quick):
    bench = ServerBench(3, Limits(lease_reads=True))
    bench.run_for(1000)
    leader = bench.leader()
    stalled, rival = sorted(set(bench.ids) - {leader})
    bench.cut = {rival}
    bench.run_for(400)
    run_stalled_turn(bench, stalled, is_quick=is_quick)
    bench.cut = {leader}
    bench.run_for(100)
    write = bench.request(rival, encode_put(b"k", b"new"))
    bench.settle()
    read = bench.request(leader, encode_get(b"k"), consistency=Consistency.LEASE)
    bench.settle()
    assert bench.only_answer(read).code == Code.OK, "it still has its lease"
    assert not bench.answers[write], "so that read was stale"
