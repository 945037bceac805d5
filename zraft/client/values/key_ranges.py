"""The keys that a scan, a watch or a cache covers: those with a prefix, a range, or one key."""

from typing import NamedTuple

from zraft.client.values.arguments import Text, as_bytes
from zraft.errors import ControlError
from zraft.machine.kv.commands import key_after, prefix_end


class KeyRange(NamedTuple):
    """One key, or a range of keys. Scans, counts, watches and caches take it instead of a prefix.

        client.kv.watch(zraft.KeyRange("motd"))       # only this key
        client.kv.scan(zraft.KeyRange("a", "m"))      # from "a" on, and before "m"
        client.kv.scan(zraft.KeyRange("m", ""))       # from "m" on

    A user needs the right to read all keys that a request could return. So a user that may read
    only the key `motd` cannot watch the prefix `motd`, which also covers `motd2`.
    """

    start: Text
    end: Text | None = None


Keys = Text | KeyRange
"""A prefix, or a `KeyRange`."""


def bounds_of(keys: Keys) -> tuple[bytes, bytes]:
    """Return the first key, and the first one after the range; that is empty if there is no end.

    Raises:
        ControlError: the range holds no key.
    """
    if not isinstance(keys, KeyRange):
        start = as_bytes(keys)
        return start, prefix_end(start)
    start = as_bytes(keys.start)
    end = key_after(start) if keys.end is None else as_bytes(keys.end)
    if end and end <= (start or b"\0"):
        raise ControlError(
            "the range holds no key; nothing was sent",
            why="a key is not empty, and the end of a range must sort after its start",
        )
    return start, end


def as_keys(keys: Keys) -> bytes | KeyRange:
    """Return an argument that is kept for later requests; TypeError, ControlError."""
    return KeyRange(*bounds_of(keys)) if isinstance(keys, KeyRange) else as_bytes(keys)
