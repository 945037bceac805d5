"""Transactions of level 4: more to compare, keys with leases, transactions in transactions."""

from typing import Any

import pytest

from tests.support.kv_store import Store
from zraft.cli.kv_text.txn_text import parse_txn
from zraft.client.values.transactions import Conditions
from zraft.errors import ControlError, InvalidCommand
from zraft.machine.base import CommandError
from zraft.machine.kv.commands import (
    MAX_COMPARED_KEYS,
    MAX_DEPTH,
    TXN,
    Compare,
    Get,
    Operation,
    Put,
    Relation,
    Set,
    Target,
    Txn,
    encode_put,
    encode_set,
    encode_txn,
    level_of,
)
from zraft.machine.kv.results import KeyValue, RangeResult, TxnResult, decode_set_result
from zraft.machine.levels import WITH_HISTORY
from zraft.protocol.entries import pack


@pytest.fixture
def store() -> Store:
    found = Store()
    for key in (b"a/1", b"a/2", b"b"):
        found.put(key, key)
    return found


def holds(store: Store, *compares: Compare) -> bool:
    return store.txn(Txn(compares, [])).succeeded


def test_a_condition_about_a_prefix_is_one_about_each_of_its_keys(store: Store) -> None:
    """If there are none, it is one about a key that does not exist."""
    t = Conditions()
    assert holds(store, t.every(t.version("a/")) == 1)
    assert not holds(store, t.every(t.value("a/")) == "a/1")
    assert holds(store, t.every(t.version("z")) == 0)
    assert not holds(store, t.every(t.value("z")) != "")
    store.put(b"a/2", b"again")
    assert not holds(store, t.every(t.version("a/")) == 1)


def test_conditions_read_like_python() -> None:
    """Each comparison gives a condition; one of the wrong kind is refused at once."""
    t = Conditions()
    assert (t.value("k") == "v") == Compare(Target.VALUE, Relation.EQUAL, b"k", b"v")
    assert (t.modified("k") > 3) == Compare(Target.MOD_REVISION, Relation.GREATER, b"k", 3)
    assert (t.created("k") < 3) == Compare(Target.CREATE_REVISION, Relation.LESS, b"k", 3)
    assert (t.lease("k") != 0) == Compare(Target.LEASE, Relation.NOT_EQUAL, b"k", 0)
    with pytest.raises(TypeError, match="compared with a number"):
        _ = t.version("k") == "1"


def test_all_conditions_look_at_the_store_before_the_transaction(store: Store) -> None:
    """Those of a nested one, too, although it runs after a put that would change them."""
    t = Conditions()
    t.then.put("b", "new")
    nested = t.then.txn()
    nested.check(nested.value("b") == "b")
    nested.then.get("b")
    nested.otherwise.put("wrong", "")
    result = store.txn(t.txn)
    new = KeyValue(b"b", b"new", 4, 5, 2)
    assert result == TxnResult(5, True, [None, TxnResult(5, True, [new])])


def test_keys_can_be_taken(store: Store) -> None:
    """They are deleted, and the answer has them."""
    t = Conditions()
    t.then.take("a/")
    (taken,) = store.txn(t.txn).responses
    assert isinstance(taken, RangeResult)
    assert [item.value for item in taken.items] == [b"a/1", b"a/2"]
    assert store.get(b"a/1") is None


def test_a_put_can_keep_the_value_and_tell_the_old_one(store: Store) -> None:
    """Only of a key that exists."""
    result = decode_set_result(store.apply(encode_set(Set(b"b", None, None, previous=True))))
    assert result.previous == KeyValue(b"b", b"b", 4, 4, 1)
    assert store.get(b"b") == KeyValue(b"b", b"b", 4, 5, 2)
    with pytest.raises(CommandError, match="does not exist"):
        store.apply(encode_set(Set(b"z", None)))


def nested(depth: int) -> Txn:
    operation: Operation = Get(b"k")
    for _ in range(depth):
        operation = Txn([], [operation])
    assert isinstance(operation, Txn)
    return operation


@pytest.mark.parametrize(
    ("txn", "why"),
    [
        (Txn([], [Put(b"x", b""), Txn([], [], [Put(b"x", b"")])]), "changes a key twice"),
        (nested(MAX_DEPTH + 1), "nested at most 8 deep"),
        (Txn([], [Txn([], [Get(b"k")] * 128)] * 5), "at most 512 operations in all"),
        (Txn([], [Set(b"x", b"", 7)]), "the lease does not exist"),
        (Txn([], [Set(b"x", b"", ttl_ms=9)]), "only outside of transactions"),
    ],
)
def test_what_is_wrong_refuses_the_whole_transaction(store: Store, txn: Txn, why: str) -> None:
    """Nothing of it happens, and the revision stays."""
    before = store.kv.digest()

    def fields(part: Any) -> list[Any]:
        if isinstance(part, Txn):
            return [TXN, [], [*map(fields, part.then)], [*map(fields, part.otherwise)]]
        return [{Put: 1, Get: 5, Set: 11}[type(part)], *part]

    with pytest.raises(CommandError, match=why):
        store.apply(pack(fields(txn._replace(then=[Put(b"new", b""), *txn.then]))))
    assert store.kv.digest() == before


def test_both_branches_of_a_nested_transaction_may_put_the_same_key() -> None:
    """Only one of them runs. The client refuses the rest before it sends anything."""
    both = Txn([], [Put(b"x", b"")], [Put(b"x", b"")])
    encode_txn(Txn([], [both]))
    with pytest.raises(InvalidCommand, match="twice"):
        encode_txn(Txn([], [both, both]))


def test_the_ranges_to_compare_are_bounded(store: Store) -> None:
    """No command may hold the node for long."""
    for number in range(MAX_COMPARED_KEYS):
        store.put(b"k%05d" % number, b"")
    t = Conditions()
    with pytest.raises(CommandError, match="the ranges to compare"):
        holds(store, t.every(t.version("")) > 0)
    assert holds(store, t.every(t.version("k")) > 0)
    assert not holds(store, t.every(t.version("")) == 0), "the first key decides"
    store.kv.level = 6
    with pytest.raises(CommandError, match="the ranges to compare"):
        holds(store, t.every(t.version("")) == 0)


def test_a_transaction_needs_the_level_of_its_newest_part() -> None:
    """An older leader would refuse it; it never proposes it as something else."""
    t = Conditions()
    old = Txn([t.version("a") == 0], [Put(b"a", b"")])
    assert level_of(encode_txn(old)) == 1
    for newer in (
        old._replace(compares=[t.every(t.version("a")) == 0]),
        old._replace(compares=[t.lease("a") == 0]),
        old._replace(then=[Txn([], [])]),
        old._replace(then=[Set(b"a", b"")]),
    ):
        assert level_of(encode_txn(newer)) == WITH_HISTORY
    assert level_of(encode_put(b"a", b"")) == 1


TEXT = """
if  # nobody has it
    version job/1 = 0
    every version 'job/' < 9
then
    put job/1 "mine, all mine"
    if
        lease x != ff
    then
        get x
    end
else
    delete-prefix job/
end
"""


def test_a_transaction_can_be_written_as_text() -> None:
    """For the command line."""
    t = Conditions()
    t.check(t.version("job/1") == 0, t.every(t.version("job/")) < 9)
    t.then.put("job/1", "mine, all mine")
    inner = t.then.txn()
    inner.check(inner.lease("x") != 255)
    inner.then.get("x")
    t.otherwise.delete_prefix("job/")
    assert parse_txn(TEXT, str.encode) == t.txn
    assert parse_txn("put a 1", str.encode) == Txn([], [Put(b"a", b"1")], [])


@pytest.mark.parametrize(
    "text",
    ["jump", "put a", "if\nversion a", "if\nversion a = b", "put 'a", "put a 1\nend\nput b 2"],
)
def test_a_wrong_line_is_named(text: str) -> None:
    """Nothing was sent."""
    with pytest.raises(ControlError, match=f"line {len(text.splitlines())} of the transaction"):
        parse_txn(text, str.encode)
