"""A peer-down hint is about one process of a member, and says nothing about the next one."""

from types import SimpleNamespace

from tests.support.server_bench import FakeBulk, FakePeers, ServerBench
from zraft.machine.kv.commands import encode_get, encode_put
from zraft.node.server.iteration import Iteration
from zraft.node.server.ports import Limits
from zraft.protocol.client import Code, Consistency
from zraft.transport.base import PeerDown

LEASES = Limits(lease_reads=True)


def tell_followers(bench, down, *, heard):
    """Give each other node a turn with a hint; `heard` is the last incarnation that reached it."""
    clients = SimpleNamespace(receive=list, receive_forwarded=list, flush_replies=list)
    peers = FakePeers(bench)
    peers.downs, peers.incarnation = lambda: [down], {down.peer: heard}.get
    ports = {"peers": peers, "bulk": FakeBulk(peers), "clients": clients}
    for member in set(bench.ids) - {down.peer}:
        Iteration(
            bench.servers[member], **ports, now_ms=lambda: bench.now_ms, heartbeat_ms=50
        ).run()


def leader_in_its_second_incarnation():
    bench = ServerBench(3, LEASES)
    bench.run_for(1000)
    leader = bench.leader()
    bench.restart(leader, LEASES)
    bench.now_ms += 150  # all promises end
    assert bench.servers[leader].campaign(now_ms=bench.now_ms)
    bench.run_for(100)
    assert bench.leader() == leader
    return bench, leader


def test_a_hint_about_an_earlier_process_ends_no_promise():
    bench, leader = leader_in_its_second_incarnation()
    bench.cut = {leader}
    tell_followers(bench, PeerDown(leader, 1), heard=2)
    bench.run_for(60)
    writes = [bench.request(member, encode_put(b"k", b"new")) for member in bench.ids]
    bench.settle()
    read = bench.request(leader, encode_get(b"k"), consistency=Consistency.LEASE)
    bench.settle()
    assert bench.only_answer(read).code == Code.OK, "it still has its lease"
    assert not any(bench.answers[write] for write in writes), "so that read was stale"


def test_a_hint_about_the_current_process_ends_the_promise():
    bench, leader = leader_in_its_second_incarnation()
    bench.down = {leader}
    tell_followers(bench, PeerDown(leader, 2), heard=2)
    bench.run_for(60)
    assert bench.leader() != leader
