"""`client.kv` on a store in this process: scans, pages of leases, and checked arguments."""

import math
from datetime import timedelta
from decimal import Decimal

import pytest

from tests.support.kv_store import Store
from zraft.client.engine.outcomes import RequestContext, refused
from zraft.client.sync.kv import SCAN_ATTEMPTS, KvClient
from zraft.client.values.arguments import to_ttl_ms
from zraft.client.values.results import CallResult
from zraft.errors import Compacted, ControlError, InvalidCommand
from zraft.machine.base import CommandError
from zraft.machine.kv.commands import (
    MAX_KEY_BYTES,
    MAX_PAGE_BYTES,
    Delete,
    Put,
    Set,
    Txn,
    encode_compact,
    encode_set,
)
from zraft.machine.levels import NEWEST, WITH_KEYS
from zraft.protocol.client import Code, Consistency, Reply


class Direct:
    """Answers a client from a store. `after_read` stands for what others do between two pages."""

    def __init__(self, level=NEWEST.number):
        self.store = Store(level)
        self.kv = KvClient(self)
        self.reads = 0
        self.after_read = lambda: None
        self.rewrite = lambda query: query

    def call(self, body, consistency, **_):
        is_write = consistency == Consistency.WRITE
        try:
            answer = self.store.apply(body) if is_write else self.store.query(self.rewrite(body))
        except CommandError as error:
            reply = Reply(1, Code.INVALID, 1, 1, 0, 1, str(error).encode())
            raise refused(RequestContext(is_write, "1", None), "n1", reply) from None
        assert len(answer) < 2 * MAX_PAGE_BYTES
        if not is_write:
            self.reads += 1
            self.after_read()
        return CallResult(answer)


@pytest.fixture
def node():
    return Direct()


def with_token(node):
    """Put three pages of keys and a token; return what moves the token to the other end."""
    for number in range(2100):
        node.store.put(b"k/%04d" % number, b"")
    node.store.put(b"k/z", b"token")

    def move():
        old, new = (b"k/z", b"k/!") if node.store.get(b"k/z") else (b"k/!", b"k/z")
        node.store.txn(Txn([], [Delete(old), Put(new, b"token")]))

    return move


def tokens(items):
    return [item.key for item in items if item.value]


def test_scan_and_count_show_one_revision(node):
    move = with_token(node)
    node.after_read = lambda: node.reads == 1 and move()
    found = node.kv.scan("k/")
    assert (len(found), tokens(found)) == (2101, [b"k/z"])
    assert len(node.kv.scan("k/", limit=1500)) == 1500
    node.after_read = move
    assert node.kv.count("k/") == 2101


@pytest.mark.slow
def test_pages_show_one_revision_unless_they_are_not_pinned(node):
    move = with_token(node)
    node.after_read = lambda: node.reads in {1, 4} and move()
    newest = node.kv.pages("k/", pinned=False)
    assert tokens(item for page in newest for item in page.items) == []
    assert tokens(item for page in node.kv.pages("k/") for item in page.items) == [b"k/!"]


def test_a_scan_starts_again_after_a_compaction(node):
    move = with_token(node)

    def compact_once():
        if node.reads == 2:
            move()
            node.store.apply(encode_compact(node.store.kv.revision))

    node.after_read = compact_once
    found = node.kv.scan("k/")
    assert (len(found), tokens(found)) == (2101, [b"k/!"])


@pytest.mark.parametrize(("named", "reads"), [(False, SCAN_ATTEMPTS), (True, 1)])
def test_a_scan_that_cannot_get_one_revision_says_so(node, named, reads):
    move = with_token(node)
    node.after_read = lambda: (move(), node.store.apply(encode_compact(node.store.kv.revision)))
    with pytest.raises(Compacted):
        node.kv.scan("k/", revision=node.store.kv.revision if named else 0)
    assert node.reads == reads


def test_a_stale_scan_starts_again_at_a_node_that_is_behind(node):
    behind = Direct()
    with_token(behind)
    with_token(node)()
    node.after_read = lambda: setattr(node, "store", behind.store)
    assert tokens(node.kv.scan("k/", consistency="stale")) == [b"k/z"]


def test_a_scan_below_level_4_reads_the_present():
    node = Direct(WITH_KEYS)
    with_token(node)
    node.after_read = lambda: node.store.put(b"other", b"")
    assert len(node.kv.scan("k/")) == 2101


def test_a_scan_continues_after_a_key_of_the_maximal_length(node):
    keys = [b"%03d" % number + b"\xff" * (MAX_KEY_BYTES - 3) for number in range(150)]
    for key in keys:
        node.kv.put(key, "")
    assert [item.key for item in node.kv.scan()] == keys


def test_a_lease_with_many_long_keys_is_read_in_pages(node):
    lease = node.kv.grant(60).lease
    keys = [b"%0*d" % (MAX_KEY_BYTES, number) for number in range(1100)]
    for key in keys:
        node.kv.put(key, "", lease=lease)
    for options, count in (({}, 1100), ({"limit": 1000}, 1000), ({"limit": 0}, 0)):
        facts = node.kv.lease(lease, **options).facts
        assert (facts.total, facts.keys) == (1100, keys[:count])


def test_all_leases_are_listed_by_id(node):
    assert node.kv.leases() == []
    granted = [node.kv.grant(600).lease for _ in range(2500)]
    node.kv.put("k", "", lease=granted[-1])
    listed = node.kv.leases()
    assert [one.lease for one in listed] == granted
    assert listed[-1] == (granted[-1], 600_000, 599_990, 1)


@pytest.mark.parametrize(
    ("ttl", "ms"),
    [(1e-300, 1), (0.0004, 1), (0.001, 1), (0.0011, 2), (1.1, 1100), (Decimal("2.5"), 2500)],
)
def test_a_ttl_is_rounded_up(ttl, ms):
    assert to_ttl_ms(ttl) == ms


@pytest.mark.parametrize("ttl", [0, -0.0, -0.0004, -1, math.nan, math.inf, 86_400 * 10**9, 10**400])
def test_an_impossible_ttl_is_refused_before_anything_is_sent(node, ttl):
    for call in (lambda: node.kv.put("k", "", ttl=ttl), lambda: node.kv.grant(ttl)):
        with pytest.raises(ControlError, match="a ttl of"):
            call()
    assert node.store.index == 0


MISTAKES = [
    (lambda kv: kv.put("k", "", ttl="30"), TypeError, "ttl is a number of seconds, not str"),
    (lambda kv: kv.grant(timedelta(seconds=3)), TypeError, "total_seconds"),
    (lambda kv: kv.put("k", "", lease=7, ttl=3), ControlError, "both a lease and a ttl"),
    (lambda kv: kv.put("k", "", lease="7"), TypeError, "lease is an integer, not str"),
    (lambda kv: kv.renew([7]), TypeError, "lease is an integer, not list"),
    (lambda kv: kv.revoke(2**64), InvalidCommand, "lease cannot be"),
    (lambda kv: kv.lease(-1), InvalidCommand, "lease cannot be -1"),
    (lambda kv: kv.get("k", revision=2**64), InvalidCommand, "revision cannot be"),
    (lambda kv: kv.count(revision=1.5), TypeError, "revision is an integer"),
    (lambda kv: kv.compact(-1), InvalidCommand, "revision cannot be -1"),
    (lambda kv: kv.scan(limit=-1), InvalidCommand, "limit cannot be -1"),
    (lambda kv: kv.incr("k", 0.5), TypeError, "by is an integer"),
    (lambda kv: kv.get("k", max_staleness="1"), TypeError, "max_staleness is a number"),
    (lambda kv: kv.txn().check(True), TypeError, "a condition looks like"),
    (lambda kv: kv.txn().version("k") == 1.5, TypeError, "not float"),
    (lambda kv: kv.txn().version("k") > 2**64, InvalidCommand, "the version of a key cannot be"),
    (lambda kv: kv.txn().then.put("k", "", lease=-1), InvalidCommand, "lease cannot be -1"),
    (lambda kv: kv.txn().then.scan(limit=-1), InvalidCommand, "limit cannot be -1"),
]


@pytest.mark.parametrize(("call", "error", "text"), MISTAKES)
def test_a_wrong_argument_is_named_and_nothing_is_sent(node, call, error, text):
    with pytest.raises(error, match=text):
        call(node.kv)
    assert (node.store.index, node.reads) == (0, 0)


def test_a_scan_succeeds_at_its_tenth_attempt_and_a_count_needs_one(node):
    move = with_token(node)

    def compact():
        if node.reads < 10:
            move()
            node.store.apply(encode_compact(node.store.kv.revision))

    node.after_read = compact
    assert len(node.kv.scan("k/")) == 2101
    node.reads = 0
    assert (node.kv.count("k/"), node.reads) == (2101, 1)


@pytest.mark.parametrize("count", [1001, 4000])
def test_a_lease_lists_all_its_keys(node, count):
    lease = node.kv.grant(60).lease
    for number in range(count):
        node.store.apply(encode_set(Set(b"%d" % number, b"", lease)))
    facts = node.kv.lease(lease).facts
    assert (len(facts.keys), facts.total) == (count, count)
