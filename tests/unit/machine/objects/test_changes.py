"""From level 5 on, the log knows the signatures, types and initial values of its class."""

import re
from functools import partial

import pytest

from tests.support.objects import Logged, class_from
from tests.support.server_bench import ServerBench
from tests.unit.machine.objects.test_versions import Item, New, Old, call, install
from zraft.cluster.code.installed import check_layouts
from zraft.core.model import Settings
from zraft.errors import LevelError
from zraft.machine.objects.fields import new_rows
from zraft.machine.objects.machine import ObjectMachine

SHOP = """
class Size(enum.IntEnum):
    SMALL = 1
    LARGE = 2

class Spot(msgspec.Struct, array_like=True):
    shelf: int
    row: int = 0

class Sold(msgspec.Struct, tag=True): ...
class Lost(msgspec.Struct, tag=True): ...

@dataclass
class Item:
    price: int
    size: Size
    spot: Spot
    parts: list["Item"] = field(default_factory=list)
    note: str = ""

class Shop(Replicated):
    items: dict[str, Item]
    limit: int = 10
    table: list[int] = []
    last: Sold | None = None

    @command
    def add(self, sku: str, cost: int = 1) -> int:
        self.items[sku] = Item(cost, Size.SMALL, Spot(3))
        return len(self.items)

    @query
    def left(self) -> int:
        return self.limit - len(self.items)
"""


def changed(old, new, source=SHOP):
    assert old in source
    return class_from(source.replace(old, new))


def filled(source=SHOP, level=5):
    logged = Logged(class_from(source), level)
    assert [logged.proxy.add("a"), logged.proxy.add("b", 5)] == [1, 2]
    return logged


@pytest.mark.slow
@pytest.mark.parametrize(
    ("old", "new", "why"),
    [
        ("cost", "amount", "command add: argument cost is gone (new: argument amount)"),
        ("cost: int = 1", "cost: int", "the default of argument cost was 1, and is now missing"),
        ("cost: int = 1", "cost: int = 2", "the default of argument cost was 1, and is now 2"),
        ("cost: int = 1", "cost: int = 1, *, by: str", "command add: argument by is new"),
        ("cost: int = 1", "cost: int = 1, by: str = ''", "command add: argument by is new"),
        ("sku: str", "sku: UUID", "command add, argument sku: it was str, and is now uuid"),
        ("sku: str", "sku: Annotated[str, msgspec.Meta(min_length=2)]", "now str(min_length=2)"),
        ("1) -> int", "1) -> str", "command add, result: it was int, and is now str"),
        ("def add", "def put", "does not run version 1 of add"),
        ("@command", "@query", "does not run version 1 of add"),
        ("items", "articles", "field items is gone (new: field articles)"),
        ("limit: int", "limit: float", "field limit: it was int, and is now float"),
        ("dict[str, Item]", "dict[int, Item]", "field items, keys: it was str, and is now int"),
        ("Sold | None", "Sold | int | None", "field last: alternative int is new"),
        ("price: int", "cents: int", "field items, values: field price is gone"),
        ("price: int", "price: int\n    weight: int", "field weight is new"),
        ('note: str = ""', 'note: str = "-"', "the default of field note was '', and is now '-'"),
        ('= ""', '= ""\n    id: UUID = field(default_factory=uuid4)', "field id is new"),
        ('= ""', '= ""\n    def __post_init__(self): assert self.price < 5', "__post_init__"),
        ("    LARGE = 2\n", "", "field items, values, field size: member LARGE is gone"),
        ("LARGE = 2", "LARGE = 3", "the value of member LARGE was 2, and is now 3"),
        ("row: int = 0", "bay: int = 0\n    row: int = 0", "field row at 1 is gone"),
        (", array_like=True", "", "it was record(array_like), and is now record"),
    ],
)
def test_a_class_that_no_longer_fits_stops_and_names_the_change(old, new, why):
    logged, upgraded = filled(), filled(level=4)
    upgraded.raise_to(5)
    kind = changed(old, new)
    for start in (logged.replayed, logged.restored, upgraded.replayed, upgraded.restored):
        with pytest.raises(LevelError, match=re.escape(why)):
            start(kind)


@pytest.mark.parametrize("level", [5, 9])
@pytest.mark.parametrize(
    ("plain", "wrapped"),
    [
        ("items: dict[str, Item]", "items: Items = {}"),
        ("items: dict[str, Item]", "items: Annotated[dict[str, Item], 'a'] = {}"),
        ("items: dict[str, Item]", "items: collections.abc.MutableMapping[str, Item] = {}"),
        ("table: list[int]", "table: Table"),
    ],
)
def test_a_collection_cannot_change_between_many_rows_and_one(plain, wrapped, level):
    aliases = "import collections.abc\ntype Items = dict[str, Item]\ntype Table = list[int]\n"
    sources = [aliases + SHOP, aliases + SHOP.replace(plain, wrapped)]
    for old, new in (sources, sources[::-1]):
        logged = filled(old, level)
        logged.restored(class_from(old))
        why = f"field {plain[:5]}: .* stored differently"
        with pytest.raises(LevelError, match=why):
            logged.restored(class_from(new))
        with pytest.raises(LevelError, match=why):  # before a deploy
            check_layouts(ObjectMachine(class_from(new)), ObjectMachine(class_from(old)).layouts)


REFILL = """
type Stock = dict[str, int]

class Shop(Replicated):
    stock: Stock = {}
    queue: list[int]

    @command
    def refill(self) -> None:
        self.stock = {"a": 1}
        self.queue += [1, 2]
        del self.queue[0], self.queue[0]

    @query
    def left(self) -> int:
        return self.stock["a"]
"""


def test_a_field_opens_after_such_an_edit_was_undone():
    """Under 0.14.0, the edited class could add rows beside the single one."""
    plain = changed("stock: Stock", "stock: dict[str, int]", REFILL)
    whole, items = (ObjectMachine(one)._book.exact_fields for one in (class_from(REFILL), plain))
    mixed = new_rows([(b"", b"\x80"), (b"\xa1z", b"\x01")])
    assert whole["stock"].can_read(mixed)
    assert items["stock"].can_read(mixed)


def test_a_list_whose_first_items_are_gone_is_not_taken_for_a_single_row():
    logged = Logged(class_from(REFILL), 9)
    logged.proxy.refill()
    logged.restored(class_from(REFILL))
    with pytest.raises(LevelError, match="field queue: it was a plain"):
        logged.restored(changed("queue: list[int]", "queue: Sequence[int] = []", REFILL))


def test_the_check_of_a_layout_decodes_no_value():
    kind = changed("queue: list[int]", "queue: Sequence[int] = []", REFILL)
    bad_timestamp = b"\x91\xd4\xffa"
    field = ObjectMachine(kind)._book.exact_fields["queue"]
    assert field.can_read(new_rows([(b"", bad_timestamp)]))


def test_a_field_that_was_written_anew_after_such_an_edit_opens():
    """0.14.0 accepted the edit, and the log still records the initial value in the old way."""
    plain = changed("stock: Stock", "stock: dict[str, int]", REFILL)
    logged = Logged(class_from(REFILL), 9)
    logged.proxy.refill()
    edited = logged.replayed(plain).machine
    ObjectMachine(plain).restore(edited.snapshot())
    with pytest.raises(LevelError, match="stored differently"):
        ObjectMachine(class_from(REFILL)).restore(edited.snapshot())


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("Item", "Article"),
        ("limit: int = 10", "limit: int = 10\n    sold: set[str]"),
        ('= ""', '= ""\n    tags: set[str] = field(default_factory=set)\n    weight: float = 0'),
        ("row: int = 0", "row: int = 0\n    bay: str = 'A'"),
        ("Sold | None", "Sold | Lost | None"),
        ("LARGE = 2", "LARGE = 2\n    HUGE = 3"),
        ("def left(self) -> int", "def left(self, of: str = '') -> float"),
        ("sku: str", "sku: Annotated[str, msgspec.Meta(examples=['a'])]"),
        ("    @query", "    @command(version=2)\n    def drop(self) -> None: ...\n    @query"),
    ],
)
def test_an_allowed_change_keeps_every_byte(old, new):
    logged = filled()
    kind = changed(old, new)
    for replica in (logged.replayed(kind), logged.restored(kind)):
        assert list(replica.snapshot()) == list(logged.replica.snapshot())


def test_every_node_takes_the_initial_value_of_the_log_and_says_so():
    logged = filled()
    for start in (logged.replayed, logged.restored):
        logged.replica = start(changed("= 10", "= 99"))
        assert logged.proxy.left() == 8
    assert [str(bug) for bug in logged.bugs] == [
        "the initial value of limit differs from the one in the log, which is used"
    ]
    logged.raise_to(5)
    assert logged.proxy.left() == 8


def test_an_initial_value_that_is_too_large_for_the_log_must_be_equal():
    source = SHOP.replace("list[int] = []", "list[str] = ['x' * 300_000]")
    logged = filled(source)
    assert len(logged.log[0]) < 2000
    assert logged.replayed().digest() == logged.replica.digest()
    with pytest.raises(LevelError, match="field table has another initial value"):
        logged.replayed(changed("'x'", "'y'", source))


def schemas(bench):
    return {server.replica.machine.schema for server in bench.servers.values()}


def test_each_version_gets_its_schema_during_a_rolling_upgrade():
    bench = ServerBench(3, machine=partial(ObjectMachine, Old), settings=Settings(level=5))
    bench.run_for(1_000)
    (first,) = schemas(bench)
    for member in bench.ids:
        assert call(bench, New, "sell", 10) == Item(10)
        assert schemas(bench) == {first} != {b""}
        install(bench, member, New)
    assert call(bench, New, "give") == Item(5, "with fee")
    assert b"field fee" in schemas(bench).pop()


def test_a_leader_with_a_newer_class_does_not_describe_the_older_one():
    """Its fields would stop the nodes that still run the older class."""
    bench = ServerBench(3, machine=partial(ObjectMachine, Old), settings=Settings(level=4))
    bench.run_for(1_000)
    bench._settings = Settings(level=5)
    install(bench, 1, New)
    install(bench, 2, Old)
    bench.down.add(3)
    bench.servers[bench.leader()].transfer(1, now_ms=bench.now_ms)
    bench.run_for(1_000)
    bench.down.clear()
    install(bench, 3, Old)
    assert (bench.leader(), bench.servers[3].replica.level.number, schemas(bench)) == (1, 5, {b""})
    assert call(bench, New, "sell", 10) == Item(10)
    for member in (2, 3):
        install(bench, member, New)
    assert b"field fee" in schemas(bench).pop()
