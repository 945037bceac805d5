"""What the store says to those who watch it, against a list of everything that ever happened."""

import random

import pytest

from tests.support.kv_store import Store
from zraft.client.values.watches import WatchPosition
from zraft.machine.base import CommandError
from zraft.machine.kv import history
from zraft.machine.kv import watch as kv_watch
from zraft.machine.kv.commands import (
    Delete,
    DeleteRange,
    Put,
    Txn,
    Watch,
    encode_compact,
    encode_txn,
    encode_watch,
)
from zraft.machine.kv.refusals import COMPACTED
from zraft.machine.kv.results import ChangesResult, Event, KeyValue, decode_changes_result
from zraft.machine.kv.store import KV
from zraft.machine.levels import NEWEST


def ask(store: Store, watch: Watch) -> ChangesResult:
    """Return what changed."""
    return decode_changes_result(store.query(encode_watch(watch)))


def follow(store: Store, position: WatchPosition) -> list[Event]:
    """Ask until there is nothing new; return all events."""
    events: list[Event] = []
    while True:
        answer = decode_changes_result(store.query(position.question()))
        events += position.take(answer).events
        if answer.through == store.kv.revision and not answer.extra:
            return events


def short(events: list[Event]) -> list[tuple[int, str, bytes, bytes]]:
    """Return what tests compare."""
    return [(event.revision, event.type, event.key, event.value) for event in events]


def test_each_change_is_told_with_what_it_made_of_the_key() -> None:
    store = Store()
    store.put(b"a", b"1")
    store.put(b"b", b"other")
    store.put(b"a", b"2")
    store.delete(b"a")
    store.put(b"a", b"3")
    events = ask(store, Watch(b"a", None, 1)).events
    assert short(events) == [
        (2, "put", b"a", b"1"),
        (4, "put", b"a", b"2"),
        (5, "delete", b"a", b""),
        (6, "put", b"a", b"3"),
    ]
    assert [event.version for event in events] == [1, 2, 0, 1]
    assert [event.create_revision for event in events] == [2, 2, 0, 6]


def test_a_watch_can_ask_for_the_replaced_items() -> None:
    store = Store()
    store.put(b"a", b"1")
    store.put(b"a", b"2")
    store.delete(b"a")
    store.put(b"a", b"3")
    store.put(b"a", b"4")
    assert ask(store, Watch(b"a", None, 1)).previous == []
    first, second = KeyValue(b"a", b"1", 2, 2, 1), KeyValue(b"a", b"2", 2, 3, 2)
    again = KeyValue(b"a", b"3", 5, 5, 1)
    watch = Watch(b"a", None, 1, previous=True)
    assert ask(store, watch).previous == [None, first, second, None, again]
    store.apply(encode_compact(3))
    assert ask(store, watch._replace(after=2)).previous == [None, second, None, again]


def test_replaced_items_count_towards_the_size_of_a_page() -> None:
    store = Store()
    for key in (b"a", b"b", b"c"):
        store.put(key, bytes(300_000))
    store.txn(Txn([], [DeleteRange(b"", b"")]))
    watch = Watch(b"", b"", 4, previous=True)
    answer = store.query(encode_watch(watch))
    page = decode_changes_result(answer)
    assert [item and item.key for item in page.previous] == [b"a", b"b"]
    rest = ask(store, kv_watch.following(watch, answer))
    assert ([item and item.key for item in rest.previous], rest.through) == ([b"c"], 5)


def test_a_watch_waits_while_nothing_changes() -> None:
    store = Store()
    store.put(b"a", b"1")
    assert store.kv.changes(Watch(b"a", None, 2)) is None
    assert store.kv.changes(Watch(b"b", None, 1)) is None
    assert store.kv.changes(Watch(b"a", None, 1)) is not None
    assert store.kv.changes(Watch(b"a", None, 50)) is None


def test_what_is_forgotten_is_refused_with_the_revision_to_begin_with() -> None:
    store = Store()
    for number in range(10):
        store.put(b"a", b"%d" % number)
    store.apply(encode_compact(7))
    with pytest.raises(CommandError, match=f"{COMPACTED} 7"):
        ask(store, Watch(b"a", None, 5))
    assert short(ask(store, Watch(b"a", None, 6)).events)[0] == (7, "put", b"a", b"5")


def test_the_newest_version_refuses_watches_below_level_4() -> None:
    store = Store()
    store.kv = KV()
    with pytest.raises(CommandError, match="every node"):
        ask(store, Watch(b"a", None, 1))


@pytest.mark.parametrize(("key_bytes", "answers"), [(5, [1000, 500]), (8160, [64] * 9 + [24])])
def test_all_of_a_large_revision_arrives_together(key_bytes: int, answers: list[int]) -> None:
    """A transaction deletes more keys than an answer has room for, or even a frame."""
    store, count = Store(), sum(answers)
    for number in range(count):
        store.put((b"k%04d" % number).ljust(key_bytes), b"x")
    revision = store.kv.revision
    store.apply(encode_txn(Txn([], [DeleteRange(b"k", b"l"), Put(b"m", b"")], [])))
    position = WatchPosition(b"k", revision + 1)
    sizes = []
    for _ in answers:
        answer = decode_changes_result(store.query(position.question()))
        sizes.append((len(answer.events), len(position.take(answer).events)))
    assert sizes == [*((size, 0) for size in answers[:-1]), (answers[-1], count)]
    assert store.kv.changes(Watch(b"k", b"l", revision + 1)) is None


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
def test_watchers_hear_everything_once_and_in_order(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Random changes, small blocks and small answers; some listen always, others rarely."""
    monkeypatch.setattr(history, "MAX_CHANGES", 7)
    monkeypatch.setattr(kv_watch, "MAX_PAGE_ITEMS", 3)
    monkeypatch.setattr(kv_watch, "MAX_PAGE_BYTES", 100)
    monkeypatch.setattr(kv_watch, "MAX_SCANNED_KEYS", 9)
    draws = random.Random(seed)
    store = Store()
    truth: list[tuple[int, str, bytes, bytes]] = []
    prefixes = [b"", b"a", b"ab", b"b"]
    positions = [WatchPosition(prefix, 1) for prefix in prefixes]
    heard: list[list[tuple[int, str, bytes, bytes]]] = [[] for _ in prefixes]
    keys = [b"a", b"aa", b"ab", b"abc", b"b", b"ba"]
    for step in range(300):
        chosen = draws.sample(keys, draws.choice([1, 1, 1, 2, 5]))
        steps = [Put(k, b"%d" % step) if draws.random() < 0.6 else Delete(k) for k in chosen]
        here = {key for key in keys if key in store.kv._keys.items}
        store.apply(encode_txn(Txn([], steps, [])))
        for one in steps:
            if isinstance(one, Put):
                truth.append((store.kv.revision, "put", one.key, one.value))
            elif one.key in here:
                truth.append((store.kv.revision, "delete", one.key, b""))
        for number, position in enumerate(positions):
            if draws.random() < 0.1:
                heard[number] += short(follow(store, position))
        if draws.random() < 0.05:  # another node, which got a snapshot
            other = KV()
            other.level = NEWEST.number
            other.restore(store.kv.snapshot())
            store.kv = other
    for prefix, position, events in zip(prefixes, positions, heard, strict=True):
        events += short(follow(store, position))
        assert events == [event for event in truth if event[2].startswith(prefix)]


def test_changed_keys_are_those_of_all_later_revisions(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(history, "MAX_CHANGES", 3)
    store = Store()
    for number in range(10):
        store.put(b"%d" % number, b"")
    assert list(store.kv.changed_keys(6) or ()) == [b"5", b"6", b"7", b"8", b"9"]
    assert list(store.kv.changed_keys(11) or ()) == []
    store.apply(encode_compact(8))
    assert store.kv.changed_keys(5) is None
