"""The value codec from level 8 on: `equal`, with fast paths for scalars and plain records.

A fast path gives the bytes and values of the general one, and leaves to it whatever is unusual.
Only the depth of the stack differs, which is why commands of earlier levels cannot take it. For the
same reason, the choice of a path depends on the value alone, and never on a cache.
"""

from enum import Enum
from functools import reduce
from inspect import getattr_static, isdatadescriptor
from operator import or_
from typing import Any, get_origin

from msgspec import NODEFAULT, Raw, defstruct, inspect
from msgspec.msgpack import Decoder
from msgspec.structs import asdict

from zraft.machine.objects.equal import REFUSALS, EqualCodec
from zraft.machine.objects.exact import ExactCodec, RecordShape, constraints_of, has_hooks
from zraft.machine.objects.sameness import has_other_slots, is_same, is_slot
from zraft.machine.objects.short_shapes import ShortShapes
from zraft.machine.objects.values import MAX_DEPTH, MISFITS, SCALARS, Codec
from zraft.protocol.entries import pack

_Record = inspect.StructType | inspect.DataclassType
_Scalar = (
    inspect.NoneType
    | inspect.BoolType
    | inspect.IntType
    | inspect.FloatType
    | inspect.StrType
    | inspect.BytesType
)
_FIELD_DEPTH = MAX_DEPTH - 1
_NOT_STORED = object()

decode = Decoder().decode


def exact_hint(types: frozenset[type]) -> Any:
    """Return a type with which msgspec takes only these scalars, and converts none; else Any."""
    converts = float in types and int not in types
    if not types or converts or types >= {str, bytes}:  # msgspec has no union of the last two
        return Any
    return reduce(or_, types)


def short_codec(legacy: Codec, *, strict: bool = False) -> ShortCodec:
    """Return the codec for the type of a codec of the levels before 5."""
    info = legacy.info
    if isinstance(info, _Record) and _is_plain(info):
        return RecordCodec(legacy, info, strict=strict)
    return ShortCodec(legacy, strict=strict)


class ShortCodec:
    """Passes scalars straight to MessagePack. Its methods raise one of MISFITS."""

    def __init__(self, legacy: Codec, *, strict: bool = False) -> None:
        exact = ExactCodec(legacy, ShortShapes())
        self.is_scalar = legacy.is_scalar
        self.as_is = exact.as_is
        self._shape = exact.for_nodes
        self._general = EqualCodec(exact, strict=strict)

    def encode(self, value: object) -> bytes:
        """Return the bytes of a value."""
        return pack(value) if type(value) in self.as_is else self._general.encode(value)

    def encode_if_changed(self, value: object, stored: bytes | None) -> bytes | None:
        """Return the bytes of a value, or None if it is the stored one, in whichever spelling."""
        if self.is_scalar and type(value) in self.as_is:
            data = pack(value)
            return None if data == stored else data
        return self._general.encode_if_changed(value, stored)

    def load(self, data: bytes | Raw) -> Any:
        """Decode a value for a method."""
        value = decode(data)
        return value if type(value) in self.as_is else self._shape.load(value, MAX_DEPTH)


class RecordCodec(ShortCodec):
    """Loads and dumps a plain record in one loop over its fields; see `_is_plain`."""

    _shape: RecordShape

    def __init__(self, legacy: Codec, info: _Record, *, strict: bool = False) -> None:
        super().__init__(legacy, strict=strict)
        self._cls: Any = get_origin(info.cls) or info.cls
        self._fields = [
            (field.name, shape.as_is, default, shape, field)
            for field, shape, default in self._shape.with_defaults
        ]
        self._names = [field.name for field in info.fields]
        self._count = len(self._fields)
        self._is_only_dict = not any(is_slot(self._cls, name) for name in self._names)
        has_own_setattr = self._cls.__setattr__ is not object.__setattr__  # such as a frozen one
        self._assign = object.__setattr__ if has_own_setattr else setattr  # which is faster
        hints = {field.name: _checked_hint(field, as_is) for _, as_is, *_, field in self._fields}
        self._unchecked = [
            (name, as_is, shape, field)
            for name, as_is, _, shape, field in self._fields
            if hints[name] is Any
        ]
        self._decode_stored = _decoder_of(info, hints).decode

    def encode(self, value: object) -> bytes:
        """See `ShortCodec.encode`."""
        return self._encode_fields(value) or self._general.encode(value)

    def encode_if_changed(self, value: object, stored: bytes | None) -> bytes | None:
        """See `ShortCodec.encode_if_changed`."""
        data = self._encode_fields(value)
        if data and data == stored:
            return None
        if data and (stored is None or self._differs(value, stored)):
            return data
        return self._general.encode_if_changed(value, stored)

    def load(self, data: bytes | Raw) -> Any:
        """See `ShortCodec.load`."""
        values = self._decode_fields(data)
        if values is None:
            return self._general.load(data)
        if not self._is_only_dict:
            return self._shape.build(values)
        record = object.__new__(self._cls)
        self._assign(record, "__dict__", values)
        return record

    def _decode_fields(self, data: bytes | Raw) -> dict[str, Any] | None:
        """Return the value of each field, or None if the data has others, or is unusual."""
        try:
            values = asdict(self._decode_stored(data))
        except MISFITS:
            return None
        for name, as_is, shape, field in self._unchecked:
            item = values[name]
            if type(item) in as_is:
                continue
            if item is not _NOT_STORED:
                values[name] = shape.load(item, _FIELD_DEPTH)
            elif field.required:
                return None
            else:
                values[name] = self._shape.default_for(field, shape, _FIELD_DEPTH)
        return values

    def _encode_fields(self, record: Any) -> bytes:
        """Return the bytes of a record, or b"" unless it has exactly its fields, and those fit."""
        if type(record) is not self._cls:
            return b""
        values = record.__dict__ if self._is_only_dict else self._attributes_of(record)
        if len(values) != self._count:
            return b""
        data = {}
        try:
            for name, as_is, default, shape, _ in self._fields:
                item = values[name]
                if default is NODEFAULT or not (item is default or _is_default(item, default)):
                    data[name] = item if type(item) in as_is else shape.dump(item, _FIELD_DEPTH)
            return pack(data)
        except (*REFUSALS, KeyError):
            return b""

    def _attributes_of(self, record: object) -> dict[str, Any]:
        slots = {name: getattr(record, name, NODEFAULT) for name in self._names}
        return slots | getattr(record, "__dict__", {})

    def _differs(self, record: object, stored: bytes) -> bool:
        """Return whether a record certainly is not another spelling of the stored one."""
        try:
            before = self._decode_fields(stored) or {}
            return not all(is_same(getattr(record, name), before[name]) for name in before)
        except MISFITS:
            return False


def _checked_hint(field: inspect.Field, as_is: frozenset[type]) -> Any:
    """Return the type with which msgspec alone loads a field of scalars; Any for other fields."""
    members = field.type.types if isinstance(field.type, inspect.UnionType) else [field.type]
    is_scalar = all(isinstance(info, _Scalar) and not constraints_of(info) for info in members)
    has_plain_default = field.required or type(field.default) in as_is
    return exact_hint(as_is) if is_scalar and has_plain_default else Any


def _decoder_of(info: _Record, hints: dict[str, Any]) -> Decoder[Any]:
    """Return a decoder of a record's data into a Struct that has the fields with these types."""
    fields = [
        (field.name, hints[field.name], _NOT_STORED if hints[field.name] is Any else field.default)
        for field in info.fields
    ]
    return Decoder(defstruct("Stored", fields, kw_only=True, forbid_unknown_fields=True))


def _is_default(item: Any, default: object) -> bool:
    """Return what `is_same` does, and sooner for the usual defaults."""
    kind = type(default)
    if type(item) is not kind:  # it may still stand in for a collection
        return kind not in SCALARS and is_same(item, default)
    if kind is list and not default:
        return not item
    return bool(item == default) if isinstance(default, Enum) else is_same(item, default)


def _is_plain(info: _Record) -> bool:
    """Return whether a record is stored as a map of its attributes, and no code runs with it."""
    cls = get_origin(info.cls) or info.cls
    options = ("array_like", "forbid_unknown_fields", "tag_field")
    names = frozenset(field.name for field in info.fields)
    if not names or any(getattr(info, option, None) for option in options):
        return False
    if has_hooks(cls) or has_other_slots(cls, names):
        return False
    if any(field.encode_name != field.name for field in info.fields):
        return False
    if any(name.startswith("__") for name in names):  # the Struct of `_decoder_of` may refuse it
        return False
    return cls.__getattribute__ is object.__getattribute__ and not any(
        _has_descriptor(cls, name) for name in names
    )


def _has_descriptor(cls: type, name: str) -> bool:
    # A dataclass's descriptor answers `getattr` with the field's default, and not with itself.
    return isdatadescriptor(getattr_static(cls, name, None)) and not is_slot(cls, name)
