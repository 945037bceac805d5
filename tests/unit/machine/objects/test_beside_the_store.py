"""Several classes in one replica with the store: calls, fences, digests and snapshots."""

import sys

import pytest

import zraft
from tests.support.shop import Jobs, Shop
from zraft.cluster.doctor.entries import describe_entry
from zraft.core.model import Command, EntryType
from zraft.errors import DecodeError, LevelError, VersionError
from zraft.machine.kv import refusals
from zraft.machine.kv.commands import encode_bounds, encode_delete, encode_put
from zraft.machine.kv.history import Bounds
from zraft.machine.kv.store import KV
from zraft.machine.levels import encode_class_version, encode_level
from zraft.machine.objects.addressed import NO_FENCE, Fence, encode_addressed
from zraft.machine.objects.calls import decode_result, encode_call
from zraft.machine.objects.classes import newest_methods
from zraft.machine.objects.machine import ObjectMachine
from zraft.machine.replica import Replica
from zraft.machine.sections import OBJECTS
from zraft.protocol.client import Code
from zraft.protocol.entries import EntryCodec, decode_each, pack, unpack


class Log:
    def __init__(self, *kinds, level=6):
        self.replica = Replica(KV(), objects=kinds)
        self.payloads = []
        self.append(Command(encode_level(level), EntryType.LEVEL))

    def append(self, command):
        self.payloads.append(EntryCodec().encode(command, term=1, log_time_ms=len(self.payloads)))
        return self.replica.apply(len(self.payloads), self.payloads[-1])

    def enter(self, *kinds):
        for kind in kinds:
            machine = ObjectMachine(kind)
            version = machine.describe(machine.newest_version, with_schema=True, level=6)
            body = encode_class_version(6, version._replace(name=kind.__name__))
            self.append(Command(body, EntryType.LEVEL))
        return self

    def put(self, key):
        return unpack(self.append(Command(encode_put(key, b""))).result)[0]

    def call(self, kind, name, *args, fence=NO_FENCE):
        """Return the result, or the text of a refusal."""
        method = newest_methods(kind)[name]
        body = encode_addressed(kind.__name__, encode_call(kind, method, *args), fence)
        code, result = (
            self.append(Command(body))[2:4] if method.writes else self.replica.query(body)
        )
        return decode_result(kind, method, result) if code == Code.OK else result.decode()


@pytest.fixture
def log():
    log = Log(Shop, Jobs)
    log.put(b"older than the classes")
    log.enter(Shop, Jobs).call(Shop, "add", "apple", 3)
    log.call(Jobs, "add", "pack")
    return log


def test_each_call_reaches_its_own_class_and_the_store_keeps_its_revision(log):
    assert (log.call(Shop, "count", "apple"), log.call(Jobs, "count")) == (3, 1)
    assert log.put(b"next") == 3
    assert [log.replica.objects.changed_at(name) for name in ("Shop", "Jobs", "No")] == [5, 6, 0]
    assert [describe_entry(payload, {}).text for payload in log.payloads[3:5]] == [
        "from here on version 1 of Jobs, at level 6",
        "Shop.add(sku='apple', count=3)",
    ]


def test_a_class_that_is_only_loaded_is_no_part_of_the_state():
    logs = Log(Shop).enter(Shop), Log(Shop, Jobs).enter(Shop)
    for log in logs:
        assert log.call(Jobs, "add", "pack") == "the log holds no class Jobs; it holds Shop"
        assert log.call(Jobs, "count") == "the log holds no class Jobs; it holds Shop"
    assert len({(log.replica.digest(), *log.replica.snapshot()) for log in logs}) == 1


def test_below_level_6_a_call_is_refused_as_earlier_releases_refuse_it():
    log = Log(Shop, level=5)
    assert log.call(Shop, "add", "apple", fence=Fence(b"k", 1)) == refusals.UNKNOWN_COMMAND
    assert OBJECTS not in dict(log.replica.snapshot())


@pytest.mark.parametrize(
    "fields", [(b"Shop", b"", b"", 0), (b"\xff", b"", b"", 0), (b"Shop", 1, b"", -1)]
)
def test_a_malformed_call_is_a_refusal(log, fields):
    refusal = Code.INVALID, b"not a call that fits the replicated class"
    assert log.append(Command(pack((24, *fields))))[2:4] == refusal
    assert log.replica.query(pack((24, *fields))) == refusal


def test_a_fence_holds_only_while_its_key_is_the_one_that_its_token_created(log):
    lost = "the lock that fences the command is lost"
    fence = Fence(b"lock", log.put(b"lock"))
    log.put(b"lock")
    assert log.call(Shop, "add", "apple", fence=fence) == 4
    log.append(Command(encode_delete(b"lock")))
    assert log.call(Shop, "add", "apple", fence=fence) == lost
    assert log.call(Shop, "add", "apple", fence=Fence(b"lock", 0)) == lost
    log.put(b"lock")
    assert log.call(Shop, "add", "apple", fence=fence) == lost
    assert log.call(Shop, "count", "apple", fence=fence) == 4


def test_the_digest_covers_the_state_of_each_class():
    digests = set()
    for sku, job in [("apple", "pack"), ("pear", "pack"), ("apple", "ship")]:
        log = Log(Shop, Jobs).enter(Shop, Jobs)
        log.call(Shop, "add", sku)
        log.call(Jobs, "add", job)
        digests |= {log.replica.digest(), log.replica.history.values[-1]}
    assert len(digests) == 6


def test_runs_of_puts_and_calls_give_the_digests_of_single_entries(log):
    for number in range(40):
        log.put(b"%d" % number) if number % 13 else log.call(Shop, "add", "pear")
    replica, entries = Replica(KV(), objects=[Jobs, Shop]), decode_each(log.payloads)
    while (index := replica.applied.index) < len(entries):
        replica.start(index + 1, entries[index:], lambda: 0, 1)
    assert [*replica.history.values] == [*log.replica.history.values]


def test_a_snapshot_is_frozen_and_restores_everything_in_its_last_step(log):
    applied, digest, frozen = log.replica.applied, log.replica.digest(), log.replica.snapshot()
    log.call(Shop, "add", "apple")
    copy = Log(Jobs, Shop).enter(Shop)
    for _ in copy.replica.restore_in_steps(applied, frozen):
        assert copy.call(Shop, "count", "apple") == 0
    assert copy.replica.digest() == digest
    assert (copy.call(Shop, "count", "apple"), copy.call(Jobs, "count")) == (3, 1)
    copy.replica.apply(len(log.payloads), log.payloads[-1])
    assert copy.replica.digest() == log.replica.digest()


def test_a_node_without_a_class_of_the_log_stops_and_names_it(log):
    with pytest.raises(LevelError, match=r"(?s)needs the class Jobs.*--object MODULE:Jobs"):
        Log(Shop).enter(Shop, Jobs)
    with pytest.raises(LevelError, match="needs the class Jobs"):
        Replica(KV(), objects=[Shop]).restore(log.replica.applied, log.replica.snapshot())


@pytest.mark.parametrize(
    ("chunk", "error"), [(pack((2, "Shop", b"")), VersionError), (b"x", DecodeError)]
)
def test_objects_that_cannot_be_read_leave_the_state_as_it_was(log, chunk, error):
    sections = [(name, chunk if name == OBJECTS else old) for name, old in log.replica.snapshot()]
    with pytest.raises(error):
        log.replica.restore(log.replica.applied, sections)
    assert log.call(Shop, "count", "apple") == 3


def test_a_class_beside_the_store_has_the_guards_of_a_users_code():
    class Wild(zraft.Replicated):
        @zraft.command
        def leave(self) -> None:
            sys.exit(1)

        @zraft.query
        def peek(self) -> None:
            sys.exit(1)

    log = Log(Wild).enter(Wild)
    assert log.call(Wild, "leave").endswith("leave raised SystemExit")
    assert log.call(Wild, "peek").endswith("peek raised SystemExit")


@pytest.mark.parametrize("size_bytes", [1001, 500_000])
def test_the_fields_of_a_class_do_not_count_against_the_quota(size_bytes):
    log = Log(Shop).enter(Shop)
    log.append(Command(encode_bounds(Bounds(max_bytes=1000))))
    assert [log.call(Shop, "add", letter * size_bytes, 1) for letter in "ab"] == [1, 1]
    assert log.append(Command(encode_put(b"k", bytes(1000)))).code == Code.OK
    assert log.append(Command(encode_put(b"l", b""))).code == Code.INVALID
    assert log.call(Shop, "add", "c", 1) == 1
