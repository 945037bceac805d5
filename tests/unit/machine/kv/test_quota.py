"""A store at its quota: the history yields, and whatever makes room is accepted."""

from contextlib import suppress
from itertools import count

import pytest

from tests.support.kv_store import Store
from zraft.machine.base import CommandError
from zraft.machine.kv.commands import (
    Delete,
    DeleteRange,
    Put,
    Set,
    Txn,
    Watch,
    encode_bounds,
    encode_cas,
    encode_compact,
    encode_get,
    encode_grant,
    encode_incr,
    encode_put,
    encode_renew,
    encode_revoke,
    encode_set,
    encode_txn,
    encode_watch,
)
from zraft.machine.kv.history import Bounds
from zraft.machine.kv.keyspace import KEY_BYTES
from zraft.machine.kv.quota import MAX_RESERVED_LEASES
from zraft.machine.kv.results import (
    decode_changes_result,
    decode_get_result,
    decode_lease_result,
    decode_renew_result,
)
from zraft.machine.levels import WITH_HISTORY, WITH_KEY_TTL

MAX_BYTES = 1 << 20
DAY_MS = 86_400_000
DELETE_ALL = Txn([], [DeleteRange(b"", b"")])


def small_store(level=WITH_KEY_TTL, **bounds):
    store = Store(level)
    store.apply(encode_bounds(Bounds(max_bytes=MAX_BYTES, **bounds)))
    return store


def fill(store, command):
    """Apply `command(0)`, `command(1)` and so on until the store is full; return how many fit."""
    for number in count():
        assert number < 10_000, "it never got full"
        try:
            store.apply(command(number))
        except CommandError as error:
            if "the store is full" not in str(error):
                raise
            return number
    raise AssertionError


def job(number):
    return encode_put(b"job/%d" % number, bytes(50_000))


@pytest.fixture
def full():
    store = small_store()
    store.put(b"count", b"9")
    store.apply(encode_set(Set(b"alive", b"1", ttl_ms=DAY_MS)))
    fill(store, job)
    return store


@pytest.mark.slow
@pytest.mark.parametrize("value_bytes", [10, 20_000, 600_000])
@pytest.mark.parametrize("ttl_ms", [0, DAY_MS])
def test_one_key_never_fills_the_store(value_bytes, ttl_ms):
    """Although the history alone may take 64 times the quota."""
    store = small_store()
    for _ in range(3 * MAX_BYTES // (value_bytes + 400)):
        store.apply(encode_set(Set(b"status", bytes(value_bytes), ttl_ms=ttl_ms)))
        assert store.kv.size_bytes < MAX_BYTES + value_bytes + 1000
    assert store.kv.size_bytes - store.kv.reclaimable_bytes < value_bytes + 1000


def test_only_the_oldest_history_yields():
    store = small_store()
    revisions = [store.put(b"k", b"%010000d" % number) for number in range(500)]
    item = decode_get_result(store.query(encode_get(b"k", revisions[420]))).item
    assert item.value.lstrip(b"0") == b"420"
    with pytest.raises(CommandError, match="compacted"):
        store.query(encode_get(b"k", revisions[390]))


@pytest.mark.parametrize(("key_bytes", "value_bytes"), [(8, 0), (8, 900_000), (8192, 0)])
def test_an_emptied_store_takes_as_much_again_without_a_compaction(key_bytes, value_bytes):
    def put(number):
        return encode_put(b"%0*d" % (key_bytes, number), bytes(value_bytes))

    store = small_store()
    fitted = fill(store, put)
    assert fitted * (key_bytes + value_bytes + 450) >= MAX_BYTES, "the history took no room"
    while store.txn(DELETE_ALL).more:
        pass
    assert fill(store, put) == fitted


def test_a_store_that_is_full_of_leases_says_so_and_is_emptied_by_revoking():
    store = small_store()
    fill(store, lambda number: encode_grant(DAY_MS, number + 1))
    with pytest.raises(CommandError, match="keys take 0 and leases 1048800 of 1048576 bytes"):
        store.put(b"k", b"")
    store.apply(encode_revoke(1))
    store.put(b"k", b"")


ADDING = {
    "a new key": encode_put(b"new", b""),
    "a longer value": encode_put(b"count", b"10"),
    "a new counter": encode_incr(b"new", 1),
    "a cas": encode_cas(b"new", None, b""),
    "a lease": encode_grant(1000),
    "a first ttl": encode_set(Set(b"count", b"9", ttl_ms=1000)),
    "a nested put": encode_txn(Txn([], [Txn([], [Put(b"new", b"")])])),
    "more than is deleted": encode_txn(Txn([], [Delete(b"count")] * 9 + [Put(b"new", bytes(99))])),
}
NOT_ADDING = {
    "a value of the same length": encode_put(b"count", b"8"),
    "an increment": encode_incr(b"count", 1),
    "a cas that fails": encode_cas(b"count", None, bytes(99)),
    "a new ttl": encode_set(Set(b"alive", b"2", ttl_ms=1000)),
    "a value that is kept": encode_txn(Txn([], [Set(b"job/0", None)])),
    "less than is deleted": encode_txn(Txn([], [Put(b"done", bytes(999)), Delete(b"job/0")])),
}


@pytest.mark.parametrize("name", ADDING)
def test_a_full_store_refuses_what_adds_to_it(full, name):
    before = full.kv.digest()
    with pytest.raises(CommandError, match="the store is full"):
        full.apply(ADDING[name])
    assert full.kv.digest() == before


@pytest.mark.parametrize("name", NOT_ADDING)
def test_a_full_store_takes_what_adds_nothing(full, name):
    """Again and again, and its history stays small."""
    for _ in range(300):
        full.apply(NOT_ADDING[name])
    assert full.kv.size_bytes < 1.15 * MAX_BYTES


def test_a_watch_continues_in_a_full_store(full):
    after = full.kv.revision
    for _ in range(1000):
        revision = full.incr(b"count").revision
        if revision - after == 10:
            changes = decode_changes_result(full.query(encode_watch(Watch(b"count", None, after))))
            assert len(changes.events) == 10
            after = changes.through
    assert after == full.kv.revision


def test_a_reserved_lease_claims_a_job_however_full_the_store_is(full):
    """Here an operator has lowered the quota far below what the store holds."""
    full.apply(encode_bounds(Bounds(max_bytes=MAX_BYTES // 10)))
    lease = decode_lease_result(full.apply(encode_grant(1000, reserve=True))).lease
    full.txn(Txn([], [Set(b"claim/0", b"worker", lease), Set(b"job/0", None)]))
    with pytest.raises(CommandError, match="the store is full"):
        full.txn(Txn([], [Set(b"claim/1", b"worker", lease), Put(b"new", b"")]))
    assert full.txn(Txn([], [Delete(b"job/0"), Delete(b"claim/0")])).responses == [1, 1]


@pytest.mark.parametrize("excess_bytes", [0, 1, 500_000])
def test_the_write_that_reaches_the_quota_is_the_last(excess_bytes):
    store = small_store()
    store.put(b"a", bytes(MAX_BYTES - 2 * (1 + KEY_BYTES)))
    store.put(b"b", bytes(excess_bytes))
    with pytest.raises(CommandError, match=f"keys take {MAX_BYTES + excess_bytes} and"):
        store.put(b"c", b"")


def test_a_reserved_lease_takes_16_kib_of_keys(full):
    lease = decode_lease_result(full.apply(encode_grant(1000, reserve=True))).lease
    most_bytes = (16 << 10) - 1 - KEY_BYTES
    for size_bytes in (most_bytes + 1, MAX_BYTES):
        with pytest.raises(CommandError, match="the store is full"):
            full.apply(encode_set(Set(b"k", bytes(size_bytes), lease)))
    full.apply(encode_set(Set(b"k", bytes(most_bytes), lease)))


def test_the_reserve_is_bounded(full):
    lease = decode_lease_result(full.apply(encode_grant(1000, reserve=True))).lease
    with pytest.raises(CommandError, match="the store is full"):
        full.txn(Txn([], [Set(b"%d" % number, bytes(9000), lease) for number in range(2)]))
    assert fill(full, lambda number: encode_set(Set(b"%d" % number, bytes(4000), lease))) == 3
    assert fill(full, lambda _: encode_grant(1000, reserve=True)) == MAX_RESERVED_LEASES - 1


def upgraded(old):
    """Return the store of a node that got a snapshot of level 4, and then the next level."""
    store = Store(WITH_HISTORY)
    store.kv.restore([*old.kv.snapshot()])
    store.kv.level, store.index = WITH_KEY_TTL, old.index
    return store


@pytest.mark.slow
def test_a_store_that_level_4_filled_with_leases_recovers():
    """No lease ends early for that: a client may still need one that has no key."""
    old = small_store(WITH_HISTORY)
    granted = decode_lease_result(old.apply(encode_grant(DAY_MS))).lease
    with suppress(CommandError):
        while True:
            old.apply(encode_set(Set(b"session", b"", ttl_ms=DAY_MS)))
            old.apply(encode_compact(old.kv.revision))
    old.apply(encode_compact(old.delete(b"session").revision))
    assert old.kv.size_bytes > 0.99 * MAX_BYTES
    store = upgraded(old)
    assert store.kv.size_bytes < 1000
    assert fill(store, job) == fill(small_store(), job)
    assert decode_renew_result(store.apply(encode_renew([granted]))).over == []


def stuck_at_level_4():
    """Return a store without keys that is full of values which count as compacted."""
    store = small_store(WITH_HISTORY, age_ms=1600)
    fill(store, lambda number: encode_put(b"%d" % number, bytes(900_000)))
    store.index += 200
    revision = store.txn(DELETE_ALL).revision
    store.index += 200
    with pytest.raises(CommandError, match="compacted already"):
        store.apply(encode_compact(revision))
    with pytest.raises(CommandError, match="the store is full"):
        store.put(b"k", b"")
    return store


def test_a_store_that_level_4_left_full_takes_writes():
    upgraded(stuck_at_level_4()).put(b"k", b"")


def test_a_compaction_frees_what_the_automatic_one_left():
    store = upgraded(stuck_at_level_4())
    store.apply(encode_compact(store.kv.revision))
    assert store.kv.size_bytes < 1000
    with pytest.raises(CommandError, match="compacted already"):
        store.apply(encode_compact(store.kv.revision))
