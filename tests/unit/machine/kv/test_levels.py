"""Seeded logs for a small store: old levels replay as released, and level 5 keeps its promises."""

import random

import pytest

from tests.support.kv_commands import draw, fingerprint
from tests.support.kv_store import Store
from zraft.machine.base import CommandError
from zraft.machine.kv.commands import Range, Watch, encode_level_query, encode_range, encode_watch
from zraft.machine.kv.leases import LeaseKind
from zraft.machine.kv.results import decode_changes_result, decode_level_result, decode_range_result
from zraft.machine.levels import WITH_HISTORY, WITH_KEY_TTL

RELEASED = {
    (1, 0): 0xBBEA17D7,
    (2, 0): 0xEE10ECEE,
    (3, 0): 0x8B0BAA4C,
    (4, 0): 0xBC373437,
    (4, 1): 0xA4AE5672,
    (4, 2): 0x62FF22FD,
    (4, 3): 0xB44478EC,
}
"""What zraft 0.4.3 computes for (level, seed). Never change a line."""

EVERYTHING = Range(b"", b"")


@pytest.mark.slow
@pytest.mark.parametrize(("level", "seed"), RELEASED)
def test_a_log_of_an_old_level_gives_the_bytes_of_the_release(level, seed):
    assert fingerprint(level, seed) == RELEASED[level, seed]


def outcome(store, command):
    try:
        return store.apply(command)
    except CommandError as error:
        return str(error)


def check_history(store, states):
    """Every revision that is not compacted reads as it was, and a watch leads from it to now."""
    history = store.kv._keys.history
    for revision in range(history.compacted, store.kv.revision + 1):
        if revision in states:
            page = decode_range_result(store.query(encode_range(EVERYTHING, revision)))
            assert page.items == states[revision]
    after = min((one for one in states if one >= max(2, history.first(0) - 1)), default=None)
    if after is None:
        return
    values = {item.key: item.value for item in states[after]}
    while after < store.kv.revision:
        changes = decode_changes_result(store.query(encode_watch(Watch(b"", b"", after))))
        for event in changes.events:
            values[event.key] = event.value if event.type == "put" else None
        after = changes.through
    now = {item.key: item.value for item in states[store.kv.revision]}
    assert {key: value for key, value in values.items() if value is not None} == now


@pytest.mark.slow
@pytest.mark.ci_cases(3)
@pytest.mark.parametrize("seed", range(6))
def test_a_store_that_is_often_full_stays_sound_through_upgrade_and_snapshots(seed):
    """A second store is restored from a snapshot now and then, and must not differ."""
    rng = random.Random(seed)
    store, copy = Store(WITH_HISTORY), Store(WITH_HISTORY)
    states = {}
    for index in range(1, 1200):
        if index == 200:
            store.kv.level = copy.kv.level = WITH_KEY_TTL
        command = draw(rng, index, store.kv.revision)
        result = outcome(store, command)
        assert (outcome(copy, command), copy.kv.digest()) == (result, store.kv.digest())
        if index >= 200 and isinstance(result, str) and "is full" in result:
            assert store.kv.size_bytes - store.kv.reclaimable_bytes >= store.kv.max_bytes
        states[store.kv.revision] = store.range(EVERYTHING).items
        if index % 23 == 0:
            snapshot = [*store.kv.snapshot()]
            assert b"".join(copy.kv.snapshot()) == b"".join(snapshot)
            copy.kv.restore(snapshot)
            check_history(store, states)
            check_history(copy, states)
            leases = store.kv._keys.leases
            kept = [leases[one] for one in leases.after(0)]
            assert all(lease.keys for lease in kept if lease.kind is LeaseKind.OF_KEY)


def test_a_query_returns_the_level_in_force() -> None:
    for level in (1, 4, 5, 6):
        assert decode_level_result(Store(level).query(encode_level_query())).level == level
