"""What callers pass to a client, checked and turned into what requests carry."""

from __future__ import annotations

from typing import Literal, NamedTuple, TypedDict

from zraft.api import Consistency
from zraft.errors import ControlError

Text = str | bytes
ReadConsistency = Literal["linearizable", "lease", "stale"]

MAX_STALENESS_S = 86_400
MAX_TIMEOUT_S = 10**9  # for callers who want to wait forever
_LEVELS = {
    "linearizable": Consistency.LINEARIZABLE,
    "lease": Consistency.LEASE,
    "stale": Consistency.STALE,
}


def as_bytes(text: Text) -> bytes:
    """Return bytes as they are and a str in UTF-8; TypeError for anything else."""
    if isinstance(text, str):
        return text.encode()
    if isinstance(text, bytes | bytearray | memoryview):
        return bytes(text)
    raise TypeError(f"keys and values are str or bytes, not {type(text).__name__}")


class ProxyOptions(TypedDict, total=False):
    """How a proxy calls: see `KvClient.get`. The first two apply only to queries."""

    consistency: ReadConsistency
    max_staleness: float | None
    timeout: float | None
    at: str | None


class ReadLevel(NamedTuple):
    """What a read may see: see `KvClient.get`."""

    consistency: Consistency
    max_staleness_ms: int = 0


def read_level(name: str, max_staleness: float | None = None) -> ReadLevel:
    """Return what a read may see; ControlError for an unknown name or an impossible bound."""
    if name not in _LEVELS:
        raise ControlError(
            f'no consistency "{name}"',
            why=f"a read is {', '.join(_LEVELS)}",
            try_="consistency='linearizable'",
        )
    if max_staleness is None:
        return ReadLevel(_LEVELS[name])
    if name != "stale" or not 0 < max_staleness <= MAX_STALENESS_S:
        raise ControlError(
            f"max_staleness={max_staleness:g} is impossible",
            why=f"it bounds a stale read, in seconds, above 0 and up to {MAX_STALENESS_S}",
            try_="consistency='stale', max_staleness=2.0",
        )
    return ReadLevel(_LEVELS[name], max(1, round(1000 * max_staleness)))


def to_timeout_ms(timeout: float) -> int:
    """Return a timeout in milliseconds; ControlError for an impossible one."""
    if not 0 <= timeout <= MAX_TIMEOUT_S:
        raise ControlError(
            f"a timeout of {timeout!r} seconds is impossible",
            why=f"it is how long a request may take: from 0 to {MAX_TIMEOUT_S}",
            try_="5 is the default",
        )
    return round(1000 * timeout)
