"""The views from level 8 on: `exact_views`, with fast paths for plain keys and for loops.

A key is *plain* if it is exactly the `str`, `int` or `bytes` that its field declares. Its row is
then named by its own bytes, so there is nothing to search. See `short` for the rules of such paths.
"""

from collections.abc import Iterator
from itertools import chain
from operator import itemgetter
from typing import Any

from zraft.machine.objects.exact_views import (
    ExactDictView,
    ExactListView,
    ExactSetView,
    Items,
    KeyedView,
    Values,
)
from zraft.machine.objects.keys import KeyFinder
from zraft.machine.objects.rows import Rows
from zraft.machine.objects.short import ShortCodec, decode
from zraft.machine.objects.sorted_set import SortedSet
from zraft.machine.objects.values import MISFITS
from zraft.machine.objects.views import ABSENT, Changes, Draft
from zraft.protocol.entries import pack


class ShortDraft(Draft):
    """Looks up each row once, and can walk the rows without looking up any."""

    __slots__ = ("_before",)

    _codec: ShortCodec

    def __init__(self, rows: Rows, codec: ShortCodec) -> None:
        self.rows = rows  # as in `Draft`, without a further call
        self._codec = codec
        self._held = {}
        self._added = {}
        self._removed = {}
        self._from_end = None
        self._before: dict[bytes, bytes] = {}  # the stored value of each row that was used

    def get(self, key: bytes) -> Any:
        """See `Draft.get`."""
        if key in self._held:
            return self._held[key]
        if key in self._removed or (data := self.rows.get(key)) is None:
            return self._added.get(key, ABSENT)
        self._before[key] = data
        codec = self._codec
        if codec.is_scalar:
            value = decode(data)
            return value if type(value) in codec.as_is else codec.load(data)
        value = self._held[key] = codec.load(data)
        return value

    def put(self, key: bytes, value: object) -> None:
        """See `Draft.put`."""
        if key in self._removed or (data := self._before.get(key) or self.rows.get(key)) is None:
            self._added[key] = value
        else:
            self._before[key] = data
            self._held[key] = value

    def clear(self) -> None:
        """See `Draft.clear`."""
        super().clear()
        self._before = {}

    def changes(self) -> Changes:
        """See `Draft.changes`."""
        codec, before = self._codec, self._before
        changes: Changes = [*self._removed.items()] if self._removed else []
        for key, value in self._held.items():
            if codec.is_scalar and type(value) in codec.as_is:
                if (packed := pack(value)) != before[key]:
                    changes.append((key, packed))
            elif (data := codec.encode_if_changed(value, before[key])) is not None:
                changes.append((key, data))
        for key, value in self._added.items():
            changes.append((key, codec.encode(value)))
        return changes

    def items(self, field_name: str) -> Iterator[tuple[bytes, Any]]:
        """Yield each key with its value; RuntimeError if the loop changes their number."""
        rows, held, added, removed = self.rows, self._held, self._added, self._removed
        load, is_scalar, before = self._codec.load, self._codec.is_scalar, self._before
        size = len(self)
        growth = len(added) - len(removed)
        stored = rows.items()
        later_keys = chain(self._remaining(map(itemgetter(0), stored)), iter(added))
        for key, data in stored:
            if key in held:
                yield key, held[key]
            elif key in removed:
                continue
            elif is_scalar:
                yield key, load(data)
            else:
                before[key] = data
                value = held[key] = load(data)
                yield key, value
            growth_now = len(added) - len(removed) if added or removed else 0
            if growth_now != growth or self.rows is not rows:
                break
        # These are the added keys; and all that are left, if the loop has cleared and refilled.
        while len(self) == size:
            if (later_key := next(later_keys, None)) is None:
                return
            if (value := self.get(later_key)) is ABSENT:
                break
            yield later_key, value
        raise _changed_size(field_name)


def _changed_size(field_name: str) -> RuntimeError:
    return RuntimeError(f"{field_name} changed size during iteration")


class _PlainKeys(KeyedView):
    """The base class of the dict view and the set view."""

    draft: ShortDraft

    def __init__(self, draft: ShortDraft, keys: KeyFinder, field_name: str) -> None:
        self.draft = draft  # as in the bases, without two further calls
        self._keys = self._finder = keys
        self._field_name = field_name
        self._added = {}
        self._plain_type = keys.plain_type

    def __iter__(self) -> Iterator[Any]:
        if self._plain_type is None:
            return super().__iter__()
        return self._plain_keys(len(self), iter(self.draft))

    def _plain_keys(self, size: int, rows: Iterator[bytes]) -> Iterator[Any]:
        count = self.draft.__len__
        while count() == size:
            if (row := next(rows, None)) is None:
                return
            yield decode(row)
        raise _changed_size(self._field_name)

    def _lookup(self, key: object) -> bytes:
        if type(key) is self._plain_type:
            try:
                return pack(key)
            except MISFITS:  # an int of more than 64 bits, or a text that is not Unicode
                pass
        return super()._lookup(key)

    def _row_for(self, key: object) -> bytes:
        if type(key) is self._plain_type:
            try:
                row = self._added[key] = pack(key)
            except MISFITS as misfit:
                raise self._refusal() from misfit
            return row
        return super()._row_for(key)


class _Values(Values):
    _mapping: ShortDictView

    def __iter__(self) -> Iterator[Any]:
        return map(itemgetter(1), self._mapping.encoded_items())


class _Items(Items):
    _mapping: ShortDictView

    def __iter__(self) -> Iterator[Any]:
        view = self._mapping
        load = view._finder.load if view._plain_type is None else decode
        return ((load(row), value) for row, value in view.encoded_items())


class ShortDictView(_PlainKeys, ExactDictView):
    """A field that is a dict. Most commands only read and assign items, so those save a call."""

    def __getitem__(self, key: object) -> Any:
        try:
            row = pack(key) if type(key) is self._plain_type else None
        except MISFITS:
            row = None
        value = self.draft.get(row or self._lookup(key))
        if value is ABSENT:
            raise KeyError(key)
        return value

    def __setitem__(self, key: object, value: object) -> None:
        try:
            row = pack(key) if type(key) is self._plain_type else None
        except MISFITS:
            row = None
        if row:
            self._added[key] = row
        self.draft.put(row or self._row_for(key), value)

    def get(self, key: object, default: Any = None) -> Any:
        try:
            row = pack(key) if type(key) is self._plain_type else None
        except MISFITS:
            row = None
        value = self.draft.get(row or self._lookup(key))
        return default if value is ABSENT else value

    def values(self) -> _Values:
        return _Values(self)

    def items(self) -> _Items:
        return _Items(self)

    def encoded_items(self) -> Iterator[tuple[bytes, Any]]:
        """Yield the name of each row with its value."""
        return self.draft.items(self._field_name)


class ShortSetView(_PlainKeys, ExactSetView):
    """A field that is a set."""

    _from_iterable = SortedSet


class ShortListView(ExactListView):
    """A field that is a list."""

    def __init__(self, draft: ShortDraft, keys: KeyFinder, _field_name: str) -> None:
        super().__init__(draft, keys)

    def __iter__(self) -> Iterator[Any]:
        index = 0
        while index < self._length:  # like a list, it follows changes during the loop
            yield self.draft.get(pack(self._first + index))
            index += 1

    def append(self, value: object) -> None:
        self.draft.put(pack(self._first + self._length), value)
        self._length += 1
