"""Validation of client arguments, and their conversion to request fields."""

import math
import operator
from typing import Literal, NamedTuple, Protocol, SupportsFloat, SupportsIndex, TypedDict

from zraft import clock
from zraft.errors import ControlError, InvalidCommand
from zraft.protocol.client import Consistency
from zraft.protocol.entries import MAX_U64
from zraft.transport.deadlines import IdleTimeout

Text = str | bytes
ReadConsistency = Literal["linearizable", "lease", "stale"]

MAX_STALENESS_S = 86_400
MAX_TTL_S = 10**9
MAX_TIMEOUT_S = 10**9  # for callers who want to wait forever
MIN_REST_S = 0.1  # for a request whose call has used up its time
LATE_S = 0.5  # an answer so long after a deadline shows that this was postponed
_NUMBERS = (float, int)

DEFAULT_TIMEOUT_S = 5.0
"""Known by its identity: unlike a caller's timeout, it is extended while a transfer advances."""
_DEFAULT_TIMEOUT_MS = IdleTimeout(1000 * DEFAULT_TIMEOUT_S)


def as_bytes(text: Text) -> bytes:
    """Return bytes as they are and a str in UTF-8; TypeError for anything else."""
    if type(text) is bytes:
        return text
    if isinstance(text, str):
        return text.encode()
    if isinstance(text, bytes | bytearray | memoryview):
        return bytes(text)
    raise TypeError(f"keys and values are str or bytes, not {type(text).__name__}")


def as_integer(value: int, name: str) -> int:
    """Return an argument as a plain int; TypeError, with its name, for anything else."""
    if type(value) is int:  # the test for a protocol costs as much as a whole request
        return value
    if not isinstance(value, SupportsIndex):
        raise TypeError(f"{name} is an integer, not {type(value).__name__}")
    return operator.index(value)


def as_natural(value: int, name: str) -> int:
    """Return a revision, a lease id or a count; TypeError, or InvalidCommand if out of range."""
    number = as_integer(value, name)
    if not 0 <= number <= MAX_U64:
        raise InvalidCommand(
            f"{name} cannot be {number}; nothing was sent",
            why="it must be an unsigned 64-bit integer",
        )
    return number


def check_seconds(value: object, name: str) -> None:
    if type(value) not in _NUMBERS and not isinstance(value, SupportsFloat):  # the latter is slow
        hint = "; pass its total_seconds()" if hasattr(value, "total_seconds") else ""
        raise TypeError(f"{name} is a number of seconds, not {type(value).__name__}{hint}")


class HeldLease(Protocol):
    """The lease of a `FenceSource`."""

    @property
    def is_inherited(self) -> bool: ...


class FenceSource(Protocol):
    """A lock, an election or a semaphore, as far as a proxy's `fence` uses it."""

    @property
    def name(self) -> str: ...
    @property
    def key(self) -> bytes: ...
    @property
    def token(self) -> int: ...
    @property
    def lease(self) -> HeldLease: ...


class ProxyOptions(TypedDict, total=False):
    """Options for a proxy's calls; see `KvClient.get`. The first two apply only to queries.

    `fence` applies only to commands: the cluster refuses them once that lock or election is lost.
    """

    consistency: ReadConsistency
    max_staleness: float | None
    timeout: float | None
    at: str | None
    fence: FenceSource | None


class WatchOptions(TypedDict, total=False):
    """Options for watched queries; see `Client.watch`."""

    within: float | None
    timeout: float | None
    at: str | None
    keep_waiting: bool


class ReadLevel(NamedTuple):
    """The consistency level and staleness bound of a read; see `KvClient.get`."""

    consistency: Consistency
    max_staleness_ms: int = 0


_LEVELS = {
    "linearizable": ReadLevel(Consistency.LINEARIZABLE),
    "lease": ReadLevel(Consistency.LEASE),
    "stale": ReadLevel(Consistency.STALE),
}


def read_level(name: str, max_staleness: float | None = None) -> ReadLevel:
    """Return a read's level; ControlError for an unknown consistency or an invalid bound."""
    if name not in _LEVELS:
        raise ControlError(
            f'no consistency "{name}"',
            why=f"a read is {', '.join(_LEVELS)}",
            try_="consistency='linearizable'",
        )
    if max_staleness is None:
        return _LEVELS[name]
    check_seconds(max_staleness, "max_staleness")
    if name != "stale" or not 0 < max_staleness <= MAX_STALENESS_S:
        raise ControlError(
            f"max_staleness={max_staleness:g} is impossible",
            why=f"it bounds a stale read, in seconds, above 0 and up to {MAX_STALENESS_S}",
            try_="consistency='stale', max_staleness=2.0",
        )
    return ReadLevel(Consistency.STALE, max(1, round(1000 * max_staleness)))


class _RestOfDefault(float):
    """What a call has left of the default timeout. Progress still extends it."""


def rest_of(timeout: float, began_ms: int) -> float:
    """Return the timeout for the next request of a call that began at `began_ms`."""
    whole_s = to_timeout_ms(timeout) / 1000
    left_s = whole_s - (clock.now_ms() - began_ms) / 1000
    if left_s < -LATE_S:  # after a pause of this process, or behind a slow transfer
        return timeout
    left_s = max(left_s, min(whole_s, MIN_REST_S))
    is_default = timeout is DEFAULT_TIMEOUT_S or type(timeout) is _RestOfDefault
    return _RestOfDefault(left_s) if is_default else left_s


def to_timeout_ms(timeout: float) -> int:
    """Return a timeout in milliseconds; ControlError for an invalid one."""
    if timeout is DEFAULT_TIMEOUT_S:
        return _DEFAULT_TIMEOUT_MS
    if type(timeout) not in _NUMBERS:
        if type(timeout) is _RestOfDefault:
            return IdleTimeout(1000 * timeout)
        check_seconds(timeout, "a timeout")
    if not 0 <= timeout <= MAX_TIMEOUT_S:
        raise ControlError(
            f"a timeout of {timeout!r} seconds is impossible",
            why=f"it is how long a request may take: from 0 to {MAX_TIMEOUT_S}",
            try_="5 is the default",
        )
    return round(1000 * timeout)


def to_ttl_ms(ttl: float) -> int:
    """Return a ttl in milliseconds, rounded up; ControlError for 0 and other invalid ones."""
    check_seconds(ttl, "ttl")
    if not 0 < ttl <= MAX_TTL_S:
        raise ControlError(
            f"a ttl of {ttl!r} seconds is impossible; nothing was sent",
            why=f"a key or lease lasts for more than 0 and at most {MAX_TTL_S} seconds (31 years)",
            try_=("to keep a key permanently, give no ttl", "if its time is up, delete it"),
        )
    # Round to nanoseconds first: as floats, 1000 * 1.1 is slightly more than 1100.
    return max(1, math.ceil(round(1000 * ttl, 6)))
