"""Python's values on their way into a statement, through `sqlite3`'s adapters.

APSW keeps the values until the statement ends, and then drops them in the middle of a call. So it
gets plain copies, and no object of the program; see `ReentryGuard`.
"""

import sqlite3
from collections.abc import Iterable, Iterator, Mapping
from itertools import chain
from sqlite3 import PrepareProtocol, adapters
from typing import Any

from zraft.sqlite.dbapi.reentry import ReentryGuard

Bindings = list[Any] | Mapping[str, Any]

NATIVE_TYPES = frozenset({int, float, str, bytes, type(None)})
"""The types that SQLite stores as they are."""


def bind(parameters: Any, reentry: ReentryGuard) -> Bindings:
    """Return the parameters of `execute` as APSW takes them. Pass the result to `unbind` later."""
    if type(parameters) is not tuple and type(parameters) is not list:
        if type(parameters) is dict:
            return _Named(parameters, reentry)
        return reentry.run(_bind_other, parameters, reentry)
    values = list(parameters)
    for index, value in enumerate(values):
        kind = type(value)
        if kind not in NATIVE_TYPES or (kind, PrepareProtocol) in adapters:
            values[index] = reentry.run(_adapt, value, index + 1)
    return values


def unbind(bindings: Bindings) -> None:
    """Let go of the program's dict, once the statement has taken its first step."""
    if type(bindings) is _Named:
        bindings.source = {}


def bind_each(items: Iterable[Any], reentry: ReentryGuard) -> Iterator[Bindings]:
    """Yield the bindings for `executemany`. Each item lives until the next one has come."""
    for parameters in items:
        yield (bindings := bind(parameters, reentry))
        unbind(bindings)


def are_bound(items: Any) -> bool:
    """Return whether APSW can take a list of tuples as it is, because nothing needs an adapter."""
    if type(items) is not list or set(map(type, items)) != {tuple}:
        return False
    kinds = set(map(type, chain.from_iterable(items)))
    return kinds <= NATIVE_TYPES and not any((kind, PrepareProtocol) in adapters for kind in kinds)


def plain_copy(value: Any) -> object:
    """Return a value as one of the native types, or raise TypeError."""
    kind = type(value)
    if kind in NATIVE_TYPES:
        return value
    if issubclass(kind, int):
        return int.__int__(value)
    if issubclass(kind, float):
        return float.__float__(value)
    if issubclass(kind, str):
        return str.__str__(value)
    return memoryview(value).tobytes()


def _bind_other(parameters: Any, reentry: ReentryGuard) -> Bindings:
    if isinstance(parameters, dict):
        return _Named(parameters, reentry)
    if not hasattr(parameters, "__getitem__"):
        raise sqlite3.ProgrammingError("parameters are of unsupported type")
    return bind([parameters[index] for index in range(len(parameters))], reentry)


def _adapt(value: object, place: int | str) -> object:
    value = sqlite3.adapt(value, PrepareProtocol, value)
    if type(value) is memoryview and not value.c_contiguous:
        raise BufferError("memoryview: underlying buffer is not C-contiguous")
    try:
        return plain_copy(value)
    except TypeError:
        raise sqlite3.ProgrammingError(
            f"Error binding parameter {place}: type '{type(value).__name__}' is not supported"
        ) from None


class _Named(Mapping[str, Any]):
    """Adapts only the values that the statement asks for. The others may be of any type."""

    def __init__(self, source: dict[str, Any], reentry: ReentryGuard) -> None:
        self.source = source
        self._reentry = reentry

    def __getitem__(self, name: str) -> object:
        if type(self.source) is dict and name in self.source:
            kind = type(value := self.source[name])
            if kind in NATIVE_TYPES and (kind, PrepareProtocol) not in adapters:
                return value
        return self._reentry.run(self._adapted, name)

    def _adapted(self, name: str) -> object:
        try:
            value = self.source[name]
        except LookupError:
            raise sqlite3.ProgrammingError(
                f"You did not supply a value for binding parameter :{name}."
            ) from None
        return _adapt(value, f":{name}")

    def __iter__(self) -> Iterator[str]:
        return iter(self.source)

    def __len__(self) -> int:
        return self._reentry.run(len, self.source)
