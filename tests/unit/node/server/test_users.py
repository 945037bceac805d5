"""Rights at the nodes: forwarded writes, reads, watches, renewals and anonymous calls."""

import pytest

from tests.support.server_bench import ServerBench
from tests.support.users import ENABLE, UsersLog, tenant, under
from zraft.core.log import RaftLog
from zraft.core.model import Command, Entries, EntryId, EntryType, Settings
from zraft.machine.authorized_keys import RevokeKey
from zraft.machine.base import Ctx
from zraft.machine.kv import commands as kv
from zraft.machine.rights import messages as m
from zraft.machine.rights.refusals import NO_RIGHT, NO_USER
from zraft.machine.session_ops import SessionOp, encode_op
from zraft.node.server.ports import KeyedClient, Limits
from zraft.node.server.requests.user_changes import UnappliedChanges
from zraft.node.server.requests.users import KEY_REVOKED
from zraft.protocol.client import ANONYMOUS, Code, Consistency, Flag, Request, as_user
from zraft.protocol.entries import pack, unpack
from zraft.protocol.watched_queries import WatchedQuery, decode_query_news
from zraft.protocol.wire import decode_part

APP, OTHER = as_user(2), as_user(4)
PUT, GET, WATCH = (
    kv.encode_put(b"a", b""),
    kv.encode_get(b"a"),
    kv.encode_watch(kv.Watch(b"a", b"b", 1)),
)
READ = Consistency.LINEARIZABLE


def change(bench, *changes):
    return [bench.request(bench.leader(), pack(one), flags=Flag.USERS) for one in changes]


def started(nodes=3):
    bench = ServerBench(nodes, Limits(lease_reads=True), settings=Settings(level=7))
    bench.run_for(700)
    change(bench, *tenant("app", under(b"a")), *tenant("other", under(b"b")))
    bench.run_for(60)
    return bench


def refusals(bench, *requests):
    bench.run_for(120)
    return [one.body.decode() if one.code else "" for one in map(bench.only_answer, requests)]


def test_the_log_orders_a_write_against_a_revocation():
    bench = started()
    before = bench.request(bench.leader(), PUT, flags=APP)
    change(bench, m.DeleteRole("app"))
    after = [bench.request(node, PUT, flags=APP) for node in bench.ids]
    assert refusals(bench, before, *after) == ["", NO_RIGHT, NO_RIGHT, NO_RIGHT]


def test_an_anonymous_write_keeps_its_bytes_until_authentication_may_be_on():
    bench = started()
    before = bench.request(bench.leader(), PUT, flags=as_user(ANONYMOUS))
    change(bench, *ENABLE)
    after = bench.request(bench.leader(), PUT, flags=as_user(ANONYMOUS))
    assert refusals(bench, before, after) == ["", NO_USER]
    assert len(unpack(bench.servers[1].raft.state.log.payload(bench.answers[before][0].index))) == 7


@pytest.mark.parametrize("enables", [False, True])
def test_a_new_leader_looks_for_changes_that_it_has_not_applied(enables):
    bench = ServerBench(1, settings=Settings(level=7))
    bench.run_for(700)
    change(bench, *(ENABLE if enables else ()))
    bench.settle()
    bench.restart(1)
    server = bench.servers[1]
    proposed_at = []
    propose = server.routing._users.user_in_entry
    server.routing._users.user_in_entry = lambda *given: (
        proposed_at.append(server.replica.applied.term) or propose(*given)
    )
    write = bench.request(1, PUT, flags=as_user(ANONYMOUS))
    bench.run_for(700)
    assert proposed_at[0] < server.raft.term
    assert refusals(bench, write) == [NO_USER if enables else ""]
    assert enables or len(unpack(server.raft.state.log.payload(bench.answers[write][0].index))) == 7


@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("consistency", [READ, Consistency.LEASE, Consistency.STALE])
def test_each_kind_of_read_is_checked(nodes, consistency):
    bench = started(nodes)
    for node in bench.ids:
        asked = [
            bench.request(node, GET, consistency=consistency, flags=flags)
            for flags in (APP, OTHER, OTHER | Flag.CLIENT_CONFIRMED)
        ]
        assert refusals(bench, *asked) == ["", NO_RIGHT, NO_RIGHT]


@pytest.mark.slow
def test_no_combination_of_flags_gets_past_the_check():
    bench = started(1)
    bench.request(1, kv.encode_put(b"a", b"secret"))
    bench.settle()
    for flags in range(2 * Flag.USERS):
        for consistency in range(0 if flags & (Flag.FORBIDDEN | Flag.FORWARDED) else 4):
            for body in PUT, GET, WATCH, pack(WatchedQuery(GET)), pack(m.GetUser("app")):
                bench.request(1, body, consistency=consistency, flags=int(OTHER) | flags)
            bench.settle()
    said = b"".join(reply.body for replies in bench.answers.values() for reply in replies)
    assert b"secret" not in said
    assert b"hash" not in said
    assert bench.servers[1].replica.machine.revision == 2


def test_a_node_that_lags_behind_a_grant_does_not_deny():
    bench = started()
    bench.cut = {late := bench.follower()}
    change(bench, m.GrantRole("other", "app"))
    bench.request(bench.leader(), PUT)
    bench.run_for(60)
    bench.cut = set()
    read = bench.request(late, GET, consistency=Consistency.STALE, flags=OTHER)
    watch = bench.request(late, WATCH, consistency=READ, flags=OTHER | Flag.WAIT)
    assert refusals(bench, read, watch) == ["", ""]


def test_a_revocation_ends_watches_before_their_next_event():
    bench = started()

    def wait(body, flags):
        return bench.request(bench.follower(), body, consistency=READ, flags=flags | Flag.WAIT)

    first, denied = wait(pack(WatchedQuery(GET)), APP | Flag.QUERY), wait(WATCH, OTHER)
    of_lease = wait(pack(WatchedQuery(kv.encode_lease_query(7))), APP | Flag.QUERY)
    assert refusals(bench, first, denied, of_lease) == ["", NO_RIGHT, NO_RIGHT]
    seen = decode_query_news(bench.only_answer(first).body).fingerprint
    ended = wait(WATCH, APP | Flag.SUBSCRIBE), wait(pack(WatchedQuery(GET, seen)), APP | Flag.QUERY)
    change(bench, m.GrantRole("other", "app"), m.GrantRole("app", "other"))
    bench.run_for(60)
    stays = wait(WATCH, OTHER)
    assert not any(bench.answers[one] for one in ended)
    change(bench, m.RevokeRole("app", "app"))
    bench.request(bench.leader(), PUT)
    assert refusals(bench, *ended, stays) == [NO_RIGHT, NO_RIGHT, ""]


def test_a_watch_ends_if_its_user_returns_to_the_rights_of_an_earlier_watch():
    bench, flags = started(1), OTHER | Flag.WAIT
    earlier = bench.request(
        1, kv.encode_watch(kv.Watch(b"b", None, 1)), consistency=READ, flags=flags
    )
    assert refusals(bench, earlier, bench.request(1, kv.encode_put(b"b", b""))) == ["", ""]
    assert refusals(bench, *change(bench, m.GrantRole("other", "app"))) == [""]
    watch = bench.request(1, WATCH, consistency=READ, flags=flags)
    assert refusals(bench, *change(bench, m.RevokeRole("other", "app"))) == [""]  # in that turn
    bench.request(1, PUT)
    assert refusals(bench, watch) == [NO_RIGHT]


def test_only_permitted_renewals_share_an_entry():
    bench = started()
    leader, renew = bench.leader(), kv.encode_renew([7])
    bench.request(leader, kv.encode_grant(9000, 7))
    bench.request(leader, kv.encode_set(kv.Set(b"a", b"", 7)))
    bench.run_for(60)
    asked = [bench.request(leader, renew, flags=flags) for flags in (APP, OTHER, APP)]
    assert refusals(bench, *asked) == ["", NO_RIGHT, ""]
    assert bench.only_answer(asked[0]).index == bench.only_answer(asked[2]).index
    held = bench.request(leader, renew, flags=APP)
    change(bench, m.DeleteRole("app"))
    assert refusals(bench, held) == [NO_RIGHT]


def test_a_foreign_request_id_gets_no_result():
    bench = started()
    leader = bench.leader()
    opened = bench.request(leader, encode_op(SessionOp.OPEN), flags=APP | Flag.SESSION)
    bench.run_for(60)
    named = bench.only_answer(opened).index, 1, 1
    for _ in "in the log", "applied":
        asked = [bench.request(leader, PUT, flags=flags, named=named) for flags in (APP, OTHER)]
        bench.run_for(60)
        assert [bench.only_answer(one).code for one in asked] == [Code.OK, Code.SESSION_EXPIRED]


def test_users_wait_for_the_level():
    bench = ServerBench(3, settings=Settings(level=7))
    bench.down = {3}
    bench.run_for(1500)
    asked = *change(bench, m.AddUser("app")), bench.request(bench.leader(), PUT, flags=APP)
    assert all("users need level 7" in text for text in refusals(bench, *asked))
    assert refusals(bench, bench.request(1, PUT, flags=as_user(ANONYMOUS))) == [""]


# A table that the node's own log has replaced

ANYONE = as_user(ANONYMOUS)


def back_alone(before, after):
    """Return a bench and its only live node, with a snapshot between two lists of changes."""
    bench = started()
    change(bench, *before)
    bench.request(bench.leader(), PUT)
    bench.run_for(60)
    node = bench.follower()
    bench.servers[node].snapshots.request()
    bench.run_for(200)
    change(bench, *after)
    bench.run_for(60)
    bench.down = {*bench.ids} - {node}
    bench.restart(node)
    return bench, node


def stale_codes(bench, node, *callers):
    asked = [bench.request(node, GET, consistency=Consistency.STALE, flags=who) for who in callers]
    bench.run_for(700)
    return [bench.only_answer(request).code for request in asked]


@pytest.mark.parametrize(
    ("before", "after", "serves_users", "serves_anonymous"),
    [
        ((), (), True, True),
        ((), (m.DeleteRole("other"),), False, True),
        ((), ENABLE, False, False),
        (ENABLE[:2], ENABLE[2:], False, False),
        ((), ENABLE[2:], False, True),  # without root, it was refused
        (ENABLE, (), True, False),
    ],
)
def test_a_node_that_is_back_alone_serves_no_replaced_right(
    before, after, serves_users, serves_anonymous
):
    bench, node = back_alone(before, after)
    expected = [
        Code.OK if is_served else Code.UNAVAILABLE
        for is_served in (True, serves_users, serves_anonymous)
    ]
    assert stale_codes(bench, node, Flag.NONE, APP, ANYONE) == expected
    watches = [
        bench.request(node, WATCH, consistency=READ, flags=who | Flag.WAIT)
        for who in (Flag.NONE, APP, ANYONE)
    ]
    bench.run_for(700)
    assert [bench.only_answer(watch).code for watch in watches] == expected


def test_a_read_that_waits_for_the_log_gets_the_rights_that_follow():
    bench, node = back_alone((), (m.DeleteRole("app"), m.GrantRights("other", (under(b"a"),))))
    asked = [
        bench.request(node, GET, consistency=Consistency.STALE, flags=who) for who in (APP, OTHER)
    ]
    bench.down = set()
    assert refusals(bench, *asked) == [NO_RIGHT, ""]


def test_a_change_counts_from_its_append_until_a_leader_replaces_it():
    bench = started()
    old = bench.leader()
    change(bench, m.DeleteRole("app"))
    bench.cut = {old}
    bench.run_for(700)  # while its lease lasts, no other leader can have committed the change
    assert stale_codes(bench, old, APP, ANYONE) == [Code.UNAVAILABLE, Code.OK]
    bench.cut = set()
    bench.run_for(200)
    bench.cut = {old}
    assert stale_codes(bench, old, APP) == [Code.OK]


def test_a_snapshot_that_is_being_restored_counts_like_the_changes_in_it():
    source, behind = UsersLog(), UsersLog()
    log = RaftLog(Entries(101, [], []), EntryId(100, 1))
    unapplied = UnappliedChanges(log, behind.replica)

    def answers_after(*changes):
        source.change(*changes)
        next(behind.replica.restore_in_steps(Ctx(100, 1, 0), source.replica.snapshot()))
        return unapplied.affect_users(), unapplied.affect_anonymous()

    assert (unapplied.affect_users(), unapplied.affect_anonymous()) == (True, True), "not read yet"
    for key in b"a", b"b", b"c":  # enough for a restore to take several steps
        source.apply(kv.encode_put(key, bytes(600_000)))
    assert answers_after() == (False, False)
    assert answers_after(*ENABLE[:2]) == (True, False)
    assert answers_after(*ENABLE[2:]) == (True, True)


def test_a_revoked_access_key_ends_its_watch_before_the_next_event():
    bench, keys = started(1), [bytes([number]) * 32 for number in (1, 2)]
    server = bench.servers[1]
    for number, key in enumerate(keys, 1000):
        client = KeyedClient(b"%d" % number)
        client.key = key
        watch = Request(number, 0, 0, 0, 5000, READ, Flag.WAIT | Flag.SUBSCRIBE, WATCH)
        server.on_requests(client, [watch], now_ms=bench.now_ms)
    server.raft.propose([Command(pack(RevokeKey(keys[0])), EntryType.ACCESS)], now_ms=bench.now_ms)
    bench.request(1, PUT)
    bench.settle()
    assert bench.only_answer(1000).body == KEY_REVOKED
    assert decode_part(bench.only_answer(1001).body).rights_digest == server.replica.rights_digest
