"""What reads see while committed entries take many turns to apply, in full and in quick turns."""

import pytest

from tests.support.server_bench import ServerBench
from zraft.core.model import Settings
from zraft.machine.kv.commands import (
    DeleteAll,
    Put,
    Range,
    RangeFlag,
    Txn,
    Watch,
    encode_delete,
    encode_range,
    encode_txn,
    encode_watch,
)
from zraft.machine.kv.results import decode_range_result
from zraft.node.server.server import Server
from zraft.protocol.client import Code, Consistency, Flag

KEYS = [b"%d" % number for number in range(128)]
COUNT = encode_range(Range(b"", b"", flags=RangeFlag.COUNT_ONLY))
DELETE_ALL = encode_txn(Txn([], [DeleteAll(b"", b"")]))
READS = {
    "stale": {"consistency": Consistency.STALE},
    "read-index": {"consistency": Consistency.LINEARIZABLE},
    "witnessed": {"consistency": Consistency.LINEARIZABLE, "flags": Flag.CLIENT_CONFIRMED},
}

each_turn = pytest.mark.parametrize("flush", [Server.flush, Server.flush_quickly])


@pytest.fixture(autouse=True)
def small_steps(monkeypatch):
    monkeypatch.setattr("zraft.machine.kv.keyspace.DELETED_PER_STEP", 16)


def slow_cluster(nodes):
    """Return a steady cluster that holds `KEYS`, and applies one entry or one step in a turn."""
    bench = ServerBench(nodes, settings=Settings(level=5))
    bench.run_for(1_000)
    bench.request(bench.leader(), encode_txn(Txn([], [Put(key, b"") for key in KEYS])))
    bench.run_for(200)
    bench.slow_us = 10_000
    assert all(server.allow_quick_iterations() for server in bench.servers.values())
    return bench


def take_turn(bench, flush):
    for server in bench.servers.values():
        flush(server, now_ms=bench.now_ms)
        server.send_commits()
    network, bench.network = bench.network, []
    for message in network:
        bench.servers[message.dst].on_message(message, now_ms=bench.now_ms)


def counts(bench, reads):
    """Let the cluster finish; return the numbers of keys that these reads saw."""
    bench.slow_us = 0
    bench.run_for(200)
    replies = [bench.only_answer(read) for read in reads]
    assert {reply.code for reply in replies} <= {Code.OK, Code.UNCONFIRMED}
    return {decode_range_result(reply.body).total for reply in replies}


@each_turn
@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("read", ["read-index", "witnessed"])
@pytest.mark.parametrize(
    ("writes", "left"),
    [([encode_delete(key) for key in KEYS[:6]], len(KEYS) - 6), ([DELETE_ALL], 0)],
    ids=["many-entries", "one-long-entry"],
)
def test_a_read_at_the_leader_sees_all_that_is_committed(flush, nodes, read, writes, left):
    """A follower may have applied those entries, and shown them to another client."""
    bench = slow_cluster(nodes)
    leader, reads = bench.servers[bench.leader()], []
    for write in writes:
        bench.request(bench.leader(), write)
    while leader.raft.commit_index < leader.raft.state.log.last_index:
        take_turn(bench, flush)
    while leader.applied_index < leader.raft.commit_index:
        reads.append(bench.request(bench.leader(), COUNT, **READS[read]))
        take_turn(bench, flush)
    assert len(reads) >= 3
    assert counts(bench, reads) == {left}


@each_turn
@pytest.mark.parametrize("where", [ServerBench.leader, ServerBench.follower])
@pytest.mark.parametrize("read", READS)
def test_no_read_sees_a_part_of_an_entry(flush, where, read):
    bench = slow_cluster(3)
    node, reads, turns_inside = where(bench), [], 0
    bench.request(bench.leader(), DELETE_ALL)
    for _ in range(20):
        reads.append(bench.request(node, COUNT, **READS[read]))
        bench.request(node, COUNT, **READS["read-index"])  # or a follower would not apply
        take_turn(bench, flush)
        turns_inside += bench.servers[node].replica.is_mid_entry
    assert turns_inside >= 3
    assert counts(bench, reads) <= {0, len(KEYS)}


@each_turn
@pytest.mark.parametrize("where", [ServerBench.leader, ServerBench.follower])
def test_no_watch_is_answered_inside_an_entry(flush, where):
    """Not even from the history, which the entry is changing."""
    bench = slow_cluster(3)
    node, watches, turns_inside = where(bench), [], 0
    body = encode_watch(Watch(b"", b"", 1))
    bench.request(bench.leader(), DELETE_ALL)
    for _ in range(20):
        watches.append(bench.request(node, body, **READS["read-index"], flags=Flag.WAIT))
        take_turn(bench, flush)
        if bench.servers[node].replica.is_mid_entry:
            turns_inside += 1
            assert not bench.answers[watches[-1]]
    assert turns_inside >= 3
    assert {bench.only_answer(watch).code for watch in watches} == {Code.OK}
