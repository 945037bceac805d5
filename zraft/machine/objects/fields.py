"""The fields of a replicated class: their names and types, and how they are stored as rows.

A dict, a set or a list has one row for each item. Any other field is a single row.
"""

import ast
import inspect
import sys
from collections import Counter, OrderedDict, defaultdict
from functools import partial
from types import GenericAlias, SimpleNamespace
from typing import Any, ClassVar, Final, get_args, get_origin, get_type_hints

from msgspec.inspect import ListType, Metadata, Type, TypedDictType, UnionType

from zraft.errors import ConfigError
from zraft.machine.objects.equal import REFUSALS, EqualCodec, as_builtin, is_custom_collection
from zraft.machine.objects.exact import ExactCodec, is_kept_mapping
from zraft.machine.objects.exact_views import (
    CallAborted,
    ExactDictView,
    ExactListView,
    ExactSetView,
)
from zraft.machine.objects.keys import EqualKeyFinder, KeyFinder
from zraft.machine.objects.rows import Rows
from zraft.machine.objects.sameness import type_of
from zraft.machine.objects.short import short_codec
from zraft.machine.objects.short_views import (
    ShortDictView,
    ShortDraft,
    ShortListView,
    ShortSetView,
)
from zraft.machine.objects.values import MISFITS, SCALARS, Codec, ValueCodec, advice_for, info_of
from zraft.machine.objects.views import Changes, DictView, Draft, ListView, SetView, View

VIEWS: dict[Any, Any] = {dict: DictView, set: SetView, list: ListView}
_SHORT_VIEWS: dict[Any, Any] = {dict: ShortDictView, set: ShortSetView, list: ShortListView}
WHOLE = b""
"""The key of a field's only row."""


class Field:
    """The type and the initial value of one field, at levels 1 to 4."""

    def __init__(self, name: str, hint: Any, value: object) -> None:
        """Raise one of MISFITS if the type cannot be stored, or the value does not have it."""
        self.name = name
        self.info = info_of(hint)
        self.kind = kind = get_origin(hint) or hint
        self._view: Any = VIEWS.get(kind)
        inner = get_args(hint) or (Any, Any)
        self._keys: Any = Codec(inner[0] if kind in {dict, set} else int)
        self._values: Any = Codec(
            hint if self._view is None else None if kind is set else inner[-1]
        )
        try:
            _, self.initial = self.changes(Rows(), value)
        except MISFITS:  # a class that level 6 accepts must also load at the levels before
            value = value if self._view is None else as_builtin(value, kind)
            storable = EqualCodec(ExactCodec(Codec(hint))).storable(value)
            _, self.initial = self.changes(Rows(), storable)

    def load(self, rows: Rows) -> Any:
        """Return the field's value for a method: a view, or a decoded value."""
        if self._view is not None:
            return self._view(Draft(rows, self._values), self._keys)
        data = rows.get(WHOLE)
        assert data is not None, "the row is never deleted"
        return self._values.load(data)

    def changes(self, rows: Rows, value: Any) -> tuple[Rows, Changes]:
        """Return the rows that will hold the value, these or new ones, and what to write there."""
        if self._view is None:
            data = self._values.encode_if_changed(value, rows.get(WHOLE))
            return rows, [] if data is None else [(WHOLE, data)]
        if isinstance(value, View) and value.draft.rows is rows:
            return rows, value.changes()
        if not self._takes(value):
            raise TypeError(f"expected a {self.kind.__name__}, got {type(value).__name__}")
        rows = Rows()
        view = self.load(rows)
        (view.extend if self.kind is list else view.update)(value)
        return rows, view.changes()

    def _takes(self, collection: object) -> bool:
        return isinstance(collection, self.kind | self._view)

    @property
    def is_whole(self) -> bool:
        """Whether it has a single row. So has an alias of a dict, which the schema calls a dict."""
        return self._view is None

    def can_read(self, rows: Rows) -> bool:
        """Return False for the rows of a collection that was declared in the other way."""
        data = rows.get(WHOLE)
        # A list may have a row with that key too, for the number of its first item.
        is_whole = data is not None and not (_is_list(self.info) and _is_number(data))
        # Releases up to 0.14.0 may have left rows of both kinds, and read them in either way.
        return is_whole == self.is_whole or (is_whole and rows.count > 1)


def _is_list(info: Type) -> bool:
    return isinstance(info.type if isinstance(info, Metadata) else info, ListType)


def _is_number(data: bytes) -> bool:
    """Tell by MessagePack's first byte. Decoding could fail, and with it the whole restore."""
    return data[0] < 0x80 or data[0] >= 0xE0 or 0xCC <= data[0] <= 0xD3


def changed_layout(name: str, *, was_whole: bool) -> str:
    """Say that a collection is now declared in a way that is stored differently."""
    plain, other = "a plain dict, list or set", "an alias or another wrapper of its type"
    was, now = (other, plain) if was_whole else (plain, other)
    return f"field {name}: it was {was}, and is now {now}, which is stored differently"


class ExactField(Field):
    """A field at level 5."""

    def __init__(self, legacy: Field, value: object) -> None:
        """Take a field that the earlier levels accept, and its initial value."""
        self.name, self.info, self.kind = legacy.name, legacy.info, legacy.kind
        self._key_codec = legacy._keys
        self._keys, self._values = self._codecs(
            ExactCodec(legacy._keys), ExactCodec(legacy._values)
        )
        self._view = {
            dict: partial(ExactDictView, field_name=self.name),
            set: partial(ExactSetView, field_name=self.name),
            list: ExactListView,
        }.get(self.kind)
        self.misfit: BaseException | None = None
        """Why the initial value would not come back as it is. `initial` is then converted."""
        try:
            _, self.initial = self.changes(Rows(), value)
        except (*REFUSALS, CallAborted) as misfit:
            self.initial, self.misfit = legacy.initial, misfit.__cause__ or misfit

    @staticmethod
    def _codecs(keys: ExactCodec, values: ExactCodec) -> tuple[KeyFinder, ValueCodec]:
        return KeyFinder(keys), values

    def prepare(self, rows: Rows) -> None:
        """Index restored rows now, so that the first call does not have to."""
        self._keys.prepare(rows)

    def _takes(self, collection: object) -> bool:
        return type_of(collection) is self.kind


class EqualField(ExactField):
    """A field from level 6 on."""

    @staticmethod
    def _codecs(keys: ExactCodec, values: ExactCodec) -> tuple[KeyFinder, ValueCodec]:
        return EqualKeyFinder(keys), EqualCodec(values)

    def changes(self, rows: Rows, value: Any) -> tuple[Rows, Changes]:
        """See `Field.changes`."""
        if self._view is None or isinstance(value, View):
            return super().changes(rows, value)
        value = as_builtin(value, self.kind)
        rows, changes = super().changes(rows, value)
        if len(changes) < len(value):
            raise ValueError("two of its keys would be stored as one")
        return rows, changes

    def makes_dict_of(self, value: object) -> bool:
        """Return whether a value is a subclass of dict that the next call would see as a dict."""
        is_subclass = isinstance(value, dict) and type(value) is not dict
        return is_subclass and (
            self.kind is dict or _is_typed_dict(self.info) or not is_kept_mapping(value)
        )


class ShortField(EqualField):
    """A field from level 8 on. It stores what an `EqualField` does, by shorter paths.

    From level 10 on it is `strict`; see `equal`.
    """

    def __init__(self, equal: EqualField, *, strict: bool) -> None:
        for name, value in vars(equal).items():
            setattr(self, name, value)  # after `vars(self)`, each attribute would be slower to read
        self._strict = strict
        if strict:
            self._keys = EqualKeyFinder(ExactCodec(self._key_codec), strict=True)
        self._values = short_codec(equal._values.legacy, strict=strict)
        self._view = _SHORT_VIEWS.get(self.kind)

    def load(self, rows: Rows) -> Any:
        """See `Field.load`."""
        if self._view is None:
            return super().load(rows)
        return self._view(ShortDraft(rows, self._values), self._keys, self.name)

    def changes(self, rows: Rows, value: Any) -> tuple[Rows, Changes]:
        """See `Field.changes`."""
        if type(value) is self._view and value.draft.rows is rows:
            return rows, value.changes()
        if self._strict and self._view is not None and is_custom_collection(value):
            plain, given = self.kind.__name__, type(value).__name__
            raise TypeError(
                f"the next call would find a plain {plain} in place of its {given};"
                f" assign a {plain} instead"
            )
        return super().changes(rows, value)


def _is_typed_dict(info: Type) -> bool:
    """Return whether a type takes its dicts as a TypedDict."""
    match info:
        case Metadata(inner):
            return _is_typed_dict(inner)
        case UnionType(members):
            return any(map(_is_typed_dict, members))
        case _:
            return isinstance(info, TypedDictType)


def new_rows(content: Changes) -> Rows:
    """Return rows with this content."""
    rows = Rows()
    write(rows, content)
    return rows


def write(rows: Rows, changes: Changes) -> None:
    """Apply changes to rows. This cannot fail."""
    for key, data in changes:
        if data is None:
            rows.delete(key)
        else:
            rows.put(key, data)


def fields_of(new: object) -> dict[str, Field]:
    """Return the fields of an object that was just created.

    Raises:
        ConfigError: one has no type or no value, or cannot be stored.
    """
    kind, values = type(new), vars(new)
    hints = declared_in_class(kind)
    if values.keys() - hints.keys():
        hints = _declared_in_init(kind) | hints
    fields = {}
    for name in {**hints, **values}:
        try:
            if name not in values:
                raise TypeError("it has no initial value")
            value = values[name]
            if name not in hints and (value is None or type(value) not in SCALARS):
                raise TypeError("it has no type")
            fields[name] = Field(name, _as_dict(hints.get(name, type(value))), value)
        except MISFITS as error:
            example = f"declare it like `{name}: dict[str, int] = {{}}`; records are dataclasses"
            raise ConfigError(
                f"the field {kind.__name__}.{name} cannot be replicated",
                why=str(error),
                try_=advice_for(error, example),
            ) from error
    return fields


def _as_dict(hint: Any) -> Any:
    """Return the type of a field that is declared as one of the dicts in `collections`."""
    kind, inner = get_origin(hint) or hint, get_args(hint)
    if kind is Counter:
        return GenericAlias(dict, (inner[0] if inner else Any, int))
    if kind is defaultdict or kind is OrderedDict:
        return GenericAlias(dict, inner or (Any, Any))
    return hint


def declared_in_class(kind: type) -> dict[str, Any]:
    """Return the annotated names of a class body, without its constants."""
    return {
        name: hint
        for name, hint in get_type_hints(kind, include_extras=True).items()
        if (get_origin(hint) or hint) not in (ClassVar, Final)
    }


def _declared_in_init(kind: type) -> dict[str, Any]:
    """Return the types of `self.name: type = ...`. Python drops them, so read the source."""
    hints: dict[str, Any] = {}
    for base in reversed(kind.__mro__[:-1]):
        try:
            source = inspect.getsource(vars(base)["__init__"])
        except KeyError, OSError:
            continue  # a field that needed it will be refused for having no type
        written = {}
        for node in ast.walk(ast.parse(f"class Indented:\n{source}")):
            match node:
                case ast.AnnAssign(ast.Attribute(ast.Name("self"), name), annotation):
                    is_private = name.startswith("__") and not name.endswith("__")
                    prefix = f"_{base.__name__.lstrip('_')}" if is_private else ""
                    written[prefix + name] = ast.unparse(annotation)
                case _:
                    pass
        scope = vars(sys.modules[base.__module__])
        holder = SimpleNamespace(__annotations__=written)
        hints |= get_type_hints(holder, scope, include_extras=True)
    return hints
