"""Choose the class of an exception that a caller rebuilds from a result.

A result names the exception's class and its bases, and an explanation adds their modules. Only
classes that the caller has loaded already are candidates. Nothing is imported, and no constructor
or hook of a candidate runs.

Releases up to 0.7.0 took the first name that is *visible* in the replicated class, in its module or
among the builtins. Programs catch that class, so the chosen one always derives from it.
"""

import builtins
import sys
from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache
from typing import Any

from zraft.machine.base import CommandError
from zraft.machine.levels import NEWEST
from zraft.machine.objects.error_names import error_names

ErrorClass = type[Exception]


def class_paths(kind: ErrorClass) -> list[str]:
    """Return what identifies an exception's class and each of its bases below `Exception`."""
    return [*map(_path, kind.__mro__[: kind.__mro__.index(Exception)])]


def new_error(kind: type, names: list[str], paths: list[str], arguments: list[Any]) -> Exception:
    """Return an exception of the nearest class that is loaded, without its attributes.

    Args:
        kind: the replicated class.
        paths: the node's `class_paths`; empty if the reply has no explanation.
    """
    visible: Any = visible_class(kind, names)  # mypy does not know that classes are hashable
    own: Any = None if paths[:1] == [_path(visible)] else _loaded_class(names, paths)
    if own is not None and not issubclass(visible, own):
        error = _construct(_compatible(own, visible), arguments)
        if error is not None:
            return error
    error = _construct(visible, arguments)
    # Python's constructors refuse a class of an extension module.
    return visible.__new__(visible, *arguments) if error is None else error


def visible_class(kind: type, names: list[str]) -> ErrorClass:
    """Return the first of these classes that the replicated class can see."""
    modules = [sys.modules.get(base.__module__) for base in kind.__mro__]
    for name in names:
        for scope in (kind, *modules, builtins):
            found = getattr(scope, name, CommandError if name == "CommandError" else None)
            if isinstance(found, type) and issubclass(found, Exception):
                return found
    return Exception


def _path(kind: type) -> str:
    return f"{kind.__module__}:{kind.__qualname__}"


def _loaded_class(names: list[str], paths: list[str]) -> ErrorClass | None:
    """Return the nearest loaded class with one of the paths, or else with unambiguous names."""
    candidates = [*dict.fromkeys(_named_subclasses(Exception, frozenset(names)))]
    if paths:
        by_path = {_path(candidate): candidate for candidate in candidates}
        return next((by_path[path] for path in paths if path in by_path), None)
    for position in range(len(names)):
        wanted = names[position:]
        matches = [found for found in candidates if error_names(found, NEWEST.number) == wanted]
        if len(matches) == 1:
            return matches[0]
    return None


def _named_subclasses(base: ErrorClass, names: frozenset[str]) -> Iterator[ErrorClass]:
    for subclass in type.__subclasses__(base):
        if subclass.__name__ in names and "_zraft_own" not in vars(subclass):
            yield subclass
            yield from _named_subclasses(subclass, names)


@lru_cache(maxsize=256)
def _compatible(own: ErrorClass, visible: ErrorClass) -> ErrorClass:
    """Return `own`, or a subclass of it that does what a program expects of `visible`.

    The two may be unrelated, like a user's `TimeoutError` and the builtin one. And the `__str__` of
    `own` may need an attribute that was not data.
    """
    is_related = issubclass(own, visible)
    if is_related and _is_builtin(own, "__str__"):
        return own
    bases = (own,) if is_related else (own, visible)
    if all(type(base) is type and _is_builtin(base, "__init_subclass__") for base in bases):
        body = {"__module__": own.__module__, "__qualname__": own.__qualname__, "_zraft_own": own}
        try:
            return type(own.__name__, bases, body | {"__str__": _text, "__reduce__": _reduce})
        except TypeError:  # their layouts conflict
            pass
    return own if is_related else visible


def _is_builtin(kind: type, method: str) -> bool:
    return next(base for base in kind.__mro__ if method in vars(base)).__module__ == "builtins"


def _text(error: Any) -> str:
    try:
        return str(error._zraft_own.__str__(error))
    except AttributeError, LookupError, TypeError, ValueError:
        return Exception.__str__(error)


def _reduce(error: Any) -> tuple[object, ...]:
    """Let pickle name the bases, because it cannot find the subclass."""
    own, *others = type(error).__bases__
    return _unpickle, (own, others[0] if others else Exception, error.args), vars(error)


def _unpickle(own: Any, visible: Any, arguments: tuple[Any, ...]) -> Exception | None:
    return _construct(_compatible(own, visible), [*arguments])


def _construct(found: ErrorClass, arguments: list[Any]) -> Exception | None:
    """Run only Python's own constructor, because the user's may take other arguments."""
    bases: list[Any] = [base for base in found.__mro__ if base.__module__ == "builtins"]
    for base in bases:
        try:
            error: Exception = base.__new__(found, *arguments)
        except TypeError:  # its layout is that of another base
            continue
        with suppress(TypeError):  # an unintended exception may have no arguments
            base.__init__(error, *arguments)  # sets `errno`, `value`, `reason` and the like
        error.args = tuple(arguments)
        return error
    return None
