"""Replaces production functions for a while: with a planted bug, or with a learner's rule."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, NamedTuple


class Patch(NamedTuple):
    """A function, and the one of a module or class that it replaces."""

    owner: Any
    name: str
    function: Callable[..., Any] | property


@contextmanager
def patched(patches: Iterable[Patch]) -> Iterator[None]:
    """Apply patches in this process until the context ends."""
    with ExitStack() as undo:
        for owner, name, function in patches:
            undo.callback(setattr, owner, name, getattr(owner, name))
            setattr(owner, name, function)
        yield


def do_nothing(*_arguments: object, **_named: object) -> None:
    """Skip a step, or find nothing."""


def always(*_arguments: object) -> bool:
    """Take a condition for granted."""
    return True


def never(*_arguments: object) -> bool:
    """Take a condition for false."""
    return False
