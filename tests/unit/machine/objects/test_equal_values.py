"""From level 6 on, a value is accepted if its stored form equals it."""

import warnings
from functools import partial

import pytest

import zraft
from tests.support.objects import Logged, class_from
from tests.support.server_bench import ServerBench
from tests.support.value_table import (
    ARGUMENTS,
    DEFINITIONS,
    EQUAL,
    LOST,
    Node,
    rows_of,
    try_everywhere,
)
from tests.unit.machine.objects.test_values import SHOP, value_of
from tests.unit.machine.objects.test_versions import call, install
from zraft.core.model import Command, Settings
from zraft.machine.objects.calls import decode_result, encode_call
from zraft.machine.objects.machine import ObjectMachine
from zraft.protocol.entries import pack


def shop_class(hint, initial, definitions=DEFINITIONS):
    return class_from(definitions + SHOP.format(hint=hint, initial=initial))


def shop(hint, initial, level=6):
    return Logged(shop_class(hint, initial), level)


@pytest.mark.slow
@pytest.mark.parametrize("row", rows_of(EQUAL), ids=str)
def test_it_comes_back_equal_from_every_place_and_from_a_snapshot(row):
    answers, nodes = try_everywhere(row, 6)
    refused = ARGUMENTS if row.loses_behaviour else ()
    assert answers == {place: None if place in refused else True for place in answers}
    for node in nodes.values():
        restored = Node(node.kind)
        restored.replica.restore(node.replica.applied, node.replica.snapshot())
        restored.log = node.log.copy()
        for payload in node.log[1:]:
            assert restored.apply(payload) == node.apply(payload)
        assert restored.replica.digest() == node.replica.digest()
        assert [*restored.replica.snapshot()] == [*node.replica.snapshot()]


@pytest.mark.slow
@pytest.mark.parametrize("row", rows_of(LOST), ids=str)
def test_real_loss_is_refused_in_every_place(row):
    answers, _ = try_everywhere(row, 6)
    assert answers == dict.fromkeys(answers)


@pytest.mark.slow
@pytest.mark.parametrize("row", rows_of(EQUAL), ids=str)
def test_level_10_stores_no_value_with_which_later_calls_could_compute_something_else(row):
    answers, _ = try_everywhere(row, 10)
    refused = set()
    if row.loses_behaviour:
        refused = {*ARGUMENTS, "default", "field", "item", "nested", "record", "key", "member"}
    elif row.hint == "dict[str, int]" and not row.value.startswith("{"):
        refused = {"field"}  # inside of a value, a Counter stays one
    assert answers == {place: None if place in refused else True for place in answers}


@pytest.mark.slow
@pytest.mark.parametrize("row", [r for r in rows_of(EQUAL)[::3] if not r.loses_behaviour], ids=str)
def test_a_new_client_sends_such_arguments_to_a_cluster_at_level_5(row):
    answers, _ = try_everywhere(row, 5)
    assert answers["argument"]


SUMMER = "timezone(timedelta(hours=2))"
WINTER = "timezone(timedelta(hours=1))"
ZONED = "NOON.replace(tzinfo=ZoneInfo(BERLIN))"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("hint", "given", "stored"),
    [
        (
            "Any",
            "Shade.RED, Access(3), Point(1, 2), Text('a'), True",
            "'red', 3, (1, 2), 'a', True",
        ),
        ("Any", f"[Colour.RED, {ZONED}, Counter([Size.SMALL])]", f"['red', {ZONED}, Counter([1])]"),
        ("Any", "defaultdict(set, a={Colour.RED})", "defaultdict(set, a={'red'})"),
        ("Any", "deque([Size.SMALL], 3)", "deque([1], 3)"),
        ("tuple[Colour, Point, float]", "'red', (1, 2), 0", "Colour.RED, Point(1, 2), 0"),
        ("list[int | bool]", "[Size.SMALL, True]", "[1, True]"),
        ("Task", "Task(size=True)", "Task(size=1)"),
        ("Any", "pytz.timezone(BERLIN).localize(NOON)", f"NOON.replace(tzinfo={SUMMER})"),
        ("Any", "TWICE.replace(tzinfo=tz.gettz(BERLIN))", f"TWICE.replace(tzinfo={SUMMER})"),
        (
            "Any",
            "TWICE.replace(tzinfo=tz.gettz(BERLIN), fold=1)",
            f"TWICE.replace(tzinfo={WINTER})",
        ),
    ],
)
def test_only_the_parts_that_level_5_refuses_are_replaced(hint, given, stored):
    new, old = shop(hint, given), shop(hint, stored, level=5)
    assert new.proxy.ask("self.thing") == old.proxy.ask("self.thing")
    assert new.replica.machine.schema == old.replica.machine.schema, "which has the stored bytes"


@pytest.mark.parametrize("written_at", [4, 6])
@pytest.mark.parametrize(
    ("hint", "key"),
    [("bytearray", "memoryview(b'a')"), ("tuple[bytearray, int]", "(memoryview(b'a'), 1)")],
)
def test_a_memoryview_is_a_key_where_a_bytearray_is_declared(hint, key, written_at):
    logged = shop(f"dict[{hint}, int]", "{}", level=written_at)
    logged.proxy.run(f"self.thing[{key}] = 1")
    logged.raise_to(6)
    logged.proxy.run(f"self.thing[{key}] += 1")
    logged.replica = logged.restored()
    assert logged.proxy.ask(f"[*self.thing.items()] == [({key}, 2)]") == "True"


@pytest.mark.parametrize("written_at", [4, 6])
@pytest.mark.parametrize("hint", ["bytes", "bytearray", "tuple[bytes, int]"])
def test_a_bytearray_is_a_key_as_it_was_at_level_4(hint, written_at):
    key = "(bytearray(b'a'), 1)" if "tuple" in hint else "bytearray(b'a')"
    logged = shop(f"dict[{hint}, int]", "{}", level=written_at)
    logged.proxy.run(f"self.thing[{key}] = 1; self.thing[{key}] += 1")
    logged.raise_to(6)
    logged.proxy.run(f"self.thing[{key}] += 1")
    logged.replica = logged.restored()
    assert logged.proxy.ask(f"[*self.thing.items()] == [({key}, 3)]") == "True"


@pytest.mark.parametrize(
    "hint", ["tuple[bytearray, Decimal]", "NamedTuple('Key', [('a', bytearray), ('b', Decimal)])"]
)
def test_an_old_key_with_a_bytearray_is_found_by_an_equal_one_from_level_6_on(hint):
    logged = shop(f"dict[{hint}, int]", "{}", level=4)
    logged.proxy.run("self.thing[b'a', Decimal('1.0')] = 1")
    logged.raise_to(5)
    assert logged.proxy.ask("(b'a', Decimal('1.00')) in self.thing") == "False", "as on 0.5.0"
    logged.raise_to(6)
    for replica in (logged.restored(), logged.replica):
        logged.replica = replica
        logged.proxy.run("self.thing[b'a', Decimal('1.00')] += 1")
        assert logged.proxy.ask("[*self.thing.items()] == [((b'a', 1), 2)]") == "True"


def test_a_deep_key_is_missing_however_deep_the_stack_of_the_replica_is():
    deep = "functools.reduce(lambda inner, _: (inner,), range(2000), ())"
    assert shop("dict[Any, int]", "{1: 1}").proxy.ask(f"{deep} in self.thing") == "False"


def test_both_times_of_the_hour_that_occurs_twice_are_found_as_keys():
    logged = shop("dict[datetime, int]", "{}")
    key = "TWICE.replace(tzinfo=tz.gettz(BERLIN), fold={})".format
    for fold in (0, 1):
        logged.proxy.run(f"self.thing[{key(fold)}] = {fold}")
    logged.replica = logged.restored()
    assert logged.proxy.ask(f"self.thing[{key(0)}], self.thing[{key(1)}]") == "(0, 1)"


AMBIGUOUS = "TWICE.replace(tzinfo=tz.gettz(BERLIN))"  # it equals no time of another zone


@pytest.mark.parametrize("hint", ["datetime", "Any"])
def test_keys_whose_stored_forms_are_equal_are_one_key_also_within_a_call(hint):
    logged = shop(f"dict[{hint}, int]", "{}")
    logged.proxy.run(f"self.thing[{AMBIGUOUS}] = 1; self.thing[{AMBIGUOUS}.astimezone(UTC)] = 2")
    assert logged.proxy.ask("[*self.thing.values()]") == "[2]"


@pytest.mark.parametrize("zone", ["UTC", SUMMER])
@pytest.mark.parametrize(
    ("hint", "kind"), [("dict[datetime, None]", "dict.fromkeys"), ("set[datetime]", "set")]
)
def test_a_whole_collection_that_would_lose_a_key_is_refused(hint, kind, zone):
    logged = shop(hint, f"{kind}([])")
    with pytest.raises(zraft.CommandError, match=r"of the wrong type into thing$"):
        logged.proxy.run(f"self.thing = {kind}([{AMBIGUOUS}, {AMBIGUOUS}.astimezone({zone})])")


@pytest.mark.parametrize(
    ("change", "why"),
    [
        ("self.thing = [Colour.RED, Plain.RED]", "a Plain would not come back"),
        ("self.thing = [Colour.RED]; self.thing += [self.thing] * 2", "contains itself"),
        (
            f"self.thing = {{TWICE.replace(tzinfo=z) for z in (tz.gettz(BERLIN), {SUMMER})}}",
            "its time zone is a tzfile",  # which of the two stayed would depend on the set's order
        ),
    ],
)
def test_the_log_names_the_part_that_would_be_lost(change, why):
    logged = shop("Any", "None")
    with pytest.raises(zraft.CommandError, match=r"of the wrong type into thing$"):
        logged.proxy.run(change)
    assert why in str(logged.bugs[-1].__cause__)


def test_a_record_whose_hook_would_hide_a_change_is_refused():
    logged = shop("Derived", "Derived('a')")
    with pytest.raises(zraft.CommandError, match=r"of the wrong type into thing$"):
        logged.proxy.run("self.thing.name = Colour.RED")


def test_the_result_of_an_operator_of_a_set_field_may_hold_a_subclass():
    logged = shop("set[str]", "{'b'}")
    logged.proxy.run("self.thing = self.thing | {Text('a')}")
    assert logged.proxy.ask("self.thing") == "{'a', 'b'}"


def test_the_value_of_the_caller_stays_as_it_is():
    logged = shop("list[Leaf]", "[]")
    leaves = value_of("[Leaf(Colour.RED)]")
    logged.proxy.swap(leaves)
    assert leaves[0].name is value_of("Colour.RED")


def test_a_new_field_whose_default_is_a_member_keeps_the_bytes_of_the_older_class():
    logged = shop("list[Leaf]", "[]")
    logged.proxy.run("self.thing.append(Leaf(Colour.RED))")
    grown = DEFINITIONS.replace("float = 0.0", "float = 0.0\n    colour: str = Colour.RED")
    newer = logged.replayed(shop_class("list[Leaf]", "[]", grown))
    assert [*newer.snapshot()] == [*logged.replica.snapshot()]


# Subclasses of dict as whole fields


@pytest.mark.parametrize(
    ("hint", "initial"),
    [
        ("dict[str, int]", "Counter('a')"),
        ("dict[str, int]", "defaultdict(int, a=1)"),
        ("Counter[str]", "Counter('a')"),
        ("defaultdict[str, int]", "defaultdict(lambda: 0, a=1)"),
        ("OrderedDict", "OrderedDict(a=1)"),
        ("Mapping[str, int]", "Table(a=1)"),
        ("TypedDict('Tally', {'a': int})", "Counter('a')"),
        ("TypedDict('Tally', {'a': int}) | None", "defaultdict(int, a=1)"),
    ],
)
def test_an_initial_value_that_becomes_a_dict_warns_when_the_class_is_loaded(hint, initial):
    without_swap = SHOP.rpartition("@command")[0]  # only a field can be declared as a Counter
    kind = class_from(DEFINITIONS + without_swap.format(hint=hint, initial=initial))
    name = initial.partition("(")[0]
    with pytest.warns(RuntimeWarning, match=f"the {name} in Shop.thing is stored as a plain dict"):
        logged = Logged(kind)
    assert logged.proxy.ask("self.thing") == "{'a': 1}"


def test_a_time_that_level_10_refuses_as_a_key_still_finds_an_older_one():
    logged = shop("dict[datetime, int]", "{}", level=9)
    entry = "self.thing[TWICE.replace(tzinfo=tz.gettz(BERLIN))]"
    logged.proxy.run(f"{entry} = 1")
    logged.raise_to(10)
    logged.proxy.run(f"{entry} += 1")
    assert logged.proxy.ask(entry) == "2"


def test_from_level_10_on_a_command_cannot_make_a_dict_of_a_counter():
    logged = shop("dict[str, int]", "{}", level=9)
    with pytest.warns(RuntimeWarning):
        logged.proxy.run("self.thing = Counter('a')")
    logged.raise_to(10)
    with pytest.raises(zraft.CommandError, match="wrong type into thing"):
        logged.proxy.run("self.thing = Counter('b')")
    assert "a plain dict in place of its Counter" in str(logged.bugs[-1].__cause__)
    assert logged.proxy.ask("self.thing") == "{'a': 1}"
    assert logged.replayed().digest() == logged.replica.digest()


@pytest.mark.parametrize(
    ("hint", "initial", "why"),
    [
        ("dict[str, int]", "Counter()", "plain dict in place of its Counter"),
        ("list[int]", "Row()", "plain list in place of its Row"),
        ("dict[str, dict[str, int]]", "{'a': Table()}", "got `Table`"),
        ("datetime", "NOON.replace(tzinfo=tz.gettz(BERLIN))", "use ZoneInfo"),
    ],
)
def test_new_code_cannot_begin_with_a_value_that_no_command_may_store(hint, initial, why):
    machine = ObjectMachine(shop_class(hint, initial))
    with pytest.raises(zraft.ConfigError, match=r"Shop\.thing cannot be replicated") as refusal:
        machine.check_initial_values()
    assert why in refusal.value.why


@pytest.mark.parametrize("level", [6, 9])
def test_a_command_that_makes_a_dict_of_a_counter_warns_its_caller(level):
    logged = shop("dict[str, int]", "{}", level)
    with pytest.warns(RuntimeWarning, match="Shop.run .* subclass of dict into the field thing"):
        logged.proxy.run("self.thing = Counter('aab')")
    assert logged.proxy.ask("self.thing") == "{'a': 2, 'b': 1}"


def test_a_class_whose_warning_is_an_error_is_refused_with_the_reason():
    kind = shop_class("dict[str, int]", "Counter()")
    with warnings.catch_warnings(action="error"), pytest.raises(zraft.ConfigError) as refusal:
        Logged(kind)
    assert "the Counter in Shop.thing is stored as a plain dict" in refusal.value.why


def test_a_warning_that_is_an_error_says_that_the_command_was_applied():
    logged = shop("dict[str, int]", "{}")
    with warnings.catch_warnings(action="error"), pytest.raises(RuntimeWarning, match="applied"):
        logged.proxy.run("self.thing = Counter('a')")
    assert logged.proxy.ask("self.thing") == "{'a': 1}"


def test_a_counter_that_is_kept_gives_no_warning():
    with warnings.catch_warnings(action="error"):
        logged = shop("Mapping[str, int]", "Counter('a')")
        logged.proxy.run("self.thing['b'] += 1")
    assert logged.proxy.ask("self.thing") == "Counter({'a': 1, 'b': 1})"


def test_an_older_client_gets_no_warning_that_it_could_not_read():
    logged = shop("dict[str, int]", "{}")
    call_of_old = pack(("run", 1, {"code": "self.thing = Counter('a')"}))
    assert logged.append(Command(call_of_old)).result == pack((0, None))


# From level 5 to level 6


def at_level(level, kind):
    bench = ServerBench(3, machine=partial(ObjectMachine, kind), settings=Settings(level=level))
    bench.run_for(1_000)
    return bench


def test_a_new_cluster_has_such_an_initial_value_at_once():
    kind = shop_class("str", "Colour.RED")
    assert call(at_level(6, kind), kind, "swap", "") == "red"


@pytest.mark.parametrize("count", [1, 300_000], ids=["in the log", "too large for it"])
def test_an_initial_value_that_level_5_refused_can_be_read_after_the_upgrade(count):
    kind = shop_class("tuple[str, ...]", f"(Colour.RED, 'x' * {count})")
    bench = at_level(5, kind)
    sent = bench.request(1, encode_call(kind, kind.run, "self.thing"))
    bench.run_for(10)
    assert b"whose initial value has the wrong type" in bench.only_answer(sent).body
    bench._settings = Settings(level=6)
    for member in bench.ids:
        install(bench, member, kind)
    assert call(bench, kind, "swap", ()) == ("red", "x" * count)


def test_the_first_command_after_the_upgrade_waits_for_level_6():
    kind = shop_class("str", "''")
    bench = at_level(5, kind)
    bench._settings = Settings(level=6)
    for member in bench.ids:
        bench.restart(member)
    body = encode_call(kind, kind.run, "self.thing = Colour.RED")
    sent = [bench.request(member, body) for member in bench.ids]
    bench.run_for(1_000)
    assert [decode_result(kind, kind.run, bench.only_answer(one).body) for one in sent] == [
        None
    ] * 3


def test_the_upgrade_records_no_field_that_only_the_leader_has():
    logged = shop("str", "Colour.RED", level=5)
    older = logged.kind
    logged.replica = logged.replayed(shop_class("str", "Colour.RED\n    added: int = 0"))
    logged.raise_to(6)
    logged.replica = logged.replayed(older)
    assert logged.proxy.ask("self.thing") == "'red'"


def test_a_large_initial_value_that_was_converted_before_level_5_stays_so():
    initial = "(NOON.replace(tzinfo=tz.gettz(BERLIN)), 'x' * 300_000)"
    logged = shop("tuple[datetime, str]", initial, level=4)
    logged.raise_to(5)
    logged.raise_to(6)
    for successor in (logged.replayed, logged.restored):
        logged.replica = successor()
        assert logged.proxy.ask("str(self.thing[0])") == "'2030-07-01 10:00:00+00:00'"
    assert logged.bugs == []
