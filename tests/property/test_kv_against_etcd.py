"""The store against a real etcd: the same random operations give equal answers and revisions."""

import random
from collections import Counter
from collections.abc import Callable
from contextlib import closing

import pytest

from tests.support.etcd_server import Etcd, Refused, etcd
from tests.support.kv_store import Store
from zraft.client.values.watches import WatchPosition
from zraft.machine.base import CommandError
from zraft.machine.kv.commands import (
    Compare,
    Delete,
    DeleteRange,
    Get,
    Operation,
    Put,
    Range,
    RangeFlag,
    Relation,
    Set,
    Take,
    Target,
    Txn,
    changes_once,
    encode_compact,
    encode_grant,
    encode_range,
    encode_revoke,
    encode_txn,
)
from zraft.machine.kv.results import decode_changes_result, decode_range_result, decode_txn_result

pytestmark = [pytest.mark.thorough, pytest.mark.needs("etcd")]

FLAGS = [RangeFlag.NONE, RangeFlag.KEYS_ONLY, RangeFlag.COUNT_ONLY]  # etcd has no hashes
TTL_MS = 3_600_000
"""No lease ends by itself here: moments of expiry are different on purpose."""


class Draws:
    """Random operations on few keys, so that they meet."""

    def __init__(self, seed: int) -> None:
        self._random = random.Random(seed)
        self.pick = self._random.choice
        self.number = self._random.randrange

    def key(self) -> bytes:
        return bytes(self.pick(b"abc\xff") for _ in range(self.number(1, 4)))

    def range(self) -> tuple[bytes, bytes | None]:
        return self.pick([b"", self.key()]), self.pick([b"", self.key(), self.key()])

    def value(self) -> bytes:
        return b"%d" % self.number(5)

    def lease(self) -> int:
        return self.pick([0, 0, self.number(1, 9)])

    def compare(self, revision: int) -> Compare:
        target = self.pick([*Target])
        near = max(0, revision - self.number(20))
        operands: dict[Target, bytes | int] = {
            Target.VALUE: self.value(),
            Target.VERSION: self.number(4),
            Target.LEASE: self.lease(),
        }
        key, end = self.pick([(self.key(), None), self.range()])
        return Compare(target, self.pick([*Relation]), key or b"a", operands.get(target, near), end)

    def branch(self, revision: int, depth: int) -> list[Operation]:
        makers: list[Callable[[], Operation]] = [
            lambda: Put(self.key(), self.value()),
            lambda: Set(self.key(), self.value(), self.lease(), self.pick([True, False])),
            lambda: Set(self.key(), self.pick([None, b"x"]), None),
            lambda: Delete(self.key()),
            lambda: Get(self.key()),
            lambda: DeleteRange(*self.range()),
            lambda: Take(*self.range()),
            lambda: Range(*self.range(), self.number(4), self.pick(FLAGS)),
            lambda: self.txn(revision, depth + 1) if depth < 3 else Get(self.key()),
        ]
        while True:
            branch = [self.pick(makers)() for _ in range(self.number(4))]
            if changes_once(branch):
                return branch

    def txn(self, revision: int, depth: int = 1) -> Txn:
        compares = [self.compare(revision) for _ in range(self.number(3))]
        return Txn(compares, self.branch(revision, depth), self.branch(revision, depth))


def either(run: Callable[[], object]) -> object:
    """Return an answer, or that there was none: the reasons have other words."""
    try:
        return run()
    except CommandError, Refused:
        return "refused"


def step(draws: Draws, store: Store, server: Etcd) -> tuple[str, object, object]:
    """Do the same to both; return what it was, and both answers."""
    revision, kind = store.kv.revision, draws.number(100)
    if kind < 70:
        txn = draws.txn(revision)
        ours = either(lambda: decode_txn_result(store.apply(encode_txn(txn))))
        return f"{txn}", ours, either(lambda: server.txn(txn))
    if kind < 90:
        at = max(1, revision + 2 - draws.number(60))
        query = Range(*draws.range(), 0, draws.pick(FLAGS))
        ours = either(lambda: decode_range_result(store.query(encode_range(query, at))))
        return f"{query} at {at}", ours, either(lambda: server.range(query, at))
    command, path, body = encode_compact(0), "", {}
    if kind < 92:
        to = max(2, revision + 2 - draws.number(60))
        command, path, body = encode_compact(to), "kv/compaction", {"revision": to}
    elif kind < 97:
        lease = draws.number(1, 9)
        body = {"ID": lease, "TTL": TTL_MS // 1000}
        command, path = encode_grant(TTL_MS, lease), "lease/grant"
    else:
        lease = draws.number(1, 9)
        command, path, body = encode_revoke(lease), "lease/revoke", {"ID": lease}
    ours = either(lambda: bool(store.apply(command)))
    return f"{path} {body}", ours, either(lambda: bool(server.call(path, body)))


@pytest.mark.parametrize("operations", [1_000, pytest.param(10_000, marks=pytest.mark.thorough)])
def test_etcd_gives_the_same_answers(operations: int) -> None:
    """Random operations; after each, both are at the same revision, and say how."""
    draws, store, seen = Draws(7), Store(), Counter[str]()
    position, told = WatchPosition(b"", 2), 1
    with etcd() as server, closing(server.watch()) as watch:
        for number in range(operations):
            what, ours, theirs = step(draws, store, server)
            assert ours == theirs, f"operation {number}: {what}"
            if store.kv.revision > told:
                told = store.kv.revision
                changes = position.take(decode_changes_result(store.query(position.question())))
                assert changes.events == watch.until(told), f"operation {number}: {what}"
            seen["refused" if ours == "refused" else what.partition("(")[0]] += 1
        everything = Range(b"", b"")
        assert store.range(everything) == server.range(everything, 0)
    assert seen["Txn"] > operations / 2, seen
    assert seen["Range"] > operations / 20, seen
