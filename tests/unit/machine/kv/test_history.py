"""How much past the store keeps, and who decides that."""

import pytest

from tests.support.kv_store import Store
from tests.support.server_bench import ServerBench
from zraft import clock
from zraft.client.engine.outcomes import RequestContext, refused
from zraft.core.model import Command, EntryType, Settings
from zraft.errors import Compacted
from zraft.machine.base import CommandError, Ctx
from zraft.machine.kv.commands import (
    MAX_DELETED_KEYS,
    Delete,
    DeleteRange,
    Get,
    Put,
    Range,
    RangeFlag,
    Set,
    Txn,
    Watch,
    encode_advance,
    encode_bounds,
    encode_cas,
    encode_compact,
    encode_get,
    encode_grant,
    encode_incr,
    encode_put,
    encode_range,
    encode_set,
    encode_txn,
    encode_watch,
)
from zraft.machine.kv.history import CHANGE_BYTES, Bounds
from zraft.machine.kv.refusals import COMPACTED
from zraft.machine.kv.results import (
    RangeResult,
    decode_changes_result,
    decode_get_result,
    decode_put_result,
    decode_range_result,
    decode_txn_result,
)
from zraft.machine.kv.store import KV
from zraft.machine.levels import LEAP, NEWEST, WITH_HISTORY, encode_level
from zraft.machine.replica import Replica
from zraft.machine.sections import MARK
from zraft.node.server.ports import Limits
from zraft.node.server.writes.lessor import Lessor
from zraft.protocol.client import Code, Consistency, Reply
from zraft.protocol.entries import EntryCodec


@pytest.fixture
def store() -> Store:
    return Store()


def oldest(store: Store) -> int:
    """Return the oldest revision that can be read."""
    history = store.kv._keys.history
    assert history is not None
    with pytest.raises(CommandError, match=f"the oldest is {history.compacted}$"):
        store.query(encode_get(b"k", history.compacted - 1))
    store.query(encode_get(b"k", history.compacted))
    return history.compacted


def test_the_store_keeps_so_many_revisions(store: Store) -> None:
    """At least as many as the bound says, and not many more."""
    store.apply(encode_bounds(Bounds(revisions=160)))
    for number in range(1000):
        store.put(b"k", b"%d" % number)
    assert 160 <= store.kv.revision - oldest(store) <= 190


def test_the_store_keeps_so_many_bytes(store: Store) -> None:
    """What a value replaced counts, and a fixed cost for each change."""
    store.apply(encode_bounds(Bounds(history_bytes=16_000)))
    for _ in range(1000):
        store.put(b"k", bytes(749))
    kept = (store.kv.revision - oldest(store)) * (1 + 749 + CHANGE_BYTES)
    assert 12_000 <= kept <= 17_000


def test_the_store_keeps_its_past_for_so_long(store: Store) -> None:
    """Log time decides, which only writes move on."""
    store.apply(encode_bounds(Bounds(age_ms=1600)))
    for _ in range(1000):
        store.put(b"k", b"")  # 10 ms later than the one before
    assert 160 <= store.kv.revision - oldest(store) <= 190


def test_a_deleted_key_is_remembered_only_as_long_as_it_can_be_seen(store: Store) -> None:
    """After a compaction, the next commands clean up."""
    for number in range(MAX_DELETED_KEYS):
        store.put(b"k%04d" % number, b"")
    store.txn(Txn([], [DeleteRange(b"k", b"l")]))
    assert len(store.kv._keys._gone_order) == MAX_DELETED_KEYS
    store.apply(encode_compact(store.kv.revision))
    for _ in range(20):
        store.put(b"x", b"")
    assert len(store.kv._keys._gone_order) == len(store.kv._keys._gone) == 0


def test_a_range_delete_at_level_4_ends_after_so_many_keys() -> None:
    """It says that there is more; the next one goes on."""
    store = Store(WITH_HISTORY)
    for number in range(MAX_DELETED_KEYS + 5):
        store.put(b"k%05d" % number, b"")
    delete = encode_txn(Txn([], [DeleteRange(b"k", b"l")]))
    assert decode_txn_result(store.apply(delete)).responses == [MAX_DELETED_KEYS]
    assert store.range(Range(b"", b"", 0, RangeFlag.COUNT_ONLY)).total == 5
    assert decode_txn_result(store.apply(delete)).responses == [5]
    past = encode_range(Range(b"", b"", 0, RangeFlag.COUNT_ONLY), store.kv.revision - 2)
    page = decode_range_result(store.query(past))
    assert page.more
    assert page.rest == b"k%05d" % page.total, "it ends early, and says where"


def test_the_ranges_of_a_transaction_share_a_limit(store: Store) -> None:
    for number in range(900):
        store.put(b"k%03d" % number, b"")
    pages = store.txn(Txn([], [Range(b"k", b"l")] * 4)).responses
    told = [(len(page.items), page.more) for page in pages if isinstance(page, RangeResult)]
    assert told == [(900, False), (900, False), (200, True), (0, True)]


def test_a_full_store_at_level_4_takes_only_what_makes_room(store: Store) -> None:
    """Whatever adds is refused; deletes, reads and compactions work, and then there is room."""
    store.kv.level = WITH_HISTORY
    for number in range(100):
        store.put(b"k%d" % number, bytes(1000))
    store.apply(encode_bounds(Bounds(max_bytes=store.kv.size_bytes)))
    lease = encode_grant(1000)
    adding = [encode_put(b"k1", b""), encode_incr(b"n", 1), encode_cas(b"c", None, b""), lease]
    adding += [encode_txn(Txn([], [Txn([], [Put(b"k", b"")])])), encode_set(Set(b"k", b""))]
    for command in adding:
        with pytest.raises(CommandError, match="the store is full"):
            store.apply(command)
    assert store.txn(Txn([], [Get(b"k2"), Delete(b"k1")])).succeeded
    revision = store.txn(Txn([], [DeleteRange(b"k5", b"")])).revision
    store.apply(encode_compact(revision))
    assert store.kv.size_bytes < 0.7 * store.kv.max_bytes
    store.put(b"k1", b"")


def test_a_store_that_reaches_the_level_has_no_earlier_past() -> None:
    """What was before is not known on any node."""
    kv = KV()
    kv.apply(Ctx(1, 1, 0), encode_put(b"k", b"1"))
    kv.apply(Ctx(2, 1, 0), encode_put(b"k", b"2"))
    kv.level = NEWEST.number
    kv.apply(Ctx(3, 1, 0), encode_put(b"k", b"3"))
    item = decode_get_result(kv.query(Ctx(3, 1, 0), encode_get(b"k", 3))).item
    assert item is not None
    assert item.value == b"2"
    with pytest.raises(CommandError, match="the oldest is 3"):
        kv.query(Ctx(3, 1, 0), encode_get(b"k", 2))


def test_a_restored_cluster_never_repeats_a_revision() -> None:
    """It goes on far above, from its first entry on; what was before counts as compacted."""
    lost, codec = Replica(KV()), EntryCodec()

    def apply(replica: Replica, command: Command) -> bytes:
        payload = codec.encode(command, term=1, log_time_ms=0)
        return replica.apply(replica.applied.index + 1, payload).result

    apply(lost, Command(encode_level(NEWEST.number), EntryType.LEVEL))
    apply(lost, Command(encode_put(b"k", b"old")))
    apply(lost, Command(encode_put(b"k", b"new")))
    new, other = Replica(KV()), Replica(KV())
    new.restore(lost.applied, [*lost.snapshot(), MARK])
    assert new.digest() == lost.digest(), "that of the backup, which is checked"
    other.restore(new.applied, [*new.snapshot()])
    for replica in (new, other):
        apply(replica, Command(b"", EntryType.NOOP))
        put = decode_put_result(apply(replica, Command(encode_put(b"x", b""))))
        assert put.revision == LEAP + 1
        code, text = replica.query(encode_get(b"k", 3))
        assert (code, text.decode()) == (Code.INVALID, f"{COMPACTED} {LEAP}")
        item = decode_get_result(replica.query(encode_get(b"k", LEAP))[1]).item
        assert item is not None
        assert (item.value, item.mod_revision) == (b"new", 3)
    assert new.digest() == other.digest()
    third = Replica(KV())
    third.restore(new.applied, new.snapshot())
    apply(third, Command(b"", EntryType.NOOP))
    assert third.machine.digest() == new.machine.digest(), "it leaps once"


def restored_store():
    """Return a store as it is before the first entry of a cluster that began with a backup."""
    store = Store()
    store.put(b"k", b"old")
    store.kv.on_new_cluster(0)
    return store


def test_a_later_restore_of_one_backup_begins_above_the_earlier_one(monkeypatch):
    """Even if that one wrote 50,000 times a second in between."""
    firsts = []
    for wall_s in (1_800_000_000, 1_800_000_060):
        monkeypatch.setattr(clock, "wall_time_ns", lambda wall_s=wall_s: wall_s * 10**9)
        settings = Settings(level=NEWEST.number)
        bench = ServerBench(3, settings=settings, machine=lambda: restored_store().kv)
        bench.run_for(2000)
        put = bench.request(bench.leader(), encode_put(b"k", b"new"))
        bench.run_for(100)
        firsts.append(decode_put_result(bench.only_answer(put).body).revision)
        assert len({server.replica.digest() for server in bench.servers.values()}) == 1
    assert LEAP < firsts[0] < firsts[1] - 60 * 50_000
    assert firsts[1] < 2**53, "exact in JSON"


def test_a_store_whose_own_writes_reach_a_leap_is_not_advanced():
    replica = Replica(restored_store().kv)
    lessor = Lessor(None, replica, Bounds(), lambda: 10**18)
    for entries, commands in (5, 1), (100_000, 0):
        replica.applied = replica.applied._replace(index=LEAP + entries)
        assert len(lessor._due_commands(replica.machine, 0)) == commands


def test_revisions_are_skipped_once_and_watchers_miss_nothing():
    """Clients may write before the leader's entry, and two leaders may propose it."""
    store = restored_store()
    store.put(b"k", b"early")
    for _ in range(2):
        store.apply(encode_advance(10**14 + 10**6))
    late = [store.put(b"k", b"late") for _ in range(2)]
    assert late == [LEAP + 10**14 + 10**6 + more for more in (2, 3)]
    heard, after = [], LEAP
    while after < store.kv.revision:
        changes = decode_changes_result(store.query(encode_watch(Watch(b"k", None, after))))
        heard, after = heard + [event.revision for event in changes.events], changes.through
    assert heard == [LEAP + 1, *late]


def test_a_store_that_was_not_restored_skips_nothing(store):
    store.apply(encode_advance(1000))
    assert store.kv.revision == 1


def test_the_leader_writes_its_bounds_into_the_log() -> None:
    """Once, and every node has them."""
    bounds = Bounds(77, 88_000, 99_000)
    settings = Settings(level=NEWEST.number)
    bench = ServerBench(3, Limits(store_bounds=bounds), settings=settings)
    bench.run_for(1000)
    last = bench.servers[1].raft.last_id
    for server in bench.servers.values():
        machine = server.replica.machine
        assert isinstance(machine, KV)
        assert machine._keys.history is not None
        assert machine._keys.history.bounds == bounds
    bench.run_for(1000)
    assert bench.servers[1].raft.last_id == last
    read = bench.request(1, encode_get(b"k", 1), consistency=Consistency.LINEARIZABLE)
    bench.settle()
    assert decode_get_result(bench.only_answer(read).body).item is None


def test_the_error_names_the_oldest_revision() -> None:
    """So that a program can go on from there."""
    text = f"{COMPACTED} 17".encode()
    reply = Reply(1, Code.INVALID, member_id=1, term=1, index=0, leader=1, body=text)
    error = refused(RequestContext(is_write=False, request_id="1", leader_hint=None), "n1", reply)
    assert isinstance(error, Compacted)
    assert error.oldest == 17


@pytest.mark.parametrize(
    "bounds",
    [Bounds(revisions=160), Bounds(age_ms=1600), Bounds(history_bytes=160_000)],
    ids=["revisions", "age", "bytes"],
)
def test_compaction_begins_soon_after_a_bound(store, bounds):
    """Each put takes 10 ms and 1,000 bytes of history. Whole blocks of it are dropped."""
    store.apply(encode_bounds(bounds))
    first = store.put(b"k", bytes(749))
    for count in range(2, 186):
        store.put(b"k", bytes(749))
        assert count > 160 or store.kv._keys.history.compacted <= first
    assert oldest(store) > first


@pytest.mark.parametrize("count", [2000, 2001, 6000])
@pytest.mark.parametrize("level", [4, 5])
def test_a_range_delete_says_whether_it_left_keys(level, count):
    store = Store(level)
    for number in range(count):
        store.put(b"k%05d" % number, b"")
    result = store.txn(Txn([], [DeleteRange(b"k", b"l")]))
    deleted = 2000 if level == 4 else count
    assert (result.responses, result.more) == ([deleted], deleted < count)
