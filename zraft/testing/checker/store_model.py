"""A small reference model of the store's transactions."""

from collections.abc import Sequence
from typing import NamedTuple

from zraft.testing.checker.store_history import Answer, Condition, Delete, Get, Item, Put, Step, Txn

Items = dict[str, Item]


class Effect(NamedTuple):
    """The results of a transaction, and its changes to the keys."""

    succeeded: bool
    answers: list[Answer]
    changes: Items


def run(items: Items, txn: Txn, revision: int) -> Effect:
    """Return the effect of a transaction, if its changes get this revision."""
    succeeded = all(_holds(items.get(one.key), one) for one in txn.conditions)
    changes: Items = {}
    steps = txn.then if succeeded else txn.otherwise
    answers = [_do(items, changes, step, revision) for step in steps]
    return Effect(succeeded, answers, changes)


def take(items: Items, changes: Items) -> None:
    """Apply changes to the model's keys."""
    for key, item in changes.items():
        if item.version:
            items[key] = item
        else:
            items.pop(key, None)


def changes_store(steps: Sequence[Step], answers: Sequence[Answer]) -> bool:
    """Return whether steps with these answers changed something."""
    return any(
        isinstance(step, Put) or (isinstance(step, Delete) and bool(answer))
        for step, answer in zip(steps, answers, strict=True)
    )


def _holds(item: Item | None, condition: Condition) -> bool:
    found: str | int | None
    match condition.what:
        case "value":
            found = None if item is None else item.value
        case "version":
            found = 0 if item is None else item.version
        case "created":
            found = 0 if item is None else item.created
        case "modified":
            found = 0 if item is None else item.modified
        case "lease":
            found = 0 if item is None else item.lease
    if found is None:
        return False  # no condition holds for the value of a key that does not exist
    operand = condition.operand
    match condition.relation:
        case "=":
            return found == operand
        case "!=":
            return found != operand
        case "<":
            return found < operand  # type: ignore[operator]  # both are texts, or numbers
        case ">":
            return found > operand  # type: ignore[operator]


def _do(items: Items, changes: Items, step: Step, revision: int) -> Answer:
    """Execute one step; it sees the changes of the earlier steps."""
    match step:
        case Put(key, value, lease):
            old = _current(items, changes, key)
            if old is None:
                changes[key] = Item(key, value, revision, revision, 1, lease)
            else:
                version = old.version + 1
                changes[key] = Item(key, value, old.created, revision, version, lease)
            return None
        case Delete(key):
            if _current(items, changes, key) is None:
                return 0
            changes[key] = Item(key, None, 0, revision, 0)
            return 1
        case Get(key):
            found = _current(items, changes, key)
            return [] if found is None else [found]
        case _:
            keys = sorted({*items, *changes})
            return [
                item
                for key in keys
                if key.startswith(step.prefix)
                and (item := _current(items, changes, key)) is not None
            ]


def _current(items: Items, changes: Items, key: str) -> Item | None:
    item = changes.get(key) or items.get(key)
    return None if item is None or item.version == 0 else item
