"""Lets the errors of a cluster's handle name that cluster in their advice."""

import inspect
from collections.abc import Callable
from functools import wraps
from typing import Any

from zraft.errors import ZraftError


def advising[Handle: type](handle: Handle) -> Handle:
    """Decorate a class with an `advisor`: it completes the errors of all public methods."""
    for name, method in inspect.getmembers(handle, inspect.isfunction):
        is_static = isinstance(inspect.getattr_static(handle, name), staticmethod)
        if not (name.startswith("_") or is_static):
            setattr(handle, name, _with_advice(method))
    return handle


def _with_advice(method: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(method)
    def advised(self: Any, /, *args: Any, **kwargs: Any) -> Any:
        try:
            return method(self, *args, **kwargs)
        except ZraftError as error:
            error.render_advice(self.advisor)
            raise

    return advised
