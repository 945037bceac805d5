"""The lossless value codec, from level 5 on: a value decodes exactly as it was, or is refused.

msgspec converts what it decodes to the declared type, and runs the hooks of records again. So here
each declared type has a `Shape` that translates between values and MessagePack's data types.
The format extends that of `values.Codec`, so whatever an earlier level stored can still be read:

- An int stays an int where a float or a Decimal is declared.
- A collection of another builtin type, a time zone, and most types in `Any` get a tag (`tags`).
- A record whose hooks have run is marked, and is rebuilt without them.
- An array-like Struct leaves out the fields at its end that have their default.
"""

from abc import ABC, abstractmethod
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable, Sized
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import cache, cached_property
from types import MappingProxyType
from typing import Annotated, Any, Literal, get_origin
from uuid import UUID

import msgspec
from msgspec import NODEFAULT, UNSET, Raw, inspect
from msgspec.msgpack import Decoder, Ext, decode

from zraft.machine.objects.sameness import DICT_KEYS, is_same, is_slot, other_attributes, type_of
from zraft.machine.objects.tags import CODE, is_utc, tag, tag_moment, untag, untag_moment
from zraft.machine.objects.values import (
    EMPTY,
    MAX_DEPTH,
    MISFITS,
    SCALARS,
    Codec,
    StableFrozenSet,
    StableSet,
    parts_of,
)
from zraft.protocol.entries import pack

BUILT = ""
"""The key that marks a record whose hooks have run. Its value is a map of any other attributes; or
an array of that map, if the record also has attributes that only its hooks can provide."""

_POST_INIT = ("__post_init__", "__attrs_post_init__")
_HOOKS = (*_POST_INIT, "__attrs_pre_init__")
_CONSTRAINTS = ("gt", "ge", "lt", "le", "multiple_of", "pattern", "min_length", "max_length", "tz")
_SEQUENCES: dict[str, Any] = {
    one.__name__: one for one in (list, tuple, set, frozenset, deque, DICT_KEYS)
}
_MAPPINGS: dict[str, Any] = {
    one.__name__: one for one in (dict, OrderedDict, Counter, defaultdict, MappingProxyType)
}
_FACTORIES: dict[str, Any] = {one.__name__: one for one in (*EMPTY, int, float, bool, str, Decimal)}
_LEAVES: dict[type, type] = {
    inspect.NoneType: type(None),
    inspect.BoolType: bool,
    inspect.IntType: int,
    inspect.FloatType: float,
    inspect.StrType: str,
    inspect.BytesType: bytes,
    inspect.ByteArrayType: bytearray,
    inspect.MemoryViewType: memoryview,
    inspect.DateTimeType: datetime,
    inspect.TimeType: time,
    inspect.DateType: date,
    inspect.TimeDeltaType: timedelta,
    inspect.UUIDType: UUID,
    inspect.DecimalType: Decimal,
    inspect.ExtType: Ext,
}


class ExactCodec:
    """Encodes and decodes the values of one type. Its methods raise one of MISFITS."""

    def __init__(self, legacy: Codec, for_nodes: Shapes | None = None) -> None:
        """Take the type of a codec of the levels before 5, and other shapes than the usual ones."""
        self.legacy = legacy
        self.is_scalar = legacy.is_scalar
        self.for_nodes = (for_nodes or Shapes(stable_sets=True)).of(legacy.info)
        self.as_is = self.for_nodes.as_is
        self._has_old_spellings = any(
            isinstance(part, inspect.AnyType | inspect.StructType | inspect.DataclassType)
            for part in parts_of(legacy.info, set())
        )

    @cached_property
    def _for_callers(self) -> Shape:
        return Shapes(stable_sets=False).of(self.legacy.info)

    def encode(self, value: object) -> bytes:
        """Return the bytes of a value."""
        return pack(self.for_nodes.dump(value, MAX_DEPTH))

    def encode_if_changed(self, value: object, stored: bytes | None) -> bytes | None:
        """Return the bytes of a value, or None if it is the stored one, in whichever spelling."""
        try:
            data = self.encode(value)
        except MISFITS:
            if self._is_stored(value, stored):
                return None
            raise
        return None if data == stored or self._is_stored(value, stored) else data

    def _is_stored(self, value: object, stored: bytes | None) -> bool:
        if stored is not None and self._has_old_spellings:
            with suppress(*MISFITS):
                return is_same(value, self.load(stored))
        return False

    def load(self, data: bytes | Raw) -> Any:
        """Decode a value for a method: its sets iterate in the same order on every node."""
        return self.for_nodes.load(decode(data), MAX_DEPTH)

    def decode(self, data: bytes | Raw) -> Any:
        """Decode a value for a caller."""
        return self._for_callers.load(decode(data), MAX_DEPTH)


class Shape(ABC):
    """Translates the values of one declared type. `depth` is how many levels may still follow."""

    as_is: frozenset[type] = frozenset()
    """The types whose values need neither a check nor a translation."""

    @abstractmethod
    def dump(self, value: Any, depth: int) -> Any:
        """Return data that `pack` can encode."""

    @abstractmethod
    def load(self, data: Any, depth: int) -> Any:
        """Return the value of decoded data."""

    def dump_all(self, values: Iterable[Any], depth: int) -> list[Any]:
        """Return the data of each value."""
        as_is, dump = self.as_is, self.dump
        return [one if type(one) in as_is else dump(one, depth) for one in values]

    def load_all(self, data: Iterable[Any], depth: int) -> list[Any]:
        """Return the value of each piece of data."""
        as_is, load = self.as_is, self.load
        return [one if type(one) in as_is else load(one, depth) for one in data]


class Shapes:
    """Builds the shapes of a type and of the types in it, which may refer to each other."""

    def __init__(self, *, stable_sets: bool) -> None:
        """With `stable_sets`, a set is loaded as an `ExactSet`."""
        self.stable_sets = stable_sets
        self.stand_ins: dict[Any, Any] = {}
        if stable_sets:
            self.stand_ins = {set: ExactSet, frozenset: _FrozenSet}
        self.built: dict[int, Shape] = {}

    @cached_property
    def anything(self) -> Shape:
        """The shape of `Any`."""
        return _Any(self)

    def of(self, info: inspect.Type) -> Shape:
        """Return the shape of a type."""
        if id(info) in self.built:
            return self.built[id(info)]
        match info:
            case inspect.Metadata(inner):
                return self.of(inner)
            case inspect.EnumType(cls):
                return _Leaf({cls}, cls)
            case inspect.LiteralType(values):
                return _Leaf({*map(type, values)}, Literal[values], is_constrained=True)
            case inspect.UnionType(members):
                return _Union(members, self)
            case inspect.CollectionType(item):
                return _Sequence(_collection_type(info), self.of(item), self, info)
            case inspect.TupleType(items):
                return _Tuple([*map(self.of, items)], self)
            case inspect.DictType(keys, values):
                return _Mapping(self.of(keys), self.of(values), info)
            case inspect.TypedDictType():
                return _TypedDict(info, self)
            case inspect.NamedTupleType():
                return _NamedTuple(info, self)
            case inspect.StructType() | inspect.DataclassType():
                return RecordShape(info, self)
            case inspect.RawType():
                return _Raw()
            case _ if type(info) in _LEAVES:
                return _leaf(_LEAVES[type(info)], constraints_of(info))
            case _:
                return self.anything


def constraints_of(info: object) -> dict[str, Any]:
    """Return what `msgspec.Meta` demands of a type."""
    return {
        name: limit for name in _CONSTRAINTS if (limit := getattr(info, name, None)) is not None
    }


def has_hooks(cls: Any) -> bool:
    """Return whether a record runs code of its own when it is constructed."""
    return any(hasattr(get_origin(cls) or cls, name) for name in _HOOKS)


def _collection_type(info: inspect.CollectionType) -> type:
    if isinstance(info, inspect.SetType | inspect.FrozenSetType):
        return set if isinstance(info, inspect.SetType) else frozenset
    return list if isinstance(info, inspect.ListType) else tuple


def _converts(info: inspect.Type) -> tuple[bool, bool]:
    """Order the members of a union: those that also read the data of other types come last."""
    return isinstance(info, inspect.DecimalType | inspect.UUIDType), type(info) is inspect.FloatType


def _misfit(expected: str, value: object) -> TypeError:
    hint = " (use its `.value`, or declare the enum)" if isinstance(value, Enum) else ""
    return TypeError(f"Expected `{expected}`, got `{type_of(value).__name__}`{hint}")


def deeper(depth: int) -> int:
    """Return the depth that is left for the parts of a value; ValueError if there is none."""
    if depth == 0:
        raise ValueError(f"a value is nested more than {MAX_DEPTH} deep, or contains itself")
    return depth - 1


def _check_length(items: Sized, limits: dict[str, int]) -> None:
    if not limits.get("min_length", 0) <= len(items) <= limits.get("max_length", len(items)):
        raise ValueError(f"Expected a collection with {limits}, got {len(items)} items")


# Single values


def _leaf(kind: type, constraints: dict[str, Any]) -> _Leaf:
    hint = Annotated[kind, msgspec.Meta(**constraints)] if constraints else kind
    kinds: set[type] = {kind, int} if kind in {float, Decimal} else {kind}  # `sum([])` is an int
    shape = {datetime: _Moment, time: _Moment, bytes: _Binary, bytearray: _Binary}.get(kind, _Leaf)
    return shape(kinds, hint, is_constrained=bool(constraints), name=kind.__name__)


class _Leaf(Shape):
    """A value without parts, which msgspec encodes and decodes faithfully."""

    def __init__(
        self, kinds: set[type], hint: Any, *, is_constrained: bool = False, name: str = ""
    ) -> None:
        self._kinds = kinds
        self._name = name or " | ".join(sorted(kind.__name__ for kind in kinds))
        self._decode = Decoder(hint).decode
        self._is_constrained = is_constrained
        self.as_is = frozenset() if is_constrained else SCALARS & kinds

    def dump(self, value: Any, depth: int) -> Any:
        if type(value) not in self._kinds:
            raise _misfit(self._name, value)
        return self._checked(value)

    def load(self, data: Any, depth: int) -> Any:
        return self._checked(data) if type(data) in self._kinds else self._decode(pack(data))

    def _checked(self, value: Any) -> Any:
        if self._is_constrained:
            self._decode(pack(value))
        return value


class _Binary(_Leaf):
    """Bytes or a bytearray; each may stand for the other."""

    def dump(self, value: Any, depth: int) -> Any:
        kind = type(value)
        if kind in {bytes, bytearray} - self._kinds:
            return tag(kind.__name__, self._checked(value))
        return super().dump(value, depth)

    def load(self, data: Any, depth: int) -> Any:
        name, content = untag(data)
        if name in {"bytes", "bytearray"}:
            return (bytes if name == "bytes" else bytearray)(super().load(content, depth))
        return super().load(data, depth)


class _Moment(_Leaf):
    """A datetime or a time."""

    def dump(self, value: Any, depth: int) -> Any:
        zone = super().dump(value, depth).tzinfo
        return tag_moment(value) if value.fold or not (zone is None or is_utc(zone)) else value

    def load(self, data: Any, depth: int) -> Any:
        name, content = untag(data)
        if name != self._name:
            return super().load(data, depth)
        return self._checked(untag_moment(datetime if name == "datetime" else time, content))


class _Raw(Shape):
    """A `msgspec.Raw`: a value that is encoded already."""

    def dump(self, value: Any, depth: int) -> Any:
        if type(value) is not Raw or self.load(decode(value), depth) != value:
            raise _misfit("Raw in msgspec's own encoding", value)
        return value

    def load(self, data: Any, depth: int) -> Any:
        return Raw(pack(data))


# Collections


class ExactSet(StableSet):
    """Prints like the builtin."""

    def __repr__(self) -> str:
        return f"{{{repr([*self])[1:-1]}}}" if self else "set()"


class _FrozenSet(StableFrozenSet):
    """Prints like the builtin."""

    def __repr__(self) -> str:
        return f"frozenset({{{repr([*self])[1:-1]}}})" if self else "frozenset()"


class _Sequence(Shape):
    """A list, tuple, set, frozenset, deque or the keys of a dict; each may stand for the others."""

    def __init__(self, kind: type, item: Shape, shapes: Shapes, info: object = None) -> None:
        self._kind = kind
        self._item = item
        self._limits = constraints_of(info)
        self._stand_ins = shapes.stand_ins

    def dump(self, value: Any, depth: int) -> Any:
        kind = type_of(value)
        if _SEQUENCES.get(kind.__name__) is not kind:
            raise _misfit(self._kind.__name__, value)
        items = self._translate(value, deeper(depth), dumping=True)
        if kind is set or kind is frozenset:
            items.sort(key=pack)
        if kind is self._kind:
            return tuple(items)
        return tag(kind.__name__, (value.maxlen, items) if kind is deque else items)

    def load(self, data: Any, depth: int) -> Any:
        name, content = untag(data)
        kind, limit = _SEQUENCES.get(name) if name else self._kind, None
        if kind is deque:
            limit, content = content
        if kind is None or type(content) not in {list, tuple}:
            raise _misfit("array", data)
        items = self._translate(content, deeper(depth), dumping=False)
        if kind is DICT_KEYS:
            return dict.fromkeys(items).keys()
        return deque(items, limit) if kind is deque else self._stand_ins.get(kind, kind)(items)

    def _translate(self, items: Any, depth: int, *, dumping: bool) -> list[Any]:
        if self._limits:
            _check_length(items, self._limits)
        return self._item.dump_all(items, depth) if dumping else self._item.load_all(items, depth)


class _Tuple(_Sequence):
    """A tuple that has a type for each position."""

    def __init__(self, items: list[Shape], shapes: Shapes) -> None:
        super().__init__(tuple, shapes.anything, shapes)
        self._items = items

    def _translate(self, items: Any, depth: int, *, dumping: bool) -> list[Any]:
        if len(items) != len(self._items) or type_of(items) in {set, frozenset}:
            raise _misfit(f"tuple of length {len(self._items)}", items)
        pairs = zip(self._items, items, strict=True)
        return [(shape.dump if dumping else shape.load)(item, depth) for shape, item in pairs]


class _Mapping(Shape):
    """A dict, a read-only proxy of one, or one of its subclasses in `collections`."""

    def __init__(self, keys: Shape, values: Shape, info: object = None) -> None:
        self._keys = keys
        self._values = values
        self._limits = constraints_of(info)

    def dump(self, value: Any, depth: int) -> Any:
        kind, depth = type_of(value), deeper(depth)
        if _MAPPINGS.get(kind.__name__) is not kind:
            raise _misfit("dict", value)
        if kind is MappingProxyType and not _is_proxy_of_dict(value):
            raise _misfit("a proxy of a dict", value)
        _check_length(value, self._limits)
        keys = self._keys.dump_all(value, depth)
        values = self._values.dump_all(value.values(), depth)
        if kind is dict:
            with suppress(TypeError):  # a key that is a record, or has a tag
                if len(data := dict(zip(keys, values, strict=True))) == len(keys):
                    return data
        factory = value.default_factory if kind is defaultdict else None
        factory_name = getattr(factory, "__name__", "")
        if factory is not _FACTORIES.get(factory_name):
            raise TypeError("a defaultdict needs a builtin type as its factory, such as list")
        return tag(kind.__name__, (keys, values, factory_name))

    def load(self, data: Any, depth: int) -> Any:
        (name, content), depth = untag(data), deeper(depth)
        if type(data) is dict:
            keys, values, factory = [*data], [*data.values()], ""
        elif name in _MAPPINGS:
            keys, values, factory = content
        else:
            raise _misfit("object", data)
        keys, values = self._keys.load_all(keys, depth), self._values.load_all(values, depth)
        items = dict(zip(keys, values, strict=True))
        _check_length(items, self._limits)
        if name == "defaultdict":
            return defaultdict(_FACTORIES.get(factory), items)
        return _MAPPINGS[name](items) if name else items


def is_kept_mapping(mapping: Any) -> bool:
    """Return whether a mapping inside a value comes back with its type."""
    kind = type_of(mapping)
    if kind is defaultdict:
        return mapping.default_factory in (None, *_FACTORIES.values())
    if kind is MappingProxyType:
        return _is_proxy_of_dict(mapping)
    return kind in _MAPPINGS.values()


def _is_proxy_of_dict(proxy: MappingProxyType[Any, Any]) -> bool:
    with suppress(AttributeError):  # the mapping behind it has no `copy`
        return type(proxy.copy()) is dict
    return False


# Alternatives


class _Union(Shape):
    """One of several types. msgspec accepts only unions whose members have distinct data."""

    def __init__(self, members: tuple[inspect.Type, ...], shapes: Shapes) -> None:
        self._members = [shapes.of(one) for one in sorted(members, key=_converts)]
        self.as_is = frozenset().union(*(member.as_is for member in self._members))
        if any(isinstance(one, inspect.EnumType) for one in members):
            self.as_is -= {int}  # beside a float, 1 may be the data of a member

    def dump(self, value: Any, depth: int) -> Any:
        if type(value) in self.as_is:
            return value
        data = self._first(lambda member: member.dump(value, depth))
        if type(value) is int and type(self.load(data, depth)) is not int:
            raise _misfit("a member of the enum", value)
        return data

    def load(self, data: Any, depth: int) -> Any:
        if type(data) in self.as_is:
            return data
        return self._first(lambda member: member.load(data, depth))

    def _first(self, translate: Callable[[Shape], Any]) -> Any:
        reasons = []
        for member in self._members:
            try:
                return translate(member)
            except MISFITS as misfit:
                reasons.append(str(misfit))
        raise TypeError("; ".join(reasons)[:500])


class _Any(Shape):
    """A value of a builtin type. The user's own classes must be declared."""

    as_is = SCALARS

    def __init__(self, shapes: Shapes) -> None:
        self._list = _Sequence(list, self, shapes)
        self._key = _Sequence(tuple, self, shapes)  # an array is decoded as a tuple in a key
        self._dict = _Mapping(self, self)
        kinds = bytearray, date, timedelta, UUID, Decimal
        self._leaves = {kind.__name__: (kind, Decoder(kind).decode) for kind in kinds}

    def dump(self, value: Any, depth: int) -> Any:
        kind = type_of(value)
        name = kind.__name__
        if kind in SCALARS or (kind is Ext and value.code != CODE):
            return value
        if kind is datetime and is_utc(value.tzinfo) and not value.fold:
            return value
        if kind is datetime or kind is time:
            return tag_moment(value)
        if name in self._leaves and self._leaves[name][0] is kind:
            return tag(name, value)
        if name in _SEQUENCES or name in _MAPPINGS:
            return (self._list if name in _SEQUENCES else self._dict).dump(value, depth)
        if name == "frozendict":  # a declared one counts as `Any`
            raise TypeError("a frozendict cannot be stored; use a dict")
        raise TypeError(f"a {name} would not come back from `Any`; declare its type")

    def load(self, data: Any, depth: int) -> Any:
        name, content = untag(data)
        kind = type(data)
        if kind is list or name in _SEQUENCES:
            return self._list.load(data, depth)
        if kind is dict or name in _MAPPINGS:
            return self._dict.load(data, depth)
        if kind is tuple:
            return self._key.load(data, depth)
        if name in self._leaves:
            return self._leaves[name][1](pack(content))
        if name in {"datetime", "time"}:
            return untag_moment(datetime if name == "datetime" else time, content)
        if name:
            raise ValueError("a value has an unknown tag")
        return data


# Classes with fields


def default_of(field: inspect.Field) -> object:
    """Return the value that a missing field has, if it is always the same; else NODEFAULT."""
    if field.default_factory is not NODEFAULT:
        return field.default_factory() if field.default_factory in EMPTY else NODEFAULT
    return UNSET if field.default is NODEFAULT and not field.required else field.default


class _WithFields(Shape):
    """The base class of the shapes of TypedDicts, NamedTuples and records."""

    def __init__(self, info: Any, shapes: Shapes) -> None:
        shapes.built[id(info)] = self
        self._cls = get_origin(info.cls) or info.cls
        self._fields: list[tuple[inspect.Field, Shape]] = [
            (field, shapes.of(field.type)) for field in info.fields
        ]

    def _dump_field(self, name: str, shape: Shape, value: object, depth: int) -> Any:
        try:
            return value if type(value) in shape.as_is else shape.dump(value, depth)
        except MISFITS as misfit:
            raise TypeError(f"{self._cls.__name__}.{name}: {misfit}") from None

    def _load_fields(self, data: dict[str, Any], depth: int) -> dict[str, Any]:
        """Return the value of each field. Unknown ones come from a newer class, and are dropped."""
        values = {}
        for field, shape in self._fields:
            if field.encode_name in data:
                item = data[field.encode_name]
                values[field.name] = item if type(item) in shape.as_is else shape.load(item, depth)
            elif field.required:
                raise TypeError(f"{self._cls.__name__}.{field.name} is missing")
            else:
                values[field.name] = self.default_for(field, shape, depth)
        return values

    def default_for(self, field: inspect.Field, shape: Shape, depth: int) -> Any:
        """Return a new value for a field that is not stored."""
        if type(field.default) in SCALARS:
            return field.default
        factory = field.default_factory
        value = default_of(field) if factory is NODEFAULT else factory()
        if type(value) in {set, frozenset, tuple}:  # its sets need their order too
            with suppress(*MISFITS):
                return shape.load(decode(pack(shape.dump(value, depth))), depth)
        return value

    def _by_name(self, items: Iterable[Any]) -> dict[str, Any]:
        return {
            field.encode_name: one for (field, _), one in zip(self._fields, items, strict=False)
        }


class _TypedDict(_WithFields):
    def dump(self, value: Any, depth: int) -> Any:
        if type_of(value) is not dict:
            raise _misfit("dict", value)
        shapes, depth = self._shapes_for(value), deeper(depth)
        if not value.keys() <= shapes.keys() or not all(type(key) is str for key in value):
            raise TypeError(f"it has a key that {self._cls.__name__} does not declare")
        return {key: self._dump_field(key, shapes[key], one, depth) for key, one in value.items()}

    def load(self, data: Any, depth: int) -> Any:
        if type(data) is not dict:
            raise _misfit("object", data)
        shapes, depth = self._shapes_for(data), deeper(depth)
        return {key: shapes[key].load(one, depth) for key, one in data.items() if key in shapes}

    def _shapes_for(self, items: dict[str, Any]) -> dict[str, Shape]:
        for field, _ in self._fields:
            if field.required and field.name not in items:
                raise TypeError(f"{self._cls.__name__}.{field.name} is missing")
        return {field.name: shape for field, shape in self._fields}


class _NamedTuple(_WithFields):
    def dump(self, value: Any, depth: int) -> Any:
        if type(value) is not self._cls:
            raise _misfit(self._cls.__name__, value)
        pairs, depth = zip(self._fields, value, strict=True), deeper(depth)
        return tuple(self._dump_field(f.name, shape, one, depth) for (f, shape), one in pairs)

    def load(self, data: Any, depth: int) -> Any:
        if type(data) not in {list, tuple} or len(data) > len(self._fields):
            raise _misfit(self._cls.__name__, data)
        values = self._load_fields(self._by_name(data), deeper(depth))
        return tuple.__new__(self._cls, values.values())


@cache
def _without_hook(struct: Any) -> Any:
    """Return a subclass whose constructor only sets the fields. Structs have no `__new__`."""
    return type(struct)(f"_{struct.__name__}", (struct,), {"__post_init__": lambda _: None})


class RecordShape(_WithFields):
    """A dataclass, an attrs class or a Struct.

    It is stored in the first of these ways that gives back exactly the same record:

    1. Its fields and other attributes. No hook runs when it is loaded.
    2. The same without the attributes that are not data, such as a compiled pattern. Its own hook
       runs to provide those; whatever else the hook assigns is overwritten by what was stored.
    3. As earlier levels did, without the mark BUILT: msgspec decodes it and runs all hooks, also
       those of the records in it. That restores what a parent's hook sets on its children.
    """

    def __init__(self, info: inspect.StructType | inspect.DataclassType, shapes: Shapes) -> None:
        super().__init__(info, shapes)
        self._hint = info.cls
        self._anything = shapes.anything
        self._stable_sets = shapes.stable_sets
        self._names = frozenset(field.name for field in info.fields)
        self.with_defaults = [(field, shape, default_of(field)) for field, shape in self._fields]
        self._is_struct = isinstance(info, inspect.StructType)
        self._is_array = getattr(info, "array_like", False)
        self._is_closed = getattr(info, "forbid_unknown_fields", False)
        self._tag: dict[str, Any] = {}
        if isinstance(info, inspect.StructType) and info.tag_field:
            self._tag[info.tag_field] = info.tag
        self._has_room_for_mark = not (self._is_array or self._is_closed)
        self._is_plain_map = self._has_room_for_mark and not self._tag
        self._has_hooks = has_hooks(self._cls)
        # Without a `__dict__`, a hook can only have set fields, and those are stored.
        self._unmarked_needs_hooks = self._has_hooks and (
            self._has_room_for_mark or self._cls.__struct_config__.dict
        )

    @cached_property
    def _legacy(self) -> Codec:
        return Codec(self._hint)

    def dump(self, value: Any, depth: int) -> Any:
        if type(value) is not self._cls:
            raise _misfit(self._cls.__name__, value)
        try:
            return self._dump_built(value, depth)
        except MISFITS:
            with suppress(*MISFITS, AttributeError):
                return self._if_rebuilt(value, self._legacy.encode(value), depth)
            raise

    def _if_rebuilt(self, value: Any, data: bytes, depth: int) -> Raw:
        """Return an encoding that needs hooks; TypeError unless they make the same record of it."""
        if not is_same(value, self.load(decode(data), depth)):
            raise TypeError("__post_init__ does not rebuild it")
        return Raw(data)

    def _dump_built(self, value: Any, depth: int) -> Any:
        data = self._dump_fields(value, deeper(depth))
        others = other_attributes(value, self._names)
        if not (others or self._unmarked_needs_hooks):
            return tuple(data.values()) if self._is_array else data
        if not self._has_room_for_mark:
            raise TypeError(f"{self._cls.__name__} has attributes that are not fields")
        stored, misfits = {}, []
        for name, one in others.items():
            try:
                stored[name] = self._dump_field(name, self._anything, one, depth - 1)
            except MISFITS as misfit:
                misfits.append(misfit)
        if not misfits:
            return data | {BUILT: stored}
        try:
            return self._if_rebuilt(value, pack(data | {BUILT: [stored]}), depth)
        except (*MISFITS, AttributeError) as failure:
            raise TypeError(f"{misfits[0]} ({failure})") from None

    def _dump_fields(self, value: Any, depth: int) -> dict[str, Any]:
        data = self._tag.copy()
        left_out: list[tuple[inspect.Field, Shape, object]] = []
        for field, shape, default in self.with_defaults:
            item = getattr(value, field.name, NODEFAULT)
            if default is not NODEFAULT and is_same(item, default):
                left_out.append((field, shape, item))
                continue
            while self._is_array and left_out:  # an array can leave out only its end
                earlier, its_shape, one = left_out.pop(0)
                data[earlier.encode_name] = self._dump_field(earlier.name, its_shape, one, depth)
            if type(item) not in shape.as_is:
                item = self._dump_field(field.name, shape, item, depth)
            data[field.encode_name] = item
        return data

    def load(self, data: Any, depth: int) -> Any:
        given = data if type(data) is dict and self._is_plain_map else self._given(data)
        if self._unmarked_needs_hooks and BUILT not in given:
            self._anything.load(data, depth)  # refuses what is too deep
            return (self._legacy.load if self._stable_sets else self._legacy.decode)(pack(data))
        values = self._load_fields(given, deeper(depth))
        record = self.build(values)
        if others := given.get(BUILT):
            if type(others) is list:
                [others] = others
                for hook in filter(None, (getattr(record, name, None) for name in _POST_INIT)):
                    hook()
                self._assign(record, values)
            self._assign(record, dict(self._anything.load(others, depth)))
        return record

    def build(self, values: dict[str, Any], others: dict[str, Any] | None = None) -> Any:
        """Return a record with these fields and other attributes. No hook runs."""
        if self._is_struct and self._has_hooks:
            record = _without_hook(self._cls)(**values)
            msgspec.structs.force_setattr(record, "__class__", self._cls)
        elif self._is_struct:
            record = self._cls(**values)
        else:
            record = object.__new__(self._cls)
            self._assign(record, values)
        if others:
            self._assign(record, others)
        return record

    def _assign(self, record: Any, values: dict[str, Any]) -> None:
        """Set attributes, also of a frozen record."""
        assign = msgspec.structs.force_setattr if self._is_struct else object.__setattr__
        for name, item in values.items():
            if name in self._names or is_slot(self._cls, name):
                assign(record, name, item)
            else:
                vars(record)[name] = item

    def _given(self, data: Any) -> dict[str, Any]:
        """Return the data of the fields by their encoded names."""
        if type(data) not in ({list, tuple} if self._is_array else {dict}):
            raise _misfit(self._cls.__name__, data)
        given: dict[str, Any] = data
        if self._is_array:
            given = dict(zip(self._tag, data, strict=False)) | self._by_name(data[len(self._tag) :])
        if any(given.get(key) != value for key, value in self._tag.items()):
            raise TypeError(f"Expected the tag of {self._cls.__name__}")
        if self._is_closed:
            known = sum(field.encode_name in given for field, _ in self._fields)
            if len(data) > len(self._tag) + known:
                raise TypeError(f"it has a field that {self._cls.__name__} does not declare")
        return given
