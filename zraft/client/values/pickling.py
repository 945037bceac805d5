"""The error for a client or a proxy that is pickled, as for a worker process."""

from collections.abc import Callable
from functools import WRAPPER_ASSIGNMENTS, partial
from pickle import PicklingError
from types import FunctionType, MethodType
from typing import Any, NoReturn


class NotCopyableError(TypeError, PicklingError, AttributeError):
    """Picklers raise any of these, so their callers catch them."""


class PickleGuard:
    """As the first attribute of an object, it fails before a lock or a socket does so obscurely.

    Unlike a `__reduce__` of that object, it does not affect `copy.copy`.
    """

    def __init__(self, name: str, *, may_deepcopy: bool = True) -> None:
        self._name = name
        self._may_deepcopy = may_deepcopy

    def __reduce__(self) -> NoReturn:
        raise _refusal(f"{self._name} cannot be pickled")

    def __deepcopy__(self, memo: dict[int, Any]) -> PickleGuard:
        if not self._may_deepcopy:
            raise _refusal(f"{self._name} cannot be deep-copied")
        return self


class _Method(partial[Any]):
    """A function cannot say why it is not pickled. `inspect` sees through a partial."""

    def __reduce__(self) -> NoReturn:
        raise _refusal(f"the remote method {self.func.__qualname__} cannot be pickled")

    def __copy__(self) -> _Method:
        return self

    def __deepcopy__(self, memo: object) -> _Method:
        return self

    def __getattr__(self, name: str) -> Any:
        return getattr(self.func, name)  # frameworks read `__code__` and `__globals__`

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        return self if instance is None else MethodType(self, instance)

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        return FunctionType  # for `inspect.isfunction` and `mock.create_autospec`


def guarded(method: Callable[..., Any]) -> Callable[..., Any]:
    """Return a method of a proxy or watcher that acts as the function does, except in pickle."""
    wrapper = _Method(method)
    vars(wrapper).update({name: getattr(method, name) for name in WRAPPER_ASSIGNMENTS})
    vars(wrapper).update(vars(method))
    return wrapper


def _refusal(what: str) -> NotCopyableError:
    return NotCopyableError(
        f"{what}\n"
        "why: a client's connections and sessions cannot be duplicated\n"
        "try: for another process, pass the cluster's name, and make the client or proxy there\n"
        "try: within one process, share it instead of copying it"
    )
