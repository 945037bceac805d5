"""Lookup of dict keys and set members by Python's equality, from level 5 on.

A row is named by the bytes of the key that created it, because Python too keeps the first of two
equal keys. For most key types, equal keys have equal bytes. For the others (1 and 1.0,
Decimal("1.0") and Decimal("1.00"), one instant in two time zones, records with their own `__eq__`)
rows are also found by Python's `hash` and `==`. That index exists only in memory. It is built while
a snapshot is restored, or else when it is first needed.
"""

from contextlib import suppress
from numbers import Number
from operator import is_
from typing import Any

from msgspec import inspect

from zraft.machine.objects.equal import EqualCodec
from zraft.machine.objects.exact import ExactCodec
from zraft.machine.objects.rows import Rows
from zraft.machine.objects.values import MAX_DEPTH, MISFITS
from zraft.machine.objects.views import Draft

EXACT = b"\xc1"
"""Starts the rows of ambiguous key types, to tell them from those of earlier levels, which are also
found by their old bytes. No MessagePack value starts with this byte."""

_ONE_SPELLING = (
    inspect.NoneType,
    inspect.StrType,
    inspect.BytesType,
    inspect.IntType,
    inspect.UUIDType,
    inspect.DateType,
    inspect.TimeDeltaType,
    inspect.EnumType,
)

_PLAIN_TYPES = frozenset({str, int, bytes})


class KeyFinder:
    """Finds and names the rows of one key type."""

    def __init__(self, codec: ExactCodec) -> None:
        self._codec = codec
        self._prefix = b"" if _has_one_spelling(codec.legacy.info) else EXACT
        self._is_int_or_text = isinstance(codec.legacy.info, inspect.IntType | inspect.StrType)
        is_plain = codec.is_scalar and codec.as_is <= _PLAIN_TYPES
        self.plain_type = next(iter(codec.as_is)) if is_plain else None
        """The declared type, if `pack` alone names the row of each key that has exactly it."""

    def storable(self, key: object) -> object:
        """Return the key that a new row would have."""
        return key

    def encode(self, key: object) -> bytes:
        """Return the name of a new row; one of MISFITS if the key cannot be stored."""
        row = self._prefix + self._codec.encode(key)
        if self._prefix and self.load(row) != key:
            raise ValueError("the key is not equal to a copy of itself, so it could not be found")
        return row

    def load(self, row: bytes) -> Any:
        """Return the key of a row."""
        return _hashable(self._codec.load(row.removeprefix(self._prefix)))

    def find(self, key: object, draft: Draft, added: dict[Any, bytes]) -> bytes | None:
        """Return the row of an equal key, or None. `added`: the rows that this call created."""
        hash(key)  # as in Python, a list is no key
        with suppress(*MISFITS):
            row = self._prefix + self._codec.encode(key)
            if row in draft:
                return row
            if not self._prefix:
                return None
        if self._is_int_or_text and isinstance(key, Number | str | None):
            return self._find_scalar(key, draft)
        index = self._index(draft.rows)
        if self._prefix and index.has_old_rows:  # first, as they may hold equal keys side by side
            with suppress(*MISFITS):
                if (row := self._codec.legacy.encode(key)) in draft:
                    return row
        for row in (added.get(key, b""), *sorted(index.rows_by_hash.get(hash(key), ()))):
            if row in draft and self._is_row_of(key, row):
                return row
        return None

    def prepare(self, rows: Rows) -> None:
        """Index the rows that were written, so that no call has to wait for that."""
        if self._prefix:
            self._index(rows)

    def _is_row_of(self, key: object, row: bytes) -> bool:
        """Compare with a row's key. Level 5 loads bytearrays, and gives such a key the hash 0."""
        stored = self.load(row)
        return (_without_bytearrays(stored) is stored or hash(key) == 0) and bool(stored == key)

    def _find_scalar(self, key: Any, draft: Draft) -> bytes | None:
        """Find 1 by True or 1.0, and a text by a member of a StrEnum, without an index."""
        with suppress(*MISFITS, ArithmeticError):
            plain = str.__str__(key) if isinstance(key, str) else int(key)
            row = self._codec.encode(plain)
            return row if plain == key and row in draft else None
        return None

    def _index(self, rows: Rows) -> _Index:
        """Return the index of the rows, brought up to date."""
        if rows.journal is None:
            rows.index, rows.journal = _Index(), [*rows]
        index: _Index = rows.index
        journal = rows.journal
        while journal:
            row = journal[-1]
            code = 0  # for a key of an earlier level that does not come back hashable
            with suppress(*MISFITS):
                code = hash(_without_bytearrays(self.load(row)))  # all levels share the index
            bucket = {*index.rows_by_hash.get(code, ())} - {row}
            if rows.get(row) is not None:
                bucket.add(row)
                index.has_old_rows |= not row.startswith(EXACT)
            if bucket:
                index.rows_by_hash[code] = tuple(bucket)
            else:
                index.rows_by_hash.pop(code, None)
            journal.pop()  # last, because a query may be interrupted anywhere
        return index


class EqualKeyFinder(KeyFinder):
    """From level 6 on, a key that cannot be stored stands for an equal one that can."""

    def __init__(self, codec: ExactCodec, *, strict: bool = False) -> None:
        super().__init__(codec)
        self._storable = EqualCodec(codec, for_keys=True, strict=strict).storable
        self._findable = EqualCodec(codec, for_keys=True).storable  # a lookup stores nothing

    def storable(self, key: object) -> object:
        """See `KeyFinder.storable`."""
        key = _without_bytearrays(key)
        return key if type(key) in self._codec.as_is else self._storable(key)

    def encode(self, key: object) -> bytes:
        """See `KeyFinder.encode`."""
        return super().encode(self.storable(key))

    def load(self, row: bytes) -> Any:
        """See `KeyFinder.load`."""
        key = super().load(row)
        return _without_bytearrays(key) if self._prefix else key

    def find(self, key: object, draft: Draft, added: dict[Any, bytes]) -> bytes | None:
        """See `KeyFinder.find`."""
        key = _without_bytearrays(key)
        if type(key) not in self._codec.as_is:
            hash(key)  # its substitute may have a hash that it lacks
            with suppress(*MISFITS):
                key = self._findable(key)
        return super().find(key, draft, added)


class _Index:
    """The rows of a field by the hashes of their keys."""

    def __init__(self) -> None:
        self.rows_by_hash: dict[int, tuple[bytes, ...]] = {}
        self.has_old_rows = False


def _hashable(key: Any) -> Any:
    """Earlier levels stored a tuple in `Any` as a list."""
    if type(key) not in {list, tuple}:
        return key
    return tuple(map(_hashable, key))


def _without_bytearrays(key: Any, depth: int = MAX_DEPTH) -> Any:
    """The levels before 5 took and stored a bytearray as a key, although it has no hash."""
    if not isinstance(key, tuple):
        return bytes(key) if type(key) is bytearray else key
    if depth == 0 or type(key).__hash__ is not tuple.__hash__ or hasattr(key, "__dict__"):
        return key  # too deep to be stored, or more than its items
    items = [_without_bytearrays(item, depth - 1) for item in key]
    return key if all(map(is_, items, key)) else tuple.__new__(type(key), items)


def _has_one_spelling(info: inspect.Type) -> bool:
    """Return whether equal values of a type always have equal bytes."""
    match info:
        case inspect.Metadata(inner) | inspect.VarTupleType(inner) | inspect.FrozenSetType(inner):
            return _has_one_spelling(inner)
        case inspect.TupleType(parts):
            return all(map(_has_one_spelling, parts))
        case inspect.UnionType(parts):  # True is 1
            return all(_has_one_spelling(p) and type(p) is not inspect.BoolType for p in parts)
        case inspect.LiteralType(values):
            return bool not in map(type, values)
        case _:
            return isinstance(info, (*_ONE_SPELLING, inspect.BoolType))
