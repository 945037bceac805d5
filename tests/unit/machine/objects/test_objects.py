"""Replicated objects: what a call does to the fields, and what its caller gets."""

from __future__ import annotations

import re
import time
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path
from typing import Any
from uuid import UUID

import msgspec
import pytest

import zraft
from examples.inventory import Inventory, OutOfStock, Reservation
from tests.support.objects import Hosted
from zraft.errors import ConfigError, DecodeError
from zraft.machine.load import make_machine
from zraft.machine.objects.calls import describe_call, encode_call
from zraft.protocol.entries import pack

CTX = zraft.Ctx(1, 1, 0)


@dataclass
class Team:
    members: set[str] = field(default_factory=set)
    scores: list[float] = field(default_factory=list)


class Badge(msgspec.Struct, frozen=True, tag=True, rename="upper"):
    colours: frozenset[str]


class Late(zraft.CommandError):
    def __init__(self, who: str, minutes: int) -> None:
        super().__init__(f"{who} is late")
        self.minutes = minutes
        self.handle = object()


class Club(zraft.Replicated):
    """Runs the test's code, so that each case can be read where it is checked."""

    teams: dict[str, Team]
    waiting: list[str]
    badge: Badge | None = None
    anything: Any = None

    def __init__(self) -> None:
        self.fees: dict[tuple[str, int], float] = {("adult", 1): 10}
        self.__guests: set[str] = set()
        self.visits = 0

    @zraft.command
    def run(self, ctx: zraft.Ctx, code: str, given: Any = None) -> None:
        exec(code, globals(), {"self": self, "ctx": ctx, "given": given})

    @zraft.query
    def ask(self, code: str) -> Any:
        return eval(code, globals(), {"self": self})

    @zraft.command
    def admit(self) -> list[str]:
        admitted, self.waiting = self.waiting, []
        return admitted

    @zraft.command
    def report(self, size: int) -> bytes:
        self.visits += 1
        return bytes(size) if size else None  # type: ignore[return-value]  # the bug


@pytest.fixture
def club() -> Hosted[Club]:
    hosted = Hosted(Club)
    hosted.proxy.run("self.teams['red'] = Team({'ada'}, [1]); self.waiting += ['bo', 'cy']")
    return hosted


def test_typed_values_come_back_and_the_context_is_that_of_the_entry() -> None:
    inventory = Hosted(Inventory).proxy
    assert inventory.add("apple", count=3) == 3
    ticket = inventory.reserve({"apple": 2})
    assert isinstance(ticket, UUID)
    assert inventory.cancel(ticket) == Reservation({"apple": 2}, made_at=1.0)
    assert inventory.count("apple") == 3


def test_the_class_works_without_a_cluster() -> None:
    inventory = Inventory()
    inventory.add("apple", 3)
    assert inventory.reserve({"apple": 1}) != inventory.reserve({"apple": 1})
    assert (inventory.stock, Inventory().stock) == ({"apple": 1}, {})


def test_a_change_deep_inside_a_value_is_kept_and_hashed(club: Hosted[Club]) -> None:
    before = club.machine.digest()
    club.proxy.run("team = self.teams['red']; self.teams['red'].scores.pop(); team.scores += [7]")
    assert club.proxy.ask("self.teams['red'].scores") == [7.0]
    assert club.machine.digest() != before
    club.proxy.run("for team in self.teams.values(): team.scores[0] = 1")
    assert club.machine.digest() == before


def test_a_replaced_collection_can_still_be_read(club: Hosted[Club]) -> None:
    assert (club.proxy.admit(), club.proxy.admit()) == (["bo", "cy"], [])


def test_a_value_in_two_places_is_two_values_for_the_next_command(club: Hosted[Club]) -> None:
    """As it would be after a restore."""
    club.proxy.run("self.teams['blue'] = self.teams['red']")
    club.proxy.run("self.teams['blue'].members.clear()")
    assert club.proxy.ask("self.teams['red'].members") == ["ada"]


@pytest.mark.parametrize(
    ("code", "error", "text"),
    [
        ("raise ValueError('no')", ValueError, "^no$"),
        ("self.teams['green']", KeyError, "^'green'$"),
        ("int('x')", ValueError, "^$"),  # Python's own texts are not replicated
        ("UUID('x')", ValueError, "^$"),
        ("assert False, object()", AssertionError, "^$"),
        ("self.vists = 1", zraft.CommandError, "run set vists, which is not a declared field$"),
        ("self.visits = 'many'", zraft.CommandError, "the wrong type into visits$"),
        ("self.visits = 1 << 70", zraft.CommandError, "the wrong type into visits$"),
        ("self.waiting = 'bo'", zraft.CommandError, "the wrong type into waiting$"),
        ("self.teams['red'].members.add(1)", zraft.CommandError, "the wrong type into teams$"),
        ("a = self.anything = []; a.append(a)", zraft.CommandError, "wrong type into anything$"),
    ],
)
def test_a_command_that_fails_half_way_changes_nothing(
    club: Hosted[Club], code: str, error: type[Exception], text: str
) -> None:
    before = club.state()
    with pytest.raises(error) as raised:
        club.proxy.run(f"self.fees.clear(); self.teams['red'].scores.pop(); {code}")
    assert re.search(text, str(raised.value))
    assert club.state() == before
    assert len(club.bugs) == (not code.startswith("raise"))


@pytest.mark.parametrize("size", [0, 4 << 20])
def test_a_result_that_cannot_be_sent_undoes_the_command(club: Hosted[Club], size: int) -> None:
    with pytest.raises(zraft.CommandError, match="report returned"):
        club.proxy.report(size)
    assert club.proxy.ask("self.visits") == 0


def test_an_exception_arrives_with_its_class_and_its_data(club: Hosted[Club]) -> None:
    with pytest.raises(Late, match="bo is late") as raised:
        club.proxy.run("raise Late('bo', 5)")
    assert (raised.value.minutes, raised.value.handle) == (5, None)
    with pytest.raises(OutOfStock, match="raised Unknown"):
        club.proxy.run("class Unknown(OutOfStock): pass\nraise Unknown")
    with pytest.raises(Exception, match="raised SystemExit") as harmless:
        club.proxy.run("class SystemExit(Exception): pass\nraise SystemExit")
    assert not issubclass(harmless.type, SystemExit)


@pytest.mark.parametrize(
    "code", ["self.teams['red'].scores.pop()", "self.waiting.clear()", "self.admit()"]
)
def test_a_query_cannot_change_anything(club: Hosted[Club], code: str) -> None:
    before = club.state()
    with pytest.raises(zraft.CommandError, match="ask is a query, but changed"):
        club.proxy.ask(code)
    assert club.state() == before


def test_sets_have_an_order_that_does_not_depend_on_the_process(club: Hosted[Club]) -> None:
    letters = list("abcdefghijklmnop")
    club.proxy.run("self.teams['red'].members = set(given)", letters)
    club.proxy.run("self.badge = Badge(frozenset(given))", letters)
    club.proxy.run("self._Club__guests |= set(given)", letters)
    for one in ("self.teams['red'].members", "self.badge.colours", "self._Club__guests"):
        assert club.proxy.ask(f"list({one})") == letters


def test_a_restore_resets_the_fields_that_the_snapshot_lacks(club: Hosted[Club]) -> None:
    before = club.state()
    club.proxy.run("self.fees['adult', 1] += 1")
    with pytest.raises(DecodeError, match="hash"):
        club.machine.restore(before[:-1])
    assert club.proxy.ask("self.fees['adult', 1]") == 11
    club.machine.restore(before)
    assert club.proxy.ask("self.fees['adult', 1]") == 10


def test_wrong_arguments_are_refused_by_the_caller() -> None:
    inventory: Any = Hosted(Inventory).proxy
    with pytest.raises(TypeError, match=r"Inventory.add\(\), argument count: Expected `int`"):
        inventory.add("apple", "3")
    with pytest.raises(TypeError, match="missing a required argument"):
        inventory.add("apple")


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"\x93\xa1\xff\x01\x80",
        pack(("run", 1, {"code": 7})),
        pack(("run", 1, {"code": "", "given": msgspec.Raw(b"\x91" * 100 + b"\0")})),
        pack(("run", 1, {"code": "", "given": msgspec.Raw(b"\x91" * 100_000 + b"\0")})),
    ],
    ids=["empty", "not text", "wrong type", "deep", "deeper than the stack"],
)
def test_garbage_is_refused_in_the_same_words(club: Hosted[Club], body: bytes) -> None:
    with pytest.raises(zraft.CommandError, match=r"^not a call that fits the replicated class$"):
        club.machine.apply(CTX, body)


def test_only_marked_methods_can_be_called_and_only_as_what_they_are(club: Hosted[Club]) -> None:
    assert club.machine.apply(CTX, pack(("__init__", 1, {}))) == pack((2, 1))
    assert club.machine.query(CTX, pack(("admit", 1, {}))) == pack((2, 1))


def test_the_replicated_bytes_never_change() -> None:
    """Nodes with other versions of zraft and of Python must make the same."""
    shop = Hosted(Inventory)
    add = pack(("add", 1, {"sku": "a", "count": 3}))
    assert describe_call(add) == "add(sku='a', count=3)"
    assert shop.machine.apply(CTX, add) == b"\x92\x00\x03"
    assert str(shop.proxy.reserve({"a": 1})) == "3a9d4414-3f59-43a3-a5eb-862db64b7f00"
    assert shop.machine.digest() == 3850427704311769722
    assert shop.state()[-1] == pack(("stock", {b"\xa1a": b"\x02"}))
    random = zraft.Ctx(7, 2, 1500).random
    assert (random.randrange(1000), random.sample(range(9), 3)) == (576, [5, 8, 6])


def _untyped(self: object, count) -> None: ...  # type: ignore[no-untyped-def]
def _variadic(self: object, *counts: int) -> None: ...
async def _awaiting(self: object) -> None: ...


@pytest.mark.parametrize(
    ("body", "why"),
    [
        ({"__annotations__": {"total": int}}, "no initial value"),
        ({"__annotations__": {"files": list[Path]}}, "Path is not a type"),
        ({"__annotations__": {"total": int}, "total": "0"}, "Expected `int`"),
        ({"bad": zraft.command(_untyped)}, "count has no type"),
        ({"bad": zraft.command(_variadic)}, "sent by name"),
        ({"bad": zraft.command(_awaiting)}, "neither await"),
    ],
)
def test_a_class_that_cannot_be_replicated_is_refused(body: dict[str, Any], why: str) -> None:
    with pytest.raises(ConfigError, match=why):
        make_machine(type("Wrong", (Inventory,), body), "Wrong")


def inventory_of(count):
    machine = Hosted(Inventory).machine
    machine.level = 6
    rows = machine._rows("stock")
    for number in range(count):
        rows.put(pack(f"sku{number}"), b"\x01")
    return machine


def add_to_each(machine, numbers):
    """Return the processor time of these calls."""
    calls = [encode_call(Inventory, Inventory.add, f"sku{number}", 1) for number in numbers]
    began = time.thread_time()
    for call in calls:
        machine.apply(CTX, call)
        machine.digest()
    return time.thread_time() - began


@pytest.mark.thorough
def test_a_million_items_slow_down_neither_commands_nor_snapshots() -> None:
    """Only ratios count, in alternating rounds, so the speed of the machine does not matter."""
    small, large = inventory_of(1_000), inventory_of(1_000_000)
    rounds = [
        (add_to_each(small, range(500)), add_to_each(large, range(start, 1_000_000, 2_000)))
        for start in range(20)
    ]
    assert large._rows("stock").get(pack("sku2003")) == b"\x02"
    with_few, with_many = map(min, zip(*rounds, strict=True))
    assert with_many < 2 * with_few
    shares = []
    for _ in range(2):
        times = [time.thread_time(), *(time.thread_time() for _ in large.snapshot())]
        shares.append(max(end - began for began, end in pairwise(times)) / (times[-1] - times[0]))
    assert min(shares) < 0.25, "of a snapshot is written in one step"
