"""Jobs whose type has pydantic models. They are stored as the data of `model_dump(mode="json")`.

pydantic is no dependency: it is imported only for a type whose module has imported it already.
"""

from __future__ import annotations

from functools import lru_cache
from typing import TYPE_CHECKING, Any, get_args

if TYPE_CHECKING:
    from pydantic import TypeAdapter


def has_model(kind: Any) -> bool:
    """Return whether a type names a model. A dataclass of pydantic is an ordinary record."""
    is_model = hasattr(kind, "__pydantic_validator__") and hasattr(kind, "model_validate")
    return is_model or any(map(has_model, get_args(kind)))


@lru_cache(maxsize=256)
def adapter_of(kind: Any) -> TypeAdapter[Any]:
    """Return what converts the values of such a type."""
    from pydantic import TypeAdapter

    return TypeAdapter(kind)


def dump_model(value: object, kind: Any) -> object:
    """Return plain data from which `load_model` makes an equal value, or raise TypeError."""
    adapter = adapter_of(kind)
    try:
        value = adapter.validate_python(value)
    except ValueError as error:
        raise TypeError(f"this job does not have the queue's type: {error}") from error
    why = "a secret, a subclass, an excluded field, or a validator that changes a value each time"
    for by_alias in (True, False):  # an alias may be meant only for output
        try:
            data = adapter.dump_python(value, mode="json", by_alias=by_alias, round_trip=True)
            if load_model(data, kind) == value:
                return data
        except ValueError as error:
            why = f"this error: {error}" if by_alias else why
    raise TypeError(f"a worker would get another value, because of {why}")


def load_model(data: object, kind: Any) -> Any:
    """Return the value, or raise ValueError."""
    from pydantic_core import to_json

    return adapter_of(kind).validate_json(to_json(data))  # a strict model takes dates only so


def canonical_model(value: object, kind: Any) -> object:
    """Return plain data that is the same in every process, which the order of a set is not."""
    from pydantic_core import to_jsonable_python

    def ordered(part: object) -> object:
        if isinstance(part, dict):
            return sorted(map(ordered, part.items()), key=repr)
        if isinstance(part, set | frozenset):
            return sorted(map(ordered, part), key=repr)
        if isinstance(part, list | tuple):
            return [*map(ordered, part)]
        return to_jsonable_python(part, bytes_mode="hex", fallback=str)

    adapter = adapter_of(kind)
    return ordered(adapter.dump_python(adapter.validate_python(value), round_trip=True))
