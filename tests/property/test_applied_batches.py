"""Where a log is cut into runs changes no result, digest or snapshot."""

import random
from contextlib import closing
from itertools import count
from zlib import crc32

import pytest

from scripts.benchmarks.compare.bank import Bank, Ledger
from tests.support.kv_commands import KEYS, draw
from zraft.core.model import Command, EntryType
from zraft.machine.kv.commands import MAX_KEY_BYTES, encode_bounds, encode_put
from zraft.machine.kv.history import PART, Bounds
from zraft.machine.kv.keyspace import Keyspace
from zraft.machine.kv.store import KV
from zraft.machine.levels import NEWEST, encode_class_version, encode_level
from zraft.machine.load import make_machine
from zraft.machine.objects.addressed import encode_addressed, is_addressed
from zraft.machine.objects.calls import encode_call
from zraft.machine.replica import MIN_PUTS, Replica
from zraft.machine.session_ops import SessionLimits, SessionOp, encode_op, encode_open
from zraft.protocol.client import Code
from zraft.protocol.entries import EntryCodec, decode_each, pack
from zraft.protocol.wire import MAX_REQUEST_BYTES

MALFORMED = [b"", b"\x93\x01", pack([1, b"", b"v"]), pack([1, b"k", 5]), pack([99])]

RELEASED = {
    1: [0x386A3D22, 0xF39457DD, 0xDF2F0161, 0xBB1D3A9D],
    2: [0xF0CAEA5D, 0xBCB8A274, 0xC65A6568, 0xF29F5BA6],
    3: [0x7E620DA1, 0x02E07860, 0x434A9312, 0x5B1C4A1D],
    4: [0x956B6278, 0x906D6180, 0x4E4910A9, 0x048777EA],
}
"""The fingerprints that 0.4.3 computes entry by entry, by level and seed."""


class Subclass(KV):
    """Counts as a user's machine, so the replica calls `apply` for each command."""


def draw_bounds(rng):
    """Return a command that makes blocks end, or the store fill up, in the middle of a run."""
    limits = [160, 10**6], [8, 800, 10**6], [40_000, 10**5, 10**8], [9000, 60_000, 10**9, 10**9]
    return Command(pack([10, *map(rng.choice, limits)]))


def draw_frame(rng, index, sessions):
    """Return the commands of a frame; `sessions` holds the next sequence of each session."""
    session = rng.choice([0, 0, *sorted(sessions)[-3:]])
    puts = rng.choice([0.3, 0.9, 1, 1])
    for at in range(index, index + rng.choice([1, 3, 20, 70])):
        body = pack([1, rng.choice(KEYS), bytes(rng.randrange(300))])
        if rng.random() >= puts:
            body = rng.choice(MALFORMED) if rng.random() < 0.1 else draw(rng, at, at // 2)
        if not session:
            yield Command(body)
            continue
        sessions[session] += 1
        sequence = max(1, sessions[session] - (rng.randrange(30) if rng.random() < 0.05 else 0))
        command = Command(
            body, EntryType.COMMAND, session, sequence, max(0, sessions[session] - 20)
        )
        yield command.after_giving_up(sequence // 50 + (at % 97 == 0))  # some overtake others


def draw_log(level, seed, length=2500):
    """Return the payloads of a log whose proposals hold several frames, as a busy leader's do."""
    rng, codec = random.Random(seed), EntryCodec()
    payloads, sessions, term, log_time_ms = [], {}, 1, 0
    commands = [Command(encode_level(level), EntryType.LEVEL)]
    while len(payloads) < length:
        payloads += [codec.encode(one, term=term, log_time_ms=log_time_ms) for one in commands]
        term += rng.random() < 0.05
        log_time_ms += rng.choice([0, 0, 1, 30, 400])
        index, chance = len(payloads) + 1, rng.random()
        if chance < 0.15:
            terms = SessionLimits(rng.choice([500, 10**6]), 3, rng.choice([3000, 10**6, 10**6]))
            commands, sessions[index] = [Command(encode_open(terms), EntryType.SESSION)], 0
        elif chance < 0.2 and sessions:
            session = max(sessions)
            body = encode_op(SessionOp.RESOLVE)
            commands = [Command(body, EntryType.SESSION, session, sessions[session] + 2)]
        elif chance < 0.3:
            commands = [draw_bounds(rng)]
        else:
            commands = [*draw_frame(rng, index, sessions)]
    return payloads


def state_of(replica):
    return replica.applied, replica.digest(), b"".join(chunk for _, chunk in replica.snapshot())


def fingerprint(replica):
    """Return a hash of the running digest after each entry, and of the last snapshot."""
    return crc32(replica.history.values.tobytes() + state_of(replica)[2])


def apply_in_batches(replica, payloads, rng):
    """Yield the outcome of each run; random cuts and time slices end them."""
    entries, clock = decode_each(payloads), count()
    while (done := replica.applied.index) < len(entries):
        following = entries[done : done + rng.choice([2, 9, 100, 100])]
        ends = next(clock) + rng.choice([3, 1000, 1000])
        run = replica.start(done + 1, following, clock.__next__, ends)
        while run is None:
            run = replica.resume()
        yield run


@pytest.mark.ci_cases(2)
@pytest.mark.slow
@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(n, marks=pytest.mark.thorough) for n in (1, 2, 3))]
)
@pytest.mark.parametrize(
    ("machine", "level"), [*((KV, level) for level in range(1, NEWEST.number + 1)), (Subclass, 4)]
)
def test_runs_equal_single_entries_and_the_release(machine, level, seed):
    payloads, rng = draw_log(level, seed), random.Random(seed)
    whole, single, lengths = Replica(machine()), Replica(KV()), []
    for first_index, results, last in apply_in_batches(whole, payloads, rng):
        indices = range(first_index, first_index + len(results))
        *earlier, expected = (single.apply(index, payloads[index - 1]) for index in indices)
        assert last == expected
        assert results == [one.result for one in (*earlier, expected)]
        for index, one in enumerate(earlier, first_index):
            assert (one.code, one.index, one.term) == (Code.OK, index, last.term)
        assert state_of(whole) == state_of(single)
        lengths.append(len(results))
    assert whole.history.values == single.history.values
    assert max(lengths) >= 50
    if level <= 4:
        assert fingerprint(whole) == RELEASED[level][seed]


@pytest.mark.parametrize("max_bytes", [3000, 10**6])
@pytest.mark.parametrize("seed", range(4))
def test_frames_of_a_session_equal_single_entries(seed, max_bytes):
    """The writes of a real frame share their `ack_below`. Some repeat, and results get evicted."""
    rng, codec = random.Random(seed), EntryCodec()
    frames = [[Command(encode_level(NEWEST.number), EntryType.LEVEL)]]
    for _ in range(6):
        session, sent = sum(map(len, frames)) + 1, 0
        frames.append([Command(encode_open(SessionLimits(10**6, 3, max_bytes)), EntryType.SESSION)])
        for _ in range(5):
            ack_below = max(1, sent - rng.randrange(9))
            sequences = [*range(sent + 1, (sent := sent + rng.choice([1, 2, 12, 30])) + 1)]
            if rng.random() < 0.3:
                sequences.insert(rng.randint(1, len(sequences)), rng.randint(1, sent))
            put = encode_put(rng.choice(KEYS), bytes(rng.choice([9, 9000])))
            frames.append(
                [Command(put, EntryType.COMMAND, session, n, ack_below) for n in sequences]
            )
            if rng.random() < 0.1:
                resolve = encode_op(SessionOp.RESOLVE)
                frames.append(
                    [Command(resolve, EntryType.SESSION, session, sent + rng.randrange(3))]
                )
        frames.append([draw_bounds(rng)])
    payloads = [
        payload
        for time_ms, frame in enumerate(frames)
        for payload in codec.encode_all(frame, term=1, log_time_ms=time_ms)
    ]
    whole, single = Replica(KV()), Replica(KV())
    for first_index, results, _ in apply_in_batches(whole, payloads, rng):
        indices = range(first_index, first_index + len(results))
        assert results == [single.apply(index, payloads[index - 1]).result for index in indices]
        assert whole.sessions.kept_bytes == single.sessions.kept_bytes
        for session in single.sessions if rng.random() < 0.3 else ():  # a look ends the runs
            asked = session.session_id, rng.randint(1, session.highest_sequence() + 1)
            found = single.sessions.find(*asked)
            assert not found or whole.sessions.has_any(asked[0], asked[1:])
            assert whole.sessions.find(*asked) == found
    assert state_of(whole) == state_of(single)
    assert whole.history.values == single.history.values


def draw_calls(seed):
    """Return a log in which many commands go to a class or to a database, and some are refused."""
    rng, codec = random.Random(seed), EntryCodec()
    bodies = [
        *(addressed(Bank, Bank.transfer, name, "shop", 1) for name in "abc"),
        addressed(Ledger, Ledger.book, "a", 1),
    ]
    refused = [
        addressed(Bank, Bank.transfer, "a", "b", -(2**63)),
        encode_addressed("Bank", b"no call"),
        encode_addressed("Missing", b""),
    ]
    entries = decode_each(draw_log(NEWEST.number, seed, length=1200))
    payloads = []
    for index, entry in enumerate(entries):
        kind, term, log_time_ms, session, sequence, ack_below, body, *_ = entry
        if kind == EntryType.COMMAND and index % 200 < 170:
            body = rng.choice(refused if rng.random() < 0.03 else bodies)
        if index in {10, 20}:  # the calls before it find no class
            kind, session, sequence = EntryType.LEVEL, 0, 0
            body = version_of(Bank if index == 10 else Ledger)
        command = Command(body, EntryType(kind), session, sequence, ack_below)
        payloads.append(codec.encode(command, term=term, log_time_ms=log_time_ms))
    return payloads


def addressed(kind, method, *args):
    return encode_addressed(kind.__name__, encode_call(kind, method, *args))


def version_of(kind):
    machine = make_machine(kind, kind.__name__)
    version = machine.describe(1, with_schema=True, level=NEWEST.number)
    return encode_class_version(NEWEST.number, version._replace(name=kind.__name__))


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, 1])
def test_runs_of_calls_equal_single_entries(seed):
    payloads, rng, lengths = draw_calls(seed), random.Random(seed), []
    with (
        closing(Replica(KV(), objects=[Bank, Ledger])) as whole,
        closing(Replica(KV(), objects=[Bank, Ledger])) as single,
    ):
        for first_index, results, last in apply_in_batches(whole, payloads, rng):
            whole.durables.commit_full_groups()
            indices = range(first_index, first_index + len(results))
            *earlier, expected = (single.apply(index, payloads[index - 1]) for index in indices)
            assert last == expected
            assert results == [outcome.result for outcome in (*earlier, expected)]
            for index, outcome in enumerate(earlier, first_index):
                assert (outcome.code, outcome.index, outcome.term) == (Code.OK, index, last.term)
            assert (whole.applied, whole.digest()) == (single.applied, single.digest())
            if is_addressed(decode_each(payloads[first_index - 1 : first_index])[0].body):
                lengths.append(len(results))
        assert whole.history.values == single.history.values
    assert max(lengths) >= 20


def test_a_defect_of_the_store_is_the_result_of_its_own_entry(monkeypatch):
    def fail(*_):
        raise ZeroDivisionError

    monkeypatch.setattr(Keyspace, "delete", fail)
    reported = []
    replica = Replica(KV(), lambda ctx, _: reported.append(ctx.index))
    commands = [Command(pack(one)) for one in ([1, b"a", b""], [2, b"a"], [1, b"b", b""])]
    entries = decode_each(EntryCodec().encode_all(commands, term=1, log_time_ms=0))
    run = replica.start(1, entries, lambda: 0, 1)
    assert run.results == [pack([2]), b"the state machine raised ZeroDivisionError"]
    assert (run.last.code, reported) == (Code.INVALID, [2])


@pytest.mark.parametrize(
    "odd",
    [
        b"\xdc\x00\x03\x01\xc4\x01k\xc4\x01v",  # a longer form of the array's length
        b"\x93\xcc\x01\xc5\x00\x01k\xc4\x01v",  # and of the type and the key's length
        pack([1, b"k", b"v"]) + b"\x00",
        pack([1, b"k", b"v", b"extra"]),
        pack([True, b"k", b"v"]),
        pack([1.0, b"k", b"v"]),
        pack([1, "k", "v"]),
        pack([1, bytes(MAX_KEY_BYTES + 1), b"v"]),
        pack([1, b"k", bytes(MAX_REQUEST_BYTES)]),
    ],
    ids=lambda odd: odd[:8].hex(),
)
@pytest.mark.parametrize("level", [4, 6, NEWEST.number])
def test_an_odd_put_among_plain_ones_has_the_outcome_that_it_has_alone(level, odd):
    plain = [Command(pack([1, b"k", b"%d" % number])) for number in range(2 * MIN_PUTS)]
    commands = [Command(encode_level(level), EntryType.LEVEL), *plain, Command(odd), *plain]
    payloads = EntryCodec().encode_all(commands, term=1, log_time_ms=0)
    whole, single, results = Replica(KV()), Replica(KV()), []
    while (done := whole.applied.index) < len(payloads):
        run = whole.start(done + 1, decode_each(payloads[done:]), lambda: 0, 1)
        results += (run or whole.resume()).results
    assert results == [single.apply(*entry).result for entry in enumerate(payloads, 1)]
    assert state_of(whole) == state_of(single)


def check_runs_of_puts(level, bounds, puts, most=100):
    """Apply `puts`, each a log time, key and value, `most` at a time; return the store."""
    codec = EntryCodec()
    first = [Command(encode_level(level), EntryType.LEVEL), Command(encode_bounds(bounds))]
    payloads = codec.encode_all(first, term=1, log_time_ms=0)
    payloads += [codec.encode(Command(encode_put(*put)), term=2, log_time_ms=t) for t, *put in puts]
    whole, single, results = Replica(KV()), Replica(KV()), []
    while (done := whole.applied.index) < len(payloads):
        entries = decode_each(payloads[done : done + most])
        results += whole.start(done + 1, entries, lambda: 0, 1).results
    assert results == [single.apply(*entry).result for entry in enumerate(payloads, 1)]
    assert state_of(whole) == state_of(single)
    return whole.machine


@pytest.mark.slow
@pytest.mark.parametrize("level", [4, 6, NEWEST.number])
@pytest.mark.parametrize("keys", [1, 12], ids=["one-key", "new-keys"])
@pytest.mark.parametrize(("key_bytes", "value_bytes"), [(2, 0), (1000, 0), (2, 1000)])
def test_the_quota_may_be_reached_at_any_put_of_a_run(level, keys, key_bytes, value_bytes):
    """In each shape, another part of a put's size is the largest."""
    puts = [(0, b"%0*d" % (key_bytes, at % keys), bytes(value_bytes)) for at in range(12)]
    all_bytes = check_runs_of_puts(level, Bounds(), puts).size_bytes
    for part in range(1, 25):
        bounds = Bounds(max_bytes=all_bytes * part // 24)
        assert check_runs_of_puts(level, bounds, puts).max_bytes == bounds.max_bytes


@pytest.mark.parametrize(
    ("limit", "per_put"), [("revisions", 1), ("age_ms", 3), ("history_bytes", 251)]
)
def test_a_block_of_the_history_may_end_at_any_put_of_a_run(limit, per_put):
    """The puts go on until the history is compacted, which shows where its blocks ended."""
    puts = [(at * 3, b"k", b"") for at in range(250)]
    bounds = Bounds(**{limit: PART * (MIN_PUTS + 3) * per_put})
    for most in range(MIN_PUTS, MIN_PUTS + 6):
        check_runs_of_puts(NEWEST.number, bounds, puts, most)
