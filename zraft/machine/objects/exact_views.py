"""The views from level 5 on: they compare keys as Python does, and have all its operators."""

from collections.abc import ItemsView, Iterable, Iterator, KeysView, ValuesView
from typing import Any, Self

from zraft.machine.objects.exact import ExactSet
from zraft.machine.objects.keys import KeyFinder
from zraft.machine.objects.values import MISFITS
from zraft.machine.objects.views import DictView, Draft, ListView, SetView, View


class CallAborted(BaseException):
    """Aborts a call that did something that cannot be stored; the text is the reason.

    The plain object would have raised nothing, so the method's own handlers must not see this.
    """


class KeyedView(View):
    """The base class of the dict view and the set view."""

    def __init__(self, draft: Draft, keys: KeyFinder, field_name: str) -> None:
        super().__init__(draft, keys)
        self._finder = keys
        self._field_name = field_name
        self._added: dict[Any, bytes] = {}

    def __iter__(self) -> Iterator[Any]:
        return self._while_size_is(len(self), iter(self.draft))

    def _while_size_is(self, size: int, rows: Iterator[bytes]) -> Iterator[Any]:
        while len(self) == size:
            if (row := next(rows, None)) is None:
                return
            yield self._finder.load(row)
        raise RuntimeError(f"{self._field_name} changed size during iteration")

    def _lookup(self, key: object) -> bytes:
        return self._finder.find(key, self.draft, self._added) or b""

    def _row_for(self, key: object) -> bytes:
        if row := self._finder.find(key, self.draft, self._added):
            return row
        try:
            key = self._finder.storable(key)  # `find` looks for that one in `_added`
            row = self._added[key] = self._finder.encode(key)
        except MISFITS as misfit:
            raise self._refusal() from misfit
        return row

    def _refusal(self) -> CallAborted:
        return CallAborted(f"put a key of the wrong type into {self._field_name}")


class _Keys(KeysView[Any]):
    _mapping: DictView

    def __reversed__(self) -> Iterator[Any]:
        return reversed(self._mapping)


class Values(ValuesView[Any]):
    _mapping: DictView

    def __reversed__(self) -> Iterator[Any]:
        return (self._mapping[key] for key in reversed(self._mapping))


class Items(ItemsView[Any, Any]):
    _mapping: DictView

    def __reversed__(self) -> Iterator[Any]:
        return ((key, self._mapping[key]) for key in reversed(self._mapping))


class ExactDictView(KeyedView, DictView):
    """A field that is a dict."""

    fromkeys = staticmethod(dict.fromkeys)

    def __reversed__(self) -> Iterator[Any]:
        return self._while_size_is(len(self), reversed(self.draft))

    def keys(self) -> KeysView[Any]:
        return _Keys(self)

    def values(self) -> ValuesView[Any]:
        return Values(self)

    def items(self) -> ItemsView[Any, Any]:
        return Items(self)


class ExactSetView(KeyedView, SetView):
    """A field that is a set."""

    _from_iterable = ExactSet

    def _lookup(self, key: object) -> bytes:
        return super()._lookup(frozenset(key) if isinstance(key, set) else key)  # as `set` does

    def update(self, *others: Iterable[Any]) -> None:
        for other in others:
            try:
                members = self._in_order(other) if isinstance(other, set | frozenset) else other
            except MISFITS as misfit:
                raise self._refusal() from misfit
            for member in list(members):
                self.add(member)

    def _in_order(self, members: Iterable[Any]) -> list[Any]:
        return sorted(
            members, key=lambda member: self._lookup(member) or self._finder.encode(member)
        )


class ExactListView(ListView):
    """A field that is a list."""

    def __lt__(self, other: Any) -> Any:
        return self.copy() < other

    def __le__(self, other: Any) -> Any:
        return self.copy() <= other

    def __gt__(self, other: Any) -> Any:
        return self.copy() > other

    def __ge__(self, other: Any) -> Any:
        return self.copy() >= other

    def __mul__(self, count: int) -> list[Any]:
        return self.copy() * count

    __rmul__ = __mul__

    def __imul__(self, count: int) -> Self:
        self._replace(self * count)
        return self
