"""The values of a queue's jobs: their bytes, and the check that a worker gets what was put."""

import dataclasses
import hashlib
from collections.abc import Iterator, Mapping, Set
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, get_type_hints
from uuid import UUID

import msgspec

from zraft.client.values.job_models import (
    adapter_of,
    canonical_model,
    dump_model,
    has_model,
    load_model,
)
from zraft.errors import DecodeError
from zraft.text import printable

_UNDECODABLE = (msgspec.DecodeError, ValueError, TypeError, OverflowError, RecursionError)
_STORED_AS_TEXT = (Decimal, UUID, date, time, timedelta)  # of datetimes, only the naive ones
_FOR_PYDANTIC = (
    "; a Pydantic model needs client.queue(name, type=Model),"
    ' and inside another record, put model.model_dump(mode="json")'
)


def check_job_type(kind: Any) -> None:
    """Raise TypeError unless jobs can be decoded as this type."""
    try:
        if has_model(kind):
            adapter_of(kind)
        else:
            msgspec.msgpack.Decoder(kind)
    except (TypeError, NameError) as error:
        raise TypeError(f"jobs cannot have the type {kind!r}: {error}") from error


def encode_job(value: object, kind: Any) -> bytes:
    """Return a job's value as it is stored; TypeError if a worker would not get it."""
    if has_model(kind):
        value, kind = dump_model(value, kind), Any
    data = msgspec.msgpack.encode(value, enc_hook=_plain_text)
    try:
        decoded = msgspec.msgpack.decode(data)
    except _UNDECODABLE as error:
        raise TypeError(
            f"a worker could not decode this job ({error}); keys of dicts must be plain values"
        ) from error
    if kind is not Any:
        try:
            decoded = msgspec.msgpack.decode(data, type=kind)
        except _UNDECODABLE as error:
            raise TypeError(f"this job does not have the queue's type: {error}") from error
    elif decoded == value:  # much faster than the comparison below
        return data
    if difference := next(_differences(value, decoded, "$"), None):
        raise TypeError(f"a worker would get another value: {printable(difference)}")
    return data


def decode_job(job_id: str, data: bytes, kind: Any) -> Any:
    """Return a job's value; DecodeError if it is no MessagePack, or has another type."""
    try:
        if has_model(kind):
            return load_model(msgspec.msgpack.decode(data), kind)
        return msgspec.msgpack.decode(data, type=kind)
    except _UNDECODABLE as error:
        raise DecodeError(
            f"the value of job {printable(job_id)} cannot be decoded",
            why=str(error),
            try_="to drop the job, catch this around job.value; job.data has its bytes",
        ) from error


def fingerprint(value: object, kind: Any = Any) -> str:
    """Return a short name for a job's value that is the same in every process."""
    if has_model(kind) and value not in (None, [], {}):  # those have the same name as without it
        value = canonical_model(value, kind)
    data = msgspec.msgpack.encode(value, enc_hook=_plain_text)
    with suppress(TypeError):  # only keys that are text can be sorted
        data = msgspec.msgpack.encode(value, enc_hook=_plain_text, order="deterministic")
    return hashlib.sha256(data).hexdigest()[:16]


def _plain_text(value: object) -> str:
    """Convert a subclass of str, such as the result of a Django template."""
    if not isinstance(value, str):
        advice = _FOR_PYDANTIC if hasattr(value, "model_dump") else ""
        name = type(value).__name__
        if type(value).__module__ == "numpy":  # its boolean is called bool, too
            name, advice = f"numpy.{name}", "; convert it with .tolist()"
        raise TypeError(f"Encoding objects of type {name} is unsupported{advice}")
    return str.__str__(value)


def _differences(put: Any, got: Any, path: str) -> Iterator[str]:
    """Yield how a decoded value differs from the one that was put, other than by a conversion.

    A conversion changes the kind of a value, such as text to a UUID or a dict to a record.
    """
    put_fields, got_fields = _fields_of(put), _fields_of(got)
    are_records = put_fields is not None and got_fields is not None
    if not isinstance(put, type(got)) and (are_records or (_is_named(put) and _is_named(got))):
        yield f"`{path}` is a {type(put).__name__}, and would arrive as a {type(got).__name__}"
    elif put_fields is not None:
        arrived = got if isinstance(got, Mapping) else got_fields
        if arrived is not None:
            yield from _field_differences(put, put_fields, got, arrived, path)
    elif isinstance(put, Mapping) and isinstance(got, Mapping):
        yield from _mapping_differences(put, got, path)
    elif isinstance(put, Mapping) and got_fields is not None:
        yield from _argument_differences(put, got, got_fields, path)
    elif isinstance(put, list | tuple | Set):
        yield from _item_differences(put, got if got_fields is None else got_fields.values(), path)
    elif isinstance(put, _STORED_AS_TEXT) and isinstance(got, str):
        yield (
            f"`{path}` is a {type(put).__name__}, and would arrive as the text {got!r:.100};"
            " declare it in client.queue(name, type=…), or put it as text"
        )
    elif _is_changed(put, got):
        yield f"`{path}` is {put!r:.100}, and would arrive as {got!r:.100}"


def _differences_as(kind: Any, put: object, path: str) -> Iterator[str]:
    """Yield the differences of a part of a value that is decoded by itself."""
    data = msgspec.msgpack.encode(put, enc_hook=_plain_text)
    try:
        got = msgspec.msgpack.decode(data, type=kind)
    except _UNDECODABLE as error:
        yield f"`{path}` would arrive changed: {error}"
    else:
        yield from _differences(put, got, path)


def _mapping_differences(
    put: Mapping[Any, Any], got: Mapping[Any, Any], path: str
) -> Iterator[str]:
    if all(isinstance(key, str) and key in put for key in got):  # a TypedDict picks its keys
        for key in got:
            yield from _differences(put[key], got[key], f"{path}[{key!r}]")
    elif len(put) != len(got):
        yield from _field_differences(put, put, got, got, path)
    else:
        is_by_name = put.keys() == got.keys()  # otherwise the keys were converted, in their order
        for key, other in zip(put, put if is_by_name else got, strict=True):
            yield from _differences(key, other, f"a key of {path}")
            yield from _differences(put[key], got[other], f"{path}[{key!r}]")


def _argument_differences(
    put: Mapping[Any, Any], record: object, arrived: Mapping[str, Any], path: str
) -> Iterator[str]:
    """Compare a dict with the record that was made from it."""
    omitted = arrived.keys() - put.keys() - _fields_without("init", record)
    tag_field = getattr(getattr(record, "__struct_config__", None), "tag_field", None)
    has_hook = hasattr(record, "__post_init__") or hasattr(record, "__attrs_post_init__")
    for name, value in put.items():
        place = f"{path}.{name}"
        if name not in arrived:
            if omitted and name != tag_field:  # it may be that field, misspelled
                yield f"`{place}` would be lost: {type(record).__name__} has no such field"
        elif name not in _fields_without("compare", record):
            found = [*_differences(value, arrived[name], place)]
            if found and has_hook:
                # The hook runs for the first time, as meant. What counts is the value that it gets.
                yield from _differences_as(_type_of_field(record, name), value, place)
            else:
                yield from found


def _field_differences(
    put: object, named: Mapping[Any, Any], got: object, arrived: Mapping[Any, Any], path: str
) -> Iterator[str]:
    for name, value in named.items():
        if name in arrived:
            if name not in _fields_without("compare", got):
                yield from _differences(value, arrived[name], f"{path}.{name}")
        elif not _is_left_out(put, name):
            yield f"`{path}.{name}` would be lost: {type(got).__name__} has no such field"


def _item_differences(put: Any, got: Any, path: str) -> Iterator[str]:
    if not hasattr(got, "__len__") or isinstance(got, msgspec.Raw):
        return
    if isinstance(got, Set):  # its order is another, and equal items are one
        kinds = {*map(type, got)}
        for item in put:
            if _fields_of(item) is None and not isinstance(item, (*_STORED_AS_TEXT, tuple)):
                continue
            with suppress(TypeError):  # it has no hash
                if item in got:
                    continue
            if all(any(_differences_as(kind, item, path)) for kind in kinds):
                yield f"an item of `{path}` would arrive changed"
    elif len(got) < len(put):
        yield f"`{path}` has {len(put)} items, and would arrive with {len(got)}"
    else:
        for number, (one, other) in enumerate(zip(put, got, strict=False)):
            yield from _differences(one, other, f"{path}[{number}]")


def _is_changed(put: Any, got: Any) -> bool:
    if isinstance(put, datetime) and isinstance(got, datetime) and put.tzinfo and got.tzinfo:
        return put.astimezone(UTC) != got.astimezone(UTC)  # in a repeated hour, `==` is never true
    if isinstance(put, int) and isinstance(got, float):
        return float(put) != got
    are_numbers = isinstance(put, int | float) and isinstance(got, int | float)
    is_comparable = type(put) is type(got) or are_numbers or put is None or got is None
    return is_comparable and repr(put) != repr(got) and put != got  # NaN differs from itself


def _is_left_out(record: object, name: object) -> bool:
    """Return whether a record leaves a field out of its own bytes, as a Struct may a default."""
    if isinstance(record, Mapping):
        return False
    return name not in msgspec.msgpack.decode(msgspec.msgpack.encode(record, enc_hook=_plain_text))


def _is_named(value: object) -> bool:
    return isinstance(value, tuple) and hasattr(value, "_fields")


def _fields_without(option: str, record: object) -> set[str]:
    """Return the fields that are declared with `compare=False`, or with `init=False`."""
    fields = _declared_fields(type(record)) or ()
    return {field.name for field in fields if not getattr(field, option, True)}


def _type_of_field(record: object, stored_name: str) -> Any:
    if isinstance(record, msgspec.Struct):
        fields = msgspec.structs.fields(record)
        return next(field.type for field in fields if field.encode_name == stored_name)
    return get_type_hints(type(record)).get(stored_name, Any)


def _declared_fields(kind: type) -> Any:
    """Return the fields of a dataclass or of a class of attrs; None for other classes."""
    if dataclasses.is_dataclass(kind):
        return dataclasses.fields(kind)
    return getattr(kind, "__attrs_attrs__", None)


def _fields_of(value: Any) -> dict[str, Any] | None:
    """Return a record's fields, by the names under which they are stored; None for other values."""
    kind = type(value)
    if isinstance(value, msgspec.Struct):
        names = zip(kind.__struct_encode_fields__, kind.__struct_fields__, strict=True)
        return {stored: getattr(value, name) for stored, name in names}
    fields = _declared_fields(kind)
    if fields is None:
        return None
    return {field.name: getattr(value, field.name, None) for field in fields}
