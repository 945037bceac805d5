"""Whether two values are interchangeable. `==` is too weak: 1 == 1.0 == True, and 0.0 == -0.0."""

from __future__ import annotations

from collections import deque
from datetime import datetime, time
from decimal import Decimal
from functools import cached_property
from typing import Any

from zraft.machine.objects.values import (
    StableFrozenSet,
    StableSet,
    in_stable_order,
    record_of,
)
from zraft.machine.objects.views import DictView, ListView, SetView

_OPTIONS = "maxlen", "default_factory"  # of a deque and a defaultdict


def type_of(value: object) -> type:
    """Return the type of a value; for zraft's stand-ins, the builtin type that they stand for."""
    kind = type(value)
    if kind.__module__.startswith("zraft.machine."):
        for stand_in, builtin in _STAND_INS:
            if issubclass(kind, stand_in):
                return builtin
    return kind


_STAND_INS: tuple[tuple[type, type], ...] = (
    (StableSet, set),
    (StableFrozenSet, frozenset),
    (DictView, dict),
    (ListView, list),
    (SetView, set),
)


def other_attributes(record: object, fields: frozenset[str]) -> dict[str, Any]:
    """Return the attributes of a record that are neither fields nor cached."""
    attributes = getattr(record, "__dict__", {})
    if fields.issuperset(attributes):
        return {}
    return {
        name: value
        for name, value in attributes.items()
        if name not in fields
        and name != "__orig_class__"  # `Box[int](1)` sets it
        and not isinstance(getattr(type(record), name, None), cached_property)
    }


def is_same(one: Any, other: Any) -> bool:
    """Return whether two values are equal, and have the same types and meaning at every depth."""
    if one is other:
        return True
    kind: type = type(one)
    if kind is str or kind is int:
        return type(other) is kind and one == other
    kind = type_of(one)
    if kind is not type_of(other):
        return False
    if kind is float or kind is Decimal:
        return str(one) == str(other)
    if kind is datetime or kind is time:
        return is_same(_wall_time(one), _wall_time(other))
    if (record := record_of(kind)) is not None:
        names = [name for name, _, _ in record.fields]
        return is_same(_state(one, names), _state(other, names))
    if any(getattr(one, name, None) != getattr(other, name, None) for name in _OPTIONS):
        return False
    if issubclass(kind, dict):
        return is_same([*one.items()], [*other.items()])
    if issubclass(kind, list | tuple | deque | set | frozenset):
        return len(one) == len(other) and all(map(is_same, _items(one), _items(other)))
    return bool(one == other)


def _wall_time(value: datetime | time) -> tuple[object, ...]:
    return value.isoformat(), value.fold, value.tzinfo, value.tzname()


def _state(record: object, names: list[str]) -> list[object]:
    others = sorted(other_attributes(record, frozenset(names)).items())
    return [*(getattr(record, name, ...) for name in names), *others]


def _items(collection: Any) -> list[Any]:
    return in_stable_order(collection.copy() if isinstance(collection, SetView) else collection)
