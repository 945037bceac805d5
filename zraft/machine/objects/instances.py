"""The `self` of a call: an empty instance, which loads a field when the method first uses it."""

from collections.abc import Callable, Collection
from contextlib import suppress
from copy import deepcopy
from typing import Any, get_type_hints

from zraft.machine.objects.classes import Replicated
from zraft.machine.objects.exact_views import CallAborted
from zraft.machine.objects.values import MISFITS, to_bytes

MAX_WATCHED_BYTES = 1024
"""A larger class attribute counts as a constant table: a copy for each call costs too much."""

touched: Callable[[object], dict[str, Any]] = vars(Replicated)["__dict__"].__get__
"""Return the attributes that a method has loaded or set so far."""

Load = Callable[[str], object]


class _Lazy:
    """Loads an attribute into the instance's `__dict__`, where Python finds it from then on."""

    def __init__(self, name: str, load: Load) -> None:
        self._name = name
        self._load = load

    def __get__(self, instance: object, owner: type) -> object:
        if instance is None:
            return self
        value = touched(instance)[self._name] = self._load(self._name)
        return value


class _ExactLazy(_Lazy):
    """Also lets `type(self).name` find the attribute of the user's class."""

    def __get__(self, instance: object, owner: type) -> object:
        if instance is None:
            return getattr(owner.__bases__[0], self._name)
        return _Lazy.__get__(self, instance, owner)  # `super` is slow


def lazy_class(kind: type, fields: Collection[str], load: Load) -> type:
    """Return the class of `self` at levels 1 to 4."""
    return type(kind.__name__, (kind,), {name: _Lazy(name, load) for name in fields})


def exact_lazy_class(kind: type, fields: Collection[str], load: Load) -> type:
    """Return the class of `self` from level 5 on."""

    def all_fields(instance: object) -> dict[str, Any]:
        for name in fields:
            getattr(instance, name)
        return touched(instance)

    def refuse_to_delete(instance: object, name: str) -> None:
        if name in fields:
            raise CallAborted(f"deleted the field {name}")
        kind.__delattr__(instance, name)  # type: ignore[arg-type, call-arg]  # unbound

    def copy_of(name: str) -> object:
        return deepcopy(getattr(kind, name))

    body: dict[str, object] = {name: _ExactLazy(name, load) for name in fields}
    body |= {name: _ExactLazy(name, copy_of) for name in shared_collections(kind, fields)}
    body |= {"__dict__": property(all_fields), "__delattr__": refuse_to_delete}
    return type(kind.__name__, (kind,), body)


def shared_collections(kind: type, fields: Collection[str]) -> frozenset[str]:
    """Return the class attributes that look like fields without a type: `orders = []`.

    No snapshot holds them. So each call gets a copy, and is refused if it changes that.
    """
    declared, found = {*fields, *get_type_hints(kind)}, set()
    for name in {name for base in kind.__mro__ for name in vars(base)} - declared:
        value = getattr(kind, name, None)
        if isinstance(value, dict | list | set) and not name.startswith("__"):
            with suppress(*MISFITS):
                if len(to_bytes(value)) <= MAX_WATCHED_BYTES:
                    found.add(name)
    return frozenset(found)
