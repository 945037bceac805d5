"""Scan and export show one revision, or say that they could not."""

import pytest

from tests.support.kv_store import Store
from zraft.cli.kv_text.listing import HELD_PAGES, Listing
from zraft.cli.kv_text.values import ReadOptions
from zraft.client.engine.outcomes import RequestContext, refused
from zraft.client.sync.kv import KvClient
from zraft.client.values.results import CallResult
from zraft.errors import Compacted
from zraft.machine.base import CommandError
from zraft.machine.kv.commands import encode_compact
from zraft.machine.kv.store import KV
from zraft.protocol.client import Code, Reply

KEYS = [b"k%02d" % number for number in range(HELD_PAGES + 3)]


class BusyStore(Store):
    """A store with one key in a page, which `before[n]` changes before its query n."""

    def __init__(self, level=None):
        super().__init__()
        if level:
            self.kv = KV()
            self.kv.level = level
        self.before = {}
        self.queries = 0
        for key in KEYS:
            self.put(key, bytes(600_000))

    def call(self, body, consistency, **options):
        self.queries += 1
        self.before.get(self.queries, lambda: None)()
        try:
            return CallResult(self.query(body))
        except CommandError as error:
            reply = Reply(1, Code.INVALID, 1, 1, 1, 1, str(error).encode())
            raise refused(RequestContext(False, "", None), "n1", reply) from None

    def move_last_key(self):
        self.delete(KEYS[-1])
        self.put(b"a", b"")

    def move_and_compact(self):
        self.move_last_key()
        self.apply(encode_compact(self.kv.revision))

    def listing(self, revision=0, **options):
        return Listing(KvClient(self), b"", ReadOptions(revision), None, **options)


def keys_of(listing):
    return [item.key for page in listing.stream() for item in page]


def test_writes_between_pages_are_not_seen():
    store = BusyStore()
    store.before[2], revision = store.move_last_key, store.kv.revision
    listing = store.listing()
    assert keys_of(listing) == KEYS
    assert (listing.revision, listing.count, listing.is_mixed) == (revision, len(KEYS), False)


def test_a_compaction_before_the_first_output_starts_the_listing_again():
    store = BusyStore()
    store.before[3] = store.move_and_compact
    listing = store.listing()
    assert keys_of(listing) == [b"a", *KEYS[:-1]]
    assert listing.revision == store.kv.revision


def test_a_listing_that_continues_at_a_lagging_node_starts_again():
    store = BusyStore()
    store.put(b"z", b"")
    store.before[2] = lambda: setattr(store, "kv", BusyStore().kv)
    assert keys_of(store.listing()) == KEYS


def test_a_compaction_after_the_first_output_is_an_error():
    store = BusyStore()
    store.before[HELD_PAGES + 2] = store.move_and_compact
    pages = store.listing().stream()
    next(pages)
    assert store.queries == HELD_PAGES, "it streams"
    with pytest.raises(Compacted, match=f"incomplete: .* after {HELD_PAGES + 1} keys"):
        list(pages)


def test_a_revision_that_was_asked_for_is_never_replaced():
    store = BusyStore()
    store.before[2] = store.move_and_compact
    with pytest.raises(Compacted):
        keys_of(store.listing(store.kv.revision))


def test_a_store_without_history_is_listed_and_called_mixed():
    store = BusyStore(level=3)
    store.before[2] = store.move_last_key
    listing = store.listing()
    assert keys_of(listing) == KEYS[:-1]
    assert listing.is_mixed


@pytest.mark.parametrize("past", [False, True])
def test_more_is_true_only_if_the_limit_left_keys_out(past):
    store = BusyStore()
    store.put(b"z", b"")
    revision = store.delete(b"z").revision
    if past:
        store.put(b"y", b"")
    for limit in (1, len(KEYS) - 1, len(KEYS), len(KEYS) + 1):
        listing = store.listing(revision, limit=limit)
        assert keys_of(listing) == KEYS[:limit]
        assert listing.more == (limit < len(KEYS))
