"""With a type, a job arrives as it was put, or converted as the guide says, or is refused."""

import datetime as dt
import enum
from dataclasses import dataclass, field, make_dataclass
from decimal import Decimal
from typing import Any, NamedTuple, TypedDict
from uuid import UUID
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pytest

from zraft.client.values.job_values import encode_job


@dataclass(frozen=True)
class Charge:
    account: str
    dry_run: bool = False


@dataclass(frozen=True)
class Partial(Charge):
    percent: int = 100


@dataclass(frozen=True)
class Refund:
    account: str


@dataclass
class Batch:
    charges: list[Charge]
    extra: Any = None


@dataclass
class Price:
    amount: int

    def __post_init__(self):
        self.amount *= 100


class Urgent(Charge):
    pass


@dataclass
class Order:
    prices: list[Price]
    charge: Charge | None
    count: int = field(default=0, init=False)

    def __post_init__(self):
        self.count, self.prices = len(self.prices), self.prices[-1:]
        self.charge = self.charge or Charge("shop")


@dataclass
class Tidy:
    name: str
    cache: object = field(default=None, compare=False)

    def __post_init__(self):
        self.name = self.name.lower()


@attrs.define
class Attributed:
    account: str


class Renamed(msgspec.Struct, rename="camel", tag=True, omit_defaults=True):
    user_name: str
    tries: int = 0


class Row(msgspec.Struct, array_like=True):
    x: int


class Point(NamedTuple):
    x: int
    y: int = 0


class Size(NamedTuple):
    width: int
    height: int


class Fields(TypedDict):
    account: str


class Colour(enum.Enum):
    RED = "red"


TWICE = dt.datetime(2027, 10, 31, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (Charge, Charge("ada")),
        (Charge, {"account": "ada"}),
        (Charge | None, None),
        (dict, Charge("ada")),
        (Fields, Refund("ada")),
        (Batch, Batch([Charge("ada")], extra=(Refund("ada"), {1}))),
        (Batch, Batch([{"account": "ada"}])),
        (Tidy, Tidy("Ada", cache=3)),
        (Attributed, Attributed("ada")),
        (Renamed, Renamed("ada")),
        (Renamed, {"type": "Renamed", "userName": "ada"}),
        (dict, Renamed("ada")),
        (Row, [1]),
        (list, Row(1)),
        (Point, (1,)),
        (tuple[int, int], Point(1, 2)),
        (list[int], {1, 2}),
        (set[int], [2, 1, 2]),
        (frozenset[Charge], {Charge("ada"), Charge("grace")}),
        (dict[UUID, Colour], {str(UUID(int=10)).upper(): "red"}),
        (dict[str, int], {"b": 1, "a": 2}),
        (str, Colour.RED),
        (float, 1),
        (float, 2**53 + 1),
        (Fields, {"account": "ada", "more": 1}),
        (list[Charge], [{"account": "ada", "dry_run": True, "more": 1}]),
        (Charge, Urgent("ada")),
        (set[Charge], {Urgent("ada")}),
        (set[tuple[int, Decimal]], {(1, Decimal("9.90"))}),
        (set[tuple[int, tuple[int]]], [(1, [2])]),
        (set[dt.datetime], {TWICE}),
        (set[UUID], {UUID(int=7), str(UUID(int=8))}),
        (Price, {"amount": 5}),
        (Order, {"prices": [{"amount": 2}, {"amount": 1}], "charge": None, "more": 1}),
        (float, float("nan")),
        (Decimal, Decimal("NaN")),
        (Decimal, 9.9),
        (dt.datetime, TWICE),
        (dt.date, "2030-01-02"),
        (bytes, bytearray(b"x")),
        (msgspec.Raw, [1, 2, 3]),
    ],
)
def test_a_value_that_arrives_whole_is_stored_as_without_a_type(kind, value):
    assert encode_job(value, kind) == msgspec.msgpack.encode(value, enc_hook=str.__str__)


@pytest.mark.parametrize(
    ("kind", "value", "text"),
    [
        (Charge, Partial("ada", percent=10), "percent` would be lost"),
        (Charge, Refund("ada"), "is a Refund"),
        (Charge, Attributed("ada"), "is a Attributed"),
        (Charge, {"account": "ada", "dryrun": True}, r"`\$.dryrun` would be lost"),
        (Batch, Batch([Charge("ada"), Refund("ada")]), r"`\$.charges\[1\]` is a Refund"),
        (dict[str, Charge], {"a": Partial("ada")}, "percent` would be lost"),
        (set[Charge], {Refund("ada")}, "would arrive changed"),
        (set, {Decimal("9.90"), 1}, "would arrive changed"),
        (frozenset[str], [UUID(int=7)], "would arrive changed"),
        (set[tuple[int, str]], {(1, dt.date(2030, 1, 2))}, "would arrive changed"),
        (Price, Price(5), "is 500, and would arrive as 50000"),
        (Fields, Charge("ada"), "dry_run` would be lost"),
        (Order, {"prices": [Price(5)], "charge": None}, "would arrive as 50000"),
        (Order, {"prices": [], "charge": Refund("ada")}, "is a Refund"),
        (Order, {"prices": [], "charge": {"account": "ada", "dryrun": True}}, "would be lost"),
        (Renamed, {"userName": "ada", "user_name": "grace"}, "would be lost"),
        (Row, [1, 2], "has 2 items"),
        (Point, Size(1, 2), "is a Size"),
        (dict[float, int], {2**53: 1, 2**53 + 1: 2}, "would arrive as 2"),
    ],
)
def test_a_value_that_would_arrive_changed_is_refused(kind, value, text):
    with pytest.raises(TypeError, match=text):
        encode_job(value, kind)


def test_the_boolean_of_numpy_is_not_taken_for_pythons():
    boolean = type("bool", (), {"__module__": "numpy"})
    with pytest.raises(TypeError, match=r"type numpy\.bool is unsupported; convert"):
        encode_job(boolean(), Any)


@pytest.mark.parametrize("kind", [Any, dict, dict[str, list[Any]]])
@pytest.mark.parametrize(
    "part",
    [
        Decimal("9.90"),
        UUID(int=7),
        dt.date(2030, 1, 2),
        dt.time(9, 30),
        dt.timedelta(hours=1),
        dt.datetime.fromisoformat("2030-01-02T09:30"),
        {UUID(int=7): "as a key"},
        make_dataclass("Record", ["price"])(Decimal("9.90")),
    ],
    ids=lambda part: type(part).__name__,
)
def test_a_value_that_would_arrive_as_text_is_refused(kind, part):
    with pytest.raises(TypeError, match=r"\$\['parts'\]\[0\].* would arrive as the text"):
        encode_job({"parts": [part]}, kind)
