"""When a node with a durable machine commits, and which of its snapshots are full ones."""

from contextlib import closing
from itertools import repeat

import pytest

from tests.support.ledger import Ledger, MemoryLedger
from tests.support.server_bench import ServerBench
from zraft.core.model import Settings
from zraft.node.server.ports import Limits, SnapshotLimits
from zraft.node.server.user_code.databases import checkpoints


@pytest.fixture
def bench(monkeypatch):
    def snapshot(ledger):
        bench.copies += 1
        return MemoryLedger.snapshot(ledger)

    monkeypatch.setattr(Ledger, "snapshot", snapshot)
    monkeypatch.setattr(checkpoints, "KEEP_MS", 1000)
    settings = Settings(trailing_entries=0, trailing_bytes=0, held_bytes=0)
    bench = ServerBench(
        3, Limits(snapshots=SnapshotLimits(8000)), settings=settings, machine=Ledger
    )
    bench.copies = 0
    bench.run_for(500)
    bench.first = bench.servers[bench.leader()]
    yield bench
    for server in bench.servers.values():
        server.replica.close()


def write(bench, size_bytes=1000):
    bench.request(bench.leader(), b"7".ljust(size_bytes))
    bench.run_for(100)


def is_full(server):
    return not server.snapshots.counters()["snapshot.lacks_files"]


def test_a_full_snapshot_does_not_pause_for_light_writes(bench, monkeypatch):
    write(bench)
    monkeypatch.setattr(Ledger, "snapshot", lambda _: repeat(b"x" * 100))
    snapshots = bench.first.snapshots
    snapshots._limits = SnapshotLimits(slice_ms=0)
    snapshots.request()
    for _ in range(10):
        bench.request(bench.leader(), b"7")
        bench.run_for(10)
    assert snapshots.counters()["snapshot.slices"] >= 100
    assert snapshots.counters()["snapshot.writing_bytes"] > 9_000


@pytest.mark.parametrize(("request_ms", "due_ms"), [(1000, 1006), (995, 1000)])
def test_a_full_snapshot_leaves_half_of_the_time_to_busy_clients(bench, request_ms, due_ms):
    pacer = bench.first.snapshots.pacer
    pacer.request_ms = request_ms
    assert pacer.prompt_slice_ms(1000, 3_000_000) == due_ms


def test_a_lone_command_is_committed_soon(bench):
    write(bench, 1)
    assert bench.first.replica.machine.stored_index == bench.first.applied_index


def test_a_command_of_a_quick_turn_has_a_deadline_for_its_commit():
    bench = ServerBench(1, machine=Ledger)
    bench.run_for(500)
    server = bench.servers[1]
    with closing(server.replica):
        assert server.allow_quick_iterations()
        bench.request(1, b"7")
        server.flush_quickly(now_ms=bench.now_ms)
        assert server.full_iteration_due_ms(bench.now_ms) == bench.now_ms + checkpoints.COMMIT_MS


def test_checkpoints_cut_the_log_and_the_notes_and_copy_nothing(bench):
    for _ in range(3):
        write(bench)
    assert (bench.first.snapshots.taken, bench.copies) == (3, 0)
    assert bench.first.raft.first_index >= bench.first.applied_index
    assert len(bench.first.replica.machine._machine.commits) == 1


def test_a_follower_gets_a_full_snapshot_in_place_of_the_checkpoint_at_its_index(bench):
    behind = bench.follower()
    bench.cut.add(behind)
    write(bench)
    write(bench)
    assert bench.copies == 0
    bench.cut.clear()
    bench.run_for(500)
    assert (bench.servers[behind].replica.digest(), bench.copies) == (
        bench.first.replica.digest(),
        1,
    )


def test_an_idle_cluster_replaces_its_full_snapshots_for_one_empty_entry(bench):
    behind = bench.follower()
    bench.cut.add(behind)
    write(bench)
    write(bench)
    bench.cut.clear()
    bench.run_for(500)
    index, both = bench.first.applied_index, [bench.first, bench.servers[behind]]
    assert all(map(is_full, both))
    bench.run_for(3000)
    assert (any(map(is_full, both)), bench.first.applied_index) == (False, index + 1)


def test_after_an_operators_request_snapshots_are_full_for_a_while(bench):
    write(bench)
    bench.first.snapshots.request()
    bench.run_for(100)
    assert (is_full(bench.first), bench.copies) == (True, 1)
    write(bench, 8000)
    write(bench, 1)
    assert (is_full(bench.first), bench.copies) == (True, 2)
    bench.run_for(1000)
    assert (is_full(bench.first), bench.copies) == (False, 2)


def test_checkpoints_go_on_after_a_full_snapshot_has_failed(bench, monkeypatch):
    write(bench)
    monkeypatch.setattr(Ledger, "snapshot", lambda _: 1 / 0)
    bench.first.snapshots.request()
    bench.run_for(100)
    assert "ZeroDivisionError" in bench.first.snapshots.failure
    write(bench)
    assert (bench.first.snapshots.failure, bench.first.snapshots.taken) == ("", 2)
