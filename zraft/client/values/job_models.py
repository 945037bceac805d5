"""Jobs whose type has pydantic models. They are stored as the data of `model_dump(mode="json")`.

pydantic is no dependency: it is imported only for a type whose module has imported it already.
"""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from datetime import datetime
from functools import lru_cache
from math import isnan
from typing import Any, get_args

lazy from pydantic import TypeAdapter
lazy from pydantic_core import to_json, to_jsonable_python

from zraft.text import printable

_WAYS_TO_DUMP: tuple[dict[str, Any], ...] = (
    {"by_alias": True},
    {"by_alias": False},  # an alias may be meant only for output
    {"by_alias": True, "exclude_none": True},  # `name: str = None` takes no explicit None
)
_MODEL_PARTS = "__dict__", "__pydantic_extra__", "__pydantic_private__"
_WHY_CHANGED = (
    "a default that is not validated (see validate_default), a secret, a subclass, an excluded"
    " field, a private attribute, a validator that changes a value each time, or a field of type"
    " Any with a value that JSON lacks, such as a date or a tuple"
)


def has_model(kind: Any, within: tuple[Any, ...] = ()) -> bool:
    """Return whether a type names a model. A dataclass of pydantic is an ordinary record."""
    if hasattr(kind, "__pydantic_validator__") and hasattr(kind, "model_validate"):
        return True
    if kind in within:  # an alias may refer to itself
        return False
    # `type Job = Mail | Sms` keeps its meaning in `__value__`.
    parts = *get_args(kind), *([kind.__value__] if hasattr(kind, "__value__") else [])
    return any(has_model(part, (*within, kind)) for part in parts)


@lru_cache(maxsize=256)
def adapter_of(kind: Any) -> TypeAdapter[Any]:
    """Return what converts the values of such a type."""
    return TypeAdapter(kind)


def dump_model(given: object, kind: Any) -> object:
    """Return plain data from which `load_model` makes an equal value, or raise TypeError."""
    adapter = adapter_of(kind)
    try:
        value = adapter.validate_python(given)
    except ValueError as error:
        raise TypeError(f"this job does not have the queue's type: {error}") from error
    if lost := next(_lost_keys(given, value, "$"), None):
        raise TypeError(f"a worker would get another value: {printable(lost)}")
    reasons = []
    for options in _WAYS_TO_DUMP:
        try:
            data = adapter.dump_python(value, mode="json", round_trip=True, **options)
            if _is_same(value, got := load_model(data, kind)):
                return data
            path = printable("$" + _path_of_change(value, got))
            reasons.append(f"`{path}`; look for {_WHY_CHANGED}")
        except ValueError as error:
            reasons.append(f"{_culprit(value, adapter) or 'this error'}: {error}")
    raise TypeError(f"a worker would get another value, because of {reasons[0]}")


def _lost_keys(given: Any, value: Any, path: str) -> Iterator[str]:
    """Yield the keys that validation has dropped from a dict that also omits a field."""
    if given is value:
        return
    if getattr(value, "__pydantic_root_model__", False):
        yield from _lost_keys(given, value.root, path)
    elif isinstance(given, Mapping) and has_model(model := type(value)):
        unused, was_set = dict(given), value.model_fields_set
        for name in was_set:  # also the extra ones, if the model keeps those
            for key in _keys_of(name, model.model_fields.get(name)) & unused.keys():
                yield from _lost_keys(unused.pop(key), getattr(value, name), f"{path}.{key}")
        # If no key is left over by number, a validator has renamed the unused ones.
        if model.model_fields.keys() - was_set and len(given) > len(was_set):
            for key in unused:
                yield f"`{path}.{key}` would be lost: {model.__name__} has no such field"
    elif isinstance(given, Mapping) and isinstance(value, Mapping):
        for (key, part), validated in zip(given.items(), value.values(), strict=False):
            yield from _lost_keys(part, value.get(key, validated), f"{path}[{key!r}]")
    elif isinstance(given, list | tuple) and isinstance(value, list | tuple):
        for number, (part, validated) in enumerate(zip(given, value, strict=False)):
            yield from _lost_keys(part, validated, f"{path}[{number}]")


def _keys_of(name: str, field: Any) -> set[object]:
    """Return the keys from which a field may take its value."""
    alias = getattr(field, "validation_alias", None) or getattr(field, "alias", None) or name
    return {name, *(getattr(one, "path", [one])[0] for one in getattr(alias, "choices", [alias]))}


def _path_of_change(put: Any, got: Any) -> str:
    """Return the path to the first part in which two unequal values differ."""
    got_parts = _parts_of(got) if type(put) is type(got) else {}
    for step, part in _parts_of(put).items():
        if step in got_parts and not _is_same(part, got_parts[step]):
            return step + _path_of_change(part, got_parts[step])
    return ""


def _culprit(value: object, adapter: TypeAdapter[Any]) -> str | None:
    """Describe a part that JSON cannot hold, because pydantic's error names no field."""
    with suppress(ValueError):
        parts = [("$", adapter.dump_python(value, round_trip=True, warnings=False))]
        while parts:
            path, part = parts.pop()
            try:
                to_json(part)
            except ValueError:
                if not (inner := _parts_of(part)):
                    advice = " (see Base64Bytes)" if isinstance(part, bytes) else ""
                    return f"`{printable(path)}`, which JSON cannot hold{advice}"
                parts = [(path + step, one) for step, one in inner.items()]
    return None


def _parts_of(value: Any) -> dict[str, Any]:
    """Return the parts of a container or a model, by their steps in a path."""
    if isinstance(value, list | tuple):
        return {f"[{number}]": item for number, item in enumerate(value)}
    if isinstance(value, dict):
        return {f"[{key!r}]": item for key, item in value.items()}
    groups = [getattr(value, name, None) or {} for name in _MODEL_PARTS if has_model(type(value))]
    return {f".{name}": field for group in groups for name, field in group.items()}


def _is_same(put: Any, got: Any) -> bool:
    """Like `==`, which is never true for NaN, or for a time in the repeated hour of autumn."""
    if put == got:
        return True
    if isinstance(put, float) and isinstance(got, float):
        return isnan(put) and isnan(got)
    if type(put) is not type(got):
        return False
    if isinstance(put, datetime):
        return bool(put.isoformat() == got.isoformat())
    if isinstance(put, list | tuple):
        return len(put) == len(got) and all(map(_is_same, put, got))
    if isinstance(put, dict):
        return put.keys() == got.keys() and all(_is_same(put[key], got[key]) for key in put)
    return has_model(type(put)) and all(
        _is_same(getattr(put, part, None), getattr(got, part, None)) for part in _MODEL_PARTS
    )


def load_model(data: object, kind: Any) -> Any:
    """Return the value, or raise ValueError."""
    return adapter_of(kind).validate_json(to_json(data))  # a strict model takes dates only so


def canonical_model(value: object, kind: Any) -> object:
    """Return plain data that is the same in every process, which the order of a set is not."""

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
