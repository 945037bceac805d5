"""At level 5, a value comes back as it was, or is refused by name."""

import sys

import msgspec
import pytest

import zraft
from tests.support.objects import Logged, class_from
from zraft.core.model import Command
from zraft.machine.objects.calls import describe_call, encode_call
from zraft.machine.objects.tags import tag
from zraft.protocol.entries import pack

SHOP = """
import functools, re, types

class Colour(enum.StrEnum):
    RED = "red"

@dataclass
class Account:
    owner: str
    balance: int = field(init=False)
    def __post_init__(self):
        self.balance = 0

@dataclass
class Savings(Account): ...

class Doubled(msgspec.Struct, frozen=True):
    price: int
    def __post_init__(self):
        msgspec.structs.force_setattr(self, "price", self.price * 2)

@dataclass
class Checked:
    size: int
    def __post_init__(self):
        if self.size < 0:
            raise ValueError("negative")
        self.history = [self.size]

@dataclass
class Rule:
    text: str
    def __post_init__(self):
        self.pattern = re.compile(self.text)
    @functools.cached_property
    def upper(self):
        return self.text.upper()

@dataclass(frozen=True)
class Name:
    text: str
    note: str = field(default="", compare=False)

@dataclass
class Tagged:
    fixed: frozenset[str] = frozenset("abcdefghij")
    own: set[str] = field(default_factory=set)
    text: str = ""

@dataclass(eq=False)
class Unique: ...

class Tree(msgspec.Struct):
    children: list["Tree"] = []
    note: str | msgspec.UnsetType = msgspec.UNSET

class Elsewhere(tzinfo):
    def utcoffset(self, _): return timedelta(hours=1)
    def tzname(self, _): return "here"

class Shop(Replicated):
    thing: {hint} = {initial}
    orders = []

    @command
    def run(self, code: str) -> None:
        exec(code, globals(), dict(self=self))

    @query
    def ask(self, code: str) -> str:
        return repr(eval(code, globals(), dict(self=self)))

    @command
    def swap(self, new: {hint}) -> {hint}:
        self.thing, old = new, self.thing
        return old
"""


def shop(hint, initial, level=5):
    return Logged(class_from(SHOP.format(hint=hint, initial=initial)), level)


def value_of(source):
    return eval(source, vars(sys.modules["shop"]))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("hint", "initial", "change", "question"),
    [
        ("Account", "Account('ada')", "self.thing.balance += 5", "self.thing"),
        ("list[Doubled]", "[Doubled(1)]", "self.thing.append(Doubled(3))", "self.thing"),
        ("Checked", "Checked(1)", "self.thing.size -= 1", "self.thing"),
        ("Checked", "Checked(1)", "self.thing.history.append((2,))", "self.thing.history"),
        ("Rule", "Rule('a')", "self.thing = Rule(self.thing.upper)", "self.thing.pattern"),
        ("Tree", "Tree(note='root')", "self.thing.children += [Tree([Tree()], 'x')]", "self.thing"),
        ("float", "0", "self.thing += 1", "self.thing"),
        ("float", "0.0", "self.thing = -self.thing", "self.thing"),
        ("dict[str, set[int]]", "{'a': {1}}", "self.thing['a'].add(2)", "self.thing"),
        ("dict[str, Any]", "{}", "self.thing.setdefault('n', Counter())['x'] += 1", "self.thing"),
        ("dict[float, int]", "{1: 0}", "self.thing[1.0] += 1; self.thing[True] += 1", "self.thing"),
        (
            "dict[int, int]",
            "{1: 0}",
            "self.thing[Decimal(1)] += 1",
            "self.thing, 1.5 in self.thing",
        ),
        ("dict[bool, int]", "{True: 0}", "self.thing[1] += 1", "self.thing, 0.0 in self.thing"),
        ("dict[str, int]", "{'red': 0}", "self.thing[Colour.RED] += 1", "self.thing"),
        ("dict[Colour, int]", "{Colour.RED: 0}", "self.thing['red'] += 1", "self.thing"),
        ("dict[Name, int]", "{Name('a', 'x'): 0}", "self.thing[Name('a')] += 1", "self.thing"),
        ("set[UUID]", "{UUID(int=1)}", "self.thing.discard(str(UUID(int=1)))", "self.thing"),
        (
            "set[Decimal]",
            "set()",
            "self.thing |= {Decimal('1.0')}; self.thing.add(1)",
            "self.thing",
        ),
        ("set[frozenset[int]]", "{frozenset([1])}", "self.thing.discard({1})", "self.thing"),
        ("set[int]", "{1}", "self.thing.add(2)", "self.thing & {1}, self.thing.copy()"),
        ("Any", "None", "self.thing = types.MappingProxyType({1: (2,)})", "self.thing"),
        ("frozenset[int]", "frozenset()", "self.thing = {2: 0, 1: 0}.keys()", "self.thing"),
        ("list[int]", "[1]", "self.thing *= 2", "self.thing, self.thing < [2], 2 * self.thing"),
        ("dict[int, int]", "{2: 1}", "self.thing[1] = 0", "[*reversed(self.thing.items())]"),
        ("int", "1", "self.thing += 1", "vars(self)['thing'], type(self).thing, self.orders"),
    ],
)
@pytest.mark.parametrize("level", [5, 6])
def test_it_answers_as_the_plain_object(hint, initial, change, question, level):
    logged = shop(hint, initial, level)
    plain = logged.kind()
    for successor in (logged.restored, logged.replayed, logged.restored):
        plain.run(change)
        logged.proxy.run(change)
        assert logged.proxy.ask(question) == plain.ask(question)
        logged.replica = successor()


@pytest.mark.parametrize(
    ("hint", "initial", "change", "why"),
    [
        ("str", "''", "self.thing = Colour.RED", "got `Colour` (use its `.value`, or declare"),
        ("Account", "Account('')", "self.thing = Savings('')", "got `Savings`"),
        ("Account", "Account('')", "self.thing = dict(owner='', balance=1)", "got `dict`"),
        ("Account", "Account('')", "del self.thing.owner", "Account.owner"),
        ("Rule", "Rule('a')", "self.thing.text = 'b'", "Rule.pattern"),
        ("Any", "None", "self.thing = [Name('a')]", "declare its type"),
        ("Any", "None", "self.thing = defaultdict(lambda: 1)", "factory"),
        ("Any", "None", "self.thing = datetime(2030, 1, 1, tzinfo=Elsewhere())", "ZoneInfo"),
        ("Any", "None", "self.thing = []; self.thing.append(self.thing)", "contains itself"),
        ("Any", "None", "self.thing = types.MappingProxyType(Counter())", "proxy of a dict"),
        ("Decimal", "0", "self.thing = 0.1", "got `float`"),
        ("dict[str, int]", "{}", "self.thing = Counter('a')", "got Counter"),
        ("dict[float, int]", "{}", "self.thing[float('nan')] = 1", "not equal to a copy"),
        ("set[Unique]", "set()", "self.thing.add(Unique())", "not equal to a copy"),
        ("set[str]", "set()", "self.thing |= {object()}", "got `object`"),
        ("set[str]", "set()", "try: self.thing.add(1)\nexcept Exception: pass", "got `int`"),
        (
            "Annotated[list[int], msgspec.Meta(max_length=1)]",
            "[1]",
            "self.thing *= 2",
            "max_length",
        ),
    ],
)
def test_what_would_come_back_changed_is_refused_with_the_name_of_its_field(
    hint, initial, change, why
):
    logged = shop(hint, initial)
    before = logged.replica.machine.digest()
    with pytest.raises(zraft.CommandError, match=r"of the wrong type into thing$"):
        logged.proxy.run(change)
    assert why in str(logged.bugs[-1].__cause__), "the node's log says why"
    assert logged.replica.machine.digest() == before


@pytest.mark.parametrize(
    ("change", "text"),
    [("del self.thing", "deleted the field thing"), ("self.orders.append(1)", "set orders, which")],
)
def test_a_change_that_no_snapshot_would_hold_is_refused(change, text):
    logged = shop("int", "0")
    with pytest.raises(zraft.CommandError, match=text):
        logged.proxy.run(change)
    assert logged.proxy.ask("self.thing, self.orders") == "(0, [])"


@pytest.mark.parametrize(("hint", "initial"), [("dict[int, int]", "{1: 1}"), ("set[int]", "{1}")])
def test_a_collection_that_changes_size_ends_its_loop_as_in_python(hint, initial):
    logged = shop(hint, initial)
    for target in (logged.kind(), logged.proxy):
        with pytest.raises(RuntimeError):
            target.run("for _ in self.thing: self.thing.clear()")


@pytest.mark.parametrize("level", [5, 6])
def test_an_argument_that_would_arrive_changed_is_refused_from_level_5_on(level):
    logged = shop("list[str]", "[]", level=4)
    logged.proxy.swap(value_of("[Decimal(1)]"))
    logged.raise_to(level)
    with pytest.raises(zraft.CommandError, match=r"swap\(\), argument new .* got `Decimal`"):
        logged.proxy.swap(value_of("[Decimal(1)]"))
    with pytest.raises(TypeError, match=r"Shop.swap\(\), argument new: Expected `str`"):
        logged.proxy.swap([1])
    assert logged.proxy.swap([]) == ["1"]


def test_the_sets_of_a_default_have_the_same_order_in_every_process():
    logged = shop("Tagged", "Tagged()")
    assert logged.proxy.ask("''.join(self.thing.fixed)") == "'abcdefghij'"
    logged.proxy.run(
        "self.thing.own.update('jihgfedcba'); self.thing.text = ''.join(self.thing.own)"
    )
    assert logged.proxy.ask("self.thing.text") == "'abcdefghij'"


def test_an_initial_value_that_would_be_converted_is_refused_unless_it_has_been_before():
    new, old = shop("str", "Colour.RED"), shop("str", "Colour.RED", level=4)
    with pytest.raises(zraft.CommandError, match="thing, whose initial value has the wrong type"):
        new.proxy.ask("self.thing")
    new.proxy.run("self.thing = 'blue'")
    old.raise_to(5)
    assert (new.proxy.ask("self.thing"), old.proxy.ask("self.thing")) == ("'blue'", "'red'")


def test_equal_keys_stay_one_key_while_keys_come_and_go():
    logged = shop("dict[Decimal, int]", "{}")
    for turn in range(3):
        logged.proxy.run("for n in range(300): self.thing[Decimal(f'{n}.0')] = n")
        logged.proxy.run(f"for n in range({turn}, 300): del self.thing[Decimal(f'{{n}}.00')]")
        assert logged.proxy.ask("len(self.thing), 299 in self.thing") == f"({turn}, False)"


BERLIN = "datetime(2030, 1, 1, 1, tzinfo=ZoneInfo('Europe/Berlin'))"
UTC_MIDNIGHT = "datetime(2030, 1, 1, tzinfo=UTC)"


def test_a_new_client_works_with_a_cluster_below_level_5():
    logged = shop("dict[str, Any]", "{}", level=4)
    given = value_of(f"dict(a=(1, 2), b={BERLIN})")
    logged.proxy.swap(given)
    assert logged.proxy.swap({}) == value_of(f"dict(a=[1, 2], b={UTC_MIDNIGHT})")
    assert describe_call(encode_call(logged.kind, logged.kind.swap, {"a": (1,)})) == (
        "swap(new={'a': [1]})"
    )


def test_an_old_client_gets_results_that_it_can_read():
    logged = shop("Sequence[datetime]", f"({BERLIN},)")
    result = logged.append(Command(pack(("swap", 1, {"new": []})))).result
    assert result == pack((0, value_of(f"[{UTC_MIDNIGHT}]")))


@pytest.mark.parametrize(
    "data",
    [
        tag("set", [[1]]),
        tag("deque", 1),
        tag("dict", [[1], [], ""]),
        tag("datetime", ["2030-01-01", 0, "../../etc/passwd"]),
        tag("datetime", ["2030-01-01", 0, "Europe"]),
        tag("datetime", ["2030-01-01", 7, [2**62, ""]]),
        tag("Decimal", "x"),
        tag("object", 1),
        msgspec.msgpack.Ext(90, b""),
        msgspec.Raw(b"\x91" * 100 + b"\0"),
        msgspec.Raw(b"\x91" * 100_000 + b"\0"),
    ],
    ids=lambda _: "",
)
def test_malformed_arguments_are_refused_in_the_same_words(data):
    outcome = shop("Any", "None").append(Command(pack(("swap", 1, {"new": data}))))
    assert outcome.result == b"not a call that fits the replicated class"
