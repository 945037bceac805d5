"""The table of items: what a key costs in memory, and both forms of an item."""

import tracemalloc

import pytest

from zraft.machine.base import run_steps
from zraft.machine.kv.history import Bounds, History
from zraft.machine.kv.items import MAX_PACKED_BYTES, to_item
from zraft.machine.kv.keyspace import Keyspace, item_hash

FIRST_REVISION = 1_000_000


def rows(count):
    return ((b"key/%012d" % n, b"%100d" % n, FIRST_REVISION + n) for n in range(count))


def written(count):
    keys = Keyspace()
    for row in rows(count):
        keys.put(*row)
    return keys


def restored(count):
    items = ([(key, value, at, at + count, 2, 0)] for key, value, at in rows(count))
    return run_steps(Keyspace.restored(items))


@pytest.mark.slow
@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("build", [written, restored])
@pytest.mark.parametrize("count", [18_000, 24_000])  # the dicts are nearly full; they just grew
def test_a_key_with_a_value_of_100_bytes_takes_at_most_300(build, count):
    tracemalloc.start()
    try:
        keys = build(count)
        allocated_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert len(keys.items) == count
    assert 116 < allocated_bytes / count <= 300


def test_a_large_value_is_not_copied():
    keys, value = Keyspace(), bytes(MAX_PACKED_BYTES + 1)
    keys.put(b"k", value, 2)
    assert keys.items[b"k"][0] is value


@pytest.mark.parametrize("has_history", [False, True])
def test_a_key_keeps_its_numbers_while_its_value_grows_and_shrinks(has_history):
    keys, first = Keyspace(), (1 << 64) - 10
    if has_history:
        keys.history = History(first - 1, Bounds(), 0)
    sizes = [0, MAX_PACKED_BYTES, MAX_PACKED_BYTES + 1, 1 << 16, 1]
    for number, size in enumerate(sizes):
        value, revision, before = b"v" * size, first + number, keys.digest
        hashed = item_hash(b"k", value, revision)
        assert keys.put_each([(b"k", value)], revision) == [hashed]
        item = (value, first, revision, number + 1, 0, hashed)
        assert keys.items.get(b"k") == keys.items[b"k"] == item
        assert keys.digest == ((before + hashed) % (1 << 64) if has_history else hashed)
    assert to_item(keys.items.pop(b"k")) == item
    assert keys.items.get(b"k") is None
