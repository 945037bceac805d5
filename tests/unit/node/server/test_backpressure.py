"""Writes that outrun a snapshot, or a slow follower, are slowed; no node grows without bound."""

from pathlib import Path

import pytest

from tests.support.server_bench import ServerBench
from zraft.core.model import Settings
from zraft.core.notices import SnapshotInstalled
from zraft.machine.kv.commands import encode_get, encode_grant, encode_put, encode_renew
from zraft.machine.kv.results import decode_renew_result
from zraft.machine.kv.store import KV
from zraft.machine.levels import NEWEST
from zraft.node.server.ports import Limits, SnapshotLimits
from zraft.protocol.client import Code, Consistency

VALUE = bytes(1000)
LOG_BYTES = 10_000
SNAPSHOT_BYTES = 100_000
SETTINGS = Settings(
    trailing_entries=0,
    trailing_bytes=0,
    held_bytes=0,
    max_inflight_bytes=4096,
    max_batch_bytes=4096,
)


class Ballast:
    """A state machine of constant size, whose snapshot has a hundred chunks."""

    def apply(self, ctx, command):
        return b""

    def query(self, query):
        return b""

    def snapshot(self):
        return iter([bytes(SNAPSHOT_BYTES // 100)] * 100)

    def digest(self):
        return 0

    def restore(self, chunks):
        list(chunks)


def log_bytes(server):
    log = server.raft.state.log
    return log.size_bytes(log.first_index, log.last_index)


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [1, 3])
def test_writes_that_outrun_the_snapshots_succeed_and_pile_nothing_up(monkeypatch, nodes):
    monkeypatch.setattr("zraft.core.snapshots.TRIM_ENTRIES", 4)
    limits = SnapshotLimits(min_log_bytes=LOG_BYTES, size_percent=1, slice_ms=0)
    bench = ServerBench(nodes, Limits(snapshots=limits), settings=SETTINGS, machine=Ballast)
    bench.run_for(1_000)
    leader, writes = bench.leader(), []
    for _ in range(400):
        writes.append(bench.request(leader, VALUE))
        bench.run_for(1)
        assert bench.only_answer(writes[-1]).code == Code.OK
        for me, server in bench.servers.items():
            assert log_bytes(server) < 2 * LOG_BYTES + SNAPSHOT_BYTES + 10 * len(VALUE)
            assert len(bench.disks[me].listdir(Path(f"/n{me}/snap"))) <= 2
    assert all(server.snapshots.taken >= 5 for server in bench.servers.values())


def test_writes_go_on_while_an_outrun_snapshot_is_written(monkeypatch):
    """They would time out if they had to wait for the end of a large one."""
    for module in "verifier", "apply_limit":  # a snapshot begins only between two rounds of votes
        monkeypatch.setattr(f"zraft.node.server.user_code.verification.{module}.WINDOW", 1)
    monkeypatch.setattr("zraft.node.server.applying.MAX_RUN_BYTES", len(VALUE))
    limits = SnapshotLimits(min_log_bytes=LOG_BYTES, slice_ms=0)
    bench = ServerBench(1, Limits(snapshots=limits), machine=Ballast)
    bench.run_for(1_000)
    server = bench.servers[bench.leader()]
    for _ in range(200):
        bench.request(bench.leader(), VALUE)
    while not server.snapshots.taken:
        server.flush(now_ms=bench.now_ms)
    paced_bytes = len(bench.answers) * len(VALUE) - 2 * LOG_BYTES
    assert 0.4 * SNAPSHOT_BYTES < paced_bytes < 0.6 * SNAPSHOT_BYTES


@pytest.mark.parametrize("excess_bytes", [0, 3_000, 40_000])
def test_only_the_writes_beyond_the_limit_wait_for_the_snapshot(monkeypatch, excess_bytes):
    monkeypatch.setattr("zraft.node.server.applying.MAX_RUN_BYTES", len(VALUE))
    limits = SnapshotLimits(min_log_bytes=LOG_BYTES, slice_ms=0)
    bench = ServerBench(1, Limits(snapshots=limits), machine=Ballast)
    bench.run_for(1_000)
    server = bench.servers[bench.leader()]
    server.snapshots.begin()
    count = (LOG_BYTES + excess_bytes) // len(VALUE) - 1
    for _ in range(count):
        bench.request(bench.leader(), VALUE)
    while len(bench.answers) < count:
        server.flush(now_ms=bench.now_ms)
    written_bytes = server.snapshots.counters()["snapshot.slices"] * SNAPSHOT_BYTES // 100
    assert abs(written_bytes - 2 * excess_bytes) <= 3_000


def test_old_segments_are_freed_before_the_next_snapshot_is_written(monkeypatch):
    """The loop frees them too, but only in turns that leave no work."""
    bench = ServerBench(1)
    bench.run_for(1_000)
    server, pieces = bench.servers[bench.leader()], [1] * 20
    monkeypatch.setattr(server.storage, "free_piece", lambda: bool(pieces and pieces.pop()))
    server.snapshots.begin()
    while not server.snapshots.counters()["snapshot.slices"]:
        bench.run_for(5)
    assert not pieces


@pytest.fixture
def slow_follower(monkeypatch):
    """A cluster with its leader, and a follower that applies nothing while `stuck` is not empty."""
    limits = Limits(max_uncommitted_bytes=20_000, snapshots=SnapshotLimits(min_log_bytes=LOG_BYTES))
    bench = ServerBench(3, limits, settings=SETTINGS._replace(held_bytes=1 << 20), machine=KV)
    bench.run_for(1_000)
    leader, slow, stuck = bench.leader(), bench.follower(), [True]
    applier = bench.servers[slow]._applier
    apply_until = applier.apply_until
    monkeypatch.setattr(applier, "apply_until", lambda ns: stuck or apply_until(ns))
    bench.slow = {slow}
    return bench, leader, slow, stuck


def put_many(bench, leader, count):
    writes = []
    for _ in range(count):
        writes.append(bench.request(leader, encode_put(b"k", VALUE)))
        bench.run_for(10)
    return writes


@pytest.mark.slow
def test_a_slow_follower_takes_no_more_than_its_bound_and_catches_up_later(slow_follower):
    bench, leader, slow, stuck = slow_follower
    writes = put_many(bench, leader, 150)
    assert {bench.only_answer(write).code for write in writes} == {Code.OK}
    assert 30_000 < log_bytes(bench.servers[slow]) < 45_000
    stuck.clear()
    bench.run_for(1_000)
    assert len({server.replica.digest() for server in bench.servers.values()}) == 1


@pytest.mark.parametrize(("count", "is_withheld"), [(28, False), (31, True)])
def test_a_slow_follower_acknowledges_up_to_its_bound(slow_follower, count, is_withheld):
    bench, leader, slow, _ = slow_follower
    put_many(bench, leader, count)
    bench.run_for(200)
    st = bench.servers[leader].raft.state
    assert (st.leadership.progress[slow].match_index < st.log.last_index) == is_withheld


@pytest.mark.parametrize("count", [6, 300])
@pytest.mark.parametrize("limit", [{"max_uncommitted_bytes": 5_000}, {"max_waiting_requests": 5}])
def test_a_leader_takes_writes_up_to_its_limit_and_refuses_the_rest(limit, count):
    bench = ServerBench(3, Limits(**limit), machine=Ballast)
    bench.run_for(1_000)
    leader = bench.leader()
    writes = [bench.request(leader, VALUE) for _ in range(count)]
    bench.run_for(100)
    codes = [bench.only_answer(write).code for write in writes]
    assert codes == [Code.OK] * 5 + [Code.BUSY] * (count - 5)


def test_writers_wait_for_a_slow_follower_that_the_quorum_needs(slow_follower):
    """Its answers still keep the leader in office, and confirm reads."""
    bench, leader, slow, stuck = slow_follower
    bench.down = set(bench.ids) - {leader, slow}
    term = bench.servers[leader].raft.term
    writes = put_many(bench, leader, 45)
    bench.run_for(1_000)
    read = bench.request(leader, encode_get(b"k"), consistency=Consistency.LINEARIZABLE)
    bench.settle()
    assert bench.only_answer(read).code == Code.OK
    assert not bench.answers[writes[-1]]
    stuck.clear()
    bench.run_for(500)
    assert {bench.only_answer(write).code for write in writes} == {Code.OK}
    assert bench.servers[leader].raft.term == term


@pytest.mark.parametrize("limit", [{"max_uncommitted_bytes": 5_000}, {"max_waiting_requests": 5}])
def test_a_lease_outlives_writers_that_keep_the_leader_full(monkeypatch, limit):
    bench = ServerBench(1, Limits(**limit), settings=Settings(level=NEWEST.number))
    bench.run_for(1_000)
    leader = bench.leader()
    bench.request(leader, encode_grant(1_000, 7))
    bench.settle()
    renew = encode_renew([7])
    with monkeypatch.context() as patch:
        patch.setattr(bench.servers[leader]._applier, "apply_until", lambda _: None)
        bench.slow = {leader}
        writes = put_many(bench, leader, 10)
        assert bench.only_answer(writes[-1]).code == Code.BUSY
        renewal = bench.request(leader, renew)
        bench.run_for(100)
        flood = [bench.request(leader, renew) for _ in range(10)]
        assert bool(bench.answers[flood[-1]]) == ("max_waiting_requests" in limit)
    bench.run_for(100)
    answer = bench.only_answer(renewal)
    assert answer.code == Code.OK
    assert not decode_renew_result(answer.body).over


@pytest.mark.slow
def test_a_follower_that_withholds_compacted_entries_is_not_probed_without_a_pause(slow_follower):
    """It has the entry at which the leader's log starts, so it accepts each probe."""
    bench, leader, slow, stuck = slow_follower
    put_many(bench, leader, 45)
    log, st = bench.servers[leader].raft.state.log, bench.servers[slow].raft.state
    assert log.compacted.index <= st.ack_limit < st.log.last_index
    log.compact(st.log.last_index)
    bench.servers[leader].raft.on_peer_down(slow, 1, now_ms=bench.now_ms)
    for _ in range(5):
        for server in bench.servers.values():
            server.flush(now_ms=bench.now_ms)
        sent, bench.network = bench.network, []
        for message in sent:
            bench.servers[message.dst].on_message(message, now_ms=bench.now_ms)
    assert not sent
    stuck.clear()
    bench.run_for(1_000)
    assert len({server.replica.digest() for server in bench.servers.values()}) == 1


@pytest.mark.slow
def test_snapshots_do_not_pile_up_on_a_follower_that_never_finishes_a_restore(monkeypatch):
    """It withholds its acknowledgements meanwhile, so the leader sends one after the other."""
    snapshots = SnapshotLimits(min_log_bytes=LOG_BYTES, size_percent=1)
    limits = Limits(max_uncommitted_bytes=5_000, snapshots=snapshots)
    bench = ServerBench(3, limits, settings=SETTINGS, machine=Ballast)
    bench.run_for(1_000)
    leader, slow = bench.leader(), bench.follower()
    with monkeypatch.context() as patch:
        patch.setattr(bench.servers[slow].snapshots.restorer, "continue_until", lambda _: None)
        bench.slow, bench.down = {slow}, {slow}
        put_many(bench, leader, 12)
        bench.run_for(80)
        bench.down = set()
        put_many(bench, leader, 200)
        assert sum(type(notice) is SnapshotInstalled for _, notice in bench.notices) >= 4
        assert len(bench.disks[slow].listdir(Path(f"/n{slow}/snap"))) <= 3
    bench.run_for(1_000)
    assert len({server.replica.digest() for server in bench.servers.values()}) == 1
