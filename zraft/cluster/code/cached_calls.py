"""Finds the cached functions that the commands and queries of a class can call.

Such a function is a part of the import that is put off, as is a `get_settings()` with `@lru_cache`.
So is the first use of a lazy proxy, such as Django's `settings`.
The search follows the names in the user's own code, and runs none of it but its imports.
It tests with `type` throughout, because `isinstance` would wake up such a proxy.
"""

import dis
import gc
import inspect
from collections import Counter
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from functools import _lru_cache_wrapper, cached_property, partial
from operator import methodcaller
from types import CellType, CodeType, FunctionType, LazyImportType, MethodType, ModuleType
from typing import Any, get_args, get_type_hints

from zraft.machine.objects.classes import methods_of
from zraft.machine.own_modules import file_of, is_own_module, namespace_of

_MAX_PARTS = 200  # a larger container has data, and is no table of functions
_MAX_INSTANCES = 10  # of one class, because more of them are data too
_CONTAINERS = (dict, list, tuple, CellType, property, partial, MethodType)


def cached_calls(kinds: Collection[type]) -> Iterator[tuple[str, Callable[[], object]]]:
    """Yield the name of each such function, and a call of it. Some lack arguments."""
    methods = [one.function for kind in kinds for one in methods_of(kind)]
    search = _Search({kind.__module__.partition(".")[0] for kind in kinds})
    return search.run(_with_declared_types([*kinds, *methods]))


def wake_up(proxy: object) -> None:
    """Make a lazy proxy load, which it does for any name. Other objects are not affected."""
    getattr(proxy, "ANY_SETTING", None)


def _with_declared_types(found: list[Any]) -> list[Any]:
    """Add the types of fields and arguments, whose methods may be called without naming them."""
    for one in found:  # it grows
        with suppress(Exception):  # not all of them have hints
            found += [
                hint for hint in get_args(one) or get_type_hints(one).values() if hint not in found
            ]
    return found


class _Search:
    def __init__(self, users_packages: Collection[str]) -> None:
        self._users_packages = users_packages
        self._reached: dict[int, object] = {}
        self._attributes = {"__init__", "__post_init__", "__call__"}  # used, of whatever object
        self._holders: list[object] = []  # the user's objects, which may have those
        self._proxies: list[object] = []  # anybody's objects that compute their attributes
        self._instances = Counter[type]()

    def run(self, pending: list[Any]) -> Iterator[tuple[str, Callable[[], object]]]:
        while pending:
            for one in pending:  # it grows
                if id(one) not in self._reached:
                    self._reached[id(one)] = one
                    if type(one) is _lru_cache_wrapper:
                        yield getattr(one, "__name__", "partial"), one
                    with suppress(Exception, SystemExit):  # such as a module that is optional
                        pending += self._parts(one)
            members = (member for *_, member in self._members())
            pending = [one for one in members if id(one) not in self._reached]
        for holder, name, member in self._members():
            function = member.__func__ if type(member) is classmethod else member
            if type(member) is cached_property:
                yield name, partial(getattr, holder, name)
            elif type(function) is _lru_cache_wrapper:
                yield name, partial(methodcaller(name), holder)  # with `cls` or `self`
        for proxy in self._proxies:
            yield f"{type(proxy).__name__}.__getattr__", partial(wake_up, proxy)

    def _members(self) -> Iterator[tuple[object, str, Any]]:
        for holder in self._holders:
            # To try every name on every holder would use up the check's time in a large project.
            for name in sorted(self._attributes & _names_of(holder)):
                yield holder, name, inspect.getattr_static(holder, name, None)

    def _parts(self, one: Any) -> Iterator[object]:
        """Yield what a use of this object may use in turn."""
        kind = type(one)
        if kind in _CONTAINERS:
            yield from gc.get_referents(one)[:_MAX_PARTS]
        elif kind in (staticmethod, classmethod, _lru_cache_wrapper):
            yield one.__wrapped__
        elif kind is cached_property:
            yield one.func
        elif kind is LazyImportType:
            yield one.resolve()
        elif kind is FunctionType:
            yield one.__closure__  # also that of a library's decorator
            if self._is_own(inspect.getmodule(one)):
                yield one.__defaults__, one.__kwdefaults__
                yield from self._used_by(one.__code__, one.__globals__)
        elif issubclass(kind, type):
            if self._is_own(inspect.getmodule(one)):
                self._holders.append(one)
                yield one.__bases__  # for `super()`
        elif kind is ModuleType:
            self._holders += [one] * self._is_own(one)
        elif self._instances[kind] < _MAX_INSTANCES:
            self._instances[kind] += 1
            self._holders += [one] * self._is_own(inspect.getmodule(kind))
            self._proxies += [one] * hasattr(kind, "__getattr__")
            yield kind

    def _is_own(self, module: object) -> bool:
        file, name = file_of(module), namespace_of(module).get("__name__", "")
        return file is not None and is_own_module(name, str(file), self._users_packages)

    def _used_by(self, code: CodeType, scope: dict[str, Any]) -> Iterator[object]:
        """Yield the globals and the imports of some code, and note its attributes."""
        steps = [one for one in dis.get_instructions(code) if one.opname != "EXTENDED_ARG"]
        for number, step in enumerate(steps):
            if step.opname == "LOAD_GLOBAL":
                with suppress(Exception, SystemExit):
                    yield _beyond_modules(scope.get(step.argval), steps[number + 1 :])
            elif step.opname == "IMPORT_NAME":
                level, names = (one.argval for one in steps[number - 2 : number])
                with suppress(Exception, SystemExit):
                    module = __import__(step.argval, scope, None, names, level)
                    yield [getattr(module, name) for name in names] if names else module
            elif step.opname in {"LOAD_ATTR", "LOAD_SUPER_ATTR"}:
                self._attributes.add(step.argval)
        for constant in code.co_consts:
            if isinstance(constant, CodeType):
                yield from self._used_by(constant, scope)


def _names_of(holder: Any) -> set[str]:
    """Return the names of an object's attributes, without a call of its own `__dir__`."""
    names = {*type.__dir__(type(holder))}
    with suppress(Exception):  # not every object has one
        names.update(object.__getattribute__(holder, "__dict__"))
    return names.union(type.__dir__(holder) if issubclass(type(holder), type) else ())


def _beyond_modules(value: Any, steps: list[dis.Instruction]) -> object:
    """Follow `shop.config.FEE` to its end, so that nothing else of those modules counts as used."""
    for step in steps:
        if type(value) is LazyImportType:
            value = value.resolve()
        if type(value) is not ModuleType or step.opname != "LOAD_ATTR":
            break
        names = namespace_of(value)
        value = names.get(step.argval, names.get("__getattr__"))
    return value
