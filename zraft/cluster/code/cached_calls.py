"""Finds the cached functions that the commands and queries of a class can call.

Such a function is a part of the import that is put off, as is a `get_settings()` with `@lru_cache`.
The search follows the names in the user's own code, and runs none of it.
"""

import dis
import inspect
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from functools import _lru_cache_wrapper
from types import CodeType, FunctionType, LazyImportType

from zraft.machine.objects.classes import methods_of
from zraft.machine.own_modules import own_modules


def cached_functions(kinds: Collection[type]) -> list[Callable[[], object]]:
    """Return those functions. Some may need arguments."""
    modules = own_modules([kind.__module__ for kind in kinds])
    module_ids = {*map(id, modules.values())}
    pending: list[object] = [*kinds, *(one.function for kind in kinds for one in methods_of(kind))]
    reached: dict[int, object] = {}
    attributes: set[str] = set()  # that the code uses, of whatever object
    holders: list[object] = []  # the user's classes and modules, which may have those
    while pending:
        for one in pending:  # it grows
            if id(one) in reached:
                continue
            reached[id(one)] = one
            kind = type(one)  # `isinstance` would wake up a lazy proxy
            if kind in (staticmethod, classmethod, _lru_cache_wrapper, FunctionType):
                pending.append(getattr(one, "__wrapped__", None))
            if type(one) is property:
                pending.append(one.fget)
            elif type(one) is LazyImportType:
                with suppress(Exception):  # the module is optional
                    pending.append(one.resolve())
            elif type(one) is FunctionType and one.__module__ in modules:
                pending += map(one.__globals__.get, _names(one.__code__, "LOAD_GLOBAL"))
                attributes.update(_names(one.__code__, "LOAD_ATTR", "LOAD_SUPER_ATTR"))
            elif id(one) in module_ids or (issubclass(kind, type) and one.__module__ in modules):
                holders.append(one)
        found = (inspect.getattr_static(one, name, None) for one in holders for name in attributes)
        pending = [one for one in found if id(one) not in reached]
    return [one for one in reached.values() if type(one) is _lru_cache_wrapper]


def _names(code: CodeType, *operations: str) -> Iterator[str]:
    yield from (one.argval for one in dis.get_instructions(code) if one.opname in operations)
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _names(constant, *operations)
