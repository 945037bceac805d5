"""Methods that start before the migration that they need, without a hold."""

from contextlib import closing

import pytest

from tests.support.deploys import CENTS, FORMS, Nodes, migration
from tests.support.objects import class_from
from tests.support.server_bench import FakePort
from zraft.machine.holds import HELD
from zraft.machine.levels import NEWEST
from zraft.machine.objects.addressed import encode_addressed
from zraft.machine.objects.calls import encode_call
from zraft.machine.objects.classes import newest_methods
from zraft.node.server.user_code.gate import START_MS
from zraft.protocol.client import Code, Consistency, Flag
from zraft.protocol.entries import pack
from zraft.protocol.watched_queries import QueryNews, WatchedQuery, decode_query_news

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


def test_a_new_leader_is_outvoted_by_old_followers_and_has_nothing_to_warn_of(nodes):
    nodes.upgrade(CENTS, 3)
    nodes.lead(3)
    assert nodes.call("read", node=3) == "BUSY"
    nodes.send("pay", 4)
    nodes.run_for(2000)
    assert (nodes.call("read", node=1), nodes.code_ahead(3).early) == (10, {})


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
    assert (nodes.call("pay", 4), nodes.code_ahead(3).early) == (10, {})


def test_after_a_failed_migration_commands_run_and_are_named(nodes):
    nodes.call("pay", 4)
    nodes.upgrade([*CENTS, ("* 100", "* 100; CREATE UNIQUE INDEX u ON paid (amount)")], 3, 2, 1)
    first = nodes.first.raft.last_id.index + 1
    assert "BUSY" not in {nodes.call("pay", 4), nodes.call("pay", 4)}
    (early,) = nodes.code_ahead(2).early.values()
    assert (early.name, early.count, early.first, early.last) == ("Till", 2, first, first + 1)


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
