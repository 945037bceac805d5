"""Raising the revision: it leaves a gap in the history, and changes nothing else."""

import random
from bisect import bisect_right
from contextlib import suppress

import pytest

from tests.support.kv_store import Store
from zraft.machine.base import CommandError
from zraft.machine.kv import refusals
from zraft.machine.kv.commands import (
    MAX_REVISION,
    Range,
    Watch,
    encode_advance,
    encode_bounds,
    encode_compact,
    encode_delete,
    encode_get,
    encode_put,
    encode_raise,
    encode_range,
    encode_watch,
    level_of,
)
from zraft.machine.kv.history import Bounds
from zraft.machine.kv.results import decode_changes_result, decode_get_result, decode_range_result
from zraft.machine.levels import LEAP
from zraft.testing.checker.store import check_store
from zraft.testing.checker.store_history import WatchResponse
from zraft.testing.kv_workload import PREFIX, TxnGenerator, encode, is_query, item_of, with_answer
from zraft.testing.rng import RandomStream


def events_after(store, after):
    events = []
    while after < store.kv.revision:
        changes = decode_changes_result(store.query(encode_watch(Watch(b"", b"", after))))
        events, after = events + changes.events, changes.through
    return events


def test_it_never_lowers_the_revision_and_can_be_repeated():
    store = Store()
    store.apply(encode_raise(5000))
    state = [*store.kv.snapshot()]
    for revision in (5000, 7, 0):
        store.apply(encode_raise(revision))
    assert [*store.kv.snapshot()] == state
    assert store.put(b"k", b"v") == 5001
    with pytest.raises(CommandError, match=refusals.BAD_NUMBER):
        store.apply(encode_raise(MAX_REVISION + 1))


def test_level_5_refuses_it_as_its_release_does():
    assert level_of(encode_raise(9)) == 6
    with pytest.raises(CommandError, match=refusals.UNKNOWN_COMMAND):
        Store(level=5).apply(encode_raise(9))


def test_skipped_revisions_do_not_count_against_the_retention():
    store = Store()
    store.apply(encode_bounds(Bounds(revisions=160)))
    first = store.put(b"k", b"first")
    for _ in range(5):
        store.apply(encode_raise(store.kv.revision + 10**9))
        for _ in range(30):
            store.put(b"k", b"later")
    assert decode_get_result(store.query(encode_get(b"k", first))).item.value == b"first"
    assert len(events_after(store, 1)) == 151
    for _ in range(60):
        store.put(b"k", b"last")
    with pytest.raises(CommandError, match=refusals.COMPACTED):
        store.query(encode_get(b"k", first))


@pytest.mark.parametrize("revision", [LEAP + 500, LEAP - 1])
def test_a_revision_that_looks_restored_compacts_nothing(revision):
    """As after etcd's `--bump-revision 1000000000000`. The leader then skips more revisions."""
    store = Store()
    first = store.put(b"k", b"first")
    store.apply(encode_raise(revision))
    store.put(b"k", b"imported")
    assert store.kv.awaits_advance
    store.apply(encode_advance(10**14))
    for _ in range(3):
        store.put(b"k", b"later")
    assert decode_get_result(store.query(encode_get(b"k", first))).item.value == b"first"
    assert len(events_after(store, 1)) == 5


@pytest.mark.parametrize("early_puts", [0, 2])
def test_the_revisions_of_an_earlier_restore_of_the_same_backup_are_compacted(early_puts):
    """Or a watch that resumes from one would never learn that the keys went back."""
    earlier, store = Store(), Store()
    for one, by in ((earlier, 10**6), (store, 10**7)):
        one.kv.on_new_cluster(0)
        for _ in range(early_puts):
            one.put(b"k", b"before the leader's command")
        one.apply(encode_advance(by))
    foreign, began = earlier.put(b"k", b"lost"), store.kv.revision
    store.apply(encode_raise(2 * began))
    store.put(b"k", b"new")
    copy = Store()
    copy.kv.restore(store.kv.snapshot())
    queries = (
        encode_watch(Watch(b"k", None, foreign)),
        encode_get(b"k", foreign),
        encode_range(Range(b"k", b"l"), foreign),
    )
    for one in (store, copy):
        for query in queries:
            with pytest.raises(CommandError) as refused:
                one.query(query)
            assert str(refused.value) == refusals.compacted(began)
        for own in (LEAP + early_puts, began - 1, began, began + 5):
            assert [event.value for event in events_after(one, own)] == [b"new"]
        assert decode_get_result(one.query(encode_get(b"k", began))).revision == 2 * began + 1


def test_raises_alone_do_not_grow_the_state():
    store = Store()
    for revision in range(1000, 2000):
        store.apply(encode_raise(revision))
    assert len(b"".join(store.kv.snapshot())) < 100


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_reads_watches_and_snapshots_agree_with_a_model(seed):
    """With compactions into gaps, and with little room in the history and in the store."""
    rng, store, copy = random.Random(seed), Store(), Store()
    bounds = Bounds(rng.choice([40, 10**6]), rng.choice([900, 10**6]), 10**6, 5000 << seed % 4)
    revisions, states = [1], [{}]
    for step in range(200):
        key, now = b"k%d" % rng.randrange(4), store.kv.revision
        near = max(1, rng.choice([now, *revisions[-9:]]) - rng.randrange(2))
        commands = [encode_put(key, b"%d" % step), encode_delete(key), encode_compact(near)]
        commands.append(encode_raise(now + rng.choice([0, 1, 2, 10**7])))
        command = rng.choices(commands, [12, 4, 1, 6])[0] if step else encode_bounds(bounds)
        for one in (store, copy):
            with suppress(CommandError):
                one.apply(command)
        state = {item.key: item.value for item in store.range(Range(b"", b"")).items}
        if state != states[-1]:
            revisions, states = [*revisions, store.kv.revision], [*states, state]
        oldest = store.kv._keys.history.compacted
        assert oldest <= store.kv.revision
        at = max(oldest, near)
        page = decode_range_result(store.query(encode_range(Range(b"", b""), at)))
        assert {one.key: one.value for one in page.items} == states[bisect_right(revisions, at) - 1]
        heard = [event.revision for event in events_after(store, at)]
        assert heard == revisions[bisect_right(revisions, at) :]
        assert copy.kv.digest() == store.kv.digest()
        if step % 20 == 0:
            assert [*copy.kv.snapshot()] == [*store.kv.snapshot()]
            copy.kv.restore(store.kv.snapshot())


def test_the_checker_accepts_gaps_and_still_finds_a_lost_event():
    store, user, lines = Store(), TxnGenerator(RandomStream(1, "user"), 0, 3), []
    for step in range(60):
        if step % 10 == 5:
            store.apply(encode_raise(store.kv.revision + 10**12))
        txn = user.draw("user", 2 * step)
        answer = (store.query if is_query(txn) else store.apply)(encode(txn)[0])
        lines.append(with_answer(txn, answer, 2 * step + 1))
        user.learn(lines[-1])

    def verdict(events):
        revision = store.kv.revision
        times = {"invoke_ns": 200, "return_ns": 201}
        place = {"prefix": PREFIX, "after": 1, "through": revision, "newest": revision}
        heard = WatchResponse(process="w", events=[*map(item_of, events)], **place, **times)
        return check_store([*lines, heard]).verdict

    assert verdict(events_after(store, 1)) == "consistent"
    assert verdict(events_after(store, 1)[:-1]) == "inconsistent"
