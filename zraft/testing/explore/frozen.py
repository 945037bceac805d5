"""Turns a tree of mutable objects into an immutable value, and that value into a new tree.

The frozen state of a member is both its key and the only copy that a search keeps. Every field is
found by reflection, so a field that is added to the core cannot be left out.

A frozen object is a tuple: its `Shape`, and then its parts. A search spends much of its time here,
so a shape works out once which parts are mutable, and the others are never looked at.
"""

from array import array
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import fields, is_dataclass
from enum import Enum
from functools import cache
from itertools import chain
from operator import attrgetter
from random import Random
from typing import Any

from zraft.core.messages import AppendEntries
from zraft.core.model import Entries
from zraft.protocol.entries import EntryCodec

type Frozen = tuple[Any, ...]

SHARED = (int, float, str, bytes, frozenset, type(None), Enum, EntryCodec, Random, tuple)
"""Values that are not copied. A search's `Random` has no state, and a tuple with a mutable part
cannot be hashed, so it fails as a key."""


class Shape:
    """A class, and the classes of the parts of one of its objects."""

    __slots__ = ("build", "mutable")

    def __init__(self, kind: type, parts: Sequence[type]) -> None:
        self.build = _builder(kind)
        self.mutable = [position for position, part in enumerate(parts) if not _is_shared(part)]


_shape = cache(Shape)


def freeze(value: Any) -> Frozen:
    """Return a hashable value that is equal for equal trees. No object may be in a tree twice."""
    kind: type = type(value)
    if kind is list and not value:
        return _EMPTY_LIST
    parts = [*_reader(kind)(value)]
    shape = _shape(kind, (*map(type, parts),))
    for position in shape.mutable:
        parts[position] = freeze(parts[position])
    return shape, *parts


def thaw(frozen: Frozen) -> Any:
    """Return a new tree like the one that was frozen."""
    shape, *parts = frozen
    for position in shape.mutable:
        part = parts[position]
        parts[position] = [] if part is _EMPTY_LIST else thaw(part)
    return shape.build(parts)


def _is_shared(kind: type) -> bool:
    """Return whether values of a class never change. Appends and their entries hold lists."""
    return issubclass(kind, SHARED) and kind not in (AppendEntries, Entries)


def _names(kind: type) -> list[str]:
    if is_dataclass(kind):
        return [field.name for field in fields(kind)]
    return [name for base in kind.__mro__ for name in vars(base).get("__slots__", ())]


@cache
def _reader(kind: type) -> Callable[[Any], Any]:
    """Return the function that lists the parts of an object of this class."""
    if kind in (list, deque, array) or issubclass(kind, tuple):
        return iter
    if kind is set:
        return sorted
    if kind is dict:
        return lambda value: chain.from_iterable(value.items())
    if kind.__dictoffset__:
        return lambda value: [vars(value)]
    names = _names(kind)
    return attrgetter(*names) if len(names) > 1 else lambda value: [getattr(value, *names)]


def _builder(kind: type) -> Callable[[list[Any]], Any]:
    """Return the function that makes an object of this class from its parts."""
    if kind in (list, deque, set, tuple):
        return kind
    if kind is array:
        return lambda parts: array("Q", parts)
    if kind is dict:
        return lambda parts: dict(zip(parts[::2], parts[1::2], strict=True))
    if issubclass(kind, tuple) or (is_dataclass(kind) and not kind.__dictoffset__):
        return lambda parts: kind(*parts)
    names = ["__dict__"] if kind.__dictoffset__ else _names(kind)

    def build(parts: list[Any]) -> Any:
        value: object = object.__new__(kind)
        for name, part in zip(names, parts, strict=True):
            object.__setattr__(value, name, part)
        return value

    return build


_EMPTY_LIST: Frozen = (_shape(list, ()),)
