"""What a random request changes or reveals lies within what it declares.

Two stores differ only in keys that the request does not declare as read. So what it reads beyond
its declaration, also through a compare, shows as a difference between the two answers.
"""

import random
from contextlib import suppress
from typing import get_args

import pytest

from zraft.errors import InvalidCommand
from zraft.machine.base import CommandError, Ctx
from zraft.machine.kv import commands as kv
from zraft.machine.kv.key_order import KeyOrder
from zraft.machine.kv.results import decode_changes_result
from zraft.machine.kv.store import KV
from zraft.machine.levels import NEWEST
from zraft.machine.rights.needs import Needs, needs_of
from zraft.machine.rights.ranges import KeySet

KEYS = [b"\0", b"a", b"a\0", b"ab", b"b", b"c", b"d", b"e", b"\xff"]
VALUES, LEASES, CTX = (b"1", b"2"), (7, 8), Ctx(1, 1, 0)
ENCODERS = {
    kv.Put: lambda one: kv.encode_put(*one),
    kv.Set: kv.encode_set,
    kv.Delete: lambda one: kv.encode_delete(*one),
    kv.Cas: lambda one: kv.encode_cas(*one),
    kv.Incr: lambda one: kv.encode_incr(*one),
    kv.Txn: kv.encode_txn,
    kv.Grant: lambda one: kv.encode_grant(*one[:2]),
    kv.Revoke: lambda one: kv.encode_revoke(*one),
    kv.Renew: lambda one: kv.encode_renew(*one),
    kv.Compact: lambda one: kv.encode_compact(*one),
    kv.Raise: lambda one: kv.encode_raise(*one),
    kv.Get: lambda one: kv.encode_get(*one),
    kv.Range: lambda one: kv.encode_range(one, 6 if one.limit else 0),
    kv.Watch: kv.encode_watch,
    kv.LeaseQuery: lambda one: kv.encode_lease_query(*one),
    kv.ListLeases: lambda one: kv.encode_list_leases(*one),
    kv.LevelQuery: lambda _: kv.encode_level_query(),
    kv.TimeQuery: lambda _: kv.encode_time_query(),
}


def draw_range(rng):
    start = rng.choice([b"", *KEYS])
    return start, rng.choice([b"", *KEYS, *[None] * (5 if start else 0)])


def draw(rng, kind, depth=0):
    if kind is kv.Txn:
        kinds = get_args(kv.Step) + (kv.Txn,) * (3 - depth)
        branches = [rng.choices(kinds, k=rng.randrange(3)) for _ in range(2)]
        compares = [draw(rng, kv.Compare) for _ in range(rng.randrange(2))]
        return kv.Txn(compares, *([draw(rng, one, depth + 1) for one in b] for b in branches))
    key, value, lease, flag = map(rng.choice, (KEYS, VALUES, LEASES, (False, True)))
    (start, end), target = draw_range(rng), rng.choice([*kv.Target])
    operand = value if target is kv.Target.VALUE else rng.choice([0, 1, 7])
    fields = {
        kv.Compare: (target, rng.choice([*kv.Relation]), start, operand, end),
        kv.Put: (key, value),
        kv.Set: (key, rng.choice([value, None]), rng.choice([0, lease, None]), flag),
        kv.Cas: (key, rng.choice([value, None]), value),
        kv.Incr: (key, 1),
        kv.DeleteAll: (start, end, flag),
        kv.Range: (start, end, rng.randrange(3), kv.RangeFlag(rng.randrange(3))),
        kv.Watch: (start, end, rng.randrange(5), 0, flag),
        kv.Grant: (1000, rng.choice([0, lease])),
        kv.Renew: ([lease],),
        kv.ListLeases: (0,),
        kv.LevelQuery: (),
        kv.TimeQuery: (),
        **dict.fromkeys((kv.Get, kv.Delete), (key,)),
        **dict.fromkeys((kv.DeleteRange, kv.Take), (start, end)),
        **dict.fromkeys((kv.Revoke, kv.LeaseQuery, kv.Compact, kv.Raise), (lease,)),
    }
    return kind(*fields[kind])


def run(request, items):
    """Return the answer of a store with these values and leases, and the keys that it affected."""
    store = KV()
    store.level = NEWEST.number
    for lease in LEASES:
        store.apply(CTX, kv.encode_grant(1000, lease))
    for key, (value, lease) in items.items():  # a missing key takes a revision too
        skip = kv.encode_raise(store.revision + 1)
        store.apply(CTX, kv.encode_set(kv.Set(key, value, lease)) if value else skip)

    def fate(key):
        item = store._keys.items.get(key)
        return item, item and item[4] and store._keys.leases[item[4]].ends_ms

    before = {key: fate(key) for key in KEYS}
    call = store.query if isinstance(request, kv.Query) else store.apply
    try:
        answer = call(Ctx(2, 1, 5), ENCODERS[type(request)](request))
    except CommandError as refusal:
        answer = str(refusal)
    if isinstance(request, kv.Watch):  # a skipped revision ends a page, so read the others
        answer = [store.query(CTX, kv.encode_watch(request._replace(after=n))) for n in range(11)]
        answer = {event for page in answer for event in decode_changes_result(page).events}
    return answer, {key for key in KEYS if fate(key) != before[key]}


def keys_in(ranges):
    return {key for key in KEYS if any(kv.in_range(key, *one) for one in ranges)}


def check(rng, request, needs):
    items = {key: (rng.choice([*VALUES, None]), rng.choice([0, *LEASES])) for key in KEYS}
    read = keys_in(needs.reads) | {key for key in KEYS if items[key][1] in needs.read_leases}
    written = keys_in(needs.writes) | {key for key in KEYS if items[key][1] in needs.written_leases}
    other_leases = sorted({0, *LEASES} - {*needs.read_leases, *needs.written_leases})
    twin = dict(items)
    for key in sorted({*KEYS} - read):
        if key in written:  # a writer learns whether its keys exist: a delete counts them
            twin[key] = items[key][0] and b"3", items[key][1]
        else:
            twin[key] = rng.choice([b"3", None]), rng.choice(other_leases)
    answer, affected = run(request, items)
    assert affected <= written, request
    assert run(request, twin) == (answer, affected), request


def search(seed, declare, count):
    rng = random.Random(seed)
    for kind in rng.choices([*ENCODERS, *[kv.Txn] * 15], k=count):
        request = draw(rng, kind)
        with suppress(InvalidCommand):  # it changes a key twice, and cannot be encoded
            check(rng, request, declare(request))


@pytest.mark.ci_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_a_request_stays_within_what_it_declares(seed):
    search(seed, needs_of, 1000)


def test_each_request_is_drawn_or_needs_an_admin():
    for kind in {*get_args(kv.Command), *get_args(kv.Query)} - {*ENCODERS}:
        assert needs_of(kind(*kind._fields)).is_admin


@pytest.mark.slow
@pytest.mark.parametrize("forgotten", ["compares", "otherwise", "previous", "leases"])
def test_a_forgotten_part_is_found(forgotten):
    def declare(request):
        if forgotten == "leases":
            return Needs(needs_of(request).reads, needs_of(request).writes)
        has_it = forgotten in request._fields
        return needs_of(request._replace(**{forgotten: ()}) if has_it else request)

    with pytest.raises(AssertionError):
        search(0, declare, 1000)


def test_a_union_covers_exactly_the_keys_of_its_ranges():
    rng, probes = random.Random(0), sorted({*KEYS, *(key + b"\0" for key in KEYS)})

    def members(*ranges):
        return {key for key in probes if any(kv.in_range(key, *one) for one in ranges)}

    for _ in range(500):
        ranges = [one for _ in range(5) if members(one := draw_range(rng))]
        union = KeySet(ranges[:2], [KeySet([one]) for one in ranges[2:]])
        inside, keys = members(*ranges), sorted(rng.sample(probes, 3))
        if wanted := members(asked := draw_range(rng)):
            assert union.covers(*asked) == (wanted <= inside), (ranges, asked)
        assert union.covers_each(keys) == union.covers_sorted(KeyOrder(keys)) == ({*keys} <= inside)
