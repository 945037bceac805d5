"""A replicated object answers as the plain object does, or refuses by name.

Each seed draws the source of a class: records, field types, methods and a subclass. Random calls
then run on the plain object and on a replica, which is replaced by restored and replayed ones.
Values are drawn as source too, so that neither side sees the other's objects.

Even seeds run at level 5. Odd ones run at level 6 or the newest, and also draw values that are
stored as equal ones.
"""

import sys
from copy import deepcopy
from dataclasses import is_dataclass
from datetime import datetime, timezone
from random import Random
from typing import NamedTuple

import msgspec
import pytest

import zraft
from tests.support.objects import Logged, class_from
from zraft.errors import ConfigError
from zraft.machine.levels import NEWEST

pytestmark = pytest.mark.slow


class Type(NamedTuple):
    hint: str
    values: list[str]
    """Of which each must be accepted."""
    is_hashable: bool = True


ZONE = "ZoneInfo('Europe/Berlin')"
MOMENTS = [
    "datetime(2030, 1, 1, 12)",
    "datetime(1, 1, 1, 0, 0, 0, 1, UTC)",
    "datetime(2030, 1, 1, 12, tzinfo=UTC)",
    "datetime(2030, 1, 1, 14, tzinfo=timezone(timedelta(hours=2)))",
    "datetime(2030, 1, 1, 13, tzinfo=timezone(timedelta(hours=1), 'CET'))",
    f"datetime(2030, 1, 1, 13, tzinfo={ZONE})",
    f"datetime(2030, 10, 27, 2, 30, tzinfo={ZONE}, fold=1)",
]
DECIMALS = ["Decimal('1')", "Decimal('1.00')", "Decimal('-0')", "Decimal('1E+3')", "0", "1"]
LEAVES = [
    Type("int", ["0", "1", "-1", "2**64 - 1"]),
    Type("bool", ["True", "False"]),
    Type("float", ["0.0", "-0.0", "1.0", "1", "0.1", "2**53 + 1", "float('inf')"]),
    Type("float", ["float('nan')", "0.0"], is_hashable=False),
    Type("str", ["''", "'a'", "'é\\0'"]),
    Type("bytes", ["b''", "b'a'"]),
    Type("bytes", ["b'a'", "bytearray(b'a')"], is_hashable=False),
    Type("Decimal", DECIMALS),
    Type("datetime", MOMENTS),
    Type("date", ["date.min", "date(2030, 1, 1)"]),
    Type("time", ["time(1)", "time(1, tzinfo=UTC)", "time(1, tzinfo=timezone(timedelta(0, 7)))"]),
    Type("timedelta", ["timedelta()", "timedelta(-1, 0, 1)", "timedelta.max"]),
    Type("UUID", ["UUID(int=1)", "UUID(int=2)"]),
    Type("Colour", ["Colour.RED", "Colour.BLUE"]),
    Type("Size | float", ["Size.SMALL", "1.0", "2.5"]),
    Type("Literal['a', 'b']", ["'a'", "'b'"]),
    Type("int | bool | float | str", ["1", "True", "1.0", "0", "False", "'1'"]),
    Type("Annotated[float, msgspec.Meta(ge=0)]", ["0", "0.0", "3.5"]),
    Type("Any", ["None", "True", "1.0", "(1, 2)", "(1.0, 2)", "'1'", *DECIMALS, *MOMENTS]),
    Type(
        "Any",
        [
            "[1, (2,)]",
            "{(1, 2): {3}}",
            "Counter('aab')",
            "deque([1], 2)",
            "[UUID(int=1), date.min]",
        ],
        is_hashable=False,
    ),
]
STRANGERS = [
    *("True", "1", "1.0", "2**64", "'a'", "'\\ud800'", "b'a'", "None", "(1,)", "Decimal(1)"),
    *("Colour.RED", "Size.SMALL", "Text('a')", "float('nan')", "datetime(2030, 1, 1)", "1j"),
]
SUBSTITUTED = {
    "int": ["Rank.SEVEN", "Rights(12)"],
    "float": ["Rank.SEVEN"],
    "str": ["Shade.DARK", "Text('z')"],
    "Decimal": ["Rank.SEVEN"],
    "datetime": [
        "datetime(2030, 1, 1, 13, tzinfo=dateutil.tz.gettz('Etc/GMT-1'))",
        "pytz.timezone('Europe/Berlin').localize(datetime(2030, 7, 1))",
    ],
    "int | bool | float | str": ["Rank.SEVEN", "Shade.DARK"],
    "Any": [
        "Shade.DARK",
        "Point(Rank.SEVEN, 2)",
        "pytz.FixedOffset(60).localize(datetime(2030, 1, 1))",
    ],
}
"""For level 6: further values of some leaves, which come back as equal ones."""
STORED_AS = {"Rank": int, "Rights": int, "Shade": str, "Text": str, "Point": tuple}
FOREIGN_ZONES = ("dateutil", "pytz")
STRANGERS_AT_6 = [
    *("2**64", "'\\ud800'", "b'a'", "None", "Decimal(1)", "float('nan')", "1j"),
    *("Shade.DARK", "Rank.SEVEN", "Text('z')", *SUBSTITUTED["datetime"]),
]
"""What these come back as does not depend on the declared type."""
COMMON = """
import dateutil.tz, pytz
class Shade(enum.StrEnum):
    DARK = "z"
class Rank(enum.IntEnum):
    SEVEN = 7
class Rights(enum.IntFlag):
    READ = 4
    WRITE = 8
Point = namedtuple("Point", "x y")
class Colour(enum.StrEnum):
    RED = "a"
    BLUE = "b"
class Size(enum.IntEnum):
    SMALL = 1
class Text(str): ...
HOOKS = []
"""
RECORDS = [
    "@dataclass(frozen={frozen})\nclass {name}:",
    "@dataclass(frozen={frozen}, slots=True)\nclass {name}:",
    "@attrs.define(frozen={frozen})\nclass {name}:",
    "class {name}(msgspec.Struct, frozen={frozen}, tag=True, rename='upper'):",
    "class {name}(msgspec.Struct, frozen={frozen}, array_like=True):",
    "class {name}(msgspec.Struct, frozen={frozen}, forbid_unknown_fields=True):",
    "class {name}(NamedTuple):",
]
HOOK = "    def __{}post_init__(self): HOOKS.append(1)"


class Draws:
    def __init__(self, seed):
        self.rng = Random(seed)
        self.level = (5, 6, 5, NEWEST.number)[seed % 4]
        more = SUBSTITUTED if self.level >= 6 else {}
        self.leaves = [one._replace(values=more.get(one.hint, []) + one.values) for one in LEAVES]
        self.definitions = ["import attrs", COMMON]

    def some(self, of):
        return self.rng.choices(of.values, k=self.rng.randrange(4))

    def type(self, depth, *, hashable=False):
        rng = self.rng
        if depth == 0 or rng.random() < 0.3:
            return rng.choice([leaf for leaf in self.leaves if leaf.is_hashable or not hashable])
        form = rng.choice(
            ["tuple", "pair", "frozenset", "record", "record"] + [""] * 4 * (not hashable)
        )
        item = self.type(depth - 1, hashable=hashable or form == "frozenset")
        lists = [f"[{', '.join(self.some(item))}]" for _ in range(4)]
        if form in {"tuple", "frozenset"}:
            hint = f"tuple[{item.hint}, ...]" if form == "tuple" else f"frozenset[{item.hint}]"
            return Type(hint, [f"{form}({one})" for one in lists], item.is_hashable)
        other = self.type(depth - 1, hashable=hashable or not form)
        pairs = [(rng.choice(other.values), rng.choice(item.values)) for _ in range(4)]
        if form == "pair":
            made = rng.choice(["", "Point"]) if self.level >= 6 else ""
            values = [f"{made}({a}, {b})" for a, b in pairs]
            return Type(f"tuple[{other.hint}, {item.hint}]", values)
        if form == "record":
            return self.record(other, item, pairs, hashable)
        return rng.choice(self.mutable(item, lists, other, pairs))

    def mutable(self, item, lists, key, pairs):
        name = f"Keyed{len(self.definitions)}"
        self.definitions.append(
            f"class {name}(TypedDict, total=False):\n a: {key.hint}\n b: {item.hint}"
        )
        items = "[" + ", ".join(f"({a}, {b})" for a, b in pairs) + "]"
        mappings = ["{}", f"dict({items})", f"OrderedDict({items})", f"defaultdict(list, {items})"]
        return [
            Type(f"list[{item.hint}] | None", [*lists, "None"]),
            Type(f"Sequence[{item.hint}]", [*lists, *(f"tuple({one})" for one in lists)]),
            Type(f"set[{key.hint}] | None", [f"set([{', '.join(self.some(key))}])", "set()"]),
            Type(f"dict[{key.hint}, {item.hint}] | None", mappings),
            Type(name, ["{}", *(f"dict(b={b}, a={a})" for a, b in pairs)]),
        ]

    def record(self, first, second, pairs, hashable):
        name, head = f"Record{len(self.definitions)}", self.rng.choice(RECORDS)
        constants = [one for one in second.values if second in self.leaves and second.is_hashable]
        default = f" = {self.rng.choice(constants)}" if constants else ""
        lines = [head.format(name=name, frozen=hashable or self.rng.random() < 0.3)]
        lines += [f"    a: {first.hint}", f"    b: {second.hint}{default}"]
        if self.rng.random() < 0.5:
            lines.append(HOOK.format("attrs_" if "attrs" in head else ""))
        self.definitions.append("\n".join(lines))
        return Type(name, [f"{name}({a}, {b})" for a, b in pairs])


CLASS = """
class Base(Replicated):
    single: {value.hint} = {value.values[0]}
    table: dict[{key.hint}, {value.hint}]
    members: set[{key.hint}]
    queue: list[{value.hint}]

    @command
    def assign(self, value: {value.hint}) -> {value.hint}:
        self.single, old = value, self.single
        return old
    @command
    def put(self, key: {key.hint}, value: {value.hint} = {value.values[0]}) -> int:
        self.table[key] = value
        self.members.add(key)
        self.queue.append(value)
        return len(self.table)
    @command
    def take(self, key: {key.hint}) -> tuple[{value.hint}, {value.hint}]:
        found = self.table.pop(key)
        self.members.remove(key)
        return found, self.queue.pop(0)
    @command
    def run(self, code: str) -> None:
        exec(code, globals(), dict(self=self))
    @query
    def has(self, code: str) -> tuple[bool, bool]:
        return eval(code) in self.table, eval(code) in self.members
    @query
    def everything(self) -> tuple[
        tuple[{value.hint}], dict[{key.hint}, {value.hint}], set[{key.hint}], list[{value.hint}]
    ]:
        return (self.single,), self.table, self.members, self.queue
"""
SUBCLASSES = [
    "class Shop(Base): ...",
    "class Shop(Base):\n def put(self, *a, **k): return -super().put(*a, **k)",
    "class Mix:\n def take(self, key): return super().take(key)[::-1]\nclass Shop(Mix, Base): ...",
    "class Shop(Base):\n @command\n def run(self, code: str) -> None: Base.run(self, code)",
]
FILL = "self.table.update(dict.fromkeys(self.members, self.single)); self.queue += [self.single]"
"""Keeps `take` from failing half-way, which only the replicated object would undo."""
STORES = [
    ("single", "self.single = {}"),
    ("queue", "self.queue.append({})"),
    ("members", "self.members.add({}); " + FILL),
]


def spelled(value):
    """Return a text that differs for values of another type or meaning; sets have no order."""
    if (name := type(value).__name__) in STORED_AS:
        value = STORED_AS[name](value)
    if isinstance(value, datetime) and type(value.tzinfo).__module__.startswith(FOREIGN_ZONES):
        value = value.replace(tzinfo=timezone(value.utcoffset()))
    if isinstance(value, set | frozenset):
        return f"{type(value).__name__}{sorted(map(spelled, value))}"
    if isinstance(value, dict):
        return f"{type(value).__name__}{spelled([*value.items()])}"
    if (
        isinstance(value, msgspec.Struct)
        or is_dataclass(value)
        or hasattr(value, "__attrs_attrs__")
    ):
        return f"{type(value).__name__}{spelled([value.a, value.b])}"
    if isinstance(value, list | tuple):
        return f"{type(value).__name__}({', '.join(map(spelled, value))})"
    return repr(value)


def outcome(target, method, sources, scope):
    arguments = [eval(source, scope) for source in sources]
    try:
        return spelled(getattr(target, method)(*arguments))
    except LookupError as error:
        return type(error).__name__
    except zraft.CommandError as refusal:
        return str(refusal)


def compare(seed):
    draws = Draws(seed)
    rng, key, value = draws.rng, draws.type(2, hashable=True), draws.type(3)
    source = [*draws.definitions, CLASS.format(key=key, value=value), rng.choice(SUBCLASSES)]
    kind = class_from("\n".join(source))
    scope = vars(sys.modules[kind.__module__])
    try:
        plain, logged = kind(), Logged(kind, draws.level)
    except ConfigError as refusal:  # an initial value has to fit the levels before 5 too
        if "Shop.single" in refusal.what and "unhashable" in refusal.why:
            return
        raise
    for _ in range(40):
        a_key, a_value, stranger = map(rng.choice, (key.values, value.values, STRANGERS))
        stored = rng.choice(STRANGERS_AT_6) if draws.level >= 6 else stranger
        field, store = rng.choice(STORES)
        method, *sources = rng.choice(
            [
                ("assign", a_value),
                ("put", a_key),
                ("put", a_key, a_value),
                ("take", a_key),
                ("has", repr(a_key)),
                ("has", repr(stranger)),
                ("run", repr(store.format(stored))),
                ("everything",),
            ]
        )
        answer = outcome(logged.proxy, method, sources, scope)
        if method != "run" or not answer.endswith(f"of the wrong type into {field}"):
            assert answer == outcome(plain, method, sources, scope), (method, sources)
        if rng.random() < 0.1:
            before = logged.replica.digest()
            logged.replica = rng.choice([logged.restored, logged.replayed])()
            assert logged.replica.digest() == before
    expected = spelled(deepcopy(plain.everything()))
    scope["HOOKS"].clear()
    assert spelled(logged.proxy.everything()) == expected
    assert scope["HOOKS"] == [], "a hook ran again"


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    "first",
    [0, 20, *(pytest.param(n, marks=pytest.mark.thorough) for n in range(240, 440, 20))],
)
def test_the_replicated_object_answers_as_the_plain_one(first):
    for seed in range(first, first + 20):
        try:
            compare(seed)
        except BaseException as error:
            error.add_note(f"seed {seed}")
            raise
