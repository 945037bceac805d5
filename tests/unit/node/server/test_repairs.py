"""A node that cannot reproduce a result gets a snapshot, and stops only if that cannot help."""

from contextlib import contextmanager

import pytest

from tests.support.deploys import COMMENT, FAILS_TO_READ, FORMS, HIGHER_FEE, OTHER_SIGNATURE, Nodes
from zraft.machine.kv.commands import DeleteAll, Set, Txn, encode_put, encode_txn
from zraft.machine.levels import NEWEST
from zraft.node.server.ports import Limits, SnapshotLimits

pytestmark = pytest.mark.slow

OTHER_FEE = "amount + 1", "amount + 9"

both_kinds = pytest.mark.parametrize("form", [FORMS[0], FORMS[3]], ids=str)


@pytest.fixture
def form():
    return FORMS[0]


@pytest.fixture
def size():
    return 3


@pytest.fixture
def nodes(form, size):
    nodes = Nodes(form, size, NEWEST.number)
    nodes.lead(1)
    assert nodes.call("pay", 10) == 11
    yield nodes
    nodes.close()


def stop_after_the_leader_alone_has_settled(nodes):
    for server in nodes.live:
        server.snapshots.request()
    nodes.run_for(500)
    assert nodes.pay_unannounced() == 13
    for node in nodes.ids:
        nodes.stop(node)


@both_kinds
@pytest.mark.parametrize("leader", [1, 2])
def test_after_a_stop_at_different_entries_any_edit_starts(nodes, leader):
    stop_after_the_leader_alone_has_settled(nodes)
    nodes.install(HIGHER_FEE, OTHER_SIGNATURE)
    nodes.start(1, 2, 3)
    assert nodes.servers[leader].campaign(now_ms=nodes.now_ms)
    nodes.run_for(3000)
    assert nodes.totals() == {1: 13, 2: 13, 3: 13}
    assert nodes.call("pay", 1, "note") == 19
    assert not any(one.is_reshaped for one in nodes.first.replica.classes.values())


@both_kinds
def test_edited_nodes_wait_for_the_voter_that_may_have_answered_and_name_it(nodes):
    stop_after_the_leader_alone_has_settled(nodes)
    nodes.install(HIGHER_FEE)
    nodes.start(2, 3)
    nodes.run_for(4000)
    assert nodes.verifier(nodes.leader()).awaited_voters == [1]
    assert "than the one that was recorded for" in nodes.verifier(nodes.leader()).dispute
    nodes.start(1)
    nodes.run_for(3000)
    assert nodes.totals() == {1: 13, 2: 13, 3: 13}


@pytest.mark.parametrize(("accepts_replay", "total"), [(False, 13), (True, 17)])
def test_without_that_voter_an_undo_or_an_accepted_replay_helps(nodes, accepts_replay, total):
    stop_after_the_leader_alone_has_settled(nodes)
    nodes.install(HIGHER_FEE)
    nodes.start(2, 3)
    nodes.run_for(1500)
    if accepts_replay:
        nodes.erase(2, 3)
    else:
        nodes.install()
    nodes.start(2, 3)
    nodes.run_for(2000)
    assert nodes.totals() == {2: total, 3: total}


def test_edited_nodes_do_not_wait_if_their_logs_have_no_command_left_to_run(nodes):
    for node in nodes.ids:
        nodes.stop(node)
    nodes.install(HIGHER_FEE)
    nodes.start(2, 3)
    nodes.run_for(2000)
    assert nodes.call("pay", 1) == 17


def test_after_a_harmless_edit_nobody_waits_for_that_voter(nodes):
    stop_after_the_leader_alone_has_settled(nodes)
    nodes.install(COMMENT)
    nodes.start(2, 3)
    nodes.run_for(2000)
    assert nodes.totals() == {2: 13, 3: 13}


@both_kinds
def test_a_member_that_has_missed_the_edit_is_no_witness_for_a_rollback(nodes):
    for node in nodes.ids:
        nodes.stop(node)
    nodes.install(HIGHER_FEE)
    nodes.start(1, 2)
    nodes.run_for(2000)
    nodes.lead(1)
    assert nodes.pay_unannounced() == 17
    nodes.down.add(1)
    nodes.install()
    nodes.start(2, 3)
    nodes.run_for(4000)
    assert nodes.verifier(nodes.leader()).awaited_voters == [1]
    nodes.down.clear()
    nodes.run_for(4000)
    assert nodes.totals() == {1: 17, 2: 17, 3: 17}


def test_if_no_voter_has_the_result_all_stop(nodes):
    nodes.install(HIGHER_FEE)
    nodes.start(1, 2, 3)
    nodes.run_for(2000)
    assert {error.code for error in nodes.exits.values()} == {"changed_result"}
    assert not nodes.live


def test_a_node_stops_at_its_second_difference_if_the_quorum_can_spare_it(nodes):
    nodes.install(HIGHER_FEE)
    nodes.kill_and_start(3)
    assert nodes.totals() == {1: 11, 2: 11, 3: 11}
    assert nodes.call("pay", 1) == 13
    nodes.run_for(200)
    assert nodes.exits.keys() == {3}


@both_kinds
def test_a_failure_on_two_of_three_hosts_is_the_result_and_costs_no_quorum(nodes):
    nodes.hides_edits = True
    nodes.install(FAILS_TO_READ)
    nodes.kill_and_start(2, 3)
    request = nodes.send("idle")
    nodes.run_for(2000)
    assert (nodes.results_of(request), nodes.gave_way.keys()) == ([], {1})
    assert nodes.call("pay", 1) == 13
    assert nodes.totals() == {1: 13, 2: 13, 3: 13}


@pytest.mark.ci_cases(4)
@pytest.mark.parametrize("leader", [2, 3])
@pytest.mark.parametrize("calls", [["pay"], ["pay", "idle"], ["idle", "pay"]], ids="-".join)
def test_a_host_on_which_a_command_fails_loses_a_tie_even_as_the_leader(nodes, leader, calls):
    """`idle` fails on every host, which says nothing about any of them."""
    nodes.hides_edits = True
    nodes.install(FAILS_TO_READ)
    for node in nodes.ids:
        nodes.stop(node)
        nodes.kill_and_start(node)
    nodes.lead(1)
    for node in (2, 3):
        nodes.servers[node]._applier.apply_until = lambda ends_ns: None
    nodes.slow |= {2, 3}
    for name in calls:
        nodes.send(name, *[1] * (name == "pay"))
        nodes.run_for(100)
    nodes.slow.clear()
    nodes.down.add(1)
    nodes.start(2)
    nodes.install(FAILS_TO_READ, ("amount + 1", "open('/no/such/fee')"))
    nodes.start(3)
    assert nodes.servers[leader].campaign(now_ms=nodes.now_ms)
    nodes.run_for(5000)
    assert nodes.totals() == {2: 13, 3: 13}


def test_a_repair_keeps_the_entries_that_the_node_has_acknowledged(nodes):
    nodes.install(HIGHER_FEE)
    last_id = nodes.servers[3].raft.last_id
    nodes.kill_and_start(3)
    raft = nodes.servers[3].raft
    assert raft.snapshot.index >= last_id.index
    assert raft.last_id == nodes.first.raft.last_id
    nodes.kill_and_start(3)
    assert nodes.totals() == {1: 11, 2: 11, 3: 11}


def test_a_leader_does_not_count_a_follower_that_gave_way_to_a_claim_it_never_heard(nodes):
    stop_after_the_leader_alone_has_settled(nodes)
    nodes.erase(2, 3)
    nodes.install(HIGHER_FEE)
    nodes.start(1, 3)
    nodes.servers[3].campaign(now_ms=nodes.now_ms)
    nodes.servers[1].snapshots.sending.on_repairs = lambda repairs: None  # it dies before it sends
    nodes.run_for(2500)
    assert nodes.servers[3].raft.state.wanted_snapshot_index
    nodes.down.add(1)
    nodes.start(2)
    nodes.run_for(9000)
    assert nodes.exits.keys() == {2}  # only the other has heard who has the result
    assert nodes.verifier(3).awaited_voters == [1]
    nodes.install()
    nodes.start(1)
    nodes.run_for(3000)
    assert nodes.totals() == {1: 13, 3: 13}


def test_a_forced_compaction_waits_until_a_repair_is_restored(nodes):
    server = nodes.servers[3]
    server._applier.apply_until = lambda ends_ns: None  # it still appends
    nodes.slow.add(3)
    assert nodes.call("pay", 1) == 13
    index = nodes.first.applied_index
    restorer = server.snapshots.restorer
    restorer.continue_until = lambda ends_ns: None
    nodes.first.snapshots.request()
    nodes.run_for(500)
    server.raft.want_snapshot(index)
    wanted = {3: index}
    nodes.first.user_code.verifier.repairs.wanted_by_followers = wanted.copy
    server.holds.compaction.compact_through(index)
    nodes.run_for(500)
    assert server.applied_index < index <= server.raft.snapshot.index

    wanted.clear()
    del restorer.continue_until, server._applier.apply_until
    nodes.run_for(500)
    assert server.holds.compaction.has_dropped(index)
    assert nodes.totals() == {1: 13, 2: 13, 3: 13}


@pytest.mark.thorough
def test_a_repair_covers_a_large_delete_that_has_begun(nodes):
    nodes.stop(3)
    nodes.install(HIGHER_FEE)
    nodes.start(3)
    nodes.run_for(1500)
    for batch in range(300):
        puts = tuple(Set(b"k%d-%d" % (batch, number), b"v") for number in range(100))
        nodes.request(1, encode_txn(Txn((), puts, ())))
    nodes.run_for(100)

    nodes.cut.add(3)
    nodes.send("pay", 1)
    nodes.settle()
    nodes.first.snapshots.request()  # it ends just before the delete
    nodes.run_for(120)
    nodes.request(1, encode_txn(Txn((), (DeleteAll(b"k", b"l"),), ())))
    nodes.settle()

    nodes.cut.clear()
    nodes.slow.add(3)
    nodes.slow_us = 1000
    for _ in range(300):
        nodes.now_ms += 5
        for server in nodes.live:
            server.on_timer(now_ms=nodes.now_ms, inbox_empty=True)
        nodes.step()
    nodes.slow.clear()
    nodes.slow_us = 0
    assert nodes.totals() == {1: 13, 2: 13, 3: 13}


def test_a_former_leader_sends_no_chunk_of_a_repair(nodes):
    """The chunk would carry the node's present term, and so claim that it leads that term."""
    nodes.first.snapshots.request()
    nodes.run_for(500)
    sending = nodes.first.snapshots.sending
    nodes.lead(2)
    sending.on_repairs({3: 1})  # inner turns do not bring this up to date
    sending.begin(3, nodes.now_ms)
    sending.work(nodes.now_ms)
    assert (sending.sent_chunks, sending.find(3)) == (0, None)


def tick(nodes, elapsed_ms=10):
    """Give each node one turn, so that a slow node's work takes several ticks."""
    nodes.now_ms += elapsed_ms
    for server in nodes.live:
        server.on_timer(now_ms=nodes.now_ms, inbox_empty=True)
    nodes.step()


def tick_until(nodes, is_met):
    for _ in range(500):
        if is_met():
            return
        tick(nodes)
    raise AssertionError("it never happened")


@contextmanager
def stalled_restore(nodes, node):
    """Wait until a node has begun to restore a snapshot, which ends only after this block."""
    restorer = nodes.servers[node].snapshots.restorer
    nodes.slow.add(node)
    restorer.continue_until = lambda ends_ns: None
    tick_until(nodes, lambda: restorer.is_active)
    yield
    del restorer.continue_until
    nodes.slow.clear()


@pytest.mark.thorough
def test_a_forced_compaction_waits_for_a_restore_that_ends_a_large_delete(nodes):
    for batch in range(200):
        puts = tuple(Set(b"k%d-%d" % (batch, number), b"v") for number in range(100))
        nodes.request(1, encode_txn(Txn((), puts, ())))
    nodes.run_for(100)
    for server in nodes.live:
        server.snapshots.request()
    nodes.run_for(500)
    nodes.send("pay", 1)
    nodes.request(1, encode_txn(Txn((), (DeleteAll(b"k", b"l"),), ())))
    nodes.run_for(200)
    nodes.first.snapshots.request()
    nodes.run_for(300)

    nodes.install(HIGHER_FEE)
    nodes.start(3)
    nodes.slow.add(3)
    nodes.slow_us = 1000
    for _ in range(400):
        tick(nodes, 5)
    nodes.slow.clear()
    nodes.slow_us = 0
    assert nodes.totals() == {1: 13, 2: 13, 3: 13}


def test_a_snapshot_that_ends_before_the_old_commands_do_is_not_the_last_chance(nodes):
    nodes.down.add(3)
    assert nodes.call("pay", 1) == 13
    nodes.servers[2].snapshots.request()
    nodes.run_for(500)
    assert nodes.pay_unannounced() == 15
    nodes.stop(1)
    nodes.stop(2)

    nodes.install(HIGHER_FEE)
    nodes.start(1, 2, 3)
    nodes.servers[2].campaign(now_ms=nodes.now_ms)
    with stalled_restore(nodes, 3):
        for _ in range(150):  # meanwhile its sender is repaired too
            tick(nodes)
    nodes.run_for(4000)
    assert nodes.totals() == {1: 15, 2: 15, 3: 15}


def run_two_nodes_with_different_fees(nodes):
    for node, edit in {1: HIGHER_FEE, 2: OTHER_FEE}.items():
        nodes.stop(node)
        nodes.install(edit)
        nodes.start(node)
        nodes.run_for(2000)
    nodes.lead(1)


@both_kinds
@pytest.mark.parametrize("size", [2])
def test_a_reply_waits_until_the_follower_that_has_promised_has_its_snapshot(nodes):
    run_two_nodes_with_different_fees(nodes)
    requests = [nodes.send("pay", 1)]
    with stalled_restore(nodes, 2):
        requests.append(nodes.send("read"))
        for _ in range(50):
            tick(nodes)
        assert nodes.first.settled_index == nodes.first.applied_index
        assert not any(nodes.answers[request] for request in requests)
    assert [*map(nodes.result, ["pay", "read"], requests)] == [17, 17]


@both_kinds
@pytest.mark.parametrize("size", [2])
def test_calls_that_each_need_a_repair_are_answered_within_the_default_timeout(nodes):
    run_two_nodes_with_different_fees(nodes)
    for total in (17, 23, 29):
        request = nodes.send("pay", 1)
        nodes.run_for(3000)
        assert nodes.result("pay", request) == total


@pytest.mark.ci_cases(1)
@both_kinds
def test_replies_leave_while_a_steady_load_keeps_a_follower_in_repair(nodes):
    for node, edit in {1: HIGHER_FEE, 2: OTHER_FEE, 3: ("amount + 1", "amount + 13")}.items():
        nodes.stop(node)
        nodes.install(edit)
        nodes.start(node)
        nodes.run_for(2000)
    nodes.lead(1)
    requests = []
    for _ in range(300):
        requests.append(nodes.send("pay", 1, node=1))
        tick(nodes, 20)
    # The first half is at least three seconds old.
    assert all(map(nodes.results_of, requests[:150]))


def test_a_full_backlog_does_not_keep_a_new_leader_from_repairing_it(nodes):
    limits = Limits(max_uncommitted_bytes=4000, snapshots=SnapshotLimits(min_log_bytes=4000))
    for node, edits in {1: (), 2: (), 3: (HIGHER_FEE,)}.items():
        nodes.stop(node)
        nodes.install(*edits)
        nodes.start(node, limits=limits)
        nodes.run_for(2000)
    nodes.lead(1)
    nodes.first.snapshots.sending.work = lambda now_ms: None  # the transfer takes long
    nodes.servers[2]._applier.apply_until = lambda ends_ns: None  # it still appends
    nodes.slow.add(2)
    nodes.send("pay", 1)
    nodes.run_for(2500)
    for _ in range(20):
        nodes.request(1, encode_put(b"k", b"v" * 1000))
        nodes.run_for(10)

    nodes.down.add(1)
    nodes.slow.clear()
    nodes.install()
    nodes.start(2, limits=limits)
    nodes.servers[2].campaign(now_ms=nodes.now_ms)
    nodes.run_for(6000)
    assert nodes.totals() == {2: 13, 3: 13}


def test_a_full_backlog_does_not_keep_a_new_leader_from_voting_on_it(nodes):
    limits = Limits(max_uncommitted_bytes=4000, snapshots=SnapshotLimits(min_log_bytes=4000))
    for node, edits in {1: (), 2: (), 3: (COMMENT,)}.items():
        nodes.stop(node)
        nodes.install(*edits)
        nodes.start(node, limits=limits)
        nodes.run_for(2000)
    nodes.lead(1)
    nodes.install()
    nodes.down.add(2)
    nodes.servers[3]._applier.apply_until = lambda ends_ns: None  # it still appends
    nodes.slow.add(3)
    for _ in range(3):  # in one term, the leader admits too little to fill the backlog
        for _ in range(7):
            for _ in range(20):
                nodes.send("pay", 1, node=1)
            tick(nodes)
        nodes.run_for(100)
        nodes.start(1, limits=limits)
        nodes.servers[1].campaign(now_ms=nodes.now_ms)
        nodes.run_for(1500)
    assert nodes.servers[3].raft.state.ack_limit is not None

    del nodes.servers[3]._applier.apply_until
    nodes.slow.clear()
    nodes.run_for(5000)
    total = nodes.call("read")
    assert nodes.call("pay", 1) == total + 2


@both_kinds
def test_a_node_that_is_repaired_again_and_again_frees_its_disk(nodes):
    nodes.stop(2)
    nodes.install(HIGHER_FEE)
    nodes.kill_and_start(3)
    nodes.slow.add(3)
    nodes.slow_us = 1000
    server, repaired_at = nodes.servers[3], []
    for _ in range(1000):
        nodes.send("pay", 1)
        tick(nodes, 20)
        if server.raft.snapshot.index not in repaired_at:
            repaired_at.append(server.raft.snapshot.index)
        if len(repaired_at) == 5:
            break
    assert len(repaired_at) == 5
    assert server.storage.load().entries.first_index > repaired_at[-2]
    assert len(server._env.store._directory.names()) <= 2
