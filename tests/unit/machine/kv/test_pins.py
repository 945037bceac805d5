"""A range that is read in pages: its cost at earlier revisions, and automatic compaction."""

from random import Random
from types import SimpleNamespace

import pytest

from tests.support.kv_store import Store
from tests.support.traced_memory import traced_memory
from zraft.machine.base import CommandError
from zraft.machine.kv import difference, past, pins
from zraft.machine.kv.commands import (
    DeleteAll,
    Put,
    Range,
    RangeFlag,
    Txn,
    encode_bounds,
    encode_compact,
    encode_put,
    encode_range,
    encode_txn,
    key_after,
)
from zraft.machine.kv.history import Bounds
from zraft.machine.kv.items import Items
from zraft.machine.kv.results import decode_range_result
from zraft.machine.table import PARTS

ALL = Range(b"k", b"l")
MIB = 1 << 20


def filled(count, bounds=None, value=b"old"):
    store = Store()
    store.apply(encode_bounds(bounds or Bounds()))
    for begin in range(0, count, 100):
        numbers = range(begin, min(count, begin + 100))
        store.txn(Txn([], [Put(b"k%05d" % number, value) for number in numbers]))
    return store


def page_at(store, query, revision):
    return decode_range_result(store.query(encode_range(query, revision)))


def test_a_page_at_an_earlier_revision_counts_the_range_without_visiting_it(monkeypatch):
    store = filled(5_000)
    revision = store.kv.revision
    store.txn(Txn([], [DeleteAll(b"k001", b"k003"), Put(b"k9", b""), Put(b"k00000", b"new")]))
    assert page_at(store, ALL._replace(flags=RangeFlag.COUNT_ONLY), revision).total == 5_000
    looked_up, get = [], Items.get
    monkeypatch.setattr(Items, "get", lambda self, key: looked_up.append(key) or get(self, key))
    page = page_at(store, ALL._replace(limit=10), revision)
    assert (page.total, page.more, page.rest) == (5_000, True, b"")
    assert [item.value for item in page.items] == [b"old"] * 10
    assert len(looked_up) <= 11


def random_write(random):
    key = b"%c%05d" % (random.choice(b"jkkkl"), random.randrange(90))
    if random.random() < 0.15:
        return encode_txn(Txn([], [DeleteAll(key, key[:-1] + b"9")]))
    return encode_put(key, random.randbytes(random.choice([1, 2_000])))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10))
@pytest.mark.parametrize(
    "bounds",
    [Bounds(revisions=16), Bounds(max_bytes=200_000)],
    ids=["retention", "quota"],
)
def test_a_list_outlasts_automatic_compaction_and_leaves_no_trace(monkeypatch, bounds, seed):
    monkeypatch.setattr("zraft.machine.kv.history.MAX_CHANGES", 6 if seed % 2 else 4_096)
    monkeypatch.setattr(difference, "SLICE", 3)
    monkeypatch.setattr(difference, "WORK_PER_STEP", 400)
    monkeypatch.setattr(past, "MAX_SCANNED_KEYS", 3)
    random, store, unread = Random(seed), filled(60, bounds), filled(60, bounds)

    def write(count):
        for command in [random_write(random) for _ in range(count)]:
            results = []
            for one in (store, unread):
                try:
                    results.append(one.apply(command))
                except CommandError as full:
                    results.append(str(full))
            assert results[0] == results[1]

    write(5)
    revision, expected = store.kv.revision, store.range(ALL).items
    found, query = [], ALL._replace(limit=2)
    while (page := page_at(store, query, revision)).more:
        found += page.items
        if not page.rest:
            assert len(found) - len(page.items) + page.total == len(expected)
        query = query._replace(start=page.rest or key_after(page.items[-1].key))
        write(random.choice([0, 3, 60]) if page.items else 1)
    assert found + page.items == expected
    with pytest.raises(CommandError, match="compacted"):
        page_at(unread, ALL, revision)
    assert store.kv.digest() == unread.kv.digest()
    assert [*store.kv.snapshot()] == [*unread.kv.snapshot()]


@pytest.fixture
def pinned():
    """Return a store that has compacted a pinned revision, and that revision."""
    store = filled(10, Bounds(revisions=16, max_bytes=50_000))
    revision = store.range(ALL._replace(limit=1)).revision
    overwrite(store, 40)
    assert store.kv._keys.history.compacted > revision
    assert page_at(store, ALL, revision).total == 10
    return store, revision


def overwrite(store, count):
    for _ in range(count):
        store.put(b"k00000", b"new")


def check_ended(store, revision):
    assert not store.kv._keys.history.pins
    with pytest.raises(CommandError, match="compacted"):
        page_at(store, ALL, revision)


def test_a_pin_serves_only_its_own_range(pinned):
    store, revision = pinned
    assert page_at(store, Range(b"k00000", None), revision).items[0].value == b"old"
    for query in (Range(b"j", b"l"), Range(b"k", b"")):
        with pytest.raises(CommandError, match="compacted"):
            page_at(store, query, revision)


def test_a_client_that_compacts_ends_a_pin(pinned):
    store, revision = pinned
    store.apply(encode_compact(store.kv.revision))
    check_ended(store, revision)


def test_a_pin_ends_a_minute_after_its_last_page(pinned):
    store, revision = pinned
    for _ in range(3):
        store.index += pins.IDLE_MS // 10  # an index is 10 ms; the first command notes the page
        overwrite(store, 1)
        assert page_at(store, ALL, revision).total == 10
    for _ in range(2):
        store.index += pins.IDLE_MS // 10
        overwrite(store, 1)
    check_ended(store, revision)


def test_a_pin_that_is_not_read_holds_a_bounded_history(pinned, monkeypatch):
    store, revision = pinned
    monkeypatch.setattr(pins, "IDLE_BYTES", 5_000)
    for _ in range(5):
        overwrite(store, 10)
        assert page_at(store, ALL, revision).total == 10
    overwrite(store, 40)
    check_ended(store, revision)


def test_a_pin_that_is_read_too_slowly_holds_no_more_than_the_quota(pinned, monkeypatch):
    store, revision = pinned
    monkeypatch.setattr(pins, "IDLE_BYTES", 5_000)
    monkeypatch.setattr(difference, "WORK_PER_STEP", 1)
    for _ in range(15):
        overwrite(store, 10)
        assert page_at(store, ALL, revision).rest == b"k"
    for _ in range(15):
        overwrite(store, 10)
        store.kv._keys.history.pins.find(revision, b"k", b"l")
    check_ended(store, revision)


def test_many_first_pages_do_not_displace_a_list_that_is_under_way(pinned, monkeypatch):
    store, revision = pinned
    monkeypatch.setattr(pins, "MAX_PINS", 3)
    for _ in range(10):
        overwrite(store, 1)
        store.range(ALL._replace(limit=1))
    assert len(store.kv._keys.history.pins) == 3
    assert page_at(store, ALL, revision).total == 10


def read_many_revisions(monkeypatch):
    """Return the pins of a store that gets only reads, of revisions that each keep 5,000 bytes."""
    monkeypatch.setattr(past, "CHECKED_BYTES", 1_000)
    store = filled(10, Bounds(max_bytes=100_000), value=bytes(244))
    revisions = [store.put(b"other", b"") for _ in range(60)]
    store.txn(Txn([], [DeleteAll(b"k", b"l")]))
    for revision in revisions:
        for _ in range(2):
            page = page_at(store, ALL._replace(limit=1), revision)
        assert page.total == 10
    return store.kv._keys.history.pins


def test_reads_alone_do_not_let_pins_outgrow_the_quota(monkeypatch):
    monkeypatch.setattr(pins, "IDLE_BYTES", 0)
    assert len(read_many_revisions(monkeypatch)) == 100_000 // 5_000


def test_reads_alone_free_the_pins_that_they_displace(monkeypatch):
    monkeypatch.setattr(pins, "MAX_PINS", 3)
    monkeypatch.setattr(difference, "MIN_PIECEWISE_BYTES", 0)
    assert len(read_many_revisions(monkeypatch)._garbage) < 5 * PARTS


@pytest.mark.slow
@pytest.mark.parametrize("change", ["create", "replace", "delete"])
def test_a_pin_counts_the_memory_that_it_holds(change):
    with traced_memory() as traced_bytes:
        store = filled(10 if change == "create" else 2_000, Bounds(revisions=16))
        revision, table = store.kv.revision, store.kv._keys.history.pins
        page_at(store, ALL._replace(limit=1), revision)
        for begin in range(0, 2_000, 100):
            keys = [b"k%05d" % number for number in range(begin, begin + 100)]
            deletes = [DeleteAll(keys[0], key_after(keys[-1]))]
            store.txn(Txn([], deletes if change == "delete" else [Put(key, b"") for key in keys]))
        for _ in range(20):  # until the history shares nothing with the pin
            store.put(b"other", b"")
            page_at(store, ALL._replace(limit=1), revision)
        pin = table.find(revision, b"k", b"l")
        counted_bytes, before_bytes = pin.kept_bytes, traced_bytes()
        pin.difference = None
        assert 0 < before_bytes - traced_bytes() <= counted_bytes


def test_a_new_key_counts_for_a_pin_only_while_it_exists(pinned):
    store, revision = pinned
    sizes = []
    for write in (Put(b"k9", b""), Put(b"k9", b""), DeleteAll(b"k9", b"l")):
        store.txn(Txn([], [write]))
        page_at(store, ALL, revision)
        sizes.append(store.kv._keys.history.pins.find(revision, b"k", b"l").kept_bytes)
    assert sizes[0] == sizes[1] > sizes[2]


def test_the_keys_created_since_a_pin_are_freed_in_pieces(pinned, monkeypatch):
    store, revision = pinned
    monkeypatch.setattr(difference, "MIN_PIECEWISE_BYTES", 0)
    store.txn(Txn([], [Put(b"k9", b"")]))
    page_at(store, ALL, revision)
    assert [b"k9"] in store.kv._keys.history.pins.find(revision, b"k", b"l").difference.pieces()


def pins_of(*kept_bytes):
    """Return pins of the revisions from 1 on. None is a pin that had no second page."""
    table = pins.Pins()
    for revision, size_bytes in enumerate(kept_bytes, 1):
        pin = table.keep(revision, b"k", b"l")
        if size_bytes is not None:
            pin.difference = SimpleNamespace(
                size_bytes=size_bytes, next_revision=revision + 1, pieces=list
            )
    return table


def revisions_of(table):
    return [pin.revision for pin in table._pins]


@pytest.mark.parametrize(("pause_ms", "left"), [(59_999, 1), (60_001, 0), (10**9, 0)])
def test_a_pause_of_60_s_ends_a_pin(pause_ms, left):
    table = pins_of(0)
    table.sweep(5)
    table.sweep(5 + pause_ms)
    assert len(table) == left


@pytest.mark.parametrize(("size_bytes", "left"), [(64 * MIB, 1), (64 * MIB + 1, 0), (1 << 30, 0)])
def test_a_pause_of_64_mib_ends_a_pin_at_the_next_compaction(size_bytes, left):
    table = pins_of(0)
    for dropped_bytes in (size_bytes, 1):
        table.on_dropped([SimpleNamespace(size_bytes=dropped_bytes)], 9, 2 << 30)
    assert len(table) == left


@pytest.mark.parametrize("count", [1000, 1001, 3000])
def test_a_thousand_pins_stay_and_those_without_a_second_page_yield_first(count):
    table = pins_of(0, *[None] * (count - 1))
    assert revisions_of(table) == [1, *range(count - 998, count + 1)]
    assert revisions_of(pins_of(*[0] * 1001)) == [*range(2, 1002)]


@pytest.mark.parametrize(("excess_bytes", "left"), [(0, [1, 2]), (1, [2]), (1 << 40, [2])])
def test_the_pin_that_is_furthest_behind_ends_when_all_hold_too_much(excess_bytes, left):
    table = pins_of(MIB, 99 * MIB)
    table.on_dropped([SimpleNamespace(size_bytes=64 * MIB + excess_bytes)], 3, 100 * MIB)
    assert revisions_of(table) == left
