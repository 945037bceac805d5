"""What a snapshot frees in one step, and what a restore adds to the memory of the old state."""

import gc
import random
import tracemalloc
from itertools import pairwise

import pytest

from tests.support.kv_store import Store
from zraft.errors import DecodeError
from zraft.machine.base import run_steps
from zraft.machine.kv.commands import DeleteAll, Txn, encode_bounds, encode_compact
from zraft.machine.kv.history import Bounds

KEYS = 1_000


@pytest.fixture
def used_bytes():
    gc.collect()  # empties Python's free lists: tuples taken from them would not be counted
    tracemalloc.start()
    yield lambda: tracemalloc.get_traced_memory()[0]
    tracemalloc.stop()


def write(store, numbers, value_bytes=2_000):
    for number in numbers:
        store.put(b"key/%05d" % number, bytes(value_bytes))


def content(store):
    return b"".join(store.kv.snapshot())


@pytest.mark.slow
@pytest.mark.parametrize("how", ["overwritten", "deleted at once", "abandoned"])
def test_no_step_frees_much_of_a_history_that_only_the_snapshot_holds(how, used_bytes, monkeypatch):
    monkeypatch.setattr("zraft.machine.kv.history.MAX_CHANGES", 50)
    store = Store()
    write(store, range(KEYS))
    if how == "deleted at once":
        store.txn(Txn((), (DeleteAll(b"key/", b"key0"),), ()))
    else:
        write(store, range(KEYS))
    steps = store.kv.snapshot()
    store.apply(encode_compact(store.put(b"last", b"")))
    write(store, range(KEYS))
    levels = [used_bytes()]
    if how == "abandoned":
        pieces = store.kv.frozen_pieces()
        steps = (pieces.pop() is None for _ in range(len(pieces)))
    levels += [used_bytes() for _ in steps]
    del steps
    levels.append(used_bytes())
    freed_bytes = levels[0] - levels[-1]
    assert freed_bytes > KEYS * 1_800
    assert max(before - after for before, after in pairwise(levels)) < freed_bytes / 5


@pytest.mark.slow
@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(("value_bytes", "share"), [(100, 0.4), (1_000, 0.15), (2_000, 0.1)])
def test_a_restore_adds_little_memory_if_few_keys_changed(value_bytes, share, used_bytes):
    leader, follower = Store(), Store()
    for store in (leader, follower):
        empty_bytes = used_bytes()
        write(store, [*range(3 * KEYS), *range(KEYS)], value_bytes)
    state_bytes = used_bytes() - empty_bytes
    write(leader, range(0, 3 * KEYS, 20), value_bytes)
    leader.delete(b"key/00007")
    chunks, old = [*leader.kv.snapshot()], follower.kv._keys
    before_bytes = used_bytes()
    follower.kv.restore(chunks)
    assert used_bytes() - before_bytes < share * state_bytes
    assert follower.kv._keys is not old


@pytest.mark.slow
def test_the_history_of_a_new_key_takes_at_most_64_bytes(used_bytes):
    store = Store()
    write(store, range(10 * KEYS), 10)
    before_bytes = used_bytes()
    store.kv._keys.restart_history(store.kv.revision, 0)
    assert 24 < (before_bytes - used_bytes()) / (10 * KEYS) <= 64


@pytest.mark.thorough
def test_a_store_is_no_larger_after_a_restart(used_bytes):
    store, restarted = Store(), Store()
    empty_bytes = used_bytes()
    write(store, range(10 * KEYS), 10)
    state_bytes = used_bytes() - empty_bytes
    restarted.kv.restore(store.kv.snapshot())
    assert used_bytes() - empty_bytes - state_bytes < 1.05 * state_bytes


@pytest.mark.parametrize("seed", range(12))
def test_the_old_state_never_shows_in_the_new_one_and_outlives_a_failed_restore(seed):
    """Even if the two have different values at the same revisions."""

    def history(seed, steps):
        store, draw = Store(), random.Random(seed)
        store.apply(encode_bounds(Bounds(revisions=64)))
        for _ in range(steps):
            key = b"%d" % draw.randrange(20)
            if draw.random() < 0.3:
                store.delete(key)
            else:
                store.put(key, draw.choice([b"a", b"b"]) * draw.choice([1, 2_000]))
        return store

    follower, leader = history(seed, 100), history(seed + seed % 2, 90 + 10 * seed)
    old, new = content(follower), content(leader)
    with pytest.raises(DecodeError):
        follower.kv.restore([new[:-1]])
    assert content(follower) == old
    run_steps(follower.kv.restore_in_steps([new]))
    assert (content(follower), follower.kv.digest()) == (new, leader.kv.digest())
