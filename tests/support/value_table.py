"""Values that do not have exactly their declared type, in each place of a replicated class.

Releases run this file too. It then reads rows and logs from stdin, and writes what it made of them.
"""

import sys
import warnings
from contextlib import suppress
from types import ModuleType
from typing import NamedTuple

import msgspec

import zraft
from zraft.core.model import Command, EntryType
from zraft.machine.objects.calls import decode_result, encode_call
from zraft.machine.objects.machine import ObjectMachine
from zraft.machine.replica import Replica

try:
    from zraft.protocol.entries import EntryCodec, pack
except ImportError:  # 0.4.3 runs this file too
    from zraft.wire_entry import EntryCodec, pack

DEFINITIONS = """
import array, enum, http, msgspec, pathlib, pytz, types
from collections import *
from dataclasses import dataclass, field
from datetime import *
from dateutil import tz
from decimal import Decimal
from typing import Annotated, Any, Literal, Mapping, NamedTuple, Sequence, TypedDict
from uuid import UUID
from zoneinfo import ZoneInfo
from zraft import Replicated, command

class Colour(enum.StrEnum):
    RED = "red"
class Shade(str, enum.Enum):
    RED = "red"
class Size(enum.IntEnum):
    SMALL = 1
class Access(enum.IntFlag):
    READ = 1
    WRITE = 2
class Ratio(float, enum.Enum):
    HALF = 0.5
class Magic(bytes, enum.Enum):
    ZIP = b"PK"
class Plain(enum.Enum):
    RED = "red"
class Text(str): ...
class Labelled(str):
    def __init__(self, _): self.label = "lost"
class Count(int): ...
class Real(float): ...
class Blob(bytes): ...
class Money(Decimal): ...
class Id(UUID): ...
class Stamp(datetime): ...
class Day(date): ...
class Noon(time): ...
class Span(timedelta): ...
class Pair(tuple): ...
class Row(list): ...
class Table(dict): ...
class Bag(set): ...
class Sealed(frozenset): ...
class Line(deque): ...
class Several(dict):
    def items(self): return [(key, values[0]) for key, values in super().items()]
class Point(NamedTuple):
    x: int
    y: int
class Corner(Point): ...
class Film(TypedDict):
    name: str
class Offset(tzinfo):
    def utcoffset(self, moment): return timedelta(hours=moment.month)
    def dst(self, moment): return None

@dataclass(frozen=True)
class Task:
    state: str = Colour.RED
    size: int = 0
@dataclass(frozen=True)
class Urgent(Task): ...
class Slot(msgspec.Struct, frozen=True, array_like=True):
    state: str = Colour.RED
    size: int = 0
@dataclass
class Leaf:
    name: str
    weight: float = 0.0
@dataclass
class Branch:
    leaves: list[Leaf]
    def __post_init__(self):
        for leaf in self.leaves:
            leaf.parent = self
@dataclass
class Derived:
    name: str
    def __post_init__(self):
        self.names = [self.name]
        self.shout = self.name.upper

NOON = datetime(2030, 7, 1, 12)
TWICE = datetime(2030, 10, 27, 2, 30)
BERLIN = "Europe/Berlin"
"""

TIMES = [
    "NOON.replace(tzinfo=tz.gettz(BERLIN))",
    "NOON.replace(tzinfo=tz.tzoffset(None, 3601))",
    "NOON.replace(tzinfo=tz.UTC)",
    "NOON.replace(tzinfo=Offset())",
    "NOON.replace(tzinfo=ZoneInfo(BERLIN), fold=1)",
    "NOON.replace(tzinfo=timezone(timedelta(hours=2)))",
    "pytz.timezone(BERLIN).localize(NOON)",
    "pytz.timezone(BERLIN).localize(TWICE, is_dst=False)",
    "pytz.FixedOffset(90).localize(NOON)",
    "pytz.utc.localize(NOON)",
    "Stamp(2030, 1, 1, tzinfo=tz.gettz(BERLIN))",
]
MAPPINGS = [
    "{Colour.RED: Size.SMALL}",
    "Counter([Colour.RED])",
    "OrderedDict(a=Size.SMALL)",
    "defaultdict(int, a=Size.SMALL)",
    "defaultdict(lambda: 1, a=1)",
    "Table(a=1)",
    "UserDict(a=1)",
    "ChainMap({'a': 1})",
    "types.MappingProxyType(Counter('a'))",
]

EQUAL = {
    ("str", "''"): ["Colour.RED", "Shade.RED", "Text('a')"],
    ("int", "0"): ["Size.SMALL", "Access(3)", "http.HTTPStatus.OK", "Count(1)", "True"],
    ("float", "0.0"): ["Size.SMALL", "Ratio.HALF", "Real(0.1)"],
    ("bytes", "b''"): ["Magic.ZIP", "Blob(b'a')", "memoryview(b'a')"],
    ("Decimal", "Decimal()"): ["Size.SMALL", "0.5", "Money('1.10')"],
    ("UUID", "UUID(int=0)"): ["Id(int=1)"],
    ("datetime", "NOON"): TIMES,
    ("date", "date.min"): ["Day(2030, 1, 1)"],
    ("time", "time()"): [
        "time(1, tzinfo=tz.tzoffset('A', 60))",
        "time(1, tzinfo=tz.gettz(BERLIN))",
        "Noon(12)",
    ],
    ("timedelta", "timedelta()"): ["Span(1, 2, 3)"],
    ("Colour", "Colour.RED"): ["'red'", "Shade.RED"],
    ("Size | float", "0.5"): ["1", "Access.READ", "Ratio.HALF"],
    ("int | bool | str | None", "None"): ["True", "Size.SMALL", "Colour.RED"],
    ("Literal['red', 1]", "1"): ["Colour.RED", "Size.SMALL"],
    ("Annotated[str, msgspec.Meta(max_length=3)]", "''"): ["Colour.RED"],
    ("tuple[int, int]", "(0, 0)"): ["Point(1, 2)", "Pair([1, Size.SMALL])"],
    ("tuple[int, ...] | None", "None"): ["Point(1, Size.SMALL)"],
    ("Point", "Point(0, 0)"): ["(1, 2)", "Corner(1, 2)", "Point(1, Size.SMALL)"],
    ("list[str]", "[]"): ["[Colour.RED]", "Row(['a'])", "UserList([Colour.RED])"],
    ("Sequence[int]", "[]"): ["Point(1, 2)", "UserList([1])", "Line([1], 2)", "deque([True], 2)"],
    ("set[str]", "set()"): [
        "{Colour.RED, *'abcdef'}",
        "Bag('abcdef')",
        "frozenset('abcdef')",
        "Sealed('abcdef')",
        "dict.fromkeys('fedcba').keys()",
        "UserDict(b=1, a=2).keys()",
    ],
    ("frozenset[str]", "frozenset()"): ["Sealed('abcdef')", "{Colour.RED: 0}.keys()"],
    ("frozenset[tuple[str, int]]", "frozenset()"): ["{'a': 1}.items()"],
    ("dict[str, int]", "{}"): MAPPINGS,
    ("Mapping[str, int]", "{}"): MAPPINGS,
    ("Film", "{'name': ''}"): ["{'name': Colour.RED}", "OrderedDict(name='a')"],
    ("Task", "Task()"): ["Task(size=Size.SMALL)", "Task(Shade.RED)"],
    ("Slot", "Slot()"): ["Slot(size=1)"],
    ("Branch", "Branch([])"): ["Branch([Leaf(Colour.RED, 1)])"],
    ("Derived", "Derived('')"): ["Derived(Colour.RED)"],
    ("Any", "None"): [
        "Colour.RED",
        "Access(3)",
        "Point(1, 2)",
        "[(Colour.RED, {1})]",
        TIMES[0],
        MAPPINGS[4],
    ],
}
"""For a type and a value of it, the values whose stored form equals them."""

BEHAVING = {
    TIMES[0],
    TIMES[3],
    TIMES[10],
    "time(1, tzinfo=tz.gettz(BERLIN))",
    *MAPPINGS[4:],
    "Row(['a'])",
    "UserList([Colour.RED])",
    "UserList([1])",
    "Line([1], 2)",
    "Bag('abcdef')",
}
"""Those of them whose stored form has other methods or another time zone."""
ARGUMENTS = {"argument", "keyword"}

LOST = {
    ("str", "''"): ["Plain.RED", "Labelled('a')", "pathlib.PurePath('a')", "UUID(int=1)"],
    ("int", "0"): ["Colour.RED", "0.5", "Count(2**64)"],
    ("Decimal", "Decimal()"): ["0.1", "'1'"],
    ("UUID", "UUID(int=0)"): ["str(UUID(int=1))"],
    ("datetime", "NOON"): ["NOON.isoformat()"],
    ("date", "date.min"): ["NOON"],
    ("Plain", "Plain.RED"): ["'red'"],
    ("Annotated[str, msgspec.Meta(max_length=2)]", "''"): ["Colour.RED"],
    ("Point", "Point(0, 0)"): ["[1, 2]", "(1, 2, 3)"],
    ("Sequence[int]", "[]"): ["array.array('b', [1])"],
    ("Mapping[str, int]", "{}"): ["Several(a=[1, 2])"],
    ("Film", "{'name': ''}"): ["{'name': Colour.RED, 'year': 1}"],
    ("Task", "Task()"): ["Urgent()", "{'size': 1}"],
    ("Any", "None"): ["Plain.RED", "Task()"],
}
"""The values for which there is no such form."""

CLASSES = """
@dataclass
class Box:
    content: {hint}

class Shop(Replicated):
    single: {hint} = {plain}
    items: list[{hint}]
    nested: dict[str, list[tuple[{hint}]]]
    boxes: list[Box]
    table: dict[{hint}, int]
    members: set[{hint}]

    @command
    def run(self, code: str) -> bool:
        return bool(eval(code, globals(), dict(self=self, value={value})))
    @command
    def argument(self, value: {hint}) -> bool:
        return value == {value}
    @command
    def default(self, value: {hint} = {value}) -> bool:
        self.items = [value]
        return True
    @command
    def result(self) -> {hint}:
        return {value}

class Started(Replicated):
    single: {hint}

    def __init__(self):
        self.single = {value}
    @command
    def check(self) -> bool:
        return self.single == {value}
"""
STORES = {
    "field": ("setattr(self, 'single', value)", "self.single == value"),
    "item": ("self.items.append(value)", "self.items[-1] == value"),
    "nested": ("self.nested.update(a=[(value,)])", "self.nested['a'] == [(value,)]"),
    "record": ("self.boxes.append(Box(value))", "self.boxes[0].content == value"),
    "key": ("self.table.update({value: 1})", "[*self.table] == [value] and self.table[value]"),
    "member": ("self.members.add(value)", "[*self.members] == [value] and value in self.members"),
}


class Row(NamedTuple):
    hint: str
    plain: str
    value: str

    def __str__(self):
        return f"{self.value} as {self.hint}"

    @property
    def loses_behaviour(self):
        """Whether it is refused as an argument, and from level 10 on also in a field."""
        is_in_place_of_dict = self.hint == "Film" and not self.value.startswith("{")
        return self.value in BEHAVING or is_in_place_of_dict


def rows_of(table):
    return [Row(*declared, value) for declared, values in table.items() for value in values]


def scope_of(row):
    """Return the names of a module that has the classes for a row."""
    if "values" not in sys.modules:
        sys.modules["values"] = ModuleType("values")
        exec(DEFINITIONS, vars(sys.modules["values"]))
    scope = vars(sys.modules["values"])
    exec(CLASSES.format(**row._asdict()), scope)
    return scope


class Node:
    """A replica, with all that it applied and computed."""

    def __init__(self, kind):
        self.kind, self.replica = kind, Replica(ObjectMachine(kind))
        self.log, self.computed = [], []

    def apply(self, payload):
        self.log.append(payload)
        code, result = self.replica.apply(len(self.log), payload)[2:4]
        self.computed.append([int(code), result, self.replica.digest()])
        return code, result

    def append(self, *command):
        return self.apply(EntryCodec().encode(Command(*command), term=1, log_time_ms=1))

    def begin(self, level):
        """Append the level and the class, in a way that each release has."""
        options = {4: {}, 5: {"with_schema": True}}.get(
            level, {"with_schema": True, "level": level}
        )
        number, commands, *schema = self.replica.machine.describe(1, **options)
        names = [(name.encode(), since) for name, since in commands.items()]
        body = pack([level, b"0.%d.0" % level, number, names, *filter(None, schema)])
        self.append(body, EntryType.LEVEL)
        return self

    def call(self, name, *args, **kwargs):
        method = getattr(self.kind, name)
        code, result = self.append(encode_call(self.kind, method, *args, **kwargs))
        if code:
            raise zraft.InvalidCommand(result.decode())
        return decode_result(self.kind, method, result)

    def state(self):
        return [self.computed, [[*section] for section in self.replica.snapshot()]]


def try_everywhere(row, level):
    """Return for each place whether the value came back equal, or None if it was refused.

    Also return the nodes that ran the calls, by the name of their class.
    """
    scope = scope_of(row)
    value, shop = eval(row.value, scope), Node(scope["Shop"]).begin(level)
    nodes = {"Shop": shop}

    def initial():
        nodes["Started"] = Node(scope["Started"]).begin(level)
        return nodes["Started"].call("check")

    places = {
        "argument": lambda: shop.call("argument", value),
        "keyword": lambda: shop.call("argument", value=value),
        "default": lambda: shop.call("default") and shop.call("run", STORES["item"][1]),
        "result": lambda: shop.call("result") == value,
        "initial": initial,
    }
    for place, codes in STORES.items():
        if place not in {"key", "member"} or is_hashable(value):
            places[place] = lambda codes=codes: [shop.call("run", code) for code in codes][-1]
    answers = dict.fromkeys(places)
    with warnings.catch_warnings(action="ignore", category=RuntimeWarning):
        for place, attempt in places.items():
            with suppress(
                zraft.ZraftError,
                zraft.CommandError,
                TypeError,
                ValueError,
                AttributeError,
                RuntimeError,
            ):
                answers[place] = attempt()
    return answers, nodes


def is_hashable(value):
    with suppress(TypeError):
        return hash(value) is not None
    return False


def replay(row, name, log):
    """Return the results, the digests and the snapshot of a log; None if the class is refused."""
    try:
        node = Node(scope_of(row)[name])
    except (zraft.ZraftError, AttributeError):
        return None
    for payload in log:
        node.apply(payload)
    return node.state()


def report(row, level, logs):
    """Return the answers, the logs and the states of a row, and the states after other logs."""
    answers, nodes = try_everywhere(row, level)
    return {
        "answers": answers,
        "logs": {name: node.log for name, node in nodes.items()},
        "states": {name: node.state() for name, node in nodes.items()},
        "replayed": {name: replay(row, name, log) for name, log in logs.items()},
    }


if __name__ == "__main__":
    level, asked = msgspec.msgpack.decode(sys.stdin.buffer.read())
    reports = [report(Row(*row), level, logs) for row, logs in asked]
    sys.stdout.buffer.write(pack([zraft.__version__, reports]))
