"""A guarded put has the same outcome in a run as it has as an ordinary transaction."""

import random

import pytest

from tests.property.test_applied_batches import Subclass, apply_in_batches, draw_bounds, state_of
from tests.support.guarded_puts import guarded_put
from tests.support.kv_commands import draw
from zraft.core.model import Command, EntryType
from zraft.machine.kv import commands, pins
from zraft.machine.kv.commands import MAX_KEY_BYTES, Range, Set, Watch, encode_put
from zraft.machine.kv.history import Bounds
from zraft.machine.kv.results import decode_get_result
from zraft.machine.kv.store import KV
from zraft.machine.levels import NEWEST, WITH_HISTORY, encode_level
from zraft.machine.replica import Replica
from zraft.machine.session_ops import SessionLimits, encode_open
from zraft.protocol.client import Code
from zraft.protocol.entries import EntryCodec, decode_each, pack
from zraft.protocol.wire import MAX_REQUEST_BYTES

KEYS = [b"k%d" % number for number in range(30)]
LEASE = 7


class Twins:
    """Two replicas: `single` plans nothing and applies each entry at once, `whole` follows."""

    def __init__(self, level):
        self.single, self.whole = Replica(Subclass()), Replica(KV())
        self.term, self.log_time_ms = 1, 0
        self.payloads, self._outcomes = [], []
        self.append(encode_level(level), EntryType.LEVEL)

    def append(self, *fields):
        """Append a command; return its index."""
        codec, index = EntryCodec(), len(self.payloads) + 1
        payload = codec.encode(Command(*fields), term=self.term, log_time_ms=self.log_time_ms)
        self.payloads.append(payload)
        self._outcomes.append(self.single.apply(index, payload))
        return index

    def revision_of(self, key):
        item = decode_get_result(self.single.query(commands.encode_get(key))[1]).item
        return item.mod_revision if item else 0

    def update(self, key, value=b"v", *request_id):
        self.append(guarded_put(key, self.revision_of(key), value), EntryType.COMMAND, *request_id)

    def _uncut_runs(self):
        while (done := self.whole.applied.index) < len(self.payloads):
            run = self.whole.start(done + 1, decode_each(self.payloads[done:]), lambda: 0, 1)
            yield run or self.whole.resume()

    def compare(self, rng=None):
        """Let `whole` catch up, cut at random or not at all; return the lengths of its runs."""
        runs = [*(apply_in_batches(self.whole, self.payloads, rng) if rng else self._uncut_runs())]
        for first_index, results, last in runs:
            expected = self._outcomes[first_index - 1 :][: len(results)]
            assert (results, last) == ([one.result for one in expected], expected[-1])
            for index, one in enumerate(expected[:-1], first_index):
                assert (one.code, one.index, one.term) == (Code.OK, index, last.term)
        assert self.whole.history.values == self.single.history.values
        assert self.whole.machine.size_bytes == self.single.machine.size_bytes
        assert state_of(self.whole) == state_of(self.single)
        return [len(run.results) for run in runs]

    def query(self, request):
        """Check that both give the same answer."""
        assert self.whole.query(request) == self.single.query(request)


def append_frame(twins, rng, sequences):
    """Append mostly guarded puts; `sequences` holds the last sequence of each session."""
    session = rng.choice([0, 0, *sorted(sequences)[-3:]])
    before = {key: twins.revision_of(key) for key in KEYS}
    trouble = rng.choice([0, 0.1, 0.5])
    for key in rng.choices(KEYS, k=rng.choice([1, 3, 20, 40])):
        revision, value = twins.revision_of(key), rng.randbytes(rng.choice([0, 10, 300, 1500]))
        body, request_id = guarded_put(key, revision, value), ()
        if rng.random() < trouble:
            others = [
                guarded_put(key, before[key], value),  # a conflict only within this frame
                guarded_put(key, rng.choice([0, revision + 1]), value),
                guarded_put(key, revision, value, LEASE),
                commands.encode_set(Set(key, value, ttl_ms=5000)),
                commands.encode_delete(key),
                encode_put(key, value),
                draw(rng, len(twins.payloads), twins.single.machine.revision),
            ]
            body = rng.choice(others)
        if session:
            last = sequences[session] = sequences[session] + 1
            repeated = rng.randrange(30) if rng.random() < 0.05 else 0
            request_id = session, max(1, last - repeated), max(0, last - 20)
        for _ in range(2 if rng.random() < 0.03 else 1):
            twins.append(body, EntryType.COMMAND, *request_id)
        twins.term += rng.random() < 0.01
        twins.log_time_ms += rng.choice([1, 30, 400]) if rng.random() < 0.1 else 0


@pytest.mark.slow
@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize("level", range(1, NEWEST.number + 1))
def test_a_mixed_log_may_be_cut_anywhere(level, seed):
    """The level rises to the newest for the last quarter."""
    twins, rng, sequences, lengths = Twins(level), random.Random(f"{level} {seed}"), {}, []
    pinned = 1
    for step in range(80):
        revision = twins.single.machine.revision
        frozen, expected = twins.whole.snapshot(), [*twins.whole.snapshot()]
        if step == 60:
            twins.append(encode_level(NEWEST.number), EntryType.LEVEL)
        if step % 10 == 0:
            twins.append(draw_bounds(rng).body if step % 20 else commands.encode_bounds(Bounds()))
            twins.append(commands.encode_grant(10**6, LEASE))
            pinned = revision
        if rng.random() < 0.2:
            terms = SessionLimits(rng.choice([500, 10**6]), 3, rng.choice([3000, 10**6]))
            sequences[twins.append(encode_open(terms), EntryType.SESSION)] = 0
        append_frame(twins, rng, sequences)
        lengths += twins.compare(rng)
        assert [*frozen] == expected
        twins.query(commands.encode_watch(Watch(b"k", b"l", revision, previous=True)))
        twins.query(commands.encode_range(Range(b"k", b"l", 5), pinned))
        twins.query(commands.encode_lease_query(LEASE))
    assert max(lengths) >= 5


@pytest.mark.parametrize("level", range(WITH_HISTORY, NEWEST.number + 1))
@pytest.mark.parametrize("in_session", [False, True])
def test_creations_and_updates_form_runs(level, in_session):
    twins = Twins(level)
    session = twins.append(encode_open(SessionLimits()), EntryType.SESSION)
    for sequence, key in enumerate(KEYS * 2, 1):
        twins.update(key, b"v", *((session, sequence) if in_session else ()))
    assert twins.compare() == [1, 1, len(KEYS), len(KEYS)]


def test_only_the_first_of_two_creations_succeeds():
    twins = Twins(NEWEST.number)
    for key in (b"a", b"b", b"a", b"c", b"d"):
        twins.append(guarded_put(key, 0, b"v"))
    assert twins.compare() == [1, 2, 1, 2]
    assert twins.revision_of(b"a") == 2


@pytest.mark.parametrize("period", [2, 3, 10])
def test_conflicts_do_not_cost_a_pass_over_the_batch_each(period, monkeypatch):
    twins, offered, plan = Twins(NEWEST.number), [], KV.plan_long_batch

    def count_and_plan(store, bodies, log_time_ms):
        offered.append(len(bodies))
        return plan(store, bodies, log_time_ms)

    monkeypatch.setattr(KV, "plan_long_batch", count_and_plan)
    for number in range(256):
        twins.append(guarded_put(b"a%d" % number, 0 if number % period else 1, b"v"))
    twins.compare()
    assert sum(offered) < 8 * 256
    for number in range(256):
        twins.update(b"b%d" % number)
    assert len(twins.compare()) <= 6, "runs grow again"


def test_a_retry_does_not_run_although_its_guard_holds_again():
    twins = Twins(NEWEST.number)
    session = twins.append(encode_open(SessionLimits()), EntryType.SESSION)
    twins.update(b"a", b"v", session, 1)
    twins.append(commands.encode_delete(b"a"))
    for key, sequence in ((b"a", 1), (b"b", 2), (b"a", 1), (b"c", 3)):
        twins.update(key, b"v", session, sequence)
    twins.compare()
    assert twins.revision_of(b"a") == 0


def variants(value):
    """Yield a value with each of its parts replaced, and each of its lists shorter and longer."""
    yield from (None, False, True, -1, 0, 1, 2, 4, 0.0, "k", b"", b"x", bytes(MAX_KEY_BYTES + 1))
    if isinstance(value, list):
        yield from (value[:-1], [*value, value[-1]], value * 129)
        for at, part in enumerate(value):
            yield from ([*value[:at], other, *value[at + 1 :]] for other in variants(part))


@pytest.mark.slow
@pytest.mark.parametrize("level", [WITH_HISTORY, 6, NEWEST.number])
def test_what_is_nearly_a_guarded_put_keeps_its_outcome(level):
    fields = [4, [[4, 1, b"k", 2]], [[11, b"k", b"v", 0, False, 0]], [[7, b"k", None, 0, 0]]]
    usual = guarded_put(b"k", 2, b"v")
    assert pack(fields) == usual
    large = guarded_put(b"k", 2, bytes(MAX_REQUEST_BYTES))
    for odd in (*map(pack, variants(fields)), usual[:-1], usual + b"\0", large):
        twins = Twins(level)
        twins.append(commands.encode_set(Set(b"k", b"old", ttl_ms=5000)))
        twins.update(b"before")
        twins.append(odd)
        twins.update(b"after")
        twins.compare()


@pytest.mark.slow
@pytest.mark.parametrize("level", [WITH_HISTORY, 6, NEWEST.number])
@pytest.mark.parametrize(("key_bytes", "value_bytes"), [(2, 0), (1000, 0), (2, 1000)])
def test_the_quota_may_be_reached_at_any_guarded_put(level, key_bytes, value_bytes):
    for max_bytes in range(500, 25_000, 700):
        twins = Twins(level)
        twins.append(commands.encode_bounds(Bounds(max_bytes=max_bytes)))
        for number in range(12):
            twins.update(b"%0*d" % (key_bytes, number % 8), bytes(value_bytes))
        twins.compare()


def test_an_idle_pin_ends_under_guarded_puts_alone():
    twins = Twins(NEWEST.number)
    for key in KEYS:
        twins.update(key)
    twins.compare()
    page = commands.encode_range(Range(b"k", b"l", 5), twins.single.machine.revision)
    twins.query(page)
    twins.append(commands.encode_bounds(Bounds(age_ms=10**9)))
    twins.compare()
    held = twins.whole.machine._keys.history.pins._pins
    assert held
    twins.log_time_ms += pins.IDLE_MS
    twins.append(b"", EntryType.BARRIER)  # takes the sweep of the sessions
    twins.update(b"k1")
    twins.compare()
    assert not held
