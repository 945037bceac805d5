"""The store against a plain dict: any sequence of commands, with snapshots in between."""

from collections.abc import Iterator
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from zraft.machine.base import CommandError, Ctx
from zraft.machine.kv.commands import (
    Cas,
    Compare,
    Delete,
    DeleteRange,
    Get,
    Incr,
    Operation,
    Put,
    Range,
    RangeFlag,
    Relation,
    Target,
    Txn,
    changes_once,
    decode_command,
    encode_cas,
    encode_compact,
    encode_delete,
    encode_get,
    encode_incr,
    encode_put,
    encode_range,
    encode_txn,
    in_range,
)
from zraft.machine.kv.keyspace import KEY_BYTES, item_hash
from zraft.machine.kv.results import (
    DeleteResult,
    KeyValue,
    RangeResult,
    decode_cas_result,
    decode_delete_result,
    decode_get_result,
    decode_incr_result,
    decode_put_result,
    decode_range_result,
    decode_txn_result,
)
from zraft.machine.kv.store import KV
from zraft.machine.levels import NEWEST

KEYS = st.binary(min_size=1, max_size=2).map(lambda key: bytes(byte % 4 for byte in key))
VALUES = st.binary(max_size=3)
ENDS = st.none() | st.just(b"") | KEYS
COMPARES = st.builds(
    Compare, st.just(Target.VALUE), st.sampled_from(list(Relation)), KEYS, VALUES, st.none()
) | st.builds(
    Compare,
    st.sampled_from([Target.VERSION, Target.CREATE_REVISION, Target.MOD_REVISION]),
    st.sampled_from(list(Relation)),
    KEYS,
    st.integers(0, 9),
    st.none(),
)
OPERATIONS = st.lists(
    st.builds(Put, KEYS, VALUES)
    | st.builds(Delete, KEYS)
    | st.builds(Get, KEYS)
    | st.builds(DeleteRange, KEYS, ENDS)
    | st.builds(Range, KEYS | st.just(b""), ENDS, st.integers(0, 3), st.just(RangeFlag.NONE)),
    max_size=5,
).filter(changes_once)
COMMANDS = (
    st.builds(Put, KEYS, VALUES)
    | st.builds(Delete, KEYS)
    | st.builds(Cas, KEYS, st.none() | VALUES, VALUES)
    | st.builds(Incr, st.sampled_from([b"n", b"m"]), st.integers(-9, 9))
    | st.builds(Txn, st.lists(COMPARES, max_size=2), OPERATIONS, OPERATIONS)
)


Command = Put | Delete | Cas | Incr | Txn


class Model:
    """The store as one would write it without a thought for speed."""

    def __init__(self) -> None:
        self.items: dict[bytes, KeyValue] = {}
        self.revision = 1

    def put(self, key: bytes, value: bytes, revision: int) -> None:
        old = self.items.get(key)
        created, version = (old.create_revision, old.version + 1) if old else (revision, 1)
        self.items[key] = KeyValue(key, value, created, revision, version, 0)

    def range(self, start: bytes, end: bytes | None) -> list[KeyValue]:
        return [self.items[key] for key in sorted(self.items) if in_range(key, start, end)]

    def holds(self, compare: Compare) -> bool:
        item = self.items.get(compare.key)
        numbers = item[4:1:-1] if item else (0, 0, 0)  # version, mod, create
        found: Any
        if compare.target == Target.VALUE:
            if item is None:
                return False
            found = item.value
        elif compare.target == Target.VERSION:
            found = numbers[0]
        else:
            found = numbers[2 if compare.target == Target.CREATE_REVISION else 1]
        operand: Any = compare.operand
        return bool(
            {
                Relation.EQUAL: found == operand,
                Relation.NOT_EQUAL: found != operand,
                Relation.LESS: found < operand,
                Relation.GREATER: found > operand,
            }[compare.relation]
        )

    def operate(self, operations: list[Operation], revision: int) -> Iterator[Any]:
        for operation in operations:
            match operation:
                case Put():
                    self.put(operation.key, operation.value, revision)
                    yield None
                case Delete():
                    yield int(self.items.pop(operation.key, None) is not None)
                case Get():
                    yield self.items.get(operation.key)
                case DeleteRange():
                    found = self.range(operation.start, operation.end)
                    for item in found:
                        del self.items[item.key]
                    yield len(found)
                case Range():
                    found = self.range(operation.start, operation.end)
                    yield found[: operation.limit or None], len(found)
                case _:
                    raise AssertionError(operation)

    def apply(self, command: Command) -> Any:
        before, following = dict(self.items), self.revision + 1
        answer: Any = None
        match command:
            case Put():
                self.put(command.key, command.value, following)
            case Delete():
                answer = int(self.items.pop(command.key, None) is not None)
            case Cas():
                old = self.items.get(command.key)
                answer = (old.value if old else None) == command.expect
                if answer:
                    self.put(command.key, command.value, following)
            case Incr():
                old = self.items.get(command.key)
                answer = (int(old.value) if old else 0) + command.by
                self.put(command.key, str(answer).encode(), following)
            case Txn():
                succeeded = all(self.holds(compare) for compare in command.compares)
                branch = command.then if succeeded else command.otherwise
                answer = succeeded, list(self.operate(list(branch), following))
        if self.items != before:
            self.revision = following
        return answer


def encode(command: Command) -> bytes:
    match command:
        case Put():
            return encode_put(command.key, command.value)
        case Delete():
            return encode_delete(command.key)
        case Cas():
            return encode_cas(command.key, command.expect, command.value)
        case Incr():
            return encode_incr(command.key, command.by)
        case Txn():
            return encode_txn(command)


def check_answer(command: Command, result: bytes, answer: Any, rev: int) -> None:
    """The store's answer says what the model says, at the model's revision."""
    match command:
        case Put():
            assert decode_put_result(result).revision == rev
        case Delete():
            assert decode_delete_result(result) == DeleteResult(rev, answer)
        case Cas():
            tried = decode_cas_result(result)
            assert (tried.revision, tried.succeeded) == (rev, answer)
        case Incr():
            added = decode_incr_result(result)
            assert (added.revision, added.value) == (rev, answer)
        case Txn():
            decoded = decode_txn_result(result)
            assert (decoded.revision, decoded.succeeded) == (rev, answer[0])
            responses = [
                (response.items, response.total) if isinstance(response, RangeResult) else response
                for response in decoded.responses
            ]
            assert responses == answer[1]


ALL = Range(b"", b"")


def check_state(kv: KV, model: Model) -> None:
    """The store has the model's items, and totals that can be computed afresh at any time."""
    items = decode_range_result(kv.query(Ctx(1, 1, 1), encode_range(ALL))).items
    assert items == model.range(b"", b"")
    keys = kv._keys
    assert len(keys.order) == len(keys.items)
    assert all(key in keys.items for key in keys.order)
    total = sum(item_hash(item.key, item.value, item.mod_revision) for item in items)
    assert keys.sum == total
    sizes = [len(item.key) + len(item.value) + KEY_BYTES for item in items]
    assert keys.size_bytes == sum(sizes)


@pytest.mark.slow
@given(st.lists(COMMANDS, max_size=30), st.sampled_from([3, NEWEST.number]), st.data())
def test_the_store_is_a_dict_with_revisions(
    commands: list[Command], level: int, data: st.DataObject
) -> None:
    """Same answers and same state, at each level, with snapshots in between."""
    kv, model = KV(), Model()
    kv.level = level
    frozen: list[tuple[Any, int, list[bytes]]] = []
    for index, command in enumerate(commands, 1):
        if data.draw(st.integers(0, 5)) == 0:
            frozen.append((iter(kv.snapshot()), kv.digest(), []))
        body = encode(command)
        assert decode_command(body) == command
        result = kv.apply(Ctx(index, 1, index), body)
        check_answer(command, result, model.apply(command), model.revision)
        check_state(kv, model)
    for view, digest, chunks in frozen:
        copy = KV()
        copy.restore([*chunks, *view])
        assert copy.digest() == digest


def at(kv: KV, revision: int) -> list[KeyValue]:
    """Return all keys at a revision; one question after the other until there is no more."""
    found: list[KeyValue] = []
    totals: set[int | None] = set()
    start = b""
    while True:
        query = encode_range(Range(start, b""), revision)
        page = decode_range_result(kv.query(Ctx(1, 1, 1), query))
        totals.add(None if page.rest else len(found) + page.total)
        found += page.items
        if not page.more:
            assert totals - {None} == {len(found)}
            return found
        start = page.rest or page.items[-1].key + b"\0"


@pytest.mark.slow
@given(st.lists(COMMANDS | st.floats(0, 1), min_size=5, max_size=60), st.integers(1, 3), st.data())
def test_every_revision_can_be_read_until_it_is_compacted(
    steps: list[Command | float], chapter: int, data: st.DataObject
) -> None:
    """A number compacts to that part of the history. Snapshots hold the past, too."""
    kv, model = KV(), Model()
    kv.level = NEWEST.number
    states = {1: model.range(b"", b"")}
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("zraft.machine.kv.history.MAX_CHANGES", chapter)
        patch.setattr("zraft.machine.kv.past.MAX_SCANNED_KEYS", 2)
        for index, step in enumerate(steps, 1):
            ctx, oldest = Ctx(index, 1, index), min(states)
            if isinstance(step, float):
                to = oldest + round(step * (model.revision - oldest))
                if to > oldest:
                    kv.apply(ctx, encode_compact(to))
                    states = {revision: kept for revision, kept in states.items() if revision >= to}
            else:
                kv.apply(ctx, encode(step))
                model.apply(step)
                states[model.revision] = model.range(b"", b"")
            if data.draw(st.integers(0, 9)) == 0:
                copy = KV()
                copy.restore([*kv.snapshot()])
                copy.level = kv.level
                assert copy.digest() == kv.digest()
                assert [*copy.snapshot()] == [*kv.snapshot()]
                kv = copy
        for revision, items in states.items():
            assert at(kv, revision) == items
            for item in items:
                answer = kv.query(Ctx(1, 1, 1), encode_get(item.key, revision))
                assert decode_get_result(answer).item == item
        if (oldest := min(states)) > 1:
            with pytest.raises(CommandError, match=f"compacted; the oldest is {oldest}"):
                kv.query(Ctx(1, 1, 1), encode_get(b"k", oldest - 1))


@given(st.binary(max_size=40))
def test_no_bytes_make_the_store_raise_anything_but_a_refusal(garbage: bytes) -> None:
    """CommandError or a result, and the refusal changes nothing."""
    kv = KV()
    kv.apply(Ctx(1, 1, 0), encode_put(b"x", b"1"))
    for run in (kv.apply, kv.query):
        try:
            run(Ctx(2, 1, 0), garbage)
        except CommandError:
            assert kv.revision == 2
