"""Operands, limits and the line error that both transaction parsers share."""

import re
from collections.abc import Callable
from dataclasses import dataclass

from zraft._pickling import PicklableError
from zraft.advice import Text, suggest
from zraft.cli.kv_text.values import decode, excerpt, lease_id
from zraft.machine.kv.commands import (
    MAX_KEY_BYTES,
    MAX_RAISED_OPERATIONS,
    Compare,
    Operation,
    Relation,
    Target,
    changes_once,
)
from zraft.protocol.entries import MAX_U64

MAX_WORDS = 16  # of a line: more than any operation has
RELATIONS = {
    "=": Relation.EQUAL,
    "==": Relation.EQUAL,
    "!=": Relation.NOT_EQUAL,
    "<": Relation.LESS,
    ">": Relation.GREATER,
}


class BadLine(PicklableError):
    """A syntax error in a line. `parse_txn` adds the file name and the line number."""

    def __init__(self, what: str, advice: Text = "") -> None:
        super().__init__(what)
        self.what = what
        self.advice = advice


@dataclass(frozen=True)
class Operands:
    """Turns the words of a line into keys, values and numbers."""

    to_bytes: Callable[[str], bytes]
    encoding: str | None

    def prefix(self, word: str) -> bytes:
        """Return a prefix or the end of a range, which may be empty."""
        data = self.to_bytes(word)
        if len(data) > MAX_KEY_BYTES:
            raise BadLine(f"a key has at most {MAX_KEY_BYTES} bytes, and this one has {len(data)}")
        return data

    def key(self, word: str) -> bytes:
        """Return a key."""
        if not word:
            raise BadLine("the key is empty")
        return self.prefix(word)

    def value(self, word: str) -> bytes:
        """Return a value, decoded as `--encoding` says."""
        try:
            return decode(self.to_bytes(word), self.encoding)
        except ValueError as error:
            raise BadLine(f'"{excerpt(word)}" is not {self.encoding}: {error}') from None

    def compared(self, target: Target, word: str) -> bytes | int:
        """Return the right side of a condition."""
        if target is Target.VALUE:
            return self.value(word)
        return lease(word) if target is Target.LEASE else number(word)


def number(word: str) -> int:
    """Return a version, a revision or a limit."""
    found = re.fullmatch(r"\+?0*([0-9]{1,20})", word)
    if found is None or int(found[1]) > MAX_U64:
        raise BadLine(f'"{excerpt(word)}" is not a number from 0 to {MAX_U64}')
    return int(found[1])


def lease(word: str) -> int:
    """Return a lease id; 0 is no lease."""
    found = lease_id(word)
    if found is None:
        raise BadLine(f'"{excerpt(word)}" is not a lease id, which has up to 16 hexadecimal digits')
    return found


def add_condition(conditions: list[Compare], condition: Compare) -> None:
    """Add a condition, unless a transaction cannot have more."""
    if len(conditions) == MAX_RAISED_OPERATIONS:
        raise BadLine(f"a transaction has at most {MAX_RAISED_OPERATIONS} conditions")
    conditions.append(condition)


def add_operation(branch: list[Operation], operation: Operation) -> None:
    """Add an operation, unless every store would refuse the branch."""
    if len(branch) == MAX_RAISED_OPERATIONS:
        raise BadLine(
            f"a branch has at most {MAX_RAISED_OPERATIONS} operations",
            "split the transaction, or load many keys with " + suggest("kv import"),
        )
    branch.append(operation)
    key = getattr(operation, "key", None)  # operations on other single keys cannot conflict with it
    if not changes_once([one for one in branch if not key or getattr(one, "key", key) == key]):
        raise BadLine(
            "this branch changes a key twice",
            "put each key once, and do not delete what the same branch puts",
        )
