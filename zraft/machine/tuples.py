"""Results that were named tuples in 0.1.0, and can still be used as such."""

from __future__ import annotations

import warnings
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, ClassVar, Self

from msgspec.structs import replace

from zraft.protocol.client import Answer


def true_with_warning(what: str, instead: str) -> bool:
    """For `__bool__`: return True as releases did, and warn at the line that asked."""
    warnings.warn(f"{what} counts as true; use {instead}", RuntimeWarning, stacklevel=3)
    return True


class TupleResult(Answer, frozen=True):
    """A result that can be unpacked and indexed, which is deprecated."""

    _tuple_fields: ClassVar[tuple[str, ...]] = ()
    """The attributes that the tuple had, in order."""

    def __bool__(self) -> bool:
        return True

    def __len__(self) -> int:
        return len(self._tuple_fields)

    def __iter__(self) -> Iterator[Any]:
        return iter(self._values())

    def __getitem__(self, position: int | slice) -> Any:
        return self._values()[position]

    def _asdict(self) -> dict[str, Any]:
        return dict(zip(self._tuple_fields, self._values(), strict=True))

    def _replace(self, **changes: Any) -> Self:
        return replace(self, **changes)

    def _values(self) -> tuple[Any, ...]:
        names = ", ".join(self._tuple_fields)
        warnings.warn(
            f"using a {type(self).__name__} as a tuple is deprecated; read its attributes: {names}",
            DeprecationWarning,
            stacklevel=3,
        )
        return tuple(self._tuple_value(name) for name in self._tuple_fields)

    def _tuple_value(self, name: str) -> Any:
        return getattr(self, name)


def _of_item(name: str) -> property:
    def read(result: EntryResult) -> Any:
        value = result._tuple_value(name)
        warnings.warn(
            f"kv.entry(…).{name} is deprecated; use .item.{name}", DeprecationWarning, stacklevel=2
        )
        return value

    return property(read, doc=f"Deprecated: use `item.{name}`.")


class EntryResult(TupleResult, frozen=True):
    """A result with an `item`. In 0.1.0, `kv.entry` returned that item itself, or None."""

    _tuple_fields = ("key", "value", "create_revision", "mod_revision", "version", "lease")
    key, value, create_revision, mod_revision, version, lease = map(_of_item, _tuple_fields)

    if TYPE_CHECKING:

        @property
        def item(self) -> object:
            """A field of the subclass."""

    def __bool__(self) -> bool:
        """Return whether the key exists."""
        return self.item is not None

    def _tuple_value(self, name: str) -> Any:
        if self.item is None:
            raise AttributeError(f"the key does not exist, so it has no {name}")
        return getattr(self.item, name)
