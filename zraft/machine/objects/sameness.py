"""Strict equality of values. `==` is too weak: 1 == 1.0 == True, and 0.0 == -0.0."""

from collections import deque
from collections.abc import KeysView
from contextlib import suppress
from datetime import datetime, time
from decimal import Decimal
from enum import Enum
from functools import cache, cached_property
from types import (
    BuiltinMethodType,
    FunctionType,
    MappingProxyType,
    MemberDescriptorType,
    MethodType,
)
from typing import Any

from zraft.machine.objects.values import (
    StableFrozenSet,
    StableSet,
    in_stable_order,
    record_of,
)
from zraft.machine.objects.views import DictView, ListView, SetView

DICT_KEYS: Any = type({}.keys())

_EXACTLY_EQUAL = frozenset({type(None), bool, int, str, bytes})
_LOCKS = {("_thread", "lock"), ("_thread", "RLock")}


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
    (KeysView, DICT_KEYS),
)


def attributes_of(value: object) -> dict[str, Any]:
    """Return what an object has in its `__dict__` and in its `__slots__`."""
    attributes: dict[str, Any] = getattr(value, "__dict__", {})
    kind: type = type(value)
    for name, slot in _slots(kind):
        with suppress(AttributeError):  # it is empty
            attributes = attributes | {name: slot.__get__(value)}
    return attributes


@cache
def _slots(kind: type) -> list[tuple[str, MemberDescriptorType]]:
    return [
        (name, slot)
        for base in kind.__mro__
        if "__slots__" in vars(base)
        for name, slot in vars(base).items()
        if isinstance(slot, MemberDescriptorType)
    ]


def is_slot(kind: type, name: str) -> bool:
    """Return whether the objects of a class keep an attribute outside their `__dict__`."""
    return isinstance(getattr(kind, name, None), MemberDescriptorType)


def other_attributes(record: object, fields: frozenset[str]) -> dict[str, Any]:
    """Return the attributes of a record that are neither fields nor cached."""
    kind: type = type(record)
    has_slots = has_other_slots(kind, fields)
    attributes = attributes_of(record) if has_slots else getattr(record, "__dict__", {})
    if fields.issuperset(attributes):
        return {}
    return {
        name: value
        for name, value in attributes.items()
        if name not in fields
        and name != "__orig_class__"  # `Box[int](1)` sets it
        and not isinstance(getattr(kind, name, None), cached_property)
    }


@cache
def has_other_slots(kind: type, fields: frozenset[str]) -> bool:
    """attrs has such slots only for its caches."""
    return not hasattr(kind, "__attrs_attrs__") and not fields.issuperset(dict(_slots(kind)))


def is_same(one: Any, other: Any, *, or_equal: bool = False) -> bool:
    """Return whether two values are equal, and have the same types and meaning at every depth.

    They may contain themselves, like a tree with parent pointers.

    Args:
        or_equal: `==` is enough for times, and for parts of different types.
    """
    if type(one) in _EXACTLY_EQUAL and not or_equal:
        return type(other) is type(one) and bool(one == other)
    pending = [(one, other)]
    seen = {}  # it holds the objects, so that their ids are not reused
    while pending:
        one, other = pair = pending.pop()
        if one is other or (id(one), id(other)) in seen:
            continue
        kind = type_of(one)
        if kind is not type_of(other) or (or_equal and kind in {datetime, time}):
            if or_equal and one == other:
                continue
            return False
        parts = None if kind in _EXACTLY_EQUAL else _parts(one, kind)
        if parts is None:
            if one != other:
                return False
            continue
        other_parts = _parts(other, kind)
        if other_parts is None or len(parts) != len(other_parts):
            return False
        seen[id(one), id(other)] = pair
        pending += zip(parts, other_parts, strict=True)
    return True


def _parts(value: Any, kind: type) -> list[Any] | None:
    """Return all that distinguishes a value from others of its type; None to leave that to `==`."""
    if kind is float or kind is Decimal:
        return [str(value)]
    if kind is datetime or kind is time:
        return [value.isoformat(), value.fold, value.tzinfo, value.tzname()]
    if (record := record_of(kind)) is not None:
        names = [name for name, _, _ in record.fields]
        others = sorted(other_attributes(value, frozenset(names)).items())
        return [*(getattr(value, name, ...) for name in names), *others]
    if issubclass(kind, dict | MappingProxyType):
        return [getattr(value, "default_factory", None), *value, *value.values()]
    if issubclass(kind, list | tuple | deque | set | frozenset | DICT_KEYS):
        items = in_stable_order(value.copy() if isinstance(value, SetView) else value)
        return [getattr(value, "maxlen", None), *items]
    return _parts_of_object(value, kind)


def _parts_of_object(value: Any, kind: type) -> list[Any] | None:
    """Take apart objects that a hook creates anew each time, which `==` compares by identity."""
    if kind is MethodType:
        return [value.__func__, value.__self__]
    if kind is BuiltinMethodType:
        return [value.__name__, value.__self__]
    if kind is FunctionType:
        cells = [cell.cell_contents for cell in value.__closure__ or ()]
        return [value.__code__, value.__defaults__, value.__kwdefaults__, vars(value), *cells]
    if (kind.__module__, kind.__name__) in _LOCKS:
        return [repr(value).startswith("<locked")]
    has_own_eq = any("__eq__" in vars(base) for base in kind.__mro__[:-1])
    if not has_own_eq and not issubclass(kind, Enum | type):
        with suppress(TypeError):  # it does not show its state
            return [value.__reduce_ex__(4)]  # as `copy` does
    return None
