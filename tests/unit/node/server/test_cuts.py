"""The snapshot of a clean stop, and the cut that keeps old commands from new code."""

import pytest

from tests.support.deploys import COMMENT, FORMS, HIGHER_FEE, REMOVED_COMMAND, Tills
from tests.support.server_bench import ServerBench
from zraft.core.messages import AppendEntries
from zraft.machine.kv.commands import encode_put
from zraft.node.server.user_code import forced_compaction

pytestmark = pytest.mark.slow

every_form = pytest.mark.parametrize("form", FORMS, ids=str)


@pytest.fixture
def form():
    return FORMS[2]


@pytest.fixture
def tills(form):
    tills = Tills(form)
    assert tills.call("pay", 10) == 11
    yield tills
    tills.close()


@every_form
def test_a_clean_stop_leaves_no_command_to_replay(tills):
    node, digest = tills.follower(), tills.first.replica.digest()
    tills.stop(node)
    assert tills.servers[node].raft.snapshot.index == tills.first.applied_index
    tills.install(HIGHER_FEE)
    tills.kill_and_start(node)
    assert tills.servers[node].replica.digest() == digest


def test_a_clean_stop_takes_no_snapshot_for_keys_alone(tills):
    node = tills.follower()
    tills.stop(node)
    tills.kill_and_start(node)
    tills.request(tills.leader(), encode_put(b"k", b"v"))
    tills.run_for(100)
    tills.stop(node)
    assert tills.servers[node].snapshots.taken == 0


def test_a_store_without_classes_never_takes_one():
    bench = ServerBench(1)
    bench.run_for(1000)
    bench.request(1, encode_put(b"k", b"v"))
    bench.settle()
    assert bench.servers[1].user_code is None, "only that part takes one"


def test_a_database_stops_with_a_checkpoint_even_while_it_takes_a_full_snapshot(tills):
    node = tills.follower()
    snapshots = tills.servers[node].snapshots
    snapshots.request()
    snapshots.work(tills.now_ms)
    assert snapshots.is_taking
    tills.stop(node)
    assert (snapshots.taken, snapshots.counters()["snapshot.lacks_files"]) == (1, 1)


def test_a_node_that_stops_right_after_the_hold_still_starts_held(tills):
    node = tills.follower()
    tills.stop(node)
    tills.kill_and_start(node)
    tills.first.holds.hold(now_ms=tills.now_ms)
    tills.settle()
    tills.stop(node)
    tills.install(REMOVED_COMMAND)
    tills.kill_and_start(node)
    assert tills.servers[node].holds.is_ready


@every_form
def test_a_node_that_stops_under_writes_and_mixed_builds_still_takes_its_snapshot(tills):
    tills.install(COMMENT)
    tills.kill_and_start(tills.follower())
    node = tills.follower()
    server = tills.servers[node]
    for turn in range(40):
        tills.send("idle")
        tills.step()
        if turn == 20:
            server.prepare_stop()
    assert server.drained
    server.finish_stop(now_ms=tills.now_ms)
    tills.stop(node)
    assert server.raft.snapshot.index == server.applied_index


def test_a_stop_stores_nothing_that_is_not_settled(tills):
    tills.install(COMMENT)
    tills.kill_and_start(tills.follower())
    node, server = tills.leader(), tills.first
    (runner,) = server.replica.durables
    server.snapshots.begin()
    while not server.snapshots.taken:  # the notes before it are not forgotten yet
        tills.now_ms += 10
        tills.step()
    stored_index = runner.stored_index
    tills.send("pay", 10)
    while not runner.group:
        tills.step()
    assert not server.user_code.verifier.is_settled()
    tills.stop(node)
    assert (runner.stored_index, server.snapshots.taken) == (stored_index, 1)


@pytest.mark.ci_cases(4)
@every_form
@pytest.mark.parametrize("edits", [[], [HIGHER_FEE]], ids=["same", "edited"])
def test_only_a_start_with_another_build_cuts_the_log(tills, edits):
    behind = tills.follower()
    tills.stop(behind)
    assert tills.call("pay", 10) == 22
    others = [node for node in tills.ids if node != behind]
    for node in others:
        tills.stop(node)
    tills.install(*edits)
    tills.kill_and_start(*others)
    tills.run_for(2000)
    tills.kill_and_start(behind)
    assert (tills.servers[behind].snapshots.receiving.received_chunks > 0) == bool(edits)
    assert tills.call("read", node=behind) == 22


def starve(tills, node):
    """Let a follower answer heartbeats, but receive no entries."""
    server = tills.servers[node]
    on_message = server.on_message

    def without_entries(message, *, now_ms):
        if not (type(message) is AppendEntries and message.entries.terms):
            on_message(message, now_ms=now_ms)

    server.on_message = without_entries
    return lambda: delattr(server, "on_message")


def test_a_follower_that_is_a_little_behind_costs_no_copy_of_the_database(tills):
    behind = tills.follower()
    feed = starve(tills, behind)
    tills.hold()
    assert not tills.first.holds.is_ready
    feed()
    tills.run_for(1500)
    assert all(server.holds.is_ready for server in tills.live)
    assert tills.servers[behind].snapshots.receiving.received_chunks == 0


def test_a_follower_that_stays_behind_does_not_prevent_the_cut(tills):
    starve(tills, tills.follower())
    tills.hold()
    tills.run_for(forced_compaction.MAX_WAIT_MS)
    assert tills.first.holds.is_ready


@pytest.mark.parametrize("form", FORMS[:1], ids=str)
def test_a_small_state_is_cut_without_a_wait(tills):
    starve(tills, tills.follower())
    tills.hold()
    assert tills.first.holds.is_ready


@pytest.mark.parametrize("form", FORMS[:1], ids=str)
def test_the_snapshot_of_a_hold_is_tried_again_after_a_failure(tills, monkeypatch):
    def fail():
        raise ValueError("no snapshot today")

    with monkeypatch.context() as patch:
        patch.setattr(tills.first.replica.classes["Till"], "snapshot", fail)
        tills.hold()
    assert (tills.first.holds.is_ready, bool(tills.first.snapshots.failure)) == (False, True)
    tills.run_for(forced_compaction.RETAKE_MS)
    assert tills.first.holds.is_ready
