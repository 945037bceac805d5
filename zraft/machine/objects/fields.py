"""The fields of a replicated class: their names and types, and how they are stored as rows.

A dict, a set or a list has one row for each item. Any other field is a single row.
"""

from __future__ import annotations

import ast
import inspect
import sys
from types import SimpleNamespace
from typing import Any, ClassVar, Final, get_args, get_origin, get_type_hints

from zraft.errors import ConfigError
from zraft.machine.objects.rows import Rows
from zraft.machine.objects.values import MISFITS, SCALARS, Codec
from zraft.machine.objects.views import Changes, DictView, Draft, ListView, SetView, View

VIEWS: dict[Any, Any] = {dict: DictView, set: SetView, list: ListView}
WHOLE = b""
"""The key of a field's only row."""


class Field:
    """The type and the initial value of one field."""

    def __init__(self, hint: Any, value: object) -> None:
        """Raise one of MISFITS if the type cannot be stored, or the value does not have it."""
        self._kind = kind = get_origin(hint) or hint
        self._view = VIEWS.get(kind)
        if isinstance(value, dict) and type(value) is not dict:
            raise TypeError(f"a {type(value).__name__} would come back as a plain dict")
        inner = get_args(hint) or (Any, Any)
        self._keys = Codec(inner[0] if kind in {dict, set} else int)
        self._values = Codec(hint if self._view is None else None if kind is set else inner[-1])
        _, self._initial = self.changes(Rows(), value)

    def new_rows(self) -> Rows:
        """Return rows that hold the initial value."""
        rows = Rows()
        write(rows, self._initial)
        return rows

    def load(self, rows: Rows) -> Any:
        """Return what a method sees."""
        if self._view is not None:
            return self._view(Draft(rows, self._values), self._keys)
        data = rows.get(WHOLE)
        assert data is not None, "the row is never deleted"
        return self._values.load(data)

    def changes(self, rows: Rows, value: Any) -> tuple[Rows, Changes]:
        """Return the rows that will hold the value, these or new ones, and what to write there."""
        if self._view is None:
            data = self._values.encode(value)
            return rows, [] if data == rows.get(WHOLE) else [(WHOLE, data)]
        if isinstance(value, View) and value.draft.rows is rows:
            return rows, value.changes()
        if not isinstance(value, self._kind | self._view):
            raise TypeError(f"expected a {self._kind.__name__}, got {type(value).__name__}")
        rows = Rows()
        view = self.load(rows)
        (view.extend if self._kind is list else view.update)(value)
        return rows, view.changes()


def write(rows: Rows, changes: Changes) -> None:
    """Carry out changes. This cannot fail."""
    for key, data in changes:
        if data is None:
            rows.delete(key)
        else:
            rows.put(key, data)


def fields_of(new: object) -> dict[str, Field]:
    """Return the fields of an object that was just created.

    Raises:
        ConfigError: one has no type or no value, or cannot be stored.
    """
    kind, values = type(new), vars(new)
    hints = declared_in_class(kind)
    if values.keys() - hints.keys():
        hints = _declared_in_init(kind) | hints
    fields = {}
    for name in {**hints, **values}:
        try:
            if name not in values:
                raise TypeError("it has no initial value")
            value = values[name]
            if name not in hints and (value is None or type(value) not in SCALARS):
                raise TypeError("it has no type")
            fields[name] = Field(hints.get(name, type(value)), value)
        except MISFITS as error:
            raise ConfigError(
                f"the field {kind.__name__}.{name} cannot be replicated",
                why=str(error),
                try_=f"declare it like `{name}: dict[str, int] = {{}}`; records are dataclasses",
            ) from error
    return fields


def declared_in_class(kind: type) -> dict[str, Any]:
    """Return the annotated names of a class body, without its constants."""
    return {
        name: hint
        for name, hint in get_type_hints(kind, include_extras=True).items()
        if (get_origin(hint) or hint) not in (ClassVar, Final)
    }


def _declared_in_init(kind: type) -> dict[str, Any]:
    """Return the types of `self.name: type = ...`. Python drops them, so read the source."""
    hints: dict[str, Any] = {}
    for base in reversed(kind.__mro__[:-1]):
        try:
            source = inspect.getsource(vars(base)["__init__"])
        except (KeyError, OSError):
            continue  # a field that needed it will be refused for having no type
        written = {}
        for node in ast.walk(ast.parse(f"class Indented:\n{source}")):
            match node:
                case ast.AnnAssign(ast.Attribute(ast.Name("self"), name), annotation):
                    is_private = name.startswith("__") and not name.endswith("__")
                    prefix = f"_{base.__name__.lstrip('_')}" if is_private else ""
                    written[prefix + name] = ast.unparse(annotation)
                case _:
                    pass
        scope = vars(sys.modules[base.__module__])
        holder = SimpleNamespace(__annotations__=written)
        hints |= get_type_hints(holder, scope, include_extras=True)
    return hints
