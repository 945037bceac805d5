"""Notices whether the user's code has changed a variable of its modules.

A run in the worker sees those variables as the import has left them. So it answers a query as the
node would only while the node's own copy has not changed, as by a command that sets a global one.

Every mutable object that a variable leads to is recorded once, with its direct contents. Objects of
libraries are left out, unless they are mappings: their own caches change all the time. The node
waits for each comparison, so that reads all objects of one kind in a single loop in C.
"""

import gc
import logging
from collections import defaultdict, deque
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from enum import Enum, EnumMeta
from functools import partial
from itertools import chain, islice, repeat
from operator import is_
from types import CellType, FunctionType, MappingProxyType, ModuleType, SimpleNamespace
from typing import Any

from zraft.machine.own_modules import own_modules

MAX_OBJECTS = 10_000  # that are visited below one variable, and compared in one collection
MAX_TOTAL_OBJECTS = 50_000  # after so many, each further variable gets only `FEW_OBJECTS`
FEW_OBJECTS = 100
ITEMS_PER_OBJECT = 5  # a variable's compared items are limited to so many times its objects

_IMMUTABLE = (str, bytes, int, float, type(None))
_SELF_CACHING = (Enum, EnumMeta, logging.Filterer)  # also if a class of the user's extends them
_BOOKKEEPING = ("__", "_zraft")  # Python and zraft add such attributes on first use

type _Reader = Callable[[list[Any]], tuple[Iterable[int], Iterable[object]]]
"""Returns the sizes and the direct contents of objects of one kind. It runs none of their code."""


class _Record:
    """What the mutable objects below one variable hold."""

    def __init__(self, groups: Mapping[_Reader, list[Any]], max_items: int) -> None:
        self._groups = groups
        self._max_items = max_items
        self._sizes, self._items = self._read()  # no other object can get the id of a kept item

    def is_current(self) -> bool:
        sizes, items = self._read()
        is_as_large = sizes == self._sizes and len(items) == len(self._items)
        return is_as_large and all(map(is_, items, self._items))

    def _read(self) -> tuple[list[int], list[object]]:
        all_sizes: list[int] = []
        all_items: list[object] = []
        for read, objects in self._groups.items():
            sizes, items = read(objects)
            with suppress(RuntimeError):  # a thread of the user's is changing one
                all_sizes += sizes
                all_items += islice(items, self._max_items)
        return all_sizes, all_items


class ModuleVariables:
    """The variables of the user's modules, as they were at the last look."""

    def __init__(self, class_modules: Collection[str]) -> None:
        """`class_modules` are the names of the modules that define the classes."""
        self._modules = own_modules(class_modules)
        self._globals = {name: _variables(module) for name, module in self._modules.items()}
        self._records: dict[tuple[str, str], _Record] = {}
        seen: set[int] = set()
        for module_name, variables in self._globals.items():
            for name in variables:
                is_crowded = len(seen) >= MAX_TOTAL_OBJECTS
                self._record(module_name, name, seen, FEW_OBJECTS if is_crowded else MAX_OBJECTS)

    def find_change(self) -> str:
        """Return the name of a variable that has changed since the last call, or ""."""
        changed = [key for key, record in self._records.items() if not record.is_current()]
        for module_name, module in self._modules.items():
            old = self._globals[module_name]
            new = self._globals[module_name] = _variables(module)
            names = [name for name in new if name not in old or old[name] is not new[name]]
            names += old.keys() - vars(module).keys()  # a late import may replace a None
            changed += [(module_name, name) for name in names]
        if not changed:
            return ""
        seen: set[int] = set()
        for module_name, name in dict.fromkeys(changed):
            self._record(module_name, name, seen, MAX_OBJECTS)
        return "{}.{}".format(*changed[0])

    def _record(self, module_name: str, name: str, seen: set[int], max_objects: int) -> None:
        groups: defaultdict[_Reader, list[Any]] = defaultdict(list)
        found = [self._globals[module_name].get(name)]
        for value in found:  # the list grows meanwhile
            if issubclass(type(value), _IMMUTABLE) or id(value) in seen:
                continue
            seen.add(id(value))
            contents = self._fixed_contents(value)
            if (read := self._reader_of(value)) is not None:
                groups[read].append(value)
                contents = chain(contents, read([value])[1])
            with suppress(RuntimeError):  # as in `_Record`
                found += islice(contents, max_objects - len(found))
        self._records.pop((module_name, name), None)
        if groups:
            self._records[module_name, name] = _Record(groups, ITEMS_PER_OBJECT * max_objects)

    def _fixed_contents(self, value: Any) -> Iterable[object]:
        """Return the objects that this one leads to, and that cannot be replaced in it."""
        kind = type(value)
        if kind is FunctionType and self._is_own(value):
            return value.__closure__, value.__defaults__, value.__kwdefaults__
        if issubclass(kind, tuple):
            return tuple.__iter__(value)
        return frozenset.__iter__(value) if issubclass(kind, frozenset) else ()

    def _reader_of(self, value: Any) -> _Reader | None:
        """Return None for an object that is not watched."""
        kind = type(value)
        for base, read in _COLLECTIONS.items():
            if issubclass(kind, base):
                return read
        if issubclass(kind, (tuple, frozenset, *_SELF_CACHING)):
            return None
        if kind is FunctionType:
            return _read_attributes if self._is_own(value) else None
        if issubclass(kind, type):
            return _read_classes if self._is_own(value) else None
        if kind is CellType or kind is MappingProxyType:
            return _read_slots
        is_mapping = type.__subclasscheck__(Mapping, kind)  # `issubclass` would hash the class
        if is_mapping or issubclass(kind, SimpleNamespace) or self._is_own(kind):
            return _read_attributes if _has_plain_attributes(value) else _read_slots
        return None

    def _is_own(self, definition: object) -> bool:
        return str(getattr(definition, "__module__", "")) in self._modules


def _members(iterate: Callable[[Any], Iterable[object]], group: list[Any]) -> Iterable[object]:
    return chain.from_iterable(map(islice, map(iterate, group), repeat(MAX_OBJECTS)))


def _read_collections(base: Any, group: list[Any]) -> tuple[Iterable[int], Iterable[object]]:
    return map(base.__len__, group), _members(base.__iter__, group)


def _read_dicts(group: list[Any]) -> tuple[Iterable[int], Iterable[object]]:
    pairs = zip(_members(dict.__iter__, group), _members(dict.values, group), strict=False)
    return map(dict.__len__, group), chain.from_iterable(pairs)


def _read_attributes(group: list[Any]) -> tuple[Iterable[int], Iterable[object]]:
    return _read_dicts([*map(object.__getattribute__, group, repeat("__dict__"))])


def _read_classes(group: list[Any]) -> tuple[Iterable[int], Iterable[object]]:
    return _read_dicts([*map(_variables, group)])


def _read_slots(group: list[Any]) -> tuple[Iterable[int], Iterable[object]]:
    return (), gc.get_referents(*group)


_COLLECTIONS: dict[type, _Reader] = {dict: _read_dicts} | {
    base: partial(_read_collections, base) for base in (list, set, deque)
}


def _has_plain_attributes(value: object) -> bool:
    """Return False for an object with slots, and for a proxy, whose `__dict__` is another's."""
    kind = type(value)
    if any(isinstance(vars(base).get("__dict__"), property) for base in kind.__mro__):
        return False
    try:
        return type(object.__getattribute__(value, "__dict__")) is dict
    except AttributeError:
        return False


def _variables(owner: object) -> dict[str, object]:
    """Return an object's attributes, except for modules: a late import adds one to its package."""
    attributes = object.__getattribute__(owner, "__dict__").copy()
    return {
        name: value
        for name, value in attributes.items()
        if not str(name).startswith(_BOOKKEEPING) and type(value) is not ModuleType
    }
