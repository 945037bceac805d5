"""Values as a person types and reads them. The declared type decides what a text means."""

import math
import re
from base64 import b64encode
from collections import deque
from collections.abc import Callable, Mapping, Set
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any
from uuid import UUID

import msgspec
from msgspec import UNSET, inspect

from zraft.machine.objects.values import MISFITS, in_stable_order, record_of

_INTEGER = re.compile(r"[+-]?[0-9]+(_[0-9]+)*")
_NUMBER = re.compile(r"[+-]?(([0-9]+(_[0-9]+)*\.?[0-9]*|\.[0-9]+)(e[+-]?[0-9]+)?|inf)", re.I)
_BOOLEANS = dict.fromkeys(("true", "yes", "on", "1"), True)
_BOOLEANS |= dict.fromkeys(("false", "no", "off", "0"), False)
_BOM = "\ufeff"  # from a file that Windows saved, as in `data="$(cat data.json)"`
_NONE = frozenset({"null", "none"})
_DATE = r"\d{4}-?(\d\d-?\d\d|W\d\d(-?\d)?)"
_TIME = r"\d\d(:?\d\d(:?\d\d([.,]\d+)?)?)?( ?(Z|[+-]\d\d(:?[0-5]\d){0,2}))?"


def _integer(text: str) -> int:
    if not _INTEGER.fullmatch(text):
        raise ValueError
    return int(text)


def _decimal(text: str) -> Decimal:
    if not _NUMBER.fullmatch(text):
        raise ValueError
    return Decimal(text)


def _float(text: str) -> float:
    exact = _decimal(text)
    if exact.is_finite() and math.isinf(exact):
        raise ValueError
    return float(exact)


def _iso(kind: type[date | time], pattern: str) -> Callable[[str], object]:
    """`fromisoformat` alone reads 14.30 as 14:00:00.3, and a date with +02:00 as two o'clock."""

    def parse(text: str) -> object:
        if not re.fullmatch(pattern, text):
            raise ValueError
        return kind.fromisoformat(text)

    return parse


_PARSERS: dict[type, tuple[Callable[[str], object], str]] = {
    inspect.IntType: (_integer, "a whole number, such as 1000"),
    inspect.FloatType: (_float, "a number, such as 1000.5"),
    inspect.DecimalType: (_decimal, "a number, such as 1000.50"),
    inspect.BoolType: (lambda text: _BOOLEANS[text.lower()], "true or false"),
    inspect.DateType: (_iso(date, _DATE), "a date, such as 2027-01-31"),
    inspect.TimeType: (_iso(time, f"T?{_TIME}"), "a time, such as 14:30"),
    inspect.DateTimeType: (
        _iso(datetime, f"{_DATE}([Tt ]{_TIME})?"),
        "a time, such as 2027-01-31T14:30Z",
    ),
    inspect.TimeDeltaType: (lambda text: msgspec.convert(text, timedelta), "a span, such as PT90S"),
    inspect.UUIDType: (UUID, "a UUID"),
}


def parse_text(typed: bytes, hint: Any) -> object:
    """Return the only value of a type that `name=TEXT` can mean; else raise one of MISFITS."""
    members = _members(inspect.type_info(hint))
    text = typed.decode(errors="surrogateescape")
    readings: list[object] = []
    expected: list[str] = []
    for member in members:
        if isinstance(member, inspect.FloatType) and int in map(type, readings):
            continue  # a whole number stays exact
        found, expectation = _readings(text, member, hint)
        readings += [value for value in found if repr(value) not in map(repr, readings)]
        expected.append(expectation)
    if len(readings) > 1:
        meanings = " or ".join(f"{value!r:.100}" for value in readings)
        raise ValueError(f"it could mean {meanings}; say which in JSON, with := for =")
    if readings:
        return readings[0]
    # Only now: where a text is allowed, "null" is a text like any other.
    if text.strip().lower() in _NONE and inspect.NoneType() in members:
        return None
    raise ValueError(f"expected {', or '.join(dict.fromkeys(expected))}")


def _members(info: inspect.Type) -> list[inspect.Type]:
    if isinstance(info, inspect.Metadata):
        return _members(info.type)
    if isinstance(info, inspect.UnionType):
        members = [member for part in info.types for member in _members(part)]
        return sorted(members, key=lambda member: not isinstance(member, inspect.IntType))
    return [info]


def _readings(text: str, member: inspect.Type, hint: Any) -> tuple[list[object], str]:
    """Return what a text can mean as one member of the union `hint`, and what that one takes."""
    typed = text.encode(errors="surrogateescape")
    match member:
        case inspect.BytesType():
            return [typed], ""
        case inspect.ByteArrayType():
            return [bytearray(typed)], ""
        case inspect.StrType():
            return [_decoded(typed)], "a text"
        case inspect.NoneType():
            return [], "null"
        case inspect.AnyType():
            with suppress(msgspec.MsgspecError):
                return [text, parse_json(typed, Any)], ""
            return [text], ""
        case inspect.LiteralType(values):
            names = [str(value) for value in values]
            return [value for value in values if str(value) == text], " or ".join(names)
        case inspect.EnumType(cls):
            named = cls.__members__.items()
            found: list[object] = [item for name, item in named if text in (name, str(item.value))]
            return found, " or ".join(str(item.value) for item in cls)
        case _:
            pass
    if type(member) in _PARSERS:
        parse, expectation = _PARSERS[type(member)]
        with suppress(*MISFITS, KeyError, ArithmeticError):
            return [parse(text.strip())], expectation
        return [], expectation
    if not text.removeprefix(_BOM).lstrip().startswith(("[", "{")):
        return [], "an array or an object in JSON"
    try:
        return [parse_json(typed, hint)], ""
    except MISFITS as misfit:
        return [], f"JSON that fits ({misfit})"


def parse_json(typed: bytes, hint: Any) -> object:
    """Return the value that `name:=JSON` means; else raise one of MISFITS."""
    text = _decoded(typed).removeprefix(_BOM)
    try:
        value = msgspec.json.decode(text, type=hint)
        _check_keys(msgspec.json.decode(text), value)
    except RecursionError:
        raise ValueError("it is nested too deeply") from None
    return value


def _decoded(typed: bytes) -> str:
    try:
        return typed.decode()
    except UnicodeDecodeError:
        raise ValueError("it is not UTF-8") from None


def _check_keys(given: object, value: Any) -> None:
    """Refuse a key that msgspec has dropped: a misspelt field would silently get its default."""
    if isinstance(given, list) and isinstance(value, list | tuple):
        for given_item, item in zip(given, value, strict=False):
            _check_keys(given_item, item)
    elif isinstance(given, dict):
        parts = _fields_of(value)
        if parts is None:  # a dict, whose keys may have been converted, or a TypedDict
            parts = (
                dict(zip(given, value.values(), strict=True)) if len(value) == len(given) else value
            )
        for key, given_item in given.items():
            if key not in parts:
                raise ValueError(f'there is no field "{key:.100}"')
            _check_keys(given_item, parts[key])


def _fields_of(value: object) -> dict[str, Any] | None:
    kind: type = type(value)
    record = record_of(kind)
    if record is None:
        return None
    return record.tag | {key: getattr(value, name) for name, key, _ in record.fields}


def to_jsonable(value: Any) -> Any:
    """Return a value in JSON's types. Records get all their fields, and bytes become base64."""
    if isinstance(value, Enum):
        return to_jsonable(value.value)
    if isinstance(value, float) and not math.isfinite(value):
        return str(value)  # JSON has no such number, and null would look like None
    if value is None or isinstance(value, int | float | str):
        return value
    if isinstance(value, bytes | bytearray | memoryview | msgspec.Raw):
        return b64encode(value).decode()
    if isinstance(value, tuple) and hasattr(value, "_asdict"):
        value = value._asdict()
    if (fields := _fields_of(value)) is not None:
        value = {key: item for key, item in fields.items() if item is not UNSET}
    if isinstance(value, Mapping):
        return {_key(key): to_jsonable(item) for key, item in value.items()}
    if isinstance(value, list | tuple | deque | Set):
        return [*map(to_jsonable, in_stable_order(value))]
    return msgspec.to_builtins(value, enc_hook=repr)


def _key(key: object) -> str:
    plain = to_jsonable(key)
    return plain if isinstance(plain, str) else msgspec.json.encode(plain).decode()
