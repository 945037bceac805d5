"""Where those who want the same thing get in line: one key for each, below a common prefix.

    zraft/lock/build/00000000000000a1 = pid 4101 on atlas      create_revision 12: it has the lock
    zraft/lock/build/00000000000000a4 = pid 4177 on hermes     create_revision 15: it is next

The number is the lease with which the key ends, so nobody stays in line after it is gone. The
revision that created the key is the place in the line: the store gives each revision once.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from typing import NamedTuple

from zraft.client.arguments import Text, as_bytes
from zraft.errors import ControlError
from zraft.inputs.text import printable
from zraft.machine.kv.results import KeyValue


class Place(NamedTuple):
    """Somebody in a line. `token` is larger than that of everybody who came before."""

    key: bytes
    owner: str
    token: int


def line_prefix(kind: str, name: str) -> bytes:
    """Return how the keys of a line start. No such text is the start of another one."""
    if not isinstance(name, str):
        raise TypeError(f"the name of a {kind} is a str, not {type(name).__name__}")
    escaped = encoded(name, f"the name of a {kind}").replace(b"%", b"%25").replace(b"/", b"%2F")
    return b"zraft/%s/%s/" % (kind.encode(), escaped)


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


def in_order(items: Iterable[KeyValue]) -> list[Place]:
    """Return who is in a line, the first one first."""
    places = (
        Place(item.key, item.value.decode(errors="replace"), item.create_revision) for item in items
    )
    return sorted(places, key=lambda place: place.token)


def this_process() -> str:
    """Return what this process is called if nobody gave it a better name."""
    return f"pid {os.getpid()} on {os.uname().nodename}"
