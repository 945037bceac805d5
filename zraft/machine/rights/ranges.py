"""A right on a range of keys, and the sum of a user's rights."""

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from enum import IntEnum
from typing import Annotated, NamedTuple

import msgspec

from zraft.machine.kv.commands import MAX_KEY_BYTES
from zraft.machine.kv.key_order import KeyOrder

Bound = Annotated[bytes, msgspec.Meta(max_length=MAX_KEY_BYTES)]
KeyRange = tuple[Bound, Bound | None]
"""Start and end, as in the store: the end None means one key, and an empty one all that follow."""

ALL_KEYS: KeyRange = b"", b""

_FIRST_KEY = b"\0"
_PAST_ALL_KEYS = b"\xff" * (MAX_KEY_BYTES + 1)


class Mode(IntEnum):
    """What a right permits. Writing does not include reading."""

    READ = 1
    WRITE = 2
    READWRITE = 3


class Right(NamedTuple):
    """A `KeyRange`, and what may be done with its keys."""

    start: Bound
    end: Bound | None
    mode: Mode


def interval(start: bytes, end: bytes | None) -> tuple[bytes, bytes]:
    """Return the first key of a range and the first one after it, without special values."""
    return start or _FIRST_KEY, start + b"\0" if end is None else end or _PAST_ALL_KEYS


class KeySet:
    """A union of ranges and of other sets. It shares those: thousands of users may have a role."""

    def __init__(self, ranges: Iterable[KeyRange], others: Iterable[KeySet] = ()) -> None:
        edges: list[bytes] = []  # starts and ends in turn, ascending
        for start, end in sorted(interval(*one) for one in ranges):
            if edges and start <= edges[-1]:
                edges[-1] = max(end, edges[-1])
            else:
                edges += start, end
        self._parts: list[list[bytes]] = [edges] if edges else []
        self._parts += [part for other in others for part in other._parts]

    def _end_of(self, key: bytes) -> bytes:
        """Return the end of a range that holds a key; empty if none does."""
        for edges in self._parts:
            if (at := bisect_right(edges, key)) % 2:
                return edges[at]
        return b""

    def covers(self, start: bytes, end: bytes | None) -> bool:
        """Return whether a whole range is in the set. An empty one counts as its start."""
        reached = self._end_of(start or _FIRST_KEY)
        while end is not None and reached and reached < (end or _PAST_ALL_KEYS):
            reached = self._end_of(reached)
        return reached != b""

    def covers_each(self, keys: Sequence[bytes]) -> bool:
        """Return whether one or more keys are all in the set. Usually one range has them all."""
        return self.covers(min(keys), max(keys) + b"\0") or all(self.covers(k, None) for k in keys)

    def covers_sorted(self, keys: KeyOrder, start: bytes = b"") -> bool:
        """Do the same for the keys from `start` on, with one step for each range that has any."""
        key = next(keys.range(start, b""), None) if start else keys.first()
        while key is not None:
            if not (end := self._end_of(key)):
                return False
            key = next(keys.range(end, b""), None)
        return True


class Rights:
    """All that some rights and roles permit."""

    def __init__(
        self, rights: Sequence[Right], roles: Sequence[Rights] = (), *, is_admin: bool = False
    ) -> None:
        if is_admin:
            rights = [Right(*ALL_KEYS, Mode.READWRITE)]
        self.is_admin = is_admin
        reads = [one[:2] for one in rights if one.mode & Mode.READ]
        writes = [one[:2] for one in rights if one.mode & Mode.WRITE]
        self.readable: KeySet = KeySet(reads, (role.readable for role in roles))
        self.writable: KeySet = KeySet(writes, (role.writable for role in roles))


ADMIN = Rights((), is_admin=True)
