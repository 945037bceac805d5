"""Views that present a field's rows to a method as a dict, a set or a list.

A view decodes the items that the method asks for, and keeps what the method does in a `Draft`. The
rows stay untouched until the method has returned and all its changes are encoded.
"""

from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator, MutableMapping, MutableSequence, MutableSet
from copy import deepcopy
from itertools import chain, filterfalse
from typing import Any, Self

from zraft.machine.objects.rows import Rows
from zraft.machine.objects.values import (
    MISFITS,
    KeyCodec,
    StableSet,
    ValueCodec,
    in_stable_order,
    to_bytes,
)
from zraft.protocol.entries import pack, unpack

Changes = list[tuple[bytes, bytes | None]]
"""Rows to write, in this order; None deletes one."""

ABSENT: Any = object()
FIRST = b""
"""The row of a list that holds the number of its first item, unless that is 0."""


class Draft:
    """The rows of a field as one call has changed them so far. Keys are encoded, values are not."""

    __slots__ = ("_added", "_codec", "_from_end", "_held", "_removed", "rows")

    def __init__(self, rows: Rows, codec: ValueCodec) -> None:
        self.rows = rows
        self._codec = codec
        self._held: dict[bytes, Any] = {}  # rows that were assigned, or may be changed in place
        self._added: dict[bytes, Any] = {}
        self._removed: dict[bytes, None] = {}
        self._from_end: Iterator[bytes] | None = None

    def __len__(self) -> int:
        return self.rows.count - len(self._removed) + len(self._added)

    def __iter__(self) -> Iterator[bytes]:
        return chain(self._remaining(self.rows), iter(self._added))

    def __reversed__(self) -> Iterator[bytes]:
        return chain(reversed(self._added), self._remaining(reversed(self.rows)))

    def __contains__(self, key: bytes) -> bool:
        return key in self._added or self._stored(key) is not None

    def _remaining(self, keys: Iterable[bytes]) -> Iterator[bytes]:
        return filterfalse(self._removed.__contains__, keys)

    def _stored(self, key: bytes) -> bytes | None:
        return None if key in self._removed else self.rows.get(key)

    def get(self, key: bytes) -> Any:
        """Return the value of a key, the same object each time; or ABSENT."""
        if key in self._held:
            return self._held[key]
        data = self._stored(key)
        if data is None:
            return self._added.get(key, ABSENT)
        value = self._codec.load(data)
        if not self._codec.is_scalar:
            self._held[key] = value
        return value

    def put(self, key: bytes, value: object) -> None:
        """Assign a value."""
        (self._added if self._stored(key) is None else self._held)[key] = value

    def delete(self, key: bytes) -> None:
        """Remove a key that exists."""
        if self._added.pop(key, ABSENT) is ABSENT:
            self._held.pop(key, None)
            self._removed[key] = None

    def pop_last(self) -> tuple[bytes, Any]:
        """Remove the newest item, which exists, and return it."""
        if self._added:
            return self._added.popitem()
        if self._from_end is None:  # kept, or each pop would skip all earlier ones again
            self._from_end = self._remaining(reversed(self.rows))
        key = next(self._from_end)
        value = self.get(key)
        self.delete(key)
        return key, value

    def clear(self) -> None:
        """Start again from new, empty rows."""
        self.rows, self._from_end = Rows(), None
        self._held, self._added, self._removed = {}, {}, {}

    def changes(self) -> Changes:
        """Return what differs from `rows`; one of MISFITS if a value has the wrong type."""
        codec, stored = self._codec, self.rows.get
        changes: Changes = [*self._removed.items()]
        for key, value in self._held.items():
            if (data := codec.encode_if_changed(value, stored(key))) is not None:
                changes.append((key, data))
        for key, value in self._added.items():
            changes.append((key, codec.encode(value)))
        return changes


class View(ABC):
    """The base class of the three views."""

    def __init__(self, draft: Draft, keys: KeyCodec) -> None:
        self.draft = draft
        self._keys = keys

    def __len__(self) -> int:
        return len(self.draft)

    def __copy__(self) -> Any:
        return self.copy()

    def __deepcopy__(self, memo: dict[int, Any]) -> Any:
        return deepcopy(self.copy(), memo)

    @abstractmethod
    def copy(self) -> Any:
        """Return the items as a real dict, set or list."""

    def changes(self) -> Changes:
        """Return the rows to write; one of MISFITS if a value has the wrong type."""
        return self.draft.changes()

    def clear(self) -> None:
        self.draft.clear()

    def _lookup(self, key: object) -> bytes:
        """Encode a key to look it up. One of another type is simply not there."""
        try:
            return self._keys.encode(key)
        except MISFITS:
            return b""

    def _row_for(self, key: object) -> bytes:
        """Encode a key to store it."""
        return self._keys.encode(key)


class DictView(View, MutableMapping[Any, Any]):
    """A field that is a dict."""

    def __iter__(self) -> Iterator[Any]:
        return map(self._keys.load, self.draft)

    def __reversed__(self) -> Iterator[Any]:
        return map(self._keys.load, reversed(self.draft))

    def __contains__(self, key: object) -> bool:
        return self._lookup(key) in self.draft

    def __getitem__(self, key: object) -> Any:
        value = self.draft.get(self._lookup(key))
        if value is ABSENT:
            raise KeyError(key)
        return value

    def __setitem__(self, key: object, value: object) -> None:
        self.draft.put(self._row_for(key), value)

    def __delitem__(self, key: object) -> None:
        encoded = self._lookup(key)
        if encoded not in self.draft:
            raise KeyError(key)
        self.draft.delete(encoded)

    def __or__(self, other: Any) -> dict[Any, Any]:
        return {**self, **other}

    def __ror__(self, other: Any) -> dict[Any, Any]:
        return {**other, **self}

    def __ior__(self, other: Any) -> Self:
        self.update(other)
        return self

    def __repr__(self) -> str:
        return repr(self.copy())

    def popitem(self) -> tuple[Any, Any]:
        if not self:
            raise KeyError("popitem(): dictionary is empty")
        key, value = self.draft.pop_last()
        return self._keys.load(key), value

    def copy(self) -> dict[Any, Any]:
        return dict(self)


class SetView(View, MutableSet[Any]):
    """A field that is a set. Like a dict, it keeps the order of insertion."""

    _from_iterable: type[StableSet] = StableSet  # what its operators and methods return

    def __iter__(self) -> Iterator[Any]:
        return map(self._keys.load, self.draft)

    def __contains__(self, member: object) -> bool:
        return self._lookup(member) in self.draft

    def __ior__(self, other: Any) -> Self:  # type: ignore[misc]  # as in MutableSet
        self.update(other)
        return self

    def __ixor__(self, other: Any) -> Self:  # type: ignore[misc]  # the same
        self.symmetric_difference_update(other)
        return self

    def __repr__(self) -> str:
        return f"{{{', '.join(map(repr, self))}}}" if self else "set()"

    def add(self, value: object) -> None:
        self.draft.put(self._row_for(value), None)

    def discard(self, value: object) -> None:
        if (key := self._lookup(value)) in self.draft:
            self.draft.delete(key)

    def pop(self) -> Any:
        if not self:
            raise KeyError("pop from an empty set")
        return self._keys.load(self.draft.pop_last()[0])

    def update(self, *others: Iterable[Any]) -> None:
        for member in chain.from_iterable(map(in_stable_order, others)):
            self.add(member)

    def difference_update(self, *others: Iterable[Any]) -> None:
        for member in list(chain(*others)):
            self.discard(member)

    def intersection_update(self, *others: Iterable[Any]) -> None:
        self.difference_update(self - self.intersection(*others))

    def symmetric_difference_update(self, other: Iterable[Any]) -> None:
        for member in sorted(set(other), key=to_bytes):
            (self.discard if member in self else self.add)(member)

    def union(self, *others: Iterable[Any]) -> StableSet:
        return self._from_iterable(chain(self, *others))

    def difference(self, *others: Iterable[Any]) -> StableSet:
        return self._from_iterable(set(self).difference(*others))

    def intersection(self, *others: Iterable[Any]) -> StableSet:
        return self._from_iterable(set(self).intersection(*others))

    def symmetric_difference(self, other: Iterable[Any]) -> StableSet:
        return self._from_iterable(set(self).symmetric_difference(other))

    def issubset(self, other: Iterable[Any]) -> bool:
        return self <= set(other)

    def issuperset(self, other: Iterable[Any]) -> bool:
        return self >= set(other)

    def copy(self) -> StableSet:
        return self._from_iterable(self)


class ListView(View, MutableSequence[Any]):
    """A field that is a list. Its keys are consecutive numbers, so both ends are cheap."""

    def __init__(self, draft: Draft, keys: KeyCodec) -> None:
        super().__init__(draft, keys)
        first = draft.rows.get(FIRST)
        self._first: int = 0 if first is None else unpack(first)
        self._length = len(draft) - (first is not None)

    def changes(self) -> Changes:
        changes = super().changes()
        first = pack(self._first) if self._first else None
        if first != self.draft.rows.get(FIRST):
            changes.append((FIRST, first))
        return changes

    def _key(self, index: int) -> bytes:
        return pack(self._first + self._position(index))

    def _position(self, index: int) -> int:
        if not -self._length <= index < self._length:
            raise IndexError("list index out of range")
        return range(self._length)[index]

    def __len__(self) -> int:
        return self._length

    def __getitem__(self, index: int | slice) -> Any:
        if isinstance(index, slice):
            return [self[at] for at in range(self._length)[index]]
        return self.draft.get(self._key(index))

    def __setitem__(self, index: int | slice, value: Any) -> None:
        if isinstance(index, slice):
            items = self.copy()
            items[index] = value
            self._replace(items)
        else:
            self.draft.put(self._key(index), value)

    def __delitem__(self, index: int | slice) -> None:
        gone = range(self._length)[index] if isinstance(index, slice) else [self._position(index)]
        if not gone:
            return
        low, high = sorted((gone[0], gone[-1]))
        at_front = high < self._length - low  # close the gap from the nearer end
        span = range(high, -1, -1) if at_front else range(low, self._length)
        kept = [self[at] for at in span if at not in gone]
        for at, item in zip(span, kept, strict=False):
            self[at] = item
        for at in span[len(kept) :]:
            self.draft.delete(self._key(at))
        self._first += len(gone) if at_front else 0
        self._length -= len(gone)

    def insert(self, index: int, value: object) -> None:
        index = len(range(self._length)[:index])
        self._length += 1
        if index < self._length // 2:
            self._first -= 1
            for at in range(index):
                self[at] = self[at + 1]
        else:
            for at in range(self._length - 1, index, -1):
                self[at] = self[at - 1]
        self[index] = value

    def __eq__(self, other: object) -> bool:
        return self.copy() == other

    __hash__ = None  # type: ignore[assignment]  # as in list

    def __add__(self, other: Iterable[Any]) -> list[Any]:
        return [*self, *other]

    def __radd__(self, other: Iterable[Any]) -> list[Any]:
        return [*other, *self]

    def __repr__(self) -> str:
        return repr(self.copy())

    def clear(self) -> None:
        super().clear()
        self._first = self._length = 0

    def sort(self, *, key: Any = None, reverse: bool = False) -> None:
        self._replace(sorted(self, key=key, reverse=reverse))

    def copy(self) -> list[Any]:
        return list(self)

    def _replace(self, items: list[Any]) -> None:
        self.clear()
        self.extend(items)
