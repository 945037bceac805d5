"""The leader's queue of writers. The numbers are those of the rules in docs/internals/design.md."""

import pytest

from tests.support.deploys import Echo
from tests.support.server_bench import ServerBench
from tests.support.users import tenant, under
from zraft.core.model import Settings
from zraft.machine.kv import commands as kv
from zraft.machine.kv.results import decode_txn_result
from zraft.machine.levels import WITH_TURNS
from zraft.machine.rights import messages as m
from zraft.machine.rights.ranges import Mode
from zraft.node.server.turns import queue, queues
from zraft.protocol import turns
from zraft.protocol.client import Code, Consistency, Flag, as_user
from zraft.protocol.entries import pack
from zraft.protocol.turns import LEADERS_LEASE, Ask, Leave, Take
from zraft.transport.base import PeerDown

PREFIX = b"sqlite/db/"
OTHER_LEASE = 7
USER = as_user(2)  # the first one that is added


class Bench(ServerBench):
    def __init__(self, nodes=3, level=WITH_TURNS, **options):
        super().__init__(nodes, settings=Settings(level=level), **options)
        self.run_for(1000)

    @property
    def server(self):
        return self.servers[self.leader()]

    def send(self, request, at=None, flags=Flag.NONE, **options):
        how = {"consistency": Consistency.LINEARIZABLE, "flags": Flag.TURN | flags, **options}
        sent = self.request(at or self.leader(), turns.encode(request), **how)
        self.settle()
        return sent

    def take(self, name, *, wait_ms=4000, waited_ms=0, prefix=PREFIX, **options):
        """Ask for the turn of a writer, whose name is also its id."""
        return self.send(Take(prefix, name, name, wait_ms, waited_ms), **options)

    def grant(self, sent):
        """Return the answer to a request, or None while it waits."""
        if not self.answers[sent]:
            return None
        assert self.only_answer(sent).code == Code.OK
        return turns.decode_grant(self.only_answer(sent).body)

    def hold(self, name, **options):
        grant = self.grant(self.take(name, **options))
        assert grant.key_revision
        return grant

    def write(self, body):
        sent = self.request(self.leader(), body)
        self.settle()
        return self.only_answer(sent)

    def commit(self, grant, *more):
        exists = kv.Compare(kv.Target.VERSION, kv.Relation.GREATER, grant.key, 0)
        txn = kv.Txn([exists], [kv.Set(grant.key, None, None), *more])
        return decode_txn_result(self.write(kv.encode_txn(txn)).body).succeeded

    def put_key(self, key, writer=b"old"):
        self.write(kv.encode_grant(60_000, OTHER_LEASE))
        self.write(kv.encode_set(kv.Set(key, writer, OTHER_LEASE)))

    def keys(self):
        items = self.server.replica.machine.items_in(PREFIX + b"l/", PREFIX + b"l0")
        return [item.key for item in turns.in_order(items)]

    def change_users(self, *changes):
        for change in changes:
            self.request(self.leader(), pack(change), flags=Flag.USERS)
        self.settle()

    def hand_over(self):
        self.server.transfer(self.follower(), now_ms=self.now_ms)
        self.settle()


@pytest.fixture
def bench():
    return Bench()


def test_the_turn_passes_on_in_order_and_each_commit_is_one_entry(bench):
    grant = bench.hold(b"a")
    waiting = [bench.take(b"b"), bench.take(b"c")]
    waiting.insert(0, bench.take(b"from an earlier request", waited_ms=10))
    index = bench.server.applied_index
    for sent in waiting:
        assert bench.grant(sent) is None
        assert bench.commit(grant)
        grant = bench.grant(sent)
    assert (grant.holder, bench.server.applied_index - index) == (b"c", 3)


def test_a_grant_has_the_head_the_new_hints_and_the_blocks_that_the_writer_lacks(bench):
    def commit(name, *keys):
        bench.commit(bench.hold(name), *(kv.Put(PREFIX + key, b"") for key in keys))
        return bench.server.replica.machine.revision

    known = commit(b"a", b"b/0", b"b/1", b"c/1", b"h", b"t")
    commit(b"b", b"b/1", b"c/2", b"h", b"t", b"t/1")
    grant = bench.grant(bench.send(Take(PREFIX, b"c", b"c", 0, 0, known, b"c/2")))
    found = [item[0].removeprefix(PREFIX) for item in grant.items if item[0] != grant.key]
    assert (found, grant.revision) == ([b"b/1", b"c/2", b"h", b"t"], known + 1)


def test_a_wait_ends_with_the_name_of_the_holder(bench):
    key, brief, _ = bench.hold(b"a").key, bench.take(b"b", wait_ms=300), bench.take(b"c")
    assert bench.grant(bench.send(Ask(PREFIX))) == turns.Grant(key, b"a", 2)
    bench.run_for(299)
    assert bench.grant(brief) is None
    bench.run_for(1)
    assert bench.grant(brief) == turns.Grant(key, b"a", 2)


def test_a_follower_forwards_and_a_former_leader_passes_its_waiters_on(bench):
    first, waiting = bench.hold(b"a", at=bench.follower()), bench.take(b"b")
    bench.hand_over()
    bench.run_for(10)
    assert bench.commit(first)
    assert bench.grant(waiting).key_revision


def test_rule_1_a_deposed_leader_grants_nothing(bench):
    bench.commit(bench.hold(b"a"))
    bench.cut = {(old := bench.leader())}
    sent = bench.take(b"b", at=old)
    bench.run_for(3000)
    assert bench.only_answer(sent).code == Code.UNAVAILABLE


@pytest.mark.parametrize(("offset", "code"), [(0, Code.UNCONFIRMED), (1, Code.OK)])
def test_rule_1_a_client_confirms_the_leader_if_it_knows_the_voters(bench, offset, code):
    named = 0, bench.server.raft.configuration.index + offset, 0
    reply = bench.only_answer(bench.take(b"a", flags=Flag.CLIENT_CONFIRMED, named=named))
    assert (reply.code, turns.decode_grant(reply.body).holder) == (code, b"a")


def test_rule_2_a_holder_that_leaves_passes_the_same_key_on_without_an_entry(bench):
    first, waiting, index = bench.hold(b"a"), bench.take(b"b"), bench.server.applied_index
    bench.send(Leave(PREFIX, b"another"))
    assert bench.grant(waiting) is None
    bench.send(Leave(PREFIX, b"a"))
    assert (bench.grant(waiting).key, bench.server.applied_index) == (first.key, index)


@pytest.mark.parametrize("end", ["time", "delete"])
def test_rule_2_after_any_other_end_the_next_holder_gets_another_key(bench, end):
    first = bench.hold(b"a")
    bench.run_for(queue.TURN_MS - 1)
    waiting = bench.take(b"b")
    assert bench.grant(waiting) is None
    bench.run_for(1) if end == "time" else bench.write(kv.encode_delete(first.key))
    assert bench.keys() == [bench.grant(waiting).key]
    assert not bench.commit(first)


def test_rule_3_the_leader_deletes_no_key_that_has_changed_meanwhile(bench):
    key = bench.hold(b"a").key
    bench.write(kv.encode_grant(60_000, OTHER_LEASE))
    bench.run_for(queue.TURN_MS - 1)
    bench.request(bench.leader(), kv.encode_set(kv.Set(key, b"a", OTHER_LEASE)))
    bench.now_ms += 1
    bench.settle()
    waiting = bench.take(b"b", wait_ms=100)
    bench.run_for(100)
    assert (bench.grant(waiting).holder, bench.keys()[0]) == (b"a", key)


def test_rule_4_a_new_leader_waits_for_the_commit_of_the_last_holder(bench):
    first = bench.hold(b"a")
    bench.hand_over()
    waiting = bench.take(b"b")
    bench.send(Leave(PREFIX, b"a"))  # it may be the late copy of an earlier holder
    bench.run_for(queues.GRACE_MS - 1)
    assert bench.grant(waiting) is None
    assert bench.commit(first)
    assert bench.grant(waiting).key == first.key


@pytest.mark.parametrize("end", ["transfer", "silence", "death, and a slow election"])
def test_rule_4_the_grace_ends_with_another_key(bench, end):
    first, old = bench.hold(b"a"), bench.server
    if end == "transfer":
        bench.hand_over()
    else:
        bench.cut = {dead := bench.leader()}
        others = [server for server in bench.servers.values() if server is not old]
        for server in others if end != "silence" else ():
            server.on_peer_down(PeerDown(dead, 1), now_ms=bench.now_ms)
        bench.now_ms += 200
        while not any(server.raft.state.leadership for server in others):
            bench.run_for(1)
    waiting = bench.take(b"b")
    grace_ms = queues.SILENT_GRACE_MS if end == "silence" else queues.GRACE_MS
    bench.run_for(bench.server.raft.state.leadership.started_ms + grace_ms - 1 - bench.now_ms)
    assert bench.grant(waiting) is None
    bench.run_for(1)
    assert bench.grant(waiting).key_revision
    assert not bench.commit(first)


def hand_over_slowly(bench, *, election_ms, first_entry_ms):
    new = bench.servers[follower := bench.follower()]
    bench.server.transfer(follower, now_ms=bench.now_ms)
    while new.raft.state.attempt is None:
        bench.step()
    bench.now_ms += election_ms
    while new.raft.state.leadership is None:
        bench.step()
    bench.now_ms += first_entry_ms


def test_rule_4_the_grace_grows_with_the_round_trip(bench):
    first = bench.hold(b"a")
    hand_over_slowly(bench, election_ms=40, first_entry_ms=40)
    waiting = bench.take(b"b")
    bench.run_for(queues.GRACE_MS + 5 * 40)
    assert bench.grant(waiting) is None
    assert bench.commit(first)


def test_rule_4_a_late_first_entry_delays_the_grace_but_does_not_prolong_it(bench):
    bench.commit(bench.hold(b"a"))
    hand_over_slowly(bench, election_ms=0, first_entry_ms=1000)
    waiting = bench.take(b"b")
    bench.run_for(queues.GRACE_MS - 1)
    assert bench.grant(waiting) is None
    bench.run_for(1)
    assert bench.grant(waiting).key_revision


def test_rule_4_without_a_waiter_the_last_holder_keeps_its_time(bench):
    first = bench.hold(b"a")
    bench.hand_over()
    bench.run_for(queue.TURN_MS - 1)
    assert bench.commit(first)


def test_rule_4_a_database_without_a_key_has_no_grace(bench):
    bench.hold(b"a")
    bench.hand_over()
    bench.hold(b"b", prefix=b"sqlite/other/")


def test_rule_5_writers_with_and_without_a_key_come_in_their_order(bench):
    first, before = bench.hold(b"a"), bench.take(b"before")
    bench.put_key(old := PREFIX + b"l/old")
    bench.run_for(1)
    after = bench.take(b"after")
    bench.commit(first)
    assert bench.keys() == [first.key, old]
    bench.commit(bench.grant(before))
    assert (bench.keys()[0], bench.grant(after)) == (old, None)
    assert bench.grant(bench.send(Ask(PREFIX))) == turns.Grant(old, b"old", 1)
    bench.write(kv.encode_delete(old))
    assert bench.keys() == [bench.grant(after).key]


def test_rule_5_an_idle_key_gives_way_at_once(bench):
    bench.commit(bench.hold(b"a"))
    bench.put_key(old := PREFIX + b"l/old")
    assert bench.keys() == [old]


@pytest.mark.parametrize("end", ["commit", "leave"])
def test_rule_6_a_late_copy_gets_no_turn(bench, end):
    first = bench.hold(b"a")
    assert bench.hold(b"a") == first  # it has missed its answer
    bench.commit(first) if end == "commit" else bench.send(Leave(PREFIX, b"a"))
    assert bench.grant(bench.take(b"a")).needs_key
    bench.hold(b"b")


def test_rule_6_a_waiter_that_has_left_gets_no_turn(bench):
    first, copies = bench.hold(b"a"), [bench.take(b"b"), bench.take(b"b")]
    bench.send(Leave(PREFIX, b"b"))
    bench.commit(first)
    assert [bench.grant(sent).key_revision for sent in copies] == [0, 0]
    bench.hold(b"c")


def test_an_idle_database_leaves_nothing_behind(bench):
    bench.commit(bench.hold(b"a"))
    bench.run_for(queue.IDLE_MS)
    assert (bench.keys(), bench.server.routing.turns.by_prefix) == ([], {})
    bench.run_for(queues.LEASE_MS)
    assert bench.server.replica.machine.lease(LEADERS_LEASE) is None


@pytest.mark.slow
def test_the_key_of_a_busy_database_outlasts_its_lease_and_ended_ids_are_bounded(monkeypatch):
    monkeypatch.setattr(queues, "ENDED_IDS", 4)
    bench, keys = Bench(1), set()
    for number in range(3 * queues.LEASE_MS // 4000):
        keys.add((grant := bench.hold(b"%d" % number)).key)
        bench.run_for(4000)
        assert bench.commit(grant)
    assert (len(keys), len(bench.server.routing.turns._ended) <= 8) == (1, True)


def test_a_commit_makes_the_leader_look_at_its_own_queue_alone(bench, monkeypatch):
    grants = [bench.hold(b"%d" % n, prefix=b"sqlite/%d/" % n) for n in range(20)]
    served, seen = bench.server.routing.turns, []
    look_at = served._look_at
    monkeypatch.setattr(served, "_look_at", lambda q, ms: (seen.append(q.prefix), look_at(q, ms)))
    bench.commit(grants[7])
    assert seen == [b"sqlite/7/"]


def test_below_its_level_the_leader_puts_no_key():
    bench = Bench(level=WITH_TURNS - 1)
    assert (bench.grant(bench.take(b"a")).needs_key, bench.keys()) == (True, [])


def test_a_store_without_room_for_the_key_sends_the_writer_to_find_that_out(bench):
    bench.write(kv.encode_grant(queues.LEASE_MS, LEADERS_LEASE))  # this one has no reserve
    bench.write(kv.encode_put(b"filler", bytes(5000)))
    bench.server.lessor.bounds = bench.server.lessor.bounds._replace(max_bytes=4096)
    bench.settle()
    assert bench.grant(bench.take(b"a")).needs_key


def test_a_client_cannot_give_the_leaders_lease_a_shorter_life(bench):
    bench.write(kv.encode_grant(1000, LEADERS_LEASE))
    grant = bench.hold(b"a")
    bench.run_for(2500)
    assert bench.commit(grant)


@pytest.mark.parametrize("right", [under(PREFIX, Mode.READ), under(PREFIX + b"l/")])
def test_a_user_needs_both_rights_on_the_whole_database(bench, right):
    bench.change_users(*tenant("app", right))
    assert (bench.grant(bench.take(b"a", flags=USER)).needs_key, bench.keys()) == (True, [])


def test_rule_7_a_waiter_that_has_lost_its_rights_gets_neither_the_turn_nor_blocks(bench):
    bench.change_users(*tenant("app", under(PREFIX)))
    first = bench.hold(b"a", flags=USER)
    revoked, behind = bench.take(b"b", flags=USER), bench.take(b"c")
    bench.change_users(m.DeleteRole("app"))
    bench.commit(first, kv.Put(PREFIX + b"b/0", b"secret"))
    assert bench.grant(revoked) == turns.Grant(needs_key=True)
    assert bench.grant(behind).key_revision


def test_a_cluster_without_the_store_goes_on():
    bench = Bench(machine=Echo)
    assert bench.grant(bench.take(b"a")).needs_key


def test_a_malformed_request_is_refused(bench):
    how = {"consistency": Consistency.LINEARIZABLE, "flags": Flag.TURN}
    sent = bench.request(bench.leader(), kv.encode_get(b"k"), **how)
    bench.settle()
    assert bench.only_answer(sent).code == Code.INVALID
    assert bench.grant(bench.take(b"a", prefix=b"no folder")).needs_key


def test_a_node_that_stops_answers_its_waiters():
    bench = Bench(1)
    bench.hold(b"a")
    waiting, server = bench.take(b"b"), bench.server
    server.prepare_stop()
    server.finish_stop(now_ms=bench.now_ms)
    assert (bench.only_answer(waiting).code, server.routing.waiting) == (Code.NOT_LEADER, 0)
