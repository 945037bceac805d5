"""Level 5: deletes of any size at one revision, larger requests, and automatic lease ids."""

import random

import pytest

from tests.support.kv_store import Store
from zraft.machine.base import CommandError, Ctx
from zraft.machine.kv import history, keyspace, refusals
from zraft.machine.kv import watch as kv_watch
from zraft.machine.kv.commands import (
    DeleteAll,
    DeleteRange,
    Get,
    Put,
    Range,
    Set,
    Txn,
    Watch,
    encode_bounds,
    encode_compact,
    encode_expire,
    encode_get,
    encode_grant,
    encode_put,
    encode_revoke,
    encode_set,
    encode_txn,
    encode_watch,
    in_range,
    level_of,
)
from zraft.machine.kv.history import MAX_CHANGES, Bounds
from zraft.machine.kv.results import (
    decode_changes_result,
    decode_get_result,
    decode_lease_result,
    decode_revoke_result,
    decode_txn_result,
)
from zraft.machine.kv.store import KV
from zraft.protocol.wire import MAX_RESULT_BYTES

MANY = MAX_CHANGES + 904
LARGE = bytes(1536 << 10)


def filled(value=b"v", lease=0):
    store = Store()
    if lease:
        store.apply(encode_grant(1, lease))
    for start in range(0, MANY, 100):
        store.txn(Txn([], [Set(b"k%05d" % n, value, lease) for n in range(start, start + 100)]))
    return store


def changes(store, watch):
    """Return (revision, type, key, replaced value) of all changes, read page by page."""
    found = []
    while watch.after < store.kv.revision:
        answer = store.query(encode_watch(watch._replace(previous=True)))
        page = decode_changes_result(answer)
        pairs = zip(page.events, page.previous, strict=True)
        found += [
            (event.revision, event.type, event.key, old and old.value) for event, old in pairs
        ]
        watch = kv_watch.following(watch, answer)
    return found


@pytest.mark.slow
@pytest.mark.parametrize(
    "command",
    [
        encode_txn(Txn([], [DeleteRange(b"k", b"l")])),
        encode_txn(Txn([], [Txn([], [DeleteAll(b"k", b"l")])])),
        encode_revoke(7),
        encode_expire([7]),
    ],
    ids=["range", "nested", "revoke", "expire"],
)
def test_many_keys_are_deleted_at_one_revision_in_many_steps(command):
    store = filled(lease=7)
    before = store.kv.revision
    assert len([*store.kv.apply_in_steps(Ctx(99, 1, 9000), command)]) >= MANY // 300
    assert (len(store.kv), store.kv.revision) == (0, before + 1)
    expected = [(before + 1, "delete", b"k%05d" % n, b"v") for n in range(MANY)]
    assert changes(store, Watch(b"", b"", before)) == expected


@pytest.mark.slow
def test_a_revocation_leaves_nothing():
    result = decode_revoke_result(filled(lease=7).apply(encode_revoke(7)))
    assert (result.deleted, result.more) == (MANY, False)


@pytest.mark.slow
def test_a_delete_returns_the_first_page_of_its_items():
    store = filled()
    one, rest = store.txn(
        Txn([], [DeleteAll(b"k00000", None, True), DeleteAll(b"", b"", True)])
    ).responses
    assert ([item.key for item in one.items], one.total, one.more) == ([b"k00000"], 1, False)
    assert (rest.items[0].key, len(rest.items)) == (b"k00001", 1000)
    assert (rest.total, rest.more) == (MANY - 1, True)


@pytest.mark.slow
def test_a_delete_beyond_the_retention_is_watched_whole_or_not_at_all():
    store = filled(bytes(1000))
    store.apply(encode_bounds(Bounds(history_bytes=1 << 20)))
    before = store.kv.revision
    with pytest.raises(CommandError, match=refusals.PREVIOUS_TOO_LARGE):
        store.txn(Txn([], [Put(b"a", b""), DeleteAll(b"k", b"l", previous=True)]))
    assert (len(store.kv), store.kv.revision) == (MANY, before)
    assert store.txn(Txn([], [DeleteAll(b"k", b"l")])).responses == [MANY]
    store.put(b"a", b"")
    assert len(changes(store, Watch(b"k", b"l", before))) == MANY
    for _ in range(300):
        store.put(b"a", b"")
    with pytest.raises(CommandError, match=refusals.COMPACTED):
        changes(store, Watch(b"k", b"l", before, extra=1000))
    assert store.kv.size_bytes < 1 << 20


@pytest.mark.slow
@pytest.mark.ci_cases(8)
@pytest.mark.parametrize("seed", range(30))
def test_bulk_blocks_agree_with_a_list_of_all_revisions(seed, monkeypatch):
    """Reads, watches, compactions and snapshots, with blocks and steps of a few changes."""
    monkeypatch.setattr(history, "MAX_CHANGES", 4)
    monkeypatch.setattr(history, "CHANGES_PER_STEP", 3)
    monkeypatch.setattr(keyspace, "DELETED_PER_STEP", 2)
    monkeypatch.setattr(kv_watch, "MAX_PAGE_ITEMS", 3)
    rng, store, twin = random.Random(seed), Store(), Store()
    keys = [bytes([letter]) for letter in b"abcdefghijklmnop"]
    states, events, oldest = {1: {}}, [], 1
    for number in range(60):
        revision = store.kv.revision
        state = dict(states[revision])
        ranges = [sorted(rng.sample(keys, 2)) for _ in range(rng.choice([0, 0, 1, 2]))]
        free = [key for key in keys if not any(in_range(key, *one) for one in ranges)]
        steps = [Put(key, b"%d" % number) for key in free if rng.random() < 0.5]
        steps += [DeleteAll(*one) for one in ranges]
        rng.shuffle(steps)
        for step in steps:
            if isinstance(step, Put):
                events.append((revision + 1, "put", step.key, state.get(step.key)))
                state[step.key] = step.value
            else:
                gone = [key for key in sorted(state) if in_range(key, step.start, step.end)]
                events += [(revision + 1, "delete", key, state.pop(key)) for key in gone]
        frozen, digest = store.kv.snapshot(), store.kv.digest()
        assert store.txn(Txn([], steps)) == twin.txn(Txn([], steps))
        states[store.kv.revision] = state
        restored = KV()
        restored.level = store.kv.level
        restored.restore(frozen)
        assert restored.digest() == digest
        if rng.random() < 0.15 and store.kv.revision > oldest:
            oldest = rng.randint(oldest + 1, store.kv.revision)
            store.apply(encode_compact(oldest))
            twin.apply(encode_compact(oldest))
        if rng.random() < 0.2:
            store.kv.restore(store.kv.snapshot())
        assert store.kv.digest() == twin.kv.digest()
        at = rng.randint(oldest, store.kv.revision)
        items = [decode_get_result(store.query(encode_get(key, at))).item for key in keys]
        assert {item.key: item.value for item in items if item} == states[at]
        start, end = rng.choice([(b"", b""), (rng.choice(keys), None), sorted(rng.sample(keys, 2))])
        expected = [one for one in events if one[0] > at and in_range(one[2], start, end)]
        assert changes(store, Watch(start, end, at)) == expected


def test_new_commands_and_sizes_need_level_5():
    assert level_of(encode_txn(Txn([], [DeleteAll(b"", b"")]))) == 5
    assert level_of(encode_put(b"k", LARGE)) == 5
    assert level_of(encode_txn(Txn([], [DeleteRange(b"", b"")]))) == 1


def test_ranges_are_cut_short_so_that_a_result_fits():
    store = Store()
    for key, value in {b"a": bytes(1 << 20), b"b": bytes(500 << 10), b"c": LARGE}.items():
        store.put(key, value)
    result = store.apply(encode_txn(Txn([], [Get(b"a"), Range(b"b", b""), Get(b"a")])))
    assert len(result) <= MAX_RESULT_BYTES
    page = decode_txn_result(result).responses[1]
    assert ([item.key for item in page.items], page.more) == ([b"b"], True)
    assert store.txn(Txn([], [Range(b"c", b"")])).responses[0].items[0].value == LARGE


def test_automatic_lease_ids_skip_chosen_ones_and_are_not_used_again():
    store = Store()
    store.apply(encode_grant(9000, 3))
    store.apply(encode_grant(9000, 4))
    granted = decode_lease_result(store.apply(encode_grant(9000))).lease
    store.apply(encode_set(Set(b"k", b"", ttl_ms=9000)))
    assert len({3, 4, granted, store.get(b"k").lease}) == 4
    assert granted > 1 << 50
