"""Python's values on their way into a statement, through `sqlite3`'s adapters."""

import sqlite3
from collections.abc import Iterator, Mapping
from sqlite3 import PrepareProtocol, adapters
from typing import Any

Bindings = list[Any] | Mapping[str, Any]

NATIVE_TYPES = frozenset({int, float, str, bytes, type(None)})
"""The types that SQLite stores as they are."""


def bind(parameters: Any) -> Bindings:
    """Return the parameters of `execute` as APSW takes them."""
    if type(parameters) is not tuple and type(parameters) is not list:
        if isinstance(parameters, dict):
            return _Named(parameters)
        if not hasattr(parameters, "__getitem__"):
            raise sqlite3.ProgrammingError("parameters are of unsupported type")
        parameters = [parameters[index] for index in range(len(parameters))]
    values = list(parameters)
    for index, value in enumerate(values):
        kind = type(value)
        if kind not in NATIVE_TYPES or (kind, PrepareProtocol) in adapters:
            values[index] = _adapt(value, index + 1)
    return values


def _adapt(value: object, place: int | str) -> object:
    value = sqlite3.adapt(value, PrepareProtocol, value)
    if value is None or isinstance(value, int | float | str | bytes):
        return value
    try:
        return memoryview(value)  # type: ignore[arg-type]
    except TypeError:
        raise sqlite3.ProgrammingError(
            f"Error binding parameter {place}: type '{type(value).__name__}' is not supported"
        ) from None


class _Named(Mapping[str, Any]):
    """Adapts only the values that the statement asks for. The others may be of any type."""

    def __init__(self, values: dict[str, Any]) -> None:
        self._values = values

    def __getitem__(self, name: str) -> object:
        try:
            value = self._values[name]
        except LookupError:
            raise sqlite3.ProgrammingError(
                f"You did not supply a value for binding parameter :{name}."
            ) from None
        return _adapt(value, f":{name}")

    def __iter__(self) -> Iterator[str]:
        return iter(self._values)

    def __len__(self) -> int:
        return len(self._values)
