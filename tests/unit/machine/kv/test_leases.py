"""Leases: keys end together, never early, and hardly late, whoever leads."""

import pytest

from tests.support.kv_store import Store
from tests.support.server_bench import ServerBench
from zraft.cluster.doctor.entries import describe_command
from zraft.core.model import EntryType, Settings
from zraft.machine.base import CommandError, Ctx
from zraft.machine.kv.commands import (
    Delete,
    DeleteRange,
    Put,
    Set,
    Take,
    Txn,
    encode_cas,
    encode_delete,
    encode_expire,
    encode_get,
    encode_grant,
    encode_lease_query,
    encode_put,
    encode_renew,
    encode_revoke,
    encode_set,
    encode_txn,
)
from zraft.machine.kv.history import Bounds
from zraft.machine.kv.results import (
    LeaseFacts,
    decode_get_result,
    decode_lease_facts,
    decode_lease_result,
    decode_renew_result,
    decode_revoke_result,
)
from zraft.machine.kv.store import MAX_EXPIRED_KEYS
from zraft.machine.levels import NEWEST, WITH_HISTORY, WITH_KEY_TTL
from zraft.protocol.client import Code, Consistency
from zraft.protocol.entries import decode_entry, pack
from zraft.testing.sim.checks.store import count_values


class Timed(Store):
    """A store whose log time a test sets."""

    now_ms = 0

    def apply(self, command: bytes) -> bytes:
        self.index += 1
        return self.kv.apply(Ctx(self.index, 1, self.now_ms), command)

    def facts(self, lease: int) -> LeaseFacts | None:
        query = encode_lease_query(lease)
        return decode_lease_facts(self.kv.query(Ctx(self.index, 1, self.now_ms), query)).facts


@pytest.fixture
def store() -> Timed:
    return Timed()


def test_the_keys_of_a_lease_end_in_one_revision(store: Timed) -> None:
    """In no entry before its time, whatever the leader thinks."""
    lease = decode_lease_result(store.apply(encode_grant(1000))).lease
    for key in (b"b", b"a"):
        store.apply(encode_set(Set(key, b"", lease)))
    store.put(b"c", b"")
    store.now_ms = 999
    assert decode_revoke_result(store.apply(encode_expire([lease, 99]))).deleted == 0
    assert store.facts(lease) == LeaseFacts(1000, 1, 2, [b"a", b"b"])
    store.now_ms = 1000
    ended = decode_revoke_result(store.apply(encode_expire([lease])))
    assert (ended.revision, ended.deleted, ended.more) == (5, 2, False)
    assert store.get(b"a") is None
    assert store.get(b"c") is not None
    assert store.facts(lease) is None


def test_a_lease_that_is_over_cannot_be_renewed(store: Timed) -> None:
    """Others can, and then last for their whole time again."""
    store.apply(encode_grant(1000, 7))
    store.apply(encode_grant(2000, 8))
    store.now_ms = 1500
    assert decode_renew_result(store.apply(encode_renew([7, 8, 9]))).over == [7, 9]
    facts = store.facts(8)
    assert facts is not None
    assert facts.left_ms == 2000


def test_a_key_leaves_its_lease_when_it_is_put_without_one(store: Timed) -> None:
    """As in etcd. A key belongs to one lease at most."""
    store.apply(encode_grant(1000, 7))
    store.apply(encode_grant(1000, 8))
    store.apply(encode_set(Set(b"a", b"", 7)))
    store.apply(encode_set(Set(b"b", b"", 7)))
    store.put(b"a", b"")
    store.apply(encode_set(Set(b"b", b"", 8)))
    assert decode_revoke_result(store.apply(encode_revoke(7))).deleted == 0
    assert decode_revoke_result(store.apply(encode_revoke(8))).deleted == 1
    with pytest.raises(CommandError, match="the lease does not exist"):
        store.apply(encode_revoke(8))
    with pytest.raises(CommandError, match="the lease does not exist"):
        store.apply(encode_set(Set(b"a", b"", 8)))


def test_a_large_lease_at_level_4_takes_several_entries(store: Timed) -> None:
    store.kv.level = 4
    store.apply(encode_grant(1000, 7))
    for number in range(MAX_EXPIRED_KEYS + 1):
        store.apply(encode_set(Set(b"%d" % number, b"", 7)))
    first = decode_revoke_result(store.apply(encode_revoke(7)))
    assert (first.deleted, first.more) == (MAX_EXPIRED_KEYS, True)
    second = decode_revoke_result(store.apply(encode_revoke(7)))
    assert (second.deleted, second.more) == (1, False)


def test_leases_are_in_snapshots(store: Timed) -> None:
    """With their ends, and with their keys."""
    store.apply(encode_grant(1000, 7))
    store.apply(encode_set(Set(b"a", b"", 7)))
    copy = Timed()
    copy.kv.restore([*store.kv.snapshot()])
    assert copy.kv.digest() == store.kv.digest()
    assert copy.facts(7) == store.facts(7) == LeaseFacts(1000, 1000, 1, [b"a"])


def test_a_snapshot_has_the_leases_of_its_moment(store: Timed) -> None:
    """Although it reads them only after they were renewed, ended and granted anew."""
    for lease in (7, 8, 9):
        store.apply(encode_grant(1000, lease))
    expected, frozen = b"".join(store.kv.snapshot()), store.kv.snapshot()
    later = [encode_renew([7]), encode_revoke(8), encode_revoke(9), encode_grant(5, 9)]
    for command in (*later, encode_grant(5, 10)):
        store.kv.apply(Ctx(99, 1, 500), command)
    assert b"".join(frozen) == expected != b"".join(store.kv.snapshot())


def put_with_ttl(store, key, value=b"1"):
    store.apply(encode_set(Set(key, value, ttl_ms=1000)))
    return store.get(key).lease


@pytest.mark.parametrize(("level", "keeps"), [(WITH_HISTORY, False), (WITH_KEY_TTL, True)])
def test_incr_keeps_the_ttl_from_level_5_on(level, keeps):
    store = Timed(level)
    lease = put_with_ttl(store, b"rate")
    store.now_ms = 600
    assert store.incr(b"rate").value == 2
    assert store.get(b"rate").lease == (lease if keeps else 0)
    store.now_ms = 1000
    store.apply(encode_expire([lease]))
    assert (store.get(b"rate") is None) == keeps


LEAVING = {
    "put": encode_put(b"k", b""),
    "ttl": encode_set(Set(b"k", b"", ttl_ms=5)),
    "cas": encode_cas(b"k", b"1", b""),
    "delete": encode_delete(b"k"),
    "txn": encode_txn(Txn([], [Txn([], [Put(b"k", b"")])])),
    "range": encode_txn(Txn([], [DeleteRange(b"", b"")])),
    "take": encode_txn(Txn([], [Take(b"", b"")])),
}


@pytest.mark.parametrize("how", LEAVING)
@pytest.mark.parametrize(("level", "ends"), [(WITH_HISTORY, False), (WITH_KEY_TTL, True)])
def test_the_lease_of_a_ttl_ends_when_its_key_leaves_it(how, level, ends):
    """Also on a node that was restored from a snapshot in between."""
    store, copy = Timed(level), Timed(level)
    lease = put_with_ttl(store, b"k")
    copy.kv.restore([*store.kv.snapshot()])
    copy.index = store.index
    for one in (store, copy):
        one.apply(LEAVING[how])
        assert (one.facts(lease) is None) == ends
    assert store.kv.digest() == copy.kv.digest()


def test_the_lease_of_a_ttl_stays_while_any_key_has_it(store):
    """A transaction may delete the key first, and then put another one with its lease."""
    lease = put_with_ttl(store, b"a")
    store.apply(encode_set(Set(b"a", b"2", lease)))
    store.txn(Txn([], [Delete(b"a"), Set(b"b", b"", lease), Set(b"c", b"", lease)]))
    store.delete(b"b")
    assert store.facts(lease).keys == [b"c"]
    store.delete(b"c")
    assert store.facts(lease) is None


def test_a_granted_lease_outlives_its_keys(store):
    store.apply(encode_grant(1000, 7))
    store.apply(encode_set(Set(b"a", b"", 7)))
    store.delete(b"a")
    assert store.facts(7) == LeaseFacts(1000, 1000, 0, [])


def test_a_follower_keeps_nothing_of_ended_leases(store):
    """Only a leader asks which lease is next, so applying entries has to free them."""
    before = count_values(store.kv)
    for lease in range(1, 301):
        store.apply(encode_grant(1000, lease))
    store.now_ms = 500
    store.apply(encode_renew(range(1, 301, 2)))
    for lease in range(1, 101):
        store.apply(encode_revoke(lease))
    store.now_ms = 1500
    store.apply(encode_expire(range(101, 301)))
    assert count_values(store.kv) == before


def test_leases_are_due_in_the_order_of_their_last_renewal(store):
    for lease, ttl_ms in ((1, 1000), (2, 1200), (3, 1300), (4, 9000)):
        store.apply(encode_grant(ttl_ms, lease))
    store.now_ms = 250
    store.apply(encode_renew([1]))
    assert store.kv.maintenance_command(1199, Bounds()) is None
    assert store.kv.maintenance_command(1200, Bounds()) == encode_expire([2])
    assert store.kv.maintenance_command(8999, Bounds()) == encode_expire([2, 1, 3])


def test_node_inspect_spells_out_the_commands() -> None:
    assert describe_command(encode_grant(1000)) == "grant a lease for 1.0s"
    assert describe_command(encode_set(Set(b"a", b"1", 7))) == "put a=1 with lease 7"
    assert describe_command(encode_renew([7, 8])) == "renew 7 8"
    assert describe_command(encode_expire([7])) == "expire 7"
    assert describe_command(encode_revoke(7)) == "revoke lease 7"


# On servers


@pytest.fixture
def bench() -> ServerBench:
    found = ServerBench(3, settings=Settings(level=NEWEST.number))
    found.run_for(1000)
    return found


def has_key(bench: ServerBench, key: bytes) -> bool:
    request = bench.request(bench.leader(), encode_get(key), consistency=Consistency.LINEARIZABLE)
    bench.settle()
    return decode_get_result(bench.only_answer(request).body).item is not None


def put_for(bench: ServerBench, key: bytes, ttl_ms: int) -> None:
    request = bench.request(bench.leader(), encode_set(Set(key, b"", ttl_ms=ttl_ms)))
    bench.settle()
    assert bench.only_answer(request).code == Code.OK


@pytest.mark.slow
def test_a_key_ends_although_nobody_writes(bench: ServerBench) -> None:
    """Not a millisecond early, and right after its time."""
    put_for(bench, b"k", 20_000)
    bench.run_for(19_990)
    assert has_key(bench, b"k")
    bench.run_for(30)
    assert not has_key(bench, b"k")
    assert len({server.replica.digest() for server in bench.servers.values()}) == 1
    last = bench.servers[1].raft.last_id
    bench.run_for(10_000)
    assert bench.servers[1].raft.last_id == last, "nothing waits for log time any more"


@pytest.mark.parametrize("ttl_ms", range(103, 153, 10))
def test_a_leader_wakes_for_an_expiry_between_two_heartbeats(bench, ttl_ms):
    put_for(bench, b"k", ttl_ms)
    store = bench.servers[bench.leader()].replica.machine
    bench.run_for(ttl_ms - 1)
    assert len(store) == 1
    assert bench.servers[bench.leader()].next_deadline_ms() == bench.now_ms + 1


def test_an_expiry_is_proposed_once_however_long_its_commit_takes(bench):
    put_for(bench, b"k", 10)
    leader = bench.servers[bench.leader()]
    bench.cut, before = {bench.leader()}, leader.raft.last_id.index
    bench.run_for(100)
    assert leader.raft.last_id.index == before + 1


@pytest.mark.slow
def test_a_new_leader_counts_on_from_the_last_second(bench: ServerBench) -> None:
    """A lease lasts a second and an election too long, at most, however idle the cluster was."""
    put_for(bench, b"k", 20_000)
    began_ms = bench.now_ms
    bench.run_for(15_500)
    bench.down.add(bench.leader())
    bench.run_for(4_400)
    assert has_key(bench, b"k")
    while has_key(bench, b"k"):
        bench.run_for(50)
    assert 20_000 <= bench.now_ms - began_ms <= 20_000 + 1000 + 2 * 300 + 100


def test_a_leader_that_lost_its_entries_expires_leases_when_it_leads_again(bench):
    """Its last expiry had an index that the log will not reach for a long time."""
    old = bench.leader()
    put_for(bench, b"first", 50)
    bench.cut.add(old)
    for _ in range(100):
        bench.request(old, encode_put(b"lost", b""))
    bench.run_for(1000)
    bench.cut.clear()
    bench.run_for(1000)
    assert bench.servers[bench.leader()].transfer(old, now_ms=bench.now_ms) is None
    bench.run_for(500)
    assert bench.leader() == old
    put_for(bench, b"k", 1000)
    bench.run_for(1010)
    assert not has_key(bench, b"k")


@pytest.mark.parametrize("term_ms", [60, 190, 390, 900])
def test_leases_expire_although_leaders_change_all_the_time(bench, term_ms):
    """On an idle cluster, at least half of each term counts."""
    put_for(bench, b"k", 2000)
    began_ms = bench.now_ms
    while has_key(bench, b"k"):
        assert bench.now_ms - began_ms <= 2 * 2000 + term_ms
        assert bench.servers[bench.leader()].transfer(now_ms=bench.now_ms) is None
        bench.run_for(term_ms)
    assert bench.now_ms - began_ms >= 2000


@pytest.mark.thorough
def test_expiry_keeps_pace_with_clients_that_never_pause():
    """Each round trip of the leader brings many more leases than one entry ends."""
    bench = ServerBench(1, settings=Settings(level=NEWEST.number), thorough=False)
    bench.run_for(1000)
    server = bench.servers[1]
    for batch in range(6):
        for number in range(1000):
            bench.request(1, encode_set(Set(b"%d-%d" % (batch, number), b"", ttl_ms=1)))
        bench.now_ms += 2
        server.flush(now_ms=bench.now_ms)
        assert 0 < len(server.replica.machine) <= 1000


def test_renewals_share_an_entry(bench: ServerBench) -> None:
    """All that ask within 100 ms; each is answered once it is committed."""
    leader = bench.leader()
    grants = [bench.request(leader, encode_grant(5000, lease)) for lease in range(1, 51)]
    bench.settle()
    assert all(bench.only_answer(grant).code == Code.OK for grant in grants)
    first = bench.request(leader, encode_renew([1]))
    bench.settle()
    assert bench.only_answer(first).code == Code.OK, "one alone does not wait"
    last = bench.servers[leader].raft.last_id.index
    nodes = [leader, bench.follower()]
    asked = [bench.request(nodes[lease % 2], encode_renew([lease])) for lease in range(1, 52)]
    write = bench.request(leader, encode_put(b"k", b""))
    bench.settle()
    assert bench.answers[write]
    assert not any(bench.answers[request] for request in asked)
    bench.run_for(110)
    over = [decode_renew_result(bench.only_answer(one).body).over for one in asked]
    assert over == [[]] * 50 + [[51]], "each hears only of its own lease"
    log = bench.servers[leader].raft.state.log
    kinds = [
        decode_entry(payload).type for payload in log.slice(last + 1, last + 9, 9999, 9).payloads
    ]
    assert kinds.count(EntryType.COMMAND) == 2


def test_an_invalid_renewal_fails_alone(bench: ServerBench) -> None:
    """It is refused as an entry of its own, and harms neither the others nor the node."""
    leader = bench.leader()
    wrong = bench.request(leader, pack([15, b"x"]))
    right = bench.request(leader, encode_renew([1]))
    bench.run_for(200)
    assert bench.only_answer(wrong).code == Code.INVALID
    assert bench.only_answer(right).code == Code.OK


def test_renewals_that_wait_go_to_the_next_leader(bench: ServerBench) -> None:
    """They were not proposed yet, so nothing about them is unknown."""
    leader = bench.leader()
    grant = bench.request(leader, encode_grant(5000, 1))
    first = bench.request(leader, encode_renew([1]))
    bench.settle()
    second = bench.request(leader, encode_renew([1]))
    assert bench.servers[leader].step_down(now_ms=bench.now_ms)
    bench.run_for(1000)
    for request in (grant, first, second):
        assert bench.only_answer(request).code == Code.OK
