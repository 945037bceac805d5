"""Methods that start before the migration that they need, without a hold."""

from contextlib import closing

import pytest

from tests.support.deploys import CENTS, FORMS, Nodes, migration
from tests.support.objects import class_from
from tests.support.server_bench import FakePort
from zraft.client.engine.outcomes import RequestContext, refused
from zraft.errors import Busy
from zraft.machine.database.machine import DatabaseMachine
from zraft.machine.holds import HELD
from zraft.machine.levels import NEWEST
from zraft.machine.objects.addressed import encode_addressed
from zraft.machine.objects.calls import encode_call
from zraft.machine.objects.classes import newest_methods
from zraft.machine.session_ops import SessionOp, encode_op
from zraft.node.server.user_code.forced_compaction import ForcedCompaction
from zraft.node.server.user_code.gate import START_MS
from zraft.protocol.client import Code, Consistency, Flag
from zraft.protocol.entries import pack
from zraft.protocol.watched_queries import QueryNews, WatchedQuery, decode_query_news
from zraft.storage.settled import NO_VERIFIED_DIGEST

pytestmark = pytest.mark.slow

VERSIONED = "    @query", "    @command(version=2)\n    def tip(self) -> None: ...\n    @query"
Bell = class_from("class Bell(Replicated):\n    @command\n    def ring(self) -> None: ...", "Bell")


class Shop(Nodes):
    def _load(self, *edits):
        loaded = super()._load(*edits)
        loaded.get("objects", []).append(Bell)
        return loaded

    def upgrade(self, edits, *members):
        old = self.kind
        self.install(*edits)
        self.kind = old  # of the clients
        for member in members:
            self.stop(member)
            self.start(member)
            self.run_for(1200)

    def code_ahead(self, node):
        return self.servers[node].require_user_code().code_ahead


@pytest.fixture(params=FORMS[2:], ids=str)
def nodes(request):
    with closing(Shop(request.param, 3, NEWEST.number)) as nodes:
        nodes.call("pay", 4)
        nodes.lead(1)
        yield nodes


def test_two_new_followers_cannot_outvote_the_old_leader(nodes):
    nodes.upgrade(CENTS, 3, 2)
    assert (nodes.call("pay", 4), nodes.call("read", node=3)) == ("BUSY", 5)
    assert nodes.code_ahead(1).waiting_classes(nodes.now_ms) == ["Till"]
    if nodes.form.is_beside:
        call = encode_call(Bell, newest_methods(Bell)["ring"])
        request = nodes.request(1, encode_addressed("Bell", call))
        nodes.run_for(100)
        assert nodes.results_of(request)
    nodes.upgrade(CENTS, 1)
    assert nodes.call("pay", 4) == 10


def test_a_new_leader_is_outvoted_by_old_followers(nodes):
    nodes.upgrade(CENTS, 3)
    nodes.lead(3)
    assert nodes.call("read", node=3) == "BUSY"
    nodes.send("pay", 4)
    nodes.run_for(2000)
    assert nodes.call("read", node=1) == 10


def test_with_a_member_down_the_calls_wait_until_a_deploy_migrates(nodes):
    nodes.stop(3)
    nodes.upgrade(CENTS, 2, 1)
    nodes.run_for(START_MS)
    assert nodes.call("pay", 4) == nodes.call("read") == "BUSY"
    nodes.hold()
    nodes.release()
    assert nodes.call("pay", 4) == 10


@pytest.mark.parametrize(
    "edits",
    [
        [CENTS[0], VERSIONED],
        [
            migration(
                "CREATE INDEX i ON paid (amount); ALTER TABLE paid ADD n; UPDATE paid SET n = 1"
            )
        ],
    ],
)
def test_versions_indexes_and_new_columns_pause_nothing(nodes, edits):
    nodes.upgrade(edits, 3, 2)
    assert nodes.call("pay", 4) == 10


def test_after_a_failed_migration_the_calls_wait_for_other_code(nodes):
    nodes.call("pay", 4)
    nodes.upgrade([*CENTS, ("* 100", "* 100; CREATE UNIQUE INDEX u ON paid (amount)")], 3, 2, 1)
    nodes.run_for(START_MS)
    name = "Till" if nodes.form.is_beside else ""
    assert "failed migration" in nodes.code_ahead(nodes.leader()).describe_wait(name)
    assert nodes.call("pay", 4) == nodes.call("read") == "BUSY"
    nodes.upgrade([], 3, 2, 1)
    assert nodes.call("pay", 4) == 15


def test_a_follower_that_is_ahead_needs_no_snapshot_while_it_computes_the_same(nodes):
    nodes.upgrade([migration("DELETE FROM paid WHERE amount < 0")], 3)
    for total in (10, 15, 20):
        assert nodes.call("pay", 4) == total
        assert nodes.servers[3].replica.applied == nodes.first.replica.applied
    assert not nodes.gave_way


def test_killed_nodes_replay_a_settled_command_with_code_that_is_ahead(nodes):
    assert nodes.pay_unannounced() == 7
    nodes.install(migration("DELETE FROM paid WHERE amount < 0"))
    nodes.start(1, 2, 3)
    nodes.run_for(START_MS + 2000)
    assert (nodes.totals(), nodes.exits) == ({1: 7, 2: 7, 3: 7}, {})


def write_records_without_votes(nodes, *members):
    """Leave what 0.14.0 has on a follower that has not learned of the last commit."""
    for member in members:
        file = nodes._record_file(member)
        file.vote, file.unrecorded_index = NO_VERIFIED_DIGEST, None
        file.replace(file.verified, file.build)


@pytest.mark.parametrize("forget", [Nodes.erase, write_records_without_votes])
def test_an_acknowledged_command_that_is_older_than_the_records_is_not_refused(nodes, forget):
    assert nodes.pay_unannounced() == 7
    nodes.down.add(1)
    forget(nodes, 2, 3)
    nodes.install(migration("DELETE FROM paid WHERE amount < 0"))
    nodes.start(2, 3)
    nodes.start(2, 3)  # killed again, with a new record and before any replay
    nodes.run_for(START_MS + 2000)
    nodes.start(1)
    nodes.run_for(START_MS + 2000)
    assert (nodes.totals(), nodes.exits) == ({1: 7, 2: 7, 3: 7}, {})


@pytest.mark.parametrize("hosts", [(1, 2, 3), (1,)], ids=["all", "leader"])
def test_after_a_power_cut_an_acknowledged_command_waits_for_the_old_code(nodes, hosts):
    assert nodes.pay_unannounced() == 7
    nodes.lose_records(*hosts)
    nodes.boots.update(hosts)
    nodes.install(*CENTS)
    nodes.start(1, 2, 3)
    nodes.start(1, 2, 3)  # killed again, in the same boot
    nodes.run_for(8000)
    assert 1 in nodes.exits
    assert "needs a migration" in nodes.exits[1].what
    nodes.install()
    nodes.start(1, 2, 3)
    nodes.run_for(3000)
    assert (nodes.totals(), nodes.exits) == ({1: 7, 2: 7, 3: 7}, {})


def test_a_power_cut_stops_no_node_for_commands_that_its_tables_have(nodes):
    for server in nodes.live:
        server.replica.durables.commit()
    nodes.lose_records(1, 2, 3)
    nodes.boots.update(nodes.ids)
    nodes.install(*CENTS)
    nodes.start(1, 2, 3)
    nodes.run_for(8000)
    assert (nodes.totals(), nodes.exits) == ({1: 5, 2: 5, 3: 5}, {})


def test_a_reboot_after_a_clean_stop_is_no_power_cut(nodes):
    nodes.down |= {2, 3}
    nodes.send("pay", 4)
    nodes.run_for(10)
    nodes.verifier(1).on_stop()
    nodes.boots.update([1])
    nodes.install(*CENTS)
    nodes.start(1, 2)
    nodes.run_for(8000)
    assert (nodes.exits, bool(nodes._record_file(1).refused)) == ({}, True)


def test_a_refusal_of_a_command_in_the_log_survives_a_kill(nodes, monkeypatch):
    nodes.down |= {2, 3}
    nodes.send("pay", 4)
    nodes.run_for(10)
    index = nodes.first.raft.last_id.index
    nodes.install(*CENTS)
    with monkeypatch.context() as patch:
        patch.setattr(DatabaseMachine, "commit", lambda *_: None)  # the kill comes before that
        patch.setattr(ForcedCompaction, "after_start", lambda *_: None)
        nodes.start(1, 2)
        nodes.run_for(3000)
    assert nodes.record(1).index >= index
    nodes.start(1, 2, 3)
    nodes.run_for(START_MS + 2000)
    assert (nodes.totals(), nodes.exits) == ({1: 5, 2: 5, 3: 5}, {})


def test_the_caller_of_such_a_command_is_told_that_it_was_held(nodes):
    opening = nodes.request(1, encode_op(SessionOp.OPEN), flags=Flag.SESSION)
    nodes.settle()
    named = nodes.only_answer(opening).index, 1, 1
    nodes.down |= {2, 3}
    nodes.send("pay", 4, named=named)
    nodes.run_for(10)
    nodes.install(*CENTS)
    nodes.start(1, 2)
    nodes.run_for(3000)
    retry = nodes.send("pay", 4, named=named)
    nodes.run_for(100)
    error = refused(RequestContext(True, "1", None), "n1", nodes.only_answer(retry))
    assert (type(error), "came before the migration" in error.why) == (Busy, True)


@pytest.mark.parametrize(("leader", "call"), [(1, ("pay", 4)), (3, ("read",))])
def test_a_refusal_names_the_migration(nodes, leader, call):
    nodes.upgrade(CENTS, 3, 2)
    nodes.lead(leader)
    request = nodes.send(*call)
    nodes.run_for(100)
    text = nodes.only_answer(request).body.decode()
    assert text.startswith(f"{HELD}: Till waits for its migration to version 2")


def test_an_idle_watch_goes_on_at_a_follower_that_is_ahead(nodes, monkeypatch):
    def watch(seen):
        body, flags = pack(WatchedQuery(query, seen)), Flag.QUERY | Flag.WAIT
        request = nodes.request(
            3, body, consistency=Consistency.LINEARIZABLE, flags=flags, deadline_ms=2000
        )
        nodes.run_for(2500)
        reply = nodes.only_answer(request)
        assert reply.code == Code.OK
        return decode_query_news(reply.body)

    nodes.upgrade(CENTS, 3)
    query = encode_call(nodes.kind, newest_methods(nodes.kind)["read"])
    if nodes.form.is_beside:
        query = encode_addressed("Till", query)
    seen = watch(b"").fingerprint
    assert watch(seen) == QueryNews()
    assert not nodes.reconnects
    nodes.call("pay", 4)
    assert watch(seen).fingerprint not in {b"", seen}

    monkeypatch.setattr(FakePort, "forward", lambda *_: True)  # the connection has gone silent
    assert watch(seen) == watch(seen) == QueryNews()
    assert len(nodes.reconnects) == 1
