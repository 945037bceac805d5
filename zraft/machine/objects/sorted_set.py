"""A set inside a value, from level 8 on. It has the order of `StableSet`, but sorts only once."""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Mapping, MutableSequence, Set
from functools import wraps
from typing import Any, NamedTuple

from zraft.machine.objects.exact import ExactSet
from zraft.machine.objects.values import MISFITS, SCALARS, record_of, to_bytes


class _Order(NamedTuple):
    """The members of a set and their bytes, in the order of those bytes."""

    members: list[Any]
    encoded: list[bytes]


def _dropping_order(method: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a method of `set` that may change many members."""

    @wraps(method)
    def change(self: SortedSet, *others: Any) -> Any:
        try:
            return method(self, *others)
        finally:
            self._order = None  # afterwards, because an argument may iterate over this set

    return change


def _is_immutable(value: Any) -> bool:
    """Return whether a value's bytes stay the same. A hash proves nothing: it may omit fields."""
    kind: type = type(value)
    if kind in SCALARS:
        return True
    if (record := record_of(kind)) is not None:
        options = getattr(kind, "__dataclass_params__", getattr(kind, "__struct_config__", None))
        fields = (getattr(value, name) for name, _, _ in record.fields)
        return getattr(options, "frozen", False) and all(map(_is_immutable, fields))
    if isinstance(value, tuple | frozenset):
        return all(map(_is_immutable, value))
    return not isinstance(value, MutableSequence | Mapping | Set)


class SortedSet(ExactSet):
    """Sorts its members when their order is first needed, and keeps it through single changes.

    If a member can change in place, it sorts each time, as `StableSet` does.
    """

    _order: _Order | None = None

    def __iter__(self) -> Iterator[Any]:
        return iter(self._sorted().members.copy())  # the loop may change the set

    def __getstate__(self) -> None:
        """Keep a copy from sharing the order."""

    def pop(self) -> Any:
        if not self:
            raise KeyError("pop from an empty set")
        members, encoded = self._sorted()
        super().remove(members[0])
        del encoded[0]
        return members.pop(0)

    def add(self, member: Any) -> None:
        size = len(self)
        super().add(member)
        if self._order is not None and len(self) > size:
            members, encoded = self._order
            if (data := _bytes_of(member)) and _is_immutable(member):
                position = bisect_right(encoded, data)
                members.insert(position, member)
                encoded.insert(position, data)
            else:
                self._order = None

    def remove(self, member: Any) -> None:
        if member not in self:
            raise KeyError(member)
        self.discard(member)

    def discard(self, member: Any) -> None:
        size = len(self)
        super().discard(member)
        if self._order is not None and len(self) < size:
            members, encoded = self._order
            position = bisect_left(encoded, _bytes_of(member))
            if members[position : position + 1] == [member]:
                del members[position], encoded[position]
            else:  # the set had an equal member with other bytes, such as 1 for 1.0
                self._order = None

    clear = _dropping_order(set.clear)
    update = _dropping_order(set.update)
    difference_update = _dropping_order(set.difference_update)
    intersection_update = _dropping_order(set.intersection_update)
    symmetric_difference_update = _dropping_order(set.symmetric_difference_update)
    __ior__ = _dropping_order(set.__ior__)
    __isub__ = _dropping_order(set.__isub__)
    __iand__ = _dropping_order(set.__iand__)
    __ixor__ = _dropping_order(set.__ixor__)

    def _sorted(self) -> _Order:
        # `set.add(members, 1)` bypasses the methods above, but shows in the size.
        if self._order is not None and len(self._order.members) == len(self):
            return self._order
        members = [*set.__iter__(self)]
        encoded = [*map(to_bytes, members)]
        positions = sorted(range(len(members)), key=encoded.__getitem__)
        order = _Order([members[at] for at in positions], sorted(encoded))
        self._order = order if all(map(_is_immutable, members)) else None
        return order


def _bytes_of(member: Any) -> bytes:
    """Return a member's bytes, or b"" if it has none. The next iteration then raises the reason."""
    try:
        return to_bytes(member)
    except MISFITS:
        return b""
