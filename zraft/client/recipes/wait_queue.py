"""The key layout of a wait queue: one key per waiter, under a common prefix.

    zraft/lock/build/00000000000000a1 = pid 4101 on atlas      create_revision 12: it has the lock
    zraft/lock/build/00000000000000a4 = pid 4177 on hermes     create_revision 15: it is next

The number is the id of the key's lease, so a dead client's key expires. The key's create revision
determines its position in the queue; revisions are unique.
"""

import os
from collections.abc import Iterable
from typing import NamedTuple

from zraft.client.values.arguments import Text, as_bytes
from zraft.client.values.key_ranges import KeyRange
from zraft.errors import ControlError
from zraft.machine.kv.commands import key_after
from zraft.machine.kv.results import KeyValue
from zraft.text import printable

KINDS = (
    "barrier",
    "counter",
    "double_barrier",
    "election",
    "lock",
    "party",
    "queue",
    "rwlock",
    "semaphore",
)
"""Of all recipes, as their keys name them."""


class Participant(NamedTuple):
    """A client in a wait queue. `token` is larger than that of every earlier client."""

    key: bytes
    owner: str
    token: int


class Departures(NamedTuple):
    """What a waiter waits for: that `needed` of these keys of other clients are gone."""

    keys: frozenset[bytes]
    needed: int

    @property
    def span(self) -> KeyRange:
        """The smallest range with all of the keys."""
        return KeyRange(min(self.keys), key_after(max(self.keys)))

    def are_among(self, changed: set[bytes]) -> bool:
        """Return whether enough keys have changed. A waiter's key changes only when it goes."""
        return len(self.keys & changed) >= self.needed


def recipe_prefix(kind: str, name: str) -> bytes:
    """Return the key prefix of a recipe. No such prefix is a prefix of another one."""
    if not isinstance(name, str):
        raise TypeError(f"the name of a {kind} is a str, not {type(name).__name__}")
    escaped = encoded(name, f"the name of a {kind}").replace(b"%", b"%25").replace(b"/", b"%2F")
    return b"zraft/%s/%s/" % (kind.encode(), escaped)


def recipe_name(escaped: bytes) -> str:
    """Return the name of a recipe, given its part of a key."""
    return escaped.replace(b"%2F", b"/").replace(b"%25", b"%").decode(errors="surrogateescape")


def encoded(text: Text, what: str) -> bytes:
    """Return text in UTF-8. Bytes of an argument or a file name that are no UTF-8 are restored."""
    if not isinstance(text, str):
        return as_bytes(text)
    try:
        return text.encode(errors="surrogateescape")
    except UnicodeEncodeError:
        raise ControlError(
            f'{what} is not valid text: "{printable(text)}"',
            why="it contains half of a UTF-16 surrogate pair",
        ) from None


def in_order(items: Iterable[KeyValue]) -> list[Participant]:
    """Return the entries of a wait queue, oldest first."""
    waiters = (
        Participant(item.key, item.value.decode(errors="replace"), item.create_revision)
        for item in items
    )
    return sorted(waiters, key=lambda waiter: waiter.token)


def this_process() -> str:
    """Return the default owner name: this process and its host."""
    return f"pid {os.getpid()} on {os.uname().nodename}"
