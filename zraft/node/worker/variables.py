"""Notices whether the user's code has changed a variable of its modules since their import.

The node and its worker each have their own copy of those variables, so they answer a query alike
only while neither copy has changed. A command may set a global variable in the node. Or a query may
fill a cache in the worker, which the commands then clear only in the node.

Every mutable object that a variable leads to is recorded once, with its direct contents. Objects of
libraries are left out, unless they are mappings: their own caches change all the time.
"""

from __future__ import annotations

import gc
from collections import deque
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from enum import EnumMeta
from functools import cache
from itertools import islice
from operator import is_
from pathlib import Path
from types import CellType, FunctionType, ModuleType, SimpleNamespace
from typing import Any, NamedTuple

from zraft.machine.build import own_modules

MAX_OBJECTS = 10_000  # that are visited below one variable, and compared in one collection

_CACHED_FUNCTION = type(cache(len))
_COLLECTIONS = (dict, list, set, deque, tuple, frozenset)
_SCALARS = frozenset({str, bytes, int, float, bool, type(None)})
_BOOKKEEPING = ("__", "_zraft")  # Python and zraft add such attributes on first use


class _Contents(NamedTuple):
    size: int
    items: tuple[object, ...]  # they are kept alive, so no other object gets the id of one


class ModuleVariables:
    """The variables of the user's modules, as they are at this object's creation."""

    def __init__(self, class_modules: Collection[str]) -> None:
        """`class_modules` are the names of the modules that define the classes."""
        self._modules = own_modules(class_modules)
        # A cache that nothing clears gives the same results in every process.
        self._watches_caches = any(map(_clears_caches, self._modules.values()))
        self._globals = {name: _variables(module) for name, module in self._modules.items()}
        self._watched: dict[int, tuple[str, object, _Contents]] = {}
        for module_name, variables in self._globals.items():
            for name, value in variables.items():
                self._watch(f"{module_name}.{name}", value)

    def find_change(self) -> str:
        """Return the name of a variable that has changed, or ""."""
        for module_name, old in self._globals.items():
            new = _variables(self._modules[module_name])
            for name in old.keys() | new.keys():
                if name not in old or name not in new or old[name] is not new[name]:
                    return f"{module_name}.{name}"
        for variable, value, then in self._watched.values():
            now = self._contents(value)
            if now is None or now.size != then.size or not all(map(is_, now.items, then.items)):
                return variable
        return ""

    def _watch(self, variable: str, root: object) -> None:
        found = [root]
        for value in islice(found, MAX_OBJECTS):  # the list grows meanwhile
            if type(value) in _SCALARS or id(value) in self._watched:
                continue
            if (contents := self._contents(value)) is not None:
                self._watched[id(value)] = variable, value, contents
                found += contents.items[: max(0, MAX_OBJECTS - len(found))]

    def _contents(self, value: Any) -> _Contents | None:
        """Return what an object holds, or None if it is not watched. No code of its class runs."""
        kind = type(value)
        if kind is _CACHED_FUNCTION:
            return _Contents(value.cache_info().misses, ()) if self._watches_caches else None
        for base in _COLLECTIONS:
            if issubclass(kind, base):
                return _members(base, value)
        if kind is FunctionType and value.__module__ in self._modules:
            hidden = value.__closure__, value.__defaults__, value.__kwdefaults__
            items = (*hidden, *_variables(value).values())
        elif issubclass(kind, type):
            is_watched = value.__module__ in self._modules and not issubclass(kind, EnumMeta)
            if not is_watched:
                return None
            items = (*_variables(value).values(),)
        elif kind is CellType:
            items = (*gc.get_referents(value),)
        elif kind.__module__ in self._modules or issubclass(kind, SimpleNamespace | Mapping):
            has_dict = kind.__dictoffset__ != 0
            items = (*_variables(value).values(),) if has_dict else (*gc.get_referents(value),)
        else:
            return None
        return _Contents(len(items), items)


def _members(base: Any, collection: Any) -> _Contents:
    iterators: list[Iterator[object]] = [base.__iter__(collection)]
    if base is dict:
        iterators.append(iter(base.values(collection)))
    items: list[object] = []
    with suppress(RuntimeError):  # a thread of the user's is changing it
        for iterator in iterators:
            items += islice(iterator, MAX_OBJECTS)
    return _Contents(base.__len__(collection), (*items,))


def _variables(owner: object) -> dict[str, object]:
    """Return an object's attributes, except for modules: a late import adds one to its package."""
    attributes = object.__getattribute__(owner, "__dict__").copy()
    return {
        name: value
        for name, value in attributes.items()
        if not str(name).startswith(_BOOKKEEPING) and type(value) is not ModuleType
    }


def _clears_caches(module: ModuleType) -> bool:
    try:
        return b"cache_clear" in Path(module.__file__ or "").read_bytes()
    except OSError:  # it may be in a zip file
        return True
