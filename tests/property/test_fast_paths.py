"""Each fast path of a replicated class gives what the general one gives."""

import copy
import enum
import operator
import random
import sys
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, datetime, timedelta, timezone
from typing import Annotated, Any, TypeVar

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import zraft
from tests.releases.class_results import (
    COMMAND_ENTRY,
    Color,
    Desk,
    Nested,
    Order,
    Packed,
    Size,
    Slotted,
    start,
)
from tests.support.desk_code import draw
from zraft.machine.base import CommandError, Ctx
from zraft.machine.levels import NEWEST, WITH_PLAIN_DICTS, WITH_SHORT_PATHS
from zraft.machine.objects import calls
from zraft.machine.objects.addressed import encode_addressed
from zraft.machine.objects.classes import newest_methods
from zraft.machine.objects.equal import REFUSALS, EqualCodec
from zraft.machine.objects.exact import ExactCodec, ExactSet
from zraft.machine.objects.machine import ObjectMachine
from zraft.machine.objects.plain_calls import NOT_PLAIN, PlainCalls, head_of
from zraft.machine.objects.short import RecordCodec, short_codec
from zraft.machine.objects.sorted_set import SortedSet
from zraft.machine.objects.values import MAX_DEPTH, Codec
from zraft.protocol.entries import decode_each, pack

pytestmark = pytest.mark.slow
quick = settings(derandomize=True, max_examples=150, deadline=None)

SCALARS = [None, True, False, 0, 1, 300, 0.0, -0.0, 1.0, float("nan"), "", "a", "größe", b"a"]
ODD = [2**64, "\ud800", Color.RED, Size.ONE, bytearray(b"a"), [1], (1,), {"a": 1}, msgspec.UNSET]
ODD += [[], {2, 1}, frozenset({1}), [True], [1, 2**64], [Size.ONE], [[1]], ()]
ZONES = None, UTC, timezone(timedelta(), "Z"), timezone(timedelta(hours=1))
ODD += [datetime(2020, 1, 1, tzinfo=zone, fold=fold) for zone in ZONES for fold in (0, 1)]


def outcome(function, *args, **kwargs):
    """Return what a function returns or refuses, in a form that tells 1 from True and 1.0."""
    try:
        value = function(*args, **kwargs)
    except (*REFUSALS, KeyError, CommandError, zraft.ZraftError) as refusal:
        return "refused", type(refusal), str(refusal)
    attributes = None if isinstance(value, set) else getattr(value, "__dict__", None)
    return "returned", repr(value), repr(attributes)


def machine_at(kind, level):
    machine = ObjectMachine(kind)
    machine.level = level
    return machine


# Views


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize("level", [WITH_PLAIN_DICTS - 1, NEWEST.number])
@pytest.mark.parametrize("seed", range(3))
def test_fields_behave_as_with_the_general_views(seed, level):
    rng, ctx = random.Random(seed), Ctx(1, 1, 1)
    general, short = machine_at(Desk, WITH_SHORT_PATHS - 1), machine_at(Desk, level)
    returned = 0
    for _ in range(600):
        code, is_query = draw(rng), rng.random() < 0.2
        if level >= WITH_PLAIN_DICTS:  # it refuses a Counter, which the general views take
            code = code.replace("Counter(", "dict(")
        body = calls.encode_call(Desk, Desk.ask if is_query else Desk.run, code)
        old, new = (outcome(m.query if is_query else m.apply, ctx, body) for m in (general, short))
        assert new == old, code
        assert [*short.snapshot()] == [*general.snapshot()], code
        returned += new[1].startswith(r"b'\x92\x00") if new[0] == "returned" else 0
    assert returned > 180, "too few calls have worked"


@pytest.mark.parametrize("use", ["d[key] = d[old]", "seen += [d[key]]", "seen += [d.get(key, 7)]"])
def test_a_key_that_cannot_be_encoded_is_treated_as_by_the_general_views(use):
    for keys in "d, old, key = self.counts, 'a', '\\ud800'", "d, old, key = self.prices, 1, 2**64":
        body = calls.encode_call(Desk, Desk.run, f"{keys}; d[old] = 1; {use}")
        general, short = machine_at(Desk, WITH_SHORT_PATHS - 1), machine_at(Desk, NEWEST.number)
        assert outcome(short.apply, Ctx(1, 1, 1), body) == outcome(
            general.apply, Ctx(1, 1, 1), body
        )


def test_a_loop_walks_all_pages_in_order():
    machine, ctx = machine_at(Desk, NEWEST.number), Ctx(1, 1, 1)
    for code in (
        "self.prices.update({n: n / 2 for n in range(1000)})",
        "for n in range(100, 900): n % 9 and self.prices.pop(n)",  # pages are merged
        "p = self.prices; del p[0]; p[0] = 7.0; p[1] = 8.0; seen += p.items()",
    ):
        result = machine.apply(ctx, calls.encode_call(Desk, Desk.run, code))
    expected = {n: n / 2 for n in range(1, 1000) if not (100 <= n < 900 and n % 9)}
    assert calls.decode_result(Desk, Desk.run, result) == repr(
        [*(expected | {0: 7.0, 1: 8.0}).items()]
    )


@pytest.mark.parametrize("walk", ["values", "items"])
@pytest.mark.parametrize("before", ["pass", "c['new'] = 3", "del c['a']"])
@pytest.mark.parametrize("inside", ["c.clear(); c.update(doubled)", "c.clear()", "c['x'] = 1"])
def test_a_loop_may_rebuild_its_dict_as_with_the_general_views(walk, before, inside):
    code = f"c = self.counts; {before}\nfor item in c.{walk}():\n"
    code += f"    seen.append(item); doubled = {{key: 2 * c[key] for key in c}}; {inside}"
    results = []
    for level in WITH_SHORT_PATHS - 1, NEWEST.number:
        machine, ctx = machine_at(Desk, level), Ctx(1, 1, 1)
        machine.apply(ctx, calls.encode_call(Desk, Desk.run, "self.counts = {'a': 1, 'b': 2}"))
        result = machine.apply(ctx, calls.encode_call(Desk, Desk.run, code))
        results.append((result, machine.digest()))
    assert results[0] == results[1]


# Values

T = TypeVar("T")


@dataclass(frozen=True)
class Frozen:
    cents: Any
    note: float = -0.0


@dataclass
class Box[T]:
    cents: T
    note: bytes | None = b"a"


@dataclass
class PartlySlotted(Slotted):
    weight: int = None  # not of its own type


class Open(msgspec.Struct, dict=True, kw_only=True):
    note: str = "a"
    cents: int


class Renamed(msgspec.Struct, rename="upper"):
    cents: int


class Tagged(msgspec.Struct, tag=True):
    cents: int


@dataclass
class Checked:
    cents: Annotated[int, msgspec.Meta(ge=1)]


@dataclass
class Drawn:
    cents: int = field(default_factory=lambda: 1)


@dataclass
class Hooked:
    cents: int

    def __post_init__(self):
        self.note = "a"


@dataclass
class Rich:
    cents: list[int] | int
    note: Color = Color.RED
    weight: Hooked | None = None
    paid: frozenset[int] = frozenset({1})
    tags: list[int] = field(default_factory=list)


class Access(enum.IntFlag):
    READ = 1
    WRITE = 2


@dataclass
class Dated:
    cents: datetime | int
    note: datetime | None = None
    weight: Access = Access.READ | Access.WRITE
    paid: tuple[int, ...] = ()
    tags: Annotated[list[int], msgspec.Meta(max_length=0)] = field(default_factory=list)


@dataclass
class Mixed:
    cents: int | float | None
    note: bool | str = "a"
    weight: float = 1
    paid: bytes | int = b"a"
    tags: Annotated[int, msgspec.Meta(ge=1)] | None = None


class Private:
    """A descriptor as the manual of `dataclasses` shows it: the class sees only the default."""

    def __get__(self, record, owner):
        return getattr(record, "_cents", 0)

    def __set__(self, record, value):
        vars(record)["_cents"] = value


@dataclass
class Described:
    cents: int = Private()


@dataclass
class Intercepted:
    cents: int

    def __getattribute__(self, name):
        return 7 if name == "cents" else super().__getattribute__(name)


PLAIN_RECORDS = [Order, Slotted, Packed, Frozen, Box[int], PartlySlotted, Open]
PLAIN_RECORDS += [Nested, Checked, Drawn, Rich, Dated, Mixed]
NOT_PLAIN_RECORDS = [Renamed, Tagged, Hooked, Described, Intercepted]
OTHERS = [int, float, str, bytes, bool, None, Any, int | None, float | Size, Color, list[int]]
OTHERS += [list[Any], list[float | Size], datetime, Annotated[datetime, msgspec.Meta(tz=True)]]
IN_FIELDS = [Hooked(1), Access(1), Access(3)]


def some_value(rng, hint):
    """Return a value that may have the type. A record may be damaged in any way."""
    if hint in OTHERS or rng.random() < 0.05:
        return rng.choice(SCALARS + ODD)
    record = hint("a", 1) if hint is Order else hint(cents=1)
    assign = (
        msgspec.structs.force_setattr if isinstance(record, msgspec.Struct) else object.__setattr__
    )
    for _ in range(rng.randrange(3)):
        name = rng.choice(["cents", "note", "weight", "paid", "tags", "extra"])
        if rng.random() < 0.1:
            outcome(delattr, record, name)
        else:
            outcome(assign, record, name, rng.choice(rng.choice([SCALARS, [*ODD, *IN_FIELDS]])))
    return record


@pytest.mark.ci_cases(4)
@pytest.mark.parametrize("hint", PLAIN_RECORDS + NOT_PLAIN_RECORDS + OTHERS, ids=str)
def test_values_are_encoded_and_loaded_as_by_the_general_codec(hint):
    rng, legacy = random.Random(1), Codec(hint)
    general, short = EqualCodec(ExactCodec(legacy)), short_codec(legacy)
    assert isinstance(short, RecordCodec) == (hint in PLAIN_RECORDS)
    stored = [None]
    for _ in range(300):
        value = some_value(rng, hint)
        assert outcome(short.encode, value) == outcome(general.encode, value)
        for encode in general.encode, legacy.encode, pack:  # the last two: other spellings
            if outcome(encode, value)[0] == "returned":
                stored.append(encode(value))
                assert outcome(short.load, stored[-1]) == outcome(general.load, stored[-1])
        for data in (rng.choice(stored), *stored[-3:]):
            changed = outcome(short.encode_if_changed, value, data)
            assert changed == outcome(general.encode_if_changed, value, data)


@pytest.mark.parametrize("hint", PLAIN_RECORDS, ids=str)
def test_any_map_is_loaded_or_refused_as_by_the_general_codec(hint):
    legacy = Codec(hint)
    general, short = EqualCodec(ExactCodec(legacy)), short_codec(legacy)
    for name in "customer", "cents", "note", "weight", "paid", "tags", "extra", "", 1:
        for item in *SCALARS, 2**64 - 1, [1], {}, msgspec.Raw(b"\xa1\xff"):
            for others in {}, {"cents": 1}, {"cents": 1, "customer": "a"}:
                data = pack(others | {name: item})
                assert outcome(short.load, data) == outcome(general.load, data)


@pytest.mark.parametrize("name", ["__cents", "__slots__", "_cents", "größe"])
def test_the_field_of_a_record_may_have_any_name(name):
    kind = make_dataclass("Generated", [(name, int)])
    codec = short_codec(Codec(kind))
    assert codec.load(codec.encode(kind(1))) == kind(1)


@dataclass
class Chain:
    numbers: list[int]
    rest: Chain | None = None


@pytest.mark.thorough
def test_a_flat_list_counts_towards_the_depth_of_a_value():
    legacy = Codec(Chain)
    general, short = EqualCodec(ExactCodec(legacy)), short_codec(legacy)
    value = None
    for _ in range(MAX_DEPTH - 1):
        value = Chain([1], value)
    for chain, expected in (value, "returned"), (Chain([1], value), "refused"):
        assert outcome(short.encode, chain)[0] == expected
        assert outcome(short.encode, chain) == outcome(general.encode, chain)
        assert outcome(short.load, pack(chain)) == outcome(general.load, pack(chain))


def test_a_descriptor_gets_the_value_that_an_old_level_has_stored():
    legacy = Codec(Described)
    assert short_codec(legacy).load(legacy.encode(Described(5))).cents == 5


# Sets

members = st.sampled_from([0, 1, 1.0, True, -1, 2, 300, "a", "b", (1, 2), None, 2**64])
IN_PLACE = [operator.ior, operator.iand, operator.isub, operator.ixor]
IN_BULK = ["update", "difference_update", "intersection_update", "symmetric_difference_update"]
set_steps = st.one_of(
    st.builds(operator.methodcaller, st.sampled_from(["add", "remove", "discard"]), members),
    st.builds(operator.methodcaller, st.sampled_from(IN_BULK), st.lists(members, max_size=3)),
    st.builds(
        lambda op, other: lambda s: op(s, other) is s,
        st.sampled_from(IN_PLACE),
        st.sets(members, max_size=3),
    ),
    st.sampled_from([operator.methodcaller("pop"), list, list, operator.methodcaller("clear")]),
    st.just(lambda s: copy.copy(s).pop()),
    st.just(lambda s: [s.discard(member) for member in s][:1]),
    st.just(lambda s: s.update(member for member in s)),
)


@quick
@given(st.sets(members), st.lists(set_steps, max_size=12))
def test_a_sorted_set_keeps_the_order_of_one_that_sorts_each_time(initial, steps):
    general, short = ExactSet(initial), SortedSet(initial)
    for step in steps:
        assert outcome(step, short)[:2] == outcome(step, general)[:2]
        assert outcome(list, short) == outcome(list, general)


@dataclass(unsafe_hash=True)
class Ticket:
    """Its bytes can change while its hash stays the same."""

    priority: int = field(compare=False)
    number: int


@pytest.mark.parametrize("kind", [ExactSet, SortedSet])
def test_a_set_follows_the_changes_of_its_members(kind):
    tickets = kind(Ticket(number, number) for number in range(3))
    for ticket in tickets:
        ticket.priority = 9 - ticket.priority
    assert tickets.pop().number == 2
    mixed = kind([(1, 0)])
    assert [*mixed] == [(1, 0)]
    mixed.add((ticket, 0))
    mixed.add((Ticket(8, 8), 0))
    ticket.priority = 9
    assert [*mixed][-1] == (ticket, 0)


def test_emptying_a_set_encodes_each_member_once():
    encoded = []

    @dataclass(frozen=True)
    class Counted:
        number: int

        def __getattribute__(self, name):
            encoded.append(name)
            return object.__getattribute__(self, name)

    def reads(count, take):
        seats = SortedSet(map(Counted, range(count)))
        encoded.clear()
        while seats:
            take(seats)
        return len(encoded)

    for take in SortedSet.pop, lambda seats: seats.remove(next(iter(seats))):
        assert reads(100, take) <= 10 * reads(10, take) + 10


# Calls


class Methods(zraft.Replicated):
    @zraft.command
    def none(self) -> None:
        pass

    @zraft.command
    def two(self, a: float, b: str | None = "a") -> Any:
        return repr((a, b))

    @zraft.command
    def named(self, ctx: zraft.Ctx, a: Any, *, b: bytes) -> Any:
        return a

    @zraft.command
    def record(self, a: Order | None) -> Order | None:
        return a

    @zraft.query(name="\u07c0")  # its name has the byte that ends a head
    def odd_name(self, a: int) -> int:
        return a

    @zraft.query
    def ask(self, a: int, b: bool) -> float:
        return a

    @zraft.command(version=2)
    def later(self, a: int) -> int:
        return a


def some_calls(rng):
    """Yield a method and arguments, which often fit it."""
    for _ in range(3000):
        method = rng.choice([*newest_methods(Methods).values()])
        values = [rng.choice(rng.choice([SCALARS, [1, True, b"a"], ODD])) for _ in range(4)]
        names = rng.sample("abbc", rng.choice([0, 0, 1, 1, 2]))
        yield method, tuple(values[: rng.randrange(3)]), dict(zip(names, values[2:], strict=False))


def test_a_plain_call_is_encoded_as_any_other():
    seen = set()
    for method, args, kwargs in some_calls(random.Random(1)):
        if body := PlainCalls(method).encode(args, kwargs):
            assert body == calls.encode_call(Methods, method, *args, **kwargs)
            seen.add(method.name)
    assert seen == newest_methods(Methods).keys() - {"record"}


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("level", [5, 7, NEWEST.number])
def test_a_plain_call_runs_as_any_other_even_if_it_is_damaged(level, monkeypatch):
    rng, ctx = random.Random(level), Ctx(1, 1, 1)
    bodies = []
    for method, args, kwargs in some_calls(rng):
        if outcome(calls.encode_call, Methods, method, *args, **kwargs)[0] == "returned":
            body = calls.encode_call(Methods, method, *args, **kwargs)
            at, byte = rng.randrange(len(body)), rng.choice(b"\x01\x02ab\xc0\xc1\x91\xa1\xff")
            bodies += [body, body[:at] + bytes([byte]) + body[at + 1 :], body[:at], body + b"\0"]
    assert any(head_of(body) == PlainCalls(Methods.two).head for body in bodies)

    def outcomes():
        machine = machine_at(Methods, level)
        machine.raise_version(machine.describe(1, with_schema=True), ctx)
        return [
            outcome(run, ctx, body) for body in bodies for run in (machine.apply, machine.query)
        ]

    short = outcomes()
    monkeypatch.setattr(PlainCalls, "decode", lambda _self, _body: None)
    assert short == outcomes()


def test_an_empty_name_does_not_stand_for_a_parameter_whose_name_is_not_ascii():
    class Shoes(zraft.Replicated):
        @zraft.command
        def order(self, schuhgröße: int) -> int:  # noqa: PLC2401  # no other test encodes it
            return schuhgröße

    machine, body = machine_at(Shoes, NEWEST.number), calls.call_head(Shoes.order, 1, 1) + b"\xa0\1"
    results = {machine.apply(Ctx(1, 1, 1), body) for _ in range(2)}  # the first prepares the plan
    assert results == {pack((calls.UNSUPPORTED, 1))}


def test_a_scalar_result_is_decoded_as_any_other():
    values = [*SCALARS, [1], {"customer": "a", "cents": 1}]
    bodies = [pack((kind, value)) for value in values for kind in range(3)]
    bodies += [b"", b"\x92\x00", b"\x92\x00\xa1\xff", b"\x92\x00\x01\x01", pack((0, 1, []))]
    for method in newest_methods(Methods).values():
        plain = PlainCalls(method)
        taken = [body for body in bodies if plain.decode_result(body) is not NOT_PLAIN]
        assert taken
        for body in taken:
            general = outcome(calls.decode_result, Methods, method, body)
            assert outcome(plain.decode_result, body) == general


# The stack


@pytest.mark.parametrize("place", ["alone", "beside"])
def test_each_command_of_a_run_has_the_stack_that_it_has_alone(place):
    body = calls.encode_call(Desk, Desk.room, "None")
    body = encode_addressed("Desk", body) if place == "beside" else body
    entries = decode_each([pack([COMMAND_ENTRY, 1, 0, 0, 0, 0, body])] * 3)
    _, replica = start(place, NEWEST.number)

    def results(run, frames):
        if frames:
            return results(run, frames - 1)
        return replica.start(replica.applied.index + 1, run, lambda: 0, 1).results

    limit = sys.getrecursionlimit()
    [alone] = results(entries[:1], 0)
    assert calls.decode_result(Desk, Desk.room, alone) > limit
    assert results(entries, 50) == results(entries, 0) == [alone] * 3
    assert sys.getrecursionlimit() == limit
