"""What a quick turn does in a server, what it leaves to a full one, and that nothing is left."""

import pytest

from tests.support.server_bench import ServerBench
from zraft.core.messages import AppendEntries, RequestVote
from zraft.core.model import Command, Entries, EntryType, Settings
from zraft.machine.authorized_keys import AddKey
from zraft.machine.kv.commands import encode_get, encode_put
from zraft.machine.levels import NEWEST
from zraft.node.server.ports import Limits
from zraft.node.server.server import APPLY_MS
from zraft.protocol.client import Code, Consistency
from zraft.protocol.entries import EntryCodec, pack


@pytest.fixture
def bench():
    bench = ServerBench(3)
    bench.run_for(1_000)
    assert all(server.allow_quick_iterations() for server in bench.servers.values())
    return bench


def settle_quickly(bench):
    """Run only quick turns until no message is left."""
    while True:
        for server in bench.servers.values():
            server.flush_quickly(now_ms=bench.now_ms)
            assert server.full_iteration_due_ms(bench.now_ms) > bench.now_ms
            server.send_commits()
        network, bench.network = bench.network, []
        if not network:
            return
        for message in network:
            bench.servers[message.dst].on_message(message, now_ms=bench.now_ms)


def test_a_follower_applies_and_reads_in_quick_turns(bench):
    follower = bench.servers[bench.follower()]
    write = bench.request(bench.leader(), encode_put(b"k", b"v"))
    settle_quickly(bench)
    index = bench.only_answer(write).index
    assert follower.applied_index == follower.raft.commit_index == index

    read = bench.request(bench.follower(), encode_get(b"k"), consistency=Consistency.LINEARIZABLE)
    settle_quickly(bench)
    assert (bench.only_answer(read).code, bench.only_answer(read).index) == (Code.OK, index)


def test_a_follower_lets_entries_wait_only_while_more_arrive(bench):
    leader, server = bench.leader(), bench.servers[bench.follower()]
    term, first = server.raft.term, server.applied_index
    payload = EntryCodec().encode(Command(b"", EntryType.BARRIER), term=term, log_time_ms=9_000)

    def append(count, now_ms):
        last = server.raft.last_id.index
        entries = Entries(last + 1, [term] * count, [payload] * count)
        fields = {"prev_log_index": last, "prev_log_term": term, "leader_commit": last}
        message = AppendEntries(leader, bench.follower(), term, round=0, entries=entries, **fields)
        server.on_message(message, now_ms=now_ms)
        server.flush_quickly(now_ms=now_ms)

    for step in range(3):
        append(1, bench.now_ms + step)
    assert server.applied_index == first
    assert server.full_iteration_due_ms(bench.now_ms) == bench.now_ms + 1 + APPLY_MS
    append(0, bench.now_ms + 3)
    assert server.applied_index == first + 3
    append(1, bench.now_ms + 30)
    append(1, bench.now_ms + 60)  # a stream, and no burst
    assert server.applied_index == first + 4


def test_a_new_term_gets_a_full_turn_at_once(bench):
    me, leader = bench.follower(), bench.leader()
    server = bench.servers[me]
    term = server.raft.term + 1
    vote = RequestVote(leader, me, term, False, term, 1000, term - 1, transfer=True)
    server.on_message(vote, now_ms=bench.now_ms)
    server.flush_quickly(now_ms=bench.now_ms)
    assert server.full_iteration_due_ms(bench.now_ms) == bench.now_ms
    assert server.raft.state.durable == (term, leader)
    assert not server.allow_quick_iterations()


def test_a_change_of_access_keys_gets_a_full_turn_at_once():
    """That turn writes `known.json`, by which the supervisor admits its callers."""
    bench = ServerBench(1, settings=Settings(level=NEWEST.number))
    bench.run_for(1_000)
    server = bench.servers[1]
    assert server.allow_quick_iterations()
    change = Command(pack(AddKey(bytes(range(32)), b"client", b"app", 0, 0)), EntryType.ACCESS)
    server.raft.propose([change], now_ms=bench.now_ms)
    server.flush_quickly(now_ms=bench.now_ms)
    assert server.full_iteration_due_ms(bench.now_ms) == bench.now_ms


@pytest.mark.parametrize("batch_entries", range(2, 7))
def test_flush_asks_for_turns_until_all_that_is_committed_is_applied(batch_entries):
    """However the time slices and the core's batches fall, the next batch needs no new input."""
    settings = Settings(apply_batch_entries=batch_entries)
    bench = ServerBench(1, Limits(apply_slice_ms=0), settings=settings, thorough=False)
    bench.run_for(1_000)
    writes = [bench.request(1, encode_put(b"k", b"v")) for _ in range(20)]
    bench.settle()
    assert [bench.only_answer(write).code for write in writes] == [Code.OK] * 20
