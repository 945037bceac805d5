"""Resolves the annotations of a user's class, each in the scope in which it was written.

They decide the class's schema, which releases on Python 3.13 and older have stored. Python now
evaluates an annotation on first use, when a name may stand for something else: after
`def list(self)`, the `list` in `list[str]` is that method, also in the lines above it.

Under `from __future__ import annotations`, nothing has an `__annotate__` function, and this module
changes nothing.
"""

import builtins
import inspect
from collections import ChainMap
from collections.abc import Callable
from contextlib import suppress
from types import CellType, FunctionType, ModuleType
from typing import Any, get_args, get_origin, get_type_hints

_CLASS_SCOPE = "__classdict__"  # the variable through which `__annotate__` sees the class body
_WRAPPED = "original_annotate"  # the one through which that of a NamedTuple calls the class's own
_NOT_YET = (NameError, AttributeError, TypeError)
"""What an annotation raises if it refers to a later definition, or is wrong. Its first use then
evaluates it again, and reports the error."""


def evaluate_function(function: Callable[..., object]) -> None:
    """Evaluate the annotations of a function that was just defined. Python keeps the result."""
    with suppress(*_NOT_YET):
        inspect.get_annotations(function)
        inspect.get_annotations(inspect.unwrap(function))


def evaluate_class(kind: type) -> None:
    """Evaluate the annotations of a class and its bases. No method or default hides a type."""
    for base in kind.__mro__:
        annotate = getattr(base, "__annotate__", None)
        if (uncovered := _uncovered(annotate)) is not annotate:
            base.__annotate__ = uncovered
        with suppress(*_NOT_YET):
            inspect.get_annotations(base)


def evaluate_classes_in(hint: Any) -> None:
    """Do what `evaluate_class` does for each class that a value of this type may contain."""
    pending = [hint]
    seen: dict[int, object] = {}  # it keeps the hints alive, so that their ids stay unique
    while pending:
        hint = pending.pop()
        if id(hint) in seen:
            continue
        seen[id(hint)] = hint
        pending += [get_origin(hint), *get_args(hint)]
        with suppress(*_NOT_YET):
            if isinstance(hint, type):
                evaluate_class(hint)
                pending += get_type_hints(hint).values()
            else:  # an alias of the `type` statement, or a NewType
                pending += [getattr(hint, name, None) for name in ("__value__", "__supertype__")]


def _uncovered(annotate: Any) -> Any:
    """Return an `__annotate__` that is blind to members that hide a type; itself if none do."""
    if not isinstance(annotate, FunctionType):
        return annotate
    cells = dict(zip(annotate.__code__.co_freevars, annotate.__closure__ or (), strict=True))
    variables = {name: _value_of(cell) for name, cell in cells.items()}
    members = variables.get(_CLASS_SCOPE) or {}
    outside = ChainMap(variables, annotate.__globals__, vars(builtins))
    hiding = {
        name
        for name in members.keys() & {*annotate.__code__.co_names, *variables}
        if not _is_type(members[name]) and _is_type(_resolved(outside.get(name)))
    }
    wrapped = variables.get(_WRAPPED)
    if hiding:
        visible = {name: member for name, member in members.items() if name not in hiding}
        cells[_CLASS_SCOPE] = CellType(visible)
    elif (replacement := _uncovered(wrapped)) is not wrapped:
        cells[_WRAPPED] = CellType(replacement)
    else:
        return annotate
    return FunctionType(annotate.__code__, annotate.__globals__, closure=tuple(cells.values()))


def _value_of(cell: CellType) -> Any:
    with suppress(ValueError):  # the variable has no value yet
        return cell.cell_contents
    return None


def _resolved(value: Any) -> Any:
    is_lazy = type(value).__name__ == "lazy_import"  # the playground's Python lacks that type
    with suppress(ImportError):
        return value.resolve() if is_lazy else value
    return None


def _is_type(value: object) -> bool:
    """Return whether a value is a type, or a module as in `datetime.date`."""
    is_alias = get_origin(value) is not None or type(value).__module__ == "typing"
    return is_alias or isinstance(value, type | ModuleType)
