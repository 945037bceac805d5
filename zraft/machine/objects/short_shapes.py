"""The shapes from level 8 on: those of `exact`, with fast paths for flat lists and for times.

See `short` for the rules of such paths.
"""

from datetime import UTC, datetime
from typing import Any

from msgspec import inspect

from zraft.machine.objects.exact import Shape, Shapes, constraints_of
from zraft.machine.objects.sorted_set import SortedSet


class ShortShapes(Shapes):
    """Builds the shapes of a type for a node."""

    def __init__(self) -> None:
        super().__init__(stable_sets=True)
        self.stand_ins[set] = SortedSet

    def of(self, info: inspect.Type) -> Shape:
        """See `Shapes.of`."""
        if id(info) not in self.built:
            self.built[id(info)] = self._shortened(super().of(info), info)
        return self.built[id(info)]

    def _shortened(self, general: Shape, info: inspect.Type) -> Shape:
        if constraints_of(info):
            return general
        if isinstance(info, inspect.ListType) and (as_is := self.of(info.item_type).as_is):
            return _FlatList(general, as_is)
        return _DateTime(general) if isinstance(info, inspect.DateTimeType) else general


class _FlatList(Shape):
    """A list whose items may need neither a check nor a translation."""

    def __init__(self, general: Shape, item_types: frozenset[type]) -> None:
        self._general = general
        self._are_as_is = item_types.issuperset

    def dump(self, value: Any, depth: int) -> Any:
        if type(value) is list and depth and self._are_as_is(map(type, value)):
            return tuple(value)
        return self._general.dump(value, depth)

    def load(self, data: Any, depth: int) -> Any:
        if type(data) is list and depth and self._are_as_is(map(type, data)):
            return data
        return self._general.load(data, depth)


class _DateTime(Shape):
    """A datetime, which needs no tag if it is naive or in UTC."""

    def __init__(self, general: Shape) -> None:
        self._general = general

    def dump(self, value: Any, depth: int) -> Any:
        is_untagged = type(value) is datetime and (value.tzinfo is UTC or value.tzinfo is None)
        return value if is_untagged and not value.fold else self._general.dump(value, depth)

    def load(self, data: Any, depth: int) -> Any:
        return data if type(data) is datetime else self._general.load(data, depth)
