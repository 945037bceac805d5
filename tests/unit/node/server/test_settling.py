"""An acknowledged result never changes, and a harmless edit stops no node."""

import pytest

from tests.support import server_bench
from tests.support.deploys import COMMENT, FAILS_TO_READ, FORMS, HIGHER_FEE, Nodes, migration
from zraft.core.thrift import STREAM_PROPOSALS
from zraft.errors import CorruptLogError, DivergedError
from zraft.machine.kv.commands import encode_put
from zraft.machine.levels import NEWEST
from zraft.machine.objects.machine import ObjectMachine
from zraft.node.server.ports import Limits, SnapshotLimits
from zraft.node.server.user_code.verification.replies import MAX_DEFER_MS
from zraft.storage.settled import NO_VERIFIED_DIGEST

pytestmark = pytest.mark.slow

every_form = pytest.mark.parametrize("form", FORMS, ids=str)
in_memory = pytest.mark.parametrize("form", FORMS[:2], ids=str)
databases = pytest.mark.parametrize("form", FORMS[2:], ids=str)

NEW_TABLE = migration("CREATE TABLE totals AS SELECT sum(amount) AS total FROM paid")


@pytest.fixture
def form():
    return FORMS[0]


@pytest.fixture
def size():
    return 3


@pytest.fixture
def events(monkeypatch):
    found = []
    monkeypatch.setattr(server_bench, "ignore", lambda name, /, **fields: found.append(name))
    return found


@pytest.fixture
def nodes(form, size, events):
    nodes = Nodes(form, size, NEWEST.number)
    nodes.lead(1)
    assert nodes.call("pay", 10) == 11
    yield nodes
    nodes.close()


# A node's own record


@in_memory
def test_a_replay_with_an_edit_is_refused_without_a_quorum_and_undoing_it_helps(nodes):
    nodes.down |= {2, 3}
    nodes.install(HIGHER_FEE)
    nodes.start(1)
    nodes.run_for(6000)  # it waits that long for a peer with the result
    error = nodes.exits[1]
    assert (error.exit_code, error.code) == (78, "changed_result")
    assert f"to {nodes.record(1).index}" in error.what
    assert "module till has other source code" in error.why
    nodes.install()
    nodes.start(1, 2, 3)
    nodes.run_for(1000)
    assert nodes.totals() == {1: 11, 2: 11, 3: 11}


@pytest.mark.parametrize("size", [1, 3])
def test_an_edit_that_the_build_misses_is_refused_at_a_start(nodes):
    nodes.hides_edits = True
    nodes.install(HIGHER_FEE)
    nodes.start(*nodes.ids)
    nodes.run_for(2000)
    assert nodes.exits.keys() == set(nodes.ids)
    assert all("a data file" in str(error) for error in nodes.exits.values())


def test_the_record_covers_a_reply_before_it_leaves(nodes):
    recorded = []
    nodes.on_reply = lambda node, client, reply: recorded.append(reply.index)
    nodes.send("pay", 1)
    while not recorded:
        nodes.step()
    assert nodes.record(1).index == recorded[0]


def test_the_leaders_record_outranks_a_majority_of_replays(nodes):
    nodes.erase(2, 3)
    nodes.install(HIGHER_FEE)
    nodes.start(2, 3)
    nodes.install()
    nodes.start(1)
    nodes.run_for(3000)
    assert nodes.gave_way.keys() == {2, 3}
    assert "Compared with 1, here module till has other source code" in nodes.gave_way[2].why


def test_a_restart_repairs_a_record_that_a_flipped_bit_has_spoiled(nodes):
    nodes.servers[3].replica._running ^= 1
    assert nodes.call("pay", 1) == 13
    assert nodes.record(3) != nodes.record(2)
    nodes.kill_and_start(3)
    assert not nodes.gave_way
    assert nodes.record(3).digest == nodes.servers[1].replica.history.at(nodes.record(3).index)
    assert nodes.totals() == {1: 13, 2: 13, 3: 13}


def test_a_node_that_loses_the_periodic_vote_erases_its_record(nodes):
    nodes.servers[3].replica._running ^= 1
    for _ in range(1024):
        nodes.request(1, encode_put(b"key", b"value"))
    with pytest.raises(DivergedError):
        nodes.run_for(200)
    assert nodes.record(3) == NO_VERIFIED_DIGEST


def test_a_replay_that_no_record_covers_is_named(nodes, events):
    nodes.lose_records(1, 2, 3)
    nodes.install(HIGHER_FEE)
    nodes.start(1, 2, 3)
    nodes.run_for(1000)
    assert nodes.totals() == {1: 15, 2: 15, 3: 15}
    assert "replay.unchecked" in events


@pytest.mark.ci_cases(1)
@databases
def test_the_notes_of_a_database_vouch_for_their_entries(nodes):
    nodes.down |= {2, 3}
    nodes.erase(1)
    nodes.install(HIGHER_FEE)
    nodes.start(1)
    nodes.settle()
    assert nodes.servers[1].settled_index == nodes.servers[1].applied_index > 0


# Old and new code side by side


@every_form
def test_a_leader_with_other_code_gives_way_before_it_answers(nodes):
    nodes.stop(3)
    nodes.install(HIGHER_FEE)
    nodes.kill_and_start(3)
    nodes.lead(3)
    request = nodes.send("pay", 1)
    nodes.run_for(1000)
    assert not nodes.results_of(request)
    assert nodes.gave_way.keys() == {3}
    assert f"entry {nodes.record(1).index} (the command Till.pay) " in nodes.gave_way[3].what
    assert nodes.totals() == {1: 13, 2: 13, 3: 13}


@every_form
def test_undoing_the_edit_repairs_a_node_that_has_differed(nodes):
    nodes.stop(3)
    nodes.install(HIGHER_FEE)
    nodes.kill_and_start(3)
    assert nodes.call("pay", 1) == 13
    nodes.run_for(200)
    assert nodes.gave_way.keys() == {3}
    nodes.install()
    nodes.kill_and_start(3)
    assert nodes.totals() == {1: 13, 2: 13, 3: 13}


@every_form
def test_a_lagging_member_with_an_edit_answers_no_stale_read_from_it(nodes):
    nodes.stop(3)
    assert nodes.call("pay", 1) == 13
    nodes.install(HIGHER_FEE)
    nodes.start(3)
    nodes.loses_reports = True
    nodes.run_for(300)
    assert nodes.servers[3].applied_index == nodes.first.applied_index
    request = nodes.read_stale(3)
    nodes.run_for(300)
    nodes.loses_reports = False
    nodes.run_for(300)
    assert nodes.gave_way.keys() == {3}
    assert not nodes.results_of(request)


@pytest.mark.parametrize("leader", [1, 2])
def test_of_two_nodes_that_differ_the_edited_one_gives_way(nodes, leader):
    nodes.stop(2)
    nodes.install(HIGHER_FEE)
    nodes.kill_and_start(2)
    nodes.lead(leader)
    nodes.down.add(3)
    request = nodes.send("pay", 1)
    nodes.run_for(900)
    assert not nodes.gave_way
    nodes.run_for(2000)
    assert nodes.gave_way.keys() == {2}
    assert len(nodes.results_of(request)) == (leader == 1)
    assert nodes.totals() == {1: 13, 2: 13}


def test_a_majority_with_the_edit_decides_what_no_node_has_answered_yet(nodes):
    nodes.install(HIGHER_FEE)
    for node in (2, 3):
        nodes.stop(node)
        nodes.kill_and_start(node)
    nodes.lead(2)
    assert nodes.call("pay", 1) == 17
    nodes.run_for(200)
    assert nodes.gave_way.keys() == {1}


@pytest.mark.parametrize("size", [5])
def test_replays_do_not_outvote_the_last_node_that_ran_the_command(nodes):
    nodes.down |= {4, 5}
    assert nodes.call("pay", 1) == 13
    nodes.erase(2, 3)
    nodes.install(HIGHER_FEE)
    nodes.start(2, 3, 4, 5)
    nodes.run_for(4000)
    assert 1 not in nodes.gave_way
    assert all(server.settled_index <= nodes.record(1).index for server in nodes.live[1:])


def test_replays_wait_for_a_member_that_answers_late(nodes):
    nodes.cut.add(1)
    nodes.erase(2, 3)
    nodes.install(HIGHER_FEE)
    nodes.start(2, 3)
    nodes.run_for(800)
    assert nodes.servers[2].applied_index > nodes.record(1).index
    nodes.cut.clear()
    nodes.run_for(2000)
    assert nodes.gave_way.keys() == {2, 3}


def test_replays_settle_nothing_on_their_way_to_a_claim(nodes):
    first_payment = nodes.record(1).index
    for _ in range(10):
        nodes.call("pay", 1)
    forget_digests(nodes.servers[1])
    nodes.erase(2, 3)
    nodes.install(HIGHER_FEE)
    nodes.start(2, 3)
    nodes.slow |= {2, 3}
    nodes.slow_us = 1_000_000  # one entry in each slice
    nodes.run_for(3000)
    assert nodes.gave_way.keys() == {2, 3}
    assert max(nodes.record(node).index for node in (2, 3)) < first_payment


@pytest.mark.parametrize("node", [1, 3], ids=["leader", "follower"])
def test_a_node_whose_store_has_diverged_is_repaired_at_the_next_call(nodes, node):
    nodes.servers[node].replica._running ^= 1
    nodes.request(1, encode_put(b"key", b"value"))
    nodes.run_for(100)
    nodes.send("pay", 1)
    nodes.run_for(1000)
    assert (nodes.gave_way.keys(), nodes.exits) == ({node}, {})
    assert len({server.replica.running_digest for server in nodes.live}) == 1


@pytest.mark.ci_cases(3)
@every_form
def test_a_snapshot_replaces_unsettled_state_and_the_replies_from_it(nodes):
    nodes.stop(3)
    assert nodes.call("pay", 1) == 13
    nodes.install(HIGHER_FEE)
    nodes.loses_reports = True
    nodes.start(3)
    nodes.run_for(300)
    request = nodes.read_stale(3)
    assert len(nodes.servers[3].user_code.verifier.replies) == 1
    nodes.cut.add(3)
    nodes.loses_reports = False  # the others have heard a new process, and so compare digests
    nodes.call("idle")
    nodes.first.holds.compaction.compact_through(nodes.first.applied_index)
    nodes.run_for(1000)
    nodes.loses_reports = True
    nodes.cut.clear()
    nodes.run_for(1000)
    assert nodes.servers[3].snapshots.receiving.received_chunks
    nodes.loses_reports = False
    nodes.call("idle")
    nodes.run_for(1000)
    assert nodes.totals() == {1: 13, 2: 13, 3: 13}
    assert not nodes.results_of(request)


@pytest.mark.parametrize(
    "failure",
    [
        "open('/no/such/file')",
        "raise OSError('short write')",
        "raise ValueError('cannot save') from OSError()",
        "import not_installed_here",
        "(lambda f: f(f))(lambda f: f(f))",  # a process that has just started overflows sooner
        "raise ValueError('too deep') from RecursionError()",
        "__import__('sqlite3').connect('/no/such/file')",
    ],
)
def test_a_failure_of_one_host_is_not_its_result(nodes, failure):
    nodes.hides_edits = True
    nodes.stop(3)
    nodes.install(("-> None: ...", f"-> None: {failure}"))
    nodes.kill_and_start(3)
    nodes.lead(3)
    request = nodes.send("idle")
    nodes.run_for(1000)
    assert nodes.gave_way.keys() == {3}
    assert not nodes.results_of(request)


def test_an_oserror_on_all_hosts_is_a_result(nodes):
    nodes.install(FAILS_TO_READ)
    nodes.kill_and_start(1, 2, 3)
    with pytest.raises(FileNotFoundError):
        nodes.call("idle")
    assert not nodes.gave_way


def _search_in_idle(nodes, statement):
    """Deploy an index with one row, and let `idle` run a statement and replace its error."""
    index = "CREATE VIRTUAL TABLE f USING fts5(a, content = ''); INSERT INTO f VALUES ('red')"
    body = f"""-> None:
        try: self.db.execute("{statement}").fetchall()
        except Exception as error: raise Refused(str(error))"""
    refused = "class Till", "class Refused(Exception): ...\nclass Till"
    nodes.install(migration(index), ("-> None: ...", body), refused)
    nodes.kill_and_start(1, 2, 3)


@databases
def test_a_misused_full_text_index_gives_a_result_and_stops_no_node(nodes):
    _search_in_idle(nodes, "INSERT INTO f (f, rowid, a) VALUES ('delete', 1, 'other words')")
    with pytest.raises(Exception, match="SQLITE_CORRUPT_VTAB"):
        nodes.call("idle")
    assert (nodes.exits, nodes.call("pay", 1)) == ({}, 13)


@databases
def test_a_damaged_full_text_index_is_repaired_before_its_node_answers(nodes):
    _search_in_idle(nodes, "SELECT rowid FROM f WHERE f MATCH 'red'")
    nodes.lead(3)
    (database,) = nodes.servers[3].replica.durables.databases
    database._file.tables.sqlite.execute("DELETE FROM f_data WHERE id > 10")
    request = nodes.send("idle")
    nodes.run_for(1000)
    assert (nodes.gave_way.keys(), nodes.results_of(request)) == ({3}, [])


def test_a_deliberate_oserror_is_not_logged_as_a_bug(nodes, events):
    nodes.install(("-> None: ...", "-> None: raise PermissionError('not yours')"))
    nodes.kill_and_start(1, 2, 3)
    with pytest.raises(PermissionError, match="not yours"):
        nodes.call("idle")
    assert not nodes.gave_way
    assert "apply.failed" not in events


@pytest.mark.parametrize("size", [1, 3])
def test_a_replay_does_not_pause_at_suspect_results_that_the_record_covers(nodes):
    nodes.install(FAILS_TO_READ)
    nodes.kill_and_start(*nodes.ids)
    for _ in range(10):
        nodes.send("idle")
    nodes.run_for(1000)
    nodes.cut.add(1)
    nodes.start(1)
    while nodes.servers[1].flush(now_ms=nodes.now_ms):
        pass
    assert nodes.servers[1].settled_index >= nodes.record(1).index


def test_an_edited_node_that_has_heard_no_build_does_not_take_its_own_for_the_common_one(nodes):
    nodes.stop(2)
    nodes.install(HIGHER_FEE)
    nodes.loses_reports = True
    nodes.kill_and_start(2)
    nodes.run_for(500)
    nodes.loses_reports = False
    nodes.run_for(1100)
    nodes.lead(2)
    nodes.down.add(3)
    nodes.send("pay", 1)
    nodes.run_for(3000)
    assert nodes.gave_way.keys() == {2}


@pytest.mark.parametrize("size", [2])
def test_two_members_that_have_diverged_do_not_wait_for_each_other_without_end(nodes):
    nodes.install(COMMENT)
    nodes.kill_and_start(2)
    nodes.lead(1)
    nodes.servers[2].replica._running ^= 1
    nodes.request(1, encode_put(b"key", b"value"))
    nodes.run_for(100)
    nodes.send("pay", 1)
    nodes.run_for(3000)
    assert nodes.gave_way.keys() == {2}
    nodes.kill_and_start(2)
    nodes.run_for(1000)
    assert nodes.totals() == {1: 13, 2: 13}


def test_a_follower_asks_a_leader_that_was_added_while_it_lagged(nodes):
    nodes.servers[3].raft.state.leader_id = 4
    nodes.verifier(3).reports.ask(everybody=True)
    nodes.servers[3].send_commits()
    assert {message.dst for message in nodes.network} == {1, 2, 4}


# Harmless changes


@every_form
def test_a_comment_stops_no_node_and_delays_no_call(nodes):
    nodes.install(COMMENT)
    total = 11
    for node in nodes.ids:
        nodes.kill_and_start(node)
        request = nodes.send("pay", 1)
        nodes.settle()  # no time passes
        total += 2
        assert nodes.results_of(request)
    nodes.run_for(100)
    assert nodes.totals() == dict.fromkeys(nodes.ids, total)


def test_without_calls_the_members_exchange_nothing(nodes):
    nodes.reports = 0
    nodes.request(1, encode_put(b"key", b"value"))
    nodes.run_for(3000)
    assert nodes.reports == 0
    assert all(server.user_code.verifier.is_idle for server in nodes.live)


def test_keys_need_no_digests_while_builds_differ(nodes):
    nodes.install(COMMENT)
    nodes.kill_and_start(3)
    nodes.loses_reports = True
    request = nodes.request(1, encode_put(b"key", b"value"))
    nodes.settle()
    assert nodes.results_of(request)


def test_a_reply_waits_for_lost_reports_but_not_without_end(nodes):
    nodes.install(COMMENT)
    nodes.kill_and_start(3)
    nodes.loses_reports = True
    late = nodes.send("pay", 1)
    nodes.run_for(2000)
    assert not nodes.answers[late]
    nodes.loses_reports = False
    assert nodes.result("pay", late) == 13
    nodes.loses_reports = True
    nodes.send("pay", 1)
    nodes.run_for(MAX_DEFER_MS + 100)
    assert len(nodes.first.user_code.verifier.replies) == 0
    assert not nodes.gave_way


def test_a_start_with_a_member_down_waits_a_second_at_most(nodes):
    nodes.down.add(3)
    nodes.install(COMMENT)
    nodes.start(1, 2)
    nodes.run_for(1100)
    assert nodes.call("pay", 1) == 13


@pytest.mark.ci_cases(3)
@every_form
def test_snapshots_are_taken_under_load_while_builds_differ(nodes):
    limits = Limits(snapshots=SnapshotLimits(min_log_bytes=2000))
    nodes.start(1, 2, limits=limits)
    nodes.install(COMMENT)
    nodes.start(3, limits=limits)
    nodes.run_for(1000)
    leader = nodes.leader()
    for _ in range(150):
        nodes.send("pay", 1, node=leader)
        nodes.now_ms += 5
        nodes.step()
        for server in nodes.live:
            snapshot = server.raft.snapshot
            assert snapshot is None or snapshot.index <= server.settled_index
    assert all(server.snapshots.taken for server in nodes.live)
    nodes.run_for(200)
    assert nodes.totals() == dict.fromkeys(nodes.ids, 11 + 150 * 2)


def test_no_snapshot_has_unsettled_state(nodes):
    nodes.install(COMMENT)
    nodes.kill_and_start(3)
    nodes.loses_reports = True
    nodes.send("pay", 1)
    nodes.run_for(100)
    index = nodes.first.snapshots.request()
    nodes.run_for(300)
    assert nodes.first.raft.snapshot is None
    nodes.loses_reports = False
    nodes.run_for(300)
    assert nodes.first.raft.snapshot.index >= index


# Durable machines


def stored_index(server):
    (runner,) = server.replica.durables
    return runner.stored_index


@databases
def test_a_database_commits_nothing_unsettled(nodes):
    nodes.install(COMMENT)
    nodes.kill_and_start(3)
    nodes.loses_reports = True
    before = stored_index(nodes.first)
    for _ in range(100):  # more than a group
        nodes.send("pay", 1)
    nodes.run_for(500)
    assert nodes.first.applied_index > before + 64
    assert stored_index(nodes.first) == before
    nodes.loses_reports = False
    nodes.run_for(100)
    assert stored_index(nodes.first) == nodes.first.applied_index


def forget_digests(server, through=1 << 62):
    """Drop a node's older digests, as thousands of further entries would."""
    history = server.replica.history
    count = max(0, min(through + 1, history.last_index) - history.first_index)
    del history.values[:count]
    history.first_index += count


@pytest.mark.parametrize("gap_ms", [1, 30], ids=["burst", "stream"])
@pytest.mark.parametrize("down", [set(), {3}], ids=["all up", "one down"])
def test_thrifty_replication_delays_no_vote(nodes, down, gap_ms):
    nodes.down |= down
    state = nodes.first.raft.state
    state.settings = state.settings._replace(thrifty=True)
    for _ in range(2 * STREAM_PROPOSALS):
        request = nodes.send("pay", 1)
        nodes.settle()  # no time passes
        assert nodes.results_of(request)
        nodes.now_ms += gap_ms
        nodes.first.on_timer(now_ms=nodes.now_ms, inbox_empty=True)
    assert state.leadership.burst.is_deferring == (gap_ms == 1)


def withhold_repairs(nodes):
    nodes.first.snapshots.sending.on_repairs = lambda repairs: None


def lag_behind_a_migration(nodes):
    """Kill node 3 before it has applied a payment and the migration after it."""
    nodes.install(NEW_TABLE)
    nodes.kill_and_start(3, 2)
    before = stored_index(nodes.servers[3])
    nodes.slow.add(3)
    nodes.servers[3]._applier.apply_until = lambda ends_ns: None  # it still appends and answers
    assert nodes.call("pay", 1) == 13
    nodes.kill_and_start(1)
    assert nodes.call("pay", 1) == 15
    assert stored_index(nodes.servers[3]) == before
    nodes.slow.clear()
    return before


@databases
def test_a_migration_waits_until_the_entries_before_it_are_settled(nodes):
    before = lag_behind_a_migration(nodes)
    withhold_repairs(nodes)
    nodes.install(NEW_TABLE, HIGHER_FEE)
    nodes.kill_and_start(3)
    assert nodes.gave_way.keys() == {3}
    assert stored_index(nodes.servers[3]) == before
    nodes.install(NEW_TABLE)
    nodes.kill_and_start(3)
    assert nodes.totals() == {1: 15, 2: 15, 3: 15}


@databases
def test_a_migration_goes_on_if_no_member_knows_the_digests_around_it(nodes):
    lag_behind_a_migration(nodes)
    for node in (1, 2):
        forget_digests(nodes.servers[node])
    nodes.install(NEW_TABLE, COMMENT)
    nodes.kill_and_start(3)
    nodes.run_for(2000)
    assert nodes.totals() == {1: 15, 2: 15, 3: 15}


def test_a_snapshot_that_edited_code_cannot_restore_names_the_edit(nodes, monkeypatch):
    nodes.stop(3)
    nodes.install(COMMENT)
    monkeypatch.setattr(ObjectMachine, "digest", lambda self: 7)
    with pytest.raises(CorruptLogError, match="module till has other source code"):
        nodes.start(3)


@databases
def test_rows_that_were_stored_unchecked_are_not_answered_from_after_a_restart(nodes):
    lag_behind_a_migration(nodes)
    for node in (1, 2):
        forget_digests(nodes.servers[node])
    withhold_repairs(nodes)
    nodes.install(NEW_TABLE, HIGHER_FEE)
    nodes.kill_and_start(3)
    nodes.run_for(2000)
    assert nodes.gave_way.keys() == {3}
    settled_index = nodes.servers[3].settled_index
    assert stored_index(nodes.servers[3]) > settled_index
    nodes.cut.add(3)
    nodes.kill_and_start(3)
    assert nodes.servers[3].settled_index <= settled_index
    assert nodes.record(3).index <= settled_index


@databases
def test_a_leader_settles_without_the_vote_of_a_follower_that_awaits_its_snapshot(nodes):
    nodes.down.add(2)
    assert nodes.call("pay", 1) == 13
    nodes.install(COMMENT)
    nodes.stop(1)
    nodes.start(1)
    nodes.run_for(2000)
    nodes.lead(1)
    nodes.run_for(1000)
    assert nodes.first.raft.first_index > nodes.servers[2].raft.last_id.index + 1
    nodes.loses_reports = True  # node 3 appends the command, and dies before it votes
    nodes.send("pay", 1)
    nodes.settle()
    nodes.down.add(3)
    nodes.loses_reports = False
    nodes.start(2)
    nodes.run_for(3000)
    assert not nodes.gave_way
    assert nodes.totals() == {1: 15, 2: 15}


@databases
def test_a_member_that_stays_far_behind_still_settles_and_commits(nodes):
    nodes.install(COMMENT)
    nodes.kill_and_start(3)
    follower = nodes.servers[3]
    before = stored_index(follower)
    start = follower.replica.start
    follower.replica.start = lambda index, entries, *rest: start(index, entries[:1], *rest)
    nodes.slow.add(3)
    nodes.slow_us = 1_000_000  # one entry in each slice
    apply_until = follower._applier.apply_until
    follower._applier.apply_until = lambda ends_ns: None
    for _ in range(20):
        nodes.send("pay", 1)
    nodes.settle()
    follower._applier.apply_until = apply_until
    for _ in range(60):
        nodes.send("pay", 1)
        for node in (1, 2):
            forget_digests(nodes.servers[node], through=follower.applied_index + 5)
        nodes.now_ms += 5
        nodes.step()
    assert follower.applied_index < nodes.first.applied_index
    assert stored_index(follower) > before + 20
