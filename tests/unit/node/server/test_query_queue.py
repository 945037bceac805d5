"""Queries of the user's code wait for time slices, between heartbeats and writes."""

from itertools import count

import pytest

from tests.support.slow_queries import SlowQueries
from tests.support.users import tenant, under
from zraft.machine.kv.commands import encode_get
from zraft.machine.rights import messages
from zraft.node.server.ports import Limits
from zraft.protocol.client import Code, Consistency, Flag, Request, as_user
from zraft.protocol.entries import pack, unpack

LINEARIZABLE, STALE = Consistency.LINEARIZABLE, Consistency.STALE
KINDS = {
    "linearizable": (LINEARIZABLE, Flag.NONE),
    "witnessed": (LINEARIZABLE, Flag.CLIENT_CONFIRMED),
    "lease": (Consistency.LEASE, Flag.NONE),
    "stale": (STALE, Flag.NONE),
}
NAMES = count(1_000_000)


def ask(bench, number, kind="stale", *, cost_ms=20, deadline_ms=5000, client=b"client", user=0):
    """Send the leader one frame of queries, each of which is named after its id."""
    server = bench.servers[bench.leader()]
    consistency, flags = KINDS[kind]
    voters = server.raft.state.configurations.newest.index
    names = [next(NAMES) for _ in range(number)]
    shared = 0, voters, 0, deadline_ms, consistency, flags | as_user(user)
    requests = [Request(name, *shared, bench.body("total", name, cost_ms)) for name in names]
    server.on_requests(client, requests, now_ms=bench.now_ms)
    return names


def turn_until_answered(bench, *requests):
    for turns in range(1000):
        if all(bench.answers[request] for request in requests):
            return turns
        bench.turn()
    raise AssertionError("no answer")


def codes(bench, requests):
    return [bench.only_answer(request).code for request in requests]


@pytest.mark.slow
@pytest.mark.parametrize("is_beside_store", [True, False])
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("nodes", [1, 3])
def test_a_burst_runs_one_slice_a_turn(nodes, kind, is_beside_store):
    bench = SlowQueries(nodes, Limits(lease_reads=True), is_beside_store=is_beside_store)
    term = bench.servers[1].raft.term
    queries = ask(bench, 30, kind)
    assert len(bench.ran) <= 1
    while len(bench.ran) < 30:
        before = len(bench.ran)
        bench.turn()
        assert len(bench.ran) <= before + 1
    assert bench.ran == queries
    assert set(codes(bench, queries)) <= {Code.OK, Code.UNCONFIRMED}
    assert [server.raft.term for server in bench.servers.values()] == [term] * nodes
    assert bench.servers[bench.leader()].routing.waiting == 0


def test_short_queries_do_not_wait():
    bench = SlowQueries(3)
    assert codes(bench, ask(bench, 50, cost_ms=0)) == [Code.OK] * 50


def test_no_query_follows_a_long_one_before_the_next_flush():
    bench = SlowQueries(1)
    first, second = ask(bench, 1, cost_ms=100), ask(bench, 1)
    assert bench.ran == first
    bench.turn()
    assert bench.ran == first + second


def test_writes_and_reads_of_the_store_overtake_and_waiting_queries_see_the_writes():
    bench = SlowQueries(3)
    leader = bench.leader()
    queries = ask(bench, 30, "linearizable")
    write = bench.request(leader, bench.body("add"))
    get = bench.request(leader, encode_get(b"a"), consistency=LINEARIZABLE)
    assert turn_until_answered(bench, write, get) <= 4
    assert bench.answers[bench.request(leader, encode_get(b"a"), consistency=STALE)]
    turn_until_answered(bench, *queries)
    last = bench.only_answer(queries[-1])
    assert last.index >= bench.only_answer(write).index
    assert unpack(last.body)[-1] == 1


def test_connections_take_turns():
    bench = SlowQueries(1)
    ask(bench, 30)
    assert turn_until_answered(bench, *ask(bench, 1, client=b"other")) == 2


@pytest.mark.parametrize("kind", ["stale", "linearizable"])
def test_no_query_runs_after_its_deadline(kind):
    bench = SlowQueries(3)
    queries = ask(bench, 30, kind, deadline_ms=100)
    turn_until_answered(bench, *queries)
    assert 4 <= len(bench.ran) <= 7
    assert codes(bench, queries).count(Code.UNAVAILABLE) == 30 - len(bench.ran)


def test_under_overload_answers_come_in_time():
    bench = SlowQueries(1)
    deadlines, timely = {}, 0
    for _ in range(60):
        for query in ask(bench, 3, cost_ms=200, deadline_ms=2050):
            deadlines[query] = bench.now_ms + 2050
        bench.turn()
        timely += bench.now_ms <= deadlines[bench.ran[-1]]
    assert timely >= 58


def test_a_late_query_still_runs_if_no_other_waits():
    bench = SlowQueries(1)
    ask(bench, 2, cost_ms=1000)
    bench.turn()
    short = ask(bench, 3, cost_ms=1, deadline_ms=500)
    turn_until_answered(bench, *short)
    assert codes(bench, short) == [Code.OK] * 3


def test_a_full_queue_refuses_queries_and_leaves_room_for_writes():
    bench = SlowQueries(1, Limits(max_waiting_requests=10))
    queries = ask(bench, 20)
    write = bench.request(1, bench.body("add"))
    turn_until_answered(bench, write, *queries)
    assert codes(bench, [write, *queries]) == [Code.OK] * 7 + [Code.BUSY] * 14


@pytest.mark.parametrize("kind", ["stale", "linearizable"])
def test_a_waiting_query_is_refused_once_its_user_has_lost_the_right(kind):
    bench = SlowQueries(1)
    for change in tenant("app", under(b"")):
        bench.request(1, pack(change), flags=Flag.USERS)
    bench.settle()
    queries = ask(bench, 5, kind, user=2)
    bench.request(1, pack(messages.DeleteRole("app")), flags=Flag.USERS)
    turn_until_answered(bench, *queries)
    assert codes(bench, queries) == [Code.OK] + [Code.INVALID] * 4


def test_a_node_that_stops_ends_the_waiting_queries():
    bench = SlowQueries(1)
    queries = ask(bench, 10)
    bench.servers[1].finish_stop(now_ms=bench.now_ms)
    assert codes(bench, queries) == [Code.OK] * 2 + [Code.UNAVAILABLE] * 8
