"""The value codec of levels 1 to 4: typed values as bytes that are the same on every node.

Stored logs and snapshots have this format, so its bytes must never change. It
converts values to their declared type. `exact` extends it for level 5.

msgspec decodes and checks the values. Its encoder alone is not enough, for two reasons:

- The order of a set differs between processes. Here a set is written in the order of its members'
  bytes, and a decoded set iterates in that order.
- A newer version of a class may add a field to a record (a dataclass or a `msgspec.Struct`). Here a
  field that has its default is left out, so old and new nodes write the same bytes.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterable, Iterator, Mapping, MutableSequence, Set
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import cache
from typing import Any, NamedTuple, Protocol
from uuid import UUID

import msgspec
from msgspec import Raw, inspect
from msgspec.msgpack import Ext

from zraft._pickling import PicklableError
from zraft.machine.objects.hints import evaluate_classes_in
from zraft.protocol.entries import pack

MAX_DEPTH = 64
"""Python's own limit depends on the stack, so nodes would not agree on what is too deep."""

SCALARS = frozenset({type(None), bool, int, float, str, bytes})
MISFITS = (msgspec.MsgspecError, TypeError, ValueError, OverflowError)
"""What a `Codec` raises if a value or its bytes do not have the type."""

EMPTY = (list, dict, set, frozenset, tuple, bytearray)
_KNOWN_LEAVES = frozenset({bytearray, memoryview, date, datetime, timedelta, Decimal, Ext, Raw})
_SETS = (inspect.SetType, inspect.FrozenSetType)
_NAMED = (
    inspect.StructType,
    inspect.DataclassType,
    inspect.TypedDictType,
    inspect.NamedTupleType,
    inspect.EnumType,
)


class KeyCodec(Protocol):
    """Turns keys into the names of rows, and back."""

    def encode(self, key: object, /) -> bytes: ...
    def load(self, row: bytes, /) -> Any: ...


class ValueCodec(KeyCodec, Protocol):
    """The common interface of `Codec` and `exact.ExactCodec`."""

    is_scalar: bool

    def encode_if_changed(self, value: object, stored: bytes | None) -> bytes | None: ...


class Codec:
    """Encodes and decodes the values of one type."""

    def __init__(self, hint: Any) -> None:
        """TypeError if msgspec cannot decode this type."""
        self.info = info_of(hint)
        parts = list(parts_of(self.info, set()))
        for part in parts:
            if isinstance(part, inspect.CustomType):
                raise _undecodable(part.cls)
        self.is_scalar = isinstance(hint, type) and hint in SCALARS
        self.may_grow = any(isinstance(part, _NAMED) for part in parts)
        """Whether it contains a class to which a newer version may add fields or members."""
        self._scalar = hint if self.is_scalar else None
        self._has_sets = any(isinstance(part, _SETS) for part in parts)
        self.decode = msgspec.msgpack.Decoder(hint).decode

    def encode(self, value: object) -> bytes:
        """Return the bytes of a value, after checking that they decode."""
        if type(value) is self._scalar:
            return pack(value)
        return to_bytes(self.decode(to_bytes(value)))  # twice: a float field turns 1 into 1.0

    def encode_if_changed(self, value: object, stored: bytes | None) -> bytes | None:
        """Return the bytes of a value, or None if they are the stored ones."""
        data = self.encode(value)
        return None if data == stored else data

    def load(self, data: bytes | msgspec.Raw) -> Any:
        """Decode a value for a command: its sets iterate in the same order on every node."""
        value = self.decode(data)
        return _with_stable_sets(value) if self._has_sets else value


class ModelError(PicklableError, TypeError):
    """A type is a model of pydantic. `advice` says what to use instead."""

    def __init__(self, name: str) -> None:
        super().__init__(f"{name} is a pydantic model, which zraft cannot store")
        self.advice = (
            f"declare a dataclass with the fields of {name}; FastAPI takes dataclasses too",
            f"or use `dict[str, Any]`, with model_dump(mode='json') and {name}.model_validate()",
        )


def info_of(hint: Any) -> inspect.Type:
    """Return msgspec's description of a type; TypeError if it has none."""
    evaluate_classes_in(hint)
    try:
        return inspect.type_info(hint)
    except RecursionError:
        raise TypeError("a type alias cannot contain itself; use Any, or a dataclass") from None


def advice_for(error: Exception, otherwise: str) -> tuple[str, ...]:
    """Return what to try after a type was refused."""
    if isinstance(error, ModelError):
        return error.advice
    if isinstance(error, NameError):
        return ("import that name in the module at run time, not only under `if TYPE_CHECKING:`",)
    return (otherwise,)


def _undecodable(kind: type) -> TypeError:
    if hasattr(kind, "__pydantic_validator__"):
        return ModelError(kind.__name__)
    return TypeError(f"{kind.__name__} is not a type that msgspec can decode")


def parts_of(info: object, seen: set[int]) -> Iterator[object]:
    """Yield the description of a type and of all types in it; they may refer to each other."""
    if isinstance(info, tuple):
        for part in info:
            yield from parts_of(part, seen)
    elif isinstance(info, inspect.Type | inspect.Field) and id(info) not in seen:
        seen.add(id(info))
        yield info
        yield from parts_of(msgspec.structs.astuple(info), seen)


def to_bytes(value: object) -> bytes:
    """Encode a value without checking its type."""
    return pack(_plain(value, MAX_DEPTH))


def in_stable_order(values: Iterable[Any]) -> list[Any]:
    """Return the values as a list; those of a set in an order that every process agrees on."""
    return sorted(values, key=to_bytes) if isinstance(values, set | frozenset) else list(values)


def as_known_data(value: object) -> object:
    """Return a value as data that every version of msgspec encodes alike; one of MISFITS if not."""
    return _plain(value, MAX_DEPTH, _known_leaf)


def _known_leaf(value: Any, depth: int) -> Any:
    if isinstance(value, Enum):  # msgspec 0.19 refuses one that has a metaclass of its own
        return _plain(value._value_, depth, _known_leaf)
    if type(value) is time:  # its versions round an offset differently
        return value.isoformat().replace("+00:00", "Z")
    if type(value) in _KNOWN_LEAVES or isinstance(value, UUID):
        return value
    raise TypeError(f"a {type(value).__name__} is not data")


def _plain(value: Any, depth: int, leaf: Callable[[Any, int], Any] | None = None) -> Any:
    """Return a value without sets, records and views. `leaf` translates the types that remain."""
    kind: type = type(value)
    if kind in SCALARS:
        return value
    if depth == 0:
        raise ValueError(f"a value is nested more than {MAX_DEPTH} deep, or contains itself")
    depth -= 1
    if (record := record_of(kind)) is not None:
        fields = dict(record.tag)
        for name, key, default in record.fields:
            item = getattr(value, name)
            if record.is_array or not _is_default(item, default):
                fields[key] = item if type(item) in SCALARS else _plain(item, depth, leaf)
        return tuple(fields.values()) if record.is_array else fields
    if isinstance(value, list | tuple | MutableSequence) and kind is not bytearray:
        return tuple([_plain(item, depth, leaf) for item in value])
    if isinstance(value, Mapping):
        return {_plain(key, depth, leaf): _plain(item, depth, leaf) for key, item in value.items()}
    if isinstance(value, Set):
        return tuple(sorted([_plain(item, depth, leaf) for item in value], key=pack))
    return value if leaf is None else leaf(value, depth)


def _is_default(value: object, default: object) -> bool:
    if type(default) in SCALARS and type(value) is not type(default):
        return False  # True == 1
    return value == default


class _Record(NamedTuple):
    fields: list[tuple[str, str, object]]  # attribute, encoded name, default
    tag: dict[str, object]
    is_array: bool


@cache
def record_of(kind: type) -> _Record | None:
    """Describe a dataclass or a Struct; None for any other class."""
    is_attrs = hasattr(kind, "__attrs_attrs__")  # msgspec takes those for dataclasses
    if not (is_attrs or dataclasses.is_dataclass(kind) or issubclass(kind, msgspec.Struct)):
        return None
    info = inspect.type_info(kind)
    assert isinstance(info, inspect.StructType | inspect.DataclassType)
    fields = [
        (f.name, f.encode_name, f.default_factory() if f.default_factory in EMPTY else f.default)
        for f in info.fields
    ]
    if isinstance(info, inspect.DataclassType):
        return _Record(fields, {}, False)
    return _Record(fields, {info.tag_field: info.tag} if info.tag_field else {}, info.array_like)


class StableSet(set[Any]):
    """A set that iterates and pops in the same order in every process."""

    def __iter__(self) -> Iterator[Any]:
        return iter(sorted(super().__iter__(), key=to_bytes))

    def pop(self) -> Any:
        for member in self:
            self.remove(member)
            return member
        raise KeyError("pop from an empty set")


class StableFrozenSet(frozenset[Any]):
    """A frozenset that iterates in the same order in every process."""

    def __iter__(self) -> Iterator[Any]:
        return iter(sorted(super().__iter__(), key=to_bytes))


def _with_stable_sets(value: Any) -> Any:
    """Replace the sets in a value that was just decoded."""
    kind: type = type(value)
    if kind in SCALARS:
        return value
    if kind is dict:
        return {_with_stable_sets(key): _with_stable_sets(item) for key, item in value.items()}
    if kind is list:
        return [_with_stable_sets(item) for item in value]
    if kind is set or kind is frozenset:
        return (StableSet if kind is set else StableFrozenSet)(map(_with_stable_sets, value))
    if isinstance(value, tuple):
        return tuple.__new__(type(value), map(_with_stable_sets, value))
    if (record := record_of(kind)) is not None:
        is_struct = isinstance(value, msgspec.Struct)
        assign = msgspec.structs.force_setattr if is_struct else object.__setattr__  # if frozen
        for name, _, _ in record.fields:
            assign(value, name, _with_stable_sets(getattr(value, name)))
    return value
