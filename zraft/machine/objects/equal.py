"""The value codec from level 6 on: what `exact` refuses is stored as an equal value, if one fits.

A member of a StrEnum becomes its `str`, a NamedTuple a tuple, and a time of pytz one with a fixed
offset. Only the parts that `exact` refuses are replaced, and `exact` then encodes the result. So a
value that level 5 accepts keeps its bytes, and whatever reads level 5 can read these: a client
needs neither the cluster's level nor its version, and no node needs the library that made a value.

A *strict* codec replaces no value with which a method could compute something else: a collection
of a class of its own, or a time whose zone changes its offset. Arguments use it, and so do fields
from level 10 on.
"""

from collections import deque
from collections.abc import Callable, Iterator, Mapping, MutableSequence, MutableSet, Set
from contextlib import suppress
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from typing import Any, get_origin
from uuid import UUID

from msgspec import NODEFAULT, inspect
from msgspec.msgpack import decode

from zraft.machine.objects.exact import (
    ExactCodec,
    RecordShape,
    Shape,
    Shapes,
    deeper,
    default_of,
    has_hooks,
    is_kept_mapping,
)
from zraft.machine.objects.sameness import (
    DICT_KEYS,
    attributes_of,
    is_same,
    other_attributes,
    type_of,
)
from zraft.machine.objects.values import MAX_DEPTH, MISFITS, Codec, record_of
from zraft.protocol.entries import pack

REFUSALS = (*MISFITS, AttributeError, RuntimeError)
"""How `exact` refuses a value. The last two come from a time zone that lacks some methods."""

_ANY = inspect.AnyType()
_SETS = inspect.SetType | inspect.FrozenSetType

_COLLECTIONS: dict[type, Any] = {
    Mapping: dict,
    tuple: tuple,
    deque: deque,
    MutableSequence: list,
    frozenset: frozenset,
    Set: set,
}
_BASES: dict[type, Callable[[Any], Any]] = {
    str: str.__str__,  # `str(value)` would run the subclass's own method
    int: int.__int__,
    float: float.__float__,
    bytes: bytes.__bytes__,
    bytearray: bytearray,
    Decimal: Decimal,
    UUID: lambda one: UUID(int=one.int),
    datetime: lambda one: datetime.combine(datetime.date(one), datetime.timetz(one)),
    date: lambda one: date(one.year, one.month, one.day),  # after its subclass
    time: lambda one: datetime.combine(date.min, one).timetz(),
    timedelta: lambda one: timedelta(one.days, one.seconds, one.microseconds),
}


class EqualCodec:
    """Encodes and decodes the values of one type. Its methods raise one of MISFITS."""

    def __init__(self, exact: ExactCodec, *, for_keys: bool = False, strict: bool = False) -> None:
        self.legacy, self.is_scalar, self.load = exact.legacy, exact.is_scalar, exact.load
        self._exact = exact
        self._substitutes = _Substitutes(for_keys=for_keys, strict=strict)

    def storable(self, value: object) -> Any:
        """Return the value, or an equal one that `exact` accepts. Real misfits stay in it."""
        return self._substitutes.of(value, self.legacy.info, MAX_DEPTH)

    def encode(self, value: object) -> bytes:
        """Return the bytes of a value."""
        try:
            return self._exact.encode(value)
        except REFUSALS:
            pass
        return self._exact.encode(self.storable(value))

    def encode_if_changed(self, value: object, stored: bytes | None) -> bytes | None:
        """Return the bytes of a value, or None if it is the stored one, in whichever spelling."""
        try:
            return self._exact.encode_if_changed(value, stored)
        except REFUSALS:
            pass
        return self._exact.encode_if_changed(self.storable(value), stored)


class _Substitutes:
    """Finds equal values that fit their declared types. It never changes the original."""

    def __init__(self, *, for_keys: bool, strict: bool) -> None:
        self._for_keys = for_keys
        self._strict = strict
        self._shapes = Shapes(stable_sets=True)
        self._known: dict[int, Shape] = {}

    def of(self, value: Any, info: inspect.Type, depth: int) -> Any:
        """Return a substitute, or else the value itself; ValueError if it is nested too deep."""
        if self._fits(value, info, depth):
            return value
        match info:
            case inspect.Metadata(inner):
                return self.of(value, inner, depth)
            case inspect.UnionType(members):
                found = (self.of(value, member, depth) for member in members)
                return self._first_fit(found, value, info, depth)
            case inspect.StructType() | inspect.DataclassType():
                return self._first_fit(self._records(value, info, depth), value, info, depth)
            case _ if isinstance(value, Mapping):
                return self._mapping(value, info, depth)
            case _ if _is_collection(value):
                return self._collection(value, info, depth)
            case _:
                return self._first_fit(self._leaves(value, info, depth), value, info, depth)

    def _shape(self, info: inspect.Type) -> Shape:
        if id(info) not in self._known:
            self._known[id(info)] = self._shapes.of(info)
        return self._known[id(info)]

    def _fits(self, value: object, info: inspect.Type, depth: int) -> bool:
        shape = self._shape(info)
        try:
            if type(value) not in shape.as_is:
                shape.dump(value, depth)
        except REFUSALS:
            return False
        return True

    def _first_fit(self, found: Iterator[Any], value: Any, info: inspect.Type, depth: int) -> Any:
        return next((one for one in found if self._fits(one, info, depth)), value)

    def _leaves(self, value: Any, info: inspect.Type, depth: int) -> Iterator[Any]:
        """Yield the values without parts that equal this one, the most similar first."""
        with suppress(*REFUSALS, ArithmeticError):
            plain = _without_subclass(value)
            yield plain
            if self._for_keys and type(plain) is memoryview and plain == bytes(plain):
                yield bytes(plain)  # a declared bytearray would have no hash
            if self._strict and _has_seasons(plain):
                return
            if isinstance(plain, datetime | time):
                # Not compared: in the hour that occurs twice, a time equals none of another zone.
                offset = plain.utcoffset()
                yield plain.replace(tzinfo=None if offset is None else timezone(offset), fold=0)
            elif (converted := self._shape(info).load(decode(pack(plain)), depth)) == plain:
                yield converted  # such as the member of a StrEnum for its text

    def _collection(self, value: Any, info: inspect.Type, depth: int) -> Any:
        if self._strict and is_custom_collection(value):
            return value
        kind = builtin_of(value)
        if kind is set and not issubclass(type_of(value), set) and not isinstance(info, _SETS):
            return value  # it may have an order, which only a declared set gives up
        # The sorted iteration of a stable set fails on members that are yet to be replaced.
        items = [*set(value)] if isinstance(value, set | frozenset) else [*value]
        types = _item_types(info, len(items))
        if kind is None or types is None:
            return value
        items = [self.of(*pair, deeper(depth)) for pair in zip(items, types, strict=True)]
        if isinstance(info, inspect.NamedTupleType) and kind is tuple:
            return tuple.__new__(get_origin(info.cls) or info.cls, items)
        if kind is deque:
            return deque(items, value.maxlen)
        made = dict.fromkeys(items).keys() if kind is DICT_KEYS else kind(items)
        return made if len(made) == len(items) else value

    def _mapping(self, value: Any, info: inspect.Type, depth: int) -> Any:
        declared: dict[str, inspect.Type] = {}
        if isinstance(info, inspect.DictType):
            keys, values = info.key_type, info.value_type
        elif isinstance(info, inspect.AnyType | inspect.TypedDictType):
            keys = values = _ANY
            declared = {field.name: field.type for field in getattr(info, "fields", ())}
        else:
            return value
        depth, is_kept = deeper(depth), is_kept_mapping(value)
        items = {
            self.of(key, keys, depth): self.of(item, declared.get(key, values), depth)
            for key, item in value.items()
        }
        if len(items) != len(value) or not (is_kept or builtin_of(value)):
            return value
        if isinstance(info, inspect.TypedDictType) or not is_kept:
            return value if self._strict and is_custom_collection(value) else items
        if hasattr(value, "default_factory"):
            return type(value)(value.default_factory, items)
        kind: Any = type_of(value)
        return kind(items)

    def _records(
        self, value: Any, info: inspect.StructType | inspect.DataclassType, depth: int
    ) -> Iterator[Any]:
        """Yield copies of a record, with more and more of it replaced."""
        cls, shape = get_origin(info.cls) or info.cls, self._shape(info)
        assert isinstance(shape, RecordShape)
        kind: type = type(value)
        record, names = record_of(kind), [field.name for field in info.fields]
        if not isinstance(value, cls) or record is None or len(record.fields) != len(names):
            return
        fields = {name: getattr(value, name, NODEFAULT) for name in names}
        others = other_attributes(value, frozenset(names))
        if kind is not cls and shape.build(fields, others) != value:
            return
        for field in _stored_fields(fields, info):
            fields[field.name] = self.of(fields[field.name], field.type, deeper(depth))
        yield shape.build(fields, others)
        yield shape.build(
            fields, {key: self.of(others[key], _ANY, deeper(depth)) for key in others}
        )
        if has_hooks(cls):  # they may link its parts to it, which only they can do for a copy
            with suppress(*REFUSALS):
                legacy = Codec(info.cls)
                if is_same(value, rebuilt := legacy.load(legacy.encode(value)), or_equal=True):
                    yield rebuilt


def _stored_fields(
    values: dict[str, Any], info: inspect.StructType | inspect.DataclassType
) -> list[inspect.Field]:
    """Return the fields that are not left out for having their default.

    The others must stay as they are: a node whose older class lacks them writes the same bytes.
    """
    stored = [field for field in info.fields if not _is_default(values[field.name], field)]
    if stored and getattr(info, "array_like", False):
        return [*info.fields[: info.fields.index(stored[-1]) + 1]]
    return stored


def _is_default(value: object, field: inspect.Field) -> bool:
    with suppress(*REFUSALS):
        return is_same(value, default_of(field))
    return False


def _without_subclass(value: Any) -> Any:
    """Return a value as an object of its builtin base; ValueError if that is another value."""
    base = next((one for one in _BASES if isinstance(value, one)), type(value))
    if base is type(value):
        return value
    plain = _BASES[base](value)
    has_more = attributes_of(value).keys() - attributes_of(plain).keys()
    if plain != value or (has_more and not isinstance(value, Enum | UUID)):
        raise ValueError("it is more than its base")
    return plain


def _is_collection(value: object) -> bool:
    return isinstance(value, tuple | MutableSequence | Set) and not isinstance(value, bytearray)


def _has_seasons(value: object) -> bool:
    """Return whether a time's offset depends on the day. In a datetime of pytz it never does."""
    if isinstance(value, time):  # its offset waits for a date
        return value.tzinfo is not None and value.utcoffset() is None
    if not isinstance(value, datetime):
        return False
    return len({value.replace(month=month, day=1).utcoffset() for month in range(1, 13)}) > 1


def is_custom_collection(value: object) -> bool:
    """Return whether a builtin collection with the same items would have other methods."""
    is_collection = isinstance(value, Mapping | MutableSequence | MutableSet)
    return is_collection and type_of(value) not in {dict, list, set, deque}


def builtin_of(collection: Any) -> Any:
    """Return the builtin type that equals a collection if it has the same items, or None."""
    kind = type_of(collection)
    if kind in {dict, list, tuple, set, frozenset, deque, DICT_KEYS}:
        return kind
    for base, builtin in _COLLECTIONS.items():
        if issubclass(kind, base):
            copy = dict(collection.items()) if builtin is dict else builtin(collection)
            return builtin if copy == collection else None
    return None


def as_builtin(collection: Any, kind: Any) -> Any:
    """Return the dict, list or set (`kind`) that equals a collection, or else the collection."""
    found = builtin_of(collection)
    if found is kind or (kind is set and found in {frozenset, DICT_KEYS}):
        return kind(collection.items() if kind is dict else collection)
    return collection


def _item_types(info: inspect.Type, count: int) -> list[inspect.Type] | None:
    """Return the declared type of each item; None if there cannot be that many."""
    match info:
        case inspect.CollectionType(item):
            return [item] * count
        case inspect.AnyType():
            return [info] * count
        case inspect.TupleType(items) if len(items) == count:
            return [*items]
        case inspect.NamedTupleType(_, fields) if len(fields) == count:
            return [field.type for field in fields]
        case _:
            return None
