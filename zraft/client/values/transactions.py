"""The transaction builder: conditions written as Python comparisons, then two branches.

t.check(t.value("a") == "1", t.version("b") == 0)
t.then.put("b", "2")
t.otherwise.get("a")
"""

from dataclasses import dataclass, replace
from enum import IntEnum
from typing import SupportsIndex

from zraft.client.values.arguments import Text, as_bytes, as_natural
from zraft.client.values.key_ranges import Keys, bounds_of
from zraft.machine.kv.commands import (
    Compare,
    Delete,
    DeleteRange,
    Get,
    Operation,
    Put,
    Range,
    Relation,
    Set,
    Take,
    Target,
    Txn,
    prefix_end,
)
from zraft.protocol.entries import MAX_U64


class _NoToken(IntEnum):
    NONE = 0
    __repr__ = int.__repr__


NO_TOKEN: int = _NoToken.NONE
"""The token of a client that holds nothing. It is 0, but matches no key, not even a missing one."""


class _Condition(Compare):
    """Only the cluster can evaluate this. `a and b` is just `b`, which would drop a guard."""

    __slots__ = ()

    def __bool__(self) -> bool:
        raise TypeError(
            "only the cluster can evaluate a condition, so `and`, `or`, `not`, `if` and `a < x < b`"
            " cannot: use t.check(a, b) for both, and t.otherwise.txn() for an alternative"
        )


@dataclass(frozen=True, eq=False)
class KeyAttribute:
    """An attribute of a key, or of every key with a prefix. Compare it to get a condition."""

    target: Target
    key: bytes
    end: bytes | None

    def compare(self, relation: Relation, operand: object) -> Compare:
        """Return the condition; `==`, `!=`, `<` and `>` do the same."""
        name, is_value = f"the {self.target.name.lower()} of a key", self.target is Target.VALUE
        found: bytes | int
        if is_value and isinstance(operand, str | bytes | bytearray | memoryview):
            found = operand.encode() if isinstance(operand, str) else bytes(operand)
        elif not is_value and isinstance(operand, SupportsIndex):
            found = as_natural(operand.__index__(), name)
        else:
            kind = "str or bytes" if is_value else "a number without a fraction"
            raise TypeError(f"{name} is compared with {kind}, not {type(operand).__name__}")
        if operand is NO_TOKEN and relation is Relation.EQUAL:
            relation = Relation.LESS  # no revision is below 0
        return _Condition(self.target, relation, self.key, found, self.end)

    def __eq__(self, operand: object) -> Compare:  # type: ignore[override]
        return self.compare(Relation.EQUAL, operand)

    def __ne__(self, operand: object) -> Compare:  # type: ignore[override]
        return self.compare(Relation.NOT_EQUAL, operand)

    def __lt__(self, operand: object) -> Compare:
        return self.compare(Relation.LESS, operand)

    def __gt__(self, operand: object) -> Compare:
        return self.compare(Relation.GREATER, operand)

    def __le__(self, operand: object) -> Compare:
        return self._or_equal(Relation.LESS, operand, 1)

    def __ge__(self, operand: object) -> Compare:
        return self._or_equal(Relation.GREATER, operand, -1)

    def _or_equal(self, relation: Relation, operand: object, step: int) -> Compare:
        """Express `<=` or `>=` by the strict relation, which is all that the store has."""
        bound = self.compare(relation, operand).operand
        if isinstance(bound, bytes):
            raise TypeError("the value of a key is compared with ==, !=, < or >, not with <= or >=")
        if operand is NO_TOKEN:
            return self == operand
        if not 0 <= bound + step <= MAX_U64:  # true of every key
            return replace(self, target=Target.VERSION) != MAX_U64
        return self.compare(relation, bound + step)

    def __bool__(self) -> bool:
        raise TypeError("only the cluster knows a key's attribute: use t.check(t.version(key) > 0)")

    __hash__ = None  # type: ignore[assignment]  # equality makes a condition


class Branch:
    """The operations, in order, of a transaction's `then` or `otherwise` branch."""

    def __init__(self) -> None:
        """Create an empty branch."""
        self.operations: list[Operation] = []

    def put(self, key: Text, value: Text, *, lease: int = 0) -> None:
        """Set a key. The response is None.

            t.then.put("user/1", "Ada")

        Args:
            key: a str, which is sent as UTF-8, or bytes.
            value: a str, which is sent as UTF-8, or bytes.
            lease: the id of a lease to attach the key to; 0: the key stays permanently.
        """
        found, data = as_bytes(key), as_bytes(value)
        lease = as_natural(lease or 0, "lease")
        self.operations.append(Set(found, data, lease) if lease else Put(found, data))

    def get(self, key: Text) -> None:
        """Read a key. The response is a `KeyValue`, or None if there is no such key.

            t.otherwise.get("user/1")

        Args:
            key: a str, which is sent as UTF-8, or bytes.
        """
        self.operations.append(Get(as_bytes(key)))

    def delete(self, key: Text) -> None:
        """Delete a key. The response is the number of deleted keys: 0 or 1.

            t.then.delete("user/1")

        Args:
            key: a str, which is sent as UTF-8, or bytes.
        """
        self.operations.append(Delete(as_bytes(key)))

    def delete_prefix(self, prefix: Text) -> None:
        """Delete all keys that start with `prefix`. The response is the number of deleted keys.

            t.then.delete_prefix("user/")

        Below level 5, this deletes 2,000 keys, and `more` in the
        result is true if some are left.

        Args:
            prefix: the start of the keys; empty for all keys.
        """
        start = as_bytes(prefix)
        self.operations.append(DeleteRange(start, prefix_end(start)))

    def take(self, prefix: Text) -> None:
        """Delete and return keys that start with `prefix`, as many as fit into the answer.

            t.then.take("inbox/")

        The response is a `RangeResult`, whose `items` are the deleted keys.

        Args:
            prefix: the start of the keys; empty for all keys.
        """
        start = as_bytes(prefix)
        self.operations.append(Take(start, prefix_end(start)))

    def scan(self, prefix: Keys = b"", *, limit: int = 0) -> None:
        """Read the keys that start with `prefix`. The response is a `RangeResult`.

            t.then.scan("user/", limit=10)

        Args:
            prefix: the start of the keys; empty for all keys. A `KeyRange` names one key or a
                range.
            limit: the largest number of keys; 0: as many as fit into the answer.
        """
        start, end = bounds_of(prefix)
        self.operations.append(Range(start, end, as_natural(limit, "limit")))

    def txn(self) -> Conditions:
        """Nest a transaction: fill in what this returns. The response is a `TxnResult`.

        inner = t.otherwise.txn()
        inner.check(inner.version("job/2") == 0)
        inner.then.put("job/2", "mine")
        """
        nested = Conditions()
        self.operations.append(nested.txn)
        return nested


def _as_condition(value: object) -> Compare:
    if not isinstance(value, Compare):
        kind = type(value).__name__
        raise TypeError(f'a condition looks like t.version("key") == 0; this is a {kind}')
    return value


class Conditions:
    """A transaction under construction: its conditions and its two branches."""

    def __init__(self) -> None:
        """Create an empty transaction. Without conditions, the `then` branch runs."""
        self.then = Branch()
        """The `Branch` that runs if all conditions hold."""
        self.otherwise = Branch()
        """The `Branch` that runs if one does not."""
        self._compares: list[Compare] = []
        self.txn = Txn(self._compares, self.then.operations, self.otherwise.operations)
        """The transaction as built so far."""

    def __bool__(self) -> bool:
        raise TypeError("this transaction has no outcome yet: test its result after it has run")

    def check(self, *conditions: Compare) -> None:
        """Add conditions. The branch `then` runs only if all conditions are true.

            t.check(t.value("state") == "open", t.version("job/1") == 0)

        Only the cluster can evaluate a condition, so `and`, `or` and `not` raise TypeError.
        For an alternative, nest a transaction with `t.otherwise.txn()`.

        Args:
            *conditions: comparisons of `value`, `version`, `created`, `modified` or `lease`.

        Raises:
            TypeError: an argument is not such a comparison.
        """
        self._compares += map(_as_condition, conditions)

    def value(self, key: Text) -> KeyAttribute:
        """Return the value of a key, to compare with `==`, `!=`, `<` or `>`.

            t.check(t.value("state") == "open")

        Every condition on the value of a missing key is false.

        Args:
            key: a str, which is sent as UTF-8, or bytes.
        """
        return KeyAttribute(Target.VALUE, as_bytes(key), None)

    def version(self, key: Text) -> KeyAttribute:
        """Return how often a key was put since it was created, to compare; 0 if it is missing.

            t.check(t.version("job/1") == 0)  # the key must not exist

        Args:
            key: a str, which is sent as UTF-8, or bytes.
        """
        return KeyAttribute(Target.VERSION, as_bytes(key), None)

    def created(self, key: Text) -> KeyAttribute:
        """Return the revision that created a key, to compare; 0 if the key is missing.

            t.check(t.created("job/1") == 12)  # the key was not deleted since revision 12

        Args:
            key: a str, which is sent as UTF-8, or bytes.
        """
        return KeyAttribute(Target.CREATE_REVISION, as_bytes(key), None)

    def modified(self, key: Text) -> KeyAttribute:
        """Return the revision that last put a key, to compare; 0 if the key is missing.

            t.check(t.modified("user/1") == 12)  # optimistic locking: unchanged since your read

        Args:
            key: a str, which is sent as UTF-8, or bytes.
        """
        return KeyAttribute(Target.MOD_REVISION, as_bytes(key), None)

    def lease(self, key: Text) -> KeyAttribute:
        """Return the id of a key's lease, to compare; 0 if the key has no lease.

            t.check(t.lease("workers/w1") == 0)

        Args:
            key: a str, which is sent as UTF-8, or bytes.
        """
        return KeyAttribute(Target.LEASE, as_bytes(key), None)

    def every(self, side: KeyAttribute) -> KeyAttribute:
        """Return the same attribute for every key that has this key as its prefix.

            t.check(t.every(t.modified("user/")) < 13)  # no user was put after revision 12

        Args:
            side: what `value`, `version`, `created`, `modified` or `lease` returns for the prefix.
        """
        return replace(side, end=prefix_end(side.key))
