"""A frame of writes is handled as a run, and each write gets the reply that it would get alone."""

import random

import pytest

from tests.support.frames import FIRST_ID, codes_of, lose_the_end_of_a_run, send, write
from tests.support.server_bench import ServerBench
from tests.unit.node.server.test_request_trace import told, trace
from zraft.core.model import Settings
from zraft.faults import crashpoints
from zraft.machine.kv.commands import (
    encode_grant,
    encode_incr,
    encode_put,
    encode_renew,
    encode_revoke,
)
from zraft.machine.levels import NEWEST
from zraft.machine.session_ops import SessionOp, encode_op
from zraft.node.server import applying
from zraft.node.server.ports import Limits, RequestBatch, SnapshotLimits
from zraft.node.server.routing import RequestRouter
from zraft.protocol.client import Code, Flag
from zraft.protocol.entries import decode_each
from zraft.transport.base import PeerDown


def started(limits=None, **settings):
    bench = ServerBench(3, limits, settings=Settings(level=NEWEST.number, **settings))
    bench.run_for(1000)
    return bench


def answered(bench, body, flags=Flag.NONE):
    request_id = bench.request(bench.leader(), body, flags=flags)
    bench.run_for(10)
    assert bench.only_answer(request_id).code == Code.OK
    return bench.only_answer(request_id)


def open_session(bench):
    return answered(bench, encode_op(SessionOp.OPEN), Flag.SESSION).index


def writes(count):
    return [write(FIRST_ID + number) for number in range(count)]


@pytest.mark.parametrize("named", [False, True])
@pytest.mark.parametrize("at", ["leader", "follower"])
def test_a_frame_waits_as_one_ticket_in_a_store_with_leases(at, named):
    bench = started()
    answered(bench, encode_grant(60_000))
    session, node = open_session(bench) if named else 0, getattr(bench, at)()
    last = bench.servers[bench.leader()].raft.last_id.index
    requests = [write(FIRST_ID + n, named=(session, n + 1, 1)) for n in range(50)]
    send(bench, node, requests)
    routing = bench.servers[node].routing
    assert (routing.waiting, routing.undecided, len(routing._deadlines)) == (50, 50, 1)
    bench.settle()
    replies = [bench.only_answer(request.request_id) for request in requests]
    assert [(one.code, one.index) for one in replies] == [(0, last + 1 + n) for n in range(50)]
    assert (routing.waiting, routing.undecided, len(routing._deadlines)) == (0, 0, 0)


def test_the_frames_of_a_turn_share_a_proposal_but_a_repetition_joins_its_first_copy():
    bench = started()
    named, leader = (open_session(bench), 1, 1), bench.servers[bench.leader()]
    last = leader.raft.last_id.index
    requests = [*writes(3), write(2000, named=named), write(2001, named=named)]
    bench.notices.clear()
    leader.on_frames([RequestBatch(b"c", [one]) for one in requests], now_ms=bench.now_ms)
    bench.settle()
    assert [bench.only_answer(one.request_id).index - last for one in requests] == [1, 2, 3, 4, 4]
    own = [notice for node, notice in bench.notices if node == bench.leader()]
    assert [notice.event for notice in own].count("entries.appended") == 1


def test_only_the_part_of_a_run_that_the_next_leader_has_is_ok():
    assert lose_the_end_of_a_run() == [Code.OK] * 2 + [Code.UNAVAILABLE] * 3


def test_a_limit_falls_inside_a_frame():
    bench, requests = started(Limits(max_waiting_requests=3)), writes(5)
    send(bench, bench.leader(), requests)
    bench.settle()
    assert codes_of(bench, requests) == [Code.OK] * 3 + [Code.BUSY] * 2


def test_the_limit_of_bytes_falls_between_the_frames_of_a_turn():
    requests = writes(6)
    bench = started(Limits(max_uncommitted_bytes=4 * len(requests[0].body)))
    frames = [RequestBatch(b"c", requests[at : at + 2]) for at in (0, 2, 4)]
    bench.servers[bench.leader()].on_frames(frames, now_ms=bench.now_ms)
    bench.settle()
    assert codes_of(bench, requests) == [Code.OK] * 4 + [Code.BUSY] * 2


def test_a_run_that_was_split_is_not_kept_until_its_deadline():
    bench, requests = started(), writes(3)
    node = bench.follower()
    bench.cut = {node}
    send(bench, node, requests)
    assert bench.servers[node].routing.parked == 3
    bench.cut = set()
    bench.run_for(100)
    assert codes_of(bench, requests) == [Code.OK] * 3
    assert [len(server.routing._deadlines) for server in bench.servers.values()] == [0, 0, 0]


@pytest.mark.parametrize(("at", "place"), [("leader", "proposed"), ("follower", "forwarded")])
def test_each_write_of_a_run_is_traced(at, place, tmp_path):
    bench = started()
    node, first = getattr(bench, at)(), bench.servers[bench.leader()].raft.last_id.index + 1
    telemetry = trace(bench, node, tmp_path)
    send(bench, node, [write(number) for number in (1, 2, 3)])
    bench.settle()
    lines = [line[:4] for line in told(telemetry, tmp_path)]
    indices = {f"00000000-{n + 1}": first + n for n in range(3)}
    assert lines == [
        *(("taken", name, index * (at == "leader"), place) for name, index in indices.items()),
        *(("answered", name, index, "OK") for name, index in indices.items()),
    ]


def test_each_crash_point_of_a_flush_is_passed_in_its_order(monkeypatch):
    bench, seen = started(), []
    leader, follower = bench.servers[bench.leader()], bench.servers[bench.follower()]
    monkeypatch.setattr(crashpoints, "armed", "flush.sent")
    monkeypatch.setattr(crashpoints, "reach", seen.append)

    def points(server):
        seen.clear()
        server.flush(now_ms=bench.now_ms)
        return [point.removeprefix("flush.") for point in seen if point.startswith("flush.")]

    send(bench, bench.leader(), writes(1))
    assert points(leader) == ["before-send", "sent", "advanced"]
    for message in bench.network:
        bench.servers[message.dst].on_message(message, now_ms=bench.now_ms)
    assert points(follower) == ["before-send", "before-answers", "answers-sent", "advanced"]


def test_a_crash_point_lies_between_any_two_entries(monkeypatch):
    bench, seen = started(), []
    leader = bench.servers[bench.leader()]
    before = leader.applied_index
    monkeypatch.setattr(crashpoints, "armed", "apply.entry-applied")
    monkeypatch.setattr(crashpoints, "reach", lambda at: seen.append((at, leader.applied_index)))
    send(bench, bench.leader(), writes(3))
    bench.settle()
    for point, first in ("apply.before-entry", before), ("apply.entry-applied", before + 1):
        assert [index for at, index in seen if at == point][:3] == [first, first + 1, first + 2]


@pytest.mark.parametrize(
    ("body", "count"),
    [(encode_incr(b"k", 1), 200), (encode_put(b"k", b"v"), 1000)],
    ids=["after any command", "after a run of puts"],
)
def test_a_time_slice_ends_inside_a_frame(body, count):
    bench = started()
    bench.slow, bench.slow_us = {bench.leader()}, 5000
    leader = bench.servers[bench.leader()]
    requests = [request._replace(body=body) for request in writes(count)]
    send(bench, bench.leader(), requests)
    bench.settle()
    assert 0 < leader.routing.waiting < count
    while leader.flush(now_ms=bench.now_ms):
        pass
    assert codes_of(bench, requests) == [Code.OK] * count


def test_an_entry_is_decoded_once_however_many_slices_it_waits_for(monkeypatch):
    bench = ServerBench(1, Limits(apply_slice_ms=0), settings=Settings(level=NEWEST.number))
    bench.run_for(1000)
    decoded = []

    def decode_and_count(payloads):
        decoded.extend(payloads)
        return decode_each(payloads)

    monkeypatch.setattr(applying, "decode_each", decode_and_count)
    requests = [request._replace(body=encode_incr(b"k", 1)) for request in writes(300)]
    send(bench, 1, requests)
    while bench.servers[1].flush(now_ms=bench.now_ms):
        pass
    assert codes_of(bench, requests) == [Code.OK] * 300
    assert len(decoded) == 300


def test_a_backlog_is_applied_in_shorter_slices_once_the_leader_is_gone():
    bench = started()
    node, follower = bench.follower(), bench.servers[bench.follower()]
    bench.slow, bench.slow_us = {node}, 100
    send(bench, bench.leader(), [one._replace(body=encode_incr(b"k", 1)) for one in writes(900)])
    bench.settle()

    def applied_in_a_turn():
        before = follower.applied_index
        assert follower.flush(now_ms=bench.now_ms)
        return follower.applied_index - before

    assert applied_in_a_turn() == 50
    follower.on_peer_down(PeerDown(bench.leader(), 1), now_ms=bench.now_ms)
    assert applied_in_a_turn() == 5


@pytest.mark.slow
def test_a_snapshot_begins_at_the_same_entry_wherever_the_runs_end():
    def snapshot_indices(frame_size):
        bench, requests = started(Limits(snapshots=SnapshotLimits(1500))), writes(100)
        for start in range(0, 100, frame_size):
            send(bench, bench.leader(), requests[start : start + frame_size])
            bench.settle()
        bench.run_for(500)
        return {server.raft.snapshot.index for server in bench.servers.values()}

    [index] = snapshot_indices(1)
    assert index < 100
    assert snapshot_indices(100) == snapshot_indices(7) == {index}


def draw_frame(rng, first_id, session, lease, sequences):
    """Return writes with refusals, renewals, repetitions and several deadlines among them."""
    is_named, deadline_ms = rng.random() < 0.5, rng.choice([40, 400, 5000])
    if rng.random() < 0.25:
        sequences[session] = max(0, sequences[session] - rng.randrange(12))
    requests = []
    for request_id in range(first_id, first_id + rng.choice([1, 4, 15])):
        rare = [b"junk", encode_renew([lease]), encode_revoke(1), bytes(600)]
        body = rng.choice(rare) if rng.random() < 0.08 else encode_incr(b"n", 1)
        deadline_ms += 20 * (rng.random() < 0.1)
        sequences[session] += is_named
        named = (session, sequences[session], 1) if is_named else (0, 0, 0)
        requests.append(write(request_id, body, named=named, deadline_ms=deadline_ms))
    return requests


def replies_under_faults(seed):
    """Return all replies, and each node's digest and counters, of a seeded scenario."""
    rng = random.Random(seed)
    limits = Limits(
        max_waiting_requests=60,
        max_parked_requests=20,
        max_session_requests=30,
        max_request_bytes=500,
        snapshots=SnapshotLimits(rng.choice([2000, 1 << 20])),
    )
    bench = started(limits, max_batch_bytes=rng.choice([60, 1 << 19]))
    session, lease = open_session(bench), answered(bench, encode_grant(600_000)).index
    next_id, sequences = FIRST_ID, {session: 0}
    for _ in range(120):
        requests = draw_frame(rng, next_id, session, lease, sequences)
        next_id += len(requests)
        send(bench, rng.choice(bench.ids), requests)
        if rng.random() < 0.15:
            bench.cut = set(rng.sample(bench.ids, rng.choice([0, 0, 1, 1, 2])))
        if rng.random() < 0.6:
            bench.run_for(rng.choice([0, 1, 30, 300]))
    bench.cut = set()
    bench.run_for(6000)
    for server in bench.servers.values():
        assert (server.routing.waiting, len(server.routing._deadlines)) == (0, 0)
    replies = [bench.only_answer(request_id) for request_id in range(FIRST_ID, next_id)]
    servers = bench.servers.values()
    return replies, [(server.replica.digest(), server.routing.counters()) for server in servers]


@pytest.mark.ci_cases(4)
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_runs_get_the_replies_of_single_writes_under_faults(seed, monkeypatch):
    replies, nodes = replies_under_faults(seed)
    assert {reply.code for reply in replies} >= {Code.OK, Code.UNKNOWN, Code.BUSY, Code.INVALID}
    monkeypatch.setattr(RequestRouter, "_is_uniform", lambda *_: False)
    assert replies_under_faults(seed) == (replies, nodes)
