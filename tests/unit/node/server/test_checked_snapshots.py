"""Which snapshots of a low-level machine are checked, and which findings keep the log."""

import pytest

from tests.support.low_level import Constant, Stub, Timed, TimedAndForgetful, Whole, WithDigest
from tests.support.server_bench import ServerBench
from zraft.core.model import Settings
from zraft.machine.levels import NEWEST
from zraft.machine.snapshot_checks import LOSES_STATE, MAY_LACK_STATE
from zraft.node.server.snapshots.writing import Stage


class UsesFiles(Stub):
    def restore(self, chunks):
        raise OSError


def after_a_command(kind, count=1):
    bench = ServerBench(count, machine=kind, settings=Settings(level=NEWEST.number))
    bench.run_for(1000)
    bench.request(1, b"add")
    bench.run_for(100)
    return bench, bench.servers[1]


def stop(bench, server):
    for _ in server.user_code.save_at_stop(bench.now_ms):
        pass


def hold(bench, server):
    server.holds.hold(now_ms=bench.now_ms)
    bench.run_for(500)


def compact(bench, server):
    """Do what a start with another build does."""
    server.holds.compaction.compact_through(server.applied_index)
    bench.run_for(500)


@pytest.mark.parametrize("occasion", [stop, hold, compact])
@pytest.mark.parametrize("kind", [Whole, Timed])
def test_a_snapshot_is_taken_and_what_was_not_checked_is_said(kind, occasion):
    bench, server = after_a_command(kind)
    occasion(bench, server)
    assert server.raft.snapshot is not None
    assert bool(server.snapshots.warning) == (kind is Timed)


@pytest.mark.parametrize("occasion", [stop, hold, compact])
@pytest.mark.parametrize("kind", [Stub, WithDigest])
def test_a_snapshot_that_loses_state_never_replaces_the_log(kind, occasion):
    bench, server = after_a_command(kind)
    occasion(bench, server)
    assert server.snapshots.failure.startswith(LOSES_STATE)
    server.snapshots.request()
    bench.run_for(500)
    assert (server.raft.snapshot, server.raft.first_index) == (None, 1)


@pytest.mark.parametrize("occasion", [stop, compact])
@pytest.mark.parametrize(
    ("kind", "said"),
    [(TimedAndForgetful, "stats['commands'] differs"), (Constant, "count differs")],
)
def test_a_doubt_keeps_the_log_but_refuses_no_deploy(kind, said, occasion):
    bench, server = after_a_command(kind)
    occasion(bench, server)
    assert server.raft.snapshot is None
    assert server.snapshots.failure.startswith(MAY_LACK_STATE)
    assert not server.snapshots.is_taking, "it does not try again"
    hold(bench, server)
    assert server.holds.is_ready
    assert said in server.snapshots.warning


@pytest.mark.parametrize(
    ("kind", "lacks_segment", "failure"),
    [
        (Whole, False, ""),
        (Constant, False, MAY_LACK_STATE),
        (Constant, True, ""),  # the others may have lost the same segment
        (WithDigest, True, LOSES_STATE),
        (UsesFiles, True, MAY_LACK_STATE),  # an empty snapshot saves nothing
    ],
)
def test_a_doubt_refuses_a_repair_while_the_log_is_whole(kind, lacks_segment, failure):
    bench, server = after_a_command(kind, 3)
    server.snapshots.replace_lost(server.applied_index if lacks_segment else 0)
    bench.run_for(500)
    assert server.snapshots.failure.partition(":")[0] == failure
    assert (server.raft.snapshot is None) == bool(failure)


@pytest.mark.parametrize("has_failed", [False, True])
def test_no_doubt_refuses_a_repair_that_an_operator_asks_for(has_failed):
    bench, server = after_a_command(Constant, 3)
    server.snapshots.replace_lost(0)
    if has_failed:
        bench.run_for(500)
    server.snapshots.request()
    bench.run_for(500)
    assert (server.snapshots.taken, server.snapshots.failure) == (1, "")

    server.snapshots.replace_lost(0)  # an automatic repair, without a request
    bench.run_for(500)
    assert server.snapshots.failure.startswith(MAY_LACK_STATE)


def test_no_doubt_refuses_the_repair_at_a_stop_if_the_log_is_compacted():
    bench, server = after_a_command(TimedAndForgetful, 3)
    server.snapshots.compact_through(server.applied_index, bench.now_ms)
    bench.run_for(500)
    server.snapshots.replace_lost(0)
    for _ in server.snapshots.save_at_stop(bench.now_ms):
        pass
    assert (server.snapshots.taken, server.snapshots.failure) == (2, "")
    assert "differs" in server.snapshots.warning


def test_an_empty_snapshot_is_checked_whoever_asks_for_it():
    bench, server = after_a_command(Stub)
    server.snapshots.request()
    bench.run_for(500)
    assert server.snapshots.failure.startswith(LOSES_STATE)


def test_an_empty_snapshot_that_cannot_be_checked_keeps_the_log():
    bench, server = after_a_command(UsesFiles)
    server.snapshots.request()
    bench.run_for(500)
    assert (server.raft.snapshot, server.snapshots.is_taking) == (None, False)


@pytest.mark.parametrize("has_sealed_snapshot", [False, True])
def test_a_check_cannot_spoil_the_snapshot_of_a_stop(has_sealed_snapshot):
    directory = []

    class InFiles(Whole):
        def __init__(self):
            directory.clear()  # each start replays the log

        def apply(self, ctx, command):
            directory.append(command)
            return b""

        def snapshot(self):
            yield b" ".join(directory)

        def restore(self, chunks):
            directory[:] = b"".join(chunks).split()

    bench, server = after_a_command(InFiles)
    if has_sealed_snapshot:
        snapshots = server.snapshots
        snapshots.begin()
        while snapshots._taking.stage is not Stage.SEALED:
            snapshots._step(bench.now_ms)
        snapshots._due_ms = bench.now_ms + 10_000  # the pause between two slices
    bench.request(1, b"more")
    bench.run_for(20)
    stop(bench, server)
    assert dict(server._env.store.read(server.raft.snapshot))["machine"] == b"add more"
